//! Carries many watches on one stream to a member, because a load balancer allows few streams and each costs the member memory.
//!
//! Two rules make that safe:
//!
//! - Only callers with the same valid credentials, or with none, share a stream. A member identifies the user once for the whole stream.
//!   The exception is a [common stream](super::logins), on which it identifies the user of each watch.
//! - The stream is always read, whatever its clients do. A watch whose client has no room for a response is interrupted, and its
//!   [`Source`](super::source::Source) resumes it later.

use super::logins::{LOGIN_STREAMS, Login};
use super::outbox::{MESSAGES_MAX, spare_bytes};
use super::passthrough::Passthrough;
use super::progress::ALL_WATCHERS;
use super::source::WatchParams;
use super::upstream_call::{SHARED_BYTES_MAX, SHARED_BYTES_MIN, UpstreamCall, malformed_response};
use crate::grpc_proxy::Proxy;
use crate::grpc_proxy::identity::has_credentials;
use crate::grpc_proxy::upstream::call_buffered;
use bytes::{Buf, Bytes};
use http::HeaderMap;
use parking_lot::Mutex;
use quorate_net::client::balancer::StreamingCall;
use quorate_net::grpc::request::{FRAME_HEAD_BYTES, framed, framed_bytes, put_frame_head};
use quorate_net::grpc::response::CallResponse;
use quorate_net::grpc::status::{Code, Status};
use quorate_net::grpc::watch_login::{LOGINS_KEY, NEEDS_OWN_STREAM};
use quorate_net::memory::{ConnectionHandle, MemoryPermit};
use quorate_net::scheduler;
use quorate_proto::Message;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{
    RangeRequest, ResponseHeader, WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest,
    WatchResponse,
};
use quorate_proto::method::Method;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::convert::Infallible;
use std::future::{pending, poll_fn};
use std::sync::{Arc, Weak};
use std::task::{Poll, Waker};
use std::time::Duration;
use tokio::sync::{Notify, SemaphorePermit};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, timeout_at};

/// The most bytes of create requests on one stream. They are all sent again after a failure, and nginx ends a stream at 1 MiB.
pub(super) const STREAM_BYTES_MAX: usize = 256 << 10;
/// A watch counts at least this much, so that a stream has at most 1,024 of them.
const WATCH_BYTES_MIN: usize = 256;
/// A watch with longer keys needs a stream of its own, since a member ends a stream after a request that is too large.
pub(super) const KEY_BYTES_MAX: usize = 16 << 10;
/// A response may be buffered if it takes at most one part in this many of the budget. A larger one interrupts its watch, which
/// then needs the history.
const RESPONSES_PER_BUDGET: usize = 32;
/// This many bytes may wait for a watch's client behind the first response, which may be larger. More may wait while the budget
/// has its [`spare_bytes`].
const INBOX_BYTES_MAX: usize = 1 << 20;
/// After reading this much, the stream lets the watches empty their inboxes.
const TURN_BYTES: usize = 64 << 10;
/// How often a stream asks for its revision. Then a quiet watch does not resume at a revision that is long compacted, and a load
/// balancer does not close the stream as idle.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(20);
/// A member ignores a progress request while one watch of the stream is ahead of it, and etcd also while one is behind.
const PROGRESS_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The result of [`Subscription::next`].
pub(super) enum Received {
    /// An encoded response without its watch id.
    Response(Bytes),
    /// All fragments of a response, each framed and without its watch id. The events begin at revision `first`.
    Fragments { first: i64, framed: Bytes },
    /// The watch has all events up to the header's revision.
    Progress { header: ResponseHeader, was_requested: bool },
    /// The watch has ended before the events of revision `first`, because its client is behind.
    Overflow { first: i64 },
    /// The watch has ended before the events of revision `first`, which cannot be buffered.
    Large { first: i64 },
}

impl Received {
    fn bytes(&self) -> usize {
        size_of::<Self>()
            + if let Self::Response(body) | Self::Fragments { framed: body, .. } = self { body.len() } else { 0 }
    }
}

/// The streams of the callers with one identity.
pub(super) struct Multiplexer {
    metadata: HeaderMap,
    streams: Mutex<Vec<Weak<Stream>>>,
    login: Option<Login>,
}

impl Multiplexer {
    pub(super) fn new(proxy: &Proxy, metadata: &HeaderMap) -> Self {
        Self { metadata: metadata.clone(), streams: Mutex::default(), login: Login::of(proxy, metadata) }
    }

