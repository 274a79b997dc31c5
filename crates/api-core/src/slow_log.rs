//! Logs slow unary requests in etcd's format. At the log level `debug`, fast ones are logged too.
//!
//! A log line contains keys and sizes, but never a value, and never the content of a request to the auth service.

use super::{ApiState, CallRecorder};
use bytes::Bytes;
use quorate_go_compat::duration_text;
use quorate_member::Stages;
use quorate_net::grpc::request::{FRAME_HEAD_BYTES, decode};
use quorate_net::grpc::status::Status;
use quorate_proto::Message;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget};
use quorate_proto::etcdserverpb::request_op::Request as Operation;
use quorate_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest,
};
use quorate_proto::method::{Kind, Method, Property};
use quorate_store::error::Error;
use quorate_store::reader::RangeReply;
use quorate_telemetry::logging;
use std::fmt::Write;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, SystemTime};
use tracing::level_filters::LevelFilter;

/// Approximate maximum length of a transaction's description in a log line, in bytes. The rest is cut off.
const CONTENT_BYTES_MAX: usize = 2048;
/// Maximum number of bytes of a key that are logged.
const KEY_BYTES_MAX: usize = 256;
/// The value of "request count" or "response count" in a log line if nothing was counted. etcd logs the same value.
const NOT_COUNTED: i64 = -1;

