{{- /* Jobs before and after each upgrade and rollback. docs/adr/0029-helm-upgrades.md has the reasons. */ -}}
{{- $name := include "rafthttp.name" . -}}
{{- $before := "pre-upgrade,pre-rollback" -}}
{{- $after := "post-upgrade,post-rollback" -}}
{{- /* An installation that takes over a running cluster is an upgrade, too. One for a restore waits for its pods. */ -}}
{{- if or .Values.maintenance (lookup "apps/v1" "StatefulSet" .Release.Namespace $name) -}}
{{- $before = printf "pre-install,%s" $before -}}
{{- $after = printf "post-install,%s" $after -}}
{{- end -}}
{{- $pods := list -}}
{{- range until (int .Values.members) -}}
{{- $pods = append $pods (printf "%s-%d" $name .) -}}
{{- end -}}
{{- /* The rights exist only while a hook runs. */ -}}
{{- $annotations := dict
  "helm.sh/hook" (printf "%s,%s" $before $after)
  "helm.sh/hook-weight" "-1"
  "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" -}}
{{- $labels := include "rafthttp.labels" . | fromYaml -}}
{{- $metadata := dict "name" (printf "%s-hooks" $name) "labels" $labels "annotations" $annotations | toJson -}}
apiVersion: v1
kind: ServiceAccount
metadata: {{ $metadata }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{ $metadata }}
rules:
  - apiGroups: [apps]
    resources: [statefulsets]
    resourceNames: [{{ $name }}]
    verbs: [get]
  - apiGroups: [""]
    resources: [pods, persistentvolumeclaims]
    verbs: [list]
  - apiGroups: [""]
    resources: [pods]
    resourceNames: {{ toJson $pods }}
    verbs: [delete]
  - apiGroups: [""]
    resources: [pods/eviction]
    resourceNames: {{ toJson $pods }}
    verbs: [create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{ $metadata }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-hooks}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}-hooks, namespace: {{ quote .Release.Namespace }}}
---
apiVersion: v1
kind: ConfigMap
metadata: {{ $metadata }}
data: {{- (.Files.Glob "files/*.py").AsConfig | nindent 2 }}
{{- $jobs := dict "check" $before "replace" $after }}
{{- /* A rollback has the values of its revision. But that permission to stop the cluster was for one upgrade. */}}
{{- if .Values.maintenance }}
{{- $jobs = set $jobs "check-rollback" "pre-rollback" }}
{{- end }}
{{- range $job, $events := $jobs }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-{{ $job }}
  labels: {{ toJson $labels }}
  annotations:
    helm.sh/hook: {{ $events }}
    helm.sh/hook-delete-policy: before-hook-creation
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  ttlSecondsAfterFinished: 86400  # until then, its log can be read
  template:
    metadata:
      labels: {app: {{ $name }}-{{ $job }}, {{ $name }}-client: "true"}
      {{- with $.Values.jobAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      restartPolicy: Never
      serviceAccountName: {{ $name }}-hooks
      terminationGracePeriodSeconds: 1
      {{- include "rafthttp.podSettings" $ | nindent 6 }}
      containers:
        - name: {{ $job }}
          image: {{ include "rafthttp.image" $ }}
          command: [python3, -u, /hooks/{{ trimSuffix "-rollback" $job }}.py]
          terminationMessagePolicy: FallbackToLogsOnError
          env:
            - {name: NAME, value: {{ $name }}}
            - {name: NAMESPACE, value: {{ quote $.Release.Namespace }}}
            - {name: MEMBERS, value: {{ len $pods | quote }}}
            - {name: ALLOW_DOWNTIME, value: {{ and ($.Values.allowDowntime | default false) (ne $job "check-rollback") | quote }}}
            - {name: MAINTENANCE, value: {{ $.Values.maintenance | default false | quote }}}
            - {name: STARTUP_SECONDS, value: {{ int $.Values.startupSeconds | quote }}}
            - {name: HOME, value: /tmp}
            - {name: RAFTHTTP_SECRET_FILE, value: /secrets/secret}
            {{- if $.Values.tlsSecret }}
            - {name: TLS_DIRECTORY, value: /tls}
            {{- include "rafthttp.tlsVariables" $ | nindent 12 }}
            {{- end }}
          resources:
            requests: {cpu: 50m, memory: 256Mi}
            limits: {memory: 256Mi}
          {{- include "rafthttp.containerSettings" $ | nindent 10 }}
          volumeMounts:
            - {name: hooks, mountPath: /hooks, readOnly: true}
            - {name: secrets, mountPath: /secrets, readOnly: true}
            - {name: tmp, mountPath: /tmp}
            {{- if $.Values.tlsSecret }}
            {{- include "rafthttp.tlsMount" $ | nindent 12 }}
            {{- end }}
      volumes:
        - name: hooks
          configMap: {name: {{ $name }}-hooks}
        - name: secrets
          secret: {secretName: {{ include "rafthttp.secret" $ }}, defaultMode: 0440}
        - name: tmp
          emptyDir: {}
        {{- if $.Values.tlsSecret }}
        {{- include "rafthttp.tlsVolume" $ | nindent 8 }}
        {{- end }}
{{- end }}
