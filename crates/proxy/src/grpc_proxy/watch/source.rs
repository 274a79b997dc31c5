//! One watch at the cluster, which survives the failure of members.
//!
//! It usually shares a stream with other watches. It tracks its revision, and resumes from there after an interruption. Every
//! event is delivered once and in order, and the events of one revision are delivered together.

use super::multiplex::{KEY_BYTES_MAX, Multiplexer, Received, Stream, Subscription};
use super::outbox::{RelayChunk, response_head};
use super::passthrough::Passthrough;
use super::progress::ALL_WATCHERS;
use super::upstream_call::{
    BUFFERED_BYTES_PER_WATCHER, EncodedResponse, NextResponse, UpstreamCall, malformed_response,
};
use crate::grpc_proxy::backlog::Recipient;
use crate::grpc_proxy::identity::has_credentials;
use crate::grpc_proxy::read_ahead::GRACE;
use crate::grpc_proxy::{Proxy, is_retryable};
use bytes::{Buf, Bytes};
use futures::{StreamExt, stream};
use http::{HeaderMap, HeaderValue};
use quorate_net::client::balancer::StreamingCall;
use quorate_net::client::http2::WATCH_WINDOW_BYTES;
use quorate_net::client::watch_cursor::WatchCursor;
use quorate_net::grpc::body::Chunk;
use quorate_net::grpc::failure::{INVALID_AUTH_TOKEN, TOO_MANY_REQUESTS};
use quorate_net::grpc::request::{FRAME_HEAD_BYTES, framed};
use quorate_net::grpc::status::{Code, Status};
use quorate_net::grpc::watch_login::NEEDS_OWN_STREAM;
use quorate_net::memory::{ConnectionHandle, MemoryPermit, Priority, Resource};
use quorate_net::scheduler;
use quorate_proto::Message;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{
    ResponseHeader, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use quorate_store::auth::AuthError;
use quorate_store::meta::timeline::is_of_lost_timeline;
use std::convert::Infallible;
use std::hash::{BuildHasher, Hash, Hasher, RandomState};
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tokio::sync::mpsc;

/// The first and the longest delay of the exponential backoff before a reconnect.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(2);
/// The memory of a watch at the cluster, with its task, but without its parameters.
const SOURCE_BYTES: usize = 1_536;
/// The memory of a stream to a member.
const STREAM_BYTES: usize = 5 << 10;
/// The most bytes that the proxy reads ahead of a slow client.
const READ_AHEAD_BYTES_MAX: usize = 64 << 10;
/// The memory of a watch while it relays a large response.
pub(super) const RELAY_BYTES: usize = WATCH_WINDOW_BYTES as usize + READ_AHEAD_BYTES_MAX;

/// The parameters of a watch, including the caller's credentials. Watchers with equal parameters receive the same events.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct WatchParams {
    /// Computed once, because a map that grows hashes all of its keys again, and each key can have megabytes.
    hash: u64,
    /// The request without its start revision and watch id.
    pub(super) request: WatchCreateRequest,
    pub(super) metadata: HeaderMap,
}

impl WatchParams {
    pub(super) fn new(request: WatchCreateRequest, metadata: HeaderMap) -> Self {
        static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);
        let hash =
            HASHER.hash_one((&request.key, &request.range_end, &request.filters, Vec::from_iter(metadata.values())));
        Self { hash, request, metadata }
    }

    /// Returns whether watchers with these parameters may share a watch. A watcher that falls behind needs a new watch, and its
    /// token may have expired by then. Each client has its own token, so such watchers would share little anyway.
    pub(super) fn can_be_shared(&self) -> bool {
        !has_credentials(&self.metadata)
    }

    /// Returns the memory of one copy of the parameters.
    pub(super) fn bytes(&self) -> usize {
        let metadata: usize = self.metadata.values().map(HeaderValue::len).sum();
        self.request.key.len() + self.request.range_end.len() + metadata
    }
}

impl Eq for WatchParams {}

impl Hash for WatchParams {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.hash.hash(state);
    }
}

