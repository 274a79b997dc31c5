//! Turns the flag values into a consistent [`Config`]: fills in defaults, derives values, and checks the rules between
//! settings.

use super::auth_token::{self, TokenOptions};
use super::backup::BackupSettings;
use super::cluster::{ClusterSettings, InitialClusterState, member_text, parse_cluster};
use super::discovery;
use super::dns::DnsSettings;
use super::flag_values::{FlagValues, Note, Values};
use super::integrity::{self, IntegritySettings};
use super::operations::{self, OperationsSettings};
use super::sections::{
    ClientSettings, ConsensusSettings, LimitSettings, LogSettings, PeerSettings, connection_settings, http_settings,
};
use super::security::{self, ListenAddresses};
use super::{audit, dns, enforced};
use quorate_datadir::layout::DataDirectories;
use quorate_go_compat::secrets;
use quorate_go_compat::urls::{self, Address};
use quorate_telemetry::audit::AuditSettings;
use std::collections::BTreeMap;
use std::path::PathBuf;

/// The validated configuration of a member. Its users do not check it again.
#[derive(Clone, Debug)]
pub struct Config {
    /// The settings that were given, by the names of their flags, without secrets.
    pub given: BTreeMap<&'static str, String>,
    /// This member's identity, and how it bootstraps or joins its cluster.
    pub cluster: ClusterSettings,
    /// `--data-dir`, resolved, and `--wal-dir`.
    pub directories: DataDirectories,
    /// The timing of elections and checkpoints.
    pub consensus: ConsensusSettings,
    /// The bounds of requests and of the store.
    pub limits: LimitSettings,
    /// The ports for clients.
    pub clients: ClientSettings,
    /// The port for other members.
    pub peers: PeerSettings,
    /// The format and the destinations of the server's log.
    pub log: LogSettings,
    /// Corruption checks and the NOSPACE alarm.
    pub integrity: IntegritySettings,
    /// The DNS server, if it is on.
    pub dns: Option<DnsSettings>,
    /// The audit log, if there is one.
    pub audit: Option<AuditSettings>,
    /// The continuous backup.
    pub backup: BackupSettings,
    /// `--auth-token`, with `--auth-token-ttl`.
    pub tokens: TokenOptions,
    /// `--bcrypt-cost`. It may be too low, which selects the default.
    pub bcrypt_cost: u64,
    /// `--quorate-users-file`.
    pub users_file: Option<PathBuf>,
    /// `--unsafe-no-fsync`.
    pub unsafe_no_fsync: bool,
    /// Compaction, metrics, log rotation and tracing.
    pub operations: OperationsSettings,
    /// Whether the log is JSON only because that is the default.
    pub is_log_format_implied: bool,
    /// The messages about these settings, which are logged once the log is open.
    pub notes: Vec<Note>,
}

