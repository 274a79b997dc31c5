//! Connections to the servers.
//!
//! Invariant: each channel has its own connection, which is open and logged in before the run starts. So no measured
//! call pays for a handshake.

use super::arguments::Access;
use crate::ctl::client::{AUTH_IS_OFF, Route, TOKEN_KEY, connect as connect_to};
use crate::ctl::transport::Tls;
use anyhow::{Context as _, anyhow};
use quorate_proto::etcdserverpb::AuthenticateRequest;
use quorate_proto::etcdserverpb::auth_client::AuthClient;
use std::task::{Context, Poll};
use std::time::Duration;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{HeaderValue, Request};
use tonic::transport::Channel;

/// The largest answer that is accepted: what etcd's own client accepts. A range over the whole prefix may be large.
pub(crate) const MESSAGE_BYTES_MAX: usize = i32::MAX as usize;

/// A connection that adds the user's token to each call.
#[derive(Clone, Debug)]
pub(crate) struct Connection {
    channel: Channel,
    token: Option<HeaderValue>,
}

impl Service<Request<Body>> for Connection {
    type Response = <Channel as Service<Request<Body>>>::Response;
    type Error = <Channel as Service<Request<Body>>>::Error;
    type Future = <Channel as Service<Request<Body>>>::Future;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.channel.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        if let Some(token) = &self.token {
            request.headers_mut().insert(TOKEN_KEY, token.clone());
        }
        self.channel.call(request)
    }
}

/// Parses the endpoints, and loads the TLS settings for them.
pub(crate) fn route(endpoints: &[String], access: &Access) -> anyhow::Result<Route> {
    let tls = access.files.are_given().then(|| Tls::read(&access.files)).transpose();
    tls.and_then(|tls| Route::read(endpoints, tls.as_ref())).map_err(|reason| anyhow!("{reason}"))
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
        let channel = connect_to(target, route.tls.as_ref(), None, timeout).await;
        let channel = channel.with_context(|| format!("connecting to {url}"))?;
        connections.push(Connection { channel, token: None });
    }
    if let (Some((name, password)), Some(first)) = (&access.user, connections.first()) {
        let token = log_in(first.channel.clone(), name, password, timeout).await.context("logging in")?;
        connections.iter_mut().for_each(|connection| connection.token.clone_from(&token));
    }
    Ok(connections)
}

/// The user's token; None of a cluster that asks nobody who he is.
async fn log_in(
    channel: Channel,
    name: &str,
    password: &str,
    timeout: Duration,
) -> anyhow::Result<Option<HeaderValue>> {
    let request = AuthenticateRequest { name: name.to_owned(), password: password.to_owned() };
    let mut client = AuthClient::new(channel);
    match tokio::time::timeout(timeout, client.authenticate(request)).await.context("no answer")? {
        Ok(reply) => Ok(Some(reply.into_inner().token.parse().context("the token cannot be sent")?)),
        Err(status) if status.message() == AUTH_IS_OFF => Ok(None),
        Err(status) => Err(anyhow!("{}", status.message())),
    }
}
