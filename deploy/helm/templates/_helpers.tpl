{{/* The name of the StatefulSet, with which all other names begin. It is safe in YAML without quotes. */}}
{{- define "rafthttp.name" -}}
{{- $default := contains "rafthttp" .Release.Name | ternary .Release.Name (printf "%s-rafthttp" .Release.Name) -}}
{{- $name := .Values.fullnameOverride | default $default -}}
{{- /* A CronJob's name may have 52 characters, and ends in `-backup`. */ -}}
{{- if not (regexMatch "^[a-z]([-a-z0-9]{0,43}[a-z0-9])?$" $name) -}}
{{- fail (printf "%q cannot name the members: it must begin with a letter, and have at most 45 letters, digits and hyphens. Choose another release name, or set fullnameOverride" $name) -}}
{{- end -}}
{{- if regexMatch "^(y|n|yes|no|on|off|true|false|null)$" $name -}}
{{- fail (printf "%q cannot name the members, because YAML does not read it as a text. Set another fullnameOverride" $name) -}}
{{- end -}}
{{- $name -}}
{{- end }}

{{/* The value of RAFTHTTP_MEMBERS. */}}
{{- define "rafthttp.members" -}}
{{- $name := include "rafthttp.name" . -}}
{{- range $number := until (int .Values.members) -}}
{{- if $number }},{{ end }}{{ $name }}-{{ $number }}.{{ $name }}-members:8101
{{- end -}}
{{- end }}

{{/* The members' URL, as `rafthttp member` prints it. */}}
{{- define "rafthttp.url" -}}
rafthttp://{{ include "rafthttp.members" . | replace "," "/," }}
{{- end }}

{{- define "rafthttp.image" -}}
{{- required "Name the members' image: --set image=REGISTRY/NAME:TAG. deploy/kubernetes/Dockerfile builds one" .Values.image | quote -}}
{{- end }}

{{- define "rafthttp.secret" -}}
{{- .Values.existingSecret | default (include "rafthttp.name" .) | quote -}}
{{- end }}

{{/* Not for pods: a new version of the chart alone must not restart them. */}}
{{- define "rafthttp.labels" -}}
app.kubernetes.io/name: rafthttp
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service | quote }}
{{- end }}

{{/* What every pod has. With the next template, it satisfies Pod Security's level "restricted". */}}
{{- define "rafthttp.podSettings" -}}
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- range $key := list "imagePullSecrets" "nodeSelector" "tolerations" }}
{{- with get $.Values $key }}
{{ $key }}: {{ toJson . }}
{{- end }}
{{- end }}
{{- end }}

{{- define "rafthttp.containerSettings" -}}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{/*
The rest of a container's variables. It takes:
  fixed: the names of those that the container has already
  defaults: variables that the user may replace
  given: the user's variables
*/}}
{{- define "rafthttp.furtherVariables" -}}
{{- $givenNames := list }}
{{- range .given }}
{{- if has .name $.fixed }}
{{- fail (printf "The chart sets %s itself. Remove it from `env`" .name) }}
{{- end }}
{{- $givenNames = append $givenNames .name }}
{{- end }}
{{- range $name, $value := .defaults }}
{{- if not (has $name $givenNames) }}
- {name: {{ $name }}, value: {{ quote $value }}}
{{- end }}
{{- end }}
{{- range .given }}
- {{ toJson . }}
{{- end }}
{{- end }}
