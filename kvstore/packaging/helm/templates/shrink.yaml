{{- /*
Removes members before their pods stop. `member shrink` fails if the cluster is down, so it must run only when
scaling down: otherwise it would block the upgrade or rollback that repairs the release.
*/ -}}
{{- define "kvstore.shrinkJob" -}}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "kvstore.name" .root }}-shrink
  namespace: {{ .root.Release.Namespace | quote }}
  labels: {{- include "kvstore.labels" .root | nindent 4 }}
  annotations:
    helm.sh/hook: {{ .hook }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 2
  activeDeadlineSeconds: {{ .root.Values.shrinkTimeoutSeconds | default 240 }}
  template:
    metadata:
      labels:
        {{- include "kvstore.releaseSelector" .root | nindent 8 }}
        app.kubernetes.io/component: shrink
    spec: {{- include "kvstore.commandPod" . | nindent 6 }}
{{- end }}

{{- $name := include "kvstore.name" . }}
{{- $replicas := int .Values.replicas }}
{{- $args := list "member" "shrink" (toString $replicas) (printf "--endpoints=%s" (include "kvstore.endpoints" .)) }}
{{- $args = append $args (printf "--within=%ds" (.Values.shrinkTimeoutSeconds | default 240 | int)) }}
{{- $set := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- /* After `kubectl scale`, the stopped pods are still members. */}}
{{- $current := max (dig "spec" "replicas" 0 $set) (dig "metadata" "annotations" "kvstore/replicas" 0 $set) | int }}
{{- if lt $replicas $current }}
{{ include "kvstore.shrinkJob" (dict "root" . "hook" "pre-upgrade" "args" $args) }}
{{- end }}

{{- /*
A rollback runs the hook as it was rendered for the old revision, so `lookup` cannot decide, and the image has no
shell. The hook therefore takes its last flag from this ConfigMap, which still belongs to the current revision at
that time. It has a key for each value of `replicas` that the schema allows. --help makes the hook a no-op.
*/}}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "kvstore.name" . }}-rollback
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "kvstore.labels" . | nindent 4 }}
data:
  {{- range $target := untilStep 1 33 1 }}
  to-{{ $target }}: {{ lt $target $replicas | ternary "--output=table" "--help" }}
  {{- end }}
---
{{- $key := dict "name" (printf "%s-rollback" $name) "key" (printf "to-%d" $replicas) }}
{{- $env := list (dict "name" "SHRINK_FLAG" "valueFrom" (dict "configMapKeyRef" $key)) }}
{{ include "kvstore.shrinkJob" (dict "root" . "hook" "pre-rollback" "args" (append $args "$(SHRINK_FLAG)") "env" $env) }}
