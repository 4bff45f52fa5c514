{{- /* The dashboard selects jobs whose name starts with "kvstore". */ -}}
{{- $job := printf "%s/%s/%s" .Values.program .Release.Namespace .Release.Name }}
{{- if .Values.monitoring.serviceMonitor }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "kvstore.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "kvstore.labels" . | nindent 4 }}
    {{- with .Values.monitoring.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  selector:
    matchLabels: {{- include "kvstore.nodeSelector" . | nindent 6 }}
  endpoints:
    - port: admin
      interval: {{ .Values.monitoring.interval }}
      relabelings:
        - {action: replace, targetLabel: job, replacement: {{ $job }}}
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
      {{- with .Values.tls.existingSecret }}
      scheme: https
      tlsConfig:
        serverName: {{ include "kvstore.peerName" $ }}
        ca:
          secret: {name: {{ quote . }}, key: ca.crt}
      {{- end }}
      {{- if .Values.auth.enabled }}
      basicAuth:
        username: {name: {{ include "kvstore.name" . }}-metrics, key: username}
        password: {name: {{ include "kvstore.monitorSecret" . | quote }}, key: {{ include "kvstore.monitorKey" . | quote }}}
---
# A ServiceMonitor accepts the user name only from a Secret.
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "kvstore.name" . }}-metrics
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "kvstore.labels" . | nindent 4 }}
data:
  username: {{ b64enc "monitor" }}
      {{- end }}
{{- end }}
{{- if .Values.monitoring.alerts }}
{{- $file := eq .Values.program "kvstore" | ternary "alerts.yml" "service-alerts.yml" }}
{{- $selector := printf "job=%q" $job }}
{{- $rules := .Files.Get $file | replace `job=~"kvstore.*"` $selector | replace `job="SERVICE"` $selector }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "kvstore.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "kvstore.labels" . | nindent 4 }}
    {{- with .Values.monitoring.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec: {{- fromYaml $rules | toYaml | nindent 2 }}
{{- end }}
