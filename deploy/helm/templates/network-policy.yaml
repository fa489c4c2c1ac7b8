{{- if .Values.networkPolicy.enabled -}}
{{- $name := include "rafthttp.name" . -}}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}
  labels: {{- include "rafthttp.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {app: {{ $name }}}
  policyTypes: [Ingress]
  ingress:
    - ports:
        - {port: 8101, protocol: TCP}
      from:
        - podSelector:
            matchLabels: {app: {{ $name }}}
        # The chart's workers, backups and hooks have this label, too.
        - podSelector:
            matchLabels: { {{- $name }}-client: "true"}
        {{- range .Values.networkPolicy.from }}
        - {{ toJson . }}
        {{- end }}
{{- end }}
