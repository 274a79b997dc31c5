//! Runs a v3 call from its headers to its outcome. Calls over gRPC, JSON and WebSocket all pass through this module.

use super::dispatch::{self, decode_and_authorize};
use super::watch_logins::Logins;
use super::{kv, lease, watch};
use bytes::Bytes;
use http::header::{HeaderMap, HeaderName};
use http_body::Body;
use quorate_api_core::{ApiState, CallRecorder, Origin, Reply, Request};
use quorate_net::grpc::failure::{DEADLINE_EXCEEDED, INVALID_CLIENT_API_VERSION};
use quorate_net::grpc::head::CallHead;
use quorate_net::grpc::request::MessageReader;
use quorate_net::grpc::status::Status;
use quorate_proto::method::{Kind, Method};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A call whose client sets a timeout below this value fails at once with `DEADLINE_EXCEEDED`.
const CALL_TIMEOUT_MIN: Duration = Duration::from_micros(1);
/// Upper limit for the timeout that a client sets. A longer timeout is reduced to this value.
const CALL_TIMEOUT_MAX: Duration = Duration::from_secs(365 * 24 * 3600);
/// The header in which etcd's Go client reports its version.
static CLIENT_API_VERSION: HeaderName = HeaderName::from_static("client-api-version");

/// The state of a call after its headers were read.
pub enum CallStart<B> {
    /// The outcome is known already: an error, or the reply stream of a Watch or LeaseKeepAlive call. Such a stream
    /// reads the client's further messages by itself.
    Done(Result<Reply, Status>),
    /// The call's only request message has not been read yet.
    Call(UnaryCall<B>),
}

/// Starts a call: checks its headers, and checks that this member serves the method. `body` carries the client's
/// messages in gRPC frames.
pub fn open<B>(api: &Arc<ApiState>, origin: Origin, method: Method, metadata: &HeaderMap, body: B) -> CallStart<B>
where
    B: Body<Data = Bytes> + Unpin + Send + 'static,
{
    let head = read_head(api, method, metadata);
    let require_leader = head.as_ref().is_ok_and(|head| head.require_leader);
    let recorder = CallRecorder::start(Request::new(api, origin, metadata, require_leader), method, metadata);
    let request = recorder.request();
    let head = match head.and_then(|head| request.check_member(method).map(|()| head)) {
        Ok(head) => head,
        Err(status) => return CallStart::Done(recorder.finish(Err(status), None)),
    };

    let deadline = head.timeout.map(|timeout| Instant::now() + timeout.min(CALL_TIMEOUT_MAX));
    let reader = request.origin().messages(body, api.message_bytes_max(), head.encoding);
    let stream = match method {
        Method::Watch => watch::watch(request.clone(), Logins::if_requested(api, metadata), reader),
        Method::LeaseKeepAlive => lease::keep_alive(request.clone(), reader),
        _ => {
            if let Some((deadline, timeout)) = deadline.zip(head.timeout) {
                request.note_deadline(deadline, timeout);
            }
            return CallStart::Call(UnaryCall { recorder, reader, deadline });
        }
    };
    CallStart::Done(recorder.finish(Ok(stream), deadline))
}

/// Counts the client's API version in the metrics, and parses the call's headers.
fn read_head(api: &ApiState, method: Method, metadata: &HeaderMap) -> Result<CallHead, Status> {
    let version = metadata.get(&CLIENT_API_VERSION).map(|value| str::from_utf8(value.as_bytes())).transpose();
    let version = version.map_err(|_| INVALID_CLIENT_API_VERSION)?;
    api.metrics.client_versions.count(version, method.kind() != Kind::Unary);

    let head = CallHead::read(metadata)?;
    if head.timeout.is_some_and(|timeout| timeout < CALL_TIMEOUT_MIN) { Err(DEADLINE_EXCEEDED) } else { Ok(head) }
}

/// Starts a call and waits for its outcome.
pub async fn call<B>(
    api: &Arc<ApiState>,
    origin: Origin,
    method: Method,
    metadata: &HeaderMap,
    body: B,
) -> Result<Reply, Status>
where
    B: Body<Data = Bytes> + Unpin + Send + 'static,
{
    match open(api, origin, method, metadata, body) {
        CallStart::Done(outcome) => outcome,
        CallStart::Call(mut call) => {
            let outcome = call.outcome().await;
            call.finish(outcome)
        }
    }
}

/// A call in which the client sends exactly one message. The reply may still be a stream.
pub struct UnaryCall<B> {
    recorder: CallRecorder,
    reader: MessageReader<B>,
    deadline: Option<Instant>,
}

impl<B: Body<Data = Bytes> + Unpin> UnaryCall<B> {
    /// Runs the call until it has an outcome or its deadline passes. The outcome must be passed to [`Self::finish`].
    ///
    /// This method takes `&mut self` to keep its future small. An `async fn` that takes `self` by value reserves space
    /// for it twice: as the argument and as a local variable.
    pub async fn outcome(&mut self) -> Result<Reply, Status> {
        let reply = match self.deadline {
            None => self.read_and_handle().await,
            Some(deadline) => {
                let handling = tokio::time::timeout_at(deadline.into(), self.read_and_handle());
                Box::pin(handling).await.unwrap_or(Err(DEADLINE_EXCEEDED))
            }
        }?;
        if let Some(audited) = self.recorder.audit_ahead() {
            audited.await?;
        }
        Ok(reply)
    }

    /// Records the outcome in metrics, span and log, and returns it.
    pub fn finish(self, outcome: Result<Reply, Status>) -> Result<Reply, Status> {
        self.recorder.finish(outcome, self.deadline)
    }

    /// Reads the request message and runs its handler.
    async fn read_and_handle(&mut self) -> Result<Reply, Status> {
        let bytes = self.reader.unary().await?;
        self.recorder.received(&bytes);

        let (request, method) = (self.recorder.request(), self.recorder.method());
        if let Some(stages) = self.recorder.stages() {
            return Box::pin(stages.run(method.operation(), dispatch::handle(request, method, bytes))).await;
        }

        match method {
            Method::Range => {
                let (call, range) = decode_and_authorize(request, method, bytes).await?;
                kv::range(&call, &range).await
            }
            Method::Put => {
                let (call, put) = decode_and_authorize(request, method, bytes).await?;
                kv::put(&call, put).await
            }
            // An async function's future is as large as its largest branch. Boxing this branch keeps the future small
            // for Range and Put. The other methods are rarer or take long anyway, so the allocation matters little.
            _ => Box::pin(dispatch::handle(request, method, bytes)).await,
        }
    }
}
