//! What a run counts: latencies of successes, and failures by the text of their status.
//!
//! Each recorded call adds one success or one failure. The number of distinct error texts is bounded, and so is a recorder's
//! memory.

use super::histogram::Histogram;
use quorate_cli_common::failure::code_name;
use quorate_net::grpc::status::{Code, Status};
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use tokio::time::Instant;

/// How many different failure texts are told apart; further ones are counted together.
const FAILURE_TEXTS_MAX: usize = 64;
/// How many characters of a status message are kept.
const FAILURE_TEXT_CHARACTERS_MAX: usize = 160;
const OTHER_FAILURES: &str = "(further texts)";

/// Failed calls by what the status said.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Failures {
    by_text: BTreeMap<String, u64>,
    count: u64,
}

/// `Code: message`, on one line of bounded length.
fn text_of(status: &Status) -> String {
    let text = format!("{}: {}", code_name(status.code), status.message);
    text.chars().map(|c| if c.is_control() { ' ' } else { c }).take(FAILURE_TEXT_CHARACTERS_MAX).collect()
}

impl Failures {
    pub(crate) fn record(&mut self, status: &Status) {
        self.add(&text_of(status), 1);
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        for (text, count) in &other.by_text {
            self.add(text, *count);
        }
    }

    /// How many calls failed.
    pub(crate) fn count(&self) -> u64 {
        self.count
    }

    /// The texts and how often each came, in the order of the texts.
    pub(crate) fn by_text(&self) -> impl Iterator<Item = (&str, u64)> {
        self.by_text.iter().map(|(text, count)| (text.as_str(), *count))
    }

    fn add(&mut self, text: &str, count: u64) {
        self.count += count;
        if let Some(known) = self.by_text.get_mut(text) {
            *known += count;
            return;
        }
        let text = if self.by_text.len() < FAILURE_TEXTS_MAX { text } else { OTHER_FAILURES };
        *self.by_text.entry(text.to_owned()).or_default() += count;
    }
}

/// The results of all calls of one kind.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct CallStats {
    /// What the calls are, as the report names them.
    pub(crate) name: &'static str,
    /// The latencies of the calls that succeeded.
    pub(crate) latency: Histogram,
    /// The calls that failed.
    pub(crate) failures: Failures,
}

impl CallStats {
    pub(crate) fn new(name: &'static str) -> Self {
        Self { name, latency: Histogram::default(), failures: Failures::default() }
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        self.latency.merge(&other.latency);
        self.failures.merge(&other.failures);
    }
}

/// Records the calls of the clients that share one connection.
#[derive(Debug)]
pub(crate) struct Recorder {
    stats: Mutex<Vec<CallStats>>,
}

impl Recorder {
    /// Creates a recorder for the kinds of calls with these names.
    pub(crate) fn new(names: &[&'static str]) -> Self {
        Self { stats: Mutex::new(names.iter().map(|name| CallStats::new(name)).collect()) }
    }

    /// Records one call. `kind` is an index into the names.
    pub(crate) fn record(&self, kind: usize, latency_ns: u64, outcome: Result<(), &Status>) {
        let mut stats = self.lock();
        match outcome {
            Ok(()) => stats[kind].latency.record(latency_ns),
            Err(status) => stats[kind].failures.record(status),
        }
    }

    /// Records a call that ends now, and returns its error code if it has failed.
    pub(crate) fn record_since(&self, kind: usize, begin: Instant, outcome: Result<(), Status>) -> Result<(), Code> {
        self.record(kind, begin.elapsed().as_nanos() as u64, outcome.as_ref().copied());
        outcome.map_err(|status| status.code)
    }

    /// How many calls succeeded and how many failed so far.
    pub(crate) fn counts(&self) -> (u64, u64) {
        self.lock().iter().fold((0, 0), |sum, stats| (sum.0 + stats.latency.count(), sum.1 + stats.failures.count()))
    }

    /// Adds what was counted to `sums`, kind by kind.
    pub(crate) fn add_to(&self, sums: &mut [CallStats]) {
        for (sum, stats) in sums.iter_mut().zip(self.lock().iter()) {
            sum.merge(stats);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Vec<CallStats>> {
        self.stats.lock().expect("nothing panics while it counts")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_call_is_counted_once() {
        let recorder = Recorder::new(&["read", "write"]);
        recorder.record(0, 5, Ok(()));
        recorder.record(1, 6, Ok(()));
        recorder.record(1, 7, Err(&Status::new(Code::Unavailable, "etcdserver: leader changed")));
        recorder.record(1, 8, Err(&Status::new(Code::Unavailable, "etcdserver: leader changed")));
        assert_eq!(recorder.counts(), (2, 2));
        let mut sums = vec![CallStats::new("read"), CallStats::new("write")];
        recorder.add_to(&mut sums);
        recorder.add_to(&mut sums);
        assert_eq!((sums[0].latency.count(), sums[1].latency.count()), (2, 2));
        let texts: Vec<_> = sums[1].failures.by_text().collect();
        assert_eq!(texts, [("Unavailable: etcdserver: leader changed", 4)]);
    }

    #[test]
    fn texts_are_bounded_and_nothing_is_lost() {
        let mut failures = Failures::default();
        for number in 0..1000 {
            failures.record(&Status::new(Code::Internal, format!("request {number}\n{}", "x".repeat(1000))));
        }
        assert_eq!(failures.count(), 1000);
        assert_eq!(failures.by_text().map(|(_, count)| count).sum::<u64>(), 1000);
        assert_eq!(failures.by_text().count(), FAILURE_TEXTS_MAX + 1);
        assert!(failures.by_text().all(|(text, _)| text.chars().count() <= FAILURE_TEXT_CHARACTERS_MAX));
        assert!(failures.by_text().all(|(text, _)| !text.contains('\n')));
    }

    #[test]
    fn a_text_names_the_code() {
        assert_eq!(text_of(&Status::new(Code::Canceled, "watch")), "Cancelled: watch");
        assert_eq!(text_of(&Status::new(Code::NotFound, "lease")), "NotFound: lease");
    }
}
