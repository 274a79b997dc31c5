//! A gRPC connection to one server. It is opened on first use, and again when a call finds it closed.
//!
//! Invariant: a channel sends each request at most once. Its callers decide what is retried.

#[cfg(test)]
mod tests;

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::header::{HeaderMap, HeaderValue, USER_AGENT};
use http::uri::PathAndQuery;
use http::{Request, Response, StatusCode, Uri};
use hyper::body::Incoming;
use parking_lot::Mutex;
use quorate_proto::method::Method;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use super::channel_error::{ChannelError, first_cause, is_refused_stream};
use super::connect::{CONNECT_TIMEOUT, set_socket_options};
use super::dial::{DialError, Proxy, open_socket, socket_error, start_tls};
use super::greeting::Greeted;
use super::http2::{self, Pings, RequestBody, Sender, StreamLimit, Windows, call_request, message_body};
use super::replies::Replies;
use super::target::{NO_HOST, Target};
use super::tls::Tls;
use crate::grpc::request::framed;
use crate::memory::CONGESTED;

const OWN_USER_AGENT: HeaderValue = HeaderValue::from_static(concat!("quorate/", env!("CARGO_PKG_VERSION")));

/// With smaller windows, a server that answers many small calls closes a tool's connection.
const TOOL_WINDOWS: Windows = Windows { stream_bytes: 16 << 20, connection_bytes: 16 << 20 };

/// A server that sends this much is not silent. A load balancer's own pings and acknowledgements are less.
const SIGN_OF_LIFE_BYTES: u64 = 512;

/// The probe of a new connection may take half of the dial timeout, but no longer than this.
const PROBE_TIMEOUT_MAX: Duration = Duration::from_secs(5);

/// How long a stream waits for the probe of [`Channel::revive_upstream`].
const REVIVAL_TIMEOUT: Duration = Duration::from_secs(1);

/// How many further connections a channel opens when its own is full.
const OVERFLOWS_MAX: usize = 255;
/// How many connections of a channel may be left to responses that wait for their readers.
const PACED_CONNECTIONS_MAX: usize = 64;
/// That is done only if the server allows no more streams than this, as load balancers do. A member bounds the unread responses
/// of each connection, and further connections would get around that.
const BALANCER_STREAMS_MAX: usize = 256;

/// The result of a channel's last probe, from the best to the worst. It only orders channels, and excludes none: a load balancer
/// may refuse the probe, and pass the real calls.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Responsiveness {
    #[default]
    Answered,
    Refused,
    Silent,
    /// A load balancer has said that it has no server.
    Unavailable,
}

/// How a channel opens and keeps its connection.
#[derive(Clone, Debug)]
pub struct ChannelSettings {
    pub tls: Option<Tls>,
    /// The limit for one attempt to connect.
    pub dial_timeout: Duration,
    pub pings: Option<Pings>,
    pub windows: Windows,
    /// Whether a new connection is probed with a call. A load balancer without a backend also accepts connections.
    pub probes: bool,
    /// Whether TCP's timeouts end a connection to a dead server. A service needs this, since its calls may have no deadline. A
    /// tool leaves the limits to its user's flags.
    pub has_tcp_timeouts: bool,
}

impl ChannelSettings {
    /// Returns the settings of a command-line tool. A `dial_timeout` of zero means no limit, as in etcdctl.
    pub fn for_tool(tls: Option<Tls>, dial_timeout: Duration, pings: Option<Pings>) -> Self {
        let dial_timeout = if dial_timeout.is_zero() { Duration::MAX } else { dial_timeout };
        Self { tls, dial_timeout, pings, windows: TOOL_WINDOWS, probes: false, has_tcp_timeouts: false }
    }
}

