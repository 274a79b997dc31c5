//! Measures how far a replica is behind its cluster.
//!
//! A replica that is cut off does not know what it lacks, so entries cannot express its lag. The measure is the time that a
//! linearizable read takes, or has been waiting.

use crate::handle::MemberHandle;
use parking_lot::Mutex;
use quorate_net::ticker;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The pause between two reads.
const PROBE_PAUSE: Duration = Duration::from_secs(1);

/// The results of a replica's reads.
#[derive(Default)]
pub struct Lag(Mutex<Probes>);

#[derive(Clone, Copy, Default)]
struct Probes {
    /// When the newest successful read began, and how long it took.
    confirmed: Option<(Instant, Duration)>,
    /// When the first read after that began.
    waiting_since: Option<Instant>,
}

impl Lag {
    /// Returns the lag, or `None` if this member is no replica.
    pub fn now(&self) -> Option<Duration> {
        let Probes { confirmed, waiting_since } = *self.0.lock();
        confirmed.map(|(_, took)| took).max(waiting_since.map(|since| since.elapsed()))
    }

    /// Returns a time before which the store has every acknowledged write, if this process knows one.
    pub fn confirmed(&self) -> Option<Instant> {
        self.0.lock().confirmed.map(|(began, _)| began)
    }

    /// Measures the lag forever. Only replicas run this task.
    pub(crate) async fn measure(self: Arc<Self>, handle: MemberHandle) {
        loop {
            let began = Instant::now();
            self.0.lock().waiting_since.get_or_insert(began);
            if handle.read_barrier().await.is_ok() {
                *self.0.lock() = Probes { confirmed: Some((began, began.elapsed())), waiting_since: None };
            }
            ticker::tick(PROBE_PAUSE).await;
        }
    }
}
