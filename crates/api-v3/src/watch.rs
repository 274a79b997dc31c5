//! The watch service, in which one client stream carries any number of watchers.
//!
//! Responses are built one chunk at a time, when the connection asks for more. This gives backpressure: while a client
//! is slow, no events are taken from the store's watch hub, whose queue for the stream is bounded.
//!
//! Each watcher is authorized when it is created. It is authorized again when authentication is enabled, and after each
//! change of users or roles, before it gets further events.

use crate::eager_progress::{EagerProgress, Recipients};
use crate::errors::decode_streamed;
use crate::large_events::{self, Batch};
use crate::watch_logins::{Login, Logins};
use crate::watch_response::{Fields, put_response};
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::task::AtomicWaker;
use futures::{FutureExt, Stream};
use http_body::Body;
use quorate_api_core::activity::Client;
use quorate_api_core::{AbortSignal, Admission, Authorized, Reply, Request, periodic_timer};
use quorate_net::fair::CALL_WORK;
use quorate_net::grpc::body::{Chunk, ChunkStream};
use quorate_net::grpc::request::MessageReader;
use quorate_net::grpc::status::{Code, Status};
use quorate_net::grpc::watch_login::NEEDS_OWN_STREAM;
use quorate_net::memory::{MemoryPermit, Resource};
use quorate_net::scheduler::{self, LARGE_BYTES};
use quorate_proto::etcdserverpb::watch_create_request::FilterType;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{WatchCreateRequest, WatchRequest};
use quorate_proto::method::Method;
use quorate_proto::quoratepb::Counts;
use quorate_store::auth::AuthAction;
use quorate_store::error::Error;
use quorate_store::kv::range::KeyRange;
use quorate_store::watch::{Delivery, LargeEvents, StreamLimits, WatchRefused, WatchSpec, WatchStream};
use quorate_telemetry::metrics::StreamFailure;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, HashSet, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Instant;
use tokio::time::Interval;

/// Maximum total size of the events that the store's watch hub queues for one stream, in bytes. It holds a burst of large
/// writes, which would otherwise make the stream's watchers fall behind and overtake each other.
const QUEUE_BYTES_MAX: usize = 16 << 20;

/// Maximum number of watchers on one stream.
const WATCHERS_MAX: usize = 200_000;

/// Estimated bytes of memory that one watcher uses here and in the store's watch hub, not counting its key range.
const WATCHER_BYTES: usize = 640;

/// Target size of a chunk, in bytes. A chunk is a batch of responses that is passed to the connection at once. A chunk
/// may exceed this size, for example if one revision has many events.
///
/// The size is small for two reasons. The server holds a chunk in memory for each slow client. And while a thread
/// encodes a chunk, it serves no other client.
const CHUNK_BYTES: usize = 64 << 10;

/// Maximum number of the client's requests that the stream handles while it builds one chunk (a batch of responses).
/// Handling this many takes well under a millisecond.
const REQUESTS_PER_CHUNK: usize = 256;

/// The work of sending an event, apart from its bytes.
const EVENT_WORK: u64 = 3 << 10;

/// The watch id of responses that belong to no single watcher.
const NO_WATCHER: i64 = -1;

/// Ends a stream that began before `auth enable`. After this code, clients open a new stream and resume their watches.
const LOGIN_REQUIRED: Status = Status {
    code: Code::Unavailable,
    message: Cow::Borrowed("quorate: authentication has been enabled, so this watch must resume with a login"),
};

/// Lets the store's watch hub wake the stream's task from any thread.
#[derive(Default)]
struct Wakeup {
    /// Whether the watch hub may have deliveries (events or notifications) queued for the stream.
    is_signaled: AtomicBool,
    waker: AtomicWaker,
}

