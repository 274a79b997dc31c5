//! Keeps a recent snapshot at `member/snap/db` in a cluster that came from etcd, whose backup jobs may copy that file.
//!
//! The file's modification time is the last time at which a quorum confirmed that this member had every write. A file
//! that will stay behind gives way to the text, so that a copy of it fails to restore.

use anyhow::{Context, anyhow, ensure};
use prost::Message;
use quorate_datadir::adopt;
use quorate_datadir::held::HeldDirectories;
use quorate_member::MemberHandle;
use quorate_net::{thread, ticker};
use quorate_proto::quoratepb::{Checkpoint, LeaseRecord};
use quorate_server_config::Config;
use quorate_store::meta::timeline::came_from_etcd;
use std::hash::{DefaultHasher, Hasher};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};
use tokio::sync::{Mutex, watch};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a refresh is this many times as long as the refresh.
const PAUSE_FACTOR: u32 = 100;
const PAUSE_MAX: Duration = Duration::from_secs(3_600);
/// A failure is logged once it has lasted this long, which an election does not.
const WARNING_AFTER: Duration = Duration::from_secs(10);
const WARNING_INTERVAL: Duration = Duration::from_secs(600);
/// How long a stopping member waits for its last refresh, and for the quorum within that time.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);
const STOP_CONFIRMATION_TIMEOUT: Duration = Duration::from_millis(50);

const FAILURE: &str = "cannot refresh member/snap/db; a job that copies it saves old data or none";
const ADVICE: &str =
    "back up with `etcdctl snapshot save`. If no job copies the file, set --quorate-snapshot-file=false";

/// The member's snapshot file.
pub(super) struct SnapshotFile {
    handle: MemberHandle,
    held: HeldDirectories,
    is_enabled: bool,
    /// Whether the directory shows that the cluster came from etcd. A recovery by an earlier release forgets that.
    has_traces_of_etcd: bool,
    /// Has the warning for `ctl health` while refreshes keep failing.
    warning: watch::Sender<Option<String>>,
    /// The lock is held during a refresh.
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The applied index up to which the file has all changes.
    applied_index: Option<u64>,
    fingerprint: Option<u64>,
    confirmed: Option<SystemTime>,
    /// How long the last refresh took, without its wait for the quorum.
    cost: Duration,
    /// Whether the last write failed. Unlike a missing quorum, that shows that the file is behind.
    has_failed: bool,
    /// Set by the last refresh. Its thread may outlive the lock, so no other refresh may follow.
    is_stopping: bool,
}

impl SnapshotFile {
    /// Removes the snapshot if the operator has turned it off.
    pub(super) fn new(config: &Config, handle: MemberHandle, held: HeldDirectories) -> Arc<Self> {
        let (directories, is_enabled) = (&config.directories, config.operations.keeps_snapshot_file);
        let removed = held
            .remove_temporary()
            .and_then(|()| held.unmark_snapshot_final())
            .and_then(|()| if is_enabled { Ok(()) } else { directories.remove_snapshot() });
        if let Err(error) = removed {
            tracing::warn!(%error, "cannot remove an old snapshot from the data directory");
        }

        let has_traces_of_etcd = directories.keeps_snapshot() || adopt::kept(directories).is_some();
        let warning = watch::Sender::new(None);
        Arc::new(Self { handle, held, is_enabled, has_traces_of_etcd, warning, state: Mutex::default() })
    }

    /// Returns a receiver of the warning for `ctl health`.
    pub(super) fn warning(&self) -> watch::Receiver<Option<String>> {
        self.warning.subscribe()
    }

    /// Refreshes the file from the moment at which the member is ready.
    pub(super) async fn run(self: Arc<Self>, mut readiness: watch::Receiver<bool>) {
        if !self.is_enabled || readiness.wait_for(|is_ready| *is_ready).await.is_err() {
            return;
        }

        // A member that joins learns the timeline only from a leader.
        while !self.is_wanted() {
            if self.handle.reader().cluster().timeline().id != 0 {
                return;
            }
            ticker::tick(CHECK_INTERVAL).await;
        }

        let (mut due, mut failing_since, mut log_due) = (Instant::now(), None, Instant::now());
        loop {
            self.release_if_full().await;
            if Instant::now() >= due {
                let mut state = self.state.lock().await;
                if state.is_stopping {
                    return;
                }
                let refreshed = self.refresh(&mut state, Duration::MAX).await;
                due = Instant::now() + state.cost.saturating_mul(PAUSE_FACTOR).min(PAUSE_MAX);
                match refreshed {
                    Ok(()) => {
                        failing_since = None;
                        self.warning.send_replace(None);
                    }
                    Err(error) if *failing_since.get_or_insert_with(Instant::now) + WARNING_AFTER <= due => {
                        if state.has_failed {
                            (state.applied_index, state.fingerprint) = (None, None);
                            self.release().await;
                        }
                        self.warning.send_replace(Some(format!("{FAILURE} ({error:#}): {ADVICE}")));
                        if Instant::now() >= log_due {
                            warn_of_age(&error);
                            log_due = Instant::now() + WARNING_INTERVAL;
                        }
                    }
                    Err(_) => {}
                }
            }
            ticker::tick(CHECK_INTERVAL).await;
        }
    }

