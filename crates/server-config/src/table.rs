//! The table of all flags, with the name, kind, default, section, support and help of each. Parsing, validation and
//! `--help` use it.

/// A setting of the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Flag {
    /// The name without leading dashes.
    pub name: &'static str,
    /// The type of the value.
    pub kind: Kind,
    /// The default, as it would be written on the command line.
    pub default: &'static str,
    /// Where the help lists it.
    pub section: Section,
    /// Whether the flag has an effect.
    pub support: Support,
    /// The explanation in the help.
    pub help: &'static str,
}

/// The type of a flag's value. The names follow Go's flag types, since error texts do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Anything.
    Text,
    /// `true`, `false` and Go's other spellings.
    Bool,
    /// A signed 64-bit number.
    Int,
    /// A number from 0 on that fits 64 bits.
    Uint,
    /// A number that fits 32 bits.
    Uint32,
    /// Go's duration.
    Duration,
    /// URLs, comma separated.
    Urls,
    /// One of these.
    Choice(&'static [&'static str]),
}

/// Whether a flag has an effect in Quorate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Support {
    /// The flag has its documented effect.
    Served,
    /// Accepted because etcd has it; one log line says that it does nothing.
    WithoutEffect,
    /// Ignoring it would be dangerous: anything but the default stops the start.
    Refused,
    /// Accepted without effect, with this warning.
    Deprecated(&'static str),
}

/// Groups of the help text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Section {
    /// This member itself.
    Member,
    /// Bootstrapping and joining a cluster.
    Clustering,
    /// Certificates and origins.
    Security,
    /// Users.
    Auth,
    /// Profiles and metrics.
    Monitoring,
    /// The log.
    Logging,
    /// Traces.
    Tracing,
    /// Checks and intervals.
    Features,
    /// Flags that may lose data.
    Unsafe,
}

impl Section {
    /// Returns the section's heading.
    pub fn title(self) -> &'static str {
        match self {
            Self::Member => "Member",
            Self::Clustering => "Clustering",
            Self::Security => "Security",
            Self::Auth => "Auth",
            Self::Monitoring => "Profiling and Monitoring",
            Self::Logging => "Logging",
            Self::Tracing => "Distributed tracing",
            Self::Features => "Features",
            Self::Unsafe => "Unsafe feature",
        }
    }
}

const fn flag(
    section: Section,
    name: &'static str,
    kind: Kind,
    default: &'static str,
    support: Support,
    help: &'static str,
) -> Flag {
    Flag { name, kind, default, section, support, help }
}

