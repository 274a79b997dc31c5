//! One watch at the cluster, which survives the failure of members.
//!
//! It tracks its revision, and resumes from there at another member. Every event is delivered once and in order, and the
//! events of one revision are delivered together.

use super::outbox::{Piece, response_head};
use super::passage::Passage;
use super::progress::ALL_WATCHERS;
use crate::grpc_proxy::read_ahead::GRACE;
use crate::grpc_proxy::{Proxy, passes};
use bytes::{Buf, Bytes, BytesMut};
use futures::StreamExt;
use http::{HeaderMap, HeaderValue};
use quorate_net::client::balancer::StreamingCall;
use quorate_net::client::http2::WATCH_WINDOW_BYTES;
use quorate_net::client::watch_cursor::WatchCursor;
use quorate_net::grpc::body::{Chunk, ChunkStream};
use quorate_net::grpc::failure::{INVALID_AUTH_TOKEN, TOO_MANY_REQUESTS};
use quorate_net::grpc::request::{FRAME_HEAD_BYTES, announced, framed};
use quorate_net::grpc::response::CallResponse;
use quorate_net::grpc::status::{Code, Status};
use quorate_net::load::{MemoryPermit, Opened, Priority, Resource};
use quorate_net::turns;
use quorate_proto::Message;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{
    ResponseHeader, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use quorate_proto::method::Method;
use std::convert::Infallible;
use std::hash::{BuildHasher, Hash, Hasher, RandomState};
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tokio::sync::mpsc;

/// Pause before the cluster is asked again; it doubles up to the other.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(2);
/// The memory of a watch at the cluster, with its tasks and its stream, beside its terms.
const SOURCE_BYTES: usize = 6 << 10;
/// The most bytes that the proxy reads ahead of a slow client.
const AHEAD_BYTES_MAX: usize = 64 << 10;
/// A response is held whole up to this size for each watcher that gets it.
const WHOLE_BYTES_EACH: usize = 256 << 10;
/// The bounds of that size for a shared watch. The lower one fits any single put with its previous value.
const SHARED_BYTES_MIN: usize = 4 << 20;
const SHARED_BYTES_MAX: usize = 32 << 20;
/// The memory of a watch while it relays a large response.
pub(super) const RELAY_BYTES: usize = WATCH_WINDOW_BYTES as usize + AHEAD_BYTES_MAX;

/// What is watched, and on whose behalf: watchers with equal terms hear the same.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Terms {
    /// A map that grows hashes all of its keys at once, and each of these can have megabytes.
    hash: u64,
    /// Without where it begins and without an id.
    pub(super) request: WatchCreateRequest,
    pub(super) metadata: HeaderMap,
}

impl Terms {
    pub(super) fn new(request: WatchCreateRequest, metadata: HeaderMap) -> Self {
        static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);
        let hash =
            HASHER.hash_one((&request.key, &request.range_end, &request.filters, Vec::from_iter(metadata.values())));
        Self { hash, request, metadata }
    }

    /// Returns whether equal watchers may hear one watch. One that falls behind then needs a new watch, for which a token
    /// may be too old. Clients each have their own token, so they would share little anyway.
    pub(super) fn can_be_shared(&self) -> bool {
        !self.metadata.contains_key("token") && !self.metadata.contains_key("authorization")
    }

    /// The memory of one copy of them.
    pub(super) fn bytes(&self) -> usize {
        let metadata: usize = self.metadata.values().map(HeaderValue::len).sum();
        self.request.key.len() + self.request.range_end.len() + metadata
    }
}

impl Eq for Terms {}

impl Hash for Terms {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.hash.hash(state);
    }
}

/// A response with its bytes, which hold no id.
#[derive(Clone, Debug)]
pub(super) struct Part {
    pub(super) body: Bytes,
    pub(super) response: WatchResponse,
}

/// What was heard.
#[derive(Debug)]
pub(super) enum Heard {
    /// Nothing that a client is told: it goes on, perhaps at another member.
    Nothing,
    /// The watch stands.
    Created(Part),
    /// Events of one or more whole revisions.
    Events { part: Part, first: i64, last: i64 },
    /// Events that are too large to hold, or in fragments. [`Source::relay`] passes them to one client.
    Large { first: i64 },
    /// Nothing happened up to the header's revision but what was told.
    Progress { part: Part, was_asked_for: bool },
    /// The cluster ended it.
    Over(Part),
}

