//! Drives the member's watch on its backup destination for the claims and notices of recoveries, and logs what it finds.

use super::Backup;
use quorate_backup::names;
use quorate_backup_storage::{Objects, Purpose};
use quorate_datadir::disk::free_bytes;
use quorate_recovery_rules::notice::{self, LOOK_INTERVAL_MS, Lookout, Trouble};
use quorate_recovery_rules::standing::{Certainty, Verdict};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::task::spawn_blocking;

fn warning(trouble: &Trouble) -> String {
    match trouble {
        Trouble::Deaf(_) => "this member cannot hear or answer a recovery through the backup destination".to_owned(),
        Trouble::Owed(_) => {
            "the cluster that this one has replaced is not fenced through the backup, because the notice cannot be written there".to_owned()
        }
        Trouble::Withdrawn(timeline) => format!(
            "split brain: the cluster that this one has replaced has answered that it still serves. Stop one of the two, and then \
             delete {} in the backup destination",
            names::notice(*timeline)
        ),
    }
}

impl Backup {
    fn timeline(&self) -> u64 {
        self.handle.reader().cluster().timeline().id
    }

    /// Returns the watch for a series at this URL.
    pub(super) fn lookout_at(&self, url: &str) -> Lookout {
        let mut owed = self.handle.reader().cluster().succession().notices;
        owed.retain(|notice| notice.url == url);
        Lookout::new(owed, self.is_starting.swap(false, Relaxed))
    }

    /// Looks, if it is time, and returns whether this member may go on.
    pub(super) fn look_out(&self, lookout: &mut Lookout, now_ms: u64, storage: &Objects) -> bool {
        let timeline = self.timeline();
        let verdict = lookout.look(now_ms, timeline, self.handle.status().leader != 0, storage);
        self.note_trouble(lookout.trouble());

        let message = match verdict {
            Verdict::Serve => return true,
            Verdict::Refuse => {
                "a recovery of this cluster was started elsewhere, and was told that this cluster serves. A copy for staging needs \
                 `quorate recover --drill`. If this site was given up, stop its members now"
            }
            Verdict::Wait => {
                "a recovery has replaced this cluster without being able to ask it. This member waits, and starts again if a member \
                 that still serves withdraws the notice"
            }
            Verdict::Fence => "the backup destination says that a recovery has replaced this cluster",
        };
        tracing::warn!(object = names::notice(timeline), "{message}");

        if verdict >= Verdict::Wait {
            self.waits_for_notice.store(verdict == Verdict::Wait, Relaxed);
            self.abandon();
            self.peers.config().removal.post_verdict(verdict);
        }
        verdict < Verdict::Wait
    }

    pub(super) fn note_trouble(&self, trouble: Option<&Trouble>) {
        let warning = trouble.map(warning);
        if std::mem::replace(&mut *self.trouble.lock(), warning.clone()) == warning {
            return;
        }
        match (trouble, warning) {
            (Some(Trouble::Deaf(error) | Trouble::Owed(error)), Some(warning)) => tracing::warn!(%error, "{warning}"),
            (_, Some(warning)) => tracing::error!("{warning}"),
            (_, None) => {}
        }
    }

    /// Returns what keeps this member from its part in a recovery, for `ctl health`. Any user may read these lines.
    pub fn recovery_warnings(&self) -> Vec<String> {
        let mut warnings = Vec::from_iter(self.trouble.lock().clone());
        if !self.handle.status().is_replica {
            return warnings;
        }

        if free_bytes(&self.directories.data).is_some_and(|free| free < self.handle.reader().stats().disk_bytes) {
            warnings.push(
                "this replica has no room for the second copy of its data that `quorate recover` builds".to_owned(),
            );
        }
        if !self.settings.can_rejoin {
            warnings.push(
                "this replica could not join a recovered cluster, because it lacks --initial-cluster-state=auto"
                    .to_owned(),
            );
        }
        warnings
    }

    /// Returns when the unconfirmed notice for which this member waits was withdrawn or confirmed. Without one, it never returns.
    pub async fn await_new_notice(&self) {
        let url = self.handle.reader().backup().running().map(|(series, _)| series.url.clone());
        let Some(url) = url.filter(|_| self.waits_for_notice.load(Relaxed)) else {
            return std::future::pending().await;
        };

        loop {
            tokio::time::sleep(Duration::from_millis(LOOK_INTERVAL_MS)).await;
            let (url, timeline) = (url.clone(), self.timeline());
            let read = spawn_blocking(move || notice::read(&Objects::new(&url, Purpose::Upload), timeline)).await;
            if matches!(read, Ok(Ok(certainty)) if certainty != Some(Certainty::Unconfirmed)) {
                return;
            }
        }
    }

    /// Withdraws a notice that was left in a destination while this cluster did not look there. The cluster is about to start
    /// its backup there, so it serves.
    pub(super) async fn withdraw_notice(&self, url: &str) -> Result<(), String> {
        let (destination, timeline) = (url.to_owned(), self.timeline());
        let withdrawn =
            spawn_blocking(move || notice::withdraw(&Objects::new(&destination, Purpose::Upload), timeline)).await;
        if withdrawn.map_err(|error| error.to_string())?.map_err(|error| error.to_string())? {
            tracing::warn!(
                url,
                "another cluster was recovered from this one's backup while that was stopped. This one goes on: if that was no \
                 drill, stop it now"
            );
        }
        Ok(())
    }
}
