//! A call from its head to its outcome: deadline, metadata, the rights of its caller, and its counters.
//!
//! Does not own where it came from (gRPC, the JSON gateway), which function answers it ([`super::dispatch`]), nor what methods do.
//! Invariant: no answer leaves before the call was judged, and each call is counted once.

use super::patience::Patience;
use super::turns::OwnTurns;
use super::{ClientSurface, Stopping, ending, kv, lease, slow, watch};
use crate::api::record::CallRecord;
use crate::auth::Credentials;
use bytes::Bytes;
use futures::Stream;
use http::header::{HeaderMap, HeaderValue};
use http_body::Body;
use quorate_member::spans::TRACEPARENT;
use quorate_net::connection::ConnectionInfo;
use quorate_net::grpc::body::{Chunk, ChunkStream};
use quorate_net::grpc::failure::{self, DEADLINE_EXCEEDED, INVALID_CLIENT_API_VERSION, NO_LEADER, NOT_FOR_LEARNERS};
use quorate_net::grpc::head::CallHead;
use quorate_net::grpc::request::MessageReader;
use quorate_net::grpc::room::Room;
use quorate_net::grpc::status::{Code, Status};
use quorate_net::method::{Kind, Method};
use std::borrow::Cow;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::{Instant, Sleep};

/// Who waits for less than this has gone when the call begins.
const CALL_TIMEOUT_MIN: Duration = Duration::from_micros(1);
/// Longer waits than this are not told from it.
const CALL_TIMEOUT_MAX: Duration = Duration::from_secs(365 * 24 * 3600);
/// The end of a call whose caller went away.
const GIVEN_UP: Status = Status { code: Code::Canceled, message: Cow::Borrowed("context canceled") };
/// `client-api-version`, which etcd's Go client tells.
const CLIENT_API_VERSION: &str = "client-api-version";

/// What a method answers.
pub(crate) enum Reply {
    /// One framed message.
    Message(Bytes),
    /// Framed messages as they come.
    Stream(ChunkStream),
}

/// A call with everything that answering it needs.
pub(super) struct Call {
    pub(super) surface: Arc<ClientSurface>,
    /// The number of the connection that it came by.
    pub(super) connection: u32,
    pub(super) method: Method,
    pub(super) require_leader: bool,
    pub(super) stopping: Stopping,
    pub(super) credentials: Option<Box<Credentials>>,
    /// Whether it was judged, or needs no judgement; see [`client`].
    pub(super) judged: AtomicBool,
    /// Its newest command; 0: it had none.
    pub(super) command: AtomicU64,
    /// Whether it is a transaction that can write nothing.
    pub(super) reads_only: AtomicBool,
}

/// A call whose head was read.
pub(crate) enum Opened<B> {
    /// It came to its outcome, or answers with a stream that reads the rest.
    Done(Result<Reply, Status>),
    /// Its message is still to come.
    Call(UnaryCall<B>),
}

/// Begins a call with the metadata in `headers` and framed messages in `body`. `connection`: the number of the one that
/// it came by. `info`: of the caller's connection, unless the caller is this process.
pub(crate) fn open<B>(
    surface: &Arc<ClientSurface>,
    connection: u32,
    info: Option<&ConnectionInfo>,
    method: Method,
    headers: &HeaderMap,
    body: B,
    stopping: Stopping,
) -> Opened<B>
where
    B: Body<Data = Bytes> + Unpin + Send + 'static,
{
    let mut record = CallRecord::start(surface.metrics.clone(), method, info.and_then(|info| info.remote.clone()));
    let common_name = info.and_then(|info| info.common_name.as_ref());
    if let Some(tracer) = &surface.tracer {
        let traceparent = headers.get(TRACEPARENT).map(HeaderValue::as_bytes);
        record.span = tracer.begin(method, traceparent);
    }
    let client_version = headers.get(CLIENT_API_VERSION).map(|value| str::from_utf8(value.as_bytes())).transpose();
    let head = client_version.map_err(|_| INVALID_CLIENT_API_VERSION).and_then(|version| {
        surface.metrics.client_versions.count(version, method.kind() != Kind::Unary);
        CallHead::read(headers)
    });
    let head = match head {
        Ok(head) => head,
        Err(status) => return Opened::Done(recorded(Err(status), record, None, None)),
    };
    let call = Call {
        surface: surface.clone(),
        connection,
        method,
        require_leader: head.require_leader,
        stopping,
        credentials: Credentials::read(headers, common_name),
        judged: AtomicBool::new(false),
        command: AtomicU64::new(0),
        reads_only: AtomicBool::new(false),
    };
    let deadline = head.timeout.map(|timeout| Instant::now() + timeout.min(CALL_TIMEOUT_MAX));
    let in_time =
        if head.timeout.is_some_and(|timeout| timeout < CALL_TIMEOUT_MIN) { Err(DEADLINE_EXCEEDED) } else { Ok(()) };
    if let Err(status) = in_time.and_then(|()| call.check_member()) {
        return Opened::Done(recorded(Err(status), record, None, None));
    }
    let reader = MessageReader::new(body, surface.message_bytes_max(), head.encoding)
        .within(Room::new(&surface.loads, connection));
    match method {
        Method::Watch => Opened::Done(recorded(Ok(watch::watch(call, reader)), record, deadline, None)),
        Method::LeaseKeepAlive => Opened::Done(recorded(Ok(lease::keep_alive(call, reader)), record, deadline, None)),
        _ => Opened::Call(UnaryCall { call, reader, record: Some(record), deadline, request: None }),
    }
}

