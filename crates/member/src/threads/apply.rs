//! The apply thread drives the apply loop (`quorate_consensus::apply`) and sends callers their outcomes. Between entries it
//! checkpoints and compacts the store.
//!
//! Callers get their replies only after the whole entry is applied, so a client that then reads from this member sees
//! its own write.
//!
//! A checkpoint starts after `CHECKPOINT_BYTES` of changes, after `--snapshot-count` entries, or when background work
//! needs a checkpoint to continue.
//!
//! A separate thread (`checkpoints`) writes the checkpoint while the apply thread continues. If `UNSAVED_BYTES_MAX` of
//! new changes accumulate before the checkpoint is written, the apply thread waits for it. This bounds how much of the
//! log a restart has to replay.
//!
//! The thread does not wait for a busy disk, because it serves the snapshots that rescue a removed data directory. It postpones
//! its background work instead.

use crate::call_error::CallError;
use crate::mailbox::Mailbox;
use crate::membership::log_changes;
use crate::peer::Transport;
use crate::shutdown::{die, or_die};
use crate::tasks::queue::{Receiver, RecvError, Sender};
use crate::tasks::snapshots::SnapshotSlots;
use crate::tasks::{ApplyTask, Defragmented, StoreWork};
use crate::threads::checkpoints::Checkpoints;
use crate::threads::forecast::Forecast;
use crate::threads::pacer::Pacer;
use crate::waiting::Waiting;
use quorate_consensus::api::{Input, Payload, SnapshotPoint};
use quorate_consensus::apply::{ApplyLoop, Step};
use quorate_go_compat::duration_text;
use quorate_net::version::major_minor;
use quorate_proto::etcdserverpb::Member;
use quorate_store::apply::outcome::{LeaseChange, Outcome, Reply};
use quorate_store::error::{DiskError, advice};
use quorate_store::storage::disk::{Disk, wait_while_busy};
use quorate_store::storage::revlog::{Compressed, Compression, LowDiskSpace};
use quorate_telemetry::metrics::Metrics;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use tokio::sync::oneshot;

/// A checkpoint starts after this many bytes of changes, or more if it is large itself.
const CHECKPOINT_BYTES: u64 = 32 << 20;
/// If this many bytes change while a checkpoint is being written, the apply thread waits for the checkpoint.
const UNSAVED_BYTES_MAX: u64 = 8 * CHECKPOINT_BYTES;
/// While compactions pile up, their work gets this many times the duration of each task, so writers slow down to its pace.
const CATCH_UP_FACTOR: u32 = 3;
/// The longest time for which that catch-up delays the next task.
const CATCH_UP_MAX: Duration = Duration::from_millis(100);
/// Lower limit for `--snapshot-count`, the number of entries after which a checkpoint starts. etcd's tests set the flag
/// to 1. Without this limit, every entry would then cost a useless fsync.
const CHECKPOINT_ENTRIES_MIN: u64 = 1_000;
/// Idle time after which the apply thread checks whether the store has background work, such as compaction.
const IDLE_DELAY: Duration = Duration::from_millis(20);
/// Pause between two portions of memory that are returned to the operating system after a compaction.
///
/// In a virtual machine, returning all the memory at once would delay every call. The guest kernel reports freed memory
/// to the host, and blocks for about a millisecond per megabyte while it does so.
const MEMORY_RELEASE_INTERVAL: Duration = Duration::from_millis(100);
/// After a compaction, memory is returned to the operating system in portions of at least this size.
const MEMORY_RELEASE_BYTES_MIN: usize = 512 << 10;
/// Sets how fast memory is returned to the operating system after a compaction. Each portion is the memory still to be
/// returned divided by this number, but at least `MEMORY_RELEASE_BYTES_MIN`.
const MEMORY_RELEASE_DIVISOR: usize = 1_800;
/// Batch size for replies. Once this many are ready, the apply thread sends them before it applies more entries.
const REPLIES_MAX: usize = 512;

