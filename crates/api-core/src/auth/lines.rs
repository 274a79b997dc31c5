//! Fair queuing of password checks: round-robin among users, and among the connections of one user.
//!
//! All unknown user names count as one user. When the queue is full, it refuses the newest check of the user with the most
//! checks, so an overload affects only its source.

use quorate_net::fair::{CALL_WORK, FairQueue};
use std::collections::BTreeMap;

/// Whose turn something is.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Asker {
    /// The user; `None`: nobody has this name.
    pub user: Option<Box<str>>,
    /// The number of the connection that asks.
    pub connection: u32,
}

/// One line for each connection of each user.
#[derive(Debug)]
pub(crate) struct Lines<T> {
    /// One turn for each item that waits.
    turns: FairQueue<Option<Box<str>>, ()>,
    users: BTreeMap<Option<Box<str>>, FairQueue<u32, T>>,
    waiting_max: usize,
}

impl<T> Lines<T> {
    pub(crate) fn new(waiting_max: usize) -> Self {
        Self { turns: FairQueue::default(), users: BTreeMap::new(), waiting_max }
    }

    /// Queues an item. If too many wait then, returns the one that is refused, which may be this one.
    pub(crate) fn push(&mut self, asker: Asker, item: T) -> Option<T> {
        self.turns.push(&asker.user, CALL_WORK, ());
        self.users.entry(asker.user).or_default().push(&asker.connection, CALL_WORK, item);
        if self.turns.len() <= self.waiting_max {
            return None;
        }
        let (user, ()) = self.turns.shed()?;
        self.take(user, FairQueue::shed)
    }

    /// Takes the item whose turn it is.
    pub(crate) fn pop(&mut self) -> Option<T> {
        let (user, ()) = self.turns.pop()?;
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

    fn asker(user: &str, connection: u32) -> Asker {
        Asker { user: (!user.is_empty()).then(|| user.into()), connection }
    }

    fn all<T>(lines: &mut Lines<T>) -> Vec<T> {
        std::iter::from_fn(|| lines.pop()).collect()
    }

    #[test]
    fn users_and_their_connections_take_turns() {
        let mut lines = Lines::new(100);
        for (user, connection, item) in [
            ("", 1, "nobody 1"),
            ("", 1, "nobody 2"),
            ("", 1, "nobody 3"),
            ("a", 1, "a by 1"),
            ("a", 1, "a by 1 again"),
            ("a", 2, "a by 2"),
            ("b", 2, "b"),
        ] {
            assert_eq!(lines.push(asker(user, connection), item), None);
        }
        let order = ["nobody 1", "a by 1", "b", "nobody 2", "a by 2", "nobody 3", "a by 1 again"];
        assert_eq!(all(&mut lines), order);
        assert!(lines.users.is_empty() && lines.turns.is_empty());
    }

    #[test]
    fn a_crowd_refuses_itself() {
        let mut lines = Lines::new(3);
        for number in 0..3 {
            assert_eq!(lines.push(asker("a", 1), number), None);
        }
        assert_eq!(lines.push(asker("a", 1), 3), Some(3));
        assert_eq!(lines.push(asker("b", 2), 4), Some(2));
        assert_eq!(lines.push(asker("a", 2), 5), Some(1));
        assert_eq!(all(&mut lines), [0, 4, 5]);
        assert!(lines.users.is_empty() && lines.turns.is_empty());
    }
}
