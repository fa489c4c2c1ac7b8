{{- $name := include "rafthttp.name" . -}}
{{- $command := .Values.command -}}
{{- $graceSeconds := int .Values.terminationGracePeriodSeconds -}}
{{- $startupFailures := div (int .Values.startupSeconds) 2 -}}
{{- if .Values.maintenance -}}
{{- /* The hooks know such a pod by its command. It never passes the startup probe, and ignores TERM. */ -}}
{{- $command = list "sleep" "infinity" -}}
{{- $graceSeconds = 4 -}}
{{- $startupFailures = 1000000000 -}}
{{- end -}}
{{- if .Values.tlsSecret -}}
{{- include "rafthttp.requireOwnPort" . -}}
{{- end -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "rafthttp.labels" . | nindent 4 }}
spec:
  replicas: {{ int .Values.members }}
  serviceName: {{ $name }}-members
  # No member is ready without the others, so they must not be started one after the other.
  podManagementPolicy: Parallel
  # With Parallel, a rolling update deletes a pod even while another is down. A hook replaces the pods.
  updateStrategy: {type: OnDelete}
  selector:
    matchLabels: {app: {{ $name }}}
  template:
    metadata:
      labels: {app: {{ $name }}}
      {{- with .Values.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: {{ $graceSeconds }}
      {{- include "rafthttp.podSettings" . | nindent 6 }}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          # While a machine is drained, its member waits, and does not move in with another.
          minDomains: {{ int .Values.machines }}
          whenUnsatisfiable: DoNotSchedule
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels: {app: {{ $name }}}
      containers:
        - name: member
          image: {{ include "rafthttp.image" . }}
          command: {{ toJson $command }}
          ports:
            - {name: http, containerPort: 8101}
          env:
            - name: RAFTHTTP_ID
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: RAFTHTTP_ADDRESS
              value: $(RAFTHTTP_ID).{{ $name }}-members:8101
            - name: RAFTHTTP_MEMBERS
              value: {{ include "rafthttp.members" . }}
            - {name: RAFTHTTP_DATA_DIR, value: /data/raft}
            - {name: RAFTHTTP_SECRET_FILE, value: /secrets/secret}
            - {name: RAFTHTTP_TOKEN_FILE, value: /secrets/tokens}
            {{- $fixed := list "RAFTHTTP_ID" "RAFTHTTP_ADDRESS" "RAFTHTTP_MEMBERS" "RAFTHTTP_DATA_DIR" "RAFTHTTP_SECRET_FILE" "RAFTHTTP_TOKEN_FILE" }}
            {{- /* The image is read-only. The URL is for `kubectl exec`, over IPv4 or IPv6. */}}
            {{- $defaults := dict "HOME" "/tmp" "RAFTHTTP_DUAL_STACK" "1" "RAFTHTTP_URL" "http://localhost:8101" }}
            {{- if .Values.tlsSecret }}
            {{- include "rafthttp.tlsVariables" . | nindent 12 }}
            {{- $fixed = concat $fixed (list "RAFTHTTP_TLS_CERT" "RAFTHTTP_TLS_KEY" "RAFTHTTP_TLS_CA") }}
            {{- /* The certificate need not name localhost. */}}
            {{- $defaults = set $defaults "RAFTHTTP_URL" "https://$(RAFTHTTP_ADDRESS)" }}
            {{- end }}
            {{- include "rafthttp.furtherVariables" (dict "fixed" $fixed "defaults" $defaults "given" .Values.env) | trim | nindent 12 }}
          {{- with .Values.envFrom }}
          envFrom: {{ toJson . }}
          {{- end }}
          {{- if .Values.tlsSecret }}
          startupProbe: {{- include "rafthttp.tlsProbe" "startup" | nindent 12 }}
            periodSeconds: 2
            failureThreshold: {{ $startupFailures }}
          livenessProbe: {{- include "rafthttp.tlsProbe" "liveness" | nindent 12 }}
            failureThreshold: 6
          readinessProbe: {{- include "rafthttp.tlsProbe" "readiness" | nindent 12 }}
            periodSeconds: 2
          {{- else }}
          startupProbe:
            httpGet: {path: /raft/healthz, port: http}
            periodSeconds: 2
            failureThreshold: {{ $startupFailures }}
          livenessProbe:
            httpGet: {path: /raft/healthz, port: http}
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /raft/readyz, port: http}
            periodSeconds: 2
            timeoutSeconds: 2
          {{- end }}
          lifecycle:
            preStop:
              sleep: {seconds: 3}  # until the Service sends no more requests
          # No limit for the processor: a throttled leader misses its heartbeats.
          resources:
            requests: {cpu: {{ quote .Values.cpu }}, memory: {{ .Values.memory }}}
            limits: {memory: {{ .Values.memory }}}
          {{- include "rafthttp.containerSettings" . | nindent 10 }}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: secrets, mountPath: /secrets, readOnly: true}
            - {name: tmp, mountPath: /tmp}
            {{- if .Values.tlsSecret }}
            {{- include "rafthttp.tlsMount" . | nindent 12 }}
            - {name: probe, mountPath: /probe, readOnly: true}
            {{- end }}
      volumes:
        - name: secrets
          secret: {secretName: {{ include "rafthttp.secret" . }}, defaultMode: 0440}
        - name: tmp
          emptyDir: {}
        {{- if .Values.tlsSecret }}
        {{- include "rafthttp.tlsVolume" . | nindent 8 }}
        - name: probe
          configMap: {name: {{ $name }}-probe}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.storage.size }}}
---
# Gives each member a DNS name. Members need these names to become ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-members
  labels: {{- include "rafthttp.labels" . | nindent 4 }}
    app.kubernetes.io/component: members
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: {{ $name }}}
  ports:
    - {name: http, port: 8101, targetPort: http}
---
# For clients: any member that is ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "rafthttp.labels" . | nindent 4 }}
spec:
  selector: {app: {{ $name }}}
  ports:
    - {name: http, port: 8101, targetPort: http}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels: {{- include "rafthttp.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: {{ $name }}}
{{- if .Values.tlsSecret }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-probe
  labels: {{- include "rafthttp.labels" . | nindent 4 }}
data: {{- (.Files.Glob "files/member/probe.py").AsConfig | nindent 2 }}
{{- end }}