/// The state of the apply thread.
pub(crate) struct ApplyThread {
    pub apply_loop: ApplyLoop<StoreWork>,
    pub disk: Arc<dyn Disk>,
    pub tasks: Receiver<ApplyTask>,
    pub mailbox: Arc<Mailbox>,
    pub waiting: Arc<Waiting>,
    pub snapshots: Arc<SnapshotSlots>,
    pub peers: Transport,
    pub metrics: Arc<Metrics>,
    /// `--snapshot-count`.
    pub snapshot_count: u64,
    /// `--warning-apply-duration`.
    pub slow_apply: Duration,
    /// Handle to the thread that writes checkpoints.
    pub checkpoints: Checkpoints,
    /// The queue of the thread that compresses segments.
    pub compressions: Sender<Compression>,
    /// `--quorate-compression`.
    pub compresses: bool,
    /// Entries applied since the last checkpoint.
    pub entries_since_checkpoint: u64,
    /// Whether the next checkpoint starts without waiting for more entries.
    pub is_checkpoint_wanted: bool,
    /// Measurements of the running compaction. `None` if no compaction runs, or if this process did not apply the
    /// command that started it.
    pub compaction: Option<CompactionRun>,
    /// Predicts which history will soon be compacted, and so is not worth compressing.
    pub forecast: Forecast,
    /// Callers that wait for a defragmentation to finish.
    pub defragmenting: Vec<oneshot::Sender<Defragmented>>,
    /// Whether the last check found the disk too full to rewrite the store's files after a compaction. This flag keeps
    /// the warning about a full disk from being logged at every check.
    pub is_disk_full: bool,
    /// Paces the steps of the store's background work, such as compaction.
    pub pacer: Pacer,
    /// Earliest time at which `release_memory` may return more memory to the operating system.
    pub next_memory_release: Instant,
}

/// Measurements of one compaction, from its command until it finishes.
pub(crate) struct CompactionRun {
    started: Instant,
    /// The store's count of compacted versions when this compaction started.
    versions_before: u64,
}

/// Whether the store has background work left, such as compaction.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Maintenance {
    Idle,
    Unknown,
    Pending,
}

impl ApplyThread {
    /// Runs until a [`StoreWork::Stop`] task arrives, or all senders are dropped.
    pub(crate) fn run(mut self) {
        self.apply_loop.begin();
        self.report_events();

        let mut maintenance = Maintenance::Unknown;
        loop {
            self.release_memory();
            if self.forecast.expire(Instant::now()) {
                self.begin_compression();
            }

            // Wait for a task. If none arrives in time, do a step of background work, such as compaction, instead.
            let task = match (self.apply_loop.next_postponed(), self.wakes_at(maintenance)) {
                (Some(task), _) => Ok(task),
                (None, None) => self.tasks.recv(),
                (None, Some(wakes_at)) => self.tasks.recv_until(wakes_at),
            };
            let step = match task {
                Ok(task) => self.apply_loop.admit(task),
                Err(RecvError::Disconnected) => break,
                Err(RecvError::Empty) => {
                    let is_pausing = maintenance == Maintenance::Pending && Instant::now() < self.pacer.next();
                    if maintenance != Maintenance::Idle && !is_pausing {
                        maintenance = self.maintain();
                    }
                    continue;
                }
            };
            self.report_events();

            let began_behind = self.apply_loop.store.is_behind().then(Instant::now);
            match step {
                None => {}
                Some(Step::Apply) => self.apply(),
                Some(Step::BuildSnapshot) => self.build_snapshot(),
                Some(Step::Install(point)) => self.install(point),
                Some(Step::Custom(StoreWork::Stop)) => break,
                Some(Step::Custom(StoreWork::CheckpointWritten)) => {
                    if let Some(written) = self.checkpoints.take_written() {
                        self.end_checkpoint(written);
                    }
                }
                Some(Step::Custom(StoreWork::Compressed(compressed))) => self.end_compression(*compressed),
                Some(Step::Custom(StoreWork::PointInTime(answer))) => {
                    // The caller may have stopped waiting.
                    let _ = answer.send(self.apply_loop.store.point_in_time());
                }
                Some(Step::Custom(StoreWork::Defragment(answer))) => {
                    self.apply_loop.store.defragment();
                    self.is_checkpoint_wanted |= self.apply_loop.store.may_erase_v2_values();
                    self.defragmenting.retain(|waiting| !waiting.is_closed());
                    self.defragmenting.push(answer);
                }
                Some(Step::Custom(StoreWork::Receive(answer))) => {
                    // The connection that brings the snapshot may have closed.
                    let _ = answer.send(self.apply_loop.store.receive());
                }
            }

            // The task may have created background work, such as compaction. If a step of that work is overdue, run it
            // even though more tasks may be waiting. Otherwise a steady load would starve the background work.
            if maintenance == Maintenance::Idle {
                maintenance = Maintenance::Unknown;
            }
            let now = Instant::now();
            self.pacer.served(now);
            if self.pacer.is_overdue(now) {
                maintenance = self.maintain();
            }
            if let Some(began) = began_behind {
                let until = now + ((now - began) * CATCH_UP_FACTOR).min(CATCH_UP_MAX);
                while maintenance != Maintenance::Idle && !self.disk.is_busy() && Instant::now() < until {
                    maintenance = self.maintain();
                }
            }
        }

        self.await_checkpoint();
        // A quarantined store holds data that cannot be trusted, so it gets no final checkpoint. The next start detects
        // the damage again, from the CORRUPT alarm or from a failed checksum.
        if !self.apply_loop.is_quarantined() {
            self.disk.wait_until_in_place();
            or_die(wait_while_busy(|| self.apply_loop.store.close()), "cannot write the last checkpoint");
        }
    }

