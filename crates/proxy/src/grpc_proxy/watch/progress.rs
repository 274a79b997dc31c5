//! Answers a client's progress request for all watchers of its stream.
//!
//! After a progress notification for all watchers, a client resumes each of them at that revision. So no watcher may lack an
//! older event, and none may have received a newer one. Behind a proxy the watchers are served by different members, and a busy
//! stream may never have such a revision. In that case each watcher gets a notification under its own id.

use quorate_proto::etcdserverpb::ResponseHeader;
use std::collections::BTreeSet;

/// The watch id of a progress notification for all watchers of a stream.
pub(super) const ALL_WATCHERS: i64 = -1;

/// A report that a watcher has received all events up to the header's revision.
#[derive(Clone, Copy, Debug)]
pub(super) struct Progress {
    pub(super) id: i64,
    pub(super) header: ResponseHeader,
    /// The watcher has received no event after this revision.
    pub(super) delivered: i64,
}

/// A progress request that is not fully answered.
#[derive(Default)]
pub(super) struct PendingProgress {
    missing: BTreeSet<i64>,
    reports: Vec<Progress>,
    is_split: bool,
}

impl PendingProgress {
    pub(super) fn new(watchers: impl IntoIterator<Item = i64>) -> Self {
        Self { missing: watchers.into_iter().collect(), ..Self::default() }
    }

    /// Records one watcher's progress, and returns the notifications that are due.
    pub(super) fn record(&mut self, progress: Progress) -> Vec<Progress> {
        if self.missing.remove(&progress.id) {
            self.reports.push(progress);
        }
        self.take_due()
    }

    /// Stops waiting for a watcher that has ended, and returns the notifications that are due after its last response.
    pub(super) fn forget(&mut self, id: i64) -> Vec<Progress> {
        if !self.missing.remove(&id) {
            self.reports.retain(|report| report.id != id);
        }
        self.take_due()
    }

    fn take_due(&mut self) -> Vec<Progress> {
        if !self.is_split && !self.missing.is_empty() {
            return Vec::new();
        }

        let reports = std::mem::take(&mut self.reports);
        let lowest = reports.iter().copied().min_by_key(|progress| progress.header.revision);
        match lowest.filter(|lowest| reports.iter().all(|other| other.delivered <= lowest.header.revision)) {
            Some(lowest) if !self.is_split => vec![Progress { id: ALL_WATCHERS, ..lowest }],
            _ => reports,
        }
    }

    /// Returns the notifications that must precede another response for the watcher `id`, which may be a new watcher.
    pub(super) fn before_response(&mut self, id: i64) -> Vec<Progress> {
        if self.missing.contains(&id) {
            return Vec::new();
        }
        self.is_split = true;
        std::mem::take(&mut self.reports)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids_and_revisions(notifications: Vec<Progress>) -> Vec<(i64, i64)> {
        notifications.into_iter().map(|notification| (notification.id, notification.header.revision)).collect()
    }

    fn record(pending: &mut PendingProgress, id: i64, delivered: i64, revision: i64) -> Vec<(i64, i64)> {
        ids_and_revisions(pending.record(Progress {
            id,
            delivered,
            header: ResponseHeader { revision, ..ResponseHeader::default() },
        }))
    }

    #[test]
    fn progress_is_that_of_the_slowest() {
        let mut pending = PendingProgress::new([1, 2]);
        assert_eq!(record(&mut pending, 3, 1, 1), [], "not asked");
        assert_eq!(record(&mut pending, 1, 7, 9), []);
        assert_eq!(record(&mut pending, 1, 7, 10), [], "said already");
        assert_eq!(ids_and_revisions(pending.before_response(2)), []);
        assert_eq!(record(&mut pending, 2, 5, 7), [(ALL_WATCHERS, 7)]);
        assert_eq!(record(&mut pending, 2, 5, 8), []);
    }

    #[test]
    fn progress_is_split_if_a_watcher_has_newer_events() {
        let mut pending = PendingProgress::new([1, 2]);
        assert_eq!(record(&mut pending, 1, 8, 9), []);
        assert_eq!(record(&mut pending, 2, 5, 7), [(1, 9), (2, 7)]);

        let mut pending = PendingProgress::new([1, 2]);
        assert_eq!(record(&mut pending, 1, 5, 9), []);
        assert_eq!(ids_and_revisions(pending.before_response(1)), [(1, 9)]);
        assert_eq!(record(&mut pending, 2, 5, 9), [(2, 9)]);
    }

    #[test]
    fn an_answer_does_not_cover_a_watcher_that_began_after_the_request() {
        let mut pending = PendingProgress::new([1]);
        assert_eq!(ids_and_revisions(pending.before_response(2)), []);
        assert_eq!(record(&mut pending, 1, 5, 9), [(1, 9)]);
    }
}