/// The result of [`Source::receive`].
#[derive(Debug)]
pub(super) enum SourceEvent {
    /// There is nothing to send to a client. The watch continues, perhaps at another member.
    Nothing,
    /// The cluster has created the watch.
    Created(EncodedResponse),
    /// Events of one or more whole revisions.
    Events { encoded: EncodedResponse, first: i64, last: i64 },
    /// Events that are fragmented or too large to buffer. [`Source::relay`] passes them to one client.
    Large { first: i64 },
    /// All events up to the header's revision have been delivered.
    Progress { encoded: EncodedResponse, was_requested: bool },
    /// The cluster has cancelled or refused the watch.
    Canceled(EncodedResponse),
}

/// How a watch reaches a member.
enum Connection {
    Multiplexed(Subscription),
    /// A stream for this watch alone, on which the member sends a large response only as fast as the client reads it.
    Own(Box<OwnStream>),
}

struct OwnStream {
    requests: mpsc::Sender<Bytes>,
    call: UpstreamCall,
    _permit: Option<MemoryPermit>,
}

/// One watch at the cluster, and its position.
pub(super) struct Source {
    proxy: Arc<Proxy>,
    pub(super) params: Arc<WatchParams>,
    cursor: WatchCursor,
    is_created: bool,
    /// Whether the watch had caught up with the member's revision at the last response.
    is_in_sync: bool,
    multiplexer: Arc<Multiplexer>,
    connection: Option<Connection>,
    /// Keeps the last stream open while the watch is interrupted. The member knows its user even after the token has expired.
    last_stream: Option<Arc<Stream>>,
    /// Whether the next response is large, so that the watch needs a stream of its own.
    expects_large: bool,
    /// Whether the member is asked for the events from its present revision on, because it has not reached the cursor yet.
    starts_early: bool,
    /// The first revision and the framed messages of a buffered response that waits for [`Self::relay`].
    fragments: Option<(i64, Bytes)>,
    /// Whether the next stream may be common to several logins.
    may_join: bool,
    awaits_progress: bool,
    backoff: Duration,
    /// The client that is charged for this watch's memory.
    client: ConnectionHandle,
    _permit: Option<MemoryPermit>,
}

impl Source {
    /// Creates a watch, which connects in the first [`Self::receive`]. Returns `None` if the client's memory budget does not
    /// allow another watcher.
    pub(super) fn create(
        proxy: Arc<Proxy>,
        multiplexer: Arc<Multiplexer>,
        client: &ConnectionHandle,
        params: Arc<WatchParams>,
        start_revision: i64,
    ) -> Option<Self> {
        let permit = client.take(Resource::Watchers, Self::bytes(&params), || Priority::Ordinary)?;
        Some(Self::new(proxy, multiplexer, client, params, start_revision, Some(permit)))
    }

    /// Returns another watch like this one, which continues an existing watcher of `client`. This is never refused, because it is
    /// needed exactly when unread responses fill the budget.
    pub(super) fn fork(&self, client: &ConnectionHandle, start_revision: i64) -> Self {
        let permit = client.count(Resource::Watchers, Self::bytes(&self.params));
        let (proxy, multiplexer, params) = (self.proxy.clone(), self.multiplexer.clone(), self.params.clone());
        let new = Self::new(proxy, multiplexer, client, params, start_revision, permit);
        Self { is_created: true, expects_large: self.expects_large, ..new }
    }

    fn bytes(params: &WatchParams) -> usize {
        SOURCE_BYTES + 2 * params.bytes()
    }

    fn new(
        proxy: Arc<Proxy>,
        multiplexer: Arc<Multiplexer>,
        client: &ConnectionHandle,
        params: Arc<WatchParams>,
        start_revision: i64,
        _permit: Option<MemoryPermit>,
    ) -> Self {
        Self {
            proxy,
            params,
            cursor: WatchCursor::at(start_revision),
            is_created: false,
            is_in_sync: false,
            multiplexer,
            connection: None,
            last_stream: None,
            expects_large: false,
            starts_early: false,
            fragments: None,
            may_join: true,
            awaits_progress: false,
            backoff: BACKOFF_MIN,
            client: client.clone(),
            _permit,
        }
    }

    /// Returns the revision up to which all events have been received.
    pub(super) fn position(&self) -> i64 {
        self.cursor.start_revision() - 1
    }

    /// Requests a progress notification. The member sends it after all pending events.
    pub(super) fn request_progress(&mut self) {
        self.awaits_progress = true;
        match &self.connection {
            Some(Connection::Multiplexed(subscription)) => subscription.request_progress(),
            Some(Connection::Own(own)) => {
                let request =
                    WatchRequest { request_union: Some(RequestUnion::ProgressRequest(WatchProgressRequest {})) };
                // If the queue is full, it already holds a progress request.
                let _ = own.requests.try_send(framed(&request));
            }
            None => {}
        }
    }