/// Makes a call from inside the process, with all that gRPC's has: metadata, deadline, counters. `body` holds framed
/// messages; `connection` is the number of the one whose request it answers.
pub(crate) async fn call<B>(
    surface: &Arc<ClientSurface>,
    connection: u32,
    method: Method,
    metadata: &HeaderMap,
    body: B,
    stopping: Stopping,
) -> Result<Reply, Status>
where
    B: Body<Data = Bytes> + Unpin + Send + 'static,
{
    match open(surface, connection, None, method, metadata, body, stopping) {
        Opened::Done(outcome) => outcome,
        Opened::Call(mut call) => {
            let outcome = call.outcome().await;
            concluded(call, outcome)
        }
    }
}

/// A call that came to its outcome, told if it was slow, and counted.
pub(crate) fn concluded<B>(mut call: UnaryCall<B>, outcome: Result<Reply, Status>) -> Result<Reply, Status> {
    let record = call.record.take().expect("it is concluded once");
    let Some(request) = call.request.take() else { return recorded(outcome, record, call.deadline, None) };
    let (surface, method) = (&call.call.surface, call.call.method);
    let answer = match &outcome {
        Ok(Reply::Message(bytes)) => slow::Told::Message(bytes),
        Ok(Reply::Stream(_)) => {
            let surface = surface.clone();
            let untold = slow::is_told(method).then(|| Box::new(Untold { surface, method, request, bytes: 0 }));
            return recorded(outcome, record, call.deadline, untold);
        }
        Err(status) => slow::Told::Refused(status),
    };
    slow::tell_if_slow(surface, method, &record, &request, call.call.command.load(Ordering::Relaxed), answer);
    recorded(outcome, record, call.deadline, None)
}

/// What is needed to tell of a slow call whose answer is made while it is sent.
struct Untold {
    surface: Arc<ClientSurface>,
    method: Method,
    request: Bytes,
    bytes: u64,
}

/// Counts a call's outcome; a stream is counted while it lasts, and ends at the deadline.
fn recorded(
    outcome: Result<Reply, Status>,
    mut record: CallRecord,
    deadline: Option<Instant>,
    untold: Option<Box<Untold>>,
) -> Result<Reply, Status> {
    match outcome {
        Ok(Reply::Message(bytes)) => {
            record.sent(1, bytes.len());
            record.end(Code::Ok);
            Ok(Reply::Message(bytes))
        }
        Ok(Reply::Stream(stream)) => {
            let deadline = deadline.map(|deadline| Box::pin(tokio::time::sleep_until(deadline)));
            Ok(Reply::Stream(Box::pin(Recorded { stream, deadline, record, untold })))
        }
        Err(status) => {
            record.end(status.code);
            Err(status)
        }
    }
}

/// A streamed answer that is counted, told of if it was slow, and ends at its deadline.
struct Recorded {
    stream: ChunkStream,
    deadline: Option<Pin<Box<Sleep>>>,
    record: CallRecord,
    untold: Option<Box<Untold>>,
}

impl Recorded {
    fn sent(&mut self, chunk: &Chunk) {
        self.record.sent(chunk.messages, chunk.bytes.len());
        if let Some(untold) = &mut self.untold {
            untold.bytes += chunk.bytes.len() as u64;
        }
    }

    /// `failure`: why there is no more, if not because all was said.
    fn end(&mut self, failure: Option<&Status>) {
        self.record.end(failure.map_or(Code::Ok, |status| status.code));
        self.tell(failure);
    }

    fn tell(&mut self, failure: Option<&Status>) {
        if let Some(Untold { surface, method, request, bytes }) = self.untold.take().map(|untold| *untold) {
            let answer = failure.map_or(slow::Told::Pieces(bytes), slow::Told::Refused);
            slow::tell_if_slow(&surface, method, &self.record, &request, 0, answer);
        }
    }
}

impl Drop for Recorded {
    fn drop(&mut self) {
        self.tell(Some(&GIVEN_UP));
    }
}

impl Stream for Recorded {
    type Item = Result<Chunk, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if let Some(deadline) = &mut self.deadline
            && deadline.as_mut().poll(cx).is_ready()
        {
            self.end(Some(&DEADLINE_EXCEEDED));
            return Poll::Ready(Some(Err(DEADLINE_EXCEEDED)));
        }
        let item = ready!(self.stream.as_mut().poll_next(cx));
        match &item {
            Some(Ok(chunk)) => self.sent(chunk),
            Some(Err(status)) => self.end(Some(status)),
            None => self.end(None),
        }
        Poll::Ready(item)
    }
}

