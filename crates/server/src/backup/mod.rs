//! The member's part in the cluster's continuous backup.
//!
//! Owns the settings, what of the log stays until it is uploaded, and the thread that uploads. What is uploaded, and by which member,
//! is decided in `quorate-backup`. Invariant: no caller waits for any of this, whatever becomes of the storage.

mod copy;
mod upload;

pub(crate) use upload::try_out;

use quorate_backup::key::Key;
use quorate_folder::layout::Folders;
use quorate_folder::reading_disk::ReadingDisk;
use quorate_member::backend::Backend;
use quorate_member::beat;
use quorate_member::feature_level;
use quorate_member::peer::Transport;
use quorate_member::tasks::queue::Sender;
use quorate_member::threads::disk::DiskTask;
use quorate_net::thread::work_behind;
use quorate_node::wal::LogReader;
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::{BackupMark, BackupOrder};
use quorate_store::backup::BackupView;
use quorate_store::feature_level::FeatureLevel;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

/// How often the state of the backup is looked at.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// Settings of the backup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupSettings {
    /// `--quorate-backup-to`; empty: only what clients order.
    pub to: String,
    /// `--quorate-backup-key-file`.
    pub key_file: Option<PathBuf>,
    /// `--quorate-backup-hold-bytes`.
    pub hold_bytes: u64,
}

impl BackupSettings {
    /// Reads the key, if there is one.
    pub(crate) fn key(&self) -> anyhow::Result<Option<Key>> {
        let Some(path) = &self.key_file else { return Ok(None) };
        let contents =
            std::fs::read(path).map_err(|error| anyhow::anyhow!("cannot read {}: {error}", path.display()))?;
        let key = Key::of(&contents).map_err(|reason| anyhow::anyhow!("{}: {reason}", path.display()))?;
        Ok(Some(key))
    }
}

/// What a member needs for its part.
#[derive(Clone)]
pub(crate) struct Parts {
    pub(crate) backend: Backend,
    pub(crate) peers: Transport,
    pub(crate) disk: Sender<DiskTask>,
    pub(crate) folders: Folders,
    pub(crate) settings: BackupSettings,
    pub(crate) key: Option<Key>,
    /// The data is that of a lost cluster: what its members uploaded may go on in another way.
    pub(crate) begins_anew: bool,
    /// Why the backup of the settings could not start, as it was last logged.
    pub(crate) refusal_logged: String,
}

/// The number and the time of the order after `last`. A restore takes the order with the latest time, so that must rise even if the
/// clocks were set back.
pub(crate) fn new_run(last: &BackupOrder, unix_s: i64) -> (u64, i64) {
    (rand::random::<u64>().max(1), unix_s.max(last.unix_s.saturating_add(1)))
}

impl Parts {
    fn unix_s(&self) -> i64 {
        self.backend.cluster_clock().now_ns(Instant::now()) / 1_000_000_000
    }

    fn order(&self, url: &str) -> BackupOrder {
        let (run, unix_s) = new_run(&self.backend.reader().backup().state.order.unwrap_or_default(), self.unix_s());
        BackupOrder {
            url: url.to_owned(),
            run,
            unix_s,
            retention: Some(quorate_backup::retention::DEFAULT),
            encrypted: self.key.is_some(),
        }
    }

    async fn propose(&self, order: BackupOrder) -> bool {
        self.backend.propose(None, Operation::BackupOrder(Box::new(order))).await.is_ok()
    }

    /// Proposes a mark. One that gets lost is followed by another.
    fn mark(&self, runtime: &Handle, mark: BackupMark) {
        let backend = self.backend.clone();
        runtime.spawn(async move { backend.propose(None, Operation::BackupMark(Box::new(mark))).await });
    }

    fn log_reader(&self) -> LogReader {
        let (root, name) = self.folders.wal_parts();
        LogReader::new(Arc::new(ReadingDisk::new(root)), &name)
    }
}

/// From which entry on the log is wanted, and how many bytes of it may be held beside what the member itself needs.
pub(crate) fn wanted_log(view: &BackupView, hold_bytes: u64, free_bytes: u64) -> (u64, u64) {
    match view.running() {
        Some((_, mark)) => (mark.index + 1, hold_bytes.min(free_bytes / 2)),
        None => (u64::MAX, 0),
    }
}

/// Sees to the backup for as long as the member runs.
pub(crate) async fn run(mut parts: Parts, free_bytes: fn(&std::path::Path) -> u64) {
    let mut held = (0, 0);
    let mut uploading: Option<oneshot::Receiver<()>> = None;
    loop {
        beat::next(LOOK_INTERVAL).await;
        let view = parts.backend.reader().backup();
        let wanted = wanted_log(&view, parts.settings.hold_bytes, free_bytes(&parts.folders.wal_folder()));
        // What is free changes all the time: only less of it matters at once.
        if wanted.0 != held.0 || wanted.1 < held.1 {
            held = wanted;
            let _ = parts.disk.send_at_once(DiskTask::Hold { from: wanted.0, bytes_max: wanted.1 });
        }
        let leads = parts.backend.is_leader();
        if leads && parts.backend.read_barrier().await.is_ok() && !follow_settings(&mut parts).await {
            continue;
        }
        let is_running = parts.backend.reader().backup().running().is_some() && !parts.begins_anew;
        // The thread comes to its end when there is nothing to upload any more.
        if is_running && uploading.as_ref().is_none_or(|end| end.is_terminated() || !end.is_empty()) {
            let (parts, runtime) = (parts.clone(), Handle::current());
            uploading = work_behind("backup", move || upload::run(&parts, &runtime))
                .inspect_err(|error| {
                    tracing::warn!(error = error.to_string(), "cannot start the thread for the backup")
                })
                .ok();
        }
    }
}

/// The leader orders what the settings say, once: whoever stops it later is not overruled. `false`: that is still to be done.
async fn follow_settings(parts: &mut Parts) -> bool {
    let current = parts.backend.reader().backup().state.order.unwrap_or_default();
    let url = if parts.settings.to.is_empty() { &current.url } else { &parts.settings.to };
    let is_new = !url.is_empty() && *url != current.url;
    let is_due = is_new || (parts.begins_anew && current.run != 0);
    if !is_due {
        parts.begins_anew = false;
        return true;
    }
    let order = parts.order(url);
    let needed = FeatureLevel::of(&Operation::BackupOrder(Box::default()));
    if let Err(error) = feature_level::require(&parts.backend, &parts.peers, needed).await {
        let error = error.to_string();
        if parts.refusal_logged != error {
            tracing::warn!(url = url.as_str(), error, "cannot start the continuous backup yet");
            parts.refusal_logged = error;
        }
        // A backup that runs goes on meanwhile.
        return !parts.begins_anew;
    }

    tracing::info!(url = url.as_str(), "starting a continuous backup");
    let is_ordered = parts.propose(order).await;
    parts.begins_anew &= !is_ordered;
    is_ordered
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_order_is_later_than_the_last_whatever_the_clock_says() {
        let last = BackupOrder { unix_s: 5_000, ..BackupOrder::default() };
        assert_eq!([1_000, 5_000, 9_000].map(|unix_s| new_run(&last, unix_s).1), [5_001, 5_001, 9_000]);
    }
}