    /// Returns whether the watch has passed on all that the member had. A response that has waited says nothing about the present.
    pub(super) fn has_caught_up(&self) -> bool {
        self.is_in_sync && !matches!(&self.connection, Some(Connection::Multiplexed(watch)) if watch.has_backlog())
    }

    pub(super) fn is_connected(&self) -> bool {
        self.connection.is_some()
    }

    /// Waits for the next response. An error must be passed to the client. This is cancel-safe while the watch is connected.
    pub(super) async fn receive(&mut self, watchers: usize) -> Result<SourceEvent, Status> {
        if let Some((first, _)) = self.fragments {
            return Ok(SourceEvent::Large { first });
        }
        let next = match &mut self.connection {
            Some(Connection::Own(own)) => own.call.next(watchers, &self.client).await,
            Some(Connection::Multiplexed(subscription)) => match subscription.next().await {
                Ok(Received::Response(body)) => WatchResponse::decode(body.clone())
                    .map(|response| NextResponse::Buffered(EncodedResponse { body, response }))
                    .map_err(|_| malformed_response()),
                Ok(Received::Progress { header, was_requested }) => {
                    let response = WatchResponse { header: Some(header), watch_id: ALL_WATCHERS, ..Default::default() };
                    if !was_requested {
                        self.cursor.record(&response);
                        return Ok(SourceEvent::Nothing);
                    }
                    Ok(NextResponse::Buffered(EncodedResponse { body: Bytes::new(), response }))
                }
                Ok(Received::Fragments { first, framed }) if first >= self.cursor.start_revision() => {
                    self.fragments = Some((first, self.client.track_response(framed)));
                    Ok(NextResponse::Large { first })
                }
                Ok(Received::Overflow { first }) => {
                    self.disconnect_before(first);
                    return Ok(SourceEvent::Nothing);
                }
                // A relay cannot drop the first events of a watch that has started early.
                Ok(Received::Large { first } | Received::Fragments { first, .. }) => {
                    self.disconnect_before(first);
                    self.expects_large = true;
                    return Ok(SourceEvent::Nothing);
                }
                Err(status) => Err(status),
            },
            None => match self.connect().await {
                Ok(()) => return Ok(SourceEvent::Nothing),
                Err(status) => Err(status),
            },
        };
        let is_refused_again = |EncodedResponse { response, .. }: &EncodedResponse, reason: Status| {
            self.is_created && response.created && response.cancel_reason.contains(&*reason.message)
        };

        match next {
            Ok(NextResponse::Large { first }) => Ok(SourceEvent::Large { first }),
            Ok(NextResponse::Buffered(encoded))
                if encoded.response.cancel_reason.ends_with(&*NEEDS_OWN_STREAM.message) =>
            {
                self.retry(NEEDS_OWN_STREAM).await
            }
            // The token has expired or is outdated since the watch began, or authentication has been enabled. Only the client can
            // get a token, when it opens a new stream.
            Ok(NextResponse::Buffered(encoded))
                if is_refused_again(&encoded, INVALID_AUTH_TOKEN)
                    || is_refused_again(&encoded, AuthError::AuthOldRevision.into())
                    || is_refused_again(&encoded, AuthError::UserEmpty.into()) =>
            {
                Err(Status::new(Code::Unavailable, "the proxy needs a new token to continue a watch"))
            }
            // A member refuses new watchers while unread events fill its budget.
            Ok(NextResponse::Buffered(encoded)) if is_refused_again(&encoded, TOO_MANY_REQUESTS) => {
                self.retry(Status::new(Code::Unavailable, encoded.response.cancel_reason)).await
            }
            Ok(NextResponse::Buffered(encoded)) => {
                self.backoff = BACKOFF_MIN;
                Ok(self.process(encoded.body, encoded.response))
            }
            Err(status) => self.retry(status).await,
        }
    }