/// What a learner answers: as in etcd serializable ranges (which `kv` looks at), status and snapshots; beyond etcd
/// watches, which tell what this member has applied and promise no more elsewhere.
fn serves_as_learner(method: Method) -> bool {
    matches!(method, Method::Range | Method::Status | Method::Snapshot | Method::Watch)
}

/// What a member tells whose data is not to be trusted: nothing that comes from the data.
fn serves_without_data(method: Method) -> bool {
    matches!(
        method,
        Method::Status
            | Method::MemberList
            | Method::MoveLeader
            | Method::Defragment
            | Method::HealthCheck
            | Method::HealthList
            | Method::HealthWatch
    )
}

/// A call whose caller says one thing.
pub(crate) struct UnaryCall<B> {
    call: Call,
    reader: MessageReader<B>,
    /// There until the call is concluded.
    record: Option<CallRecord>,
    deadline: Option<Instant>,
    /// What the caller said, for the line that tells of a slow request. One that said nothing has itself to blame.
    request: Option<Bytes>,
}

impl<B> Drop for UnaryCall<B> {
    /// A caller that gave up is the one who found it slow.
    fn drop(&mut self) {
        if let (Some(record), Some(request)) = (&self.record, &self.request) {
            let Call { surface, method, command, .. } = &self.call;
            let command = command.load(Ordering::Relaxed);
            slow::tell_if_slow(surface, *method, record, request, command, slow::Told::Refused(&GIVEN_UP));
        }
    }
}

impl<B: Body<Data = Bytes> + Unpin> UnaryCall<B> {
    pub(crate) async fn outcome(&mut self) -> Result<Reply, Status> {
        match self.deadline {
            None => self.answered().await,
            Some(deadline) => {
                Box::pin(tokio::time::timeout_at(deadline, self.answered())).await.unwrap_or(Err(DEADLINE_EXCEEDED))
            }
        }
    }

    async fn answered(&mut self) -> Result<Reply, Status> {
        let bytes = self.reader.unary().await?;
        if let Some(record) = &self.record {
            record.received(bytes.len());
        }
        self.request = Some(bytes.clone());
        {
            // Its end is that of the block: nothing of it is kept in the future while the call waits for a repair.
            let reply = if let Some(stages) = self.record.as_ref().and_then(CallRecord::stages) {
                let operation = self.call.method.operation();
                Box::pin(stages.run(operation, self.call.answer_any(bytes))).await
            } else {
                match self.call.method {
                    Method::Range => kv::range(&self.call, bytes).await,
                    Method::Put => kv::put(&self.call, bytes).await,
                    // The others are rarer, or wait long: kept out of the way so that a call's future stays small.
                    _ => Box::pin(self.call.answer_any(bytes)).await,
                }
            };
            if let Some(record) = &mut self.record {
                record.reads_only = self.call.reads_only.load(Ordering::Relaxed);
            }
            let is_broken = matches!(&reply, Err(status) if status.code == Code::DataLoss);
            if !is_broken || !matches!(self.call.method, Method::Range) {
                let reply = reply?;
                self.call.must_be_judged()?;
                return Ok(reply);
            }
        }
        let request = self.request.clone().unwrap_or_default();
        let reply = Box::pin(self.call.range_when_repaired(request)).await?;
        self.call.must_be_judged()?;
        Ok(reply)
    }
}

impl Call {
    /// Whether this member may answer such a call at all.
    fn check_member(&self) -> Result<(), Status> {
        let status = self.surface.backend.status();
        if self.require_leader && status.leader == 0 {
            return Err(NO_LEADER);
        }
        if status.is_learner && !serves_as_learner(self.method) {
            return Err(NOT_FOR_LEARNERS);
        }
        if self.surface.backend.reader().is_quarantined() && !serves_without_data(self.method) {
            return Err(quorate_store::error::Error::Corrupt.into());
        }
        Ok(())
    }

    /// A call that may wait for as long as it likes, but not longer than the server serves.
    pub(super) async fn unless_stopped(
        &self,
        answer: impl Future<Output = Result<Bytes, Status>>,
    ) -> Result<Bytes, Status> {
        tokio::select! {
            outcome = answer => outcome,
            () = ending::stopped(self.stopping.clone()) => Err(failure::STOPPED),
        }
    }

    /// As [`Turns::next`].
    pub(super) fn turn(&self) -> impl Future<Output = ()> + Send + use<> {
        self.surface.turns.own().next(self.connection)
    }

    /// For an answer that is made piece by piece.
    pub(super) fn own_turns(&self) -> OwnTurns {
        OwnTurns::new(self.surface.turns.own(), self.connection)
    }

    /// A range that met a broken record: again, while it may be repaired.
    async fn range_when_repaired(&self, bytes: Bytes) -> Result<Reply, Status> {
        let mut patience = Patience::default();
        loop {
            match kv::range(self, bytes.clone()).await {
                Err(status)
                    if status.code == Code::DataLoss
                        && patience.allows(self.surface.backend.reader().awaits_repair()) =>
                {
                    patience.wait().await;
                }
                outcome => return outcome,
            }
        }
    }
}
