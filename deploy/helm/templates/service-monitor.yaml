{{- if .Values.serviceMonitor.enabled -}}
{{- $name := include "rafthttp.name" . -}}
{{- $monitor := .Values.serviceMonitor -}}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name }}
  labels: {{ merge (include "rafthttp.labels" . | fromYaml) ($monitor.labels | default dict) | toJson }}
spec:
  # This Service also has the members that are not ready.
  selector:
    matchLabels:
      app.kubernetes.io/name: rafthttp
      app.kubernetes.io/instance: {{ quote .Release.Name }}
      app.kubernetes.io/component: members
  endpoints:
    - port: http
      path: {{ quote $monitor.path }}
      interval: {{ $monitor.interval }}
      authorization:
        credentials:
          name: {{ $monitor.tokenSecret | default (printf "%s-metrics" $name) | quote }}
          key: token
      {{- with .Values.tlsSecret }}
      scheme: https
      tlsConfig:
        # Prometheus connects to the pods' IP addresses. All members have this one certificate.
        serverName: {{ $name }}-0.{{ $name }}-members
        ca:
          secret: {name: {{ quote . }}, key: ca.crt}
        cert:
          secret: {name: {{ quote . }}, key: tls.crt}
        keySecret: {name: {{ quote . }}, key: tls.key}
      {{- end }}
      # The alerts take each job for one cluster, and another namespace may have the same name.
      relabelings:
        - {action: replace, targetLabel: job, replacement: {{ printf "%s/%s" .Release.Namespace $name | quote }}}
{{- end }}
