{{- if .Values.worker.enabled -}}
{{- $name := include "rafthttp.name" . -}}
{{- $worker := .Values.worker -}}
{{- $url := include "rafthttp.url" . -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}-worker
  labels: {{- include "rafthttp.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.maintenance | default false | ternary 0 (int $worker.replicas) }}
  selector:
    matchLabels: {app: {{ $name }}-worker}
  template:
    metadata:
      labels: {app: {{ $name }}-worker, {{ $name }}-client: "true"}
    spec:
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: {{ int $worker.terminationGracePeriodSeconds }}
      {{- include "rafthttp.podSettings" . | nindent 6 }}
      containers:
        - name: worker
          image: {{ if $worker.image }}{{ quote $worker.image }}{{ else }}{{ include "rafthttp.image" . }}{{ end }}
          command: {{ toJson $worker.command }}
          env:
            - {name: RAFTHTTP_CLIENT_KEY_FILE, value: /secrets/client.key}
            {{- $fixed := list "RAFTHTTP_CLIENT_KEY_FILE" }}
            {{- if .Values.tlsSecret }}
            {{- include "rafthttp.tlsVariables" . | nindent 12 }}
            {{- $fixed = concat $fixed (list "RAFTHTTP_TLS_CERT" "RAFTHTTP_TLS_KEY" "RAFTHTTP_TLS_CA") }}
            {{- end }}
            {{- $defaults := dict "HOME" "/tmp" "CELERY_BROKER_URL" $url "CELERY_RESULT_BACKEND" $url }}
            {{- include "rafthttp.furtherVariables" (dict "fixed" $fixed "defaults" $defaults "given" $worker.env) | trim | nindent 12 }}
          {{- with $worker.envFrom }}
          envFrom: {{ toJson . }}
          {{- end }}
          resources:
            requests: {cpu: {{ quote $worker.cpu }}, memory: {{ $worker.memory }}}
            limits: {memory: {{ $worker.memory }}}
          {{- include "rafthttp.containerSettings" . | nindent 10 }}
          volumeMounts:
            - {name: key, mountPath: /secrets, readOnly: true}
            - {name: tmp, mountPath: /tmp}
            {{- if .Values.tlsSecret }}
            {{- include "rafthttp.tlsMount" . | nindent 12 }}
            {{- end }}
      volumes:
        - name: key
          secret:
            secretName: {{ $worker.keySecret | default (printf "%s-client" $name) | quote }}
            defaultMode: 0440
            items: [{key: client.key, path: client.key}]
        - name: tmp
          emptyDir: {}
        {{- if .Values.tlsSecret }}
        {{- include "rafthttp.tlsVolume" . | nindent 8 }}
        {{- end }}
{{- end }}
