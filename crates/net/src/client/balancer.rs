//! The gRPC client of a service, such as the proxy. It chooses the server for each call by round robin, and tries the next
//! server after a failure.
//!
//! Invariant: a request that a server may have received is sent again only if its caller declares that harmless.

use super::channel::{Admitted, Channel, ChannelSettings, Responsiveness};
use super::channel_error::is_refused_stream;
use super::failover::connect_first;
use super::http2::{
    Pings, RequestBody, STREAM_WINDOW_BYTES, WATCH_WINDOW_BYTES, Windows, framed_stream_body, message_body,
};
use super::target::Target;
use super::tls::Tls;
use crate::grpc::body::ChunkStream;
use crate::grpc::failure::TOO_MANY_REQUESTS;
use crate::grpc::request::framed;
use crate::grpc::response::{CallResponse, Messages};
use crate::grpc::status::{Code, Status};
use crate::memory::CONGESTED;
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use http::header::HeaderMap;
use parking_lot::Mutex;
use quorate_go_compat::urls::Address;
use quorate_proto::Message;
use quorate_proto::method::{Kind, Method, Property};
use std::collections::VecDeque;
use std::future::ready;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::mpsc;

/// For this long after a failure, a server is tried last.
const BACKOFF: Duration = Duration::from_secs(1);
/// How often one call returns to an endpoint that has not processed it.
const REPEATS_MAX: u32 = 3;
/// How many further connections a read tries if a member refuses it because of the unread responses of others.
const DETOURS_MAX: u32 = 8;
const NO_ENDPOINT: &str = "there is no endpoint";
/// The beginning of the error for a call that has had no effect at any endpoint.
pub const NO_ENDPOINT_REACHED: &str = "no endpoint can be reached";
/// The metadata by which a call asks the proxy for [`NO_ENDPOINT_REACHED`] at once, because its client will repeat it.
pub const NO_WAIT_KEY: &str = "quorate-no-wait";

/// How the connections to the servers are opened and kept.
pub struct BalancerSettings {
    /// It is used for the addresses whose scheme asks for TLS.
    pub tls: Tls,
    /// The limit for one attempt to connect.
    pub dial_timeout: Duration,
    /// The interval and the timeout of keepalive pings, or `None` for no pings.
    pub keep_alive: Option<(Duration, Duration)>,
    /// Whether a connection without calls is pinged, too.
    pub pings_idle: bool,
}

/// Why no server could be reached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unreachable {
    /// The message of the last failure.
    pub reason: String,
    /// Whether every TLS handshake was refused, so that a retry will not help.
    pub is_refusal: bool,
}

/// A bidirectional streaming call. It stays open until it is dropped.
pub struct StreamingCall<Responses = Messages> {
    /// Sends framed messages to the server.
    pub requests: mpsc::Sender<Bytes>,
    pub answers: Responses,
}

/// How many messages of a streaming call may wait to be sent.
const REQUESTS_MAX: usize = 16;

/// Whether a request may be sent to another server although the first server may have received it.
#[derive(Clone, Debug)]
pub enum Resend {
    Never,
    /// The request is sent again only if the server says that it has not processed it. Holds its framed message.
    IfUnprocessed(Bytes),
    /// The request changes nothing. Holds its framed message for the retry.
    Harmless(Bytes),
}

/// The properties of a call that decide its connection.
#[derive(Clone, Copy)]
struct Route {
    method: Method,
    /// Whether the response is large, and is read only as fast as a client takes it.
    is_paced: bool,
}

impl Route {
    fn of(method: Method) -> Self {
        Self { method, is_paced: matches!(method, Method::RangeStream | Method::Snapshot) }
    }

    /// Returns whether the answer begins without waiting for other calls, so that they may queue behind this one.
    fn is_short(self) -> bool {
        self.method.kind() == Kind::Unary && !self.method.has(Property::Waits) || self.method == Method::RangeStream
    }
}

/// The connections to one server. A member refuses calls on a connection on which too many responses wait, or closes it. Reads and
/// watches can be repeated after that, but writes and locks would fail, so each kind has its own connection.
#[derive(Clone)]
struct Server {
    address: Address,
    calls: Channel,
    reads: Channel,
    watches: Channel,
    /// The watches that are read only as fast as a client takes them. Behind HAProxy, one that waits holds up its whole connection.
    paced: Channel,
    observers: Channel,
    /// A snapshot cannot be resumed, and one that waits for a slow disk makes its connection the first to be closed.
    snapshots: Channel,
    /// A renewal must not wait behind large writes.
    renewals: Channel,
}

