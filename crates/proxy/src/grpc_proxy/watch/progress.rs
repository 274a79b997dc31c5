//! Answers a client that asks how far the watchers of its stream are.
//!
//! After an answer about all watchers, a client resumes each of them at that revision. So none may lack an older event,
//! and none may have had a newer one. Behind a proxy the watchers hear different members, and a busy stream may never
//! have such a revision. Then each watcher gets an answer under its own id.

use quorate_proto::etcdserverpb::ResponseHeader;
use std::collections::BTreeSet;

/// The id of an answer about all watchers of a stream.
pub(super) const ALL_WATCHERS: i64 = -1;

/// A watcher was given all events up to the header's revision.
#[derive(Clone, Copy, Debug)]
pub(super) struct Progress {
    pub(super) id: i64,
    pub(super) header: ResponseHeader,
    /// The watcher has had no event after this revision.
    pub(super) had: i64,
}

/// A request for progress that is not fully answered.
#[derive(Default)]
pub(super) struct Pending {
    missing: BTreeSet<i64>,
    heard: Vec<Progress>,
    is_split: bool,
}

impl Pending {
    pub(super) fn new(watchers: impl IntoIterator<Item = i64>) -> Self {
        Self { missing: watchers.into_iter().collect(), ..Self::default() }
    }

    /// Notes one watcher's progress, and returns the answers that are due.
    pub(super) fn hear(&mut self, progress: Progress) -> Vec<Progress> {
        if self.missing.remove(&progress.id) {
            self.heard.push(progress);
        }
        if !self.is_split && !self.missing.is_empty() {
            return Vec::new();
        }

        let heard = std::mem::take(&mut self.heard);
        let lowest = heard.iter().copied().min_by_key(|progress| progress.header.revision);
        match lowest.filter(|lowest| heard.iter().all(|other| other.had <= lowest.header.revision)) {
            Some(lowest) if !self.is_split => vec![Progress { id: ALL_WATCHERS, ..lowest }],
            _ => heard,
        }
    }

    /// Returns the answers that must precede another response for the watcher `id`, which may be a new one.
    pub(super) fn before_response(&mut self, id: i64) -> Vec<Progress> {
        if self.missing.contains(&id) {
            return Vec::new();
        }
        self.is_split = true;
        std::mem::take(&mut self.heard)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn told(answers: Vec<Progress>) -> Vec<(i64, i64)> {
        answers.into_iter().map(|answer| (answer.id, answer.header.revision)).collect()
    }

    fn hear(pending: &mut Pending, id: i64, had: i64, revision: i64) -> Vec<(i64, i64)> {
        told(pending.hear(Progress { id, had, header: ResponseHeader { revision, ..ResponseHeader::default() } }))
    }

    #[test]
    fn progress_is_that_of_the_slowest() {
        let mut pending = Pending::new([1, 2]);
        assert_eq!(hear(&mut pending, 3, 1, 1), [], "not asked");
        assert_eq!(hear(&mut pending, 1, 7, 9), []);
        assert_eq!(hear(&mut pending, 1, 7, 10), [], "said already");
        assert_eq!(told(pending.before_response(2)), []);
        assert_eq!(hear(&mut pending, 2, 5, 7), [(ALL_WATCHERS, 7)]);
        assert_eq!(hear(&mut pending, 2, 5, 8), []);
    }

    #[test]
    fn no_watcher_is_set_back() {
        let mut pending = Pending::new([1, 2]);
        assert_eq!(hear(&mut pending, 1, 8, 9), []);
        assert_eq!(hear(&mut pending, 2, 5, 7), [(1, 9), (2, 7)]);

        let mut pending = Pending::new([1, 2]);
        assert_eq!(hear(&mut pending, 1, 5, 9), []);
        assert_eq!(told(pending.before_response(1)), [(1, 9)]);
        assert_eq!(hear(&mut pending, 2, 5, 9), [(2, 9)]);
    }

    #[test]
    fn an_answer_does_not_cover_a_watcher_that_began_after_the_request() {
        let mut pending = Pending::new([1]);
        assert_eq!(told(pending.before_response(2)), []);
        assert_eq!(hear(&mut pending, 1, 5, 9), [(1, 9)]);
    }
}
