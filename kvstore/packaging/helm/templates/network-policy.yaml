{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "kvstore.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "kvstore.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "kvstore.nodeSelector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports:
        - port: {{ include "kvstore.clientPort" . }}
        - port: 7201
        {{- if .Values.sentinel.enabled }}
        - port: 26379
        {{- end }}
    - ports:
        - port: 7101
      from:
        - podSelector:
            matchLabels: {{- include "kvstore.releaseSelector" . | nindent 14 }}
        {{- with .Values.networkPolicy.extraPeers }}{{ toYaml . | nindent 8 }}{{ end }}
{{- end }}
