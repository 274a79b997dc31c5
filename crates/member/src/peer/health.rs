//! Asks another member for its health, for the dashboard and for an early compaction.

use super::impairment::{Impairment, fetch_version};
use super::transport::Transport;
use super::{FROM_HEADER, HEALTH_PATH, SIGNATURE_HEADER};
use bytes::Bytes;
use futures::future::join;
use http::Request;
use http_body_util::Full;
use quorate_go_compat::urls::parse as parse_url;
use quorate_net::client::http1::connect_and_send;
use quorate_proto::etcdserverpb::Member;
use std::time::Duration;
use tokio::time::timeout;

/// A member's answer to a health check.
pub enum PeerHealth {
    Disconnected,
    /// It is connected, but has not answered in time.
    Silent,
    /// It names only its impairment, because it answers only on a reverse connection.
    Brief(Option<Impairment>),
    /// The reply of its [`HealthService`](super::HealthService).
    Full(Bytes),
}

/// Asks a member, for at most the time `limit`.
pub async fn peer_health(transport: &Transport, member: &Member, limit: Duration) -> PeerHealth {
    // Without a connection, the server at that address may belong to another cluster or timeline.
    if transport.active_since(member.id).is_none() {
        return PeerHealth::Disconnected;
    }

    let full = timeout(limit, fetch_full(transport, member, limit));
    match join(full, timeout(limit, fetch_version(transport, member))).await {
        (Ok(Some(reply)), _) => PeerHealth::Full(reply),
        (_, Ok(Some(version))) => PeerHealth::Brief(Impairment::reported_in(&version)),
        _ => PeerHealth::Silent,
    }
}

async fn fetch_full(transport: &Transport, member: &Member, limit: Duration) -> Option<Bytes> {
    let config = transport.config();
    for address in member.peer_urls.iter().filter_map(|url| parse_url(url).ok()) {
        let mut request = Request::get(HEALTH_PATH).header(FROM_HEADER, format!("{:x}", config.member_id));
        // Only members may ask. The signature proves that where clients and members share a CA.
        let signer = config.keyring.as_ref().zip(config.dialer.certificate()).filter(|_| address.is_encrypted());
        if let Some((keyring, own)) = signer {
            request = request.header(SIGNATURE_HEADER, keyring.sign(config.member_id, &own));
        }

        let response = connect_and_send(&address, request.body(Full::default()).ok()?, &config.dialer, limit).await;
        if let Some(response) = response.ok().filter(|response| response.status.is_success()) {
            return Some(response.body);
        }
    }
    None
}
