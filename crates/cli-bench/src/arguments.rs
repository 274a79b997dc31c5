//! The options that the subcommands of `quorate bench` share, and their checks.
//!
//! The checks give a valid [`Workload`] and [`Load`], so later code checks nothing again. Invariant: no options make the
//! generator's memory or connections exceed the bounds in this file.

mod kubernetes;

use super::payload::{PayloadSpec, STAMP_BYTES, digits};
use super::schedule::{Limit, Pace};
use clap::builder::RangedU64ValueParser;
use clap::{Args, Subcommand, ValueEnum};
use kubernetes::KubernetesArguments;
use quorate_net::client::tls::{TlsFiles, Verification};
use std::path::{Path, PathBuf};
use std::time::Duration;

const CONNECTIONS_MAX: u64 = 10_000;
const CLIENTS_MAX: u64 = 100_000;
const WATCHERS_MAX: u64 = 1_000_000;
const TOTAL_MAX: u64 = 1_000_000_000_000;
const KEY_SPACE_MAX: u64 = 100_000_000;
const KEY_SIZE_MAX: u64 = 64 << 10;
const VALUE_SIZE_MAX: u64 = 64 << 20;
const RATE_MAX: f64 = 1e8;
const DURATION_MAX: Duration = Duration::from_secs(30 * 24 * 3600);

const CLIENTS_DEFAULT: u64 = 64;
const CONNECTIONS_DEFAULT_MAX: u64 = 8;
const TOTAL_DEFAULT: u64 = 10_000;

/// How a result is printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    Simple,
    Json,
    Markdown,
}

#[derive(Subcommand, Clone, Debug)]
pub(super) enum WorkloadArguments {
    /// Write single keys
    Put {
        #[command(flatten)]
        load: LoadArguments,
    },
    /// Read single keys, or all keys of the prefix
    Range {
        #[command(flatten)]
        consistency: ConsistencyArguments,
        /// Read all keys that start with --key-prefix in each call
        #[arg(long)]
        prefix: bool,
        /// With --prefix: return at most this many keys (0: all)
        #[arg(long, value_name = "N", requires = "prefix", default_value_t = 0, value_parser = ranged(0, i64::MAX as u64))]
        limit: u64,
        /// Ask for the number of keys only
        #[arg(long)]
        count_only: bool,
        #[command(flatten)]
        load: LoadArguments,
    },
    /// Guarded updates: if the key's mod revision is the one last seen then put, else get
    Txn {
        #[command(flatten)]
        load: LoadArguments,
    },
    /// Watchers of one prefix: how fast are events delivered to all of them
    Watch {
        /// Watchers, spread over the connections; the writers (--clients) have connections of their own
        #[arg(long, value_name = "N", default_value_t = 100, value_parser = ranged(1, WATCHERS_MAX))]
        watchers: u64,
        #[command(flatten)]
        load: LoadArguments,
    },
    /// The time from sending a put to seeing its event; each client watches one key of its own
    WatchLatency {
        #[command(flatten)]
        load: LoadArguments,
    },
    /// Lease cycles: grant, keep alive once, revoke (three calls; --total and --rate count cycles)
    Lease {
        /// The time to live to ask for, in seconds
        #[arg(long, value_name = "SECONDS", default_value_t = 60, value_parser = ranged(1, 9_000_000_000))]
        ttl: u64,
        #[command(flatten)]
        load: LoadArguments,
    },
    /// Reads and writes of single keys in a given ratio
    Mixed {
        /// Parts of the calls that read
        #[arg(long, value_name = "PARTS", default_value_t = 4, value_parser = ranged(0, 1_000_000))]
        reads: u64,
        /// Parts of the calls that write
        #[arg(long, value_name = "PARTS", default_value_t = 1, value_parser = ranged(0, 1_000_000))]
        writes: u64,
        #[command(flatten)]
        consistency: ConsistencyArguments,
        #[command(flatten)]
        load: LoadArguments,
    },
    /// The writes, watches and reads of a Kubernetes cluster, at the rate of its number of nodes
    #[command(after_help = kubernetes::EXAMPLES)]
    Kubernetes(KubernetesArguments),
    /// Write single keys through the v2 API; each client has a connection of its own
    V2Set {
        #[command(flatten)]
        load: LoadArguments,
    },
    /// Read single keys through the v2 API (--fill writes them first); each client has a connection of its own
    V2Get {
        #[command(flatten)]
        load: LoadArguments,
    },
}

