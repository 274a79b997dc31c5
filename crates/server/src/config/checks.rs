//! From given values to a consistent [`Config`]: defaults, derived values, and every rule between settings.

use super::discovery::{self, Finding};
use super::given::{Lookup, Note, Values};
use super::integrity::{self, IntegritySettings};
use super::operability::{self, Operability};
use super::security::{self, Listening};
use super::{audit, dns};
use crate::audit::AuditSettings;
use crate::auth::options::{self, TokenOptions};
use crate::backup::BackupSettings;
use crate::dns::DnsSettings;
use quorate_datadir::layout::Folders;
use quorate_go_compat::urls::{self, Address};
use quorate_member::REQUEST_BYTES_MAX;
use quorate_net::access::{Allowed, HttpSettings};
use quorate_net::connection::ConnectionSettings;
use quorate_net::tls::TlsSettings;
use quorate_telemetry::logging::LogFormat;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

/// `--quota-backend-bytes=0` means this many.
const QUOTA_BYTES_DEFAULT: u64 = 2 << 30;
/// `--watch-progress-notify-interval=0` means this, as in etcd.
const PROGRESS_INTERVAL_DEFAULT: Duration = Duration::from_secs(600);
/// Longer election timeouts are refused, as in etcd.
const ELECTION_TIMEOUT_MS_MAX: u64 = 50_000;

/// What a member is told when it starts. Consistent: nothing below checks it again.
#[derive(Clone, Debug)]
pub struct Config {
    /// `--name`.
    pub name: String,
    /// `--data-dir`, resolved.
    pub data_dir: PathBuf,
    /// `--wal-dir`.
    pub wal_dir: Option<PathBuf>,
    /// Where clients connect.
    pub listen_client_urls: Vec<Address>,
    /// Where pages and the JSON gateway are served; empty: where clients connect.
    pub listen_client_http_urls: Vec<Address>,
    /// Where clients are told to connect.
    pub advertise_client_urls: Vec<String>,
    /// Where members connect.
    pub listen_peer_urls: Vec<Address>,
    /// Where members are told to connect.
    pub initial_advertise_peer_urls: Vec<String>,
    /// The same if the operator gave them. They are right at every start, while the cluster's table may still name the place from
    /// which the member was moved.
    pub given_peer_urls: Vec<String>,
    /// Names and peer URLs (sorted) of the first members.
    pub initial_cluster: BTreeMap<String, Vec<String>>,
    /// How a member without data learns of the first members.
    pub finding: Finding,
    /// Whether the cluster is new.
    pub initial_cluster_state: InitialClusterState,
    /// `--initial-cluster-token`.
    pub initial_cluster_token: String,
    /// `--heartbeat-interval`, ms.
    pub heartbeat_interval_ms: u64,
    /// `--election-timeout`, ms.
    pub election_timeout_ms: u64,
    /// `--initial-election-tick-advance`.
    pub early_election: bool,
    /// `--snapshot-count`.
    pub snapshot_count: u64,
    /// `--max-request-bytes`.
    pub max_request_bytes: usize,
    /// `--max-txn-ops`.
    pub max_txn_ops: usize,
    /// `--quota-backend-bytes`, resolved; 0: no limit.
    pub quota_bytes: u64,
    /// What is done for the data.
    pub integrity: IntegritySettings,
    /// The DNS server, if it is on.
    pub dns: Option<DnsSettings>,
    /// The audit log, if there is one.
    pub audit: Option<AuditSettings>,
    /// The continuous backup.
    pub backup: BackupSettings,
    /// `--watch-progress-notify-interval`.
    pub progress_interval: Duration,
    /// What HTTP serves on the client port, and to whom.
    pub http: HttpSettings,
    /// How clients' connections are kept.
    pub connection: ConnectionSettings,
    /// `--quorate-max-connections`.
    pub connections_max: u64,
    /// `--quorate-client-threads`; 0: as suits the processors.
    pub client_threads: usize,
    /// `--log-level`.
    pub log_level: String,
    /// `--log-format`.
    pub log_format: LogFormat,
    /// Whether nobody said how to log.
    pub log_is_default: bool,
    /// `--log-outputs`.
    pub log_outputs: Vec<String>,
    /// `--auth-token`, with `--auth-token-ttl`.
    pub tokens: TokenOptions,
    /// `--bcrypt-cost`, unchecked.
    pub bcrypt_cost: u64,
    /// `--unsafe-no-fsync`.
    pub unsafe_no_fsync: bool,
    /// How it is watched over.
    pub operability: Operability,
    /// TLS of the listeners for clients.
    pub client_tls: TlsSettings,
    /// TLS among members.
    pub peer_tls: TlsSettings,
    /// `--strict-reconfig-check`.
    pub strict_reconfig_check: bool,
    /// `--max-learners`.
    pub max_learners: usize,
    /// `--force-new-cluster`.
    pub force_new_cluster: bool,
    /// What is to be logged about the settings themselves.
    pub notes: Vec<Note>,
}