/// The state of one Watch call. It implements `Stream`, and yields the call's responses.
struct WatchCall<B> {
    request: Arc<Request>,
    /// It is set if each watcher brings its own token.
    logins: Option<Logins>,
    reader: MessageReader<B>,
    /// Whether the client has closed its side of the stream. Its watchers continue to get events.
    half_closed: bool,
    /// The handle through which the store's watch hub delivers this call's events. It is `None` until the first request
    /// to create a watcher has been authorized.
    stream: Option<Arc<WatchStream>>,
    wakeup: Arc<Wakeup>,
    /// The watchers by their ids.
    watchers: BTreeMap<i64, Watcher>,
    /// Counts the memory of this stream's watchers against the connection's memory limit.
    held: MemoryPermit,
    /// Ids of the watchers that accept large responses in fragments.
    fragmented: BTreeSet<i64>,
    /// Timer for periodic progress notifications. It is `None` until a watcher is created with `progress_notify`.
    progress: Option<Interval>,
    /// Decides when to send extra progress notifications between the client's progress requests. Only a client that
    /// sends such requests often, as the Kubernetes API server does, gets the extra notifications.
    eager: EagerProgress,
    /// A create request that waits for a rate limit, or for this member to catch up with the leader. The stream reads
    /// no further requests until this one is handled.
    deferred: Option<DeferredRequest>,
    /// Events and notifications that were taken from the watch hub, but did not fit into the previous chunk of
    /// responses. This happens when one revision has events for many watchers.
    unsent: VecDeque<Delivery>,
    /// The responses for events that are too large to encode at once. Nothing else is sent until they have ended.
    large: Option<ChunkStream>,
    /// Counts `unsent` against the memory budget.
    unsent_held: Option<MemoryPermit>,
    /// Set while the stream waits for the thread's scheduler (`scheduler::acquire_slot`) to pick this connection.
    turn: Option<BoxFuture<'static, ()>>,
    /// Whether the stream has had a turn since its last request. It then needs no other to find that it has nothing to do.
    has_had_turn: bool,
    abort_signal: AbortSignal,
}

/// A request to create a watcher. It is put aside until a rate limit admits it, or until this member has caught up with
/// the leader.
struct DeferredRequest {
    wait: Admission,
    /// The request's stage after `wait` completes. It records that this wait is over.
    stage: Stage,
    /// The request as the client sent it.
    bytes: Bytes,
}

/// The progress of a request to create a watcher. The request may have to wait for this member to catch up with the
/// leader, and then for a rate limit. The stage ensures that neither wait is repeated.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    New,
    /// The request has waited for this member to catch up with the leader, because its auth token was newer than this
    /// member's users and roles. The request reaches this stage even if the wait fails.
    CaughtUp,
    /// The request has waited for the operator's rate limits, and may proceed.
    Admitted,
}

/// The user and the key range of a watcher, which are kept to authorize it again.
struct Watcher {
    call: Authorized,
    login: Option<Arc<Login>>,
    key: Bytes,
    range_end: Bytes,
    /// The auth revision (the version of users and roles) at which `reauthorize` last checked this watcher, or 0 before
    /// the first check.
    checked_revision: u64,
}

/// Starts a Watch call, and returns the stream of its responses.
pub(super) fn watch<B>(request: Arc<Request>, logins: Option<Logins>, reader: MessageReader<B>) -> Reply
where
    B: Body<Data = Bytes> + Unpin + Send + 'static,
{
    request.keep_identity();
    Reply::Stream(Box::pin(WatchCall {
        logins,
        reader,
        half_closed: false,
        stream: None,
        wakeup: Arc::default(),
        watchers: BTreeMap::new(),
        held: request.connection().empty_permit(Resource::Watchers),
        fragmented: BTreeSet::new(),
        progress: None,
        eager: EagerProgress::new(Client::of(request.connection()).map_or("", |client| client.library())),
        deferred: None,
        unsent: VecDeque::new(),
        large: None,
        unsent_held: None,
        turn: None,
        has_had_turn: false,
        abort_signal: AbortSignal::for_events(&request),
        request,
    }))
}