    /// Returns the streams for a caller whose first watch has `params`.
    pub(super) async fn of_caller(proxy: &Proxy, client: &ConnectionHandle, params: &WatchParams) -> Arc<Self> {
        let WatchParams { metadata, request, .. } = params;
        let new = || Self::new(proxy, metadata);
        let shared = proxy.shared_watches.multiplexers.get(metadata, new);
        if !has_credentials(metadata) || Arc::strong_count(&shared) == 1 {
            return shared;
        }

        // A member accepts a token for as long as a stream with it is open. A newcomer must show that the token is still valid.
        let key = if request.key.is_empty() { Bytes::from_static(&[0]) } else { request.key.clone() };
        let read = RangeRequest { key, serializable: true, count_only: true, ..RangeRequest::default() };
        let checking = call_buffered(proxy, client, Method::Range, metadata.clone(), read.encode_to_vec().into());
        if Box::pin(checking).await.is_ok() { shared } else { Arc::new(new()) }
    }

    /// Returns an open stream on which a watch of `load` stays within `load_max`.
    pub(super) fn find(&self, load: usize, load_max: usize) -> Option<Arc<Stream>> {
        self.streams.lock().iter().filter_map(Weak::upgrade).find(|stream| stream.has_room(load, load_max))
    }

    /// Returns a new stream, which connects with its first watch.
    pub(super) fn open(&self, proxy: &Arc<Proxy>) -> Arc<Stream> {
        let shared = Arc::new(Shared::default());
        let task = tokio::spawn(shared.clone().run(proxy.clone(), self.metadata.clone())).abort_handle();
        let _permit = self.login.as_ref().and_then(|_| LOGIN_STREAMS.try_acquire().ok());
        let stream = Arc::new(Stream { shared, task, _permit });

        let mut streams = self.streams.lock();
        streams.retain(|stream| stream.strong_count() > 0);
        streams.push(Arc::downgrade(&stream));
        stream
    }

    /// Creates a watch on a stream that has room for it. The responses that wait are charged to `client`.
    pub(super) fn subscribe(
        &self,
        proxy: &Arc<Proxy>,
        client: &ConnectionHandle,
        create: WatchCreateRequest,
        may_join: bool,
    ) -> Subscription {
        // Without a stream to spare, a watch that the member has turned away keeps trying the common one.
        let login = self.login.as_ref().filter(|_| may_join || LOGIN_STREAMS.available_permits() == 0);
        let load = (create.encoded_len() + login.map_or(0, |login| login.fields.len())).max(WATCH_BYTES_MIN);
        let own = self.find(load, STREAM_BYTES_MAX);
        let common = login.and_then(|login| {
            let stream = login.joined(load).or_else(|| own.is_none().then(|| login.join_if_scarce(proxy, load))?)?;
            Some((stream, &login.fields[..]))
        });
        let (stream, fields) = common.unwrap_or_else(|| (own.unwrap_or_else(|| self.open(proxy)), &[]));

        let mut state = stream.shared.state.lock();
        state.last_id += 1;
        let id = state.last_id;
        let request_union = Some(RequestUnion::CreateRequest(WatchCreateRequest { watch_id: id, ..create }));
        state.unsent.insert(id, framed_bytes(&[&WatchRequest { request_union }.encode_to_vec(), fields].concat()));
        state.slots.insert(id, Slot::new(client, has_credentials(&self.metadata)));
        state.load += load;
        drop(state);
        stream.shared.has_requests.notify_one();
        Subscription { stream, id, load }
    }
}

fn response_bytes_max(proxy: &Proxy) -> usize {
    (proxy.settings.budget.bytes / RESPONSES_PER_BUDGET).min(SHARED_BYTES_MAX)
}

fn request(request: RequestUnion) -> Bytes {
    framed(&WatchRequest { request_union: Some(request) })
}

/// One stream to a member. It is closed when this is dropped.
pub(super) struct Stream {
    shared: Arc<Shared>,
    task: AbortHandle,
    _permit: Option<SemaphorePermit<'static>>,
}