    /// Returns whether the store may begin background work that changes its files.
    fn may_change_files(&self) -> bool {
        self.apply_loop.can_modify_store() && !self.disk.is_displaced()
    }

    /// Returns the thread's next wake-up time for background work, or `None` if it can sleep until the next task.
    fn wakes_at(&self, maintenance: Maintenance) -> Option<Instant> {
        let maintenance_at = match maintenance {
            Maintenance::Idle => None,
            Maintenance::Unknown => Some(Instant::now() + IDLE_DELAY),
            Maintenance::Pending => Some(self.pacer.next()),
        };
        let release_at = (self.apply_loop.store.garbage_bytes() > 0).then_some(self.next_memory_release);
        maintenance_at.into_iter().chain(release_at).chain(self.forecast.ends_at()).min()
    }

    /// Frees one portion of the memory that compacted versions still occupy, so that the operating system gets it back.
    /// Does nothing if the previous portion was freed less than `MEMORY_RELEASE_INTERVAL` ago.
    fn release_memory(&mut self) {
        let spent_bytes = self.apply_loop.store.garbage_bytes();
        if spent_bytes == 0 {
            return;
        }
        let now = Instant::now();
        if now >= self.next_memory_release {
            self.apply_loop.store.free_garbage(MEMORY_RELEASE_BYTES_MIN.max(spent_bytes / MEMORY_RELEASE_DIVISOR));
            self.next_memory_release = now + MEMORY_RELEASE_INTERVAL;
        }
    }

    /// Runs one step of the store's background work, such as compaction, and returns whether more work is left.
    fn maintain(&mut self) -> Maintenance {
        if self.disk.is_busy() {
            return Maintenance::Unknown;
        }
        if !self.apply_loop.can_modify_store() {
            return Maintenance::Idle;
        }
        self.delete_unused_snapshot();

        let started = Instant::now();
        let maintenance = match self.apply_loop.store.maintain(self.pacer.step_bytes()) {
            Ok(true) => Maintenance::Pending,
            Ok(false) => Maintenance::Idle,
            Err(error @ DiskError::Corrupt { .. }) if self.apply_loop.has_other_members() => {
                self.apply_loop.handle_corruption(error.to_string());
                self.report_events();
                Maintenance::Idle
            }
            Err(error) => die("cannot compact the store's history", &error),
        };

        match maintenance {
            Maintenance::Pending => self.pacer.stepped(started, Instant::now()),
            Maintenance::Idle | Maintenance::Unknown => self.pacer.idled(started),
        }
        if self.compaction.is_some() {
            self.metrics.counts.compaction_pause_milliseconds.observe(milliseconds(started.elapsed()));
            self.report_compacted();
        }

        if !self.apply_loop.store.is_defragmenting() {
            self.report_defragmented(Defragmented::Complete);
        }
        if maintenance == Maintenance::Idle && self.apply_loop.store.retired_bytes() == 0 {
            self.report_unfreed();
        }

        let store = &self.apply_loop.store;
        let is_due =
            if maintenance == Maintenance::Idle { store.awaits_checkpoint() } else { store.has_files_to_release() };
        if (is_due || self.is_checkpoint_wanted) && !self.checkpoints.is_under_way() && self.may_change_files() {
            self.checkpoint();
        }
        self.begin_compression();
        maintenance
    }

