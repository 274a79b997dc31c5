//! The member's part in the cluster's continuous backup.
//!
//! This crate holds the settings, retains the log until it is uploaded, and runs the upload thread. `quorate-backup`
//! decides what is uploaded, and by which member. No client waits for the backup, even if the backup destination fails.

mod background;
mod error;
mod fence_watcher;
mod preflight;
mod series;
mod series_rules;
mod upload_thread;

pub use error::{DestinationError, SeriesError, Shortfall, UploadDelay};
pub use series::{start, stop};

use quorate_backup::upload::{LocalMember, StopReason};
use quorate_datadir::layout::DataDirectories;
use quorate_member::LogHold;
use quorate_member::MemberHandle;
use quorate_member::peer::Transport;
use quorate_net::thread::spawn_low_priority;
use quorate_net::ticker;
use quorate_server_config::BackupSettings;
use quorate_store::meta::backup::BackupView;
use ring::digest::{Context, SHA256};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::sync::Notify;
use upload_thread::{Slot, StopSignal};

/// The interval at which the replicated state of the backup is polled.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long a member that stops waits for its last upload.
const LAST_UPLOAD_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a quorum may take to confirm that this member is current, and for how long that counts as now.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(1);

/// Hashes a member's data directory and URLs. A clone of the member most likely has another hash.
pub fn location_hash(data_dir: &Path, urls: &[&[String]]) -> u64 {
    let mut hash = Context::new(&SHA256);
    hash.update(data_dir.canonicalize().as_deref().unwrap_or(data_dir).as_os_str().as_encoded_bytes());
    urls.iter().for_each(|urls| hash.update(urls.join(",").as_bytes()));
    u64::from_le_bytes(*hash.finish().as_ref().first_chunk().expect("it has thirty-two bytes"))
}

/// Runs one member's part of the backup: it retains the log, answers preflight checks, and starts the upload thread.
pub struct BackupService {
    handle: MemberHandle,
    peers: Transport,
    directories: DataDirectories,
    settings: BackupSettings,
    member: LocalMember,
    /// Makes [`Self::run`] poll the replicated state at once, without waiting for its interval.
    poll_now: Notify,
    /// The slot of the newest series.
    slot: parking_lot::Mutex<Slot>,
    stop_signal: StopSignal,
    /// When a quorum last confirmed that this member had every change, by the monotonic clock and in s since 1970.
    confirmed: parking_lot::Mutex<Option<(Instant, i64)>>,
    /// Whether this process has neither polled a destination yet, nor served without a backup.
    is_starting: AtomicBool,
    /// Whether an unconfirmed notice keeps this member from serving.
    waits_for_notice: AtomicBool,
    /// The warning about the fence watcher's last poll, if that found a problem.
    watch_warning: parking_lot::Mutex<Option<String>>,
}

impl BackupService {
    pub fn new(
        handle: MemberHandle,
        peers: Transport,
        directories: DataDirectories,
        settings: BackupSettings,
        member: LocalMember,
    ) -> Arc<Self> {
        let poll_now = Notify::new();
        let (stop_signal, confirmed) = (StopSignal::default(), parking_lot::Mutex::default());
        Arc::new(Self {
            is_starting: AtomicBool::new(true),
            waits_for_notice: AtomicBool::new(false),
            watch_warning: parking_lot::Mutex::default(),
            handle,
            peers,
            directories,
            settings,
            member,
            poll_now,
            slot: parking_lot::Mutex::default(),
            stop_signal,
            confirmed,
        })
    }

    /// Runs for as long as the member does.
    pub async fn run(self: Arc<Self>, log: LogHold, free_bytes: fn(&Path) -> u64) {
        tokio::spawn(series::follow_flag(self.clone()));
        tokio::spawn(series::follow_key(self.clone()));
        let (mut retained, mut last_preflight_id) = ((0, 0), 0);
        loop {
            let view = self.handle.reader().backup();
            let wanted = log_to_retain(&view, self.settings.hold_bytes, free_bytes(&self.directories.wal_directory()));
            // The free space changes all the time. A lower limit applies at once, and a higher one only with the next index.
            if wanted.0 != retained.0 || wanted.1 < retained.1 {
                retained = wanted;
                log.set(wanted.0, wanted.1);
            }

            if let Some(preflight) = view.state.preflight.filter(|preflight| preflight.id != last_preflight_id) {
                last_preflight_id = preflight.id;
                tokio::spawn(preflight::run_for_member(self.clone(), preflight));
            }
            self.ensure_upload_thread();

            tokio::select! {
                () = ticker::tick(POLL_INTERVAL) => {}
                () = self.poll_now.notified() => {}
            }
        }
    }

