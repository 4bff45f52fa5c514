# The manual page for this chart is paxos/book/operations/kubernetes.md.

image:
  # Both are required. The image's entry point must be the program.
  repository: ""
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# kvstore, or the name that another program passes to paxos_server::Server.
program: kvstore

# Change this with `helm upgrade`. `kubectl scale` would stop pods that are still voters.
replicas: 3

# How long scaling down may take to remove the surplus nodes. Keep it below Helm's --timeout, 5 minutes by default, so
# that no node is removed after Helm has given up.
shrinkTimeoutSeconds: 240

membership:
  # The maximum number of voters. Further pods are learners.
  voters: 5
  # How long a voter must be down before a learner replaces it.
  replaceAfter: 10m

# Keeps each group on three pods, so that more pods hold more data. kvstore then needs cluster clients. For another
# program, set this if and only if it is sharded.
sharding:
  enabled: false
  # kvstore only. Fixed at the installation: about two per pod of the largest cluster that you expect.
  groups: 24
  # Takes the place of membership.voters. After the installation, use `kvstore placement set`.
  voters: 3

# Only the bootstrap Job creates a cluster, so pods that have all lost their volumes wait for a restore.
bootstrap:
  onInstall: true
  # Also run the Job in this revision of the release. Unlike a switch, a number that is left in the values
  # has no effect on later upgrades.
  revision: 0
  # How long the Job waits for the pods.
  within: 1h

# Continuous backup. The Secrets also apply to a URL in restore.file.
archive:
  # s3://bucket/prefix
  url: ""
  # A Secret whose keys become environment variables: AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION and,
  # for services other than Amazon S3, AWS_ENDPOINT_URL.
  credentialsSecret: ""
  # A Secret with the encryption keys in archive.key.
  keySecret: ""

# The initial data of a new release. The file is read only at bootstrap, and without sharding only by the first pod.
restore:
  # The path in the container, such as /restore/monday.backup, or the URL of a backup or an archive.
  file: ""
  # backup, or database for the unreplicated SQLite file of a service.
  format: backup
  # A volume source that every pod mounts read-only at /restore.
  volume: {}

auth:
  # false sets --allow-unauthenticated-access: anyone who reaches the pods can read and change all data.
  enabled: true
  # By default, the chart generates a password, in a Secret that outlives the release as the volumes do.
  existingSecret: ""
  key: password

tls:
  # A Secret with tls.crt, tls.key and ca.crt. If set, every port requires TLS.
  existingSecret: ""
  # The name that identifies a node's certificate. Default: the full name of the headless Service.
  peerName: ""

# kvstore only.
sentinel:
  enabled: false
  withoutPassword: false

# Kubernetes does not allow changing these after the installation.
persistence:
  size: 8Gi
  # Default: the default storage class.
  storageClass: ""

# kvstore derives --max-memory from the memory limit.
resources:
  requests:
    cpu: 250m
    memory: 1Gi
  limits:
    memory: 1Gi

# For the Jobs and `helm test`.
jobResources:
  requests:
    cpu: 50m
    memory: 64Mi
  limits:
    memory: 256Mi

service:
  type: ClusterIP
  annotations: {}

# Restricts the peer port to the pods of this release.
networkPolicy:
  enabled: true
  # Further sources (NetworkPolicyPeer), such as pods with remote handles.
  extraPeers: []

# These need the Prometheus Operator.
monitoring:
  serviceMonitor: false
  # Requires serviceMonitor.
  alerts: false
  interval: 15s
  # A key of auth.existingSecret with Prometheus' password, which can only monitor. By default, the chart generates one
  # in the Secret NAME-monitor.
  passwordKey: ""
  # The labels by which Prometheus selects both.
  labels: {}

# What the scheduler does if it cannot spread the pods evenly: ScheduleAnyway or DoNotSchedule.
spread:
  zones: ScheduleAnyway
  machines: ScheduleAnyway

readinessProbe:
  periodSeconds: 2
  timeoutSeconds: 2
  failureThreshold: 3

# Restarts a halted node after three minutes. One that waits for an operator, as in quarantine, stays up.
livenessProbe:
  periodSeconds: 10
  timeoutSeconds: 5
  failureThreshold: 18

# An additional pause between the pods of a rolling update. Kubernetes before 1.34 ignores it.
minReadySeconds: 0

# Delays SIGTERM until the Service has stopped sending new connections to the pod. Needs Kubernetes 1.30.
shutdownDelaySeconds: 3
terminationGracePeriodSeconds: 60

podSecurityContext:
  runAsNonRoot: true
  runAsUser: 1000
  runAsGroup: 1000
  fsGroup: 1000
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault

securityContext:
  readOnlyRootFilesystem: true
  allowPrivilegeEscalation: false
  capabilities:
    drop: [ALL]

# Further flags of `serve`, such as --max-memory-policy=allkeys-lru.
extraArgs: []
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
initContainers: []
podAnnotations: {}
podLabels: {}
affinity: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""
# Of the nodes, for example to give them a role for the archive's bucket.
serviceAccountName: ""
# Listen on IPv6, and on IPv4 where the pod has both. Required in an IPv6-only cluster.
ipv6: false

# The name of the StatefulSet and the client Service. Default: RELEASE-PROGRAM, or RELEASE if it contains PROGRAM.
fullnameOverride: ""
clusterDomain: cluster.local
