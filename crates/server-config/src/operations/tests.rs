//! Tests the flags for compaction, metrics, logging and tracing.

use super::*;
use crate::{Config, ConfigError, Parsed, parse};

fn read(arguments: &[&str]) -> Result<Config, ConfigError> {
    let arguments: Vec<String> = arguments.iter().map(|text| (*text).to_owned()).collect();
    match parse(&arguments, &[]) {
        Ok(Parsed::Run(config)) => Ok(*config),
        Ok(other) => panic!("{arguments:?}: {other:?}"),
        Err(error) => Err(error),
    }
}

fn operations(arguments: &[&str]) -> OperationsSettings {
    read(arguments).expect("good settings").operations
}

#[test]
fn the_defaults_are_etcds() {
    let settings = operations(&[]);
    assert_eq!(settings.auto_compaction, None);
    assert_eq!(settings.warning_apply_duration, Duration::from_millis(100));
    assert_eq!(settings.warning_unary_request_duration, Duration::from_millis(300));
    assert_eq!((settings.metrics, settings.log_rotation, settings.tracing), (MetricsDetail::Basic, None, None));
    assert!(
        settings.listen_metrics_urls.is_empty() && !settings.debug_pages.profiling && !settings.debug_pages.requests
    );
    assert_eq!(settings.downgrade_check, Duration::from_secs(5));
    assert_eq!((settings.snapshot_catchup_entries, settings.bootstrap_defrag_megabytes), (5000, 0));
}

#[test]
fn the_log_level_debug_opens_the_pages_about_the_process() {
    let settings = operations(&["--log-level=debug"]);
    assert!(settings.debug_pages.profiling && settings.debug_pages.requests);
    let settings = operations(&["--enable-pprof", "--metrics=extensive"]);
    assert!(settings.debug_pages.profiling && !settings.debug_pages.requests);
    assert_eq!(settings.metrics, MetricsDetail::Extensive);
}

#[test]
fn history_is_kept_by_time_or_by_number() {
    let hour = Duration::from_secs(3600);
    for (mode, retention, expected) in [
        ("periodic", "0", None),
        ("periodic", "", None),
        ("periodic", "1", Some(AutoCompaction::Periodic(hour))),
        ("periodic", "5m", Some(AutoCompaction::Periodic(hour / 12))),
        ("periodic", "10s", Some(AutoCompaction::Periodic(hour / 360))),
        ("revision", "0", None),
        ("revision", "1000", Some(AutoCompaction::Revision(1000))),
        ("revision", "1us", Some(AutoCompaction::Revision(1000))),
    ] {
        let arguments = [format!("--auto-compaction-mode={mode}"), format!("--auto-compaction-retention={retention}")];
        let arguments: Vec<&str> = arguments.iter().map(String::as_str).filter(|text| !text.ends_with('=')).collect();
        assert_eq!(operations(&arguments).auto_compaction, expected, "{arguments:?}");
    }
}

#[test]
fn the_images_retention_is_a_time_that_yields_to_every_setting() {
    let dockerfile = include_str!("../../../../packaging/Dockerfile");
    let variables = dockerfile.lines().filter_map(|line| line.strip_prefix("ENV ")?.split_once('='));
    let environment: Vec<_> = variables.map(|(name, text)| (name.to_owned(), text.to_owned())).collect();
    for (argument, file, hours) in [
        ("--name=a", "", Some(24)),
        ("--auto-compaction-mode=revision", "", Some(24)),
        ("--quorate-new-data-retention=0", "", None),
        ("--auto-compaction-retention=0", "", None),
        ("--config-file=f", "name: a", Some(24)),
        ("--config-file=f", "quorate-new-data-retention: 1h", Some(1)),
    ] {
        let (values, notes) = parse::given_values(&[argument.to_owned()], &environment, &|_| Ok(file.into())).unwrap();
        let kept = crate::checks::resolve(&values, notes).unwrap().operations.new_data_compaction;
        assert_eq!(kept, hours.map(|hours| AutoCompaction::Periodic(Duration::from_hours(hours))), "{argument} {file}");
    }
}

