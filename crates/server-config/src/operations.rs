//! The settings for automatic compaction, slow request warnings, metrics, log files and tracing.
//!
//! They are validated with etcd's error texts, and become part of [`super::Config`].

use super::features::Features;
use super::flag_values::{FlagValues, Note};
use quorate_go_compat::parse_nanoseconds;
use quorate_go_compat::urls::{self, Address};
use quorate_net::access::DebugPages;
pub use quorate_store::meta::retention::AutoCompaction;
use quorate_telemetry::logging::LogRotation;
use quorate_telemetry::metrics::MetricsDetail;
use quorate_telemetry::spans::TracingConfig;
use std::time::Duration;

/// Samples per million that mean every request.
const SAMPLING_RATE_MAX: i64 = 1_000_000;
/// The size at which a log file is rotated if the configuration says 0, as in etcd.
const ROTATION_MEGABYTES_DEFAULT: u64 = 100;

/// The settings for compaction, metrics, logging and tracing.
#[derive(Clone, Debug)]
pub struct OperationsSettings {
    /// `--feature-gates`.
    pub features: Features,
    /// `--auto-compaction-mode` and `--auto-compaction-retention`. With `None`, the history is kept until a client compacts it.
    pub auto_compaction: Option<AutoCompaction>,
    /// `--quorate-new-data-retention`, unless `--auto-compaction-retention` is given. It is a time in either mode.
    pub new_data_compaction: Option<AutoCompaction>,
    /// `--quorate-compression`.
    pub compression: bool,
    /// `--warning-apply-duration`.
    pub warning_apply_duration: Duration,
    /// `--warning-unary-request-duration`.
    pub warning_unary_request_duration: Duration,
    /// `--metrics`.
    pub metrics: MetricsDetail,
    /// `--listen-metrics-urls`.
    pub listen_metrics_urls: Vec<Address>,
    /// `--enable-pprof`, which `--log-level=debug` implies. As in etcd, that level also enables `/debug/requests`.
    pub debug_pages: DebugPages,
    /// `--enable-log-rotation` and `--log-rotation-config-json`.
    pub log_rotation: Option<LogRotation>,
    /// `--enable-distributed-tracing` and its flags.
    pub tracing: Option<TracingConfig>,
    /// `--socket-reuse-port`.
    pub socket_reuse_port: bool,
    /// `--snapshot-catchup-entries`. It is compared with its default, because Quorate limits the log for slow followers in bytes.
    pub snapshot_catchup_entries: u64,
    /// `--bootstrap-defrag-threshold-megabytes`, or 0 if it is not set.
    pub bootstrap_defrag_megabytes: u64,
    /// `--downgrade-check-time`. With 0, a downgrade never ends automatically.
    pub downgrade_check: Duration,
    /// `--quorate-etcd-version=3.8`.
    pub reports_next_release: bool,
    /// `--quorate-snapshot-file`.
    pub keeps_snapshot_file: bool,
}

/// The JSON object of `--log-rotation-config-json`.
#[derive(Default, serde::Deserialize)]
#[serde(default)]
struct RotationJson {
    maxsize: i64,
    maxage: i64,
    maxbackups: i64,
    localtime: bool,
    compress: bool,
}

