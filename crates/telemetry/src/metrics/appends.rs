//! The figures of `/v2/stats/self`: since when the leader has led, and how much of the log is sent between members.

use super::Counter;
use std::time::{Duration, Instant, SystemTime};

/// Over how long rates are taken at the least.
const RATE_INTERVAL: Duration = Duration::from_secs(1);

/// Raft's messages that carry the log, in one direction.
#[derive(Debug, Default)]
pub struct Appends {
    /// How many.
    pub messages: Counter,
    /// Their bytes.
    pub bytes: Counter,
}

/// The same in a second.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Rate {
    /// How many.
    pub messages: f64,
    /// Their bytes.
    pub bytes: f64,
}

impl Appends {
    /// Counts one.
    pub fn count(&self, bytes: usize) {
        self.messages.increment();
        self.bytes.add(bytes as u64);
    }
}

/// The rate of one direction.
#[derive(Debug, Default)]
struct Pace {
    messages: u64,
    bytes: u64,
    rate: Rate,
}

impl Pace {
    fn take(&mut self, appends: &Appends, passed: Duration) {
        let (messages, bytes) = (appends.messages.get(), appends.bytes.get());
        let each_second = |now: u64, before: u64| (now - before) as f64 / passed.as_secs_f64();
        let rate = Rate { messages: each_second(messages, self.messages), bytes: each_second(bytes, self.bytes) };
        *self = Self { messages, bytes, rate };
    }
}

/// What is seen by looking from time to time.
#[derive(Debug)]
pub struct OwnView {
    /// When the member started.
    pub started: SystemTime,
    /// The last leader; 0: none yet.
    pub leader: u64,
    /// Since when it leads.
    pub leader_since: SystemTime,
    looked: Instant,
    sent: Pace,
    received: Pace,
}

impl Default for OwnView {
    fn default() -> Self {
        let started = SystemTime::now();
        let (sent, received) = Default::default();
        Self { started, leader: 0, leader_since: started, looked: Instant::now(), sent, received }
    }
}

impl OwnView {
    /// Looks again; `leader` is 0 while there is none.
    pub fn look(&mut self, leader: u64, sent: &Appends, received: &Appends) {
        if leader != 0 && leader != self.leader {
            (self.leader, self.leader_since) = (leader, SystemTime::now());
        }
        let passed = self.looked.elapsed();
        if passed >= RATE_INTERVAL {
            self.looked = Instant::now();
            self.sent.take(sent, passed);
            self.received.take(received, passed);
        }
    }

    /// Of what was sent, and what was received.
    pub fn rates(&self) -> [Rate; 2] {
        [self.sent.rate, self.received.rate]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_are_of_what_is_new() {
        let (mut pace, appends) = (Pace::default(), Appends::default());
        appends.count(100);
        appends.count(300);
        pace.take(&appends, Duration::from_secs(2));
        assert_eq!(pace.rate, Rate { messages: 1.0, bytes: 200.0 });
        pace.take(&appends, Duration::from_secs(2));
        assert_eq!(pace.rate, Rate::default());
    }

    #[test]
    fn the_last_leader_stays_while_there_is_none() {
        let (mut view, none) = (OwnView::default(), Appends::default());
        view.look(7, &none, &none);
        let since = view.leader_since;
        view.look(0, &none, &none);
        view.look(7, &none, &none);
        assert_eq!((view.leader, view.leader_since), (7, since));
    }
}
