//! Turns the given values into a consistent [`Config`]: fills in defaults, derives values, and checks the rules between
//! settings.

use super::auth_token::{self, TokenOptions};
use super::backup::BackupSettings;
use super::cluster::{ClusterSettings, InitialClusterState, member_text, parse_cluster};
use super::discovery;
use super::dns::DnsSettings;
use super::given::{Lookup, Note, Values};
use super::integrity::{self, IntegritySettings};
use super::operability::{self, Operability};
use super::parts::{
    ClientSettings, ConsensusSettings, LimitSettings, LogSettings, PeerSettings, connection_settings, http_settings,
};
use super::security::{self, Listening};
use super::{audit, dns};
use quorate_datadir::layout::DataDirectories;
use quorate_go_compat::urls::{self, Address};
use quorate_telemetry::audit::AuditSettings;
use std::collections::BTreeMap;
use std::path::PathBuf;

/// The validated configuration of a member. Its users do not check it again.
#[derive(Clone, Debug)]
pub struct Config {
    /// This member's identity, and how it bootstraps or joins its cluster.
    pub cluster: ClusterSettings,
    /// `--data-dir`, resolved, and `--wal-dir`.
    pub directories: DataDirectories,
    /// The pace of elections and checkpoints.
    pub consensus: ConsensusSettings,
    /// The bounds of requests and of the store.
    pub limits: LimitSettings,
    /// The ports for clients.
    pub clients: ClientSettings,
    /// The port for other members.
    pub peers: PeerSettings,
    /// The form and the destinations of the process's log.
    pub log: LogSettings,
    /// What is done for the data.
    pub integrity: IntegritySettings,
    /// The DNS server, if it is on.
    pub dns: Option<DnsSettings>,
    /// The audit log, if there is one.
    pub audit: Option<AuditSettings>,
    /// The continuous backup.
    pub backup: BackupSettings,
    /// `--auth-token`, with `--auth-token-ttl`.
    pub tokens: TokenOptions,
    /// `--bcrypt-cost`, unchecked.
    pub bcrypt_cost: u64,
    /// `--unsafe-no-fsync`.
    pub unsafe_no_fsync: bool,
    /// How it is watched over.
    pub operability: Operability,
    /// What is to be logged about the settings themselves.
    pub notes: Vec<Note>,
}