#[derive(Args, Clone, Debug)]
pub(super) struct ConsistencyArguments {
    /// l: linearizable reads; s: serializable reads, which one member answers alone
    #[arg(long, value_enum, default_value_t = Consistency::Linearizable)]
    consistency: Consistency,
}

/// What a read may return.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Consistency {
    #[value(name = "l")]
    Linearizable,
    #[value(name = "s")]
    Serializable,
}

#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Load")]
pub(super) struct LoadArguments {
    /// Client URLs of the servers, separated by commas [default: 127.0.0.1:2379]
    #[arg(long, value_name = "URLS", value_delimiter = ',')]
    endpoints: Vec<String>,
    /// Connections, spread over the endpoints [default: as many as clients (watch: watchers), at most 8]
    #[arg(long, value_name = "N", value_parser = ranged(1, CONNECTIONS_MAX))]
    connections: Option<u64>,
    /// Clients, spread over the connections; each has one call under way at a time [default: 64; watch 8, watch-latency 1]
    #[arg(long, value_name = "N", value_parser = ranged(1, CLIENTS_MAX))]
    clients: Option<u64>,
    /// End after this many calls over all clients [default: 10000]
    #[arg(long, value_name = "N", conflicts_with = "duration", value_parser = ranged(1, TOTAL_MAX))]
    total: Option<u64>,
    /// End after this time, such as 500ms, 30s or 2m
    #[arg(long, value_parser = parse_duration)]
    duration: Option<Duration>,
    /// Begin this many calls each second over all clients (0: as fast as possible)
    #[arg(long, value_name = "PER_SECOND", default_value_t = 0.0, value_parser = parse_rate)]
    rate: f64,
    /// Bytes of each key
    #[arg(long, value_name = "BYTES", default_value_t = 16, value_parser = ranged(1, KEY_SIZE_MAX))]
    key_size: u64,
    /// Bytes of each value
    #[arg(long, value_name = "BYTES", default_value_t = 256, value_parser = ranged(0, VALUE_SIZE_MAX))]
    value_size: u64,
    /// How many different keys are used, chosen evenly
    #[arg(long, value_name = "N", default_value_t = 10_000, value_parser = ranged(1, KEY_SPACE_MAX))]
    key_space: u64,
    /// What every key starts with
    #[arg(long, value_name = "TEXT", default_value = "bench/")]
    key_prefix: String,
    /// Write every key of the key space once before measuring
    #[arg(long)]
    fill: bool,
    /// Where the choice of keys and values starts; the same seed makes the same requests
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Count a call as failed that has no answer within this time
    #[arg(long, default_value = "10s", value_parser = parse_duration)]
    timeout: Duration,
    /// Threads of the generator [default: half of the processors]
    #[arg(long, value_name = "N", value_parser = ranged(1, 1024))]
    threads: Option<u64>,
    #[command(flatten)]
    access: AccessArguments,
}

/// How a server is spoken to, as of `quorate ctl`.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Access")]
struct AccessArguments {
    /// File of the certificate authorities (CAs) whose servers are trusted (TLS)
    #[arg(long, value_name = "FILE", default_value = "", hide_default_value = true)]
    cacert: String,
    /// File of this client's certificate (TLS)
    #[arg(long, value_name = "FILE", default_value = "", hide_default_value = true, requires = "key")]
    cert: String,
    /// File of the certificate's key
    #[arg(long, value_name = "FILE", default_value = "", hide_default_value = true, requires = "cert")]
    key: String,
    /// Do not verify the servers' certificates (TLS); for tests only
    #[arg(long)]
    insecure_skip_tls_verify: bool,
    /// As whom to call
    #[arg(long, value_name = "NAME[:PASSWORD]", default_value = "", hide_default_value = true)]
    user: String,
    /// The user's password
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    password: String,
}

