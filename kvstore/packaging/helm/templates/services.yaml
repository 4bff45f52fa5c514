apiVersion: v1
kind: Service
metadata:
  name: {{ include "kvstore.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "kvstore.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "kvstore.nodeSelector" . | nindent 4 }}
  ports:
    - {name: client, port: {{ include "kvstore.clientPort" . }}, targetPort: client}
    {{- if .Values.sentinel.enabled }}
    - {name: sentinel, port: 26379, targetPort: sentinel}
    {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "kvstore.name" . }}-nodes
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "kvstore.labels" . | nindent 4 }}
    app.kubernetes.io/component: node
spec:
  clusterIP: None
  # Nodes must find each other before they can become ready.
  publishNotReadyAddresses: true
  selector: {{- include "kvstore.nodeSelector" . | nindent 4 }}
  ports:
    - {name: client, port: {{ include "kvstore.clientPort" . }}, targetPort: client}
    - {name: peer, port: 7101, targetPort: peer}
    - {name: admin, port: 7201, targetPort: admin}
    {{- if .Values.sentinel.enabled }}
    - {name: sentinel, port: 26379, targetPort: sentinel}
    {{- end }}
