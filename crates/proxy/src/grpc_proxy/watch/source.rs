//! One watch at the cluster, kept up while members come and go.
//!
//! Owns where it is, and goes on from there at another member. The invariant: every event is heard once, in order, and
//! events of one revision together.

use crate::grpc_proxy::read_ahead::GRACE;
use crate::grpc_proxy::{Proxy, passes};
use bytes::Bytes;
use http::{HeaderMap, HeaderValue};
use quorate_net::client::remote::{Conversation, STREAM_WINDOW_BYTES};
use quorate_net::grpc::request::framed;
use quorate_net::grpc::status::{Code, Status};
use quorate_net::load::{MemoryPermit, Opened, Resource};
use quorate_net::shares::Priority;
use quorate_net::turns;
use quorate_proto::Message;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{
    ResponseHeader, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use quorate_proto::method::Method;
use std::collections::VecDeque;
use std::convert::Infallible;
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

/// Pause before the cluster is asked again; it doubles up to the other.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(2);
/// The memory of a watch at the cluster, with its tasks and its stream, beside its terms.
const SOURCE_BYTES: usize = 6 << 10;
/// What is read of a watch while its client is behind.
const AHEAD_BYTES_MAX: usize = 64 << 10;
/// The id under which a server answers requests for progress.
const ALL_WATCHERS: i64 = -1;

/// What is watched, and on whose behalf: watchers with equal terms hear the same.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Terms {
    /// Without where it begins and without an id.
    pub(super) request: WatchCreateRequest,
    pub(super) metadata: HeaderMap,
}

impl Terms {
    /// The memory of one copy of them.
    pub(super) fn bytes(&self) -> usize {
        let metadata: usize = self.metadata.values().map(HeaderValue::len).sum();
        self.request.key.len() + self.request.range_end.len() + metadata
    }
}

impl Eq for Terms {}

impl Hash for Terms {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.request.key.hash(state);
        self.request.range_end.hash(state);
        self.request.filters.hash(state);
        self.metadata.values().for_each(|value| value.hash(state));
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
    /// Events of one or more whole revisions; several parts only where the client takes fragments.
    Events { parts: Vec<Part>, first: i64, last: i64 },
    /// Nothing happened up to the header's revision but what was told.
    Progress { part: Part, was_asked_for: bool },
    /// The cluster ended it.
    Over(Part),
}

/// See the module.
pub(super) struct Source {
    proxy: Arc<Proxy>,
    pub(super) terms: Arc<Terms>,
    /// The next revision to hear of; 0: whatever comes next.
    next: i64,
    is_created: bool,
    /// Whether everything that had happened when the last response was made has been heard.
    pub(super) is_in_sync: bool,
    connection: Option<Conversation>,
    /// Fragments of a response whose last one is still to come.
    fragments: Vec<Part>,
    /// Messages that were read while the client was behind, and their bytes.
    ahead: VecDeque<Result<Option<Bytes>, Status>>,
    ahead_bytes: usize,
    pause: Duration,
    /// The client for which it was made.
    client: Opened,
    _held: MemoryPermit,
}

impl Source {
    /// Nothing is asked before [`Self::hear`]. `None`: the client that needs it has no room.
    pub(super) fn new(
        proxy: Arc<Proxy>,
        client: &Opened,
        terms: Arc<Terms>,
        start_revision: i64,
        is_created: bool,
    ) -> Option<Self> {
        let _held = client.take(Resource::Watchers, SOURCE_BYTES + 2 * terms.bytes(), || Priority::Ordinary)?;
        Some(Self {
            proxy,
            terms,
            next: start_revision,
            is_created,
            is_in_sync: false,
            connection: None,
            fragments: Vec::new(),
            ahead: VecDeque::new(),
            ahead_bytes: 0,
            pause: RETRY_PAUSE,
            client: client.clone(),
            _held,
        })
    }

    /// The revision up to which everything was heard.
    pub(super) fn position(&self) -> i64 {
        self.next - 1
    }

    /// Asks how far the watch is; the answer comes once it has told everything.
    pub(super) fn ask_progress(&self) {
        if let Some(connection) = &self.connection {
            let request = WatchRequest { request_union: Some(RequestUnion::ProgressRequest(WatchProgressRequest {})) };
            // One that waits already asks the same.
            let _ = connection.requests.try_send(framed(&request));
        }
    }

    /// Whether the cluster is being heard.
    pub(super) fn is_connected(&self) -> bool {
        self.connection.is_some()
    }