/// The TLS settings and credentials for a server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Access {
    pub(crate) files: TlsFiles,
    /// Name and password; neither is empty.
    pub(crate) user: Option<(String, String)>,
}

impl AccessArguments {
    fn checked(&self) -> Result<Access, String> {
        let verification = if self.insecure_skip_tls_verify { Verification::Skipped } else { Verification::Required };
        let files = TlsFiles {
            cert: self.cert.clone(),
            key: self.key.clone(),
            cacert: self.cacert.clone(),
            verification,
            ..TlsFiles::default()
        };
        let (name, password) = match self.user.split_once(':') {
            _ if !self.password.is_empty() => (self.user.as_str(), self.password.as_str()),
            Some(both) => both,
            None => (self.user.as_str(), ""),
        };
        let user = match (name, password) {
            ("", "") => None,
            ("", _) | (_, "") => return Err("--user takes NAME:PASSWORD, or --password beside it".to_owned()),
            (name, password) => Some((name.to_owned(), password.to_owned())),
        };
        Ok(Access { files, user })
    }
}

/// How the clusters of a comparison are started.
#[derive(Args, Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct StartArguments {
    /// One more argument for both server programs; may be repeated
    #[arg(long = "server-argument", value_name = "ARGUMENT", allow_hyphen_values = true)]
    pub(super) server_arguments: Vec<String>,
    /// The directory for the clusters' temporary data. Choose one on the disk that you want to measure [default: the system's]
    #[arg(long = "folder", value_name = "FOLDER")]
    pub(super) parent_directory: Option<PathBuf>,
    /// Processors that the servers run on, such as 0 or 0,2-3; start this program with `taskset -c` on others
    #[arg(long, value_name = "LIST")]
    pub(super) server_cpus: Option<String>,
    /// Leave the data and the logs of the servers where they are
    #[arg(long)]
    pub(super) keep: bool,
}

impl StartArguments {
    /// Returns the parent of the temporary data directories.
    pub(super) fn parent_directory(&self) -> PathBuf {
        self.parent_directory.clone().unwrap_or_else(std::env::temp_dir)
    }
}

/// The path of a server program, if a file is there.
pub(super) fn program(path: &Path) -> Result<PathBuf, String> {
    if path.is_file() { Ok(path.to_owned()) } else { Err(format!("{} is not a file", path.display())) }
}

/// The kind of calls that a run makes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Workload {
    Put,
    /// Writes key number `n` in call number `n`.
    Fill,
    Range {
        consistency: Consistency,
        extent: Extent,
        content: RangeContent,
    },
    Txn,
    /// At least as many watchers as connections.
    Watch {
        watchers: usize,
    },
    WatchLatency,
    Lease {
        ttl_s: i64,
    },
    /// Reads and writes in a ratio. At least one of the two parts is above 0.
    Mixed {
        reads: u64,
        writes: u64,
        consistency: Consistency,
    },
    V2(V2Call),
    Kubernetes(Kubernetes),
}

/// The simulated Kubernetes cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Kubernetes {
    pub(crate) nodes: u64,
    /// The time between compactions; `None` leaves the store's history alone.
    pub(crate) compaction: Option<Duration>,
}

impl Kubernetes {
    /// The time between compactions of a cluster that was started for the run.
    pub(crate) const COMPACTION_DEFAULT: Duration = Duration::from_secs(10);
}

/// What a call of the v2 API does with one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum V2Call {
    Set,
    Get,
    /// Sets key number `n` in call number `n`.
    Fill,
}

/// What one range call covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Extent {
    Key,
    /// All keys of the prefix, at most `limit` of them unless that is 0.
    Prefix {
        limit: i64,
    },
}

/// What one range call asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RangeContent {
    Pairs,
    Count,
}

/// Whether the key space is written before the measured part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Preparation {
    None,
    Fill,
}

