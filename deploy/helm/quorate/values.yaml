# docs/helm.md explains the procedures. values.schema.json refuses names that do not stand here.

image:
  # The image that packaging/build makes, in your registry.
  repository: quorate
  # Empty: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# The number of members that vote. Change it only with `helm upgrade`.
replicas: 3
# The pods whose members an upgrade may remove for good. An upgrade that lowers `replicas` or `readReplicas.count` must name them.
removeMembers: []
# Stops all pods, and removes no member.
stopped: false
# Lets an upgrade restart a pod although the quorum needs it. Do not keep it in your values.
restartWithoutSpare: false
# Confirms an upgrade that the chart has refused because its values may be old. The refusal gives the number, which is valid once.
confirmRevision: ""

# Members without a vote, behind the Service NAME-replicas. They share all other settings with the voters.
readReplicas:
  # Change it only with `helm upgrade`, too.
  count: 0
  # Each of these replaces the voters' setting, unless it is empty.
  resources: {}
  nodeSelector: {}
  tolerations: []

clusterDomain: cluster.local

storage:
  # To change the size or the class of a release, see "Grow the volumes" in docs/helm.md.
  size: 10Gi
  # Empty: the cluster's default.
  className: ""
  # The data directory in each volume. A restore needs a new one: see "Restore a snapshot file" in docs/helm.md.
  folder: data

# Runs only the first pod, which waits until you restore a snapshot file.
restore:
  enabled: false
  # An image with sh, sleep and tar, which receives the file. Empty: busybox:1.37.
  image: ""

quotaBytes: 2147483648
# How much history is kept. "0" keeps all of it, for clients that compact by themselves.
compactionRetention: 1h
# More flags of `quorate server`.
extraArgs: []

# Members always use TLS among each other.
peerTls:
  # A Secret with ca.crt, tls.crt and tls.key, valid for *.NAME-peers.NAMESPACE.svc as server and client. Every certificate of
  # this authority with such a name may join the cluster. Empty: the chart makes one for ten years.
  secretName: ""

# TLS for clients.
tls:
  enabled: false
  # As above, also valid for NAME.NAMESPACE.svc, and with read replicas for NAME-replicas.NAMESPACE.svc.
  secretName: ""
  # Clients must show a certificate of the Secret's authority. It needs secretName.
  requireClientCertificates: false
  # Replaces the chart's own certificate in two upgrades: `prepare` adds a new CA to ca.crt, and `switch` uses its certificate.
  renewal: ""

auth:
  enabled: false
  # A Secret with one key for each user, root included. The values are the passwords, without a line break.
  secretName: ""
  # The prefixes that each user may use, for example `web: {readwrite: [web/], read: [config/]}`.
  users: {}

backup:
  # For example s3://bucket/folder. Empty: no continuous backup.
  url: ""
  # A Secret whose keys become variables, such as AWS_ACCESS_KEY_ID.
  credentialsSecret: ""
  # A Secret whose key `key` encrypts the backup.
  keySecret: ""

# For a cloud role instead of credentials.
serviceAccountName: ""

disruptionBudget:
  enabled: true

# A PodMonitor and the alert rules, for the Prometheus Operator.
monitoring:
  enabled: false
  labels: {}

# At most one voter and one read replica on each node. Turn it off only for a trial on fewer nodes.
oneMemberPerNode: true
nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}

# There is no limit on the processor, because a throttled leader loses its leadership.
resources:
  requests:
    cpu: 500m
    memory: 1Gi
  limits:
    memory: 6Gi