    /// Deletes what a failed transfer or a discarded snapshot has left. It takes space, and may hold values that are being erased.
    fn delete_unused_snapshot(&self) {
        if let Some(_exclusive) = self.snapshots.begin_clean_up()
            && let Err(error) = self.apply_loop.store.delete_received()
        {
            tracing::warn!(%error, "cannot delete a snapshot that was not installed; it stays until the next start");
        }
    }

    /// Reports why dead space remains although no work is left: the disk is too full, or files are damaged. Callers that wait
    /// for a defragmentation keep waiting if the lack of space is only temporary.
    fn report_unfreed(&mut self) {
        let is_disk_full = match self.apply_loop.store.low_disk_space() {
            Some(LowDiskSpace::Temporary) => return,
            shortage => shortage == Some(LowDiskSpace::Persistent),
        };
        if is_disk_full && !self.is_disk_full {
            tracing::warn!(
                "the disk is too full to free the space of compacted data; free 32 MiB on it by other means"
            );
        }
        self.is_disk_full = is_disk_full;
        self.report_defragmented(if is_disk_full {
            Defragmented::OutOfSpace
        } else {
            Defragmented::BlockedByCorruption
        });
    }

    fn report_defragmented(&mut self, result: Defragmented) {
        // The old checkpoint may hold values that are being erased.
        if self.is_checkpoint_wanted || self.checkpoints.is_under_way() {
            return;
        }
        for answer in self.defragmenting.drain(..) {
            // The caller may have stopped waiting.
            let _ = answer.send(result);
        }
    }

    /// Sends the next segment to the compress thread, if that thread is idle and a segment is ready for compression.
    fn begin_compression(&mut self) {
        // The store spares nothing on a nearly full disk. Otherwise a compaction, which writes plain files, could fill it.
        let spared = if self.compresses { self.forecast.revisions() } else { Some(0..i64::MAX) };
        if self.may_change_files()
            && !self.disk.is_busy()
            && let Some(task) = self.apply_loop.store.begin_compression(spared)
        {
            assert!(self.compressions.force_send(task).is_ok(), "the compress thread outlives the apply thread");
        }
    }

    fn end_compression(&mut self, compressed: Compressed) {
        if let Err(error) = self.apply_loop.store.end_compression(compressed) {
            tracing::warn!(%error, "cannot compress a segment; it stays as it is until the next start");
        }
        self.begin_compression();
    }

    /// If the running compaction has finished, logs it and records its metrics.
    fn report_compacted(&mut self) {
        let reader = self.apply_loop.store.reader();
        let revision = reader.pruned_revision();
        if revision < reader.compact_revision() {
            return;
        }
        let Some(run) = self.compaction.take() else { return };

        let took = run.started.elapsed();
        self.metrics.counts.compaction_milliseconds.observe(milliseconds(took));
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        self.metrics.counts.compaction_last_seconds.set(i64::try_from(now.as_secs()).unwrap_or(i64::MAX));

        let stats = reader.stats();
        tracing::info!(
            "compact-revision" = revision,
            took = duration_text(took),
            "number-of-keys-compacted" = stats.versions_compacted - run.versions_before,
            "current-db-size-bytes" = stats.disk_bytes,
            "current-db-size-in-use-bytes" = stats.live_bytes,
            "finished scheduled compaction"
        );
    }