/// The amount, rate and concurrency of a workload. All numbers are at least 1, and `clients >= connections` unless the workload
/// is [`Workload::Watch`]. The sizes of keys and values are 0 for [`Workload::Kubernetes`].
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Load {
    pub(crate) connections: usize,
    pub(crate) clients: usize,
    pub(crate) limit: Limit,
    pub(crate) pace: Pace,
    pub(crate) payload_spec: PayloadSpec,
    pub(crate) preparation: Preparation,
    pub(crate) timeout: Duration,
    pub(crate) threads: usize,
    pub(crate) access: Access,
}

/// The options that say how much work there is.
enum Options<'a> {
    Load(&'a LoadArguments),
    Kubernetes(&'a KubernetesArguments),
}

impl WorkloadArguments {
    pub(super) fn endpoints(&self) -> &[String] {
        match self.options() {
            Options::Load(load) => &load.endpoints,
            Options::Kubernetes(cluster) => &cluster.endpoints,
        }
    }

    fn options(&self) -> Options<'_> {
        match self {
            Self::Put { load }
            | Self::Range { load, .. }
            | Self::Txn { load }
            | Self::Watch { load, .. }
            | Self::WatchLatency { load }
            | Self::Lease { load, .. }
            | Self::Mixed { load, .. }
            | Self::V2Set { load }
            | Self::V2Get { load } => Options::Load(load),
            Self::Kubernetes(cluster) => Options::Kubernetes(cluster),
        }
    }

    fn workload(&self) -> Workload {
        match self {
            Self::Put { .. } => Workload::Put,
            Self::Range { consistency, prefix, limit, count_only, .. } => Workload::Range {
                consistency: consistency.consistency,
                extent: if *prefix { Extent::Prefix { limit: *limit as i64 } } else { Extent::Key },
                content: if *count_only { RangeContent::Count } else { RangeContent::Pairs },
            },
            Self::Txn { .. } => Workload::Txn,
            Self::Watch { watchers, .. } => Workload::Watch { watchers: *watchers as usize },
            Self::WatchLatency { .. } => Workload::WatchLatency,
            Self::Lease { ttl, .. } => Workload::Lease { ttl_s: *ttl as i64 },
            Self::Mixed { reads, writes, consistency, .. } => {
                Workload::Mixed { reads: *reads, writes: *writes, consistency: consistency.consistency }
            }
            Self::V2Set { .. } => Workload::V2(V2Call::Set),
            Self::V2Get { .. } => Workload::V2(V2Call::Get),
            Self::Kubernetes(cluster) => cluster.workload(),
        }
    }
}

pub(super) fn checked_workload(arguments: &WorkloadArguments) -> Result<(Workload, Load), String> {
    let workload = arguments.workload();
    let load = match arguments.options() {
        Options::Load(load) => checked_load(workload, load)?,
        Options::Kubernetes(cluster) => cluster.checked()?,
    };
    Ok((workload, load))
}