pub(super) fn resolve(flags: &FlagValues<'_>, notes: &mut Vec<Note>) -> Result<OperationsSettings, String> {
    if flags.text("logger") != "zap" {
        return Err(format!("unknown logger option {:?}", flags.text("logger")));
    }
    if !matches!(flags.text("log-format"), "" | "json" | "console") {
        return Err(format!("unknown log format: {}, supported values json, console", flags.text("log-format")));
    }

    let features = Features::parse(flags.text("feature-gates")).expect("checked by the flag's kind");
    check_features(&features, notes)?;
    let outputs = log_outputs(flags.text("log-outputs"))?;
    let log_rotation = match flags.boolean("enable-log-rotation") {
        false => None,
        true => Some(log_rotation(&outputs, flags.text("log-rotation-config-json"), notes)?),
    };

    let debug = flags.text("log-level") == "debug";
    Ok(OperationsSettings {
        features,
        auto_compaction: auto_compaction(flags.text("auto-compaction-mode"), flags.text("auto-compaction-retention"))?,
        new_data_compaction: auto_compaction("periodic", flags.text("quorate-new-data-retention"))
            .map_err(|reason| format!("--quorate-new-data-retention: {reason}"))?
            .filter(|_| !flags.is_set("auto-compaction-retention")),
        warning_apply_duration: flags.duration("warning-apply-duration"),
        warning_unary_request_duration: flags
            .positive_duration("warning-unary-request-duration")
            .unwrap_or(WARNING_UNARY_DEFAULT),
        metrics: match flags.text("metrics") {
            "extensive" => MetricsDetail::Extensive,
            _ => MetricsDetail::Basic,
        },
        listen_metrics_urls: flags.listen_addresses("listen-metrics-urls")?,
        debug_pages: DebugPages { profiling: flags.boolean("enable-pprof") || debug, requests: debug },
        log_rotation,
        tracing: tracing(flags)?,
        socket_reuse_port: flags.boolean("socket-reuse-port"),
        snapshot_catchup_entries: flags.unsigned("snapshot-catchup-entries"),
        bootstrap_defrag_megabytes: flags.unsigned("bootstrap-defrag-threshold-megabytes"),
        compression: flags.boolean("quorate-compression"),
        downgrade_check: flags.duration("downgrade-check-time"),
        reports_next_release: flags.text("quorate-etcd-version") == "3.8",
        keeps_snapshot_file: flags.boolean("quorate-snapshot-file"),
    })
}

/// As in etcd, 0 means the default.
const WARNING_UNARY_DEFAULT: Duration = Duration::from_millis(300);

fn check_features(features: &Features, notes: &mut Vec<Note>) -> Result<(), String> {
    let (checkpoint, persist) = (features.is_enabled("LeaseCheckpoint"), features.is_enabled("LeaseCheckpointPersist"));
    if persist && !checkpoint {
        return Err(
            "enabling feature gate LeaseCheckpointPersist requires enabling feature gate LeaseCheckpoint".into()
        );
    }
    if checkpoint && !persist {
        notes.push(Note::warning(
            "Detected that checkpointing is enabled without persistence. Consider enabling feature gate \
             LeaseCheckpointPersist",
            "--feature-gates".to_owned(),
        ));
    }
    for gate in features.changed() {
        notes.push(Note::information(gate_effect_text(gate), format!("--feature-gates {gate}")));
    }
    Ok(())
}

/// Returns the log message that explains the effect of a changed gate in Quorate. Most gates have none.
fn gate_effect_text(gate: &str) -> &'static str {
    match gate {
        "LeaseCheckpoint" | "LeaseCheckpointPersist" => {
            "accepted for etcd's sake, without effect: what remains of a lease always survives a change of leader"
        }
        "StopGRPCServiceOnDefrag" => {
            "accepted for etcd's sake, without effect: there is nothing to defragment, so nothing stops for it"
        }
        "CompactHashCheck" => {
            "the members compare their data anyway; the interval is at most that of --compact-hash-check-time"
        }
        "InitialCorruptCheck" => "all records are read and verified before anybody is served",
        _ => "accepted for etcd's sake, without effect",
    }
}

/// Returns the sorted outputs without duplicates, as etcd does.
pub(super) fn log_outputs(text: &str) -> Result<Vec<String>, String> {
    let mut outputs: Vec<String> =
        text.split(',').map(|output| output.trim().to_owned()).filter(|output| !output.is_empty()).collect();
    outputs.sort();
    outputs.dedup();
    if outputs.is_empty() {
        outputs.push("default".to_owned());
    }
    let several = outputs.len() > 1;
    if several && outputs.iter().any(|output| output == "default") {
        return Err("multi logoutput for \"default\" is not supported yet".to_owned());
    }
    if several && outputs.iter().any(|output| output == "systemd/journal") {
        return Err(format!(
            "running with systemd/journal but other '--log-outputs' values ({outputs:?}) are configured with \
             'default'; override 'default' value with something else"
        ));
    }
    Ok(outputs)
}