/// Applies the defaults and validates the result. An error has etcd's text if etcd has the same rule.
pub(crate) fn resolve(values: &Values, mut notes: Vec<Note>) -> Result<Config, String> {
    let flags = FlagValues(values);
    let name = flags.text("name").to_owned();
    let data_dir: PathBuf = flags.optional("data-dir").unwrap_or_else(|| format!("{name}.etcd").into());
    let consensus = ConsensusSettings::resolve(&flags)?;
    let limits = LimitSettings::resolve(&flags, &mut notes);

    let listen_client_urls = flags.listen_addresses("listen-client-urls")?;
    let listen_client_http_urls = flags.listen_addresses("listen-client-http-urls")?;
    if let Some(url) =
        listen_client_http_urls.iter().find(|url| listen_client_urls.iter().any(|it| it.is_same_socket(url)))
    {
        return Err(format!(
            "cannot bind both --listen-client-urls and --listen-client-http-urls on the same url {url}"
        ));
    }
    let listen_peer_urls = flags.listen_addresses("listen-peer-urls")?;
    if listen_client_urls.is_empty() || listen_peer_urls.is_empty() {
        return Err("no valid URLs given".to_owned());
    }
    if flags.0.contains_key("listen-client-urls") && !flags.0.contains_key("advertise-client-urls") {
        return Err("--advertise-client-urls is required when --listen-client-urls is set explicitly".to_owned());
    }
    let initial_advertise_peer_urls = flags.advertised("initial-advertise-peer-urls", &listen_peer_urls);
    let advertise_client_urls = flags.advertised("advertise-client-urls", &listen_client_urls);
    check_hosts("initial-advertise-peer-urls", "must be \"host:port\"", &initial_advertise_peer_urls)?;
    let expected = "must be in the format \"host:port\", \"unix:/path/to/socket\" or \"unixs:/path/to/socket\"";
    check_hosts("advertise-client-urls", expected, &advertise_client_urls)?;
    let initial_cluster_text = match flags.is_set("initial-cluster") {
        true => flags.text("initial-cluster").to_owned(),
        false => member_text(&name, &initial_advertise_peer_urls),
    };
    flags.check_positive_duration("compact-hash-check-time")?;

    let operations = operations::resolve(&flags, &mut notes)?;
    let for_clients: Vec<Address> = listen_client_urls.iter().chain(&listen_client_http_urls).cloned().collect();
    let listening =
        ListenAddresses { client: &for_clients, peer: &listen_peer_urls, metrics: &operations.listen_metrics_urls };
    let (client_tls, peer_tls) = security::resolve(&flags, &data_dir, &listening, &mut notes)?;

    let directories = DataDirectories { data: data_dir, wal: flags.optional("wal-dir") };
    let initial_cluster = match parse_cluster(&initial_cluster_text) {
        // A member with data ignores this flag, so a stale value in a unit file or script must not stop it.
        Err(reason) if directories.has_store() || directories.is_of_etcd() => {
            notes.push(Note::warning("ignored: this member's data says who the members are", reason));
            BTreeMap::new()
        }
        parsed => parsed?,
    };
    enforced::check_bcrypt_cost(&flags)?;
    let tokens = auth_token::parse(flags.text("auth-token"), flags.unsigned("auth-token-ttl"))?;

    Ok(Config {
        given: values.iter().map(|(name, value)| (*name, secrets::shareable_value(name, value))).collect(),
        cluster: ClusterSettings {
            name,
            explicit_peer_urls: if flags.is_set("initial-advertise-peer-urls") {
                initial_advertise_peer_urls.clone()
            } else {
                Vec::new()
            },
            initial_advertise_peer_urls,
            initial_cluster,
            initial_replicas: match flags.text("quorate-initial-replicas") {
                "" => BTreeMap::new(),
                text => parse_cluster(text)?,
            },
            discovery: discovery::resolve(&flags)?,
            initial_cluster_state: match flags.text("initial-cluster-state") {
                "existing" => InitialClusterState::Existing,
                "auto" => InitialClusterState::Auto,
                _ => InitialClusterState::New,
            },
            initial_cluster_token: flags.text("initial-cluster-token").to_owned(),
            is_replica: flags.boolean("quorate-replica"),
            lost_members: flags
                .text("quorate-lost-members")
                .split(',')
                .map(str::trim)
                .filter(|name| !name.is_empty())
                .map(str::to_owned)
                .collect(),
            strict_reconfig_check: flags.boolean("strict-reconfig-check"),
            max_learners: usize::try_from(flags.number("max-learners")).unwrap_or(0),
            force_new_cluster: flags.boolean("force-new-cluster"),
        },
        directories,
        consensus,
        limits,
        clients: ClientSettings {
            listen_urls: listen_client_urls,
            listen_http_urls: listen_client_http_urls,
            advertise_urls: advertise_client_urls,
            tls: client_tls,
            http: http_settings(&flags),
            connection: connection_settings(&flags),
            connections_max: flags.unsigned("quorate-max-connections"),
            memory_bytes: flags.unsigned("quorate-client-memory-bytes"),
            threads: usize::try_from(flags.unsigned("quorate-client-threads")).unwrap_or(usize::MAX),
        },
        peers: PeerSettings { listen_urls: listen_peer_urls, tls: peer_tls },
        integrity: integrity::resolve(&flags, &operations.features),
        dns: dns::resolve(&flags)?,
        audit: audit::resolve(&flags)?,
        backup: BackupSettings {
            to: flags.text("quorate-backup-to").to_owned(),
            key_file: flags.optional("quorate-backup-key-file"),
            hold_bytes: flags.unsigned("quorate-backup-hold-bytes"),
        },
        tokens,
        bcrypt_cost: flags.unsigned("bcrypt-cost"),
        users_file: flags.optional("quorate-users-file"),
        unsafe_no_fsync: flags.boolean("unsafe-no-fsync"),
        operations,
        log: LogSettings::resolve(&flags)?,
        is_log_format_implied: !flags.is_set("log-format") && !flags.is_set("logger"),
        notes,
    })
}

/// Checks that each advertised URL has a host, since other machines connect to it.
fn check_hosts(flag: &str, expected: &str, urls: &[String]) -> Result<(), String> {
    let lacks_host =
        |url: &&String| urls::parse(url).is_ok_and(|address| !address.is_unix() && address.host.is_empty());
    match urls.iter().find(lacks_host) {
        Some(url) => Err(format!("--{flag} {:?} {expected} (unexpected empty host ({url}))", urls.join(","))),
        None => Ok(()),
    }
}