impl Server {
    fn new(address: Address, settings: &BalancerSettings) -> Self {
        let pings = |(interval, timeout)| Pings { interval, timeout, while_idle: settings.pings_idle };
        let channel = |stream_window_bytes| {
            let settings = ChannelSettings {
                tls: address.is_encrypted().then(|| settings.tls.clone()),
                dial_timeout: settings.dial_timeout,
                pings: settings.keep_alive.map(pings),
                windows: Windows::per_stream(stream_window_bytes),
                probes: true,
                has_tcp_timeouts: true,
            };
            Channel::new(Target::from(&address), address.to_string(), settings)
        };
        let [calls, reads, snapshots, renewals] = [STREAM_WINDOW_BYTES; 4].map(channel);
        let [watches, paced, observers] = [WATCH_WINDOW_BYTES; 3].map(channel);
        Self { calls, reads, watches, paced, observers, snapshots, renewals, address }
    }

    fn channel_for(&self, Route { method, is_paced }: Route) -> &Channel {
        match method {
            Method::Watch if is_paced => &self.paced,
            Method::Watch => &self.watches,
            Method::Observe => &self.observers,
            Method::LeaseKeepAlive => &self.renewals,
            Method::Snapshot => &self.snapshots,
            _ if method.has(Property::ReadOnly) && !method.has(Property::NoData) => &self.reads,
            _ => &self.calls,
        }
    }

    fn channels(&self) -> [&Channel; 7] {
        [&self.calls, &self.reads, &self.watches, &self.paced, &self.observers, &self.snapshots, &self.renewals]
    }

    /// Returns whether one of the connections is lost or has just failed. The server may hang then, and an idle connection would
    /// not notice that before a call is lost on it.
    fn is_suspect(&self) -> bool {
        self.channels().iter().any(|channel| channel.is_lost() || channel.has_failed_within(BACKOFF))
    }

    /// Opens the connection for `route` and the lost ones in the background, unless they have just failed.
    fn connect_if_due(&self, route: Route) {
        let lost = self.channels().into_iter().filter(|channel| channel.is_lost());
        for channel in lost.chain([self.channel_for(route)]).filter(|channel| !channel.has_failed_within(BACKOFF)) {
            channel.connect_in_background();
        }
    }
}

/// A cluster, reached through any of its endpoints.
pub struct Balancer {
    settings: BalancerSettings,
    endpoints: Mutex<Vec<Server>>,
    /// Counts the calls, to choose the server that is tried first.
    next_server: AtomicUsize,
    /// The largest response message that [`Self::call`] and [`Self::open_stream`] accept.
    response_bytes_max: usize,
}

impl Balancer {
    /// Creates the client without connecting. `response_bytes_max` limits the size of each response message.
    pub fn new(settings: BalancerSettings, endpoints: Vec<Address>, response_bytes_max: usize) -> Self {
        let endpoints = endpoints.into_iter().map(|address| Server::new(address, &settings)).collect();
        Self { settings, endpoints: Mutex::new(endpoints), next_server: AtomicUsize::new(0), response_bytes_max }
    }

    /// The endpoints, as URLs.
    pub fn endpoints(&self) -> Vec<String> {
        self.endpoints.lock().iter().map(|server| server.address.to_string()).collect()
    }

    /// Replaces the list of endpoints, and keeps the connections to those that remain. Returns whether the list
    /// changed.
    pub fn set_endpoints(&self, addresses: Vec<Address>) -> bool {
        let mut endpoints = self.endpoints.lock();
        let is_known = |address: &Address| endpoints.iter().any(|server| server.address == *address);
        if addresses.len() == endpoints.len() && addresses.iter().all(is_known) {
            return false;
        }
        let kept = |address: Address| {
            let known = endpoints.iter().find(|server| server.address == address).cloned();
            known.unwrap_or_else(|| Server::new(address, &self.settings))
        };
        let new = addresses.into_iter().map(kept).collect();
        *endpoints = new;
        true
    }