    /// Adds the last changes at a stop, because the most careful jobs copy the file then. If that fails, it puts the text in the
    /// file's place.
    pub(super) async fn finish(&self) {
        let last_served = Some(self.handle.reader().applied_index());
        let last = async {
            let mut state = self.state.lock().await;
            state.is_stopping = true;
            if !self.is_wanted() {
                return Ok(());
            }
            if state.applied_index < last_served {
                // The other members may be stopping too, so a missing quorum alone is no failure.
                let refreshed = self.refresh(&mut state, STOP_CONFIRMATION_TIMEOUT).await;
                if state.applied_index < last_served {
                    return refreshed;
                }
            }

            // Without the mark, a restore reads the store instead.
            let held = self.held.clone();
            let _ = spawn_blocking(move || held.mark_snapshot_final()).await;
            Ok(())
        };
        if let Err(error) = timeout(STOP_TIMEOUT, last).await.unwrap_or_else(|_| Err(anyhow!("the stop has no time"))) {
            warn_of_age(&error);
            let _ = self.held.remove_temporary();
            // Beside a damaged store, the file may be the last sound copy.
            if is_sound(&self.handle) {
                self.release().await;
            }
        }
    }

    fn is_wanted(&self) -> bool {
        self.is_enabled && (self.has_traces_of_etcd || came_from_etcd(&self.handle.reader().cluster().timeline()))
    }

    async fn release(&self) {
        let held = self.held.clone();
        if let Ok(Err(error)) = spawn_blocking(move || held.release_snapshot()).await {
            tracing::error!(%error, "cannot remove the old snapshot in member/snap/db");
        }
    }

    fn is_current(&self, state: &State) -> bool {
        state.applied_index == Some(self.handle.reader().applied_index())
    }

    async fn release_if_full(&self) {
        let held = self.held.clone();
        if matches!(spawn_blocking(move || held.release_snapshot_if_full()).await, Ok(Ok(true))) {
            let mut state = self.state.lock().await;
            (state.applied_index, state.fingerprint) = (None, None);
            tracing::error!(advice = ADVICE, "removed the snapshot in member/snap/db, because the disk is nearly full");
        }
    }

    /// Writes the file if the data has changed. It fails unless the file is known to have all writes of the cluster afterwards.
    async fn refresh(&self, state: &mut State, confirmation_timeout: Duration) -> anyhow::Result<()> {
        (state.cost, state.has_failed) = (Duration::ZERO, false);
        ensure!(is_sound(&self.handle), "this member's data cannot be trusted, or its directory was changed");
        if self.is_current(state) && self.handle.status().leader != 0 {
            return Ok(());
        }

        let asked = SystemTime::now();
        let is_confirmed = timeout(confirmation_timeout, self.handle.confirm_up_to_date()).await.unwrap_or(false);
        state.confirmed = is_confirmed.then_some(asked).or(state.confirmed);

        // A member without a quorum still has all that its file has, so it may add its last changes under the earlier time.
        if let Some(modified) = state.confirmed.filter(|_| !self.is_current(state)) {
            let began = Instant::now();
            let written = self.write(state, modified).await;
            state.cost = began.elapsed();
            state.has_failed = written.is_err() && is_sound(&self.handle);
            written?;
        }
        ensure!(is_confirmed, "no quorum confirms that this member has every write");
        Ok(())
    }

    async fn write(&self, state: &mut State, modified: SystemTime) -> anyhow::Result<()> {
        let data = self.handle.point_in_time().await.ok().context("the store is busy")?;
        let applied_index = data.checkpoint().applied_index;

        let (handle, held, earlier) = (self.handle.clone(), self.held.clone(), state.fingerprint);
        let writing = thread::spawn_low_priority("snapshot-file", move || {
            let fingerprint = fingerprint(data.checkpoint());
            if earlier != Some(fingerprint) {
                held.write_snapshot(&data, modified, handle.reader().stats().file_bytes, || is_sound(&handle))?;
            }
            anyhow::Ok(fingerprint)
        })?;
        (state.fingerprint, state.applied_index) = (Some(writing.await??), Some(applied_index));
        Ok(())
    }
}

fn is_sound(handle: &MemberHandle) -> bool {
    let health = handle.reader().health();
    !handle.is_displaced() && !health.is_quarantined() && !health.has_corrupt_alarm(handle.identity().member_id)
}

fn warn_of_age(error: &anyhow::Error) {
    tracing::warn!(error = format!("{error:#}"), advice = ADVICE, "{FAILURE}");
}

/// Hashes what a restore takes from a snapshot. The applied index also grows in an idle cluster, with renewals and digest checks.
fn fingerprint(checkpoint: &Checkpoint) -> u64 {
    let granted = |lease: &LeaseRecord| LeaseRecord { id: lease.id, ttl_s: lease.ttl_s, ..LeaseRecord::default() };
    let mut leases: Vec<_> = checkpoint.leases.iter().map(granted).collect();
    leases.sort_unstable_by_key(|lease| lease.id);
    let restored = Checkpoint {
        revision: checkpoint.revision,
        compact_revision: checkpoint.compact_revision,
        leases,
        auth: checkpoint.auth.clone(),
        alarms: checkpoint.alarms.clone(),
        limits: checkpoint.limits.clone(),
        v2: checkpoint.v2.clone(),
        cluster_version: checkpoint.cluster_version.clone(),
        downgrade_target: checkpoint.downgrade_target.clone(),
        ..Checkpoint::default()
    };

    let mut hasher = DefaultHasher::new();
    hasher.write(&restored.encode_to_vec());
    hasher.finish()
}
