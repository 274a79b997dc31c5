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
use quorate_net::client::connect::ConnectError;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

/// Pause after an offer that failed; it doubles up to the other. Older releases take none.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(10);
/// How long a connection may stay after its first request, unless that upgraded it.
const SERVING_TIMEOUT: Duration = Duration::from_secs(10);

/// Opens connections for a peer that does not connect to this member by itself. Runs until it is aborted.
pub(super) async fn offer(transport: Transport, link: Arc<Link>) {
    let mut ways = link.ways();
    let mut pause = RETRY_PAUSE;
    let mut was_used = false;
    loop {
        if ways.wait_for(Connections::needs_reverse).await.is_err() {
            return;
        }
        // At first it may just be about to connect.
        if !was_used && timeout(DIRECT_TIMEOUT, ways.wait_for(|ways| !ways.needs_reverse())).await.is_ok() {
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
            _ = ways.wait_for(|ways| !ways.needs_reverse()) => (was_used, pause) = (false, RETRY_PAUSE),
        }
    }
}

/// Opens one connection and serves what comes over it. Returns with the first request, or when the peer closed it unused.
async fn offer_one(transport: &Transport, link: &Link) -> Result<bool, DialError> {
    let (peer, dialer) = (link.peer(), &transport.config().dialer);
    let mut stream = dial(&link.addresses(), REVERSE_PATH, "", &transport.route(peer), dialer).await?.stream;
    if dialer.is_revoked(&stream) {
        return Err(ConnectError::Handshake("the peer's certificate is revoked".to_owned()).into());
    }
    stream.write_u8(READY).await?;
    stream.flush().await?;
    let used = Arc::new(Notify::new());
    let service = service_fn({
        let (transport, used) = (transport.clone(), used.clone());
        move |request| {
            used.notify_one();
            let response = accept::answer_reversed(request, &transport, peer);
            async move { Ok::<_, Infallible>(response) }
        }
    });
    // The first request may take as long as it likes.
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
        // Either the peer closed it, or all was done at once.
        _ = &mut serving => Ok(used.notified().now_or_never().is_some()),
    }
}