fn checked_load(workload: Workload, load: &LoadArguments) -> Result<Load, String> {
    let clients = load.clients.unwrap_or(match workload {
        Workload::Watch { .. } => 8,
        Workload::WatchLatency => 1,
        _ => CLIENTS_DEFAULT,
    });
    let (users, users_name) = match workload {
        Workload::Watch { watchers } => (watchers as u64, "watchers"),
        _ => (clients, "clients"),
    };
    let connections = match workload {
        Workload::V2(_)
            if clients > CONNECTIONS_MAX || load.connections.is_some_and(|connections| connections != clients) =>
        {
            return Err(format!(
                "each client of the v2 API has a connection of its own: leave --connections out, and take at most \
                 {CONNECTIONS_MAX} clients"
            ));
        }
        Workload::V2(_) => clients,
        _ => load.connections.unwrap_or(users.min(CONNECTIONS_DEFAULT_MAX)),
    };
    if connections > users {
        return Err(format!("{connections} connections but only {users} {users_name}: some would carry nothing"));
    }
    let (prefix, number_digits) = (checked_prefix(&load.key_prefix)?, digits(load.key_space - 1));
    if (prefix.len() + number_digits) as u64 > load.key_size {
        return Err(format!(
            "--key-size {} is too small for the prefix {prefix:?} and {number_digits} digits",
            load.key_size
        ));
    }
    let stamped = matches!(workload, Workload::Watch { .. } | Workload::WatchLatency);
    if stamped && load.value_size < STAMP_BYTES {
        return Err(format!("--value-size must be at least {STAMP_BYTES}: values carry the time they were sent"));
    }
    if workload == Workload::WatchLatency && clients > load.key_space {
        return Err(format!("{clients} clients need as many keys, but --key-space is {}", load.key_space));
    }
    if matches!(workload, Workload::Mixed { reads: 0, writes: 0, .. }) {
        return Err("--reads and --writes must not both be 0".to_owned());
    }
    Ok(Load {
        connections: connections as usize,
        clients: clients as usize,
        limit: match load.duration {
            Some(duration) => Limit::Time(duration),
            None => Limit::Calls(load.total.unwrap_or(TOTAL_DEFAULT)),
        },
        pace: if load.rate > 0.0 { Pace::PerSecond(load.rate) } else { Pace::Unpaced },
        payload_spec: PayloadSpec {
            key_prefix: prefix.to_owned(),
            key_size: load.key_size as usize,
            key_space: load.key_space,
            value_size: load.value_size as usize,
            seed: load.seed,
        },
        preparation: if load.fill { Preparation::Fill } else { Preparation::None },
        timeout: load.timeout,
        threads: threads_or_default(load.threads),
        access: load.access.checked()?,
    })
}

fn checked_prefix(prefix: &str) -> Result<&str, String> {
    if prefix.is_empty() {
        return Err("--key-prefix must not be empty: what other users keep in the cluster must stay apart".to_owned());
    }
    Ok(prefix)
}

fn threads_or_default(threads: Option<u64>) -> usize {
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    threads.map_or((processors / 2).max(1), |threads| threads as usize)
}

pub(super) fn endpoint_urls(endpoints: &[String], access: &Access) -> Result<Vec<String>, String> {
    endpoints.iter().map(|endpoint| endpoint_url(endpoint, access)).collect()
}

/// Converts an endpoint to a URL. A bare `host:port` gets `https` if any TLS flag is given.
pub(super) fn endpoint_url(endpoint: &str, access: &Access) -> Result<String, String> {
    let endpoint = endpoint.trim().trim_end_matches('/');
    let (scheme, address) = match endpoint.split_once("://") {
        Some((scheme @ ("http" | "https"), address)) => (scheme, address),
        _ if access.files.are_given() => ("https", endpoint),
        _ => ("http", endpoint),
    };
    let port = address.rsplit_once(':').filter(|(host, _)| !host.is_empty()).map(|(_, port)| port.parse::<u16>());
    match port {
        Some(Ok(_)) if !address.contains('/') => Ok(format!("{scheme}://{address}")),
        _ => Err(format!("{endpoint:?} is no endpoint: write host:port")),
    }
}

pub(super) fn ranged(from: u64, to: u64) -> RangedU64ValueParser<u64> {
    RangedU64ValueParser::new().range(from..=to)
}

pub(super) fn parse_rate(text: &str) -> Result<f64, String> {
    let rate: f64 = text.parse().map_err(|_| "not a number".to_owned())?;
    // A rate below one call in a thousand seconds is a typing error, and would overflow the clock.
    if rate == 0.0 || (0.001..=RATE_MAX).contains(&rate) {
        Ok(rate)
    } else {
        Err(format!("must be 0 or from 0.001 to {RATE_MAX}"))
    }
}

/// A number and its unit, as in `500ms`, `1.5s`, `2m` or `1h`.
pub(super) fn parse_duration(text: &str) -> Result<Duration, String> {
    let duration = quorate_go_compat::parse_duration(text).map_err(|_| "write a number and a unit: ms, s, m or h")?;
    if duration < Duration::from_millis(1) || duration > DURATION_MAX {
        return Err("must be from 1ms to 720h".to_owned());
    }
    Ok(duration)
}
