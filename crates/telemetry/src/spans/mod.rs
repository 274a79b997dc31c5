//! Spans of calls for a collector of traces (`--enable-distributed-tracing`), in OpenTelemetry's terms.
//!
//! This module decides which calls are sampled, and owns the bounded queue to the exporter. The exporter sends three nested
//! messages over hyper, because OpenTelemetry's crates would add some thirty dependencies and a second gRPC stack.
//! Invariants: a call never waits for the collector. Without the flag, a call only tests an empty option. A span holds names
//! and times, never a key or a value.

mod export;
mod otlp;
mod stages;

pub use export::run;
pub use stages::{READ_BARRIER, Stages, TracedCommand, TracedCommands, stage};

use crate::metrics::Metrics;
use quorate_net::grpc::status::Code;
use quorate_proto::method::Method;
use std::sync::Arc;
use std::time::SystemTime;
use tokio::sync::mpsc::{Receiver, Sender, channel};

/// Where spans go, and which.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TracingConfig {
    /// Host and port of the collector.
    pub address: String,
    /// `service.name`.
    pub service_name: String,
    /// `service.instance.id`; empty: left out.
    pub instance_id: String,
    /// Traces begun here per million requests.
    pub sampling_rate_per_million: u32,
    /// Host and port at which clients reach this server, for its spans.
    pub server: (String, u16),
}

/// Maximum number of spans that wait for the exporter. Further spans are dropped and counted.
const QUEUE_SPANS_MAX: usize = 2_048;
/// The denominator of `--distributed-tracing-sampling-rate`.
const SAMPLING_SCALE: u64 = 1_000_000;
/// The header of the W3C's trace context.
pub const TRACEPARENT: &str = "traceparent";

/// The caller's trace context, from the `traceparent` header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Parent {
    trace_id: [u8; 16],
    span_id: [u8; 8],
    is_sampled: bool,
}

/// A call that is over, or a part of one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Span {
    trace_id: [u8; 16],
    span_id: [u8; 8],
    parent_span_id: Option<[u8; 8]>,
    begin_nanoseconds: u64,
    end_nanoseconds: u64,
    subject: Subject,
    events: Vec<stages::Event>,
}

/// What a span is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Subject {
    /// A call, and how it ended.
    Call(Method, Code),
    /// A part of a call.
    Part(&'static str),
}

/// Decides which calls have a span.
#[derive(Debug)]
pub struct Tracer {
    /// A new trace is sampled if 63 random bits of its id are below this number.
    sampled_below: u64,
    queue: Sender<Span>,
    metrics: Arc<Metrics>,
}

impl Tracer {
    /// Returns a tracer, and the receiver from which the exporter reads its spans.
    pub fn new(config: &TracingConfig, metrics: Arc<Metrics>) -> (Self, Receiver<Span>) {
        let (queue, spans) = channel(QUEUE_SPANS_MAX);
        let share = (1 << 63) / SAMPLING_SCALE;
        let sampled_below = match u64::from(config.sampling_rate_per_million) {
            SAMPLING_SCALE => u64::MAX,
            rate => rate * share,
        };
        (Self { sampled_below, queue, metrics }, spans)
    }

    /// Starts the span of a call, or returns `None` if the call is not sampled. A caller's trace context decides that.
    /// Without one, the sampling rate decides.
    pub fn begin(self: &Arc<Self>, method: Method, traceparent: Option<&[u8]>) -> Option<Box<OpenSpan>> {
        let parent = traceparent.and_then(parse_traceparent);
        let trace_id = match parent {
            Some(parent) if !parent.is_sampled => return None,
            Some(parent) => parent.trace_id,
            None => {
                let drawn: [u8; 16] = rand::random();
                let number = u64::from_be_bytes(drawn[8..].try_into().expect("eight bytes"));
                if number >> 1 >= self.sampled_below {
                    return None;
                }
                drawn
            }
        };
        Some(Box::new(OpenSpan {
            tracer: self.clone(),
            trace_id,
            span_id: rand::random(),
            parent_span_id: parent.map(|parent| parent.span_id),
            method,
            begin_nanoseconds: now_nanoseconds(),
            stages: Arc::default(),
        }))
    }
}