/// A connection to one server. Clones share it.
#[derive(Clone, Debug)]
pub struct Channel(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    target: Target,
    /// The server's name in the log.
    label: String,
    settings: ChannelSettings,
    origin: Uri,
    state: Mutex<State>,
    /// Held by the caller that connects, so that the others wait and share its result.
    connecting: tokio::sync::Mutex<()>,
    probing: tokio::sync::Mutex<()>,
    received_bytes: Arc<AtomicU64>,
    /// Each call that [`Channel::admit`] has let in holds a clone.
    calls: Arc<()>,
    /// Each response that may wait for its reader holds a clone. HAProxy holds up a whole connection behind such a response.
    paced: Arc<()>,
    /// The channel to the same server for the calls for which this one has no room.
    overflow: OnceLock<Channel>,
}

#[derive(Debug, Default)]
struct State {
    sender: Option<Sender>,
    stream_limit: Option<StreamLimit>,
    /// The queue of [`Channel::take_turn`], with the stream limit for which it was made.
    turns: Option<(usize, Arc<Semaphore>)>,
    responsiveness: Responsiveness,
    /// The time and the error of the latest failure. A new connection clears it.
    failure: Option<(Instant, DialError)>,
}

/// A call's place on a connection.
pub(super) struct Admitted {
    pub(super) channel: Channel,
    pub(super) sender: Sender,
    /// It must be kept until the call ends.
    pub(super) place: Arc<()>,
}

impl Channel {
    /// Creates the channel without connecting. `label` names the server in the log.
    pub fn new(target: Target, label: String, settings: ChannelSettings) -> Self {
        let origin = origin(&target, if settings.tls.is_some() { "https" } else { "http" });
        let (state, connecting, probing, received_bytes, calls, paced, overflow) = Default::default();
        Self(Arc::new(Shared {
            target,
            label,
            settings,
            origin,
            state,
            connecting,
            probing,
            received_bytes,
            calls,
            paced,
            overflow,
        }))
    }

    /// Sends one framed request, and returns its encoded reply of at most `bytes_max`.
    pub async fn unary(
        &self,
        method: Method,
        metadata: HeaderMap,
        framed: Bytes,
        bytes_max: usize,
    ) -> Result<Bytes, ChannelError> {
        self.open(method, metadata, message_body(framed), bytes_max).await?.only().await
    }

    /// Starts a call, and waits for the headers of its response. Each reply may be `bytes_max` long.
    pub async fn open(
        &self,
        method: Method,
        metadata: HeaderMap,
        body: RequestBody,
        bytes_max: usize,
    ) -> Result<Replies, ChannelError> {
        let response = self.send(self.request(method, metadata, body)).await?;
        Replies::of(response, bytes_max)
    }

    /// Requests a page over the connection of the calls.
    pub async fn get(&self, path: &'static str) -> Result<Response<Incoming>, ChannelError> {
        let mut request = Request::new(message_body(Bytes::new()));
        *request.uri_mut() = self.uri(path);
        self.send(request).await
    }

    /// Builds the request of a call. Adds the headers that gRPC requires to `metadata`.
    pub(super) fn request(&self, method: Method, metadata: HeaderMap, body: RequestBody) -> Request<RequestBody> {
        call_request(self.uri(method.path()), metadata, body)
    }

    fn uri(&self, path: &'static str) -> Uri {
        let mut parts = self.0.origin.clone().into_parts();
        parts.path_and_query = Some(PathAndQuery::from_static(path));
        Uri::from_parts(parts).expect("only the path has changed")
    }

    async fn send(&self, mut request: Request<RequestBody>) -> Result<Response<Incoming>, ChannelError> {
        request.headers_mut().insert(USER_AGENT, OWN_USER_AGENT);
        let mut sender = self.connect().await.map_err(ChannelError::Dial)?;
        sender.try_send_request(request).await.map_err(|mut failure| {
            if failure.take_message().is_some() || is_refused_stream(failure.error()) {
                ChannelError::Unprocessed(failure.into_error())
            } else {
                ChannelError::Request(failure.into_error())
            }
        })
    }