#[test]
fn log_rotation_is_configured_as_in_etcd() {
    let file = "--log-outputs=/tmp/etcd.log";
    let settings = operations(&[file, "--enable-log-rotation"]).log_rotation.expect("rotation");
    assert_eq!(settings, LogRotation { bytes_max: 100 << 20, days_max: 0, files_max: 0, compress: false });
    let json = "--log-rotation-config-json={\"maxsize\": 1, \"maxage\": 2, \"maxbackups\": 3, \"compress\": true}";
    let settings = operations(&[file, "--enable-log-rotation", json]).log_rotation.expect("rotation");
    assert_eq!(settings, LogRotation { bytes_max: 1 << 20, days_max: 2, files_max: 3, compress: true });
    assert_eq!(operations(&[file, json]).log_rotation, None, "the switch alone turns it on");
}

#[test]
fn tracing_flags_reach_the_settings() {
    assert_eq!(operations(&["--distributed-tracing-sampling-rate=-1"]).tracing, None, "off: nothing is judged");
    let settings = operations(&[
        "--enable-distributed-tracing",
        "--distributed-tracing-address=collector:4317",
        "--distributed-tracing-instance-id=m0",
        "--distributed-tracing-sampling-rate=1000000",
    ]);
    let expected = TracingConfig {
        address: "collector:4317".to_owned(),
        service_name: "etcd".to_owned(),
        instance_id: "m0".to_owned(),
        sampling_rate_per_million: 1_000_000,
        server: ("localhost".to_owned(), 2379),
    };
    assert_eq!(settings.tracing, Some(expected));

    let named = operations(&["--enable-distributed-tracing", "--distributed-tracing-service-name=kv"]);
    assert_eq!(named.tracing.unwrap().service_name, "kv");
}

#[test]
fn gates_without_effect_are_logged() {
    let notes =
        read(&["--feature-gates=LeaseCheckpoint=true", "--feature-gates=FastLeaseKeepAlive=true"]).expect("good").notes;
    let subjects: Vec<(bool, &str)> = notes.iter().map(|note| (note.is_warning, note.subject.as_str())).collect();
    assert_eq!(subjects, [(true, "--feature-gates"), (false, "--feature-gates LeaseCheckpoint")]);
}

#[test]
fn errors_have_etcds_texts() {
    for (arguments, expected) in [
        (&["--auto-compaction-mode=never"][..], "unknown auto-compaction-mode \"never\""),
        (&["--auto-compaction-retention=abc"], "error parsing CompactionRetention: time: invalid duration \"abc\""),
        (
            &["--auto-compaction-retention=-5"],
            "error parsing CompactionRetention: time: missing unit in duration \"-5\"",
        ),
        (&["--auto-compaction-retention=-5m"], "--auto-compaction-retention must not be negative (set to -5m)"),
        (&["--logger=x"], "unknown logger option \"x\""),
        (&["--log-format=xml"], "unknown log format: xml, supported values json, console"),
        (&["--log-outputs=default,stdout"], "multi logoutput for \"default\" is not supported yet"),
        (
            &["--enable-log-rotation"],
            "--log-outputs requires a single file path when --log-rotate-config-json is defined",
        ),
        (
            &["--enable-log-rotation", "--log-outputs=/tmp/a,/tmp/b"],
            "--log-outputs requires a single file path when --log-rotate-config-json is defined",
        ),
        (
            &["--enable-distributed-tracing", "--distributed-tracing-sampling-rate=-1"],
            "distributed tracing configurition is not valid: (tracing sampling rate must be positive)",
        ),
        (
            &["--enable-distributed-tracing", "--distributed-tracing-sampling-rate=1000001"],
            "distributed tracing configurition is not valid: (tracing sampling rate must be less than 1000000)",
        ),
        (
            &["--feature-gates=LeaseCheckpointPersist=true"],
            "enabling feature gate LeaseCheckpointPersist requires enabling feature gate LeaseCheckpoint",
        ),
        (&["--listen-metrics-urls=http://example.com:1"], "expected IP in URL for binding (http://example.com:1)"),
    ] {
        let error = read(arguments).expect_err("wrong");
        assert_eq!(error, ConfigError::Settings(expected.to_owned()), "{arguments:?}");
    }
    for (text, begin) in
        [("{", "improperly formatted log rotation config: "), ("{\"maxsize\": \"x\"}", "invalid log rotation config: ")]
    {
        let json = format!("--log-rotation-config-json={text}");
        let error = read(&["--enable-log-rotation", "--log-outputs=/tmp/a", &json]).expect_err("wrong").to_string();
        assert!(error.starts_with(begin), "{error}");
    }
}
