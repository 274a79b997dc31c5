# docs/helm.md explains the procedures. values.schema.json rejects values that are not listed here.

image:
  # The name in your registry of the image that packaging/build creates.
  repository: quorate
  # If empty, the chart's appVersion is used.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# The number of voting members. Change it only with `helm upgrade`.
replicas: 3
# The pods whose members an upgrade may remove permanently. An upgrade that lowers `replicas` or `readReplicas.count` must name them.
removeMembers: []
# Stops all pods without removing any member.
stopped: false
# Allows an upgrade to restart a pod even if the cluster then loses its quorum. It is valid for one upgrade.
restartWithoutSpare: false
# How long a restarted voter must be ready before the next one restarts. Its address is new, so this must cover the time for which
# your cluster's DNS caches answers. Otherwise writes can pause during an upgrade.
minReadySeconds: 30
# Confirms an upgrade that the chart has refused because its values may be outdated. The error shows the code to set here,
# which is valid only for that change in that one upgrade.
confirmRevision: ""

# Non-voting members, behind the Service NAME-replicas. They share all other values with the voters.
readReplicas:
  # The number of read replicas. Change it only with `helm upgrade`.
  count: 0
  # Each of these overrides the voters' value, unless it is empty.
  resources: {}
  nodeSelector: {}
  tolerations: []

clusterDomain: cluster.local

storage:
  # To change the size or the storage class of an existing release, see "Grow the volumes" in docs/helm.md.
  size: 10Gi
  # If empty, the default storage class is used.
  className: ""
  # The data directory in each volume. A restore needs a new one: see "Restore a snapshot file" in docs/helm.md.
  folder: data

# Runs only the first pod, which waits until you restore a snapshot file.
restore:
  enabled: false
  # An image with sh, sleep and tar for the container that receives the file. If empty, docker.io/library/busybox:1.37 is used.
  image: ""

# The storage quota (--quota-backend-bytes).
quotaBytes: 2147483648
# How much history auto-compaction keeps. "0" disables it, for clients that run compaction themselves.
compactionRetention: 1h
# Additional flags for `quorate server`.
extraArgs: []

# Members always use mutual TLS (mTLS) with each other.
peerTls:
  # A Secret with ca.crt, tls.crt and tls.key, valid for *.NAME-peers.NAMESPACE.svc as a server and as a client. Any certificate
  # from this certificate authority (CA) with such a name can join the cluster. If empty, the chart generates one for ten years.
  secretName: ""

# TLS for clients.
tls:
  enabled: false
  # A Secret like that of peerTls. The certificate must also be valid for NAME.NAMESPACE.svc and, if there are read replicas, for
  # NAME-replicas.NAMESPACE.svc.
  secretName: ""
  # Enables mTLS: clients must present a certificate from the CA in the Secret. This requires secretName.
  requireClientCertificates: false
  # Replaces the chart's own certificate in two upgrades: `prepare` adds a new CA to ca.crt, and `switch` activates the new certificate.
  renewal: ""

# Authentication and role-based access control (RBAC).
auth:
  # If empty, a new release requires passwords, and an upgrade keeps what the release has. `helm template` and Argo CD cannot see
  # the release, so they need true with a secretName, or false.
  enabled: ""
  # A Secret with one key for each user, including root. The values are the passwords, without a trailing newline. If empty, the
  # release keeps its Secret, or the chart generates NAME-passwords.
  secretName: ""
  # The permissions of each user on key prefixes, for example `web: {readwrite: [web/], read: [config/]}`.
  users: {}

backup:
  # The backup destination, for example s3://bucket/prefix. If empty, continuous backup is disabled.
  url: ""
  # A Secret whose keys become environment variables, such as AWS_ACCESS_KEY_ID.
  credentialsSecret: ""
  # A Secret whose entry `key` contains the encryption key of the backup.
  keySecret: ""

# The service account of all pods, also those of Jobs. Set it to access the object store with a cloud role instead of credentials.
serviceAccountName: ""
# The user and group ID of all pods, or `platform` to let the platform choose them. If empty, it is 65532, and `platform` for a new
# release on OpenShift.
userId: ""

disruptionBudget:
  enabled: true

# Creates a PodMonitor and the alerting rules for the Prometheus Operator.
monitoring:
  enabled: false
  labels: {}

# Schedules at most one voter and one read replica on each node. Disable it only to try the chart on fewer nodes.
oneMemberPerNode: true
nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}

# There is no CPU limit, because a throttled leader loses its leadership.
resources:
  requests:
    cpu: 500m
    memory: 1Gi
  limits:
    memory: 6Gi
# The resources of the Jobs, and of the container that receives a snapshot file. By default, each requests 100m and 64Mi, and is limited
# to 500m and 256Mi. An amount that you set replaces only that default.
jobResources: {}