/// All flags, in the order of the help text: those of one section stand together.
#[rustfmt::skip]
pub static FLAGS: &[Flag] = &[
    flag(Section::Member, "name", Kind::Text, "default", Support::Served, "Name of this member, as it appears in --initial-cluster."),
    flag(Section::Member, "data-dir", Kind::Text, "", Support::Served, "The member's data directory; empty: NAME.etcd in the working directory."),
    flag(Section::Member, "wal-dir", Kind::Text, "", Support::Served, "Directory of the write-ahead log (WAL), for example on its own disk; empty: inside the data directory."),
    flag(Section::Member, "snapshot-count", Kind::Uint, "10000", Support::Served, "Applied log entries after which a checkpoint is taken (at least 1000; also after 32 MiB)."),
    flag(Section::Member, "heartbeat-interval", Kind::Uint, "100", Support::Served, "Milliseconds between a leader's heartbeats."),
    flag(Section::Member, "election-timeout", Kind::Uint, "1000", Support::Served, "Milliseconds without a leader before an election; at least five heartbeats."),
    flag(Section::Member, "initial-election-tick-advance", Kind::Bool, "true", Support::Served, "Whether to elect at start without waiting for an election timeout."),
    flag(Section::Member, "listen-peer-urls", Kind::Urls, "http://localhost:2380", Support::Served, "URLs to listen on for other members, comma separated."),
    flag(Section::Member, "listen-client-urls", Kind::Urls, "http://localhost:2379", Support::Served, "URLs to listen on for clients, comma separated."),
    flag(Section::Member, "listen-client-http-urls", Kind::Urls, "", Support::Served, "URLs that serve the HTTP pages and the JSON gateway separately from gRPC."),
    flag(Section::Member, "max-snapshots", Kind::Uint, "5", Support::Deprecated("--max-snapshots is deprecated in 3.6 and will be decommissioned in 3.8."), "Snapshot files to keep."),
    flag(Section::Member, "max-wals", Kind::Uint, "5", Support::WithoutEffect, "Log files to keep."),
    flag(Section::Member, "memory-mlock", Kind::Bool, "false", Support::WithoutEffect, "Whether to lock the memory."),
    flag(Section::Member, "quota-backend-bytes", Kind::Int, "0", Support::Served, "Storage quota: the database size in bytes at which writes raise the NOSPACE alarm; 0: 2 GiB; negative: no limit."),
    flag(Section::Member, "backend-bbolt-freelist-type", Kind::Text, "map", Support::WithoutEffect, "Free list of etcd's storage engine."),
    flag(Section::Member, "backend-batch-interval", Kind::Duration, "", Support::WithoutEffect, "Longest time before etcd's storage engine commits."),
    flag(Section::Member, "backend-batch-limit", Kind::Int, "0", Support::WithoutEffect, "Operations before etcd's storage engine commits."),
    flag(Section::Member, "max-txn-ops", Kind::Uint, "128", Support::Served, "Maximum number of operations in a transaction."),
    flag(Section::Member, "max-request-bytes", Kind::Uint, "1572864", Support::Served, "Maximum size of a client request, in bytes."),
    flag(Section::Member, "max-concurrent-streams", Kind::Uint32, "4294967295", Support::Served, "Streams that a client may open at once on one connection."),
    flag(Section::Member, "port-offset", Kind::Uint, "0", Support::Served, "Added to the ports 2379 and 2380 of URLs that are not given, for several members on one machine; the name is then default-OFFSET."),
    flag(Section::Member, "quorate-max-connections", Kind::Uint, "65536", Support::Served, "Maximum number of client connections, up to 65536; further clients wait."),
    flag(Section::Member, "quorate-client-memory-bytes", Kind::Uint, "0", Support::Served, "Memory for the calls, watchers and unread responses of clients (backpressure); 0: a quarter of the cgroup's memory limit, up to 1 GiB."),
    flag(Section::Member, "quorate-client-threads", Kind::Uint, "0", Support::Served, "Threads that serve clients, 64 at the most; 0: half as many as there are processors, 8 at the most."),
    flag(Section::Member, "quorate-backup-to", Kind::Text, "", Support::Served, "Destination of the continuous backup for point-in-time recovery: s3://BUCKET/PREFIX, gs://, az:// or an empty directory. Applies to the whole cluster."),
    flag(Section::Member, "quorate-backup-key-file", Kind::Text, "", Support::Served, "File with a random secret that encrypts the backup; it must be the same on all members."),
    flag(Section::Member, "quorate-backup-hold-bytes", Kind::Uint, "8589934592", Support::Served, "Bytes of the log that are kept while it cannot be backed up, but never more than half of what the disk has free."),
    flag(Section::Member, "quorate-snapshot-file", Kind::Bool, "true", Support::Served, "Whether a cluster that came from etcd or from a snapshot keeps a recent snapshot at member/snap/db, for backup jobs that copy that file."),
    flag(Section::Member, "grpc-keepalive-min-time", Kind::Duration, "5s", Support::Served, "Shortest interval between a client's pings."),
    flag(Section::Member, "grpc-keepalive-interval", Kind::Duration, "2h0m0s", Support::Served, "Interval of the server's pings to a client."),
    flag(Section::Member, "grpc-keepalive-timeout", Kind::Duration, "20s", Support::Served, "Longest wait for the answer to a ping."),
    flag(Section::Member, "enable-v2", Kind::Bool, "true", Support::Served, "Whether etcd's v2 API is served on the client port. On data that came from etcd, it is off unless this flag is given."),
    flag(Section::Member, "socket-reuse-port", Kind::Bool, "false", Support::Served, "Whether several processes may listen on one port."),
    flag(Section::Member, "socket-reuse-address", Kind::Bool, "false", Support::WithoutEffect, "Whether a port in TIME_WAIT may be listened on."),
    flag(Section::Member, "enable-grpc-gateway", Kind::Bool, "true", Support::Served, "Whether the JSON gateway is served."),
    flag(Section::Member, "raft-read-timeout", Kind::Duration, "5s", Support::WithoutEffect, "Longest silence while a peer is read."),
    flag(Section::Member, "raft-write-timeout", Kind::Duration, "5s", Support::WithoutEffect, "Longest silence while a peer is written to."),
    flag(Section::Member, "feature-gates", Kind::Text, "", Support::Served, "NAME=true,NAME=false pairs that switch etcd's features."),
    flag(Section::Clustering, "initial-advertise-peer-urls", Kind::Urls, "http://localhost:2380", Support::Served, "Peer URLs that this member advertises to the other members, comma separated."),
    flag(Section::Clustering, "initial-cluster", Kind::Text, "default=http://localhost:2380", Support::Served, "The members that bootstrap the cluster: NAME=URL pairs, comma separated."),
    flag(Section::Clustering, "initial-cluster-state", Kind::Choice(&["new", "existing", "auto"]), "new", Support::Served, "Whether to bootstrap a new cluster or to join an existing one; with auto, a member without data asks the others."),
    flag(Section::Clustering, "initial-cluster-token", Kind::Text, "etcd-cluster", Support::Served, "Token that tells this cluster from others with the same addresses. Without peer certificates, automatic joining needs a secret one."),
    flag(Section::Clustering, "quorate-initial-replicas", Kind::Text, "", Support::Served, "Names and peer URLs of the replicas, as in --initial-cluster. With auto, empty members bootstrap a cluster only when these are empty, too."),
    flag(Section::Clustering, "quorate-replica", Kind::Bool, "false", Support::Served, "Whether this member joins as a read replica, which serves every call and has no vote; needs --initial-cluster-state=auto."),
    flag(Section::Clustering, "quorate-leader-priority", Kind::Int, "0", Support::Served, "Priority for leadership: a leader transfers leadership to a healthy voter with a higher number."),
    flag(Section::Clustering, "advertise-client-urls", Kind::Urls, "http://localhost:2379", Support::Served, "Client URLs that this member advertises, comma separated."),
    flag(Section::Clustering, "discovery", Kind::Text, "", Support::Served, "Discovery service of the v2 protocol."),
    flag(Section::Clustering, "discovery-token", Kind::Text, "", Support::Served, "Name of the cluster to bootstrap at the discovery service; its size is read from /_etcd/registry/TOKEN/_config/size."),
    flag(Section::Clustering, "discovery-endpoints", Kind::Text, "", Support::Served, "Endpoints of the store that serves as discovery service, comma separated."),
    flag(Section::Clustering, "discovery-dial-timeout", Kind::Duration, "2s", Support::Served, "Longest wait for a connection to the discovery service."),
    flag(Section::Clustering, "discovery-request-timeout", Kind::Duration, "5s", Support::Served, "Longest wait for an answer of the discovery service."),
    flag(Section::Clustering, "discovery-keepalive-time", Kind::Duration, "2s", Support::Served, "Interval of pings to the discovery service."),
    flag(Section::Clustering, "discovery-keepalive-timeout", Kind::Duration, "6s", Support::Served, "Longest wait for an answer to such a ping."),
    flag(Section::Clustering, "discovery-insecure-transport", Kind::Bool, "true", Support::Served, "Whether the discovery service is reached without TLS."),
    flag(Section::Clustering, "discovery-insecure-skip-tls-verify", Kind::Bool, "false", Support::Served, "Whether the discovery service's certificate goes unchecked."),
    flag(Section::Clustering, "discovery-cert", Kind::Text, "", Support::Served, "Client certificate for the discovery service."),
    flag(Section::Clustering, "discovery-key", Kind::Text, "", Support::Served, "Key of that certificate."),
    flag(Section::Clustering, "discovery-cacert", Kind::Text, "", Support::Served, "Certificate authority (CA) that verifies the discovery service."),
    flag(Section::Clustering, "discovery-user", Kind::Text, "", Support::Served, "User at the discovery service: NAME, or NAME:PASSWORD."),
    flag(Section::Clustering, "discovery-password", Kind::Text, "", Support::Served, "Password at the discovery service."),
    flag(Section::Clustering, "discovery-fallback", Kind::Choice(&["exit", "proxy"]), "exit", Support::WithoutEffect, "What to do when discovery fails."),
    flag(Section::Clustering, "discovery-proxy", Kind::Text, "", Support::Refused, "Proxy on the way to the discovery service."),
    flag(Section::Clustering, "discovery-srv", Kind::Text, "", Support::Served, "DNS domain whose SRV records list the initial members."),
    flag(Section::Clustering, "discovery-srv-name", Kind::Text, "", Support::Served, "Suffix of the DNS service name."),
    flag(Section::Clustering, "strict-reconfig-check", Kind::Bool, "true", Support::Served, "Whether to refuse membership changes that would lose the quorum."),
    flag(Section::Clustering, "pre-vote", Kind::Bool, "true", Support::WithoutEffect, "Whether a candidate asks before it raises the term; always so in Quorate."),
    flag(Section::Clustering, "auto-compaction-retention", Kind::Text, "0", Support::Served, "How much history automatic compaction keeps: hours, a duration, or revisions; 0: no automatic compaction."),
    flag(Section::Clustering, "quorate-new-data-retention", Kind::Text, "0", Support::Served, "How long a cluster that was bootstrapped empty with this flag keeps history, unless --auto-compaction-retention is set."),
    flag(Section::Clustering, "auto-compaction-mode", Kind::Text, "periodic", Support::Served, "Whether --auto-compaction-retention is a time (periodic) or a number of revisions (revision)."),
    flag(Section::Clustering, "v2-deprecation", Kind::Choice(&["write-only", "write-only-skip-check", "write-only-drop-data", "gone"]), "write-only", Support::Deprecated("--v2-deprecation is deprecated and scheduled for removal in v3.8. The default value is enforced, ignoring user input."), "Deprecation stage of etcd's v2 store."),
    flag(Section::Security, "cert-file", Kind::Text, "", Support::Served, "TLS certificate (PEM, with its chain) for https client URLs; it is reloaded when it changes."),
    flag(Section::Security, "key-file", Kind::Text, "", Support::Served, "Private key of --cert-file."),
    flag(Section::Security, "client-cert-auth", Kind::Bool, "false", Support::Served, "Whether clients must present a certificate (mutual TLS, mTLS); its common name can serve as the user name for RBAC."),
    flag(Section::Security, "client-cert-file", Kind::Text, "", Support::Served, "Certificate of this member as a client of itself; --cert-file when empty. Checked, but never needed here."),
    flag(Section::Security, "client-key-file", Kind::Text, "", Support::Served, "Private key of --client-cert-file."),
    flag(Section::Security, "client-crl-file", Kind::Text, "", Support::Served, "Certificate revocation list (CRL, in DER or PEM) for client certificates."),
    flag(Section::Security, "client-cert-allowed-hostname", Kind::Text, "", Support::Served, "Client certificates must be valid for one of these host names, comma separated."),
    flag(Section::Security, "trusted-ca-file", Kind::Text, "", Support::Served, "Certificate authority (CA) file, in PEM, that verifies client certificates; setting it requires mTLS of clients."),
    flag(Section::Security, "auto-tls", Kind::Bool, "false", Support::Served, "Whether to generate a self-signed certificate for https client URLs, kept in DATA-DIR/fixtures/client."),
    flag(Section::Security, "peer-cert-file", Kind::Text, "", Support::Served, "TLS certificate that this member presents to other members."),
    flag(Section::Security, "peer-key-file", Kind::Text, "", Support::Served, "Private key of --peer-cert-file."),
    flag(Section::Security, "peer-client-cert-auth", Kind::Bool, "false", Support::Served, "Whether members must present a certificate (mutual TLS, mTLS)."),
    flag(Section::Security, "peer-client-cert-file", Kind::Text, "", Support::Served, "TLS certificate that this member presents when it connects to other members."),
    flag(Section::Security, "peer-client-key-file", Kind::Text, "", Support::Served, "Private key of --peer-client-cert-file."),
    flag(Section::Security, "peer-trusted-ca-file", Kind::Text, "", Support::Served, "Certificate authority (CA) file, in PEM, that verifies members' certificates in both directions; setting it requires mTLS of members."),
    flag(Section::Security, "peer-cert-allowed-cn", Kind::Text, "", Support::Served, "Members' certificates must have one of these common names, comma separated."),
    flag(Section::Security, "peer-cert-allowed-hostname", Kind::Text, "", Support::Served, "Members' certificates must be valid for one of these host names, comma separated."),
    flag(Section::Security, "peer-auto-tls", Kind::Bool, "false", Support::Served, "Whether to generate a self-signed peer certificate, kept in DATA-DIR/fixtures/peer; traffic is encrypted, but peers are not verified."),
    flag(Section::Security, "self-signed-cert-validity", Kind::Uint, "1", Support::Served, "Years that the certificates of --auto-tls and --peer-auto-tls are valid."),
    flag(Section::Security, "peer-crl-file", Kind::Text, "", Support::Served, "Certificate revocation list (CRL, in DER or PEM) for members' certificates."),
    flag(Section::Security, "cipher-suites", Kind::Text, "", Support::Served, "Cipher suites of TLS 1.2, comma separated."),
    flag(Section::Security, "cors", Kind::Text, "", Support::Served, "Origins of the web pages that may send requests (CORS) beside the members' own, comma separated; * allows all."),
    flag(Section::Security, "host-whitelist", Kind::Text, "*", Support::Served, "Host names that HTTP requests may name."),
    flag(Section::Security, "tls-min-version", Kind::Text, "TLS1.2", Support::Served, "Oldest TLS version: TLS1.2 or TLS1.3."),
    flag(Section::Security, "tls-max-version", Kind::Text, "", Support::Served, "Newest TLS version: TLS1.2 or TLS1.3; empty: the newest that is supported."),
    flag(Section::Auth, "auth-token", Kind::Text, "simple", Support::Served, "Kind of authentication tokens: simple, or jwt,sign-method=M[,pub-key=F][,priv-key=F][,ttl=T]."),
    flag(Section::Auth, "bcrypt-cost", Kind::Uint, "10", Support::Served, "Cost of password hashes, 4 to 31."),
    flag(Section::Auth, "auth-token-ttl", Kind::Uint, "300", Support::Served, "Seconds that a simple token lives after its last use."),
    flag(Section::Auth, "quorate-users-file", Kind::Text, "", Support::Served, "File of users, as for `quorate ctl auth apply`. If authentication is disabled at the start, the member creates them and enables it before it serves clients."),
    flag(Section::Monitoring, "enable-pprof", Kind::Bool, "false", Support::Served, "Whether to serve profiles of the process under /debug/pprof."),
    flag(Section::Monitoring, "metrics", Kind::Text, "basic", Support::Served, "Detail of the Prometheus metrics: basic, or extensive, which adds the latency of every gRPC method."),
    flag(Section::Monitoring, "listen-metrics-urls", Kind::Urls, "", Support::Served, "Additional URLs that serve only /metrics and the health checks, comma separated."),
    flag(Section::Logging, "logger", Kind::Text, "zap", Support::Served, "The logger's name: zap, or capnslog for plain text."),
    flag(Section::Logging, "log-outputs", Kind::Text, "default", Support::Served, "Where log lines go: default, stderr, stdout, systemd/journal or files, comma separated."),
    flag(Section::Logging, "log-level", Kind::Choice(&["debug", "info", "warn", "error", "dpanic", "panic", "fatal"]), "info", Support::Served, "Lowest severity that is logged."),
    flag(Section::Logging, "log-format", Kind::Text, "json", Support::Served, "Format of the log: json or console."),
    flag(Section::Logging, "enable-log-rotation", Kind::Bool, "false", Support::Served, "Whether to rotate the log file in --log-outputs when it is full."),
    flag(Section::Logging, "log-rotation-config-json", Kind::Text, "{\"maxsize\": 100, \"maxage\": 0, \"maxbackups\": 0, \"localtime\": false, \"compress\": false}", Support::Served, "When the log file is rotated (maxsize in MB), and how rotated files are kept (maxage in days, maxbackups, compress)."),
    flag(Section::Logging, "warning-unary-request-duration", Kind::Duration, "300ms", Support::Served, "Unary requests slower than this are logged, without values."),
    flag(Section::Tracing, "enable-distributed-tracing", Kind::Bool, "false", Support::Served, "Whether spans of requests are sent to a collector (OTLP over gRPC)."),
    flag(Section::Tracing, "distributed-tracing-address", Kind::Text, "localhost:4317", Support::Served, "Host and port of the collector."),
    flag(Section::Tracing, "distributed-tracing-service-name", Kind::Text, "etcd", Support::Served, "The spans' service.name; the same at every member."),
    flag(Section::Tracing, "distributed-tracing-instance-id", Kind::Text, "", Support::Served, "The spans' service.instance.id; another one at every member."),
    flag(Section::Tracing, "distributed-tracing-sampling-rate", Kind::Int, "0", Support::Served, "Number of requests per million that start a trace; a request that is part of a trace follows its caller's decision."),
    flag(Section::Features, "corrupt-check-time", Kind::Duration, "0s", Support::Served, "Interval of the corruption check, which compares the members' data; 0: --quorate-digest-interval."),
    flag(Section::Features, "compact-hash-check-time", Kind::Duration, "1m0s", Support::Served, "With --feature-gates=CompactHashCheck=true the longest interval of comparing the members' data."),
    flag(Section::Features, "quorate-digest-interval", Kind::Duration, "10s", Support::Served, "Interval at which the members compare digests of their data, while it changes; 0: never."),
    flag(Section::Features, "quorate-scrub-rate", Kind::Uint, "8", Support::Served, "Megabytes of stored data that are read and verified per second in the background, with long rests between passes; 0: none."),
    flag(Section::Features, "quorate-compression", Kind::Bool, "true", Support::Served, "Whether this member compresses its data files. With false, it does so only on a nearly full disk, which saves CPU, and its files can grow at a compaction."),
    flag(Section::Features, "quorate-etcd-version", Kind::Choice(&["3.7", "3.8"]), "3.7", Support::Served, "The etcd release that this member reports. The cluster version follows the lowest member. For the output of etcdctl, set QUORATE_ETCD_VERSION instead."),
    flag(Section::Features, "quorate-sticky-nospace", Kind::Bool, "false", Support::Served, "Whether the NOSPACE alarm stays until an operator disarms it, as in etcd."),
    flag(Section::Features, "quorate-audit-log", Kind::Text, "", Support::Served, "Audit log file, with a line of JSON for each write, administrative call, login and refusal at this member; empty: no audit log."),
    flag(Section::Features, "quorate-audit-rules", Kind::Text, "", Support::Served, "File with rules that change which calls the audit log records."),
    flag(Section::Features, "quorate-audit-on-full", Kind::Choice(&["drop", "refuse"]), "refuse", Support::Served, "With refuse, a write is acknowledged only when its audit line is on disk. With drop, no call waits, and lines can be lost."),
    flag(Section::Features, "quorate-audit-max-megabytes", Kind::Uint, "100", Support::Served, "Size at which the audit log is rotated; 0: never."),
    flag(Section::Features, "quorate-audit-max-files", Kind::Uint, "10", Support::Served, "Number of rotated audit logs to keep; 0: all."),
    flag(Section::Features, "quorate-dns-listen", Kind::Text, "", Support::Served, "HOST:PORT of the DNS server for service discovery, over UDP and TCP and without authentication; empty: off."),
    flag(Section::Features, "quorate-dns-zone", Kind::Text, "quorate.internal", Support::Served, "The domain below which services have their names."),
    flag(Section::Features, "quorate-dns-prefix", Kind::Text, "services/", Support::Served, "The prefix of the keys that DNS publishes."),
    flag(Section::Features, "quorate-dns-max-age", Kind::Duration, "0s", Support::Served, "Time without contact to a quorum after which DNS queries fail, so that resolvers ask another member; 0: never."),
    flag(Section::Features, "compaction-batch-limit", Kind::Int, "1000", Support::WithoutEffect, "Revisions that etcd removes in one step of compaction."),
    flag(Section::Features, "peer-skip-client-san-verification", Kind::Bool, "false", Support::Served, "Whether to skip the check that a member connects from an address in its certificate's subject alternative names (SAN)."),
    flag(Section::Features, "watch-progress-notify-interval", Kind::Duration, "10m0s", Support::Served, "Interval of progress notifications to idle watchers that asked for them."),
    flag(Section::Features, "warning-apply-duration", Kind::Duration, "100ms", Support::Served, "Entries and ranges that take longer to apply are logged."),
    flag(Section::Features, "bootstrap-defrag-threshold-megabytes", Kind::Uint, "0", Support::Served, "Free space above which etcd defragments at the start; Quorate never needs to, and logs that."),
    flag(Section::Features, "max-learners", Kind::Int, "1", Support::Served, "Maximum number of learners in the cluster."),
    flag(Section::Features, "compaction-sleep-interval", Kind::Duration, "10ms", Support::WithoutEffect, "Pause between etcd's steps of compaction."),
    flag(Section::Features, "downgrade-check-time", Kind::Duration, "5s", Support::Served, "Interval of the check whether a downgrade is complete; 0: never."),
    flag(Section::Features, "snapshot-catchup-entries", Kind::Uint, "5000", Support::Served, "Below 5000, the leader keeps only 16 MiB of its log for a voter that lags. Otherwise it keeps up to an eighth of its memory."),
    flag(Section::Unsafe, "force-new-cluster", Kind::Bool, "false", Support::Served, "Makes a one-member cluster of this member's data. If the other members still run, this can cause a split brain."),
    flag(Section::Unsafe, "quorate-lost-members", Kind::Text, "", Support::Served, "Names or IDs of voters, comma separated, that a migration from etcd does not wait for. It then accepts the newest data without a full comparison."),
    flag(Section::Unsafe, "unsafe-no-fsync", Kind::Bool, "false", Support::Served, "Disables fsync: a crash of the machine loses acknowledged writes."),
];