/// The call at a member, and what has arrived of its responses.
struct Upstream {
    call: StreamingCall<ChunkStream>,
    arrived: BytesMut,
    failure: Option<Status>,
    held: Option<MemoryPermit>,
}

enum Next {
    Whole(Part),
    Large { first: i64 },
}

impl Upstream {
    /// Reads until `bytes` have arrived, and charges them to `client`.
    async fn fill(&mut self, bytes: usize, client: &Opened) -> Result<(), Status> {
        while self.arrived.len() < bytes {
            if let Some(status) = &self.failure {
                return Err(status.clone());
            }
            match self.call.answers.next().await {
                Some(Ok(chunk)) => self.arrived.extend_from_slice(&chunk.bytes),
                Some(Err(status)) => self.failure = Some(status),
                None => self.failure = Some(Status::new(Code::Unavailable, "the server ended the watch")),
            }
            self.held = None;
            self.held = client.waits(self.arrived.capacity().max(bytes));
        }
        Ok(())
    }

    async fn next_length(&mut self, client: &Opened) -> Result<usize, Status> {
        if self.arrived.len() < FRAME_HEAD_BYTES {
            // A quiet watch keeps no buffer.
            (self.arrived, self.held) = (BytesMut::from(&self.arrived[..]), None);
        }
        self.fill(FRAME_HEAD_BYTES, client).await?;
        Ok(announced(&self.arrived).expect("the head has arrived"))
    }

    /// Looks at the beginning of the next response, and leaves it.
    async fn peek(&mut self, client: &Opened) -> Result<Next, Status> {
        let length = self.next_length(client).await?;
        loop {
            let mut passage = Passage::new(length, &[]);
            passage.pass(&mut self.arrived[FRAME_HEAD_BYTES..].into(), &mut Vec::new()).ok_or_else(no_watch)?;
            match passage.first_event_revision {
                Some(first) => return Ok(Next::Large { first }),
                None if passage.is_over() => return Err(no_watch()),
                None => self.fill((2 * self.arrived.len()).min(FRAME_HEAD_BYTES + length), client).await?,
            }
        }
    }

    /// Takes the next response, unless it is a fragment or too long to be held for so many `watchers`.
    async fn next(&mut self, watchers: usize, client: &Opened) -> Result<Next, Status> {
        let end = FRAME_HEAD_BYTES + self.next_length(client).await?;
        let bytes_max = match watchers {
            ..=1 if client.has_room_for_answer(end) => WHOLE_BYTES_EACH,
            ..=1 => turns::LARGE_BYTES as usize,
            _ => (watchers * WHOLE_BYTES_EACH).clamp(SHARED_BYTES_MIN, SHARED_BYTES_MAX),
        };
        if end > bytes_max {
            return self.peek(client).await;
        }
        self.fill(end, client).await?;

        turns::made(end as u64);
        let body = client.keep_answer(Bytes::copy_from_slice(&self.arrived[FRAME_HEAD_BYTES..end]));
        let response = WatchResponse::decode(body.clone()).map_err(|_| no_watch())?;
        if response.fragment {
            return self.peek(client).await;
        }
        self.arrived.advance(end);
        Ok(Next::Whole(Part { body, response }))
    }
}

fn no_watch() -> Status {
    Status::new(Code::Internal, "the server answers what is no watch")
}

/// One watch at the cluster, and its position.
pub(super) struct Source {
    proxy: Arc<Proxy>,
    pub(super) terms: Arc<Terms>,
    cursor: WatchCursor,
    is_created: bool,
    /// Whether everything that had happened when the last response was made has been heard.
    pub(super) is_in_sync: bool,
    connection: Option<Upstream>,
    pause: Duration,
    /// The client for which it was made.
    client: Opened,
    _held: Option<MemoryPermit>,
}

impl Source {
    /// Nothing is asked before [`Self::hear`]. Returns `None` if the client has no room for a new watcher.
    pub(super) fn create(proxy: Arc<Proxy>, client: &Opened, terms: Arc<Terms>, start_revision: i64) -> Option<Self> {
        let held = client.take(Resource::Watchers, Self::bytes(&terms), || Priority::Ordinary)?;
        Some(Self::new(proxy, client, terms, start_revision, Some(held)))
    }