    /// Applies the queued entries until none is left or the store cannot continue, for example because an entry needs a
    /// corrupt record. Then starts a checkpoint if one is due.
    fn apply(&mut self) {
        let mut leases: Vec<LeaseChange> = Vec::new();
        let mut replies: Vec<(u64, Result<Reply, CallError>)> = Vec::new();
        while let Some(entry) = self.apply_loop.next_entry() {
            let index = entry.index;
            let changes_members = matches!(entry.payload, Payload::Members { .. });
            let before = changes_members.then(|| self.apply_loop.store.reader().cluster().members());
            let started = Instant::now();
            let applied = self.apply_loop.apply(entry, &|id| self.waiting.is_local(id));
            if let Err(error @ DiskError::Corrupt { .. }) = &applied {
                die(&format!("an entry of the log needs a corrupt record; {}", advice(1)), error);
            }
            let Some(mut outcome) = or_die(applied, "cannot apply an entry: this member stops") else { break };
            self.entries_since_checkpoint += 1;

            let took = self.measure(index, &outcome, started);
            self.waiting.followed().applied(outcome.replies.iter().map(|(id, _)| *id), took);
            if let Some(last_id) = outcome.replies.iter().map(|(id, _)| *id).max() {
                self.waiting.command_times().applied(last_id, started, started + took);
            }

            leases.append(&mut outcome.leases);
            replies.extend(outcome.replies.into_iter().map(|(id, reply)| (id, reply.map_err(CallError::Store))));
            if let Some(level) = outcome.feature_level {
                tracing::info!(
                    "feature-level" = level.0,
                    "raised the cluster's feature level: older releases cannot take part"
                );
                // Write a checkpoint soon. From now on, an older release must refuse to open this data directory. It can
                // do so only if it finds the new feature level in a checkpoint.
                self.is_checkpoint_wanted = true;
            }
            if outcome.members_changed {
                self.refresh_peers(before.as_deref());
            }

            if replies.len() >= REPLIES_MAX {
                self.report_applied(std::mem::take(&mut leases), &mut replies);
            }
        }

        self.report_applied(leases, &mut replies);
        self.apply_loop.handle_problem();
        self.report_events();
        if !self.may_change_files() {
            return;
        }

        let entries_max = self.snapshot_count.max(CHECKPOINT_ENTRIES_MIN);
        let bytes = self.apply_loop.store.bytes_since_checkpoint();
        if bytes >= UNSAVED_BYTES_MAX {
            self.await_checkpoint();
        }
        let is_due = (self.entries_since_checkpoint >= entries_max || bytes >= CHECKPOINT_BYTES)
            && self.apply_loop.store.is_checkpoint_worthwhile();
        if (self.is_checkpoint_wanted || is_due) && !self.checkpoints.is_under_way() {
            self.checkpoint();
        }
    }

    /// Reports the applied entries to the node, and then replies to the callers. The order matters: if a client is
    /// granted a lease and renews it at once, the node must already know that lease.
    fn report_applied(&mut self, leases: Vec<LeaseChange>, replies: &mut Vec<(u64, Result<Reply, CallError>)>) {
        self.report_events();
        if let Some(index) = self.apply_loop.take_applied_index() {
            self.mailbox.post_quietly(Input::Applied { index, leases });
        }
        if !replies.is_empty() {
            self.waiting.complete_commands(replies.drain(..));
        }
    }