/// `--initial-cluster-state`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InitialClusterState {
    /// The members of `--initial-cluster` make it together.
    New,
    /// This member was added to it.
    Existing,
    /// The member finds out by asking the others.
    Auto,
}

/// Applies defaults and rules; the error is in etcd's words where etcd has the rule.
pub(crate) fn resolve(values: &Values, mut notes: Vec<Note>) -> Result<Config, String> {
    let given = Lookup(values);
    let name = given.text("name").to_owned();
    let data_dir: PathBuf = given.optional("data-dir").unwrap_or_else(|| format!("{name}.etcd").into());
    let heartbeat_interval_ms = given.unsigned("heartbeat-interval");
    let election_timeout_ms = given.unsigned("election-timeout");
    if heartbeat_interval_ms == 0 {
        return Err("--heartbeat-interval must be >0 (set to 0ms)".to_owned());
    }
    if election_timeout_ms == 0 {
        return Err("--election-timeout must be >0 (set to 0ms)".to_owned());
    }
    if heartbeat_interval_ms.saturating_mul(5) > election_timeout_ms {
        return Err(format!(
            "--election-timeout[{election_timeout_ms}ms] should be at least as 5 times as \
             --heartbeat-interval[{heartbeat_interval_ms}ms]"
        ));
    }
    if election_timeout_ms > ELECTION_TIMEOUT_MS_MAX {
        return Err(format!(
            "--election-timeout[{election_timeout_ms}ms] is too long, and should be set less than \
             {ELECTION_TIMEOUT_MS_MAX}ms"
        ));
    }
    let max_request_bytes = given.unsigned("max-request-bytes").min(REQUEST_BYTES_MAX);
    if given.unsigned("max-request-bytes") > max_request_bytes {
        let text = format!("requests of more than {REQUEST_BYTES_MAX} bytes are refused all the same");
        notes.push(Note::warning(&text, "--max-request-bytes".to_owned()));
    }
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
    let quota_bytes = match given.number("quota-backend-bytes") {
        0 => QUOTA_BYTES_DEFAULT,
        bytes => u64::try_from(bytes).unwrap_or(0),
    };
    let operability = operability::resolve(&given, &mut notes)?;
    let for_clients: Vec<Address> = listen_client_urls.iter().chain(&listen_client_http_urls).cloned().collect();
    let listening =
        Listening { client: &for_clients, peer: &listen_peer_urls, metrics: &operability.listen_metrics_urls };
    let (client_tls, peer_tls) = security::resolve(&given, &data_dir, &listening, &mut notes)?;
    let wal_dir: Option<PathBuf> = given.optional("wal-dir");
    let initial_cluster = match parse_cluster(&initial_cluster_text) {
        // Units and scripts outlive the clusters that they began.
        Err(reason) if (Folders { data: data_dir.clone(), wal: wal_dir.clone() }).has_store() => {
            notes.push(Note::warning("ignored: this member's data says who the members are", reason));
            BTreeMap::new()
        }
        parsed => parsed?,
    };
    let mut unknown = Vec::new();
    let tokens = options::parse(given.text("auth-token"), given.unsigned("auth-token-ttl"), &mut unknown)?;
    notes.extend(unknown.into_iter().map(|setting| Note::warning("unknown JWT option", setting)));
    Ok(Config {
        data_dir,
        wal_dir,
        listen_client_urls,
        listen_client_http_urls,
        advertise_client_urls,
        listen_peer_urls,
        given_peer_urls: if given.is_given("initial-advertise-peer-urls") {
            initial_advertise_peer_urls.clone()
        } else {
            Vec::new()
        },
        initial_advertise_peer_urls,
        initial_cluster,
        finding: discovery::finding(&given)?,
        initial_cluster_state: match given.text("initial-cluster-state") {
            "existing" => InitialClusterState::Existing,
            "auto" => InitialClusterState::Auto,
            _ => InitialClusterState::New,
        },
        initial_cluster_token: given.text("initial-cluster-token").to_owned(),
        heartbeat_interval_ms,
        election_timeout_ms,
        snapshot_count: given.unsigned("snapshot-count"),
        early_election: given.switch("initial-election-tick-advance"),
        max_request_bytes: usize::try_from(max_request_bytes).expect("bounded above"),
        max_txn_ops: usize::try_from(given.unsigned("max-txn-ops")).unwrap_or(usize::MAX),
        quota_bytes,
        integrity: integrity::resolve(&given, &operability.features),
        dns: dns::resolve(&given)?,
        audit: audit::resolve(&given)?,
        backup: BackupSettings {
            to: given.text("quorate-backup-to").to_owned(),
            key_file: given.optional("quorate-backup-key-file"),
            hold_bytes: given.unsigned("quorate-backup-hold-bytes"),
        },
        progress_interval: given.above_zero("watch-progress-notify-interval").unwrap_or(PROGRESS_INTERVAL_DEFAULT),
        tokens,
        bcrypt_cost: given.unsigned("bcrypt-cost"),
        http: HttpSettings {
            origins: match given.text("cors") {
                "*" | "" => Allowed::Any,
                _ => Allowed::parse(&given.urls("cors").join(",")),
            },
            hosts: Allowed::parse(given.text("host-whitelist")),
            gateway: given.switch("enable-grpc-gateway"),
            v2: given.switch("enable-v2"),
        },
        connection: connection_settings(&given),
        connections_max: given.unsigned("quorate-max-connections"),
        client_threads: usize::try_from(given.unsigned("quorate-client-threads")).unwrap_or(usize::MAX),
        log_level: given.text("log-level").to_owned(),
        log_is_default: !["log-level", "log-format", "log-outputs"].iter().any(|name| given.is_given(name)),
        log_format: if given.text("log-format") == "console" { LogFormat::Console } else { LogFormat::Json },
        log_outputs: operability::log_outputs(given.text("log-outputs"))?,
        unsafe_no_fsync: given.switch("unsafe-no-fsync"),
        strict_reconfig_check: given.switch("strict-reconfig-check"),
        max_learners: usize::try_from(given.number("max-learners")).unwrap_or(0),
        force_new_cluster: given.switch("force-new-cluster"),
        operability,
        client_tls,
        peer_tls,
        name,
        notes,
    })
}