impl<B: Body<Data = Bytes> + Unpin + Send> Stream for WatchCall<B> {
    type Item = Result<Chunk, Status>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let call = self.get_mut();
        if let Poll::Ready(status) = call.abort_signal.poll(cx) {
            return Poll::Ready(Some(Err(status)));
        }

        loop {
            if let Some(large) = &mut call.large {
                match ready!(large.as_mut().poll_next(cx)) {
                    None => call.large = None,
                    item => return Poll::Ready(item),
                }
            }
            let chunk = ready!(call.poll_chunk(cx))?;
            if !chunk.is_empty() {
                return Poll::Ready(Some(Ok(Chunk { bytes: Bytes::from(chunk.bytes), messages: chunk.messages })));
            }
        }
    }
}

impl<B> Drop for WatchCall<B> {
    fn drop(&mut self) {
        self.request.count_watchers(-(self.watchers.len() as i64));
    }
}

/// A buffer of watch responses, each in its gRPC frame. Its contents are passed to the connection at once, as one
/// `Chunk`.
#[derive(Default)]
struct ResponseBuffer {
    bytes: Vec<u8>,
    messages: u64,
}

impl ResponseBuffer {
    fn is_empty(&self) -> bool {
        self.messages == 0
    }

    fn put(&mut self, fields: &Fields<'_>, events: &[Bytes]) {
        put_response(&mut self.bytes, fields, events);
        self.messages += 1;
    }
}

impl<B: Body<Data = Bytes> + Unpin> WatchCall<B> {
    /// Gathers the next responses. The result is empty only if large events come first.
    fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Result<ResponseBuffer, Status>> {
        ready!(self.poll_turn(cx));

        // Handle new requests only when all pending events are sent. A request may cancel a watcher, and the client
        // must get no event of that watcher after the cancellation.
        let mut chunk = ResponseBuffer::default();
        if self.unsent.is_empty() {
            self.handle_requests(cx, &mut chunk)?;
        } else {
            self.deliver(&mut chunk, Instant::now());
        }

        if let (Some(progress), Some(stream)) = (&mut self.progress, &self.stream) {
            while progress.poll_tick(cx).is_ready() {
                stream.interval_passed();
            }
        }

        // Ask the watch hub for a progress notification only if no events wait in `unsent`. The notification
        // tells the client that it has received all events up to some revision. But the hub counts the waiting events
        // as delivered, so it could name too high a revision.
        if self.unsent.is_empty() && self.eager.poll_check(cx, self.watchers.len()) {
            self.request_progress(&mut chunk, Instant::now());
        }

        while chunk.is_empty() && self.large.is_none() {
            ready!(self.poll_events(cx, &mut chunk))?;
        }

        if chunk.bytes.len() as u64 >= LARGE_BYTES {
            scheduler::record_work(chunk.bytes.len() as u64);
        }
        Poll::Ready(Ok(chunk))
    }

    /// Keeps a busy stream from starving the thread's other connections. If the thread has done much expensive work
    /// recently, waits until its scheduler (`scheduler`) picks this connection. Otherwise returns `Ready` at
    /// once.
    fn poll_turn(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        // An idle stream must not queue again. Its turn wakes it, so a few such streams would keep the scheduler busy for ever.
        let is_idle = self.has_had_turn && self.unsent.is_empty() && !self.wakeup.is_signaled.load(Ordering::Acquire);
        if self.turn.is_none() && !is_idle && scheduler::is_saturated() {
            self.turn = Some(Box::pin(scheduler::acquire_slot(self.request.connection())));
        }
        if let Some(turn) = &mut self.turn {
            ready!(turn.as_mut().poll(cx));
            (self.turn, self.has_had_turn) = (None, true);
        }
        Poll::Ready(())
    }