    /// Returns the channels in the order in which to try them: connected ones first, and those of suspect servers last.
    /// Opens missing connections in the background.
    fn ordered_channels(&self, route: Route) -> Vec<Channel> {
        let endpoints = self.endpoints.lock();
        let mut servers: Vec<&Server> = endpoints.iter().collect();
        if servers.len() > 1 {
            let first = self.next_server.fetch_add(1, Ordering::Relaxed) % servers.len();
            servers.rotate_left(first);

            for server in &servers {
                server.connect_if_due(route);
                let channel = server.channel_for(route);
                if channel.responsiveness() > Responsiveness::Refused && !channel.has_failed_within(BACKOFF) {
                    tokio::spawn(channel.clone().probe_again());
                }
            }
            servers.sort_by_cached_key(|server| (server.is_suspect(), rank(server.channel_for(route))));
        }
        servers.iter().map(|server| server.channel_for(route).clone()).collect()
    }

    /// Probes all connected servers in the background. Calls avoid each of them until it has answered.
    pub fn avoid_silent_servers(&self) {
        for channel in self.endpoints.lock().iter().flat_map(Server::channels) {
            tokio::spawn(channel.clone().probe_again());
        }
    }

    /// Returns whether unread responses hinder other calls on a connection. The servers have `timeout` to answer.
    pub async fn is_congested(&self, timeout: Duration) -> bool {
        let probes: FuturesUnordered<_> = self
            .endpoints
            .lock()
            .iter()
            .flat_map(Server::channels)
            .flat_map(Channel::with_overflows)
            .cloned()
            .map(|channel| channel.probe_congestion(timeout))
            .collect();
        probes.any(ready).await
    }

    /// Connects to any server.
    pub async fn connect(&self) -> Result<(), Unreachable> {
        connect_any(&self.ordered_channels(Route::of(Method::HealthCheck))).await
    }

    /// Sends a request to the first endpoint that accepts it. Adds the headers that gRPC requires to `metadata`.
    pub async fn send(
        &self,
        method: Method,
        metadata: &HeaderMap,
        body: RequestBody,
        resend: Resend,
    ) -> Result<CallResponse, Status> {
        self.send_on(Route::of(method), metadata, body, resend).await
    }

    async fn send_on(
        &self,
        route: Route,
        metadata: &HeaderMap,
        mut body: RequestBody,
        resend: Resend,
    ) -> Result<CallResponse, Status> {
        let unavailable = |reason| Status::new(Code::Unavailable, format!("{NO_ENDPOINT_REACHED}: {reason}"));
        let mut channels = self.ordered_channels(route);
        if channels.len() > 1 && channels[0].connected().is_none() {
            connect_any(&channels).await.map_err(|unreachable| unavailable(unreachable.reason))?;
            channels.sort_by_cached_key(rank);
        }

        let mut last = NO_ENDPOINT.to_owned();
        let (mut channels, mut repeats, mut detours) = (VecDeque::from(channels), 0, 0);
        while let Some(channel) = channels.pop_front() {
            let admitting = async {
                let turn = if route.is_short() { Some(channel.take_turn().await?) } else { None };
                channel.admit().await.map(|admitted| (turn, admitted))
            };
            let (_turn, Admitted { channel: used, mut sender, place }) = match admitting.await {
                Ok(admitted) => admitted,
                Err(error) => {
                    last = channel.describe(&error);
                    continue;
                }
            };

            let is_endless = matches!(route.method, Method::Watch | Method::Observe);
            if is_endless && !Box::pin(used.revive_upstream(&mut sender)).await {
                last = format!("{} has no live server", channel.label());
                channel.record_failure(&last);
                continue;
            }

            let paced = used.pacing().upgrade().filter(|_| route.is_paced);
            let request = channel.request(route.method, metadata.clone(), body);
            let mut failure = match sender.try_send_request(request).await {
                Ok(response) => {
                    let is_congested = response.headers().contains_key(CONGESTED);
                    let status = match CallResponse::new(response) {
                        Ok(response) => return Ok(response.holding([Some(place), paced], used.pacing())),
                        Err(status) => status,
                    };

                    // A member limits each connection, so it still serves the read on one that holds no unread responses.
                    if let Resend::Harmless(message) = &resend
                        && is_congested
                        && status == TOO_MANY_REQUESTS
                        && detours < DETOURS_MAX
                    {
                        (body, detours) = (message_body(message.clone()), detours + 1);
                        channels.push_front(used.overflow().clone());
                        continue;
                    }
                    if status.code == Code::Unavailable {
                        channel.record_failure(&status.message);
                    }
                    return Err(status);
                }
                Err(failure) => failure,
            };
            last = failure.error().to_string();
            channel.record_failure(&last);

            // A load balancer that reloads refuses the call, and accepts it on a new connection. So does a member that has
            // closed the connection because of the unread responses of others.
            let unsent = failure.take_message();
            let is_unprocessed = unsent.is_some() || is_refused_stream(failure.error());
            let is_first_loss = matches!(resend, Resend::Harmless(_)) && repeats == 0;
            if is_unprocessed && repeats < REPEATS_MAX || is_first_loss {
                repeats += 1;
                channels.push_back(channel.clone());
            }
            body = match (unsent, &resend) {
                (Some(unsent), _) => unsent.into_body(),
                (None, Resend::Harmless(message)) => message_body(message.clone()),
                (None, Resend::IfUnprocessed(message)) if is_refused_stream(failure.error()) => {
                    message_body(message.clone())
                }
                (None, Resend::Never | Resend::IfUnprocessed(_)) => {
                    let text = format!("the connection to {} was lost: {last}", channel.label());
                    return Err(Status::new(Code::Unavailable, text));
                }
            };
        }
        Err(unavailable(last))
    }