    /// Starts the upload thread if a backup runs. The thread exits by itself when its series ends.
    fn ensure_upload_thread(self: &Arc<Self>) {
        // Until the store has applied an entry of the leader's term, the series may still lie in the log that is being replayed.
        let status = self.handle.status();
        let is_replaying = status.leader == 0 || self.handle.reader().applied_term() < status.term;
        let Some(series) = self.handle.reader().backup().running().map(|(series, _)| series.clone()) else {
            self.is_starting.fetch_and(is_replaying, Relaxed);
            return;
        };

        let mut slot = self.slot.lock();
        if slot.series_id != series.series_id {
            *slot = Slot { series_id: series.series_id, ..Slot::default() };
        }
        let Ok(uploading) = slot.running.clone().try_lock_owned() else { return };
        let (backup, runtime) = (self.clone(), Handle::current());
        let work = move || {
            upload_thread::run(&backup, &runtime, series);
            drop(uploading);
        };
        if let Err(error) = spawn_low_priority("backup", work) {
            tracing::warn!(error = error.to_string(), "cannot start the thread for the backup");
        }
    }

    /// Makes the service notice a new series at once.
    pub fn wake(&self) {
        self.poll_now.notify_one();
    }

    /// Asks a quorum to confirm that this member has every change so far, if a backup runs.
    pub async fn confirm_up_to_date(&self) {
        if self.handle.status().leader == 0 || self.handle.reader().backup().running().is_none() {
            return;
        }
        let asked = (Instant::now(), self.handle.unix_s());
        if let Ok(Ok(())) = tokio::time::timeout(CONFIRMATION_TIMEOUT, self.handle.read_barrier()).await {
            *self.confirmed.lock() = Some(asked);
        }
    }

    /// See [`quorate_backup::upload::TickInput::stale_since_s`].
    fn stale_since_s(&self) -> Option<i64> {
        match *self.confirmed.lock() {
            _ if self.handle.status().is_up_to_date => None,
            Some((at, _)) if at.elapsed() < CONFIRMATION_TIMEOUT => None,
            confirmed => Some(confirmed.map_or(0, |(_, unix_s)| unix_s)),
        }
    }

    /// Ends this member's part without a last upload, which would make its timeline look alive beside its successor's.
    pub fn abandon(&self) {
        self.stop_signal.send(StopReason::Superseded);
    }

    /// Uploads what this member has applied. The server calls this after it has disconnected its clients.
    pub async fn finish(self: &Arc<Self>) {
        self.stop_signal.send(if self.handle.status().sole_voter {
            StopReason::ClusterStops
        } else {
            StopReason::MemberStops
        });
        self.ensure_upload_thread();
        let running = self.slot.lock().running.clone();
        match tokio::time::timeout(LAST_UPLOAD_TIMEOUT, running.lock_owned()).await {
            // The lock stays held, so that no further upload thread starts.
            Ok(uploading) => std::mem::forget(uploading),
            Err(_) => tracing::warn!("the last upload of the backup takes too long; it goes on at the next start"),
        }
    }
}

/// Returns the first log entry that the backup still needs, and the most bytes of log that may be retained for it.
pub fn log_to_retain(view: &BackupView, hold_bytes: u64, free_bytes: u64) -> (u64, u64) {
    match view.running() {
        Some((_, mark)) => (mark.index + 1, hold_bytes.min(free_bytes / 2)),
        None => (u64::MAX, 0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::quoratepb::{BackupMark, BackupSeries, BackupState};

    #[test]
    fn the_log_after_the_mark_is_retained_within_the_flag_and_half_of_the_free_space() {
        let view = |series_id| {
            let series = Some(BackupSeries { series_id, ..BackupSeries::default() });
            let mark = Some(BackupMark { index: 40, ..BackupMark::default() });
            BackupView { state: BackupState { series, mark, ..BackupState::default() }, ..BackupView::default() }
        };
        assert_eq!(log_to_retain(&view(1), 1_000, 5_000), (41, 1_000));
        assert_eq!(log_to_retain(&view(1), 1_000, 600), (41, 300));
        assert_eq!(log_to_retain(&view(0), 1_000, 5_000), (u64::MAX, 0));
    }

    #[test]
    fn the_location_hash_changes_with_the_directory_and_with_the_urls() {
        let hash = |directory: &str, url: &str| location_hash(Path::new(directory), &[&[url.to_owned()]]);
        assert_ne!(hash("/absent/a", "http://a:2380"), hash("/absent/b", "http://a:2380"));
        assert_ne!(hash("/absent/a", "http://a:2380"), hash("/absent/a", "http://b:2380"));
        assert_eq!(hash("/", "http://a:2380"), hash("/.", "http://a:2380"));
    }
}
