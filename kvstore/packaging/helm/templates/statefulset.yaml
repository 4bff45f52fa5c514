{{- $scheme := empty .Values.tls.existingSecret | ternary "HTTP" "HTTPS" -}}
{{- $monitor := include "kvstore.monitorSecret" . -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "kvstore.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "kvstore.labels" . | nindent 4 }}
  annotations:
    # Unlike spec.replicas, `kubectl scale` does not change it.
    kvstore/replicas: {{ .Values.replicas | quote }}
spec:
  replicas: {{ .Values.replicas }}
  # A pod that is stopped without being removed from the cluster may have the only copy of some writes.
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  serviceName: {{ include "kvstore.name" . }}-nodes
  # No pod is ready until a majority runs.
  podManagementPolicy: Parallel
  minReadySeconds: {{ .Values.minReadySeconds }}
  selector:
    matchLabels: {{- include "kvstore.nodeSelector" . | nindent 6 }}
  # The template must not depend on `replicas`, so that scaling restarts no pod.
  template:
    metadata:
      labels:
        {{- include "kvstore.nodeSelector" . | nindent 8 }}
        {{- with .Values.podLabels }}{{ toYaml . | nindent 8 }}{{ end }}
      {{- with .Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- include "kvstore.podSettings" . | nindent 6 }}
      {{- with .Values.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      {{- with .Values.affinity }}
      affinity: {{- toYaml . | nindent 8 }}
      {{- end }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: {{ .Values.spread.zones }}
          labelSelector:
            matchLabels: {{- include "kvstore.nodeSelector" . | nindent 14 }}
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: {{ .Values.spread.machines }}
          labelSelector:
            matchLabels: {{- include "kvstore.nodeSelector" . | nindent 14 }}
      {{- with .Values.initContainers }}
      initContainers: {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: node
          {{- include "kvstore.containerSettings" . | nindent 10 }}
          args:
            - serve
            {{- include "kvstore.serveFlags" . | nindent 12 }}
            {{- with .Values.extraArgs }}{{ toYaml . | nindent 12 }}{{ end }}
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: POD_ZONE
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}
            # For `kubectl exec`.
            - name: {{ include "kvstore.envPrefix" . }}_ENDPOINTS
              value: {{ include "kvstore.endpoint" (list . "$(POD_NAME)") }}
            {{- include "kvstore.credentialEnv" . | trim | nindent 12 }}
            {{- /* An older image ignores a variable that it does not know, but would not start with such a flag. */}}
            {{- if not .Values.auth.enabled }}
            - {name: {{ include "kvstore.envPrefix" . }}_ALLOW_UNAUTHENTICATED_ACCESS, value: "true"}
            {{- end }}
            {{- if $monitor }}
            - {name: {{ include "kvstore.envPrefix" . }}_MONITOR_PASSWORD_FILE, value: /secrets/monitor/{{ include "kvstore.monitorKey" . }}}
            {{- end }}
            {{- with .Values.archive.url }}
            - {name: {{ include "kvstore.envPrefix" $ }}_ARCHIVE, value: {{ quote . }}}
            {{- end }}
            {{- if .Values.archive.keySecret }}
            - {name: {{ include "kvstore.envPrefix" . }}_ARCHIVE_KEY_FILE, value: /archive-key/archive.key}
            {{- end }}
            {{- with .Values.extraEnv }}{{ toYaml . | nindent 12 }}{{ end }}
          {{- with .Values.archive.credentialsSecret }}
          envFrom:
            - secretRef: {name: {{ quote . }}}
          {{- end }}
          ports:
            - {name: client, containerPort: {{ include "kvstore.clientPort" . }}}
            - {name: peer, containerPort: 7101}
            - {name: admin, containerPort: 7201}
            {{- if .Values.sentinel.enabled }}
            - {name: sentinel, containerPort: 26379}
            {{- end }}
          {{- /* One halted shard must neither take a pod out of the Service nor restart it. */}}
          readinessProbe:
            httpGet: {path: {{ .Values.sharding.enabled | ternary "/trafficz" "/readyz" }}, port: admin, scheme: {{ $scheme }}}
            {{- toYaml .Values.readinessProbe | nindent 12 }}
          livenessProbe:
            httpGet: {path: {{ .Values.sharding.enabled | ternary "/livez?any&restart" "/livez?restart" | quote }}, port: admin, scheme: {{ $scheme }}}
            {{- toYaml .Values.livenessProbe | nindent 12 }}
          {{- if and .Values.shutdownDelaySeconds (semverCompare ">=1.30-0" .Capabilities.KubeVersion.Version) }}
          lifecycle:
            preStop:
              sleep: {seconds: {{ .Values.shutdownDelaySeconds }}}
          {{- end }}
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: tmp, mountPath: /tmp}
            {{- include "kvstore.credentialMounts" . | trim | nindent 12 }}
            {{- if $monitor }}
            - {name: monitor-password, mountPath: /secrets/monitor, readOnly: true}
            {{- end }}
            {{- if .Values.archive.keySecret }}
            - {name: archive-key, mountPath: /archive-key, readOnly: true}
            {{- end }}
            {{- if .Values.restore.volume }}
            - {name: restore, mountPath: /restore, readOnly: true}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        # For temporary files, such as SQLite's.
        - {name: tmp, emptyDir: {}}
        {{- include "kvstore.credentialVolumes" . | trim | nindent 8 }}
        {{- with $monitor }}
        - name: monitor-password
          secret: {secretName: {{ quote . }}, defaultMode: 0440}
        {{- end }}
        {{- with .Values.archive.keySecret }}
        - name: archive-key
          secret: {secretName: {{ quote . }}}
        {{- end }}
        {{- with .Values.restore.volume }}
        - name: restore
          {{- toYaml . | nindent 10 }}
        {{- end }}
        {{- with .Values.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.persistence.size | quote }}
