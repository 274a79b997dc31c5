//! Fair queuing of password checks: round-robin among users, and among the connections of one user.
//!
//! All unknown user names count as one user. When the queue is full, it refuses the newest check of the user with the most
//! checks, so an overload affects only its source.

use quorate_net::fair::{CALL_WORK, FairQueue};
use std::collections::BTreeMap;

/// The user and the connection for which an item is queued.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Requester {
    /// The user's name, or `None` if no such user exists.
    pub user: Option<Box<str>>,
    pub connection: u32,
}

/// A fair queue with two levels: users, and the connections of each user.
#[derive(Debug)]
pub(crate) struct PasswordQueue<T> {
    /// Decides which user is served next. It has one entry for each waiting item.
    user_order: FairQueue<Option<Box<str>>, ()>,
    users: BTreeMap<Option<Box<str>>, FairQueue<u32, T>>,
    waiting_max: usize,
}

impl<T> PasswordQueue<T> {
    pub(crate) fn new(waiting_max: usize) -> Self {
        Self { user_order: FairQueue::default(), users: BTreeMap::new(), waiting_max }
    }

    /// Queues an item. If the queue is then over its limit, returns the item that is refused, which may be the new one.
    pub(crate) fn push(&mut self, requester: Requester, item: T) -> Option<T> {
        self.user_order.push(&requester.user, CALL_WORK, ());
        self.users.entry(requester.user).or_default().push(&requester.connection, CALL_WORK, item);
        if self.user_order.len() <= self.waiting_max {
            return None;
        }
        let (user, ()) = self.user_order.shed()?;
        self.take(user, FairQueue::shed)
    }

    /// Removes and returns the next item.
    pub(crate) fn pop(&mut self) -> Option<T> {
        let (user, ()) = self.user_order.pop()?;
        self.take(user, FairQueue::pop)
    }

    fn take(
        &mut self,
        user: Option<Box<str>>,
        choose: impl FnOnce(&mut FairQueue<u32, T>) -> Option<(u32, T)>,
    ) -> Option<T> {
        let connections = self.users.get_mut(&user)?;
        let (_, item) = choose(connections)?;
        if connections.is_empty() {
            self.users.remove(&user);
        }
        Some(item)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn requester(user: &str, connection: u32) -> Requester {
        Requester { user: (!user.is_empty()).then(|| user.into()), connection }
    }

    fn all<T>(queue: &mut PasswordQueue<T>) -> Vec<T> {
        std::iter::from_fn(|| queue.pop()).collect()
    }

    #[test]
    fn users_and_their_connections_take_turns() {
        let mut queue = PasswordQueue::new(100);
        for (user, connection, item) in [
            ("", 1, "nobody 1"),
            ("", 1, "nobody 2"),
            ("", 1, "nobody 3"),
            ("a", 1, "a by 1"),
            ("a", 1, "a by 1 again"),
            ("a", 2, "a by 2"),
            ("b", 2, "b"),
        ] {
            assert_eq!(queue.push(requester(user, connection), item), None);
        }
        let order = ["nobody 1", "a by 1", "b", "nobody 2", "a by 2", "nobody 3", "a by 1 again"];
        assert_eq!(all(&mut queue), order);
        assert!(queue.users.is_empty() && queue.user_order.is_empty());
    }

    #[test]
    fn a_full_queue_sheds_the_user_with_the_most_items() {
        let mut queue = PasswordQueue::new(3);
        for number in 0..3 {
            assert_eq!(queue.push(requester("a", 1), number), None);
        }
        assert_eq!(queue.push(requester("a", 1), 3), Some(3));
        assert_eq!(queue.push(requester("b", 2), 4), Some(2));
        assert_eq!(queue.push(requester("a", 2), 5), Some(1));
        assert_eq!(all(&mut queue), [0, 4, 5]);
        assert!(queue.users.is_empty() && queue.user_order.is_empty());
    }
}
