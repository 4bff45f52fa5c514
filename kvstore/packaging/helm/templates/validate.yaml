{{- /* Checks that involve several values. values.schema.json checks each value by itself. */ -}}
{{- $name := include "kvstore.name" . }}
{{- if not (regexMatch "^[a-z][a-z0-9-]{0,46}$" $name) }}
{{- fail (printf "the name %s must start with a letter and have at most 47 letters, digits and hyphens: set fullnameOverride" $name) }}
{{- end }}
{{- if ne .Values.program "kvstore" }}
{{- if .Values.sentinel.enabled }}
{{- fail "sentinel.enabled requires program=kvstore" }}
{{- end }}
{{- else if ne .Values.restore.format "backup" }}
{{- fail "restore.format must be backup for kvstore: load other files with 'kvstore import'" }}
{{- end }}
{{- if and .Values.sharding.enabled .Values.sentinel.enabled }}
{{- fail "sharding.enabled excludes sentinel.enabled" }}
{{- end }}
{{- if and .Values.restore.volume (not .Values.restore.file) }}
{{- fail "restore.volume requires restore.file, such as /restore/monday.backup" }}
{{- end }}
{{- if and .Values.monitoring.alerts (not .Values.monitoring.serviceMonitor) }}
{{- fail "monitoring.alerts requires monitoring.serviceMonitor" }}
{{- end }}
{{- if and .Values.monitoring.passwordKey (not .Values.auth.existingSecret) }}
{{- fail "monitoring.passwordKey requires auth.existingSecret" }}
{{- end }}
{{- if eq .Values.monitoring.passwordKey .Values.auth.key }}
{{- fail "monitoring.passwordKey must differ from auth.key, which is the administrator's password" }}
{{- end }}
{{- /* A tool that cannot look up Secrets would generate another monitoring password each time, or apply none. */}}
{{- if and (include "kvstore.monitorSecret" .) .Values.auth.existingSecret (not .Values.monitoring.passwordKey) }}
{{- if not (lookup "v1" "Secret" .Release.Namespace .Values.auth.existingSecret) }}
{{- fail (printf "cannot see the Secret %s: create it first. With a tool that only renders the chart, add a password for Prometheus to it, and set monitoring.passwordKey" .Values.auth.existingSecret) }}
{{- end }}
{{- end }}
