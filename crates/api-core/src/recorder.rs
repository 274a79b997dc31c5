//! Records the end of every call: updates the metrics and the statistics of the busiest keys and clients, ends the
//! tracing span, writes the audit log, and logs the call if it was slow.
//!
//! Each call is counted exactly once. A call that is dropped before its end counts as cancelled by the client.

use super::Request;
use super::call_stats::FinishedCall;
use super::slow_log::{self, Outcome};
use bytes::Bytes;
use futures::Stream;
use futures::future::BoxFuture;
use http::HeaderMap;
use http::header::HeaderValue;
use quorate_net::grpc::body::{Chunk, ChunkStream};
use quorate_net::grpc::failure::{DEADLINE_EXCEEDED, STOPPED};
use quorate_net::grpc::reply::Reply;
use quorate_net::grpc::status::{Code, Status};
use quorate_proto::method::{Kind, Method};
use quorate_proto::quoratepb::Counts;
use quorate_telemetry::audit::Outcome as AuditOutcome;
use quorate_telemetry::metrics::Metrics;
use quorate_telemetry::spans::{OpenSpan, Stages, TRACEPARENT};
use std::borrow::Cow;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};
use tokio::time::{Sleep, sleep_until};

/// The status that is recorded for a call that the client abandoned.
const CANCELED: Status = Status { code: Code::Canceled, message: Cow::Borrowed("context canceled") };

/// Tracks one call from its start to its end, for metrics, tracing and the log of slow requests.
pub struct CallRecorder {
    pub(super) request: Arc<Request>,
    pub(super) method: Method,
    pub(super) started: Instant,
    has_ended: bool,
    span: Option<Box<OpenSpan>>,
    /// The request message, kept for the slow-request log and the audit log. It is `None` until the message arrives. If
    /// the message never arrives, the call is not logged as slow, because it spent its time waiting for the client.
    message: Option<Bytes>,
}

impl CallRecorder {
    pub fn start(request: Arc<Request>, method: Method, metadata: &HeaderMap) -> Self {
        request.api.metrics.method(method).started.increment();
        let traceparent = || metadata.get(TRACEPARENT).map(HeaderValue::as_bytes);
        let span = request.api.tracer.as_ref().and_then(|tracer| tracer.begin(method, traceparent()));
        Self { request, method, started: Instant::now(), has_ended: false, span, message: None }
    }

    pub fn request(&self) -> &Arc<Request> {
        &self.request
    }

    pub fn method(&self) -> Method {
        self.method
    }

    /// Returns the `Stages` in which the call records its progress for tracing, or `None` if the call is not traced.
    pub fn stages(&self) -> Option<Arc<Stages>> {
        self.span.as_ref().map(|span| span.stages())
    }

    /// Counts the call's only request message in the metrics, and keeps it for the slow-request log and the audit log.
    pub fn received(&mut self, message: &Bytes) {
        self.request.measure_received(self.method, message);
        self.request.stats.received.store(message.len() as u64, Relaxed);
        self.message = Some(message.clone());
    }

    /// Call this when the handler has succeeded. The reply must wait for the returned future, until the audit log has the call.
    pub fn audit_ahead(&self) -> Option<BoxFuture<'_, Result<(), Status>>> {
        self.request.audit_ahead(self.method, self.message.as_ref())
    }

    /// Records the outcome and returns it. A streamed reply is returned in a wrapper, which counts each message as it
    /// is sent, and ends the stream with an error at `deadline`.
    pub fn finish(mut self, outcome: Result<Reply, Status>, deadline: Option<Instant>) -> Result<Reply, Status> {
        match outcome {
            Ok(Reply::Message(bytes)) => {
                self.sent(1, bytes.len());
                self.end(Outcome::Message(&bytes));
                Ok(Reply::Message(bytes))
            }
            Ok(Reply::Stream(stream)) => {
                // An `Observe` call, which follows the leader of an election, can run for days. So write its line to
                // the audit log now, and not when the call ends.
                if self.method == Method::Observe {
                    self.request.audit_now(self.method, self.message.as_ref(), AuditOutcome::Done);
                }
                let deadline = deadline.map(|deadline| Box::pin(sleep_until(deadline.into())));
                Ok(Reply::Stream(Box::pin(RecordedStream { stream, deadline, recorder: self })))
            }
            Err(status) => {
                self.end(Outcome::Refused(&status));
                Err(status)
            }
        }
    }

    fn sent(&self, messages: u64, bytes: usize) {
        let metrics = &self.request.api.metrics;
        metrics.method(self.method).messages_sent.add(messages);
        metrics.counts.client_sent_bytes.add(bytes as u64);
    }

    fn end(&mut self, result: Outcome<'_>) {
        debug_assert!(!self.has_ended, "a call ends once");
        self.has_ended = true;
        let took = self.started.elapsed();
        let message = self.message.take();
        if let Some(message) = message.as_ref().filter(|_| slow_log::is_logged(self.method)) {
            slow_log::log_if_slow(self, message, result, took);
        }
        self.report_stats(message.as_ref(), result, took);

        let code = if let Outcome::Refused(status) = result { status.code } else { Code::Ok };
        count(
            &self.request.api.metrics,
            self.method,
            self.request.is_read_only.load(Relaxed),
            code,
            took.as_secs_f64(),
        );
        if let Some(span) = self.span.take() {
            span.end(code);
        }
    }

    fn report_stats(&self, message: Option<&Bytes>, result: Outcome<'_>, took: Duration) {
        let streamed = self.request.stats.streamed.load(Relaxed);
        let (outcome, bytes_out) = match result {
            Outcome::Message(bytes) => (AuditOutcome::Done, bytes.len() as u64),
            Outcome::Streamed(_) => (AuditOutcome::Done, streamed),
            Outcome::Refused(status) => (self.request.classify_failure(status), streamed),
        };

        let is_timed = message.is_some() && (slow_log::is_logged(self.method) || self.method == Method::RangeStream);
        self.request.report_stats(&FinishedCall {
            method: self.method.name(),
            outcome,
            started: self.started,
            took: is_timed.then_some(took),
            bytes_in: message.map_or(0, |message| message.len() as u64),
            bytes_out,
            bytes_counted: streamed,
        });
        self.request.audit_call(self.method, message, outcome);
    }
}