fn log_rotation(outputs: &[String], text: &str, notes: &mut Vec<Note>) -> Result<LogRotation, String> {
    let files = outputs.iter().filter(|output| !matches!(output.as_str(), "default" | "stderr" | "stdout")).count();
    if (outputs.len() == 1 && files == 0) || files > 1 {
        return Err("--log-outputs requires a single file path when --log-rotate-config-json is defined".to_owned());
    }

    let json: RotationJson = serde_json::from_str(text).map_err(|error| {
        let what = if error.is_data() { "invalid" } else { "improperly formatted" };
        format!("{what} log rotation config: {error}")
    })?;
    if json.localtime {
        notes.push(Note::information(
            "accepted for etcd's sake, without effect: the names of log files set aside are in UTC, as the lines are",
            "--log-rotation-config-json localtime".to_owned(),
        ));
    }

    let from_zero = |number: i64| u64::try_from(number).unwrap_or(0);
    let megabytes = match from_zero(json.maxsize) {
        0 => ROTATION_MEGABYTES_DEFAULT,
        megabytes => megabytes,
    };
    Ok(LogRotation {
        bytes_max: megabytes.saturating_mul(1 << 20),
        days_max: from_zero(json.maxage),
        files_max: usize::try_from(json.maxbackups).unwrap_or(0),
        compress: json.compress,
    })
}

/// Parses the retention. A plain number means hours or revisions, and any other value is a duration. As in etcd, the revision
/// mode takes a duration's nanoseconds as the number of revisions.
pub(super) fn auto_compaction(mode: &str, retention: &str) -> Result<Option<AutoCompaction>, String> {
    let by_revision = match mode {
        "periodic" => false,
        "revision" => true,
        other => return Err(format!("unknown auto-compaction-mode {other:?}")),
    };
    let retention = if retention.is_empty() { "0" } else { retention };
    let amount = match retention.parse::<i64>() {
        Ok(number) if number >= 0 && by_revision => number,
        Ok(number) if number >= 0 => number
            .checked_mul(3_600_000_000_000)
            .ok_or_else(|| format!("--auto-compaction-retention {retention:?} is too long"))?,
        _ => parse_nanoseconds(retention).map_err(|reason| format!("error parsing CompactionRetention: {reason}"))?,
    };
    if amount < 0 {
        return Err(format!("--auto-compaction-retention must not be negative (set to {retention})"));
    }
    Ok(match amount {
        0 => None,
        revisions if by_revision => Some(AutoCompaction::Revision(revisions)),
        nanoseconds => Some(AutoCompaction::Periodic(Duration::from_nanos(nanoseconds.unsigned_abs()))),
    })
}

fn tracing(flags: &FlagValues<'_>) -> Result<Option<TracingConfig>, String> {
    if !flags.boolean("enable-distributed-tracing") {
        return Ok(None);
    }
    let rate = flags.number("distributed-tracing-sampling-rate");
    if rate < 0 {
        return Err(TRACING_INVALID.to_owned() + "(tracing sampling rate must be positive)");
    }
    if rate > SAMPLING_RATE_MAX {
        return Err(format!("{TRACING_INVALID}(tracing sampling rate must be less than {SAMPLING_RATE_MAX})"));
    }
    Ok(Some(TracingConfig {
        address: flags.text("distributed-tracing-address").to_owned(),
        service_name: flags.text("distributed-tracing-service-name").to_owned(),
        instance_id: flags.text("distributed-tracing-instance-id").to_owned(),
        sampling_rate_per_million: u32::try_from(rate).expect("at most a million"),
        server: flags
            .urls("advertise-client-urls")
            .iter()
            .find_map(|url| urls::parse(url).ok())
            .map(|address| (address.host, address.port))
            .unwrap_or_default(),
    }))
}

/// The misspelling is etcd's, and tools may match on it.
const TRACING_INVALID: &str = "distributed tracing configurition is not valid: ";

#[cfg(test)]
mod tests;