    /// Takes the stream's deliveries (events and notifications) from the store's watch hub, and appends responses for
    /// them to `chunk`. Deliveries that do not fit are kept in `unsent` and `large` for a later poll.
    fn poll_events(&mut self, cx: &mut Context<'_>, chunk: &mut ResponseBuffer) -> Poll<Result<(), Status>> {
        debug_assert!(self.unsent.is_empty() && self.large.is_none(), "pending deliveries must be sent first");

        // Register the waker before reading the flag, so that a signal between the two steps is not lost.
        self.wakeup.waker.register(cx.waker());
        let Some(stream) = self.stream.as_ref().filter(|_| self.wakeup.is_signaled.swap(false, Ordering::AcqRel))
        else {
            return Poll::Pending;
        };

        let started = Instant::now();
        let (mut large, unsent) = stream.next_with_large(CHUNK_BYTES);
        if large.is_empty() && unsent.is_empty() {
            return Poll::Ready(Ok(()));
        }
        self.unsent = unsent.into();

        // One call of `next_with_large` takes only about `CHUNK_BYTES` of events, so the watch hub may have more. Set
        // `is_signaled` again, so that the next poll asks for them.
        self.wakeup.is_signaled.store(true, Ordering::Release);
        self.reauthorize(&mut large, chunk)?;
        if large.is_empty() {
            self.deliver(chunk, started);
        } else {
            let batch =
                |events: LargeEvents| Batch { takes_fragments: self.fragmented.contains(&events.watch_id), events };
            self.large = Some(large_events::responses(self.request.clone(), large.into_iter().map(batch).collect()));
        }

        if !self.unsent.is_empty() {
            self.unsent_held = self.request.connection().charge_response(shared_bytes(&self.unsent));
        }
        Poll::Ready(Ok(()))
    }

    /// Handles the client's requests, and appends their responses to `chunk`. Stops when no request is ready, when
    /// `chunk` is full, or after [`REQUESTS_PER_CHUNK`] requests.
    fn handle_requests(&mut self, cx: &mut Context<'_>, chunk: &mut ResponseBuffer) -> Result<(), Status> {
        for _ in 0..REQUESTS_PER_CHUNK {
            while let Some(DeferredRequest { wait, stage, bytes }) = &mut self.deferred {
                let Poll::Ready(waited) = wait.as_mut().poll(cx) else { return Ok(()) };
                let (stage, bytes) = (*stage, bytes.clone());
                self.deferred = None;
                waited?;
                self.handle_request(bytes, stage, chunk)?;
            }
            if self.half_closed {
                return Ok(());
            }
            if chunk.bytes.len() >= CHUNK_BYTES {
                break;
            }

            match self.reader.poll_message(cx) {
                Poll::Pending => return Ok(()),
                // As in etcd, watchers continue after the client has closed its side of the stream.
                Poll::Ready(None) => self.half_closed = true,
                Poll::Ready(Some(Err(status))) => {
                    self.request.api().metrics.stream_failed(StreamFailure::WatchReceive);
                    return Err(status);
                }
                Poll::Ready(Some(Ok(bytes))) => {
                    self.request.count_received(Method::Watch, &bytes);
                    self.handle_request(bytes, Stage::New, chunk)?;
                }
            }
        }

        // The loop stopped at a limit, so more requests may be ready. Wake this task, so that the next poll handles
        // them.
        cx.waker().wake_by_ref();
        Ok(())
    }

