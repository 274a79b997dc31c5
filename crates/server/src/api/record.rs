//! What is counted of one call.

use quorate_member::metrics::Metrics;
use quorate_member::spans::{OpenSpan, Stages};
use quorate_net::grpc::status::Code;
use quorate_net::method::{Kind as CallKind, Method};
use std::sync::Arc;
use std::time::Instant;

/// One call from its start to its end. A call that is dropped on the way was cancelled by its client.
pub(crate) struct CallRecord {
    metrics: Arc<Metrics>,
    method: Method,
    /// When it began.
    pub(super) started: Instant,
    ended: bool,
    /// Whether it is a transaction that could write nothing, which etcd times apart.
    pub(super) reads_only: bool,
    /// The call's span, which ends with it.
    pub(super) span: Option<Box<OpenSpan>>,
    /// Who calls. A thin pointer: each byte is moved with every call.
    remote: Option<Arc<String>>,
}

impl CallRecord {
    pub(crate) fn start(metrics: Arc<Metrics>, method: Method, remote: Option<Arc<String>>) -> Self {
        metrics.method(method).started.increment();
        Self { metrics, method, started: Instant::now(), ended: false, reads_only: false, span: None, remote }
    }

    /// Where the parts of the call are told, if it has a span.
    pub(crate) fn stages(&self) -> Option<Arc<Stages>> {
        self.span.as_ref().map(|span| span.stages())
    }

    /// A message of the caller arrived.
    pub(crate) fn received(&self, bytes: usize) {
        self.metrics.method(self.method).messages_received.increment();
        self.metrics.counts.client_received_bytes.add(bytes as u64);
    }

    /// Messages went out.
    pub(crate) fn sent(&self, messages: u64, bytes: usize) {
        self.metrics.method(self.method).messages_sent.add(messages);
        self.metrics.counts.client_sent_bytes.add(bytes as u64);
    }

    pub(crate) fn end(&mut self, code: Code) {
        debug_assert!(!self.ended);
        self.ended = true;
        let counters = self.metrics.method(self.method);
        counters.handled[code as usize].increment();
        if code != Code::Ok && self.method.kind() == CallKind::Unary {
            // As etcd counts: an error is what the caller got instead of its message.
            counters.messages_sent.increment();
        }
        let histogram = match (self.reads_only, code == Code::Ok) {
            (true, true) => &self.metrics.reading_txn_times.succeeded_seconds,
            (true, false) => &self.metrics.reading_txn_times.failed_seconds,
            (false, true) => &counters.succeeded_seconds,
            (false, false) => &counters.failed_seconds,
        };
        let seconds = self.started.elapsed().as_secs_f64();
        histogram.observe(seconds);
        if let Some(histogram) = &counters.handling_seconds {
            histogram.observe(seconds);
        }
        if matches!(self.method, Method::Range | Method::RangeStream) {
            let times = &self.metrics.range_times;
            let histogram = if code == Code::Ok { &times.succeeded_seconds } else { &times.failed_seconds };
            histogram.observe(seconds);
        }
        if let Some(span) = self.span.take() {
            span.end(code);
        }
    }

    /// The caller's address.
    pub(crate) fn remote(&self) -> Option<&str> {
        self.remote.as_ref().map(|remote| remote.as_str())
    }
}

impl Drop for CallRecord {
    fn drop(&mut self) {
        if !self.ended {
            self.end(Code::Canceled);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_member::features::Features;
    use quorate_member::metrics::{Histogram, MetricsDetail};

    #[test]
    fn a_call_that_is_dropped_counts_as_cancelled() {
        let metrics = Arc::new(Metrics::new());
        drop(CallRecord::start(metrics.clone(), Method::Watch, None));
        CallRecord::start(metrics.clone(), Method::Watch, None).end(Code::Ok);
        let counters = metrics.method(Method::Watch);
        assert_eq!(counters.started.get(), 2);
        assert_eq!(counters.handled[Code::Canceled as usize].get(), 1);
        assert_eq!(counters.handled[Code::Ok as usize].get(), 1);
    }

    #[test]
    fn times_of_methods_are_kept_when_they_are_asked_for() {
        let metrics = Arc::new(Metrics::with_detail(MetricsDetail::Extensive, Features::default()));
        CallRecord::start(metrics.clone(), Method::Put, None).end(Code::Ok);
        let counted = metrics.method(Method::Put).handling_seconds.as_ref().map(Histogram::count);
        assert_eq!(counted, Some(1));
        assert!(Metrics::new().method(Method::Put).handling_seconds.is_none());
    }
}