impl Stream {
    pub(super) fn has_room(&self, load: usize, load_max: usize) -> bool {
        let state = self.shared.state.lock();
        state.failure.is_none() && state.load + load <= load_max
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// One watch on a stream. Dropping it cancels the watch.
pub(super) struct Subscription {
    pub(super) stream: Arc<Stream>,
    id: i64,
    load: usize,
}

impl Subscription {
    /// Waits for the next response. This is cancel-safe.
    pub(super) async fn next(&self) -> Result<Received, Status> {
        poll_fn(|cx| {
            let State { slots, failure, .. } = &mut *self.stream.shared.state.lock();
            let slot = slots.get_mut(&self.id).expect("a slot lives as long as its subscription");
            match (slot.pop(), failure) {
                (Some(received), _) => Poll::Ready(Ok(received)),
                (None, Some(status)) => Poll::Ready(Err(status.clone())),
                (None, None) => {
                    slot.waker = Some(cx.waker().clone());
                    Poll::Pending
                }
            }
        })
        .await
    }

    /// Returns whether responses wait for [`Self::next`].
    pub(super) fn has_backlog(&self) -> bool {
        self.stream.shared.state.lock().slots.get(&self.id).is_some_and(|slot| !slot.inbox.is_empty())
    }

    /// Requests a [`Received::Progress`].
    pub(super) fn request_progress(&self) {
        self.stream.shared.state.lock().progress_wanted.insert(self.id);
        self.stream.shared.has_requests.notify_one();
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut state = self.stream.shared.state.lock();
        state.cancel(self.id);
        state.slots.remove(&self.id);
        state.load -= self.load;
        self.stream.shared.has_requests.notify_one();
    }
}

/// The responses that wait for one watch.
struct Slot {
    client: ConnectionHandle,
    inbox: VecDeque<Received>,
    bytes: usize,
    /// The most responses that wait beyond [`INBOX_BYTES_MAX`].
    messages_max: usize,
    /// The first revision and the framed messages of a response whose last fragment has not arrived.
    fragments: Option<(i64, Vec<u8>)>,
    permit: Option<MemoryPermit>,
    waker: Option<Waker>,
    /// The member's revision when it created the watch.
    created_at: Option<i64>,
    is_canceled: bool,
}

impl Slot {
    fn new(client: &ConnectionHandle, has_credentials: bool) -> Self {
        // A token may no longer be valid when its watch resumes, so only the budget interrupts such a watch.
        let messages_max = if has_credentials { usize::MAX } else { MESSAGES_MAX };
        let (client, inbox) = (client.clone(), VecDeque::new());
        Self {
            client,
            inbox,
            bytes: 0,
            messages_max,
            fragments: None,
            permit: None,
            waker: None,
            created_at: None,
            is_canceled: false,
        }
    }

    fn push(&mut self, received: Received) {
        self.charge(self.bytes + received.bytes());
        self.inbox.push_back(received);
        self.wake();
    }

    fn pop(&mut self) -> Option<Received> {
        let received = self.inbox.pop_front()?;
        self.charge(self.bytes - received.bytes());
        if self.inbox.is_empty() {
            self.inbox = VecDeque::new();
        }
        Some(received)
    }

    fn charge(&mut self, bytes: usize) {
        (self.bytes, self.permit) = (bytes, None);
        self.permit = self.client.charge_response(bytes + self.fragment_bytes());
    }

    fn fragment_bytes(&self) -> usize {
        self.fragments.as_ref().map_or(0, |(_, framed)| framed.len())
    }

    /// Collects the fragments of a response, which the client must get without another message between them.
    fn push_fragment(&mut self, first: i64, body: &[u8], is_last: bool) {
        let (first, mut framed) = self.fragments.take().unwrap_or((first, Vec::new()));
        framed.reserve_exact(FRAME_HEAD_BYTES + body.len());
        put_frame_head(&mut framed, body.len());
        framed.extend_from_slice(body);
        if is_last {
            self.push(Received::Fragments { first, framed: framed.into() });
        } else {
            self.fragments = Some((first, framed));
            self.charge(self.bytes);
        }
    }

    fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    /// Returns whether a response of `bytes` may wait here. An empty inbox takes any small one, so that every watch advances.
    fn has_room(&self, bytes: usize, spare: usize) -> bool {
        let is_exempt = self.inbox.is_empty() && (self.fragment_bytes() + bytes) as u64 <= scheduler::LARGE_BYTES;
        let behind_first = self.bytes - self.inbox.front().map_or(0, Received::bytes);
        is_exempt
            || behind_first < INBOX_BYTES_MAX && self.client.can_buffer_response(bytes)
            || self.inbox.len() < self.messages_max && self.client.can_buffer_response(bytes + spare)
    }
}

#[derive(Default)]
struct State {
    slots: BTreeMap<i64, Slot>,
    last_id: i64,
    /// The part of [`STREAM_BYTES_MAX`] that the watches take.
    load: usize,
    /// The request that creates or cancels a watch, by the watch's id.
    unsent: BTreeMap<i64, Bytes>,
    /// The watches whose create request is not answered. A refusal has no id, so only the order identifies its watch.
    uncreated: VecDeque<i64>,
    /// The id of the last watch whose create request was sent.
    last_sent_id: i64,
    /// The watches that the next progress notification answers, and those that need a later one, since they asked after its request.
    progress_asked: BTreeSet<i64>,
    progress_wanted: BTreeSet<i64>,
    is_progress_due: bool,
    /// Whether the next progress notification goes to all watches.
    awaits_heartbeat: bool,
    progress_sent_at: Option<Instant>,
    failure: Option<Status>,
}

impl State {
    fn cancel(&mut self, watch_id: i64) {
        self.progress_asked.remove(&watch_id);
        self.progress_wanted.remove(&watch_id);
        let Some(slot) = self.slots.get_mut(&watch_id).filter(|slot| !slot.is_canceled) else { return };
        slot.is_canceled = true;
        if self.unsent.remove(&watch_id).is_none() && self.failure.is_none() {
            self.unsent.insert(watch_id, request(RequestUnion::CancelRequest(WatchCancelRequest { watch_id })));
        }
    }

    /// Returns the framed requests that are due.
    fn take_requests(&mut self) -> Vec<u8> {
        let mut requests = Vec::new();
        for (id, request) in std::mem::take(&mut self.unsent) {
            requests.extend_from_slice(&request);
            if id > self.last_sent_id {
                self.last_sent_id = id;
                self.uncreated.push_back(id);
            }
        }

        if self.progress_asked.is_empty() && !self.progress_wanted.is_empty() {
            (self.progress_asked, self.is_progress_due) = (std::mem::take(&mut self.progress_wanted), true);
        }
        if std::mem::take(&mut self.is_progress_due) || self.repeat_progress_at().is_some_and(|at| at <= Instant::now())
        {
            self.progress_sent_at = Some(Instant::now());
            requests.extend_from_slice(&request(RequestUnion::ProgressRequest(WatchProgressRequest {})));
        }
        requests
    }

    /// Returns when to repeat a progress request that is not answered.
    fn repeat_progress_at(&self) -> Option<Instant> {
        self.progress_sent_at.filter(|_| !self.progress_asked.is_empty()).map(|at| at + PROGRESS_RETRY_INTERVAL)
    }

    fn open_slot(&mut self, id: i64) -> Option<&mut Slot> {
        self.slots.get_mut(&id).filter(|slot| !slot.is_canceled)
    }

    /// Passes on a response with events. `body` is `None` if it was not buffered.
    fn deliver_events(&mut self, parsed: &Passthrough<'_>, first: i64, body: Option<Vec<u8>>, proxy: &Proxy) {
        let Some(slot) = self.open_slot(parsed.watch_id) else { return };
        let bytes_max = response_bytes_max(proxy).max(SHARED_BYTES_MIN);
        match body.filter(|body| slot.fragment_bytes() + body.len() <= bytes_max) {
            Some(body) if slot.has_room(body.len(), spare_bytes(proxy)) => {
                if parsed.is_fragment || slot.fragments.is_some() {
                    slot.push_fragment(first, &body, !parsed.is_fragment);
                } else {
                    slot.push(Received::Response(body.into()));
                }
                return;
            }
            body => {
                let first = slot.fragments.take().map_or(first, |(first, _)| first);
                let is_behind = body.is_some() && !slot.inbox.is_empty();
                slot.push(if is_behind { Received::Overflow { first } } else { Received::Large { first } });
            }
        }
        self.cancel(parsed.watch_id);
    }

    /// Passes on a response without events.
    fn deliver_notice(&mut self, mut id: i64, mut response: WatchResponse) {
        if response.created {
            // A refusal keeps the id that says so.
            response.watch_id = if response.canceled { id } else { 0 };
            id = self.uncreated.pop_front().unwrap_or_default();
        } else if id == ALL_WATCHERS {
            return self.deliver_progress(response.header.unwrap_or_default());
        }

        let Some(slot) = self.open_slot(id) else { return };
        if response.created {
            slot.created_at = Some(response.header.unwrap_or_default().revision);
        }
        if response.created || response.canceled || slot.bytes < INBOX_BYTES_MAX {
            slot.push(Received::Response(response.encode_to_vec().into()));
        }
    }

    /// etcd may send a notification after the creation of a watch that it does not cover. Its revision is then not a newer one.
    fn deliver_progress(&mut self, header: ResponseHeader) {
        for id in std::mem::take(&mut self.progress_asked) {
            match self.open_slot(id) {
                Some(slot) if slot.created_at.is_some_and(|at| at <= header.revision) => {
                    slot.push(Received::Progress { header, was_requested: true })
                }
                Some(_) => drop(self.progress_wanted.insert(id)),
                None => {}
            }
        }

        if std::mem::take(&mut self.awaits_heartbeat) {
            let is_quiet = |slot: &&mut Slot| {
                slot.created_at.is_some_and(|at| at < header.revision) && !slot.is_canceled && slot.inbox.is_empty()
            };
            for slot in self.slots.values_mut().filter(is_quiet) {
                slot.push(Received::Progress { header, was_requested: false });
            }
        }
    }
}

/// The state that a stream's task shares with the subscriptions.
#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    has_requests: Notify,
}

impl Shared {
    async fn run(self: Arc<Self>, proxy: Arc<Proxy>, metadata: HeaderMap) {
        let Err(status) = self.serve(&proxy, &metadata).await;
        let mut state = self.state.lock();
        state.failure = Some(status);
        state.slots.values_mut().for_each(Slot::wake);
    }

