//! Migrates a data directory of etcd at the start, and logs the result. [`quorate_datadir::adopt`] does the work.

use anyhow::Context;
use quorate_datadir::adopt::{self, Adoption};
use quorate_datadir::layout::DataDirectories;
use quorate_go_compat::Timestamp;
use quorate_proto::etcdserverpb::Member;
use quorate_server_config::Config;
use std::time::{Duration, Instant, SystemTime};

/// The pause between two lines about a long import.
const REPORT_PAUSE: Duration = Duration::from_secs(10);

/// Imports the data directory if it is etcd's. [`finish`] then puts the result in place.
pub(super) fn import(config: &Config) -> anyhow::Result<()> {
    let directory = config.directories.data.display().to_string();
    let waiting =
        || tracing::warn!(path = directory, "etcd or another member uses this directory; waiting for its end");
    let Some(adoption) = Adoption::begin(&config.directories, waiting)? else { return Ok(()) };
    if !config.cluster.force_new_cluster {
        adoption.ensure_alone()?;
    }

    tracing::info!(path = directory, "importing the data directory of etcd");
    quorate_daemon::notify_status("importing the data directory of etcd");
    let mut reported = Instant::now();
    let mut progress = |records: u64| {
        if reported.elapsed() >= REPORT_PAUSE {
            reported = Instant::now();
            tracing::info!(records, "still importing the data directory of etcd");
        }
    };

    let (name, peer_ur_ls) = (config.cluster.name.clone(), config.cluster.initial_advertise_peer_urls.clone());
    let imported = adoption
        .import(Member { name, peer_ur_ls, ..Member::default() }, Timestamp::of(SystemTime::now()), &mut progress)
        .with_context(|| format!("cannot import etcd's data directory {directory}"))?;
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
    if imported.denied > 0 {
        tracing::warn!(
            entries = imported.denied,
            "entries of etcd's log are left out for lack of permissions. If an older etcd was killed, it may have acknowledged them"
        );
    }
    Ok(())
}

/// Finishes an import. Every start logs where etcd's files are and how to go back, until they are deleted.
pub(super) fn finish(directories: &DataDirectories) -> anyhow::Result<()> {
    let has_imported = adopt::finish(directories)?;
    let Some(kept) = adopt::kept(directories) else { return Ok(()) };

    let advice = format!(
        "to go back with all later writes, save a snapshot and restore it with etcdutl. To go back without them, stop this member, and \
         put the kept files back; their log is in {}. \"Return to etcd\" in docs/migration.md has the commands",
        kept.wal_directory().display()
    );
    let message = if has_imported {
        "imported the data directory of etcd"
    } else {
        "the files from before the import are still kept"
    };
    tracing::warn!("kept-in" = kept.data.display().to_string(), advice, "{message}");
    Ok(())
}
