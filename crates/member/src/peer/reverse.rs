//! Reverse connections: if a peer cannot connect to a member, that member opens connections for the peer to use.
//!
//! A reverse connection carries the same requests as an ordinary one, and they pass the same checks (`accept`). A member is
//! offered one only while it has not connected by itself, and it holds at most one idle connection of each peer.

use super::REVERSE_PATH;
use super::accept;
use super::dial::{DialError, dial};
use super::link::{Connections, Link};
use super::offers::{DIRECT_TIMEOUT, READY};
use super::transport::Transport;
use futures::FutureExt;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

/// Pause after a failed offer. It doubles up to `RETRY_PAUSE_MAX`.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(10);
/// How long a connection may stay after its first request, unless that upgraded it.
const SERVING_TIMEOUT: Duration = Duration::from_secs(10);

/// Opens connections for a peer that does not connect to this member by itself. Runs until it is aborted.
pub(super) async fn offer(transport: Transport, link: Arc<Link>) {
    let mut connections = link.connections();
    let mut pause = RETRY_PAUSE;
    let mut was_used = false;
    loop {
        if connections.wait_for(Connections::needs_reverse).await.is_err() {
            return;
        }
        // Before the first offer, give the peer time to connect by itself.
        if !was_used
            && timeout(DIRECT_TIMEOUT, connections.wait_for(|connections| !connections.needs_reverse())).await.is_ok()
        {
            continue;
        }
        tokio::select! {
            () = async {
                match offer_one(&transport, &link).await {
                    Ok(is_used) => (was_used, pause) = (is_used, RETRY_PAUSE),
                    Err(error) => {
                        tracing::debug!(
                            "remote-peer-id" = format!("{:x}", link.peer()),
                            error = error.to_string(),
                            "cannot open a connection for a peer to use"
                        );
                        sleep(pause).await;
                        pause = (pause * 2).min(RETRY_PAUSE_MAX);
                    }
                }
            } => {}
            _ = connections.wait_for(|connections| !connections.needs_reverse()) => (was_used, pause) = (false, RETRY_PAUSE),
        }
    }
}

/// Opens one reverse connection and serves its requests. Returns `true` when the first request arrives, or `false` if the peer
/// closes the connection unused.
async fn offer_one(transport: &Transport, link: &Link) -> Result<bool, DialError> {
    let (peer, dialer) = (link.peer(), &transport.config().dialer);
    let mut stream = dial(&link.addresses(), REVERSE_PATH, &transport.route(peer), dialer).await?.stream;
    stream.write_u8(READY).await?;
    stream.flush().await?;
    let used = Arc::new(Notify::new());
    let service = service_fn({
        let (transport, used) = (transport.clone(), used.clone());
        move |request| {
            used.notify_one();
            let response = accept::respond_reversed(request, &transport, peer);
            async move { Ok::<_, Infallible>(response) }
        }
    });
    // The connection is idle until the peer needs it, so the first request has no timeout.
    let mut serving = Box::pin(
        hyper::server::conn::http1::Builder::new()
            .header_read_timeout(None)
            .serve_connection(TokioIo::new(stream), service)
            .with_upgrades(),
    );
    tokio::select! {
        biased;
        () = used.notified() => {
            tokio::spawn(timeout(SERVING_TIMEOUT, serving));
            Ok(true)
        }
        // Either the peer closed the connection unused, or its request was served completely within one poll.
        _ = &mut serving => Ok(used.notified().now_or_never().is_some()),
    }
}