    /// Forwards the events for which [`Self::receive`] returned [`SourceEvent::Large`], as fast as the watcher `id` reads them.
    /// No other member can continue a partly sent message, so after an error the client has to resume.
    pub(super) async fn relay(&mut self, id: i64, chunks: &mpsc::Sender<RelayChunk>) -> Result<(), Status> {
        let mut buffered = self.fragments.take().map(|(_, framed)| {
            let starts = (0..framed.len()).step_by(READ_AHEAD_BYTES_MAX);
            let chunk = move |start: usize| {
                Ok(Chunk { bytes: framed.slice(start..framed.len().min(start + READ_AHEAD_BYTES_MAX)), messages: 0 })
            };
            UpstreamCall::new(stream::iter(starts.map(chunk)).boxed())
        });
        let connection = match (&mut buffered, &mut self.connection) {
            (Some(call), _) => call,
            (None, Some(Connection::Own(own))) => &mut own.call,
            (None, _) => unreachable!("only an own stream has large events that are not buffered"),
        };
        let namespace = self.proxy.settings.namespace.as_ref().map_or(&[][..], |namespace| namespace.prefix());
        loop {
            let length = connection.next_length(&self.client).await?;
            connection.buffer.advance(FRAME_HEAD_BYTES);
            let (mut passthrough, mut out) = (Passthrough::new(length, namespace), response_head(id, length));
            loop {
                scheduler::acquire_slot(&self.client).await;
                out.reserve_exact(connection.buffer.len());
                passthrough.forward(&mut connection.buffer, &mut out).ok_or_else(malformed_response)?;
                scheduler::record_work(out.len() as u64);

                let chunk =
                    Chunk { bytes: std::mem::take(&mut out).into(), messages: u64::from(passthrough.is_complete()) };
                // The caller notices if the client has gone.
                let _ = chunks.send(Ok(Some(chunk))).await;
                if passthrough.is_complete() {
                    break;
                }
                connection.fill(connection.buffer.len() + 1, &self.client).await?;
            }

            if !passthrough.is_fragment {
                self.cursor.record_delivered(passthrough.last_event_revision);
                self.is_in_sync = passthrough.last_event_revision == passthrough.header_revision;
                return Ok(());
            }
        }
    }

    /// Ends the watch at the member. The next one starts at `first`, the revision of the events that were not delivered.
    pub(super) fn disconnect_before(&mut self, first: i64) {
        (self.connection, self.fragments, self.is_in_sync) = (None, None, false);
        self.cursor.record_delivered(first - 1);
    }

    /// Makes `client` pay for what this watch holds from now on.
    pub(super) fn charge_to(self, client: &ConnectionHandle) -> Self {
        Self { client: client.clone(), ..self }
    }

    /// Charges the client for the bytes that arrive while it is behind, until the future is dropped. The HTTP/2 library does
    /// not expose a stream's buffer, so this reads a little ahead. Only a watch with more data than that is charged the whole
    /// window.
    pub(super) async fn read_ahead(&mut self, recipient: &Recipient) -> Infallible {
        tokio::time::sleep(GRACE).await;
        if let Some(Connection::Own(own)) = &mut self.connection
            && own.call.fill(READ_AHEAD_BYTES_MAX, &self.client).await.is_ok()
        {
            let _window = self.client.charge_response(WATCH_WINDOW_BYTES as usize);
            let _entry = self.proxy.backlog.enter(recipient);
            std::future::pending::<()>().await;
        }
        std::future::pending().await
    }

