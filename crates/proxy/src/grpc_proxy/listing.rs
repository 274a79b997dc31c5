//! Registers the proxy, so that clients can discover all proxies of a cluster (`--resolver-prefix`).
//!
//! Each proxy puts a key with its address below the common prefix, in the format of etcd's naming client. The key has a
//! lease, so it disappears after the proxy has exited.

use super::Proxy;
use super::upstream::{placed, whole};
use http::HeaderMap;
use quorate_net::client::balancer::Resend;
use quorate_net::client::http2::message_body;
use quorate_net::grpc::request::framed;
use quorate_net::grpc::status::{Code, Status};
use quorate_proto::Message;
use quorate_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseRevokeRequest,
    LeaseRevokeResponse, Member, MemberListResponse, PutRequest, RangeRequest, RangeResponse,
};
use quorate_proto::method::Method;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;

/// Pause before a registration that failed is tried again.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// How long the cluster may take to say who is registered, or to take note.
const TIMEOUT: Duration = Duration::from_secs(5);

/// See the module.
pub(super) struct Listing {
    /// `--advertise-client-url`; empty: clients see the members themselves.
    pub(super) advertised: String,
    /// `--resolver-prefix`; empty: no registration.
    pub(super) prefix: String,
    /// `--resolver-ttl`, seconds.
    pub(super) ttl_seconds: i64,
}

/// This machine's name, which etcd's proxies give as theirs.
fn hostname() -> String {
    std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default().trim().to_owned()
}

/// What clients are told of the members: the proxies that serve them.
pub(super) async fn members(proxy: &Proxy, metadata: &HeaderMap) -> MemberListResponse {
    let Listing { advertised, prefix, .. } = &proxy.settings.listing;
    let mut answer = MemberListResponse::default();
    if !prefix.is_empty() {
        // As the caller, whom the cluster knows; whoever may not look is told of this proxy alone.
        if let Ok(Ok(found)) = tokio::time::timeout(TIMEOUT, registered(proxy, metadata)).await {
            answer.header = found.header;
            answer.members = found.kvs.iter().filter_map(|kv| read_entry(&kv.value)).collect();
        }
    }
    if answer.members.is_empty() {
        let client_ur_ls = vec![advertised.clone()];
        answer.members.push(Member { name: hostname(), client_ur_ls, ..Member::default() });
    }
    answer
}

async fn registered(proxy: &Proxy, metadata: &HeaderMap) -> Result<RangeResponse, Status> {
    let prefix = &proxy.settings.listing.prefix;
    let request = RangeRequest {
        key: format!("{prefix}/").into(),
        range_end: format!("{prefix}0").into(),
        ..RangeRequest::default()
    };
    call(proxy, Method::Range, metadata, &request).await
}

