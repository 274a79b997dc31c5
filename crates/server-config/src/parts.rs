//! The small parts of a member's settings, with the defaults and rules that concern only one part.

use super::given::{Lookup, Note};
use super::operability;
use quorate_go_compat::urls::Address;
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

/// The pace of elections and checkpoints.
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
    pub(super) fn resolve(given: &Lookup<'_>) -> Result<Self, String> {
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

        Ok(Self {
            heartbeat_interval_ms,
            election_timeout_ms,
            early_election: given.switch("initial-election-tick-advance"),
            leader_priority: given.number("quorate-leader-priority"),
            snapshot_count: given.unsigned("snapshot-count"),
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
    /// `--quota-backend-bytes`, resolved; 0: no limit.
    pub quota_bytes: u64,
    /// `--watch-progress-notify-interval`.
    pub progress_interval: Duration,
}

impl LimitSettings {
    pub(super) fn resolve(given: &Lookup<'_>, notes: &mut Vec<Note>) -> Self {
        let max_request_bytes = given.unsigned("max-request-bytes").min(REQUEST_BYTES_MAX);
        if given.unsigned("max-request-bytes") > max_request_bytes {
            let text = format!("requests of more than {REQUEST_BYTES_MAX} bytes are refused all the same");
            notes.push(Note::warning(&text, "--max-request-bytes".to_owned()));
        }
        let quota_bytes = match given.number("quota-backend-bytes") {
            0 => QUOTA_BYTES_DEFAULT,
            bytes => u64::try_from(bytes).unwrap_or(0),
        };

        Self {
            max_request_bytes: usize::try_from(max_request_bytes).expect("bounded above"),
            max_txn_ops: usize::try_from(given.unsigned("max-txn-ops")).unwrap_or(usize::MAX),
            quota_bytes,
            progress_interval: given.above_zero("watch-progress-notify-interval").unwrap_or(PROGRESS_INTERVAL_DEFAULT),
        }
    }
}

/// The form and the destinations of the process's log.
#[derive(Clone, Debug)]
pub struct LogSettings {
    /// `--log-level`.
    pub level: String,
    /// `--log-format`.
    pub format: LogFormat,
    /// Whether nobody said how to log.
    pub is_default: bool,
    /// `--log-outputs`.
    pub outputs: Vec<String>,
}

impl LogSettings {
    pub(super) fn resolve(given: &Lookup<'_>) -> Result<Self, String> {
        Ok(Self {
            level: given.text("log-level").to_owned(),
            format: if given.text("log-format") == "console" { LogFormat::Console } else { LogFormat::Json },
            is_default: !["log-level", "log-format", "log-outputs"].iter().any(|name| given.is_given(name)),
            outputs: operability::log_outputs(given.text("log-outputs"))?,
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
    /// Where pages and the JSON gateway are served; empty: where clients connect.
    pub listen_http_urls: Vec<Address>,
    /// Where clients are told to connect.
    pub advertise_urls: Vec<String>,
    /// TLS of the listeners for clients.
    pub tls: TlsSettings,
    /// What HTTP serves on the client port, and to whom.
    pub http: HttpSettings,
    /// How clients' connections are kept.
    pub connection: ConnectionSettings,
    /// `--quorate-max-connections`.
    pub connections_max: u64,
    /// `--quorate-client-memory-bytes`; 0: as suits the memory limit.
    pub memory_bytes: u64,
    /// `--quorate-client-threads`; 0: as suits the processors.
    pub threads: usize,
}

pub(super) fn http_settings(given: &Lookup<'_>) -> HttpSettings {
    HttpSettings {
        origins: match given.text("cors") {
            "*" | "" => Allowed::Any,
            _ => Allowed::parse(&given.urls("cors").join(",")),
        },
        hosts: Allowed::parse(given.text("host-whitelist")),
        gateway: given.switch("enable-grpc-gateway"),
        v2: given.switch("enable-v2"),
    }
}

/// As gRPC-Go reads them: what is not above zero leaves its defaults.
pub(super) fn connection_settings(given: &Lookup<'_>) -> ConnectionSettings {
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
