//! The upload thread. It uploads while this member is the uploader, and otherwise monitors the member that is.

use super::BackupService;
use super::background::BackgroundJobs;
use super::series_rules::may_find_nothing;
use parking_lot::{Condvar, Mutex};
use quorate_backup::upload::{SeriesWorker, StopReason, TickInput, TickOutput};
use quorate_backup_storage::{DestinationClient, Purpose};
use quorate_consensus::wal::LogReader;
use quorate_datadir::reading_disk::ReadingDisk;
use quorate_member::is_level_settled;
use quorate_proto::quoratepb::{BackupMark, BackupSeries};
use rand::rngs::StdRng;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;

/// The interval between two ticks of the worker.
const TICK_INTERVAL: Duration = Duration::from_millis(250);

/// Tells the upload thread that the member stops, and why. The first reason counts.
#[derive(Default)]
pub(super) struct StopSignal {
    reason: Mutex<Option<StopReason>>,
    sent: Condvar,
}

impl StopSignal {
    pub(super) fn send(&self, reason: StopReason) {
        self.reason.lock().get_or_insert(reason);
        self.sent.notify_all();
    }

    /// Waits for at most `pause`. Returns why the member stops, if it does.
    fn wait(&self, pause: Duration) -> Option<StopReason> {
        let mut reason = self.reason.lock();
        self.sent.wait_while_for(&mut reason, |reason| reason.is_none(), pause);
        *reason
    }
}

/// The place of the one thread that uploads a series. A thread may hang on a dead mount for good, so the next series gets a new slot,
/// and does not wait for it.
#[derive(Default)]
pub(super) struct Slot {
    pub(super) series_id: u64,
    /// The thread holds this lock while it runs.
    pub(super) running: Arc<tokio::sync::Mutex<()>>,
}

/// Uploads a backup series until it ends, or the member stops.
pub(super) fn run(backup: &Arc<BackupService>, runtime: &Handle, series: BackupSeries) {
    run_series(backup, runtime, series);
    backup.record_watch_problem(None);
}

fn run_series(backup: &Arc<BackupService>, runtime: &Handle, series: BackupSeries) {
    let (begun, url, reader) = (Instant::now(), series.url.clone(), backup.handle.reader());
    let (root, name) = backup.directories.wal_parts();
    let log = LogReader::new(Arc::new(ReadingDisk::new(root)), &name);
    let mut worker = SeriesWorker::new(backup.member.clone(), series, log, rand::make_rng::<StdRng>());
    let (new, existing) =
        (DestinationClient::new(&url, Purpose::Upload), DestinationClient::existing(&url, Purpose::Upload));
    let (mut jobs, mut last_mark, mut pause) = (BackgroundJobs::default(), None, Duration::ZERO);
    let (mut watcher, mut has_had_leader) = (backup.fence_watcher_for(&url), false);

    loop {
        let stopping = backup.stop_signal.wait(std::mem::replace(&mut pause, TICK_INTERVAL));
        if stopping.is_none() && last_mark.as_ref().is_some_and(|mark: &BackupMark| mark.member == backup.member.id) {
            runtime.block_on(backup.confirm_up_to_date());
        }
        let view = reader.backup();
        let mark = view.state.mark.clone().unwrap_or_default();
        let storage = if may_find_nothing(worker.series(), &mark) { &new } else { &existing };
        let input = tick_input(backup, &mark, begun);
        let reason = stopping.or((!worker.is_series_running(&view)).then_some(StopReason::SeriesEnded));

        // This comes before any upload, which would make a replaced timeline look alive.
        if reason.is_none() && !backup.poll_fence_watcher(&mut watcher, input.now_ms, storage) {
            return;
        }

        // A quarantined store must not be uploaded as the cluster's data, so another member takes over. The same holds for a
        // displaced member, because the log is read by its path, where another log may lie.
        match (reason, reader.health().is_quarantined() || backup.handle.is_displaced()) {
            (Some(_), true) | (Some(StopReason::Superseded), _) => return,
            (None, true) => continue,
            (Some(reason), false) => {
                let final_reason = if worker.is_series_running(&view) { reason } else { StopReason::SeriesEnded };
                if let Err(error) = worker.finish(final_reason, input, &view, storage) {
                    tracing::warn!(error = error.to_string(), "cannot upload the last changes to the backup");
                }
                return;
            }
            (None, false) => {}
        }

        // Nothing can be uploaded before there is a leader and a timeline id, and a cloned disk must leave its original's destination alone.
        has_had_leader |= backup.handle.status().leader != 0 && is_level_settled(reader);
        if !has_had_leader {
            continue;
        }

        log_change(backup.member.id, last_mark.as_ref(), &mark);
        last_mark = Some(mark);
        let TickOutput { proposal, is_behind } = worker.tick(input, &view, storage);
        if let Some(operation) = proposal {
            // If the proposal is lost, a later tick repeats it.
            let handle = backup.handle.clone();
            runtime.spawn(async move { handle.propose(None, operation).await });
        }
        jobs.poll(backup, runtime, &mut worker, input);
        if is_behind {
            pause = Duration::ZERO;
        }
    }
}

