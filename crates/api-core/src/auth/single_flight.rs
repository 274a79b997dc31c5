//! Merges concurrent checks of the same password, so that many logins of one user cost one bcrypt computation.
//!
//! A check is identified by a keyed digest of the password and the hash, and this module sees neither. Each waiting caller
//! gets the outcome of a check of the same password against the same hash.

use parking_lot::Mutex;
use quorate_net::memory::{Priority, may_hold};
use std::collections::HashMap;
use std::sync::Arc;
use tokio::sync::oneshot;

/// Maximum number of callers that wait for a check that another caller has started. One check may have half of them.
const JOINED_MAX: usize = 131_072;

/// A keyed digest of a user name, a password and a hash.
pub(crate) type CheckKey = [u8; 32];

#[derive(Debug, Default)]
struct Table {
    waiting: HashMap<CheckKey, Vec<oneshot::Sender<bool>>>,
    joined_count: usize,
}

/// The password checks that are queued or running.
#[derive(Clone, Debug, Default)]
pub(crate) struct InFlightChecks {
    table: Arc<Mutex<Table>>,
}

/// The result of [`InFlightChecks::join`].
pub(crate) enum JoinResult {
    /// No such check is in flight, so the caller must run it.
    Started(Check),
    /// The same check is in flight, and the caller will receive its result.
    Joined,
    /// Too many callers are waiting.
    Full,
}

/// A check that its owner must run. If it is dropped without a result, the channels of all waiting callers are closed.
pub(crate) struct Check {
    checks: InFlightChecks,
    /// `None` after the check has completed. From then on, the same key may belong to a later check.
    check_key: Option<CheckKey>,
}

impl InFlightChecks {
    /// Registers `sender` to receive the result of the check with this key.
    pub(crate) fn join(&self, check_key: CheckKey, sender: oneshot::Sender<bool>) -> JoinResult {
        let table = &mut *self.table.lock();
        if let Some(waiting) = table.waiting.get_mut(&check_key) {
            if !may_hold(waiting.len(), table.joined_count + 1, JOINED_MAX, Priority::Ordinary) {
                return JoinResult::Full;
            }
            table.joined_count += 1;
            waiting.push(sender);
            return JoinResult::Joined;
        }
        table.waiting.insert(check_key, vec![sender]);
        JoinResult::Started(Check { checks: self.clone(), check_key: Some(check_key) })
    }

    fn take(&self, check_key: &CheckKey) -> Vec<oneshot::Sender<bool>> {
        let mut table = self.table.lock();
        let waiting = table.waiting.remove(check_key).unwrap_or_default();
        table.joined_count -= waiting.len().saturating_sub(1);
        waiting
    }
}

impl Check {
    /// Returns whether any caller still waits for the result.
    pub(crate) fn has_waiters(&self) -> bool {
        let table = self.checks.table.lock();
        let waiting = self.check_key.and_then(|check_key| table.waiting.get(&check_key));
        waiting.is_some_and(|waiting| waiting.iter().any(|sender| !sender.is_closed()))
    }

    /// Sends the result to all waiting callers.
    pub(crate) fn complete(&mut self, matches: bool) {
        for sender in self.end() {
            // The caller may have been cancelled.
            let _ = sender.send(matches);
        }
    }

    fn end(&mut self) -> Vec<oneshot::Sender<bool>> {
        self.check_key.take().map(|check_key| self.checks.take(&check_key)).unwrap_or_default()
    }
}

impl Drop for Check {
    fn drop(&mut self) {
        self.end();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn callers_with_the_same_key_share_one_check() {
        let checks = InFlightChecks::default();
        let (first, mut first_result) = oneshot::channel();
        let (second, mut second_result) = oneshot::channel();
        let (other, mut other_result) = oneshot::channel();
        let JoinResult::Started(mut check) = checks.join([1; 32], first) else { panic!("the first leads") };
        assert!(matches!(checks.join([1; 32], second), JoinResult::Joined));
        let JoinResult::Started(unlike) = checks.join([2; 32], other) else { panic!("another question") };
        assert!(check.has_waiters());
        check.complete(true);
        assert_eq!((first_result.try_recv(), second_result.try_recv()), (Ok(true), Ok(true)));
        drop(unlike);
        assert!(other_result.try_recv().is_err());
        let table = checks.table.lock();
        assert!(table.waiting.is_empty() && table.joined_count == 0);
    }

    /// Logins with the same name and password share one check. If a finished check removed the later one under the same key,
    /// all logins that wait for that one would be refused.
    #[test]
    fn dropping_a_completed_check_does_not_remove_a_later_one() {
        let checks = InFlightChecks::default();
        let (first, _first_result) = oneshot::channel();
        let (second, mut second_result) = oneshot::channel();
        let JoinResult::Started(mut check) = checks.join([1; 32], first) else { panic!("the first leads") };
        check.complete(true);
        let JoinResult::Started(mut later) = checks.join([1; 32], second) else { panic!("nothing is under way") };
        drop(check);
        later.complete(false);
        assert_eq!(second_result.try_recv(), Ok(false));
    }

    #[test]
    fn cancelled_callers_do_not_count_as_waiters() {
        let checks = InFlightChecks::default();
        let (first, receiver) = oneshot::channel();
        let JoinResult::Started(check) = checks.join([1; 32], first) else { panic!("the first leads") };
        drop(receiver);
        assert!(!check.has_waiters());
        let (second, _receiver) = oneshot::channel();
        assert!(matches!(checks.join([1; 32], second), JoinResult::Joined));
        assert!(check.has_waiters(), "the follower still waits");
    }

    /// The callers that wait for one check leave capacity for the callers of other checks.
    #[test]
    fn joined_callers_are_bounded() {
        let checks = InFlightChecks::default();
        let mut receivers = Vec::new();
        let mut join = |check_key: u8| {
            let (sender, receiver) = oneshot::channel();
            let joined = checks.join([check_key; 32], sender);
            if !matches!(joined, JoinResult::Full) {
                receivers.push(receiver);
            }
            joined
        };
        let (JoinResult::Started(mut check), JoinResult::Started(other)) = (join(1), join(2)) else {
            panic!("the first leads")
        };
        let joined_count = std::iter::from_fn(|| matches!(join(1), JoinResult::Joined).then_some(())).count();
        assert!((JOINED_MAX / 3..=JOINED_MAX / 2).contains(&joined_count), "{joined_count}");
        assert!((0..1_000).all(|_| matches!(join(2), JoinResult::Joined)));
        check.complete(false);
        drop(other);
        assert_eq!(
            receivers.iter_mut().map(|receiver| receiver.try_recv()).filter(|result| *result == Ok(false)).count(),
            joined_count + 1
        );
        assert_eq!(checks.table.lock().joined_count, 0);
    }
}