    async fn serve(&self, proxy: &Proxy, metadata: &HeaderMap) -> Result<Infallible, Status> {
        let first = self.next_requests().await;
        let read = |response: CallResponse, bytes_max| (response.has_header(LOGINS_KEY), response.chunks(bytes_max));
        let opened = Box::pin(proxy.balancer.open_stream_with(Method::Watch, metadata, first, read)).await;
        // A load balancer may also refuse a stream that has no token.
        let is_declined =
            opened.as_ref().map_or_else(|status| status.code != Code::Unavailable, |call| !call.answers.0);
        if metadata.contains_key(LOGINS_KEY) && is_declined {
            proxy.shared_watches.common_streams.note_declined();
            return Err(NEEDS_OWN_STREAM);
        }

        let StreamingCall { requests, answers: (_, answers) } = opened?;
        let sending = async {
            while requests.send(self.next_requests().await).await.is_ok() {}
            // The response tells why the call has ended.
            pending().await
        };
        let heartbeat = async {
            loop {
                sleep(HEARTBEAT_INTERVAL).await;
                let mut state = self.state.lock();
                (state.is_progress_due, state.awaits_heartbeat) = (true, true);
                self.has_requests.notify_one();
            }
        };

        tokio::select! {
            end = self.receive(UpstreamCall::new(answers), proxy) => end,
            never = sending => never,
            never = heartbeat => never,
        }
    }

