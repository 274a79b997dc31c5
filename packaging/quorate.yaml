# Configuration of the Quorate member on this machine. The keys are those of etcd's configuration file: each flag of
# `quorate server --help` without its dashes. After a change:
#   quorate server --check-config --config-file=/etc/quorate/quorate.yaml && systemctl restart quorate

name: default
data-dir: /var/lib/quorate

# Clients connect here. To serve other machines, add an address of this one to both lines, and protect it (see docs/security.md).
listen-client-urls: http://localhost:2379
advertise-client-urls: http://localhost:2379

# Other members connect here.
listen-peer-urls: http://localhost:2380
initial-advertise-peer-urls: http://localhost:2380

# `quorate init` writes this file for each member of a cluster. By hand, these lines are the same on all members:
# initial-cluster: m1=http://10.0.0.1:2380,m2=http://10.0.0.2:2380,m3=http://10.0.0.3:2380
# initial-cluster-state: auto
# initial-cluster-token: A-SECRET

# Bytes of data, history included, before writes that need more space are refused.
# quota-backend-bytes: 2147483648

# How much history a new cluster keeps. This does not apply to older, migrated or restored data, or to a member that joins.
quorate-new-data-retention: 24h

# These lines take precedence and apply to any data, so use them in a cluster of several members. A retention of 0 keeps all
# history, until a client such as Kubernetes compacts.
# auto-compaction-mode: periodic
# auto-compaction-retention: 24h
