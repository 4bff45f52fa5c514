{{- /* Checks that involve several values. values.schema.json checks each value by itself. */ -}}
{{- $name := include "kvstore.name" . }}
{{- if not (regexMatch "^[a-z][a-z0-9-]{0,46}$" $name) }}
{{- fail (printf "the name %s must start with a letter and have at most 47 letters, digits and hyphens: set fullnameOverride" $name) }}
{{- end }}
{{- if ne .Values.program "kvstore" }}
{{- if not .Values.auth.enabled }}
{{- fail "auth.enabled must be true: only kvstore can run without a password" }}
{{- end }}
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
