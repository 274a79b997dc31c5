//! Additional addresses for monitoring (`--listen-metrics-urls`), which serve only `/metrics` and the health checks.
//!
//! Their connections do not count against the limit of the client port.

use crate::http::respond_monitoring;
use crate::state::ServerState;
use http::{Request, Response};
use hyper::body::Incoming;
use quorate_net::client_threads::ClientThreads;
use quorate_net::connection;
use quorate_net::connection::ConnectionSettings;
use quorate_net::grpc::body::ReplyBody;
use quorate_net::listen::{ConnectionLimit, Listener, accept_all};
use quorate_net::memory::MemoryPool;
use quorate_net::reply::not_found;
use quorate_net::tls::Accepted;
use std::sync::Arc;
use tokio::sync::watch;

/// The maximum number of connections to one of these addresses.
const CONNECTIONS_MAX: u32 = 256;

/// Serves a listener until the server stops.
pub(crate) async fn serve(listener: Listener, server: Arc<ServerState>, stopped: watch::Receiver<bool>) {
    let connection_slots = ConnectionLimit::fixed(CONNECTIONS_MAX);
    let (stopping, memory_pool) = (stopped.clone(), MemoryPool::new());
    let serve = move |accepted: Accepted| {
        let (server, memory_pool, stopped) = (server.clone(), memory_pool.clone(), stopped.clone());
        async move {
            let respond = move |request| respond(server.clone(), request);
            // A broken connection affects only its own client.
            let _ =
                connection::serve(ConnectionSettings::default(), memory_pool, accepted.stream, respond, stopped).await;
        }
    };
    accept_all(listener, connection_slots, &ClientThreads::current_only(), stopping, serve).await;
}

async fn respond(server: Arc<ServerState>, request: Request<Incoming>) -> Response<ReplyBody> {
    let query = request.uri().query().unwrap_or("");
    let found =
        respond_monitoring(&server, request.method(), request.headers(), request.uri().path(), query, false).await;
    found.unwrap_or_else(not_found)
}
