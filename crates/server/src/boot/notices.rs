//! Log lines about states that no single request causes. They have etcd's words, because alerts and runbooks look for them.

use quorate_net::ticker;
use quorate_net::version::major_minor;
use quorate_proto::etcdserverpb::AlarmMember;
use quorate_store::reader::StoreReader;
use quorate_telemetry::process;
use std::time::Duration;

/// A state that lasts less than this may not be logged.
const CHANGES_INTERVAL: Duration = Duration::from_millis(500);
/// As in etcd. Counting reads a directory with an entry for each connection.
const FILES_INTERVAL: Duration = Duration::from_secs(10 * 60);

/// Logs alarms and the cluster's version when they change, by a command or by a snapshot.
pub(super) async fn log_changes(reader: StoreReader) {
    let (mut known_alarms, mut known_version) = (Vec::new(), String::new());
    loop {
        ticker::tick(CHANGES_INTERVAL).await;
        let (alarms, version) = (reader.health().alarms(), reader.cluster().version());
        if alarms != known_alarms {
            log_alarms(&alarms, &known_alarms, "alarm raised");
            log_alarms(&known_alarms, &alarms, "alarm disarmed");
        }
        if version != known_version {
            let (from, to) = (major_minor(&known_version), major_minor(&version));
            if !from.is_empty() {
                tracing::info!(from, to, "updated cluster version");
            }
            tracing::info!("cluster-version" = to, "enabled capabilities for version");
            if version == reader.cluster().downgrade_target() {
                tracing::info!("target-version" = version, "The server is ready to downgrade");
            }
        }
        (known_alarms, known_version) = (alarms, version);
    }
}

fn log_alarms(alarms: &[AlarmMember], except: &[AlarmMember], message: &str) {
    let except: std::collections::HashSet<_> = except.iter().collect();
    for alarm in alarms.iter().filter(|alarm| !except.contains(alarm)) {
        tracing::warn!(alarm = alarm.alarm().as_str_name(), from = format!("{:x}", alarm.member_id), "{message}");
    }
}

/// Warns when the process nears its limit of open files.
pub(super) async fn watch_open_files() {
    while let Ok(figures) = tokio::task::spawn_blocking(process::stats).await {
        let (used, limit) = (figures.open_files, figures.open_files_max);
        if limit > 0 && used >= limit / 5 * 4 {
            tracing::warn!(used, limit, "80% of file descriptors are used");
        }
        ticker::tick(FILES_INTERVAL).await;
    }
}