    /// Handles one request of the client. A request to create a watcher may have to wait, for example for a rate limit,
    /// and is then passed to this method again. `stage` tells which waits are already over.
    fn handle_request(&mut self, bytes: Bytes, stage: Stage, chunk: &mut ResponseBuffer) -> Result<(), Status> {
        let started = Instant::now();
        self.has_had_turn = false;
        scheduler::record_work(CALL_WORK + bytes.len() as u64);
        let request: WatchRequest = decode_streamed(Method::Watch, bytes.clone())?;

        match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => {
                let login =
                    self.logins.as_ref().map(|logins| logins.read(self.request.origin(), &bytes)).transpose()?;
                let caller = login.as_ref().map_or(&self.request, |login| &login.request).clone();
                // As in etcd, a negative start revision is refused before the request is authorized.
                if create.start_revision < 0 {
                    refuse(&caller, &create, &refusal_text(WatchRefused::Compacted), chunk);
                } else {
                    match self.authorize(&caller, &create, bytes, stage) {
                        Some(Ok(call)) => self.create(call, login, &create, chunk),
                        Some(Err(status)) => refuse(&caller, &create, &status.go_text(), chunk),
                        None => return Ok(()),
                    }
                }
            }
            Some(RequestUnion::CancelRequest(cancel)) => self.cancel(cancel.watch_id, "", chunk),
            Some(RequestUnion::ProgressRequest(_)) => {
                self.eager.note_request(started);
                self.request_progress(chunk, started);
            }
            None => {}
        }

