{{- /*
A Secret with a random password, unless it has that key already. Takes (dict "root" $ "name" NAME "key" KEY).

A hook, because the Secret must not be part of any revision: a rollback would put an old password back. It also
outlives the release, as the volumes and the backups do.
*/ -}}
{{- define "kvstore.generatedPassword" -}}
{{- $current := lookup "v1" "Secret" .root.Release.Namespace .name | dig "data" dict }}
{{- if not (hasKey $current .key) }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ .name }}
  namespace: {{ .root.Release.Namespace | quote }}
  labels:
    {{- include "kvstore.labels" .root | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-weight: "-1"
data: {{- set $current .key (randAlphaNum 32 | b64enc) | toYaml | nindent 2 }}
{{- end }}
{{- end }}

{{- if and .Values.auth.enabled (not .Values.auth.existingSecret) }}
{{- include "kvstore.generatedPassword" (dict "root" . "name" (include "kvstore.name" .) "key" .Values.auth.key) }}
{{- end }}
{{- $monitor := include "kvstore.monitorSecret" . }}
{{- if and $monitor (not .Values.monitoring.passwordKey) }}
{{- include "kvstore.generatedPassword" (dict "root" . "name" $monitor "key" (include "kvstore.monitorKey" .)) }}
{{- end }}
