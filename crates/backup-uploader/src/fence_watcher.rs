//! Drives the [`FenceWatcher`], which polls the backup destination for the claims and notices of recoveries, and logs its
//! results.

use super::BackupService;
use super::error::DestinationError;
use quorate_backup::names;
use quorate_backup_storage::{DestinationClient, Purpose};
use quorate_datadir::disk::free_bytes;
use quorate_recovery_rules::fence_notice::{self, FenceWatcher, POLL_INTERVAL_MS, WatchProblem};
use quorate_recovery_rules::fencing::{Certainty, FencingDecision};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::task::spawn_blocking;

fn warning(problem: &WatchProblem) -> String {
    match problem {
        WatchProblem::CannotAnswer(_) => "this member cannot hear or answer a recovery through the backup destination".to_owned(),
        WatchProblem::CannotDeliver(_) => {
            "the cluster that this one has replaced is not fenced through the backup, because the notice cannot be written there".to_owned()
        }
        WatchProblem::Withdrawn(timeline) => format!(
            "split brain: the cluster that this one has replaced has answered that it still serves. Stop one of the two, and then \
             delete {} in the backup destination",
            names::notice(*timeline)
        ),
    }
}

impl BackupService {
    fn timeline(&self) -> u64 {
        self.handle.reader().cluster().timeline().id
    }

    /// Returns the fence watcher for a series at this URL.
    pub(super) fn fence_watcher_for(&self, url: &str) -> FenceWatcher {
        let mut pending = self.handle.reader().cluster().succession().notices;
        pending.retain(|notice| notice.url == url);
        FenceWatcher::new(pending, self.is_starting.swap(false, Relaxed))
    }

    /// Polls the destination if a poll is due, and returns whether this member may keep serving.
    pub(super) fn poll_fence_watcher(
        &self,
        watcher: &mut FenceWatcher,
        now_ms: u64,
        storage: &DestinationClient,
    ) -> bool {
        let timeline = self.timeline();
        let decision = watcher.poll(now_ms, timeline, self.handle.status().leader != 0, storage);
        self.record_watch_problem(watcher.problem());

        let message = match decision {
            FencingDecision::Serve => return true,
            FencingDecision::RejectRecovery => {
                "a recovery of this cluster was started elsewhere, and was told that this cluster serves. A copy for staging needs \
                 `quorate recover --drill`. If this site was given up, stop its members now"
            }
            FencingDecision::Wait => {
                "a recovery has replaced this cluster without being able to ask it. This member waits, and starts again if a member \
                 that still serves withdraws the notice"
            }
            FencingDecision::Fence => "the backup destination says that a recovery has replaced this cluster",
        };
        tracing::warn!(object = names::notice(timeline), "{message}");

        if decision >= FencingDecision::Wait {
            self.waits_for_notice.store(decision == FencingDecision::Wait, Relaxed);
            self.abandon();
            self.peers.config().removal.record_fencing_decision(decision);
        }
        decision < FencingDecision::Wait
    }

    pub(super) fn record_watch_problem(&self, problem: Option<&WatchProblem>) {
        let warning = problem.map(warning);
        if std::mem::replace(&mut *self.watch_warning.lock(), warning.clone()) == warning {
            return;
        }
        match (problem, warning) {
            (Some(WatchProblem::CannotAnswer(error) | WatchProblem::CannotDeliver(error)), Some(warning)) => {
                tracing::warn!(%error, "{warning}")
            }
            (_, Some(warning)) => tracing::error!("{warning}"),
            (_, None) => {}
        }
    }

    /// Returns what keeps this member from its part in a recovery, for `ctl health`. Any user may read these lines.
    pub fn recovery_warnings(&self) -> Vec<String> {
        let mut warnings = Vec::from_iter(self.watch_warning.lock().clone());
        if !self.handle.status().is_replica {
            return warnings;
        }

        if free_bytes(&self.directories.data).is_some_and(|free| free < self.handle.reader().stats().disk_bytes) {
            warnings.push(
                "this replica has no room for the second copy of its data that `quorate recover` builds".to_owned(),
            );
        }
        warnings
    }

    /// Returns when the unconfirmed notice for which this member waits was withdrawn or confirmed. Without one, it never returns.
    pub async fn await_notice_change(&self) {
        let url = self.handle.reader().backup().running().map(|(series, _)| series.url.clone());
        let Some(url) = url.filter(|_| self.waits_for_notice.load(Relaxed)) else {
            return std::future::pending().await;
        };

        loop {
            tokio::time::sleep(Duration::from_millis(POLL_INTERVAL_MS)).await;
            let (url, timeline) = (url.clone(), self.timeline());
            let read = spawn_blocking(move || {
                fence_notice::read(&DestinationClient::existing(&url, Purpose::Upload), timeline)
            })
            .await;
            if matches!(read, Ok(Ok(certainty)) if certainty != Some(Certainty::Unconfirmed)) {
                return;
            }
        }
    }

    /// Withdraws a notice that was left in a destination while this cluster did not poll it. The cluster is about to start its
    /// backup there, so it evidently serves.
    pub(super) async fn withdraw_notice(&self, url: &str) -> Result<(), DestinationError> {
        let (destination, timeline) = (url.to_owned(), self.timeline());
        let withdrawn = spawn_blocking(move || {
            fence_notice::withdraw(&DestinationClient::new(&destination, Purpose::Upload), timeline)
        })
        .await;
        if withdrawn?.map_err(DestinationError::Storage)? {
            tracing::warn!(
                url,
                "another cluster was recovered from this one's backup while that was stopped. This one goes on: if that was no \
                 drill, stop it now"
            );
        }
        Ok(())
    }
}