    /// Returns when the server has neither answered a trivial call nor sent other data within `limit`. It is called at this
    /// interval. Unlike a ping, a call also passes through a load balancer.
    pub async fn until_unresponsive(&self, limit: Duration) {
        loop {
            tokio::time::sleep(limit).await;
            // A connection that is closed or going away reports its end to the calls on it.
            let Some(mut sender) = self.connected() else { continue };

            // On a slow link, the answer waits behind a large reply.
            let before = self.0.received_bytes.load(Relaxed);
            let is_answered = timeout(limit, sender.send_request(self.probe_beside_calls())).await.is_ok();
            if !is_answered && self.0.received_bytes.load(Relaxed) - before < SIGN_OF_LIFE_BYTES {
                return;
            }
        }
    }

    /// Counts the server as silent until it has answered a probe. Does nothing while another such probe waits.
    pub(super) async fn probe_again(self) {
        let (Some(mut sender), Ok(_probing)) = (self.connected(), self.0.probing.try_lock()) else { return };
        self.set_responsiveness(Responsiveness::Silent);
        if sender.send_request(self.probe_beside_calls()).await.is_ok_and(|response| response.status().is_success()) {
            self.set_responsiveness(Responsiveness::Answered);
        } else {
            self.record_failure("the probe has failed");
        }
    }

    /// Returns whether unread responses hinder other calls on the open connection. Either the server reports it as
    /// [congested](CONGESTED), or a load balancer sends nothing on it within `limit`. A failed probe confirms neither.
    pub(super) async fn probe_congestion(self, limit: Duration) -> bool {
        let Some(mut sender) = self.connected() else { return false };
        let before = self.0.received_bytes.load(Relaxed);
        match timeout(limit, sender.send_request(self.probe_beside_calls())).await {
            Ok(response) => response.is_ok_and(|response| response.headers().contains_key(CONGESTED)),
            Err(_) => {
                let has_several_calls = Arc::strong_count(&self.0.calls) > 2;
                let is_silent = self.0.received_bytes.load(Relaxed) - before < SIGN_OF_LIFE_BYTES;
                self.may_be_held_up() && has_several_calls && is_silent
            }
        }
    }

    /// Prepares for a stream that may never end. Returns false if a load balancer has no server for it.
    ///
    /// nginx gives a failed server one trial request in each `fail_timeout`, and trusts it again only when that request has ended.
    /// So a short call must take the trial, and nginx hides when that is. A stream without renewals ends at once, and counts as no error.
    pub(super) async fn revive_upstream(&self, sender: &mut Sender) -> bool {
        let metadata = HeaderMap::from_iter([(USER_AGENT, OWN_USER_AGENT)]);
        let probe = self.request(Method::LeaseKeepAlive, metadata, message_body(Bytes::new()));
        let probed = timeout(REVIVAL_TIMEOUT, sender.send_request(probe)).await;
        !matches!(probed, Ok(Ok(response)) if response.status() == StatusCode::BAD_GATEWAY)
    }

    /// Returns how many bytes have arrived on the channel's connections.
    pub fn received_bytes(&self) -> u64 {
        self.0.received_bytes.load(Relaxed)
    }

    /// Returns a read without a key, which a member refuses at once. A load balancer may close the whole connection after a call
    /// to another service than etcd's.
    fn probe_beside_calls(&self) -> Request<RequestBody> {
        self.probe(Method::Range)
    }

    fn probe(&self, method: Method) -> Request<RequestBody> {
        self.request(method, HeaderMap::from_iter([(USER_AGENT, OWN_USER_AGENT)]), message_body(framed(&())))
    }

    pub(super) fn responsiveness(&self) -> Responsiveness {
        self.0.state.lock().responsiveness
    }

    fn set_responsiveness(&self, responsiveness: Responsiveness) {
        self.0.state.lock().responsiveness = responsiveness;
    }

    /// Returns the open connection, or opens one.
    pub async fn connect(&self) -> Result<Sender, DialError> {
        match self.connected() {
            Some(sender) => Ok(sender),
            // Dialing has a large future, which would otherwise be a part of every call's.
            None => Box::pin(self.reconnect()).await,
        }
    }

