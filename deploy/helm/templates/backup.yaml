{{- if .Values.backup.enabled -}}
{{- $name := include "rafthttp.name" . -}}
{{- $backup := .Values.backup -}}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $name }}-backups
  labels: {{- include "rafthttp.labels" . | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
spec:
  accessModes: [ReadWriteOnce]
  {{- with $backup.storage.className }}
  storageClassName: {{ quote . }}
  {{- end }}
  resources:
    requests: {storage: {{ $backup.storage.size }}}
---
# An idle pod, through which `kubectl exec` lists and reads the backups.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}-backups
  labels: {{- include "rafthttp.labels" . | nindent 4 }}
spec:
  strategy: {type: Recreate}  # only one machine can have the volume
  selector:
    matchLabels: {app: {{ $name }}-backups}
  template:
    metadata:
      labels: {app: {{ $name }}-backups}
    spec:
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 1
      {{- include "rafthttp.podSettings" . | nindent 6 }}
      containers:
        - name: backups
          image: {{ include "rafthttp.image" . }}
          command: [sleep, infinity]
          resources:
            requests: {cpu: 1m, memory: 16Mi}
            limits: {memory: 256Mi}
          {{- include "rafthttp.containerSettings" . | nindent 10 }}
          volumeMounts:
            - {name: backups, mountPath: /backups}
      volumes:
        - name: backups
          persistentVolumeClaim: {claimName: {{ $name }}-backups}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $name }}-backup
  labels: {{- include "rafthttp.labels" . | nindent 4 }}
spec:
  schedule: {{ quote $backup.schedule }}
  timeZone: Etc/UTC
  concurrencyPolicy: Forbid
  suspend: {{ .Values.maintenance | default false }}
  jobTemplate:
    spec:
      backoffLimit: 3
      activeDeadlineSeconds: 7200  # a job that cannot start would hold back all later ones
      template:
        metadata:
          labels: {app: {{ $name }}-backup, {{ $name }}-client: "true"}
          {{- with .Values.jobAnnotations }}
          annotations: {{ toJson . }}
          {{- end }}
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          {{- include "rafthttp.podSettings" . | nindent 10 }}
          affinity:
            podAffinity:  # to the machine that has the volume
              requiredDuringSchedulingIgnoredDuringExecution:
                - topologyKey: kubernetes.io/hostname
                  labelSelector:
                    matchLabels: {app: {{ $name }}-backups}
          containers:
            - name: backup
              image: {{ include "rafthttp.image" . }}
              # Kubernetes turns each $$ into $, and would otherwise expand $(NAME).
              command: [sh, -c, {{ .Files.Get "files/backup.sh" | replace "$" "$$" | toJson }}]
              env:
                - {name: BACKUPS, value: /backups}
                - {name: KEEP, value: {{ int $backup.keep | quote }}}
                - {name: HOME, value: /tmp}
                - {name: RAFTHTTP_URL, value: "{{ include "rafthttp.url" . }}"}
                - {name: RAFTHTTP_SECRET_FILE, value: /secrets/secret}
                {{- if .Values.tlsSecret }}
                {{- include "rafthttp.tlsVariables" . | nindent 16 }}
                {{- end }}
              resources:
                requests: {cpu: 100m, memory: 256Mi}
                limits: {memory: 256Mi}
              {{- include "rafthttp.containerSettings" . | nindent 14 }}
              volumeMounts:
                - {name: backups, mountPath: /backups}
                - {name: secrets, mountPath: /secrets, readOnly: true}
                - {name: tmp, mountPath: /tmp}
                {{- if .Values.tlsSecret }}
                {{- include "rafthttp.tlsMount" . | nindent 16 }}
                {{- end }}
          volumes:
            - name: backups
              persistentVolumeClaim: {claimName: {{ $name }}-backups}
            - name: secrets
              secret: {secretName: {{ include "rafthttp.secret" . }}, defaultMode: 0440}
            - name: tmp
              emptyDir: {}
            {{- if .Values.tlsSecret }}
            {{- include "rafthttp.tlsVolume" . | nindent 12 }}
            {{- end }}
{{- end }}
