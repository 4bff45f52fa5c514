{{- /*
Not a hook: `helm install --wait` runs post-install hooks only once the pods are ready, which needs this Job.
No TTL: a tool that reconciles manifests would run a deleted Job again.
*/ -}}
{{- if or (and .Release.IsInstall .Values.bootstrap.onInstall) (eq (int .Values.bootstrap.revision) .Release.Revision) }}
{{- $nodes := min .Values.replicas .Values.membership.voters }}
{{- $args := list "bootstrap" (printf "--nodes=%d" $nodes) (printf "--within=%s" .Values.bootstrap.within) }}
{{- $args = concat $args (include "kvstore.discoveryFlags" . | fromYamlArray) }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "kvstore.name" . }}-bootstrap-{{ .Release.Revision }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "kvstore.labels" . | nindent 4 }}
spec:
  template:
    metadata:
      labels:
        {{- include "kvstore.releaseSelector" . | nindent 8 }}
        app.kubernetes.io/component: bootstrap
    spec: {{- include "kvstore.commandPod" (dict "root" . "args" $args) | nindent 6 }}
{{- end }}
