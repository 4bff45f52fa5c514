{{- $args := list "status" (printf "--endpoints=%s" (include "kvstore.endpoints" .)) -}}
apiVersion: v1
kind: Pod
metadata:
  name: {{ include "kvstore.name" . }}-test
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "kvstore.labels" . | nindent 4 }}
    app.kubernetes.io/component: test
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec: {{- include "kvstore.commandPod" (dict "root" . "args" $args) | nindent 2 }}