    /// Starts a bidirectional streaming call, and sends the framed message `first`.
    pub async fn open_stream(
        &self,
        method: Method,
        metadata: &HeaderMap,
        first: Bytes,
    ) -> Result<StreamingCall, Status> {
        self.open_stream_with(method, metadata, first, CallResponse::messages).await
    }

    /// Works like [`Self::open_stream`]. `read` gets the response and the size of the largest message.
    pub async fn open_stream_with<Responses>(
        &self,
        method: Method,
        metadata: &HeaderMap,
        first: Bytes,
        read: fn(CallResponse, usize) -> Responses,
    ) -> Result<StreamingCall<Responses>, Status> {
        self.open_stream_on(Route::of(method), metadata, first, read).await
    }

    /// Starts a watch stream whose responses may stay unread for long, apart from the other watch streams.
    pub async fn open_paced_watch(
        &self,
        metadata: &HeaderMap,
        first: Bytes,
    ) -> Result<StreamingCall<ChunkStream>, Status> {
        self.open_stream_on(Route { method: Method::Watch, is_paced: true }, metadata, first, CallResponse::chunks)
            .await
    }

    async fn open_stream_on<Responses>(
        &self,
        route: Route,
        metadata: &HeaderMap,
        first: Bytes,
        read: fn(CallResponse, usize) -> Responses,
    ) -> Result<StreamingCall<Responses>, Status> {
        let (requests, mut sent) = mpsc::channel(REQUESTS_MAX);
        requests.try_send(first).expect("there is room for one");
        let body = framed_stream_body(futures::stream::poll_fn(move |cx| sent.poll_recv(cx)));
        let response = self.send_on(route, metadata, body, Resend::Never).await?;
        Ok(StreamingCall { requests, answers: read(response, self.response_bytes_max) })
    }

    /// Makes a unary call and decodes its response. Fails after `timeout`.
    pub async fn call<Q: Message, A: Message + Default>(
        &self,
        method: Method,
        metadata: &HeaderMap,
        request: &Q,
        timeout: Duration,
    ) -> Result<A, Status> {
        let call = async {
            let response = self.send(method, metadata, message_body(framed(request)), Resend::Never).await?;
            response.only(self.response_bytes_max).await
        };
        let timed_out = |_| Status::new(Code::DeadlineExceeded, "no answer in time");
        let response = tokio::time::timeout(timeout, call).await.map_err(timed_out)??;
        A::decode(response).map_err(|error| Status::new(Code::Internal, format!("the answer is no message: {error}")))
    }
}

/// Orders channels by their prospect of an answer. Servers that have refused the probe share the calls with the others.
fn rank(channel: &Channel) -> (bool, Responsiveness) {
    (channel.connected().is_none(), channel.responsiveness().max(Responsiveness::Refused))
}

/// Tries all channels at once, until one has connected.
async fn connect_any(channels: &[Channel]) -> Result<(), Unreachable> {
    let Err(errors) = connect_first(channels, Duration::ZERO).await else { return Ok(()) };
    let reason = errors.last().map_or_else(|| NO_ENDPOINT.to_owned(), |(at, error)| channels[*at].describe(error));
    Err(Unreachable { reason, is_refusal: errors.iter().all(|(_, error)| error.is_tls_refusal()) })
}
