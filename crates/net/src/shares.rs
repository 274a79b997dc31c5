//! Fair sharing of a bounded resource, so that one connection cannot starve the others.
//!
//! [`may_hold`] defines the rule: a connection may hold at most as much as it leaves free. [`Shares`] applies the rule
//! for code that already holds a lock. [`crate::load`] applies it with atomic counters to the memory of connections.

/// One sixteenth of each bound is reserved for [`Priority::Vital`].
const KEPT_PART: usize = 16;

/// The connection number for work that a member does on its own. Such work may use the whole bound, because its sources
/// limit it already.
pub const NO_CONNECTION: u32 = 0;

/// The priority of a request when a bound is nearly exhausted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Priority {
    /// A client's reads and writes.
    Ordinary,
    /// Requests for administration, leases and membership. They may also use the reserved part of each bound.
    Vital,
}

/// Returns whether a connection may hold `own` of a bound, if all connections together then hold `taken`. A connection
/// may hold at most as much as remains free. So a single connection can take half of the bound, and two greedy
/// connections converge to a third each.
pub fn may_hold(own: usize, taken: usize, bound: usize, priority: Priority) -> bool {
    let open = match priority {
        Priority::Ordinary => bound - bound / KEPT_PART,
        Priority::Vital => bound,
    };
    own <= open.saturating_sub(taken)
}

/// Tracks how much of one bound each connection holds.
#[derive(Debug)]
pub struct Shares {
    bound: usize,
    taken: usize,
    /// The amount that each connection holds, indexed by connection number. The vector stays short, because the numbers
    /// of closed connections are reused.
    own: Vec<usize>,
}

impl Shares {
    pub fn new(bound: usize) -> Self {
        Self { bound, taken: 0, own: Vec::new() }
    }

    /// Takes `amount` for the connection. Returns false, and takes nothing, if that would exceed the connection's
    /// share.
    pub fn take(&mut self, connection: u32, amount: usize, priority: Priority) -> bool {
        let at = connection as usize;
        if at >= self.own.len() {
            self.own.resize(at + 1, 0);
        }

        let own = self.own[at] + amount;
        let taken = self.taken + amount;
        let may = match connection {
            NO_CONNECTION => taken <= self.bound,
            _ => may_hold(own, taken, self.bound, priority),
        };
        if may {
            self.own[at] = own;
            self.taken = taken;
        }
        may
    }

    /// Releases an amount that the connection has taken.
    pub fn give_back(&mut self, connection: u32, amount: usize) {
        self.own[connection as usize] -= amount;
        self.taken -= amount;
    }

    /// Returns the total that all connections hold.
    #[cfg(any(test, feature = "testing"))]
    pub fn taken(&self) -> usize {
        self.taken
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOUND: usize = 16_000;
    const OPEN: usize = 15_000;

    #[test]
    fn one_connection_leaves_half_and_the_last_part() {
        let mut shares = Shares::new(BOUND);
        let greedy = (0..BOUND).take_while(|_| shares.take(1, 1, Priority::Ordinary)).count();
        assert_eq!(greedy, OPEN / 2);
        assert!(shares.take(2, OPEN / 4, Priority::Ordinary) && !shares.take(2, 1, Priority::Ordinary));
        assert!(shares.take(3, (BOUND - shares.taken()) / 2, Priority::Vital), "more than others get");
        assert!(
            shares.take(NO_CONNECTION, BOUND - shares.taken(), Priority::Ordinary),
            "a member's own work has no share"
        );
        assert!(
            !shares.take(NO_CONNECTION, 1, Priority::Vital) && !shares.take(7, 1, Priority::Vital),
            "the bound holds"
        );
        for (connection, held) in shares.own.clone().into_iter().enumerate() {
            shares.give_back(connection as u32, held);
        }
        assert_eq!(shares.taken(), 0);
    }

    /// The connections keep releasing and taking amounts again, as they do when their commands finish.
    #[test]
    fn greedy_connections_come_to_equal_shares() {
        const GREEDY: u32 = 9;
        let mut shares = Shares::new(BOUND);
        for round in 0..BOUND {
            for connection in 1..=GREEDY {
                while shares.take(connection, 1, Priority::Ordinary) {}
            }
            // The oldest commands finish first, and most of them belong to the connection that holds the most.
            let ended = (1..=GREEDY).max_by_key(|&connection| shares.own[connection as usize]).expect("some");
            shares.give_back(ended, 1 + round % 7);
        }

        let fair = OPEN / (GREEDY as usize + 1);
        for held in &shares.own[1..] {
            assert!((fair * 9 / 10..=fair * 11 / 10).contains(held), "{held} of {fair}");
        }
        assert!(shares.take(100, fair / 4, Priority::Ordinary), "whoever comes finds room");
    }
}
