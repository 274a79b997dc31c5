//! Runs the import of etcd's files, and logs its progress and its result.

use quorate_datadir::adopt::Adoption;
use quorate_proto::etcdserverpb::Member;
use std::time::{Duration, Instant};

/// The pause between two lines about a long import.
const REPORT_PAUSE: Duration = Duration::from_secs(10);

/// Builds the files of a cluster with these members. This blocks for as long as the copy takes.
pub(crate) fn import(adoption: &mut Adoption, members: Vec<Member>) -> anyhow::Result<()> {
    tracing::info!("importing the data directory of etcd");
    quorate_daemon::notify_status("importing the data directory of etcd");
    let mut reported = Instant::now();
    let mut progress = |records: u64| {
        if reported.elapsed() >= REPORT_PAUSE {
            reported = Instant::now();
            tracing::info!(records, "still importing the data directory of etcd");
        }
    };

    let imported = adoption.import(members, &mut progress)?;
    quorate_daemon::notify_status("");

    tracing::info!(
        revision = imported.built.checkpoint.revision,
        records = imported.records,
        "copied the data of etcd"
    );
    if imported.lacks_v2 {
        tracing::warn!(
            "the keys of the v2 API are left out, if there were any: etcd's snapshot of them is missing or corrupt"
        );
    }
    Ok(())
}
