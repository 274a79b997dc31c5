//! The figures of `/v2/stats/self`: since when the leader has led, and how much of the log is sent between members.

use super::Counter;
use std::time::{Duration, Instant, SystemTime};

/// The minimum interval over which rates are measured.
const RATE_INTERVAL: Duration = Duration::from_secs(1);

/// Counts Raft's append messages in one direction.
#[derive(Debug, Default)]
pub struct Appends {
    pub messages: Counter,
    pub bytes: Counter,
}

/// Append messages and bytes per second.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Rate {
    pub messages: f64,
    pub bytes: f64,
}

impl Appends {
    pub fn count(&self, bytes: usize) {
        self.messages.increment();
        self.bytes.add(bytes as u64);
    }
}

/// Computes the rate of one direction from successive samples of its counters.
#[derive(Debug, Default)]
struct RateMeter {
    messages: u64,
    bytes: u64,
    rate: Rate,
}

impl RateMeter {
    fn sample(&mut self, appends: &Appends, elapsed: Duration) {
        let (messages, bytes) = (appends.messages.get(), appends.bytes.get());
        let each_second = |now: u64, before: u64| (now - before) as f64 / elapsed.as_secs_f64();
        let rate = Rate { messages: each_second(messages, self.messages), bytes: each_second(bytes, self.bytes) };
        *self = Self { messages, bytes, rate };
    }
}

/// The statistics of `/v2/stats/self` that are updated by periodic sampling.
#[derive(Debug)]
pub struct SelfStats {
    /// When the member started.
    pub started: SystemTime,
    /// The last known leader, or 0 if there has been none.
    pub leader: u64,
    /// When this member first saw that leader.
    pub leader_since: SystemTime,
    sampled: Instant,
    sent: RateMeter,
    received: RateMeter,
}

impl Default for SelfStats {
    fn default() -> Self {
        let started = SystemTime::now();
        let (sent, received) = Default::default();
        Self { started, leader: 0, leader_since: started, sampled: Instant::now(), sent, received }
    }
}

impl SelfStats {
    /// Takes a sample. `leader` is 0 while there is none.
    pub fn sample(&mut self, leader: u64, sent: &Appends, received: &Appends) {
        if leader != 0 && leader != self.leader {
            (self.leader, self.leader_since) = (leader, SystemTime::now());
        }
        let elapsed = self.sampled.elapsed();
        if elapsed >= RATE_INTERVAL {
            self.sampled = Instant::now();
            self.sent.sample(sent, elapsed);
            self.received.sample(received, elapsed);
        }
    }

    /// Returns the send rate and the receive rate.
    pub fn rates(&self) -> [Rate; 2] {
        [self.sent.rate, self.received.rate]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_are_of_what_is_new() {
        let (mut pace, appends) = (RateMeter::default(), Appends::default());
        appends.count(100);
        appends.count(300);
        pace.sample(&appends, Duration::from_secs(2));
        assert_eq!(pace.rate, Rate { messages: 1.0, bytes: 200.0 });
        pace.sample(&appends, Duration::from_secs(2));
        assert_eq!(pace.rate, Rate::default());
    }

    #[test]
    fn the_last_leader_stays_while_there_is_none() {
        let (mut view, none) = (SelfStats::default(), Appends::default());
        view.sample(7, &none, &none);
        let since = view.leader_since;
        view.sample(0, &none, &none);
        view.sample(7, &none, &none);
        assert_eq!((view.leader, view.leader_since), (7, since));
    }
}
