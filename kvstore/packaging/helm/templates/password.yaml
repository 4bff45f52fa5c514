{{- if and .Values.auth.enabled (not .Values.auth.existingSecret) }}
{{- $current := lookup "v1" "Secret" .Release.Namespace (include "kvstore.name" .) }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "kvstore.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "kvstore.labels" . | nindent 4 }}
  annotations:
    # Volumes and backups outlive the release, and need this password.
    helm.sh/resource-policy: keep
data:
  {{ .Values.auth.key }}: {{ dig "data" .Values.auth.key (randAlphaNum 32 | b64enc) $current | quote }}
{{- end }}