/// The facts about a call's outcome that are needed to log and count the call.
#[derive(Clone, Copy)]
pub(super) enum Outcome<'a> {
    /// The reply was a single message. The bytes include the header of its gRPC frame.
    Message(&'a Bytes),
    /// The reply was streamed in chunks. The number is its total size in bytes, including the gRPC frame header.
    Streamed(u64),
    /// The call failed with this error.
    Refused(&'a Status),
}

/// Logs a call that has ended, if it was slow or the log level is `debug`.
pub(super) fn log_if_slow(recorder: &CallRecorder, request: &Bytes, outcome: Outcome<'_>, took: Duration) {
    if took > recorder.request.api.limits().slow_request || LevelFilter::current() >= LevelFilter::DEBUG {
        log(recorder, request, outcome, took);
    }
}

/// Returns whether calls of a method can be logged as slow. This excludes streams, and calls that wait for other
/// clients (locks, elections), because their duration depends on the clients.
pub(super) fn is_logged(method: Method) -> bool {
    method.kind() == Kind::Unary && !method.has(Property::Waits)
}

/// Logs etcd's warning "apply request took too long" if the lookup of a range was slow.
pub fn log_if_slow_range(api: &ApiState, request: &RangeRequest, reply: &Result<RangeReply, Error>, took: Duration) {
    let expected = api.handle.limits().slow_apply;
    if took <= expected {
        return;
    }

    api.metrics.counts.slow_applies.increment();
    let mut content = String::new();
    range(&mut content, request);
    let (response, error) = match reply {
        Ok(reply) => {
            (format!("range_response_count:{} size:{}", reply.items.len(), reply.items.encoded_bytes()), String::new())
        }
        Err(error) => (String::new(), error.to_string()),
    };

    tracing::warn!(
        took = duration_text(took),
        "expected-duration" = duration_text(expected),
        prefix = "read-only range ",
        request = content,
        response,
        error,
        "apply request took too long"
    );
}

/// Writes the "request stats" line of a call: as a warning if the call was slow, and at the level `debug` otherwise.
#[cold]
fn log(recorder: &CallRecorder, request: &Bytes, outcome: Outcome<'_>, took: Duration) {
    let (api, origin, method) = (recorder.request.api(), recorder.request.origin(), recorder.method);
    let stages = api.handle.stages(recorder.request.command.load(Relaxed), recorder.started);
    let remote = origin.connection.address().unwrap_or("No remote client info.");
    let description = describe(method, request, api.txn_levels_max());
    let (response_count, response_size, error) = match outcome {
        Outcome::Message(bytes) => {
            (response_count(method, bytes), bytes.len().saturating_sub(FRAME_HEAD_BYTES) as i64, String::new())
        }
        Outcome::Streamed(bytes) => (NOT_COUNTED, bytes.saturating_sub(FRAME_HEAD_BYTES as u64) as i64, String::new()),
        Outcome::Refused(status) => (0, 0, status.message.to_string()),
    };

    let metrics = &api.metrics;
    let microseconds = |gauge: i64| duration_text(Duration::from_micros(u64::try_from(gauge).unwrap_or(0)));
    let spent = |stage: Option<Duration>| stage.map(duration_text).unwrap_or_default();
    let Stages { queue, log, apply } = stages;
    // `queue`, `log` and `apply` are the times that the call's command spent waiting for Raft, being replicated, and
    // being applied. `rest` is the remainder of the call's duration, or `None` if one of the three is unknown. It is
    // mostly the time that the result needs to get from the apply loop to the handler.
    let rest = queue.zip(log).zip(apply).map(|((queue, log), apply)| took.saturating_sub(queue + log + apply));
    let lag = api.handle.commit_index().saturating_sub(api.handle.reader().applied_index());

    macro_rules! line {
        ($level:ident) => {
            tracing::$level!(
                "start time" = logging::timestamp_text(SystemTime::now() - took),
                "time spent" = duration_text(took),
                remote,
                api = origin.protocol.name(),
                "response type" = method.path(),
                "request count" = description.count,
                "request size" = request.len() as i64,
                "response count" = response_count,
                "response size" = response_size,
                "request content" = description.content,
                error,
                "time in queue" = spent(queue),
                "time in log" = spent(log),
                "time to apply" = spent(apply),
                "time to answer" = spent(rest),
                "commands waiting" = api.handle.proposals_pending(),
                "entries to apply" = lag,
                "latest wal write and sync" = microseconds(metrics.wal_latest_microseconds.get()),
                "request stats"
            )
        };
    }
    if took > api.handle.limits().slow_request {
        metrics.counts.slow_requests.increment();
        line!(warn);
    } else {
        line!(debug);
    }
}

/// Returns the field "response count" for a call's log line. For a range, this is the number of keys that matched.
fn response_count(method: Method, framed: &Bytes) -> i64 {
    if method != Method::Range || framed.len() < FRAME_HEAD_BYTES {
        return if matches!(method, Method::Put | Method::Txn) { 0 } else { NOT_COUNTED };
    }
    RangeResponse::decode(framed.slice(FRAME_HEAD_BYTES..)).map_or(NOT_COUNTED, |response| response.count)
}

/// The fields "request count" and "request content" of a log line.
struct Description {
    count: i64,
    content: String,
}

/// Decodes a request and describes it for the log. If decoding fails, the description has no content.
///
/// Refused requests are logged too, so the request may be invalid. `txn_levels_max` therefore limits how deeply the
/// decoder follows nested transactions.
fn describe(method: Method, request: &Bytes, txn_levels_max: usize) -> Description {
    let mut content = String::new();
    let count = match method {
        Method::Range => decode::<RangeRequest>(request.clone(), method.shape(), txn_levels_max)
            .map(|request| range(&mut content, &request))
            .map_or(NOT_COUNTED, |()| 0),
        Method::Put => decode::<PutRequest>(request.clone(), method.shape(), txn_levels_max)
            .map(|request| put(&mut content, &request))
            .map_or(NOT_COUNTED, |()| 1),
        Method::DeleteRange => decode::<DeleteRangeRequest>(request.clone(), method.shape(), txn_levels_max)
            .map(|request| delete(&mut content, &request))
            .map_or(NOT_COUNTED, |()| 0),
        Method::Txn => decode::<TxnRequest>(request.clone(), method.shape(), txn_levels_max)
            .map(|request| {
                txn(&mut content, &request);
                request.success.len().max(request.failure.len()) as i64
            })
            .unwrap_or(NOT_COUNTED),
        _ => NOT_COUNTED,
    };
    Description { count, content }
}

fn key(out: &mut String, name: &str, key: &[u8]) {
    if !key.is_empty() {
        let shown = &key[..key.len().min(KEY_BYTES_MAX)];
        let _ = write!(out, "{name}:\"{}\" ", shown.escape_ascii());
    }
}

fn number(out: &mut String, name: &str, value: i64) {
    if value != 0 {
        let _ = write!(out, "{name}:{value} ");
    }
}

fn switch(out: &mut String, name: &str, on: bool) {
    if on {
        let _ = write!(out, "{name}:true ");
    }
}

fn range(out: &mut String, request: &RangeRequest) {
    key(out, "key", &request.key);
    key(out, "range_end", &request.range_end);
    number(out, "limit", request.limit);
    number(out, "revision", request.revision);
    switch(out, "serializable", request.serializable);
    switch(out, "keys_only", request.keys_only);
    switch(out, "count_only", request.count_only);
}

/// Describes a put with the size of its value, but never the value itself.
fn put(out: &mut String, request: &PutRequest) {
    key(out, "key", &request.key);
    number(out, "value_size", request.value.len() as i64);
    number(out, "lease", request.lease);
    switch(out, "prev_kv", request.prev_kv);
    switch(out, "ignore_value", request.ignore_value);
    switch(out, "ignore_lease", request.ignore_lease);
}

fn delete(out: &mut String, request: &DeleteRangeRequest) {
    key(out, "key", &request.key);
    key(out, "range_end", &request.range_end);
    switch(out, "prev_kv", request.prev_kv);
}

fn txn(out: &mut String, request: &TxnRequest) {
    out.push_str("compare:<");
    for compare in &request.compare {
        comparison(out, compare);
    }
    for (name, operations) in [("success", &request.success), ("failure", &request.failure)] {
        let _ = write!(out, "> {name}:<");
        for operation in operations {
            if out.len() > CONTENT_BYTES_MAX {
                out.push_str("...");
                break;
            }
            nested(out, operation);
        }
    }
    out.push('>');
}

/// Describes a comparison without its operand, which may be a secret value.
fn comparison(out: &mut String, compare: &Compare) {
    if out.len() > CONTENT_BYTES_MAX {
        return;
    }
    let target = CompareTarget::try_from(compare.target).map_or("UNKNOWN", |target| target.as_str_name());
    let result = CompareResult::try_from(compare.result).map_or("UNKNOWN", |result| result.as_str_name());
    let _ = write!(out, "target:{target} result:{result} ");
    key(out, "key", &compare.key);
    key(out, "range_end", &compare.range_end);
}

fn nested(out: &mut String, operation: &RequestOp) {
    let (name, write): (&str, &dyn Fn(&mut String)) = match &operation.request {
        Some(Operation::RequestRange(request)) => ("request_range", &|out| range(out, request)),
        Some(Operation::RequestPut(request)) => ("request_put", &|out| put(out, request)),
        Some(Operation::RequestDeleteRange(request)) => ("request_delete_range", &|out| delete(out, request)),
        Some(Operation::RequestTxn(request)) => ("request_txn", &|out| txn(out, request)),
        None => return,
    };
    let _ = write!(out, "{name}:<");
    write(out);
    out.push_str("> ");
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::etcdserverpb::compare::TargetUnion;

    fn content(method: Method, request: &impl Message) -> String {
        describe(method, &Bytes::from(request.encode_to_vec()), 128).content
    }

    fn secret_put(key: &'static str) -> PutRequest {
        PutRequest { key: key.into(), value: "secret".into(), lease: 7, ..Default::default() }
    }

    #[test]
    fn keys_and_sizes_are_logged_but_values_are_not() {
        assert_eq!(content(Method::Put, &secret_put("a")), "key:\"a\" value_size:6 lease:7 ");
        let request =
            RangeRequest { key: "a".into(), range_end: b"b\x00".to_vec().into(), limit: 3, ..Default::default() };
        assert_eq!(content(Method::Range, &request), "key:\"a\" range_end:\"b\\x00\" limit:3 ");

        let put = |key| RequestOp { request: Some(Operation::RequestPut(secret_put(key))) };
        let inner = TxnRequest { success: vec![put("inner")], ..Default::default() };
        let compare = Compare {
            target: CompareTarget::Value as i32,
            key: "c".into(),
            target_union: Some(TargetUnion::Value("secret".into())),
            ..Default::default()
        };
        let request = TxnRequest {
            compare: vec![compare],
            success: vec![put("a"), RequestOp { request: Some(Operation::RequestTxn(inner)) }],
            failure: Vec::new(),
        };
        let text = content(Method::Txn, &request);
        assert!(text.starts_with("compare:<target:VALUE result:EQUAL key:\"c\" > success:<request_put:<"), "{text}");
        assert!(text.contains("request_txn:<compare:<> success:<request_put:<key:\"inner\" value_size:6"), "{text}");
        assert!(!text.contains("secret"), "{text}");
    }

    #[test]
    fn descriptions_are_bounded_and_empty_for_other_methods() {
        let long = PutRequest { key: vec![b'k'; 100_000].into(), ..Default::default() };
        let put = RequestOp { request: Some(Operation::RequestPut(long.clone())) };
        let request = TxnRequest { success: vec![put; 128], ..Default::default() };
        assert!(content(Method::Txn, &request).len() < CONTENT_BYTES_MAX + 2 * KEY_BYTES_MAX);
        assert_eq!(content(Method::Authenticate, &long), "");
        assert_eq!(describe(Method::Put, &Bytes::from_static(b"\xff"), 128).count, NOT_COUNTED);
    }

    /// Logging a slow request decodes it again, and the decoder recurses as deep as the request nests. Without the
    /// depth limit on this path, a refused request could overflow the stack and crash the process.
    #[test]
    fn a_transaction_that_nests_too_deep_is_not_decoded() {
        let mut nested = Vec::new();
        for _ in 0..100_000 {
            // Build the message backwards, from the innermost level outwards. Each level is a `success` field (0x12)
            // that holds a `request_txn` field (0x22).
            for tag in [0x22, 0x12] {
                let mut length = Vec::new();
                prost::encoding::encode_varint(nested.len() as u64, &mut length);
                nested.extend(length.iter().rev());
                nested.push(tag);
            }
        }
        nested.reverse();
        assert_eq!(describe(Method::Txn, &Bytes::from(nested), 128).count, NOT_COUNTED);
    }
}
