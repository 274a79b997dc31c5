//! Sends plain HTTP requests to another member's peer port.

use super::link::Link;
use http::{Request, StatusCode};
use http_body_util::Full;
use prost::Message;
use quorate_go_compat::urls::parse as parse_url;
use quorate_net::client::http1::{FetchError, Fetched, connect_and_send, exchange};
use quorate_net::tls::TlsDialer;
use quorate_recovery_rules::peer_error::PeerError;
use std::time::Duration;

/// POSTs a message to a member. Returns the reply from the first URL that gives one, or the error from the last URL.
pub async fn post<Reply: Message + Default>(
    urls: &[String],
    path: &str,
    message: Vec<u8>,
    dialer: &TlsDialer,
    timeout: Duration,
) -> Result<Reply, PeerError> {
    let mut failure = PeerError::NoUrl;
    for address in urls.iter().filter_map(|url| parse_url(url).ok()) {
        let request = Request::post(path).body(Full::from(message.clone())).expect("a path of this program");
        failure = match connect_and_send(&address, request, dialer, timeout).await {
            Ok(response) if response.status == StatusCode::OK => match Reply::decode(response.body) {
                Ok(reply) => return Ok(reply),
                Err(_) => PeerError::Undecodable,
            },
            Ok(response) if response.status == StatusCode::FORBIDDEN => {
                PeerError::Forbidden(String::from_utf8_lossy(&response.body).trim().to_owned())
            }
            Ok(response) => PeerError::UnexpectedStatus(response.status.to_string()),
            Err(error) => PeerError::Unreachable(error.to_string()),
        };
    }
    Err(failure)
}

/// Waits for a reverse connection from a peer, and sends a GET request on it.
pub(super) async fn fetch_reversed(link: &Link, path: &str, timeout: Duration) -> Result<Fetched, FetchError> {
    let request = Request::get(path).header(http::header::HOST, "localhost").body(Full::default());
    let request = request.expect("a path of this program");
    tokio::time::timeout(timeout, async { exchange(link.offers().take().await, request).await }).await?
}