    fn stream_limit(&self) -> usize {
        self.0.state.lock().stream_limit.as_ref().map_or(usize::MAX, StreamLimit::get)
    }

    fn may_be_held_up(&self) -> bool {
        Arc::strong_count(&self.0.paced) > 1 && self.stream_limit() <= BALANCER_STREAMS_MAX
    }

    /// Returns the mark that keeps further calls off this connection while it is upgraded.
    pub(super) fn pacing(&self) -> Weak<()> {
        Arc::downgrade(&self.0.paced)
    }

    /// Waits until fewer short calls are unanswered than one connection carries. nginx spends one of its few connections on each
    /// stream, so a burst of calls must queue here.
    pub(super) async fn take_turn(&self) -> Result<OwnedSemaphorePermit, DialError> {
        self.connect().await?;
        let limit = self.stream_limit().clamp(2, Semaphore::MAX_PERMITS);
        let turns = {
            let turns = &mut self.0.state.lock().turns;
            turns.take_if(|(known, _)| *known != limit);
            turns.get_or_insert_with(|| (limit, Arc::new(Semaphore::new(limit - 1)))).1.clone()
        };
        Ok(turns.acquire_owned().await.expect("the queue is never closed"))
    }

    /// Returns the first of this channel and its overflows that has room for a call. Watches, waits for a lock and unread responses
    /// may never end, so a call must not queue behind them.
    pub(super) async fn admit(&self) -> Result<Admitted, DialError> {
        let (mut channel, mut overflows) = (self, 0);
        loop {
            let sender = channel.connect().await?;
            // The channel's own reference counts for one stream, which stays free for probes.
            let has_room = Arc::strong_count(&channel.0.calls) < channel.stream_limit().max(2);
            let is_avoided = overflows < PACED_CONNECTIONS_MAX && channel.may_be_held_up();
            if has_room && !is_avoided || overflows == OVERFLOWS_MAX {
                return Ok(Admitted { channel: channel.clone(), sender, place: channel.0.calls.clone() });
            }
            (channel, overflows) = (channel.overflow(), overflows + 1);
        }
    }

    /// Returns the next channel to the same server.
    pub(super) fn overflow(&self) -> &Self {
        let Shared { target, label, settings, overflow, .. } = &*self.0;
        overflow.get_or_init(|| Self::new(target.clone(), label.clone(), settings.clone()))
    }

    /// Returns this channel and those of its overflows that exist.
    pub(super) fn with_overflows(&self) -> impl Iterator<Item = &Self> {
        std::iter::successors(Some(self), |channel| channel.0.overflow.get())
    }

    /// Begins to open the connection, unless it is open or another caller is at it. A failure is only logged.
    pub(super) fn connect_in_background(&self) {
        if self.connected().is_none() && self.0.connecting.try_lock().is_ok() {
            let channel = self.clone();
            tokio::spawn(async move { channel.connect().await.map(drop) });
        }
    }

    async fn reconnect(&self) -> Result<Sender, DialError> {
        let Shared { target, label, settings, state, connecting, .. } = &*self.0;
        let started = Instant::now();
        let _connecting = connecting.lock().await;

        // Another caller may have finished an attempt while this one waited.
        if let Some(sender) = self.connected() {
            return Ok(sender);
        }
        if let Some((_, error)) = state.lock().failure.as_ref().filter(|(at, _)| *at >= started) {
            return Err(error.clone());
        }

        let result =
            timeout(settings.dial_timeout, self.dial()).await.unwrap_or_else(|_| Err(DialError::timeout(target)));

        // Only changes are logged, so that a server that stays down does not fill the log.
        let mut state = state.lock();
        match &result {
            Ok(sender) => {
                if state.failure.take().is_some() {
                    tracing::info!(endpoint = label, "connected to an endpoint again");
                }
                state.sender = Some(sender.clone());
            }
            Err(error) => {
                if state.failure.as_ref().is_none_or(|(_, known)| known != error) {
                    tracing::warn!(endpoint = label, error = self.describe(error), "cannot connect to an endpoint");
                }
                state.failure = Some((Instant::now(), error.clone()));
            }
        }
        result
    }