/// Updates the counters and latency histograms for a call that has ended.
fn count(metrics: &Metrics, method: Method, is_read_only: bool, code: Code, seconds: f64) {
    let counters = metrics.method(method);
    counters.handled[code as usize].increment();
    if code != Code::Ok && method.kind() == Kind::Unary {
        // As in etcd, the error response of a unary call counts as a sent message.
        counters.messages_sent.increment();
    }

    let histogram = match (is_read_only, code == Code::Ok) {
        (true, true) => &metrics.reading_txn_times.succeeded_seconds,
        (true, false) => &metrics.reading_txn_times.failed_seconds,
        (false, true) => &counters.succeeded_seconds,
        (false, false) => &counters.failed_seconds,
    };
    histogram.observe(seconds);
    if let Some(histogram) = &counters.handling_seconds {
        histogram.observe(seconds);
    }
    if matches!(method, Method::Range | Method::RangeStream) {
        let times = &metrics.range_times;
        let histogram = if code == Code::Ok { &times.succeeded_seconds } else { &times.failed_seconds };
        histogram.observe(seconds);
    }
}

impl Drop for CallRecorder {
    fn drop(&mut self) {
        if !self.has_ended {
            self.end(Outcome::Refused(&CANCELED));
        }
    }
}

impl Request {
    /// Classifies a failed call for the audit log: `Unknown` if the call may have taken effect despite the error, and
    /// `Refused` otherwise. Also identifies the call's user, if the call failed before that was done.
    #[cold]
    fn classify_failure<'a>(&self, status: &'a Status) -> AuditOutcome<'a> {
        self.identify_late();

        let is_cut_off = matches!(status.code, Code::Canceled | Code::DeadlineExceeded) || *status == STOPPED;
        let was_proposed = status.code == Code::Unavailable && self.command.load(Relaxed) != 0;
        if is_cut_off || was_proposed {
            AuditOutcome::Unknown(&status.message)
        } else {
            AuditOutcome::Refused(&status.message)
        }
    }

    /// Counts a message of a client's stream in the metrics and in the connection's statistics. In the statistics, each
    /// LeaseKeepAlive message counts as a call of its own.
    pub fn count_received(&self, method: Method, message: &[u8]) {
        self.measure_received(method, message);
        let calls = u64::from(method == Method::LeaseKeepAlive);
        self.count(&Counts { calls, bytes_in: message.len() as u64, bytes_out: 0, work: calls });
    }

    fn measure_received(&self, method: Method, message: &[u8]) {
        self.api.metrics.method(method).messages_received.increment();
        self.api.metrics.counts.client_received_bytes.add(message.len() as u64);
    }
}

/// A streamed reply. When the stream ends, it records the end of the call in the metrics and logs.
struct RecordedStream {
    stream: ChunkStream,
    deadline: Option<Pin<Box<Sleep>>>,
    recorder: CallRecorder,
}

impl Stream for RecordedStream {
    type Item = Result<Chunk, Status>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Self { stream, deadline, recorder } = self.get_mut();
        if recorder.has_ended {
            return Poll::Ready(None);
        }

        let is_late = deadline.as_mut().is_some_and(|deadline| deadline.as_mut().poll(cx).is_ready());
        let item = if is_late { Some(Err(DEADLINE_EXCEEDED)) } else { ready!(stream.as_mut().poll_next(cx)) };

        match &item {
            Some(Ok(chunk)) => {
                recorder.sent(chunk.messages, chunk.bytes.len());
                recorder.request.stats.streamed.fetch_add(chunk.bytes.len() as u64, Relaxed);
                recorder.request.count(&Counts { bytes_out: chunk.bytes.len() as u64, ..Counts::default() });
            }
            Some(Err(status)) => recorder.end(Outcome::Refused(status)),
            None => recorder.end(Outcome::Streamed(recorder.request.stats.streamed.load(Relaxed))),
        }
        Poll::Ready(item)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_telemetry::metrics::{Histogram, MetricsDetail};

    #[test]
    fn extensive_metrics_record_the_time_of_each_method() {
        let metrics = Metrics::with_detail(MetricsDetail::Extensive);
        count(&metrics, Method::Put, false, Code::Ok, 0.1);
        let counted = metrics.method(Method::Put).handling_seconds.as_ref().map(Histogram::count);
        assert_eq!(counted, Some(1));
        assert!(Metrics::new().method(Method::Put).handling_seconds.is_none());
    }
}
