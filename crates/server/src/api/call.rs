//! A call from its head to its outcome. gRPC, JSON and WebSocket all come here.

use super::dispatch::{self, admit};
use super::{kv, lease, watch};
use crate::request::{Gate, Origin, Record, Reply, Request, Stopping};
use bytes::Bytes;
use http::header::{HeaderMap, HeaderName};
use http_body::Body;
use quorate_net::grpc::failure::{DEADLINE_EXCEEDED, INVALID_CLIENT_API_VERSION};
use quorate_net::grpc::head::CallHead;
use quorate_net::grpc::request::MessageReader;
use quorate_net::grpc::status::Status;
use quorate_proto::method::{Kind, Method};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Who waits for less than this has gone when the call begins.
const CALL_TIMEOUT_MIN: Duration = Duration::from_micros(1);
/// Longer waits than this are not told from it.
const CALL_TIMEOUT_MAX: Duration = Duration::from_secs(365 * 24 * 3600);
/// `client-api-version`, which etcd's Go client tells.
static CLIENT_API_VERSION: HeaderName = HeaderName::from_static("client-api-version");

/// A call whose head was read.
pub(crate) enum Opened<B> {
    /// It came to its outcome, or answers with a stream that reads the rest.
    Done(Result<Reply, Status>),
    /// Its message is still to come.
    Call(UnaryCall<B>),
}

/// Begins a call with framed messages in `body`.
pub(crate) fn open<B>(
    gate: &Arc<Gate>,
    origin: Origin,
    method: Method,
    metadata: &HeaderMap,
    body: B,
    stopping: Stopping,
) -> Opened<B>
where
    B: Body<Data = Bytes> + Unpin + Send + 'static,
{
    let head = read_head(gate, method, metadata);
    let require_leader = head.as_ref().is_ok_and(|head| head.require_leader);
    let record = Record::start(Request::new(gate, origin, metadata, require_leader, stopping), method, metadata);
    let request = record.request();
    let head = match head.and_then(|head| request.check_member(method).map(|()| head)) {
        Ok(head) => head,
        Err(status) => return Opened::Done(record.finish(Err(status), None)),
    };

    let deadline = head.timeout.map(|timeout| Instant::now() + timeout.min(CALL_TIMEOUT_MAX));
    let reader = request.origin().messages(body, gate.message_bytes_max(), head.encoding);
    let stream = match method {
        Method::Watch => watch::watch(request.clone(), reader),
        Method::LeaseKeepAlive => lease::keep_alive(request.clone(), reader),
        _ => return Opened::Call(UnaryCall { record, reader, deadline }),
    };
    Opened::Done(record.finish(Ok(stream), deadline))
}

fn read_head(gate: &Gate, method: Method, metadata: &HeaderMap) -> Result<CallHead, Status> {
    let version = metadata.get(&CLIENT_API_VERSION).map(|value| str::from_utf8(value.as_bytes())).transpose();
    let version = version.map_err(|_| INVALID_CLIENT_API_VERSION)?;
    gate.metrics.client_versions.count(version, method.kind() != Kind::Unary);

    let head = CallHead::read(metadata)?;
    if head.timeout.is_some_and(|timeout| timeout < CALL_TIMEOUT_MIN) { Err(DEADLINE_EXCEEDED) } else { Ok(head) }
}

/// Makes a whole call.
pub(crate) async fn call<B>(
    gate: &Arc<Gate>,
    origin: Origin,
    method: Method,
    metadata: &HeaderMap,
    body: B,
    stopping: Stopping,
) -> Result<Reply, Status>
where
    B: Body<Data = Bytes> + Unpin + Send + 'static,
{
    match open(gate, origin, method, metadata, body, stopping) {
        Opened::Done(outcome) => outcome,
        Opened::Call(mut call) => {
            let outcome = call.outcome().await;
            call.finish(outcome)
        }
    }
}

/// A call whose caller says one thing.
pub(crate) struct UnaryCall<B> {
    record: Record,
    reader: MessageReader<B>,
    deadline: Option<Instant>,
}

impl<B: Body<Data = Bytes> + Unpin> UnaryCall<B> {
    /// Borrows the call, since a future that took it would hold it twice. [`Self::finish`] follows.
    pub(crate) async fn outcome(&mut self) -> Result<Reply, Status> {
        match self.deadline {
            None => self.answered().await,
            Some(deadline) => {
                let answered = tokio::time::timeout_at(deadline.into(), self.answered());
                Box::pin(answered).await.unwrap_or(Err(DEADLINE_EXCEEDED))
            }
        }
    }

    pub(crate) fn finish(self, outcome: Result<Reply, Status>) -> Result<Reply, Status> {
        self.record.finish(outcome, self.deadline)
    }

    async fn answered(&mut self) -> Result<Reply, Status> {
        let bytes = self.reader.unary().await?;
        self.record.received(&bytes);

        let (request, method) = (self.record.request(), self.record.method());
        if let Some(stages) = self.record.stages() {
            return Box::pin(stages.run(method.operation(), dispatch::answer(request, method, bytes))).await;
        }
        match method {
            Method::Range => {
                let (call, range) = admit(request, method, bytes).await?;
                kv::range(&call, &range).await
            }
            Method::Put => {
                let (call, put) = admit(request, method, bytes).await?;
                kv::put(&call, put).await
            }
            // The others are rarer, or wait long. The box keeps the future of these two small.
            _ => Box::pin(dispatch::answer(request, method, bytes)).await,
        }
    }
}