/// As gRPC-Go reads them: what is not above zero leaves its defaults.
fn connection_settings(given: &Lookup<'_>) -> ConnectionSettings {
    let defaults = ConnectionSettings::default();
    let streams = u32::try_from(given.unsigned("max-concurrent-streams")).expect("checked by the flag's kind");
    let keep_alive = given.above_zero("grpc-keepalive-interval").zip(given.above_zero("grpc-keepalive-timeout"));
    let (keep_alive_interval, keep_alive_timeout) =
        keep_alive.unwrap_or((defaults.keep_alive_interval, defaults.keep_alive_timeout));
    ConnectionSettings {
        concurrent_streams_max: if streams == 0 { u32::MAX } else { streams },
        keep_alive_interval: keep_alive_interval.max(Duration::from_secs(1)),
        keep_alive_timeout,
        ping_interval_min: given.above_zero("grpc-keepalive-min-time").unwrap_or(defaults.ping_interval_min),
    }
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

/// `a=http://x:1,a=http://x:2,b=http://y:1` to names with sorted URLs.
pub(crate) fn parse_cluster(text: &str) -> Result<BTreeMap<String, Vec<String>>, String> {
    let mut members: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for pair in text.split(',').filter(|pair| !pair.is_empty()) {
        let (name, url) = pair.split_once('=').unwrap_or((pair, ""));
        let (name, url) = (name.trim(), url.trim());
        if name.is_empty() || url.is_empty() {
            return Err(format!("error setting up initial cluster: empty URL given for {name:?}"));
        }
        urls::parse(url).map_err(|reason| format!("error setting up initial cluster: {reason}"))?;
        members.entry(name.to_owned()).or_default().push(url.to_owned());
    }
    for urls in members.values_mut() {
        urls.sort();
    }
    Ok(members)
}

/// One member as [`parse_cluster`] reads it: `a=http://x:1,a=http://x:2`.
pub(crate) fn member_text<'a>(name: &str, urls: impl IntoIterator<Item = &'a String>) -> String {
    urls.into_iter().map(|url| format!("{name}={url}")).collect::<Vec<_>>().join(",")
}

