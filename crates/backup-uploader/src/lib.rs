//! The member's part in the cluster's continuous backup.
//!
//! This crate holds the settings, retains the log until it is uploaded, and runs the upload thread. `quorate-backup`
//! decides what is uploaded, and by which member. No client waits for the backup, even if the backup destination fails.

mod copy;
mod lookout;
mod series;
mod trial;
mod upload;

pub use series::{Refusal, start, stop};

use quorate_backup::ship::{End, Member};
use quorate_datadir::layout::DataDirectories;
use quorate_member::LogHold;
use quorate_member::MemberHandle;
use quorate_member::peer::Transport;
use quorate_net::beat;
use quorate_net::thread::spawn_low_priority;
use quorate_proto::quoratepb::BackupManifest;
use quorate_server_config::BackupSettings;
use quorate_store::meta::backup::BackupView;
use ring::digest::{Context, SHA256};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::sync::{Mutex, Notify};
use upload::Bell;

/// How often the state of the backup is looked at.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a member that stops waits for its last upload.
const LAST_UPLOAD_WAIT: Duration = Duration::from_secs(5);

/// How long a quorum may take to confirm that this member is current, and for how long that counts as now.
const CONFIRMATION_WAIT: Duration = Duration::from_secs(1);

/// Whether a destination has a copy of a store whose manifest `is_own` accepts. A series without a manifest may be any cluster's.
pub fn holds_cluster(url: &str, is_own: impl Fn(&BackupManifest) -> bool) -> Result<bool, String> {
    let storage = quorate_backup_storage::open(url, quorate_backup_storage::Purpose::Upload)
        .map_err(|error| error.to_string())?;
    let runs = quorate_backup::catalog::survey(&storage).map_err(|error| error.to_string())?;
    Ok(runs.iter().any(|run| !run.bases.is_empty() && run.manifest.as_ref().is_none_or(&is_own)))
}

/// A hash of where a member runs.
pub fn home(data_dir: &Path, urls: &[&[String]]) -> u64 {
    let mut hash = Context::new(&SHA256);
    hash.update(data_dir.canonicalize().as_deref().unwrap_or(data_dir).as_os_str().as_encoded_bytes());
    urls.iter().for_each(|urls| hash.update(urls.join(",").as_bytes()));
    u64::from_le_bytes(*hash.finish().as_ref().first_chunk().expect("it has thirty-two bytes"))
}

/// A member's part.
pub struct Backup {
    handle: MemberHandle,
    peers: Transport,
    directories: DataDirectories,
    settings: BackupSettings,
    member: Member,
    /// Ends the wait for the next look.
    look_now: Notify,
    /// Held by the thread that uploads.
    uploading: Arc<Mutex<()>>,
    bell: Bell,
    /// When this member last had every change, by both clocks.
    confirmed: parking_lot::Mutex<Option<(Instant, i64)>>,
    /// Whether this process has neither looked at a destination yet, nor served without a backup.
    is_starting: AtomicBool,
    /// Whether an unconfirmed notice keeps this member from serving.
    waits_for_notice: AtomicBool,
    /// The warning about the last look at the destination.
    trouble: parking_lot::Mutex<Option<String>>,
}

impl Backup {
    pub fn new(
        handle: MemberHandle,
        peers: Transport,
        directories: DataDirectories,
        settings: BackupSettings,
        member: Member,
    ) -> Arc<Self> {
        let look_now = Notify::new();
        let (uploading, bell, confirmed) = (Arc::default(), Bell::default(), parking_lot::Mutex::default());
        Arc::new(Self {
            is_starting: AtomicBool::new(true),
            waits_for_notice: AtomicBool::new(false),
            trouble: parking_lot::Mutex::default(),
            handle,
            peers,
            directories,
            settings,
            member,
            look_now,
            uploading,
            bell,
            confirmed,
        })
    }

