//! The small sections of [`super::Config`], with the defaults and rules that concern only one section.

use super::flag_values::{FlagValues, Note};
use super::operations;
use quorate_go_compat::urls::Address;
use quorate_net::access::browser::Origins;
use quorate_net::access::{Allowed, HttpSettings};
use quorate_net::connection::ConnectionSettings;
use quorate_net::tls::TlsSettings;
use quorate_proto::REQUEST_BYTES_MAX;
use quorate_telemetry::logging::LogFormat;
use std::time::Duration;

/// `--quota-backend-bytes=0` means this many.
const QUOTA_BYTES_DEFAULT: u64 = 2 << 30;
/// `--watch-progress-notify-interval=0` means this, as in etcd.
const PROGRESS_INTERVAL_DEFAULT: Duration = Duration::from_secs(600);
/// Longer election timeouts are refused, as in etcd.
const ELECTION_TIMEOUT_MS_MAX: u64 = 50_000;

/// The timing of elections and checkpoints.
#[derive(Clone, Debug)]
pub struct ConsensusSettings {
    /// `--heartbeat-interval`, ms.
    pub heartbeat_interval_ms: u64,
    /// `--election-timeout`, ms.
    pub election_timeout_ms: u64,
    /// `--initial-election-tick-advance`.
    pub early_election: bool,
    /// `--quorate-leader-priority`.
    pub leader_priority: i64,
    /// `--snapshot-count`.
    pub snapshot_count: u64,
}

impl ConsensusSettings {
    pub(super) fn resolve(flags: &FlagValues<'_>) -> Result<Self, String> {
        let heartbeat_interval_ms = flags.unsigned("heartbeat-interval");
        let election_timeout_ms = flags.unsigned("election-timeout");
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

        Ok(Self {
            heartbeat_interval_ms,
            election_timeout_ms,
            early_election: flags.boolean("initial-election-tick-advance"),
            leader_priority: flags.number("quorate-leader-priority"),
            snapshot_count: flags.unsigned("snapshot-count"),
        })
    }
}

/// The bounds of requests and of the store.
#[derive(Clone, Debug)]
pub struct LimitSettings {
    /// `--max-request-bytes`.
    pub max_request_bytes: usize,
    /// `--max-txn-ops`.
    pub max_txn_ops: usize,
    /// `--quota-backend-bytes` with its default applied. 0 means no limit.
    pub quota_bytes: u64,
    /// `--watch-progress-notify-interval`.
    pub progress_interval: Duration,
}

impl LimitSettings {
    pub(super) fn resolve(flags: &FlagValues<'_>, notes: &mut Vec<Note>) -> Self {
        let max_request_bytes = flags.unsigned("max-request-bytes").min(REQUEST_BYTES_MAX);
        if flags.unsigned("max-request-bytes") > max_request_bytes {
            let text = format!("requests of more than {REQUEST_BYTES_MAX} bytes are refused all the same");
            notes.push(Note::warning(&text, "--max-request-bytes".to_owned()));
        }
        let quota_bytes = match flags.number("quota-backend-bytes") {
            0 => QUOTA_BYTES_DEFAULT,
            bytes => u64::try_from(bytes).unwrap_or(0),
        };

        Self {
            max_request_bytes: usize::try_from(max_request_bytes).expect("bounded above"),
            max_txn_ops: usize::try_from(flags.unsigned("max-txn-ops")).unwrap_or(usize::MAX),
            quota_bytes,
            progress_interval: flags
                .positive_duration("watch-progress-notify-interval")
                .unwrap_or(PROGRESS_INTERVAL_DEFAULT),
        }
    }
}

/// The format and the destinations of the server's log.
#[derive(Clone, Debug)]
pub struct LogSettings {
    /// `--log-level`.
    pub level: String,
    /// `--log-format`.
    pub format: LogFormat,
    /// Whether none of these three flags was set.
    pub is_default: bool,
    /// `--log-outputs`.
    pub outputs: Vec<String>,
}

impl LogSettings {
    pub(super) fn resolve(flags: &FlagValues<'_>) -> Result<Self, String> {
        Ok(Self {
            level: flags.text("log-level").to_owned(),
            format: if flags.text("log-format") == "console" { LogFormat::Console } else { LogFormat::Json },
            is_default: !["log-level", "log-format", "log-outputs"].iter().any(|name| flags.is_set(name)),
            outputs: operations::log_outputs(flags.text("log-outputs"))?,
        })
    }
}

/// The port for other members.
#[derive(Clone, Debug)]
pub struct PeerSettings {
    /// Where members connect.
    pub listen_urls: Vec<Address>,
    /// TLS among members.
    pub tls: TlsSettings,
}

/// The ports for clients.
#[derive(Clone, Debug)]
pub struct ClientSettings {
    /// Where clients connect.
    pub listen_urls: Vec<Address>,
    /// Where HTTP pages and the JSON gateway are served. If this is empty, they are served at `listen_urls`.
    pub listen_http_urls: Vec<Address>,
    /// `--advertise-client-urls`.
    pub advertise_urls: Vec<String>,
    /// TLS of the listeners for clients.
    pub tls: TlsSettings,
    /// Which HTTP endpoints are served, and which clients may use them.
    pub http: HttpSettings,
    /// The keepalive and stream limits of client connections.
    pub connection: ConnectionSettings,
    /// `--quorate-max-connections`.
    pub connections_max: u64,
    /// `--quorate-client-memory-bytes`. 0 derives the budget from the memory limit.
    pub memory_bytes: u64,
    /// `--quorate-client-threads`. 0 derives the number from the processors.
    pub threads: usize,
}

impl PeerSettings {
    /// Returns whether every listener demands a trusted certificate.
    pub fn requires_certificate(&self) -> bool {
        self.tls.asks_for_certificate() && self.listen_urls.iter().all(Address::is_encrypted)
    }
}

pub(super) fn http_settings(flags: &FlagValues<'_>) -> HttpSettings {
    HttpSettings {
        origins: Origins::parse(flags.text("cors")).expect("checked by the flag's kind"),
        hosts: Allowed::parse(flags.text("host-whitelist")),
        gateway: flags.boolean("enable-grpc-gateway"),
        v2: flags.is_set("enable-v2").then(|| flags.boolean("enable-v2")),
    }
}

/// As in gRPC-Go, a value that is not positive selects the default.
pub(super) fn connection_settings(flags: &FlagValues<'_>) -> ConnectionSettings {
    let defaults = ConnectionSettings::default();
    let streams = u32::try_from(flags.unsigned("max-concurrent-streams")).expect("checked by the flag's kind");
    let keep_alive =
        flags.positive_duration("grpc-keepalive-interval").zip(flags.positive_duration("grpc-keepalive-timeout"));
    let (keep_alive_interval, keep_alive_timeout) =
        keep_alive.unwrap_or((defaults.keep_alive_interval, defaults.keep_alive_timeout));
    ConnectionSettings {
        concurrent_streams_max: if streams == 0 { u32::MAX } else { streams },
        keep_alive_interval: keep_alive_interval.max(Duration::from_secs(1)),
        keep_alive_timeout,
        ping_interval_min: flags.positive_duration("grpc-keepalive-min-time").unwrap_or(defaults.ping_interval_min),
    }
}
