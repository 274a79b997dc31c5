//! The client: one connection to whichever endpoint can be reached, and the calls over it.
//!
//! Invariant: a call that may have changed something is not sent twice, unless that is harmless. A read is retried at
//! the next endpoint until its deadline.

mod connect;
mod metrics;
mod retry;
mod session;
mod watch;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::{HeaderMap, HeaderValue};
use quorate_net::client::balancer::{NO_ENDPOINT_REACHED, NO_WAIT_KEY};
use quorate_net::client::call::{Leader, Retry, TOKEN_KEY};
use quorate_net::client::channel::Channel;
use quorate_net::client::channel_error::ChannelError;
use quorate_net::client::dial::DialError;
use quorate_net::client::http2::{RequestBody, message_body};
use quorate_net::client::replies::{Replies, decode};
use quorate_net::client::target::{Endpoints, Target};
use quorate_net::grpc::head::timeout_value;
use quorate_net::grpc::request::framed;
use quorate_proto::Message;
use quorate_proto::code::Code;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::method::Method;
use tokio::time::Instant;

pub(crate) use connect::connect_any;
pub(crate) use metrics::{metric, metrics_page};
pub(crate) use quorate_net::client::call::{AUTH_IS_OFF, Call};
pub(crate) use session::{KeepAlive, NO_LEASE, Session};
pub(crate) use watch::Watch;

use self::retry::{RetryAction, RetryState, is_rejected_unapplied};
use super::settings::{Identity, Settings};
use quorate_cli_common::API_VERSION;
use quorate_cli_common::failure::{self, CallError, Failure, NO_ANSWER};
use quorate_cli_common::notice;
use quorate_go_compat::quote;
use quorate_go_compat::word;

/// How long a command that may give up early tries to reach endpoints where nobody listens: a server may just be
/// starting.
const REFUSED_TIMEOUT: Duration = Duration::from_secs(1);
/// The metadata that members count their clients' versions by.
const API_VERSION_KEY: &str = "client-api-version";
/// The metadata by which a request asks to be refused, and a stream to be ended, if its member has no leader.
const LEADER_KEY: &str = "hasleader";
/// The start of the errors that etcd does not have, such as the one for a client that is blocked.
pub(crate) const OWN_ERROR: &str = "quorate: ";

/// The time at which a call gives up; None is never.
pub(crate) type Deadline = Option<Instant>;

/// The rate at which a request is assumed to travel, before the server's silence counts.
const SLOW_LINK_BYTES_PER_S: u64 = 16 << 10;

/// An encoded request with one reply. Calls are made and repeated in this form, so that their code is compiled once
/// for all types of requests.
struct Unary {
    method: Method,
    retry: Retry,
    leader: Leader,
    framed: Bytes,
    /// For a call without a deadline: how long it tries to connect, how long it is repeated after its first error, and how
    /// long it waits for a server that does not respond.
    retry_timeout: Option<Duration>,
}

impl Unary {
    fn of<Request: Call>(request: &Request) -> Self {
        let (method, retry) = (Request::METHOD, Request::RETRY);
        Self { method, retry, leader: request.leader(), framed: framed(request), retry_timeout: None }
    }
}

/// A connection to the cluster. Clones share nothing but the settings: each makes its own connection when it must.
#[derive(Clone)]
pub(crate) struct Client {
    settings: Arc<Settings>,
    route: Arc<Endpoints>,
    /// The endpoint to try first.
    preferred: usize,
    channel: Option<Channel>,
    token: Option<HeaderValue>,
    /// The last error of connecting, which is reported if the deadline passes.
    unreachable: Option<DialError>,
    /// Whether this client has ever connected. If so, a refused connection is probably a restart, and is retried.
    was_connected: bool,
    /// Since when this client has tried to connect without a deadline, and whether it has said so. A caller may drop an
    /// attempt and begin another one.
    waiting: Option<(Instant, bool)>,
}