impl Config {
    /// The member's folders.
    pub(crate) fn folders(&self) -> Folders {
        Folders { data: self.data_dir.clone(), wal: self.wal_dir.clone() }
    }

    /// The first members in the form of `--initial-cluster`.
    pub(crate) fn initial_cluster_text(&self) -> String {
        self.initial_cluster.iter().map(|(name, urls)| member_text(name, urls)).collect::<Vec<_>>().join(",")
    }

    /// What a member without data must fulfil to help make a new cluster; etcd's words.
    pub fn verify_bootstrap(&self) -> Result<(), String> {
        if self.initial_cluster.is_empty() {
            return Err("initial cluster unset and no discovery URL found".to_owned());
        }
        let own = self.own_initial_urls()?;
        let advertised = &self.initial_advertise_peer_urls;
        if urls::are_equal(own, advertised) {
            return self.verify_distinct_urls();
        }
        let missing: Vec<&String> = own.iter().filter(|url| !advertised.contains(url)).collect();
        if !missing.is_empty() {
            return Err(format!(
                "--initial-cluster has {} but missing from --initial-advertise-peer-urls={}",
                member_text(&self.name, missing),
                advertised.join(",")
            ));
        }
        let missing: Vec<&String> = advertised.iter().filter(|url| !own.contains(url)).collect();
        if !missing.is_empty() {
            return Err(format!(
                "--initial-advertise-peer-urls has {} but missing from --initial-cluster={}",
                missing.iter().map(|url| url.as_str()).collect::<Vec<_>>().join(","),
                member_text(&self.name, own)
            ));
        }
        self.verify_distinct_urls()
    }

    /// What a member without data must fulfil to join a running cluster; etcd's words.
    pub fn verify_join(&self) -> Result<(), String> {
        self.own_initial_urls()?;
        self.verify_distinct_urls()
    }

    fn own_initial_urls(&self) -> Result<&Vec<String>, String> {
        let own = self.initial_cluster.get(&self.name);
        own.ok_or_else(|| format!("couldn't find local name {:?} in the initial cluster configuration", self.name))
    }

    fn verify_distinct_urls(&self) -> Result<(), String> {
        let mut seen = std::collections::BTreeSet::new();
        if !self.initial_cluster.values().flatten().all(|url| seen.insert(url)) {
            return Err(format!("initial cluster {} has duplicate url", self.initial_cluster_text()));
        }
        Ok(())
    }
}