    async fn next_requests(&self) -> Bytes {
        loop {
            let (requests, repeat_at) = {
                let mut state = self.state.lock();
                (state.take_requests(), state.repeat_progress_at())
            };
            if !requests.is_empty() {
                return requests.into();
            }

            match repeat_at {
                Some(deadline) => drop(timeout_at(deadline, self.has_requests.notified()).await),
                None => self.has_requests.notified().await,
            }
        }
    }

    /// Reads the responses, and passes each to its watch.
    async fn receive(&self, mut call: UpstreamCall, proxy: &Proxy) -> Result<Infallible, Status> {
        let account = &proxy.unattributed;
        let bytes_max = response_bytes_max(proxy);
        let mut turn_bytes = 0;
        loop {
            let length = call.next_length(account).await?;
            call.buffer.advance(FRAME_HEAD_BYTES);

            let is_buffered = length <= SHARED_BYTES_MIN || length <= bytes_max && account.can_buffer_response(length);
            let mut body = Vec::with_capacity(if is_buffered { length } else { 0 });
            let _permit = account.charge_response(body.capacity());
            let mut parser = Passthrough::without_id(length);
            loop {
                turn_bytes += call.buffer.len();
                parser.forward(&mut call.buffer, &mut body).ok_or_else(malformed_response)?;
                turn_bytes -= call.buffer.len();
                if turn_bytes >= TURN_BYTES {
                    scheduler::record_work(std::mem::take(&mut turn_bytes) as u64);
                    tokio::task::yield_now().await;
                }
                if parser.is_complete() {
                    break;
                }
                if !is_buffered {
                    body.clear();
                }
                call.fill(call.buffer.len() + 1, account).await?;
            }

            let mut state = self.state.lock();
            match parser.first_event_revision {
                Some(first) => state.deliver_events(&parser, first, is_buffered.then_some(body), proxy),
                None => {
                    let response = WatchResponse::decode(&body[..]).map_err(|_| malformed_response())?;
                    state.deliver_notice(parser.watch_id, response);
                }
            }
            if !state.unsent.is_empty() || state.progress_asked.is_empty() && !state.progress_wanted.is_empty() {
                self.has_requests.notify_one();
            }
        }
    }
}