        self.request.api().metrics.counts.watch_control_seconds.observe(started.elapsed().as_secs_f64());
        Ok(())
    }

    /// Asks the watch hub which revision all watchers of the stream have reached, and appends a progress notification
    /// with that revision to `chunk`. If a watcher still has events to receive, the hub delivers the notification
    /// later, after those events.
    fn request_progress(&mut self, chunk: &mut ResponseBuffer, started: Instant) {
        self.unsent.extend(self.stream.as_deref().and_then(WatchStream::request_progress));
        self.deliver(chunk, started);
    }

    /// Authorizes a request to create a watcher, and applies the operator's limits to it. Returns `None` if the request
    /// must wait for a rate limit, or for this member to catch up with the leader. The request is then kept in
    /// `deferred`, and authorized again after the wait.
    fn authorize(
        &mut self,
        caller: &Arc<Request>,
        create: &WatchCreateRequest,
        bytes: Bytes,
        stage: Stage,
    ) -> Option<Result<Authorized, Status>> {
        let action = AuthAction::Watch { key: &create.key, range_end: &create.range_end };
        let outcome = match stage {
            Stage::New => caller.authorize_unless_behind(action),
            Stage::CaughtUp | Stage::Admitted => Some(caller.authorize_applied(action)),
        };

        let (wait, stage) = match &outcome {
            None => {
                // The auth token is newer than this member's users and roles, so wait until the member has caught up
                // with the leader. Ignore an error of that wait, because the token is checked again afterwards anyway.
                let request = self.request.clone();
                (async move { request.catch_up().await.or(Ok(())) }.boxed(), Stage::CaughtUp)
            }
            Some(Ok(call)) if stage != Stage::Admitted => match call.admit(action) {
                // One user's limit must not delay the others.
                Some(_) if self.logins.is_some() => return Some(Err(NEEDS_OWN_STREAM)),
                Some(wait) => (wait, Stage::Admitted),
                None => return outcome,
            },
            Some(_) => return outcome,
        };
        self.deferred = Some(DeferredRequest { wait, stage, bytes });
        None
    }

    /// Registers a watcher with the store's watch hub. Appends a response to `chunk` that confirms or refuses the
    /// watcher.
    fn create(
        &mut self,
        call: Authorized,
        login: Option<Arc<Login>>,
        request: &WatchCreateRequest,
        chunk: &mut ResponseBuffer,
    ) {
        let bytes = watcher_bytes(&request.key, &request.range_end, login.as_deref());
        if !self.held.grow_by(bytes) {
            return refuse(call.request(), request, &refusal_text(WatchRefused::TooMany), chunk);
        }

        // Copy the keys. A slice would keep the whole request message in memory, which may be far larger.
        let (key, range_end) = (Bytes::copy_from_slice(&request.key), Bytes::copy_from_slice(&request.range_end));
        let filtered = |filter: FilterType| request.filters.contains(&(filter as i32));
        let spec = WatchSpec {
            watch_id: request.watch_id,
            range: watched_range(key.clone(), range_end.clone()),
            start_revision: request.start_revision,
            no_put: filtered(FilterType::Noput),
            no_delete: filtered(FilterType::Nodelete),
            prev_kv: request.prev_kv,
            progress_notify: request.progress_notify,
        };

        let stream = self.stream.get_or_insert_with(|| open_stream(&call, self.wakeup.clone()));
        let (watch_id, revision) = match stream.create(spec) {
            Ok(created) => created,
            Err(refused) => {
                self.held.shrink_by(bytes);
                return refuse(call.request(), request, &refusal_text(refused), chunk);
            }
        };

        chunk.put(&Fields { created: true, ..Fields::new(&call.header(revision), watch_id) }, &[]);
        self.request.count_watchers(1);
        call.request().note_watch(request, None);
        if request.fragment {
            self.fragmented.insert(watch_id);
        }
        if request.progress_notify {
            self.progress.get_or_insert_with(|| periodic_timer(call.api().limits().progress_interval));
            self.eager.subscribe(watch_id);
        }
        // The token may have been ahead of this member when the stream was opened.
        call.request().keep_identity();
        if let (Some(logins), Some(login)) = (&mut self.logins, &login) {
            logins.keep(login);
        }
        self.watchers.insert(watch_id, Watcher { call, login, key, range_end, checked_revision: 0 });
    }

    /// Checks the permission of each watcher whose events or notifications wait to be sent (in `unsent` or `large`). If
    /// the watcher's user may no longer read the watched keys, cancels the watcher and drops what was waiting for it.
    ///
    /// Call this after taking events from the watch hub, and before sending them. The check then sees every change of
    /// permissions that preceded those events. So a watcher gets no event that was written after its user lost the
    /// permission.
    fn reauthorize(&mut self, large: &mut Vec<LargeEvents>, chunk: &mut ResponseBuffer) -> Result<(), Status> {
        // A block does not close a connection that its user shares with others, so it ends the stream here.
        let Some(any) = self.watchers.values().next() else { return Ok(()) };
        let (has_one_user, auth_enabled) = (self.logins.is_none(), any.call.reader().access().auth_enabled());
        if has_one_user {
            any.call.check_unblocked()?;
            if !auth_enabled {
                return Ok(());
            }
        }

        let mut ended = BTreeMap::new();
        for watch_id in self.unsent.iter().filter_map(watcher_of).chain(large.iter().map(|large| large.watch_id)) {
            let Some(watcher) = self.watchers.get_mut(&watch_id) else { continue };
            let action = AuthAction::Watch { key: &watcher.key, range_end: &watcher.range_end };
            let lacks_user = auth_enabled && !watcher.call.is_identified();
            if !has_one_user && (lacks_user || watcher.call.check_unblocked().is_err()) {
                ended.insert(watch_id, NEEDS_OWN_STREAM.go_text());
                continue;
            }
            if !auth_enabled {
                continue;
            }
            if lacks_user {
                // A certificate may name a user. Any other client can log in only for a new stream.
                watcher.call = self.request.authorize_applied(action).map_err(|_| LOGIN_REQUIRED)?;
            }
            let revision = watcher.call.reader().access().auth_revision();
            if std::mem::replace(&mut watcher.checked_revision, revision) != revision
                && let Err(status) = watcher.call.check_user(action)
            {
                ended.insert(watch_id, status.go_text());
            }
        }

        self.unsent.retain(|delivery| watcher_of(delivery).is_none_or(|watch_id| !ended.contains_key(&watch_id)));
        large.retain(|large| !ended.contains_key(&large.watch_id));
        for (watch_id, reason) in ended {
            self.cancel(watch_id, &reason, chunk);
        }
        Ok(())
    }

    /// Cancels a watcher and notifies the client. An unknown watch id is ignored.
    fn cancel(&mut self, watch_id: i64, reason: &str, chunk: &mut ResponseBuffer) {
        let Some(stream) = self.stream.as_ref().filter(|_| self.watchers.contains_key(&watch_id)) else { return };
        stream.cancel(watch_id);
        self.forget(watch_id);

        let header = self.request.api().newest_header();
        chunk.put(&Fields { canceled: true, reason, ..Fields::new(&header, watch_id) }, &[]);
    }

    /// Releases the state and the memory permit of a watcher that has ended.
    fn forget(&mut self, watch_id: i64) {
        if let Some(Watcher { key, range_end, login, .. }) = self.watchers.remove(&watch_id) {
            self.held.shrink_by(watcher_bytes(&key, &range_end, login.as_deref()));
            if let (Some(logins), Some(login)) = (&mut self.logins, login) {
                logins.release(login);
            }
            self.request.count_watchers(-1);
        }
        self.fragmented.remove(&watch_id);
        self.eager.forget(watch_id);
    }

    /// Turns the events and notifications in `unsent` into responses, and appends them to `chunk`. Stops when none is
    /// left, or when `chunk` reaches twice `CHUNK_BYTES`. Records the time since `started` in the watch latency
    /// metrics.
    fn deliver(&mut self, chunk: &mut ResponseBuffer, started: Instant) {
        let mut header = self.request.api().header(0);
        let mut events_sent = 0;
        while let Some(delivery) = self.unsent.pop_front() {
            match delivery {
                Delivery::Events { watch_id, revision, events } => {
                    header.revision = revision;
                    events_sent += events.len() as u64;
                    chunk.put(&Fields::new(&header, watch_id), &events);
                }
                Delivery::Progress { revision } => {
                    header.revision = revision;
                    match self.eager.recipients(revision, self.watchers.len()) {
                        Recipients::Stream => chunk.put(&Fields::new(&header, NO_WATCHER), &[]),
                        Recipients::Watchers(watch_ids) => {
                            watch_ids.into_iter().for_each(|watch_id| chunk.put(&Fields::new(&header, watch_id), &[]));
                        }
                    }
                }
                Delivery::WatcherProgress { watch_id, revision } => {
                    header.revision = revision;
                    chunk.put(&Fields::new(&header, watch_id), &[]);
                }
                Delivery::Compacted { watch_id, compact_revision } => {
                    // As in etcd, the response that cancels a watcher because of compaction has revision 0 in its
                    // header.
                    header.revision = 0;
                    self.forget(watch_id);
                    chunk.put(&Fields { canceled: true, compact_revision, ..Fields::new(&header, watch_id) }, &[]);
                }
                Delivery::Unreadable { watch_id } => {
                    header.revision = 0;
                    self.forget(watch_id);
                    let reason = Error::Corrupt.to_string();
                    chunk.put(&Fields { canceled: true, reason: &reason, ..Fields::new(&header, watch_id) }, &[]);
                }
            }
            if chunk.bytes.len() >= 2 * CHUNK_BYTES {
                break;
            }
        }
        if self.unsent.is_empty() {
            self.unsent = VecDeque::new();
            self.unsent_held = None;
        }

        let counts = &self.request.api().metrics.counts;
        let seconds = started.elapsed().as_secs_f64();
        if events_sent == 0 {
            counts.watch_progress_seconds.observe(seconds);
        } else {
            scheduler::record_work(EVENT_WORK * events_sent);
            counts.events_sent.add(events_sent);
            self.request.count(&Counts { work: events_sent, ..Counts::default() });
            counts.watch_send_seconds.observe(seconds);
            counts.watch_send_event_seconds.observe(seconds / events_sent as f64);
        }
    }
}

