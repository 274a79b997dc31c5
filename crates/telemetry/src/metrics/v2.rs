//! The requests for keys of the v2 API, under the names of etcd 3.4 and 3.5.

use super::exposition::{Exposition, label};
use super::{Counter, Histogram};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;

/// The label of a request. A watch has none, since etcd does not count it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum V2Method {
    Delete,
    Get,
    Post,
    Put,
    /// A read with `quorum=true`.
    QuorumGet,
}

const NAMES: [&str; 5] = ["DELETE", "GET", "POST", "PUT", "QGET"];

#[derive(Debug)]
pub struct V2Requests {
    received: [Counter; NAMES.len()],
    succeeded_seconds: [Histogram; NAMES.len()],
    /// By HTTP status and method.
    failed: Mutex<BTreeMap<(u16, &'static str), u64>>,
}

impl Default for V2Requests {
    fn default() -> Self {
        let succeeded_seconds = NAMES.map(|_| Histogram::exponential(0.0005, 2.0, 13));
        Self { received: Default::default(), succeeded_seconds, failed: Mutex::default() }
    }
}

impl V2Requests {
    /// Counts a request that was authorized and has been answered with this HTTP status.
    pub fn count(&self, method: V2Method, status: u16, took: Duration) {
        self.received[method as usize].increment();
        if status < 400 {
            self.succeeded_seconds[method as usize].observe(took.as_secs_f64());
        } else {
            *self.failed.lock().entry((status, NAMES[method as usize])).or_default() += 1;
        }
    }

    /// As in etcd, a series appears with its first count.
    pub(super) fn show(&self, out: &mut Exposition) {
        let labels = || NAMES.iter().map(|name| label("method", name));
        out.counter("etcd_http_received_total", "Authorized requests for v2 keys, without watches.")
            .show_each(labels().zip(self.received.iter().map(Counter::get)).filter(|(_, count)| *count > 0));
        out.histogram("etcd_http_successful_duration_seconds", "The time of successful requests for v2 keys.")
            .show_each(labels().zip(&self.succeeded_seconds).filter(|(_, times)| times.count() > 0));

        let failed = self.failed.lock();
        let series = |(&(status, method), &count): (&(u16, &str), &u64)| {
            ([label("code", status), label("method", method)].join(","), count)
        };
        out.counter("etcd_http_failed_total", "Failed requests for v2 keys.").show_each(failed.iter().map(series));
    }
}