impl Client {
    /// A client of the endpoints of the settings, logged in if they name a user.
    ///
    /// # Errors
    /// No endpoint, one that cannot be reached whatever runs there, or a login that failed.
    pub(crate) async fn new(settings: &Arc<Settings>) -> Result<Self, Failure> {
        Self::of_endpoints(settings, settings.endpoints.clone()).await
    }

    /// Works like [`Client::new`], for a command that waits for its cluster: the login has time until `deadline`.
    ///
    /// # Errors
    /// As [`Client::new`].
    pub(crate) async fn waiting(settings: &Arc<Settings>, deadline: Deadline) -> Result<Self, Failure> {
        Self::logged_in(settings, &settings.endpoints, deadline).await
    }

    /// A client of other endpoints than those of the settings.
    ///
    /// # Errors
    /// As [`Client::new`].
    pub(crate) async fn of_endpoints(settings: &Arc<Settings>, endpoints: Vec<String>) -> Result<Self, Failure> {
        let deadline = deadline_after(settings.dial_timeout).filter(|_| !settings.dial_timeout.is_zero());
        Self::logged_in(settings, &endpoints, deadline).await
    }

    async fn logged_in(settings: &Arc<Settings>, endpoints: &[String], deadline: Deadline) -> Result<Self, Failure> {
        if endpoints.is_empty() {
            return Err(Failure::new(failure::CONNECTION, "etcdclient: no available endpoints"));
        }
        let route = Endpoints::read(endpoints, settings.tls.as_ref());
        let route = route.map_err(Failure::failed)?;
        let mut client = Self {
            settings: Arc::clone(settings),
            route: Arc::new(route),
            preferred: 0,
            channel: None,
            token: None,
            unreachable: None,
            waiting: None,
            was_connected: false,
        };
        if let Identity::Token(token) = &settings.identity {
            client.token = Some(ascii(token)?);
        }
        client.log_in(deadline).await.map_err(|error| Failure::new(failure::CONNECTION, error.to_string()))?;
        Ok(client)
    }

    /// The deadline of a command that starts now.
    pub(crate) fn command_deadline(&self) -> Deadline {
        deadline_after(self.settings.command_timeout)
    }

    /// Works like [`Self::call`], with the command timeout as its deadline.
    pub(crate) async fn call_with_timeout<Request: Call>(
        &mut self,
        request: Request,
    ) -> Result<Request::Reply, CallError> {
        self.call(request, self.command_deadline()).await
    }

    /// The same client, which stays with its present endpoint and reports nothing.
    pub(crate) fn pinned(self) -> Self {
        let route =
            Endpoints { targets: vec![self.route.targets[self.preferred].clone()], tls: self.route.tls.clone() };
        Self { settings: Arc::new(self.settings.quiet()), route: Arc::new(route), preferred: 0, ..self }
    }

    /// Returns the present connection.
    pub(crate) fn channel(&self) -> Option<Channel> {
        self.channel.clone()
    }

    /// Returns whether this client has ever had a connection.
    pub(crate) fn was_connected(&self) -> bool {
        self.was_connected
    }

    /// The settings that the client was made with.
    pub(crate) fn settings(&self) -> &Arc<Settings> {
        &self.settings
    }

    /// The endpoint that calls go to, for a client of the settings' own endpoints.
    pub(crate) fn endpoint(&self) -> &str {
        &self.settings.endpoints[self.preferred]
    }

    /// Refuses a request that is larger than the settings allow.
    ///
    /// # Errors
    /// The request is refused, with the message of gRPC for Go.
    pub(crate) fn measure(&self, request: &impl Message) -> Result<(), CallError> {
        let (length, limit) = (request.encoded_len(), self.settings.request_bytes_max);
        if length <= limit {
            return Ok(());
        }
        let message = format!("trying to send message larger than max ({length} vs. {limit})");
        Err(CallError { code: Code::ResourceExhausted, message })
    }

    /// Sends a request and waits for its reply.
    ///
    /// # Errors
    /// The server returns an error, or the deadline passes.
    pub(crate) async fn call<Request: Call>(
        &mut self,
        request: Request,
        deadline: Deadline,
    ) -> Result<Request::Reply, CallError> {
        self.call_as(Request::RETRY, request, deadline).await
    }