/// Keeps this proxy registered until it is dropped.
pub(super) async fn keep_registered(proxy: Arc<Proxy>) {
    let Listing { advertised, ttl_seconds, .. } = &proxy.settings.listing;
    loop {
        match register(&proxy).await {
            Ok(lease) => {
                tracing::info!(addr = advertised.as_str(), "lease-ttl" = ttl_seconds, "registered session with lease");
                renew(&proxy, lease).await;
                tracing::warn!("session expired; possible network partition or server restart");
            }
            Err(status) => tracing::warn!(error = &*status.message, "failed to create a session"),
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

async fn register(proxy: &Proxy) -> Result<i64, Status> {
    let Listing { advertised, prefix, ttl_seconds } = &proxy.settings.listing;
    let anonymous = HeaderMap::new();
    let grant = LeaseGrantRequest { ttl: *ttl_seconds, ..LeaseGrantRequest::default() };
    let granted: LeaseGrantResponse = call(proxy, Method::LeaseGrant, &anonymous, &grant).await?;
    let put = PutRequest {
        key: format!("{prefix}/{advertised}").into(),
        value: entry(advertised, &hostname()).into(),
        lease: granted.id,
        ..PutRequest::default()
    };
    let _: quorate_proto::etcdserverpb::PutResponse = call(proxy, Method::Put, &anonymous, &put).await?;
    *proxy.registration.lock() = Some(granted.id);
    Ok(granted.id)
}

/// Returns when the lease is gone, or cannot be renewed in time.
async fn renew(proxy: &Proxy, lease: i64) {
    let lifetime = Duration::from_secs(proxy.settings.listing.ttl_seconds.unsigned_abs());
    let mut renewed = tokio::time::Instant::now();
    while renewed.elapsed() < lifetime {
        tokio::time::sleep(lifetime / 3).await;
        let request = framed(&LeaseKeepAliveRequest { id: lease });
        let asking = async {
            let repeat = Resend::Harmless(request.clone());
            let answer =
                proxy.balancer.send(Method::LeaseKeepAlive, &HeaderMap::new(), message_body(request), repeat).await?;
            let answer = answer.messages(proxy.settings.answer_bytes_max).next().await?;
            let answer = answer.and_then(|bytes| LeaseKeepAliveResponse::decode(bytes).ok());
            Ok::<i64, Status>(answer.map_or(0, |answer| answer.ttl))
        };
        match tokio::time::timeout(TIMEOUT, asking).await {
            Ok(Ok(0)) => return,
            Ok(Ok(_)) => renewed = tokio::time::Instant::now(),
            Ok(Err(_)) | Err(_) => {}
        }
    }
}

/// Takes this proxy from the list at once.
pub(super) async fn leave(proxy: &Proxy) {
    let Some(id) = proxy.registration.lock().take() else { return };
    let (anonymous, revoke) = (HeaderMap::new(), LeaseRevokeRequest { id });
    let leaving = call::<_, LeaseRevokeResponse>(proxy, Method::LeaseRevoke, &anonymous, &revoke);
    if let Ok(Err(status)) = tokio::time::timeout(Duration::from_secs(1), leaving).await {
        tracing::warn!(error = &*status.message, "this proxy stays registered until its lease ends");
    }
}

/// A call in the clients' view: with `--namespace`, in it.
async fn call<Q: Message, A: Message + Default>(
    proxy: &Proxy,
    method: Method,
    metadata: &HeaderMap,
    request: &Q,
) -> Result<A, Status> {
    let message = placed(proxy, method, request.encode_to_vec().into())?;
    let answer = whole(proxy, &proxy.unattributed, method, metadata.clone(), message).await?;
    A::decode(answer).map_err(|_| Status::new(Code::Internal, "the server's answer is no message"))
}

/// A proxy's entry in the form of etcd's `naming/endpoints`.
fn entry(address: &str, name: &str) -> String {
    json!({ "Op": 0, "Addr": address, "Metadata": json!({ "name": name }).to_string() }).to_string()
}

fn read_entry(value: &[u8]) -> Option<Member> {
    let entry: Value = serde_json::from_slice(value).ok()?;
    let address = entry.get("Addr")?.as_str()?.to_owned();
    let about = entry.get("Metadata").and_then(Value::as_str).and_then(|text| serde_json::from_str::<Value>(text).ok());
    let name = about.as_ref().and_then(|about| about.get("name")?.as_str()).unwrap_or_default().to_owned();
    Some(Member { name, client_ur_ls: vec![address], ..Member::default() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_have_etcds_form() {
        let text = entry("127.0.0.1:23790", "host");
        assert_eq!(text, r#"{"Addr":"127.0.0.1:23790","Metadata":"{\"name\":\"host\"}","Op":0}"#);
        let of_etcd = br#"{"Op":0,"Addr":"127.0.0.1:23790","Metadata":"{\"name\":\"host\"}"}"#;
        for value in [text.as_bytes(), &of_etcd[..]] {
            let member = read_entry(value).expect("an entry");
            assert_eq!((member.name.as_str(), member.client_ur_ls[0].as_str()), ("host", "127.0.0.1:23790"));
        }
        assert_eq!(read_entry(b"x"), None);
        assert!(read_entry(br#"{"Op":0,"Addr":"a:1","Metadata":null}"#).is_some());
    }
}