    /// The next thing that happens; an error is the client's to know. May be dropped and called again while connected.
    pub(super) async fn hear(&mut self) -> Result<Heard, Status> {
        let message = match &mut self.connection {
            Some(connection) => match self.ahead.pop_front() {
                Some(message) => {
                    self.ahead_bytes -= message_bytes(&message);
                    message
                }
                None => connection.answers.next().await,
            },
            None => match self.connect().await {
                Ok(mut connection) => {
                    connection.answers.count_for(self.client.clone());
                    self.connection = Some(connection);
                    return Ok(Heard::Nothing);
                }
                Err(status) => Err(status),
            },
        };
        let message = match message {
            Ok(Some(message)) => message,
            Ok(None) => return self.retry(Status::new(Code::Unavailable, "the server ended the watch")).await,
            Err(status) => return self.retry(status).await,
        };
        let response = WatchResponse::decode(message.clone());
        let response = response.map_err(|_| Status::new(Code::Internal, "the server answers what is no watch"))?;
        self.pause = RETRY_PAUSE;
        Ok(self.take(message, response))
    }

    /// Counts what arrives while the client is behind, until this is dropped. The library's buffer of a stream cannot be seen, so a
    /// little is read ahead. Only a watch that has more than that is charged the whole window.
    pub(super) async fn read_ahead(&mut self) -> Infallible {
        tokio::time::sleep(GRACE).await;
        let mut _held = self.client.waits(self.ahead_bytes);
        while let Some(connection) = &mut self.connection
            && self.ahead_bytes < AHEAD_BYTES_MAX
            && self.ahead.back().is_none_or(|last| matches!(last, Ok(Some(_))))
        {
            let message = connection.answers.next().await;
            self.ahead_bytes += message_bytes(&message);
            self.ahead.push_back(message);
            _held = self.client.waits(self.ahead_bytes);
        }

        let _window = (self.ahead_bytes >= AHEAD_BYTES_MAX).then(|| self.client.waits(STREAM_WINDOW_BYTES as usize));
        std::future::pending().await
    }

    async fn connect(&self) -> Result<Conversation, Status> {
        // A member holds a revision whole unless it may send fragments, and closes the shared connection if that is too much.
        let create = WatchCreateRequest { start_revision: self.next, fragment: true, ..self.terms.request.clone() };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        self.proxy.remote.converse(Method::Watch, &self.terms.metadata, framed(&request)).await
    }

    /// Takes note of a lost connection; gives back what no other member would say differently.
    async fn retry(&mut self, status: Status) -> Result<Heard, Status> {
        self.connection = None;
        self.fragments.clear();
        (self.ahead, self.ahead_bytes) = (VecDeque::new(), 0);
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
        if response.canceled {
            return Heard::Over(part);
        }
        if response.created {
            // Where nothing is left to catch up with, the store's revision is where the watch is.
            self.is_in_sync = self.next == 0 || self.next == revision + 1;
            if self.next == 0 {
                self.next = revision + 1;
            }
            return if std::mem::replace(&mut self.is_created, true) { Heard::Nothing } else { Heard::Created(part) };
        }
        if response.events.is_empty() && !response.fragment && self.fragments.is_empty() {
            self.next = self.next.max(revision + 1);
            self.is_in_sync = true;
            let was_asked_for = response.watch_id == ALL_WATCHERS;
            return Heard::Progress { part, was_asked_for };
        }
        let is_whole = !response.fragment;
        self.fragments.push(part);
        if !is_whole {
            return Heard::Nothing;
        }
        let mut parts = std::mem::take(&mut self.fragments);
        if parts.len() > 1 && !self.terms.request.fragment {
            parts = vec![joined(parts)];
        }
        let revisions = || parts.iter().flat_map(|part| &part.response.events).filter_map(event_revision);
        let (first, last) = (revisions().min().unwrap_or(0), revisions().max().unwrap_or(0));
        self.next = self.next.max(last + 1);
        self.is_in_sync = last == revision;
        Heard::Events { parts, first, last }
    }
}

/// One response with the events of all fragments.
fn joined(parts: Vec<Part>) -> Part {
    let header = parts.last().and_then(|part| part.response.header);
    let events = parts.into_iter().flat_map(|part| part.response.events).collect();
    let response = WatchResponse { header, events, ..WatchResponse::default() };
    let body: Bytes = response.encode_to_vec().into();
    turns::made(body.len() as u64);
    Part { body, response }
}

/// The memory of a message that was read ahead.
fn message_bytes(message: &Result<Option<Bytes>, Status>) -> usize {
    128 + message.as_ref().map_or(0, |message| message.as_ref().map_or(0, Bytes::len))
}

/// When an event happened.
pub(super) fn event_revision(event: &quorate_proto::mvccpb::Event) -> Option<i64> {
    event.kv.as_ref().map(|kv| kv.mod_revision)
}

/// The header of a part.
pub(super) fn header_of(part: &Part) -> ResponseHeader {
    part.response.header.unwrap_or_default()
}
