{{/* The flags by which the nodes and the bootstrap Job find each other. */}}
{{- define "kvstore.discoveryFlags" -}}
- --discover={{ include "kvstore.headlessHost" . }}:7101
- --cluster-id={{ include "kvstore.clusterId" . }}
{{- if .Values.tls.existingSecret }}
- --tls-peer-name={{ include "kvstore.peerName" . }}
{{- end }}
{{- end }}

{{/* The data directory is below the mount point, which belongs to root and may contain lost+found. */}}
{{- define "kvstore.serveFlags" -}}
{{- $host := printf "$(POD_NAME).%s" (include "kvstore.headlessHost" .) -}}
{{- $client := eq .Values.program "kvstore" | ternary "resp" "listen" -}}
{{- $tls := empty .Values.tls.existingSecret | ternary "" "tls-" -}}
{{- $any := empty .Values.ipv6 | ternary "0.0.0.0" "[::]" -}}
- --id=auto
- --data-dir=/data/node
{{ include "kvstore.discoveryFlags" . }}
{{- if and .Values.sharding.enabled (eq .Values.program "kvstore") }}
- --sharded
- --route=redirect
- --groups={{ .Values.sharding.groups }}
{{- end }}
- --voters={{ .Values.sharding.enabled | ternary .Values.sharding.voters .Values.membership.voters }}
- --replace-after={{ .Values.membership.replaceAfter }}
- --zone=$(POD_ZONE)
- --peer={{ $any }}:7101
- --advertise-peer={{ $host }}:7101
- --{{ $tls }}http={{ $any }}:7201
- --advertise-http={{ $host }}:7201
- --{{ $tls }}{{ $client }}={{ $any }}:{{ include "kvstore.clientPort" . }}
{{- if eq .Values.program "kvstore" }}
- --advertise-resp={{ $host }}:6379
{{- end }}
{{- if $tls }}
- --tls-peers=require
- --http=off
- --{{ $client }}=off
{{- end }}
{{- if .Values.sentinel.enabled }}
- --sentinel={{ $any }}:26379
- --advertise-sentinel={{ $host }}:26379
{{- if .Values.sentinel.withoutPassword }}
- --sentinel-without-password
{{- end }}
{{- end }}
{{- with .Values.restore.file }}
- {{ printf "--%s=%s" (eq $.Values.restore.format "backup" | ternary "restore" "import") . | quote }}
{{- end }}
{{- end }}