    /// Works like [`Client::call`], for a write that does no harm if it is carried out twice.
    ///
    /// # Errors
    /// As [`Client::call`].
    pub(crate) async fn call_idempotent<Request: Call>(
        &mut self,
        request: Request,
        deadline: Deadline,
    ) -> Result<Request::Reply, CallError> {
        self.call_as(Retry::UntilDeadline, request, deadline).await
    }

    async fn call_as<Request: Call>(
        &mut self,
        retry: Retry,
        request: Request,
        deadline: Deadline,
    ) -> Result<Request::Reply, CallError> {
        self.measure(&request)?;
        let retry_timeout = self.settings.outage_limit().filter(|_| deadline.is_none());
        let call = Unary { retry, retry_timeout, ..Unary::of(&request) };
        Ok(decode(self.exchange(call, deadline).await?)?)
    }

    /// Returns the encoded reply to a call. The future is boxed, since it is large and may log in with another call.
    fn exchange(&mut self, call: Unary, deadline: Deadline) -> BoxFuture<'_, Result<Bytes, CallError>> {
        Box::pin(async move {
            let (mut refusal, has_retry_timeout) = (None, call.retry_timeout.is_some());
            let result = self.call_with_retries(call, deadline, &mut refusal).await;
            self.explain_timeout(result, refusal, has_retry_timeout)
        })
    }

    /// Reports the last error of a call that was retried until its time was over.
    fn explain_timeout(
        &self,
        result: Result<Bytes, CallError>,
        refusal: Option<CallError>,
        has_retry_timeout: bool,
    ) -> Result<Bytes, CallError> {
        let Some(refusal) = refusal.filter(|_| matches!(result, Err(CallError { code: Code::DeadlineExceeded, .. })))
        else {
            return result;
        };

        // Reporting the timeout would hide the real reason.
        if has_retry_timeout || refusal.message.starts_with(OWN_ERROR) {
            return Err(refusal);
        }
        if !self.settings.is_quiet {
            log_as_etcd(&self.route, "retrying of unary invoker failed", &refusal.as_grpc());
        }
        result
    }

    /// Sends a request until it succeeds, or may not be retried. The last transient error is left in `refusal`.
    async fn call_with_retries(
        &mut self,
        call: Unary,
        deadline: Deadline,
        refusal: &mut Option<CallError>,
    ) -> Result<Bytes, CallError> {
        let mut retries = RetryState::default();
        let (mut retry_deadline, mut silent_endpoints) = (deadline, 0);
        let retry_timeout_end = || call.retry_timeout.and_then(deadline_after);
        loop {
            let channel = self.connection(retry_deadline.or_else(retry_timeout_end)).await?;
            let mut metadata = self.metadata(deadline);
            // This loop waits instead of a proxy, because it can try other endpoints and tell the user why it waits.
            metadata.insert(NO_WAIT_KEY, HeaderValue::from_static("true"));
            // A member that is cut off would keep the request until its time is over, although another one could serve it.
            let endpoints = self.route.targets.len();
            let requires_leader = match call.leader {
                Leader::Needed => endpoints > 1,
                Leader::Preferred => retries.count() + 1 < endpoints,
                Leader::Needless => false,
            };
            if requires_leader {
                metadata.insert(LEADER_KEY, HeaderValue::from_static("true"));
            }

            let attempt = channel.unary(call.method, metadata, call.framed.clone(), self.settings.receive_bytes_max);
            let may_move = call.retry == Retry::UntilDeadline && endpoints > 1;
            let silence_limit = self.silence_limit(&call, may_move);
            let (is_unprocessed, error) =
                match before(deadline, while_responsive(&channel, silence_limit, attempt)).await? {
                    Ok(Ok(reply)) => {
                        retries.end();
                        return Ok(reply);
                    }
                    Ok(Err(error)) => (error.is_unprocessed(), self.classify(error, deadline)),
                    Err(silence) => {
                        self.leave_endpoint();
                        silent_endpoints += 1;
                        if may_move && (deadline.is_some() || silent_endpoints < endpoints) {
                            continue;
                        }
                        return Err(silence);
                    }
                };

            retry_deadline = retry_deadline.or_else(retry_timeout_end);
            let may_retry = match self.retry_action(&error, retry_deadline) {
                Some(RetryAction::LogIn) => call.method != Method::Authenticate,
                Some(RetryAction::NextMember) => {
                    *refusal = Some(error.clone());
                    match call.retry {
                        Retry::UntilDeadline => true,
                        Retry::OnlyIfUnapplied if is_unprocessed || error.message.starts_with(NO_ENDPOINT_REACHED) => {
                            true
                        }
                        Retry::OnlyIfUnapplied => endpoints > 1 && is_rejected_unapplied(&error),
                    }
                }
                None => false,
            };
            if !may_retry {
                refusal.take_if(|refusal| *refusal == error);
                return Err(error);
            }
            self.prepare_retry(error, &mut retries, retry_deadline).await?;
        }
    }

    /// Returns how long a call waits for a server that responds to nothing, unless it waits until its deadline. A call that
    /// `may_move` to another endpoint does not spend a long deadline on one. The commands that keep running rely on pings for that.
    fn silence_limit(&self, call: &Unary, may_move: bool) -> Option<Duration> {
        let is_one_shot = self.settings.outage_limit().is_some();
        let before_moving =
            Some(self.settings.keepalive_timeout).filter(|limit| may_move && is_one_shot && !limit.is_zero());

        // A server cannot respond before the request has reached it.
        let upload = Duration::from_secs(call.framed.len() as u64 / SLOW_LINK_BYTES_PER_S);
        call.retry_timeout.or(before_moving).map(|limit| limit.saturating_add(upload))
    }

    /// Works like [`Client::call`], for the requests on which etcdctl sets no deadline. The reply may take any time, as
    /// hashing a password does, but the attempts to connect and the retries end after the command timeout.
    ///
    /// # Errors
    /// The server cannot be reached, returns a final error, or keeps refusing the request.
    pub(crate) async fn call_without_deadline<Request: Call>(
        &mut self,
        request: Request,
    ) -> Result<Request::Reply, CallError> {
        self.measure(&request)?;
        let retry_timeout = Some(self.settings.retry_timeout());
        Ok(decode(self.exchange(Unary { retry_timeout, ..Unary::of(&request) }, None).await?)?)
    }

    /// The connection, made if there is none.
    pub(crate) async fn connection(&mut self, deadline: Deadline) -> Result<Channel, CallError> {
        if let Some(channel) = &self.channel {
            return Ok(channel.clone());
        }

        let deadline = deadline.or_else(|| self.settings.outage_limit().and_then(deadline_after));
        let (route, settings, started) = (&self.route, &self.settings, Instant::now());
        let unreachable = &mut self.unreachable;
        let fails_fast = settings.fails_fast && deadline.is_some() && !self.was_connected;
        let waiting = &mut self.waiting;
        // A command that waits without a deadline says once why it waits.
        let fail = |error: DialError| {
            if deadline.is_none()
                && let (since, is_reported @ false) = waiting.get_or_insert((started, settings.is_quiet))
                && since.elapsed() >= settings.command_timeout
            {
                match settings.is_quorate_ctl {
                    true => notice::warn(format!("{}; waiting", no_answer(route, &error))),
                    false => log_unreachable(route, &error),
                }
                *is_reported = true;
            }
            // A user at a terminal should not wait for the whole timeout if no server runs at all.
            let is_over = fails_fast && error.is_connection_refused() && started.elapsed() >= REFUSED_TIMEOUT;
            *unreachable = Some(error);
            !is_over
        };
        let connecting = connect_any(&self.settings, route, self.preferred, fail);
        let connected = before(deadline, connecting).await;
        let (endpoint, channel) = match (connected, &self.unreachable) {
            (Ok(Some(connected)), _) => connected,
            (_, Some(error)) if self.settings.is_quorate_ctl => {
                return Err(no_answer(&self.route, error));
            }
            (_, error) => {
                if let (Some(error), false) = (error, self.settings.is_quiet) {
                    log_unreachable(&self.route, error);
                }
                return Err(CallError::deadline());
            }
        };
        (self.unreachable, self.waiting, self.was_connected) = (None, None, true);
        self.preferred = endpoint;
        self.channel = Some(channel.clone());
        Ok(channel)
    }

    /// Returns the metadata of a call: the token and the time that is left.
    fn metadata(&self, deadline: Deadline) -> HeaderMap {
        let mut metadata = HeaderMap::new();
        metadata.insert(API_VERSION_KEY, HeaderValue::from_static(API_VERSION));
        if let Some(token) = &self.token {
            metadata.insert(TOKEN_KEY, token.clone());
        }
        if let Some(deadline) = deadline {
            metadata.insert("grpc-timeout", timeout_value(deadline.saturating_duration_since(Instant::now())));
        }
        metadata
    }

    /// Starts a call with one request and a stream of replies. It is not repeated.
    pub(crate) async fn download(
        &mut self,
        method: Method,
        request: &impl Message,
        deadline: Deadline,
    ) -> Result<Replies, CallError> {
        let channel = self.connection(deadline).await?;
        let (metadata, body) = (self.metadata(deadline), message_body(framed(request)));
        let opening = channel.open(method, metadata, body, self.settings.receive_bytes_max);
        let opened = self.wait_for(opening, deadline).await?;
        opened.map_err(|error| self.classify(error, deadline))
    }

    /// Waits for `work` on this client's connection until `deadline`. Without one, a command that is not long-running waits for as
    /// long as the server responds to other calls.
    pub(crate) async fn wait_for<T>(&self, work: impl Future<Output = T>, deadline: Deadline) -> Result<T, CallError> {
        match (&self.channel, deadline) {
            (Some(channel), None) => while_responsive(channel, self.settings.outage_limit(), work).await,
            _ => before(deadline, work).await,
        }
    }

    /// Starts a call with streams both ways. It is to end when its member has no leader, since another may have one.
    async fn open_stream(&mut self, method: Method, requests: RequestBody) -> Result<Replies, CallError> {
        let channel = self.connection(None).await?;
        let mut metadata = self.metadata(None);
        metadata.insert(LEADER_KEY, HeaderValue::from_static("true"));
        let opening = channel.open(method, metadata, requests, self.settings.receive_bytes_max);
        let opened = self.wait_for(opening, None).await?;
        opened.map_err(|error| self.classify(error, None))
    }

    /// Converts the error of a call with this `deadline`. After a transport error, the next call uses the next endpoint.
    pub(crate) fn classify(&mut self, error: ChannelError, deadline: Deadline) -> CallError {
        if !error.is_transport_error() {
            return error.into();
        }
        self.leave_endpoint();
        // The server knows the deadline, too, and resets the stream when it passes.
        let is_late = deadline.is_some_and(|deadline| Instant::now() >= deadline);
        if is_late { CallError::deadline() } else { error.into() }
    }

    /// Returns whether a client of these endpoints would send a password or a token without TLS, although this one uses
    /// TLS.
    pub(crate) fn would_expose_login(&self, endpoints: &[String]) -> bool {
        let is_plain = Endpoints::read(endpoints, self.settings.tls.as_ref()).is_ok_and(|route| route.tls.is_none());
        is_plain && self.route.tls.is_some() && self.settings.identity != Identity::Anonymous
    }

    /// Adds fallback endpoints, which use the same TLS settings as the others.
    pub(crate) fn add_fallback_endpoints<'url>(&mut self, endpoints: impl Iterator<Item = &'url String>) {
        // What members advertise need not be anything that can be reached.
        for target in endpoints.filter_map(|endpoint| Target::read(endpoint).ok()) {
            if self.route.targets.iter().all(|known| known.location != target.location) {
                Arc::make_mut(&mut self.route).targets.push(target);
            }
        }
    }

    /// Returns how many endpoints this client can use.
    pub(crate) fn endpoint_count(&self) -> usize {
        self.route.targets.len()
    }

    /// Makes the next call reconnect, to another endpoint if there are several.
    pub(crate) fn leave_endpoint(&mut self) {
        self.channel = None;
        self.preferred = (self.preferred + 1) % self.route.targets.len();
    }

    /// Gets a new token if there is a name to log in with.
    ///
    /// # Errors
    /// The login fails.
    pub(crate) async fn log_in(&mut self, deadline: Deadline) -> Result<(), CallError> {
        let settings = Arc::clone(&self.settings);
        let Identity::Login { name, password } = &settings.identity else { return Ok(()) };
        self.token = None;
        check_names(&[name, password])?;

        let request = pb::AuthenticateRequest { name: name.to_owned(), password: password.to_owned() };
        match self.call(request, deadline).await {
            Ok(reply) => {
                let token = ascii(&reply.token)
                    .map_err(|failure| CallError { code: Code::Internal, message: failure.message })?;
                self.token = Some(token);
                Ok(())
            }
            Err(error) if error.message == AUTH_IS_OFF => Ok(()),
            Err(error) => Err(error),
        }
    }
}