/// Refuses a create request as etcd does, with a response that is both `created` and `canceled`.
fn refuse(caller: &Request, create: &WatchCreateRequest, reason: &str, chunk: &mut ResponseBuffer) {
    caller.note_watch(create, Some(reason));
    let header = caller.api().newest_header();
    chunk.put(&Fields { created: true, canceled: true, reason, ..Fields::new(&header, NO_WATCHER) }, &[]);
}

/// Registers a stream with the store's watch hub. The hub signals `wakeup` when it has deliveries for the stream.
fn open_stream(call: &Authorized, wakeup: Arc<Wakeup>) -> Arc<WatchStream> {
    let wake = Arc::new(move || {
        if !wakeup.is_signaled.swap(true, Ordering::AcqRel) {
            wakeup.waker.wake();
        }
    });
    let limits = StreamLimits { queue_bytes_max: QUEUE_BYTES_MAX, watchers_max: WATCHERS_MAX };
    let stream = Arc::new(call.reader().watch_hub().open_stream(limits, wake));
    if let Some(client) = Client::of(call.connection()) {
        client.note_watch_stream(&stream);
    }
    stream
}

/// Estimates a watcher's memory. The keys count twice, because both this module and the store's watch hub may keep a copy.
fn watcher_bytes(key: &[u8], range_end: &[u8], login: Option<&Login>) -> usize {
    WATCHER_BYTES + 2 * (key.len() + range_end.len()) + login.map_or(0, Login::bytes)
}

