//! Connections to the servers.
//!
//! Invariant: each channel has its own connection, which is open and logged in before the run starts. So no measured
//! call pays for a handshake.

use super::arguments::Access;
use anyhow::{Context as _, anyhow};
use bytes::Bytes;
use http::{HeaderMap, HeaderValue};
use quorate_net::client::call::{AUTH_IS_OFF, Call, TOKEN_KEY};
use quorate_net::client::channel::{Channel, ChannelSettings};
use quorate_net::client::http2::RequestBody;
use quorate_net::client::replies::{Replies, decode};
use quorate_net::client::target::Endpoints;
use quorate_net::client::tls::Tls;
use quorate_net::grpc::request::framed;
use quorate_net::grpc::status::Status;
use quorate_proto::etcdserverpb::AuthenticateRequest;
use quorate_proto::method::Method;
use std::time::Duration;

/// The largest answer that is accepted: what etcd's own client accepts. A range over the whole prefix may be large.
const MESSAGE_BYTES_MAX: usize = i32::MAX as usize;

/// A connection that adds the user's token to each call.
#[derive(Clone, Debug)]
pub(crate) struct Connection {
    channel: Channel,
    token: Option<HeaderValue>,
}

impl Connection {
    /// Sends a request once, and waits for its reply.
    pub(crate) async fn call<Request: Call>(&self, request: Request) -> Result<Request::Reply, Status> {
        decode(self.exchange(Request::METHOD, framed(&request)).await?)
    }

    /// Starts a call with a stream of replies.
    pub(crate) async fn open(&self, method: Method, body: RequestBody) -> Result<Replies, Status> {
        Ok(self.channel.open(method, self.metadata(), body, MESSAGE_BYTES_MAX).await?)
    }

    async fn exchange(&self, method: Method, framed: Bytes) -> Result<Bytes, Status> {
        Ok(self.channel.unary(method, self.metadata(), framed, MESSAGE_BYTES_MAX).await?)
    }

    fn metadata(&self) -> HeaderMap {
        let mut metadata = HeaderMap::new();
        if let Some(token) = &self.token {
            metadata.insert(TOKEN_KEY, token.clone());
        }
        metadata
    }
}

/// Parses the endpoints, and loads the TLS settings for them.
pub(crate) fn route(endpoints: &[String], access: &Access) -> anyhow::Result<Endpoints> {
    let tls = access.files.are_given().then(|| Tls::read(&access.files)).transpose();
    tls.and_then(|tls| Endpoints::read(endpoints, tls.as_ref())).map_err(|reason| anyhow!("{reason}"))
}

/// Opens `number` connections, spread over the endpoints in turn.
pub(crate) async fn connect(
    endpoints: &[String],
    access: &Access,
    number: usize,
    timeout: Duration,
) -> anyhow::Result<Vec<Connection>> {
    let route = route(endpoints, access)?;
    let mut connections = Vec::with_capacity(number);
    for (target, url) in route.targets.iter().zip(endpoints).cycle().take(number) {
        let settings = ChannelSettings::for_tool(route.tls.clone(), timeout, None);
        let channel = Channel::new(target.clone(), url.clone(), settings);
        channel.connect().await.with_context(|| format!("connecting to {url}"))?;
        connections.push(Connection { channel, token: None });
    }
    if let (Some((name, password)), Some(first)) = (&access.user, connections.first()) {
        let token = log_in(first, name, password, timeout).await.context("logging in")?;
        connections.iter_mut().for_each(|connection| connection.token.clone_from(&token));
    }
    Ok(connections)
}

/// Logs in, and returns the user's token. Returns `None` if authentication is disabled.
async fn log_in(
    connection: &Connection,
    name: &str,
    password: &str,
    timeout: Duration,
) -> anyhow::Result<Option<HeaderValue>> {
    let request = AuthenticateRequest { name: name.to_owned(), password: password.to_owned() };
    match tokio::time::timeout(timeout, connection.call(request)).await.context("no answer")? {
        Ok(reply) => Ok(Some(reply.token.parse().context("the token cannot be sent")?)),
        Err(status) if status.message == AUTH_IS_OFF => Ok(None),
        Err(status) => Err(anyhow!("{}", status.message)),
    }
}