    async fn dial(&self) -> Result<Sender, DialError> {
        let (mut sender, greeting) = self.open_connection().await?;
        // The probe is sent before the greeting arrives, and costs no further round trip.
        let probe = self.0.settings.probes.then(|| sender.send_request(self.probe(Method::HealthCheck)));
        greeting.await?;
        let Some(probe) = probe else { return Ok(sender) };

        let probed = timeout(PROBE_TIMEOUT_MAX.min(self.0.settings.dial_timeout / 2), probe).await;
        let responsiveness = match probed {
            Ok(Ok(response)) if response.status().is_success() => Responsiveness::Answered,
            Ok(Ok(response)) if response.status().is_server_error() => Responsiveness::Unavailable,
            Ok(_) => Responsiveness::Refused,
            Err(_) => Responsiveness::Silent,
        };
        self.set_responsiveness(responsiveness);
        if responsiveness == Responsiveness::Answered {
            return Ok(sender);
        }

        // A load balancer may have dropped the connection together with the probe.
        let (sender, greeting) = self.open_connection().await?;
        greeting.await.map(|()| sender)
    }

    /// Returns a new connection, and a future that waits for the server's greeting.
    async fn open_connection(
        &self,
    ) -> Result<(Sender, impl Future<Output = Result<(), DialError>> + use<>), DialError> {
        let Shared { target, label, settings, .. } = &*self.0;
        let limit = if settings.has_tcp_timeouts { CONNECT_TIMEOUT } else { Duration::MAX };
        let socket = timeout(limit, open_socket(target, Proxy::FromEnvironment)).await;
        let socket = socket.map_err(|_| DialError::timeout(target))??;
        if settings.has_tcp_timeouts {
            set_socket_options(&socket).map_err(|error| socket_error(target, &error))?;
        }

        let stream = start_tls(socket, target, settings.tls.as_ref()).await?;
        let (stream, greeted) = Greeted::new(stream, self.0.received_bytes.clone());
        let sender = http2::start_with(Box::new(stream), label.clone(), settings.windows, settings.pings).await;
        let (sender, stream_limit) = sender.map_err(|error| DialError::Http2(first_cause(&error)))?;
        self.0.state.lock().stream_limit = Some(stream_limit);
        Ok((sender, async { greeted.await.unwrap_or_else(|_| Err(DialError::Preface("EOF".to_owned()))) }))
    }

    /// Returns the connection if it is open.
    pub(super) fn connected(&self) -> Option<Sender> {
        self.0.state.lock().sender.as_ref().filter(|sender| !sender.is_closed()).cloned()
    }

    /// Returns whether a connection has ended, and no other has replaced it.
    pub(super) fn is_lost(&self) -> bool {
        self.0.state.lock().sender.as_ref().is_some_and(Sender::is_closed)
    }

    /// Records that a call failed for a reason that another server may not have.
    pub(super) fn record_failure(&self, reason: &str) {
        self.0.state.lock().failure = Some((Instant::now(), DialError::Http2(reason.to_owned())));
    }

    pub(super) fn has_failed_within(&self, period: Duration) -> bool {
        self.0.state.lock().failure.as_ref().is_some_and(|(at, _)| at.elapsed() < period)
    }

    pub(super) fn label(&self) -> &str {
        &self.0.label
    }

    /// Returns a service's message for an error of this channel.
    pub(super) fn describe(&self, error: &DialError) -> String {
        format!("dial {}: {}", self.0.label, error.reason())
    }
}

/// Returns the scheme and authority of the requests to a target.
fn origin(target: &Target, scheme: &'static str) -> Uri {
    let uri = |name: &str| Uri::builder().scheme(scheme).authority(name).path_and_query("/").build();
    uri(&target.name).or_else(|_| uri(NO_HOST)).expect("a scheme, a host and a path make a URI")
}