/// Refuses names that are not valid UTF-8, since the protocol sends them as strings.
///
/// # Errors
/// The request is refused, with the message of gRPC for Go.
pub(crate) fn check_names(names: &[impl AsRef<str>]) -> Result<(), CallError> {
    if names.iter().all(|name| word::is_text(name.as_ref())) {
        return Ok(());
    }
    let message = "grpc: error while marshaling: string field contains invalid UTF-8".to_owned();
    Err(CallError { code: Code::Internal, message })
}

/// Says why nothing could be reached, in the form of the log lines of etcd's client: the error that may follow says
/// only that the time is over.
fn log_unreachable(route: &Endpoints, error: &DialError) {
    let reason = error.to_string();
    log_as_etcd(route, "no endpoint can be reached", &format!("connection error: desc = {}", quote(reason.as_bytes())));
}

/// Writes a line as etcd's client does.
fn log_as_etcd(route: &Endpoints, what: &str, error: &str) {
    let text = |text: &str| serde_json::Value::from(text).to_string();
    let endpoints: Vec<String> = route.targets.iter().map(|target| text(&target.name)).collect();
    eprintln!(
        "{{\"level\":\"warn\",\"logger\":\"etcd-client\",\"msg\":{},\"endpoints\":[{}],\"error\":{}}}",
        text(what),
        endpoints.join(","),
        text(error)
    );
}