/// Applies defaults and rules; the error is in etcd's words where etcd has the rule.
pub(crate) fn resolve(values: &Values, mut notes: Vec<Note>) -> Result<Config, String> {
    let given = Lookup(values);
    let name = given.text("name").to_owned();
    let data_dir: PathBuf = given.optional("data-dir").unwrap_or_else(|| format!("{name}.etcd").into());
    let consensus = ConsensusSettings::resolve(&given)?;
    let limits = LimitSettings::resolve(&given, &mut notes);

    let listen_client_urls = given.listening("listen-client-urls")?;
    let listen_client_http_urls = given.listening("listen-client-http-urls")?;
    if let Some(url) =
        listen_client_http_urls.iter().find(|url| listen_client_urls.iter().any(|it| it.is_same_place(url)))
    {
        return Err(format!(
            "cannot bind both --listen-client-urls and --listen-client-http-urls on the same url {url}"
        ));
    }
    let listen_peer_urls = given.listening("listen-peer-urls")?;
    if listen_client_urls.is_empty() || listen_peer_urls.is_empty() {
        return Err("no valid URLs given".to_owned());
    }
    if given.0.contains_key("listen-client-urls") && !given.0.contains_key("advertise-client-urls") {
        return Err("--advertise-client-urls is required when --listen-client-urls is set explicitly".to_owned());
    }
    let initial_advertise_peer_urls = given.advertised("initial-advertise-peer-urls", &listen_peer_urls);
    let advertise_client_urls = given.advertised("advertise-client-urls", &listen_client_urls);
    check_hosts("initial-advertise-peer-urls", "must be \"host:port\"", &initial_advertise_peer_urls)?;
    let expected = "must be in the format \"host:port\", \"unix:/path/to/socket\" or \"unixs:/path/to/socket\"";
    check_hosts("advertise-client-urls", expected, &advertise_client_urls)?;
    let initial_cluster_text = match given.is_given("initial-cluster") {
        true => given.text("initial-cluster").to_owned(),
        false => member_text(&name, &initial_advertise_peer_urls),
    };
    if given.text("discovery-fallback") == "proxy" {
        return Err("v2 proxy is deprecated, and --discovery-fallback can't be configured as \"proxy\"".to_owned());
    }
    given.check_above_zero("compact-hash-check-time")?;

    let operability = operability::resolve(&given, &mut notes)?;
    let for_clients: Vec<Address> = listen_client_urls.iter().chain(&listen_client_http_urls).cloned().collect();
    let listening =
        Listening { client: &for_clients, peer: &listen_peer_urls, metrics: &operability.listen_metrics_urls };
    let (client_tls, peer_tls) = security::resolve(&given, &data_dir, &listening, &mut notes)?;

    let directories = DataDirectories { data: data_dir, wal: given.optional("wal-dir") };
    let initial_cluster = match parse_cluster(&initial_cluster_text) {
        // Units and scripts outlive the clusters that they began.
        Err(reason) if directories.has_store() => {
            notes.push(Note::warning("ignored: this member's data says who the members are", reason));
            BTreeMap::new()
        }
        parsed => parsed?,
    };
    let mut unknown = Vec::new();
    let tokens = auth_token::parse(given.text("auth-token"), given.unsigned("auth-token-ttl"), &mut unknown)?;
    notes.extend(unknown.into_iter().map(|setting| Note::warning("unknown JWT option", setting)));

    Ok(Config {
        cluster: ClusterSettings {
            name,
            given_peer_urls: if given.is_given("initial-advertise-peer-urls") {
                initial_advertise_peer_urls.clone()
            } else {
                Vec::new()
            },
            initial_advertise_peer_urls,
            initial_cluster,
            initial_replicas: match given.text("quorate-initial-replicas") {
                "" => BTreeMap::new(),
                text => parse_cluster(text)?,
            },
            finding: discovery::finding(&given)?,
            initial_cluster_state: match given.text("initial-cluster-state") {
                "existing" => InitialClusterState::Existing,
                "auto" => InitialClusterState::Auto,
                _ => InitialClusterState::New,
            },
            initial_cluster_token: given.text("initial-cluster-token").to_owned(),
            is_replica: given.switch("quorate-replica"),
            strict_reconfig_check: given.switch("strict-reconfig-check"),
            max_learners: usize::try_from(given.number("max-learners")).unwrap_or(0),
            force_new_cluster: given.switch("force-new-cluster"),
        },
        directories,
        consensus,
        limits,
        clients: ClientSettings {
            listen_urls: listen_client_urls,
            listen_http_urls: listen_client_http_urls,
            advertise_urls: advertise_client_urls,
            tls: client_tls,
            http: http_settings(&given),
            connection: connection_settings(&given),
            connections_max: given.unsigned("quorate-max-connections"),
            memory_bytes: given.unsigned("quorate-client-memory-bytes"),
            threads: usize::try_from(given.unsigned("quorate-client-threads")).unwrap_or(usize::MAX),
        },
        peers: PeerSettings { listen_urls: listen_peer_urls, tls: peer_tls },
        integrity: integrity::resolve(&given, &operability.features),
        dns: dns::resolve(&given)?,
        audit: audit::resolve(&given)?,
        backup: BackupSettings {
            can_rejoin: given.text("initial-cluster-state") == "auto",
            to: given.text("quorate-backup-to").to_owned(),
            key_file: given.optional("quorate-backup-key-file"),
            hold_bytes: given.unsigned("quorate-backup-hold-bytes"),
        },
        tokens,
        bcrypt_cost: given.unsigned("bcrypt-cost"),
        unsafe_no_fsync: given.switch("unsafe-no-fsync"),
        operability,
        log: LogSettings::resolve(&given)?,
        notes,
    })
}

/// Others are told these URLs, so each must name a host.
fn check_hosts(flag: &str, expected: &str, urls: &[String]) -> Result<(), String> {
    let is_nowhere =
        |url: &&String| urls::parse(url).is_ok_and(|address| !address.is_unix() && address.host.is_empty());
    match urls.iter().find(is_nowhere) {
        Some(url) => Err(format!("--{flag} {:?} {expected} (unexpected empty host ({url}))", urls.join(","))),
        None => Ok(()),
    }
}
