{{- /*
Not a hook: `helm install --wait` runs post-install hooks only once the pods are ready, which needs this Job.
No TTL: a tool that reconciles manifests would run a deleted Job again.

A rollback recreates the Job of the old revision, which would form an empty cluster if all volumes were lost. The
Job therefore takes its last flag from a ConfigMap. A rollback hook overrides it with --help, which makes the Job a
no-op, and the install and upgrade hook deletes the override.
*/ -}}
{{- if or (and .Release.IsInstall .Values.bootstrap.onInstall) (eq (int .Values.bootstrap.revision) .Release.Revision) }}
{{- $nodes := min .Values.replicas .Values.membership.voters }}
{{- $args := list "bootstrap" (printf "--nodes=%d" $nodes) }}
{{- $args = concat $args (include "kvstore.discoveryFlags" . | fromYamlArray) (list "$(BOOTSTRAP_FLAG)") }}
{{- $name := printf "%s-bootstrap" (include "kvstore.name" .) }}
{{- $override := printf "%s-override" $name }}
{{- $envFrom := list (dict "configMapRef" (dict "name" $name)) (dict "configMapRef" (dict "name" $override "optional" true)) }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "kvstore.labels" . | nindent 4 }}
data:
  BOOTSTRAP_FLAG: {{ printf "--within=%s" .Values.bootstrap.within | quote }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $override }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "kvstore.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation
data:
  BOOTSTRAP_FLAG: --help
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $override }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "kvstore.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-{{ .Release.Revision }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "kvstore.labels" . | nindent 4 }}
spec:
  template:
    metadata:
      labels:
        {{- include "kvstore.releaseSelector" . | nindent 8 }}
        app.kubernetes.io/component: bootstrap
    spec: {{- include "kvstore.commandPod" (dict "root" . "args" $args "envFrom" $envFrom) | nindent 6 }}
{{- end }}