    /// Sees to the backup for as long as the member runs.
    pub async fn run(self: Arc<Self>, log: LogHold, free_bytes: fn(&Path) -> u64) {
        tokio::spawn(series::follow_settings(self.clone()));
        let (mut held, mut tried) = ((0, 0), 0);
        loop {
            let view = self.handle.reader().backup();
            let wanted = wanted_log(&view, self.settings.hold_bytes, free_bytes(&self.directories.wal_directory()));
            // What is free changes all the time: only less of it matters at once.
            if wanted.0 != held.0 || wanted.1 < held.1 {
                held = wanted;
                log.set(wanted.0, wanted.1);
            }

            if let Some(trial) = view.state.trial.filter(|trial| trial.id != tried) {
                tried = trial.id;
                tokio::spawn(trial::take_part(self.clone(), trial));
            }
            self.keep_uploading();

            tokio::select! {
                () = beat::next(LOOK_INTERVAL) => {}
                () = self.look_now.notified() => {}
            }
        }
    }

    /// Starts the thread if a backup runs. It ends by itself when there is none any more.
    fn keep_uploading(self: &Arc<Self>) {
        // Until the store has applied an entry of the leader's term, the series may still lie in the log that is being replayed.
        let status = self.handle.status();
        let is_replaying = status.leader == 0 || self.handle.reader().applied_term() < status.term;
        if self.handle.reader().backup().running().is_none() {
            self.is_starting.fetch_and(is_replaying, Relaxed);
            return;
        }

        let Ok(uploading) = self.uploading.clone().try_lock_owned() else { return };
        let (backup, runtime) = (self.clone(), Handle::current());
        let work = move || {
            upload::run(&backup, &runtime);
            drop(uploading);
        };
        if let Err(error) = spawn_low_priority("backup", work) {
            tracing::warn!(error = error.to_string(), "cannot start the thread for the backup");
        }
    }

    /// Has the thread take up a new series at once.
    pub fn wake(&self) {
        self.look_now.notify_one();
    }

    /// Has a quorum confirm that this member has every change so far, if a backup runs.
    pub async fn confirm(&self) {
        if self.handle.status().leader == 0 || self.handle.reader().backup().running().is_none() {
            return;
        }
        let asked = (Instant::now(), self.handle.unix_s());
        if let Ok(Ok(())) = tokio::time::timeout(CONFIRMATION_WAIT, self.handle.read_barrier()).await {
            *self.confirmed.lock() = Some(asked);
        }
    }

    /// See [`quorate_backup::ship::Now::stale_since_s`].
    fn stale_since_s(&self) -> Option<i64> {
        match *self.confirmed.lock() {
            _ if self.handle.status().is_newest => None,
            Some((at, _)) if at.elapsed() < CONFIRMATION_WAIT => None,
            confirmed => Some(confirmed.map_or(0, |(_, unix_s)| unix_s)),
        }
    }

    /// Ends this member's part without a last upload, which would make its timeline look alive beside its successor's.
    pub fn abandon(&self) {
        self.bell.ring(End::Superseded);
    }

    /// Uploads what this member has applied. It is called when the member has parted from its clients.
    pub async fn finish(self: &Arc<Self>) {
        self.bell.ring(if self.handle.status().sole_voter { End::Cluster } else { End::Member });
        self.keep_uploading();
        match tokio::time::timeout(LAST_UPLOAD_WAIT, self.uploading.clone().lock_owned()).await {
            // No further thread begins.
            Ok(uploading) => std::mem::forget(uploading),
            Err(_) => tracing::warn!("the last upload of the backup takes too long; it goes on at the next start"),
        }
    }
}

/// From which entry on the log is wanted, and how many bytes of it may be held beside what the member itself needs.
pub fn wanted_log(view: &BackupView, hold_bytes: u64, free_bytes: u64) -> (u64, u64) {
    match view.running() {
        Some((_, mark)) => (mark.index + 1, hold_bytes.min(free_bytes / 2)),
        None => (u64::MAX, 0),
    }
}