    /// Records the metrics of an applied entry, and logs a warning if it was slow. Returns how long the entry took.
    fn measure(&mut self, index: u64, outcome: &Outcome, started: Instant) -> Duration {
        let took = started.elapsed();
        let operations = &outcome.operations;
        self.metrics.applied(operations, took);
        for lease in &outcome.leases {
            if let LeaseChange::Granted { ttl_s, .. } = lease {
                self.metrics.counts.lease_ttl_seconds.observe(*ttl_s as f64);
            }
        }

        if operations.compactions() > 0 {
            let reader = self.apply_loop.store.reader();
            self.forecast.compacted(started, reader.compact_revision(), reader.revision());
            self.compaction
                .get_or_insert_with(|| CompactionRun { started, versions_before: reader.stats().versions_compacted });
        }

        if took > self.slow_apply {
            self.metrics.counts.slow_applies.increment();
            let kinds =
                operations.occurring().map(|(_, name, succeeded, failed)| format!("{name}:{}", succeeded + failed));
            tracing::warn!(
                took = duration_text(took),
                "expected-duration" = duration_text(self.slow_apply),
                prefix = "",
                request = format!("entry {index} <{}>", kinds.collect::<Vec<_>>().join(" ")),
                response = "",
                "apply request took too long"
            );
        }
        took
    }

    /// Updates the peer connections to match the member table. If the previous table is given in `before`, also logs
    /// the differences.
    ///
    /// If this member was removed from the cluster, it does not stop at once, because the others may still need it for
    /// a quorum. It waits for a peer to confirm the removal (see `peer`). That confirmation proves that the peer has
    /// applied the removal too.
    fn refresh_peers(&self, before: Option<&[Member]>) {
        let reader = self.apply_loop.store.reader();
        let members = reader.cluster().members();
        let config = self.peers.config();
        if let Some(before) = before {
            log_changes(config.cluster_id, config.member_id, before, &members);
        }
        self.peers.refresh(&members, |id| reader.cluster().is_removed(id));

        let cluster_version = reader.cluster().version();
        if !cluster_version.is_empty() {
            self.metrics.cluster_versions.record(&major_minor(&cluster_version));
        }
    }

    fn checkpoint(&mut self) {
        self.checkpoints.begin(or_die(self.apply_loop.store.begin_checkpoint(), "cannot write a checkpoint"));
        (self.entries_since_checkpoint, self.is_checkpoint_wanted) = (0, false);
    }

    fn end_checkpoint(&mut self, written: Result<u64, DiskError>) {
        let index = or_die(self.apply_loop.store.end_checkpoint(written), "cannot write a checkpoint");
        tracing::info!("snapshot-index" = index, "saved snapshot to disk");
        self.mailbox.post(Input::Checkpointed { index });
    }

    fn await_checkpoint(&mut self) {
        if let Some(written) = self.checkpoints.wait() {
            self.end_checkpoint(written);
        }
    }

    fn build_snapshot(&mut self) {
        let built = self.apply_loop.store.snapshot();
        let checkpoint = &built.checkpoint;
        let point = SnapshotPoint {
            index: checkpoint.applied_index,
            term: checkpoint.applied_term,
            conf_state: checkpoint.conf_state.clone().unwrap_or_default(),
        };
        self.snapshots.keep_built(built);
        self.mailbox.post(Input::SnapshotBuilt(Some(point)));
    }

    fn install(&mut self, point: SnapshotPoint) {
        let received =
            self.snapshots.take_arrived(point.index).expect("a snapshot is installed only after it arrived whole");
        self.await_checkpoint();

        let before = self.apply_loop.store.position().applied_index;
        tracing::info!(
            "current-applied-index" = before,
            "incoming-leader-snapshot-index" = point.index,
            "incoming-leader-snapshot-term" = point.term,
            "applying snapshot"
        );
        self.metrics.counts.snapshots_installing.set(1);
        or_die(wait_while_busy(|| self.apply_loop.store.install(received)), "cannot install the snapshot that arrived");
        self.metrics.counts.snapshots_installing.set(0);

        if !self.defragmenting.is_empty() {
            // The new files have their sender's dead records.
            self.apply_loop.store.defragment();
        }
        self.compaction = None;
        self.entries_since_checkpoint = 0;
        self.refresh_peers(None);
        tracing::info!(
            "current-applied-index" = before,
            "incoming-leader-snapshot-index" = point.index,
            "incoming-leader-snapshot-term" = point.term,
            "applied snapshot"
        );

        self.apply_loop.installed(point);
        self.report_events();
        self.apply();
    }
}

fn milliseconds(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1_000.0
}