    /// Continues a watcher that stands. It is never refused, because it needs this just when answers fill the budget.
    pub(super) fn resume(proxy: Arc<Proxy>, client: &Opened, terms: Arc<Terms>, start_revision: i64) -> Self {
        let held = client.count(Resource::Watchers, Self::bytes(&terms));
        Self { is_created: true, ..Self::new(proxy, client, terms, start_revision, held) }
    }

    fn bytes(terms: &Terms) -> usize {
        SOURCE_BYTES + 2 * terms.bytes()
    }

    fn new(
        proxy: Arc<Proxy>,
        client: &Opened,
        terms: Arc<Terms>,
        start_revision: i64,
        _held: Option<MemoryPermit>,
    ) -> Self {
        Self {
            proxy,
            terms,
            cursor: WatchCursor::at(start_revision),
            is_created: false,
            is_in_sync: false,
            connection: None,
            pause: RETRY_PAUSE,
            client: client.clone(),
            _held,
        }
    }

    /// The revision up to which everything was heard.
    pub(super) fn position(&self) -> i64 {
        self.cursor.start_revision() - 1
    }

    /// Asks how far the watch is; the answer comes once it has told everything.
    pub(super) fn ask_progress(&self) {
        if let Some(connection) = &self.connection {
            let request = WatchRequest { request_union: Some(RequestUnion::ProgressRequest(WatchProgressRequest {})) };
            // One that waits already asks the same.
            let _ = connection.call.requests.try_send(framed(&request));
        }
    }

    /// Whether the cluster is being heard.
    pub(super) fn is_connected(&self) -> bool {
        self.connection.is_some()
    }

    /// The next thing that happens; an error is the client's to know. May be dropped and called again while connected.
    pub(super) async fn hear(&mut self, watchers: usize) -> Result<Heard, Status> {
        let next = match &mut self.connection {
            Some(connection) => connection.next(watchers, &self.client).await,
            None => match self.connect().await {
                Ok(()) => return Ok(Heard::Nothing),
                Err(status) => Err(status),
            },
        };
        let is_refused_again = |Part { response, .. }: &Part, reason: Status| {
            self.is_created && response.created && response.cancel_reason.contains(&*reason.message)
        };
        match next {
            Ok(Next::Large { first }) => Ok(Heard::Large { first }),
            // The token has expired since the watch began. Only the client can get another, when it opens a new stream.
            Ok(Next::Whole(part)) if is_refused_again(&part, INVALID_AUTH_TOKEN) => {
                Err(Status::new(Code::Unavailable, "the proxy needs a new token to continue a watch"))
            }
            // A member takes no watcher while unread events fill its budget.
            Ok(Next::Whole(part)) if is_refused_again(&part, TOO_MANY_REQUESTS) => {
                self.retry(Status::new(Code::Unavailable, part.response.cancel_reason)).await
            }
            Ok(Next::Whole(part)) => {
                self.pause = RETRY_PAUSE;
                Ok(self.take(part.body, part.response))
            }
            Err(status) => self.retry(status).await,
        }
    }

    /// Passes on the events for which [`Self::hear`] returned [`Heard::Large`], as fast as the watcher `id` takes them. No
    /// other member can continue a message, so after an error the client has to resume.
    pub(super) async fn relay(&mut self, id: i64, pieces: &mpsc::Sender<Piece>) -> Result<(), Status> {
        let connection = self.connection.as_mut().expect("something was heard");
        let namespace = self.proxy.settings.namespace.as_ref().map_or(&[][..], |namespace| namespace.prefix());
        loop {
            let length = connection.next_length(&self.client).await?;
            connection.arrived.advance(FRAME_HEAD_BYTES);
            let (mut passage, mut out) = (Passage::new(length, namespace), response_head(id, length));
            loop {
                turns::next(&self.client).await;
                out.reserve_exact(connection.arrived.len());
                passage.pass(&mut connection.arrived, &mut out).ok_or_else(no_watch)?;
                turns::made(out.len() as u64);

                let chunk = Chunk { bytes: std::mem::take(&mut out).into(), messages: u64::from(passage.is_over()) };
                // The caller notices if the client has gone.
                let _ = pieces.send(Ok(Some(chunk))).await;
                if passage.is_over() {
                    break;
                }
                connection.fill(connection.arrived.len() + 1, &self.client).await?;
            }

            if !passage.is_fragment {
                self.cursor.record_delivered(passage.last_event_revision);
                self.is_in_sync = passage.last_event_revision == passage.header_revision;
                return Ok(());
            }
        }
    }

