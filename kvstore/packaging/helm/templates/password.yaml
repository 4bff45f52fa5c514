{{- /*
A hook, because the Secret must not be part of any revision: a rollback would put an old password back. It also
outlives the release, as the volumes and the backups do.
*/ -}}
{{- if and .Values.auth.enabled (not .Values.auth.existingSecret) }}
{{- $current := lookup "v1" "Secret" .Release.Namespace (include "kvstore.name" .) | dig "data" dict }}
{{- if not (hasKey $current .Values.auth.key) }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "kvstore.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "kvstore.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-weight: "-1"
data: {{- set $current .Values.auth.key (randAlphaNum 32 | b64enc) | toYaml | nindent 2 }}
{{- end }}
{{- end }}