/// The span of a call in progress.
#[derive(Debug)]
pub struct OpenSpan {
    tracer: Arc<Tracer>,
    trace_id: [u8; 16],
    span_id: [u8; 8],
    parent_span_id: Option<[u8; 8]>,
    method: Method,
    begin_nanoseconds: u64,
    stages: Arc<Stages>,
}

impl OpenSpan {
    /// Returns the recorder for the call's stages.
    pub fn stages(&self) -> Arc<Stages> {
        self.stages.clone()
    }

    /// Ends the call. Queues the spans of its stages for the exporter, and then its own span.
    pub fn end(self, code: Code) {
        let stages::Recorded { operation, stages, mut events } = self.stages.take();
        // A request that failed validation gets no span for its operation.
        let was_refused = code == Code::InvalidArgument && events.is_empty();
        let operation = operation.filter(|_| !was_refused);
        let part = |stage: &stages::Stage, span_id, parent_span_id, events| Span {
            trace_id: self.trace_id,
            span_id,
            parent_span_id: Some(parent_span_id),
            begin_nanoseconds: stage.begin_nanoseconds,
            end_nanoseconds: stage.end_nanoseconds,
            subject: Subject::Part(stage.name),
            events,
        };
        let operation_id = operation.map_or(self.span_id, |_| rand::random());
        for stage in &stages {
            self.queue(part(stage, rand::random(), operation_id, Vec::new()));
        }
        if let Some(operation) = &operation {
            self.queue(part(operation, operation_id, self.span_id, std::mem::take(&mut events)));
        }
        self.queue(Span {
            trace_id: self.trace_id,
            span_id: self.span_id,
            parent_span_id: self.parent_span_id,
            begin_nanoseconds: self.begin_nanoseconds,
            end_nanoseconds: now_nanoseconds(),
            subject: Subject::Call(self.method, code),
            events,
        });
    }

    fn queue(&self, span: Span) {
        if self.tracer.queue.try_send(span).is_err() {
            self.tracer.metrics.spans.dropped.increment();
        }
    }
}

fn now_nanoseconds() -> u64 {
    quorate_go_compat::since_1970_ns(SystemTime::now()).unsigned_abs()
}

/// Parses `00-<trace id>-<span id>-<flags>`, in lower-case hexadecimal. A later version may have more parts.
fn parse_traceparent(value: &[u8]) -> Option<Parent> {
    let mut parts = std::str::from_utf8(value).ok()?.split('-');
    let version: [u8; 1] = hex(parts.next()?)?;
    let parent = Parent {
        trace_id: hex(parts.next()?)?,
        span_id: hex(parts.next()?)?,
        is_sampled: hex::<1>(parts.next()?)?[0] & 1 == 1,
    };
    let is_whole = match version[0] {
        0 => parts.next().is_none(),
        version => version != 0xff,
    };
    let is_valid = is_whole && parent.trace_id != [0; 16] && parent.span_id != [0; 8];
    is_valid.then_some(parent)
}

fn hex<const BYTES: usize>(text: &str) -> Option<[u8; BYTES]> {
    let mut bytes = [0; BYTES];
    let digits = text.as_bytes();
    if digits.len() != 2 * BYTES || digits.iter().any(u8::is_ascii_uppercase) {
        return None;
    }
    for (byte, pair) in bytes.iter_mut().zip(digits.chunks(2)) {
        let [high, low] = [pair[0], pair[1]].map(|digit| char::from(digit).to_digit(16));
        *byte = u8::try_from(high? * 16 + low?).expect("two digits");
    }
    Some(bytes)
}

#[cfg(test)]
mod tests;