/// No endpoint answered, in words for people.
fn no_answer(route: &Endpoints, error: &DialError) -> CallError {
    let endpoints = route.targets.iter().map(|target| target.name.as_str()).collect::<Vec<_>>().join(", ");
    let reason = error.reason().rsplit(": ").next().unwrap_or_default();
    CallError { code: Code::DeadlineExceeded, message: format!("{NO_ANSWER} {endpoints}: {reason}") }
}

fn ascii(token: &str) -> Result<HeaderValue, Failure> {
    token.parse().map_err(|_| Failure::new(failure::CONNECTION, "the token has characters that cannot be sent"))
}

/// The deadline that lies this far ahead.
fn deadline_after(duration: Duration) -> Deadline {
    Some(Instant::now() + duration)
}

/// Waits for `work`, which may take any time. With a `limit`, it fails if the server answers no other call within that time.
async fn while_responsive<T>(
    channel: &Channel,
    limit: Option<Duration>,
    work: impl Future<Output = T>,
) -> Result<T, CallError> {
    let Some(limit) = limit else { return Ok(work.await) };
    tokio::select! {
        biased;
        done = work => Ok(done),
        () = channel.until_unresponsive(limit) => Err(CallError::deadline()),
    }
}

/// Waits for something until a deadline.
pub(crate) async fn before<Output>(
    deadline: Deadline,
    future: impl Future<Output = Output>,
) -> Result<Output, CallError> {
    match deadline {
        None => Ok(future.await),
        Some(deadline) => tokio::time::timeout_at(deadline, future).await.map_err(|_| CallError::deadline()),
    }
}