    async fn connect(&mut self) -> Result<(), Status> {
        let mut create =
            WatchCreateRequest { start_revision: self.cursor.start_revision(), ..self.params.request.clone() };
        self.connection = Some(if self.expects_large || self.has_long_keys() {
            self.starts_early = false;
            let request = framed(&WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) });
            let (balancer, metadata) = (&self.proxy.balancer, &self.params.metadata);
            // The future is large, and would otherwise be a part of every watch's task.
            let StreamingCall { requests, answers } = Box::pin(balancer.open_paced_watch(metadata, request)).await?;
            let _permit = self.client.count(Resource::Watchers, STREAM_BYTES);
            Connection::Own(Box::new(OwnStream { requests, call: UpstreamCall::new(answers), _permit }))
        } else {
            if self.starts_early {
                create.start_revision = 0;
            }
            let subscription = self.multiplexer.subscribe(&self.proxy, &self.client, create, self.may_join);
            self.last_stream = Some(subscription.stream.clone());
            Connection::Multiplexed(subscription)
        });

        if self.awaits_progress {
            self.request_progress();
        }
        Ok(())
    }

    fn has_long_keys(&self) -> bool {
        self.params.request.key.len() + self.params.request.range_end.len() > KEY_BYTES_MAX
    }

    /// Creates a multiplexed watch again if it began in the wrong way at the member's `revision`.
    ///
    /// A watch that starts in the future would keep the member from reporting the progress of any watch on its stream. So it starts
    /// early instead, and its first events are dropped. If the member has passed the cursor meanwhile, it needs the history after all.
    fn correct_start(&mut self, start_revision: i64, revision: i64) {
        let is_wrong = match self.starts_early {
            true => start_revision <= revision,
            false => start_revision > revision && !is_of_lost_timeline(start_revision, revision),
        };
        if is_wrong && matches!(self.connection, Some(Connection::Multiplexed(_))) {
            (self.connection, self.starts_early) = (None, !self.starts_early);
        }
    }

    /// Drops the connection and backs off. Returns the error if a retry at another member would not help.
    async fn retry(&mut self, status: Status) -> Result<SourceEvent, Status> {
        self.connection = None;
        self.is_in_sync = false;
        self.may_join = status != NEEDS_OWN_STREAM;
        if !is_retryable(&status, &self.params.metadata) {
            return Err(status);
        }
        tracing::debug!(reason = &*status.message, "a watch goes on at another endpoint");

        let backoff = self.backoff;
        self.backoff = (2 * backoff).min(BACKOFF_MAX);
        // A rate limit admits only a few of the watches that come at the same time.
        let share = if self.may_join { 1.0 } else { rand::random_range(0.5..1.5) };
        tokio::time::sleep(backoff.mul_f64(share)).await;
        Ok(SourceEvent::Nothing)
    }

    fn process(&mut self, message: Bytes, mut response: WatchResponse) -> SourceEvent {
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        let is_refused_again = response.created && response.canceled && self.is_created;
        if is_refused_again {
            // The client knows this watcher as created, so it gets a plain cancellation.
            (response.created, response.watch_id) = (false, 0);
        }

        let (start_revision, events) = (self.cursor.start_revision(), response.events.len());
        response.events.retain(|event| event_revision(event).is_none_or(|revision| revision >= start_revision));
        let has_dropped_events = response.events.len() < events;
        let is_early = has_dropped_events || revision < start_revision - 1;
        if is_early && response.events.is_empty() && !response.created && !response.canceled {
            self.awaits_progress &= response.watch_id != ALL_WATCHERS;
            return SourceEvent::Nothing;
        }

        // After a small response, the watch needs its own stream no longer.
        if self.expects_large && !response.created && message.len() <= BUFFERED_BYTES_PER_WATCHER {
            (self.connection, self.expects_large) = (None, false);
        }

        let body = match &self.proxy.settings.namespace {
            Some(namespace) if !response.events.is_empty() => {
                namespace.strip_events(&mut response);
                response.encode_to_vec().into()
            }
            _ if is_refused_again || has_dropped_events => response.encode_to_vec().into(),
            _ => message,
        };

        let encoded = EncodedResponse { body, response };
        let response = &encoded.response;
        self.cursor.record(response);

        if response.canceled {
            return SourceEvent::Canceled(encoded);
        }
        if response.created {
            // A watch that has no older events to catch up with is at the store's revision.
            self.is_in_sync = self.position() == revision;
            self.correct_start(start_revision, revision);
            return if std::mem::replace(&mut self.is_created, true) {
                SourceEvent::Nothing
            } else {
                SourceEvent::Created(encoded)
            };
        }
        if response.events.is_empty() {
            self.is_in_sync = true;
            let was_requested = response.watch_id == ALL_WATCHERS;
            self.awaits_progress &= !was_requested;
            return SourceEvent::Progress { encoded, was_requested };
        }
        let revisions = || response.events.iter().filter_map(event_revision);
        let (first, last) = (revisions().min().unwrap_or(0), revisions().max().unwrap_or(0));
        self.is_in_sync = last == revision;
        SourceEvent::Events { encoded, first, last }
    }
}

pub(super) fn event_revision(event: &quorate_proto::mvccpb::Event) -> Option<i64> {
    event.kv.as_ref().map(|kv| kv.mod_revision)
}

pub(super) fn header_of(encoded: &EncodedResponse) -> ResponseHeader {
    encoded.response.header.unwrap_or_default()
}