    /// Ends the call at the member. The next one begins with the revision of the [`Heard::Large`] that was not relayed.
    pub(super) fn hang_up_before(&mut self, first: i64) {
        (self.connection, self.cursor, self.is_in_sync) = (None, WatchCursor::at(first), false);
    }

    /// Makes `client` pay for what this watch holds from now on.
    pub(super) fn hand_to(self, client: &Opened) -> Self {
        Self { client: client.clone(), ..self }
    }

    /// Counts what arrives while the client is behind, until this is dropped. The library's buffer of a stream cannot be seen, so a
    /// little is read ahead. Only a watch that has more than that is charged the whole window.
    pub(super) async fn read_ahead(&mut self) -> Infallible {
        tokio::time::sleep(GRACE).await;
        if let Some(connection) = &mut self.connection
            && connection.fill(AHEAD_BYTES_MAX, &self.client).await.is_ok()
        {
            let _window = self.client.waits(WATCH_WINDOW_BYTES as usize);
            return std::future::pending().await;
        }
        std::future::pending().await
    }

    async fn connect(&mut self) -> Result<(), Status> {
        let create = WatchCreateRequest { start_revision: self.cursor.start_revision(), ..self.terms.request.clone() };
        let request = framed(&WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) });
        let call = self
            .proxy
            .balancer
            .open_stream_with(Method::Watch, &self.terms.metadata, request, CallResponse::chunks)
            .await?;
        self.connection = Some(Upstream { call, arrived: BytesMut::new(), failure: None, held: None });
        Ok(())
    }

    /// Takes note of a lost connection; gives back what no other member would say differently.
    async fn retry(&mut self, status: Status) -> Result<Heard, Status> {
        self.connection = None;
        self.is_in_sync = false;
        if !passes(&status, &self.terms.metadata) {
            return Err(status);
        }
        tracing::debug!(reason = &*status.message, "a watch goes on at another endpoint");
        let pause = self.pause;
        self.pause = (2 * pause).min(RETRY_PAUSE_MAX);
        tokio::time::sleep(pause).await;
        Ok(Heard::Nothing)
    }

    fn take(&mut self, message: Bytes, mut response: WatchResponse) -> Heard {
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        let is_refused_again = response.created && response.canceled && self.is_created;
        if is_refused_again {
            // Its client knows it as one that stands, and is told that it ends.
            (response.created, response.watch_id) = (false, 0);
        }
        let body = match &self.proxy.settings.namespace {
            Some(namespace) if !response.events.is_empty() => {
                namespace.strip_events(&mut response);
                response.encode_to_vec().into()
            }
            _ if is_refused_again => response.encode_to_vec().into(),
            _ => message,
        };
        let part = Part { body, response };
        let response = &part.response;
        self.cursor.record(response);

        if response.canceled {
            return Heard::Over(part);
        }
        if response.created {
            // Where nothing is left to catch up with, the store's revision is where the watch is.
            self.is_in_sync = self.position() == revision;
            return if std::mem::replace(&mut self.is_created, true) { Heard::Nothing } else { Heard::Created(part) };
        }
        if response.events.is_empty() {
            self.is_in_sync = true;
            let was_asked_for = response.watch_id == ALL_WATCHERS;
            return Heard::Progress { part, was_asked_for };
        }
        let revisions = || response.events.iter().filter_map(event_revision);
        let (first, last) = (revisions().min().unwrap_or(0), revisions().max().unwrap_or(0));
        self.is_in_sync = last == revision;
        Heard::Events { part, first, last }
    }
}

/// When an event happened.
pub(super) fn event_revision(event: &quorate_proto::mvccpb::Event) -> Option<i64> {
    event.kv.as_ref().map(|kv| kv.mod_revision)
}

/// The header of a part.
pub(super) fn header_of(part: &Part) -> ResponseHeader {
    part.response.header.unwrap_or_default()
}