/// Returns the memory that the deliveries use. An event that several watchers share counts once.
fn shared_bytes(deliveries: &VecDeque<Delivery>) -> usize {
    let mut seen = HashSet::new();
    let mut bytes = deliveries.capacity() * size_of::<Delivery>();
    for delivery in deliveries {
        let Delivery::Events { events, .. } = delivery else { continue };
        bytes += events.capacity() * size_of::<Bytes>();
        bytes += events.iter().filter(|event| seen.insert(event.as_ptr())).map(Bytes::len).sum::<usize>();
    }
    bytes
}

/// Returns the watch id of a delivery, or `None` if the delivery is for the whole stream.
fn watcher_of(delivery: &Delivery) -> Option<i64> {
    match *delivery {
        Delivery::Events { watch_id, .. }
        | Delivery::WatcherProgress { watch_id, .. }
        | Delivery::Compacted { watch_id, .. }
        | Delivery::Unreadable { watch_id } => Some(watch_id),
        Delivery::Progress { .. } => None,
    }
}

/// Returns the range that a watcher watches. An empty key stands for the smallest possible key, a single zero byte.
fn watched_range(key: Bytes, range_end: Bytes) -> KeyRange {
    let key = if key.is_empty() { Bytes::from_static(&[0]) } else { key };
    KeyRange::new(key, range_end)
}

fn refusal_text(refused: WatchRefused) -> String {
    match refused {
        WatchRefused::DuplicateId => "mvcc: duplicate watch ID provided on the WatchStream".to_owned(),
        WatchRefused::EmptyRange => "mvcc: watcher range is empty".to_owned(),
        WatchRefused::Compacted => Error::Compacted.to_string(),
        WatchRefused::TooMany => "etcdserver: too many requests".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_watcher_without_a_key_begins_with_the_first() {
        let alone = watched_range(Bytes::new(), Bytes::new());
        assert!(alone.contains(&[0]) && !alone.contains(b"a"));
        let all = watched_range(Bytes::new(), Bytes::from_static(&[0]));
        assert!(all.contains(&[0]) && all.contains(b"a") && all.contains(&[0xff; 9]));
        let one = watched_range(Bytes::from_static(b"a"), Bytes::new());
        assert!(one.contains(b"a") && !one.contains(b"b"));
    }

    #[test]
    fn refusals_have_etcds_texts() {
        assert_eq!(refusal_text(WatchRefused::Compacted), "etcdserver: mvcc: required revision has been compacted");
        assert_eq!(refusal_text(WatchRefused::EmptyRange), "mvcc: watcher range is empty");
    }
}
