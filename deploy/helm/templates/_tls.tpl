{{/* What a pod needs for `tlsSecret`. */}}

{{- define "rafthttp.tlsVariables" -}}
- {name: RAFTHTTP_TLS_CERT, value: /tls/tls.crt}
- {name: RAFTHTTP_TLS_KEY, value: /tls/tls.key}
- {name: RAFTHTTP_TLS_CA, value: /tls/ca.crt}
{{- end }}

{{/* Kubernetes would not renew a mount with subPath. The hooks know a pod with TLS by this name. */}}
{{- define "rafthttp.tlsMount" -}}
- {name: tls, mountPath: /tls, readOnly: true}
{{- end }}

{{/* If one of these keys is missing, the pod waits, and its events name the key. */}}
{{- define "rafthttp.tlsVolume" -}}
- name: tls
  secret:
    secretName: {{ quote .Values.tlsSecret }}
    defaultMode: 0440
    items:
      - {key: tls.crt, path: tls.crt}
      - {key: tls.key, path: tls.key}
      - {key: ca.crt, path: ca.crt}
{{- end }}

{{/* It takes the kind of the probe. The program itself waits 5 s for the member. */}}
{{- define "rafthttp.tlsProbe" -}}
exec:
  command: [python3, -I, -S, /probe/probe.py, {{ . }}]
timeoutSeconds: 10
{{- end }}

{{/* A web server on the members' port would not use the Secret, or not a renewed one. */}}
{{- define "rafthttp.requireOwnPort" -}}
{{- if and (has "--" .Values.command) (not (contains "--listen" (join " " .Values.command))) -}}
{{- fail "With tlsSecret, the member needs port 8101 for itself. In `command`, add --listen 0.0.0.0:8101 before the --, and give your web server another port" -}}
{{- end -}}
{{- end }}
