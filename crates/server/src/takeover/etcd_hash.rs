//! Asks the voters that still run etcd for the hash of their keys. etcd answers on its peer port, without a quorum or a login.

use futures::future::{join_all, select_ok};
use http::{Request, StatusCode};
use http_body_util::Full;
use parking_lot::Mutex;
use quorate_go_compat::urls::parse as parse_url;
use quorate_member::peer::ETCD_CLUSTER_HEADER;
use quorate_net::client::http1::{Fetched, connect_and_send};
use quorate_net::tls::TlsDialer;
use quorate_recovery_rules::peer_error::PeerError;
use quorate_recovery_rules::takeover::{EtcdHash, Span, Takeover};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

const PAUSE: Duration = Duration::from_millis(100);
/// etcd reads its whole data file for a hash.
const HASH_TIMEOUT: Duration = Duration::from_secs(120);
/// The pause after a request is this many times as long as the request, so that hashes do not keep etcd busy.
const PAUSE_FACTOR: u32 = 4;
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// Sends the requests that the takeover wants. Only the voters of the member's own table count, and they are known from the start.
pub(super) async fn ask_peers<Never>(
    takeover: &Mutex<Takeover>,
    cluster_id: u64,
    dialer: &TlsDialer,
    polled: &Notify,
) -> Never {
    let ask_peer = async |index: usize| {
        loop {
            let (began, question) = (Instant::now(), takeover.lock().etcd_question(index));
            if let Some(revision) = question {
                let urls = takeover.lock().urls(index);
                let answer = ask(&urls, revision, cluster_id, dialer).await;
                takeover.lock().receive_etcd_hash(index, revision, answer);
                polled.notify_one();
            }
            sleep((began.elapsed() * PAUSE_FACTOR).clamp(PAUSE, PAUSE_MAX)).await;
        }
    };

    let peers = takeover.lock().peer_count();
    join_all((0..peers).map(ask_peer)).await;
    std::future::pending().await
}

/// Asks at all URLs together, since one that drops packets would otherwise cost the whole timeout.
async fn ask(urls: &[String], revision: i64, cluster_id: u64, dialer: &TlsDialer) -> Result<EtcdHash, String> {
    let ask_at = async |address| {
        let body = Full::from(json!({"revision": revision}).to_string());
        let request = Request::get("/members/hashkv").body(body).expect("a path of this program");
        let response = connect_and_send(&address, request, dialer, HASH_TIMEOUT).await;
        read(&response.map_err(|error| error.to_string())?, revision, cluster_id)
    };

    let requests: Vec<_> = urls.iter().filter_map(|url| parse_url(url).ok()).map(ask_at).map(Box::pin).collect();
    if requests.is_empty() {
        return Err(PeerError::NoUrl.to_string());
    }
    select_ok(requests).await.map(|(hash, _)| hash)
}

fn read(response: &Fetched, asked: i64, cluster_id: u64) -> Result<EtcdHash, String> {
    if response.status != StatusCode::OK {
        return Err(response.status.to_string());
    }
    if response.headers.get(ETCD_CLUSTER_HEADER).is_none_or(|id| id.as_bytes() != format!("{cluster_id:x}").as_bytes())
    {
        return Err("it is no etcd of this cluster".to_owned());
    }

    // etcd leaves out the fields that are zero.
    let reply: Value = serde_json::from_slice(&response.body).unwrap_or_default();
    let newest = reply["header"]["revision"].as_i64().ok_or("its answer has no revision")?;
    let compact_revision = reply["compact_revision"].as_i64().unwrap_or(0).max(0);
    let span = Span { revision: if asked == 0 { newest } else { asked }, compact_revision };
    Ok(EtcdHash { span, hash: reply["hash"].as_u64().unwrap_or(0) as u32 })
}