/// Settings for which etcd has a key in the configuration file, but no flag.
#[rustfmt::skip]
static FILE_SETTINGS: &[Flag] = &[
    flag(Section::Security, "client-cert-allowed-cn", Kind::Text, "", Support::Served, "Client certificates must have one of these common names."),
    flag(Section::Security, "client-skip-client-san-verification", Kind::Bool, "false", Support::Served, "Whether certificates shown at --listen-metrics-urls may come from any address."),
    flag(Section::Clustering, "discovery-server-name", Kind::Text, "", Support::Served, "Name that the discovery service's certificate must be valid for."),
    flag(Section::Clustering, "discovery-auth-token", Kind::Text, "", Support::Served, "Token that stands for a user at the discovery service."),
];

/// Finds a flag by its name.
pub(crate) fn find(name: &str) -> Option<&'static Flag> {
    FLAGS.iter().find(|flag| flag.name == name)
}

/// Finds a setting by its name: a flag, or one that only the configuration file has.
pub(crate) fn find_setting(name: &str) -> Option<&'static Flag> {
    find(name).or_else(|| FILE_SETTINGS.iter().find(|setting| setting.name == name))
}

/// Returns the default of a setting, which must exist.
pub(crate) fn default_of(name: &str) -> &'static str {
    find_setting(name).expect("a setting of the table").default
}
