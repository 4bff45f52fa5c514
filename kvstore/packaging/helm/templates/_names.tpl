{{- define "kvstore.name" -}}
{{- $program := replace "_" "-" .Values.program -}}
{{- $default := ternary .Release.Name (printf "%s-%s" .Release.Name $program) (contains $program .Release.Name) -}}
{{- .Values.fullnameOverride | default $default -}}
{{- end }}

{{/* Includes the namespace, because a stale address may belong to a release of the same name in another one. */}}
{{- define "kvstore.clusterId" -}}
{{ include "kvstore.name" . }}.{{ .Release.Namespace }}
{{- end }}

{{- define "kvstore.serviceHost" -}}
{{ include "kvstore.name" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "kvstore.headlessHost" -}}
{{ include "kvstore.name" . }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "kvstore.peerName" -}}
{{ .Values.tls.peerName | default (include "kvstore.headlessHost" .) }}
{{- end }}

{{- define "kvstore.passwordSecret" -}}
{{ .Values.auth.existingSecret | default (include "kvstore.name" .) }}
{{- end }}

{{/* The Secret with the password that can only monitor. Empty if the release needs none. */}}
{{- define "kvstore.monitorSecret" -}}
{{- if and .Values.auth.enabled .Values.monitoring.passwordKey -}}
{{ .Values.auth.existingSecret }}
{{- else if and .Values.auth.enabled .Values.monitoring.serviceMonitor -}}
{{ include "kvstore.name" . }}-monitor
{{- end -}}
{{- end }}

{{- define "kvstore.monitorKey" -}}
{{ .Values.monitoring.passwordKey | default "password" }}
{{- end }}

{{- define "kvstore.envPrefix" -}}
{{ .Values.program | upper | replace "-" "_" }}
{{- end }}

{{- define "kvstore.clientPort" -}}
{{ eq .Values.program "kvstore" | ternary 6379 7001 }}
{{- end }}

{{/* The --endpoints entry of a pod. Takes (list $ POD). */}}
{{- define "kvstore.endpoint" -}}
{{- $root := first . -}}
{{- $host := printf "%s.%s" (last .) (include "kvstore.headlessHost" $root) -}}
{{- if eq $root.Values.program "kvstore" -}}
redis{{ if $root.Values.tls.existingSecret }}s{{ end }}://{{ $host }}:6379
{{- else -}}
http{{ if $root.Values.tls.existingSecret }}s{{ end }}://{{ $host }}:7201
{{- end -}}
{{- end }}

{{- define "kvstore.endpoints" -}}
{{- range $ordinal := until (int .Values.replicas) -}}
{{- if $ordinal }},{{ end -}}
{{- include "kvstore.endpoint" (list $ (printf "%s-%d" (include "kvstore.name" $) $ordinal)) -}}
{{- end -}}
{{- end }}

{{- define "kvstore.releaseSelector" -}}
app.kubernetes.io/name: {{ .Values.program | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "kvstore.nodeSelector" -}}
{{ include "kvstore.releaseSelector" . }}
app.kubernetes.io/component: node
{{- end }}

{{- define "kvstore.labels" -}}
{{ include "kvstore.releaseSelector" . }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version | replace "+" "_" }}
{{- end }}