fn tick_input(backup: &BackupService, mark: &BackupMark, begun: Instant) -> TickInput {
    let (own_id, leader, members) =
        (backup.member.id, backup.handle.status().leader, backup.handle.reader().cluster().members());
    let (replicas, members): (Vec<_>, Vec<_>) = members.into_iter().partition(|member| member.is_replica);
    let is_there = members.iter().any(|member| member.id == mark.member);
    TickInput {
        now_ms: u64::try_from(begun.elapsed().as_millis()).unwrap_or(u64::MAX),
        unix_s: backup.handle.unix_s(),
        stale_since_s: backup.stale_since_s(),
        rank: takeover_rank(members.iter().map(|member| member.id), own_id, leader),
        is_alone: members.len() == 1,
        is_replica: replicas.iter().any(|replica| replica.id == own_id),
        is_uploader_gone: mark.member != own_id && (!is_there || backup.peers.active_since(mark.member).is_none()),
    }
}

/// Returns how many of the members `ids` take over the upload before `own_id` does.
fn takeover_rank(ids: impl Iterator<Item = u64>, own_id: u64, leader: u64) -> u64 {
    let rank_key = |id: u64| (id == leader, id);
    ids.filter(|&id| rank_key(id) < rank_key(own_id)).count() as u64
}

/// Logs how a mark differs from the one before.
fn log_change(own_id: u64, before: Option<&BackupMark>, mark: &BackupMark) {
    let member = format!("{:x}", mark.member);
    if before.is_none_or(|before| before.member != mark.member) && mark.member == own_id {
        tracing::info!(index = mark.index, "this member uploads the backup from here on");
    }
    if before.is_none_or(|before| !before.has_foreign_writer) && mark.has_foreign_writer {
        tracing::error!(
            "this cluster uploads nothing, because its data is an old copy or another cluster writes to the backup; see \
             `quorate ctl backup status`"
        );
    }
    if before.is_some_and(|before| before.lost_unix_s != mark.lost_unix_s) {
        tracing::warn!("parts of the backup are missing or damaged; `quorate backup list` shows what can be restored");
    }
    match (before.is_none_or(|before| before.problem.is_empty()), mark.problem.is_empty()) {
        (true, false) => tracing::warn!(
            member,
            error = mark.problem.as_str(),
            "cannot upload the backup; trying again, and keeping the log until then"
        ),
        (false, true) => tracing::info!(member, index = mark.index, "the backup is uploaded again"),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn followers_take_over_by_id_and_the_leader_last() {
        let ranks = |leader| [1, 2, 3].map(|own_id| takeover_rank(1..=3, own_id, leader));
        assert_eq!([ranks(0), ranks(1), ranks(2)], [[0, 1, 2], [2, 0, 1], [0, 2, 1]]);
    }

    /// Otherwise a superseded member would make a last upload when its process stops.
    #[test]
    fn the_first_reason_to_stop_counts() {
        let signal = StopSignal::default();
        signal.send(StopReason::Superseded);
        signal.send(StopReason::MemberStops);
        assert_eq!(signal.wait(Duration::ZERO), Some(StopReason::Superseded));
    }
}
