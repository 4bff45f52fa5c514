{{/* The parts that the nodes, the Jobs and the test pod share. */}}

{{- define "kvstore.podSettings" -}}
{{- /* Service links, such as KVSTORE_PORT, would collide with the program's own variables. */ -}}
enableServiceLinks: false
automountServiceAccountToken: false
securityContext: {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
{{- end }}

{{- define "kvstore.containerSettings" -}}
image: "{{ .Values.image.repository }}:{{ .Values.image.tag }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext: {{- toYaml .Values.securityContext | nindent 2 }}
{{- end }}

{{/* Variables instead of flags, so that they also apply to `kubectl exec`. */}}
{{- define "kvstore.credentialEnv" -}}
{{- $prefix := include "kvstore.envPrefix" . -}}
{{- if .Values.auth.enabled }}
- {name: {{ $prefix }}_PASSWORD_FILE, value: /secrets/auth/{{ .Values.auth.key }}}
{{- end }}
{{- if .Values.tls.existingSecret }}
- {name: {{ $prefix }}_TLS_CERT, value: /secrets/tls/tls.crt}
- {name: {{ $prefix }}_TLS_KEY, value: /secrets/tls/tls.key}
- {name: {{ $prefix }}_TLS_CA, value: /secrets/tls/ca.crt}
{{- end }}
{{- end }}

{{- define "kvstore.credentialMounts" -}}
{{- if .Values.auth.enabled }}
- {name: auth, mountPath: /secrets/auth, readOnly: true}
{{- end }}
{{- if .Values.tls.existingSecret }}
- {name: tls, mountPath: /secrets/tls, readOnly: true}
{{- end }}
{{- end }}

{{- define "kvstore.credentialVolumes" -}}
{{- if .Values.auth.enabled }}
- name: auth
  secret: {secretName: {{ include "kvstore.passwordSecret" . | quote }}, defaultMode: 0440}
{{- end }}
{{- with .Values.tls.existingSecret }}
- name: tls
  secret: {secretName: {{ quote . }}, defaultMode: 0440}
{{- end }}
{{- end }}

{{/* The spec of a pod that runs one subcommand. Takes (dict "root" $ "args" LIST), and optionally "env" and "envFrom". */}}
{{- define "kvstore.commandPod" -}}
restartPolicy: Never
{{ include "kvstore.podSettings" .root }}
containers:
  - name: {{ first .args }}
    {{- include "kvstore.containerSettings" .root | nindent 4 }}
    args: {{- toYaml .args | nindent 6 }}
    env:
      {{- include "kvstore.credentialEnv" .root | trim | nindent 6 }}
      {{- with .env }}{{ toYaml . | nindent 6 }}{{ end }}
    {{- with .envFrom }}
    envFrom: {{- toYaml . | nindent 6 }}
    {{- end }}
    resources: {{- toYaml .root.Values.jobResources | nindent 6 }}
    volumeMounts: {{- include "kvstore.credentialMounts" .root | trim | nindent 6 }}
volumes: {{- include "kvstore.credentialVolumes" .root | trim | nindent 2 }}
{{- end }}
