//! Registers the proxy, so that clients can discover all proxies of a cluster (`--resolver-prefix`).
//!
//! Each proxy puts a key with its address below the common prefix, in the format of etcd's naming client. The key has a
//! lease, so it disappears after the proxy has exited.

use super::Proxy;
use super::upstream::{apply_namespace, call_buffered};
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
/// The timeout for listing the registered proxies, and for renewing the lease.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The settings with which the proxy advertises and registers itself.
pub(super) struct RegistrationSettings {
    /// `--advertise-client-url`. If it is empty, clients see the members themselves.
    pub(super) advertised: String,
    /// `--resolver-prefix`. If it is empty, the proxy does not register.
    pub(super) prefix: String,
    /// `--resolver-ttl`, seconds.
    pub(super) ttl_seconds: i64,
}

/// Returns the host name, which etcd's proxies use as their member name.
fn hostname() -> String {
    std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default().trim().to_owned()
}

/// Returns the member list for clients, which lists the proxies instead of the members.
pub(super) async fn members(proxy: &Proxy, metadata: &HeaderMap) -> MemberListResponse {
    let RegistrationSettings { advertised, prefix, .. } = &proxy.settings.registration;
    let mut response = MemberListResponse::default();
    if !prefix.is_empty() {
        // The range uses the caller's credentials. A caller without permission sees only this proxy.
        if let Ok(Ok(found)) = tokio::time::timeout(TIMEOUT, registered(proxy, metadata)).await {
            response.header = found.header;
            response.members = found.kvs.iter().filter_map(|kv| read_entry(&kv.value)).collect();
        }
    }
    if response.members.is_empty() {
        let client_urls = vec![advertised.clone()];
        response.members.push(Member { name: hostname(), client_urls, ..Member::default() });
    }
    response
}

async fn registered(proxy: &Proxy, metadata: &HeaderMap) -> Result<RangeResponse, Status> {
    let prefix = &proxy.settings.registration.prefix;
    let request = RangeRequest {
        key: format!("{prefix}/").into(),
        range_end: format!("{prefix}0").into(),
        ..RangeRequest::default()
    };
    call(proxy, Method::Range, metadata, &request).await
}

/// Keeps this proxy registered until the future is dropped.
pub(super) async fn keep_registered(proxy: Arc<Proxy>) {
    let RegistrationSettings { advertised, ttl_seconds, .. } = &proxy.settings.registration;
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
    let RegistrationSettings { advertised, prefix, ttl_seconds } = &proxy.settings.registration;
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
    *proxy.registration_lease.lock() = Some(granted.id);
    Ok(granted.id)
}

/// Returns when the lease is gone, or cannot be renewed in time.
async fn renew(proxy: &Proxy, lease: i64) {
    let lifetime = Duration::from_secs(proxy.settings.registration.ttl_seconds.unsigned_abs());
    let mut renewed = tokio::time::Instant::now();
    while renewed.elapsed() < lifetime {
        tokio::time::sleep(lifetime / 3).await;
        let request = framed(&LeaseKeepAliveRequest { id: lease });
        let renewal = async {
            let resend = Resend::Harmless(request.clone());
            let response =
                proxy.balancer.send(Method::LeaseKeepAlive, &HeaderMap::new(), message_body(request), resend).await?;
            let response = response.messages(proxy.settings.response_bytes_max).next().await?;
            let response = response.and_then(|bytes| LeaseKeepAliveResponse::decode(bytes).ok());
            Ok::<i64, Status>(response.map_or(0, |response| response.ttl))
        };
        match tokio::time::timeout(TIMEOUT, renewal).await {
            Ok(Ok(0)) => return,
            Ok(Ok(_)) => renewed = tokio::time::Instant::now(),
            Ok(Err(_)) | Err(_) => {}
        }
    }
}

/// Revokes the registration's lease, so that this proxy is unlisted at once.
pub(super) async fn deregister(proxy: &Proxy) {
    let Some(id) = proxy.registration_lease.lock().take() else { return };
    let (anonymous, revoke) = (HeaderMap::new(), LeaseRevokeRequest { id });
    let revocation = call::<_, LeaseRevokeResponse>(proxy, Method::LeaseRevoke, &anonymous, &revoke);
    if let Ok(Err(status)) = tokio::time::timeout(Duration::from_secs(1), revocation).await {
        tracing::warn!(error = &*status.message, "this proxy stays registered until its lease expires");
    }
}

/// Makes a call as a client of the proxy would, so within `--namespace`.
async fn call<Q: Message, A: Message + Default>(
    proxy: &Proxy,
    method: Method,
    metadata: &HeaderMap,
    request: &Q,
) -> Result<A, Status> {
    let message = apply_namespace(proxy, method, request.encode_to_vec().into())?;
    let response = call_buffered(proxy, &proxy.unattributed, method, metadata.clone(), message).await?;
    A::decode(response).map_err(|_| Status::new(Code::Internal, "the server's answer is no message"))
}

/// Returns a proxy's entry in the format of etcd's `naming/endpoints`.
fn entry(address: &str, name: &str) -> String {
    json!({ "Op": 0, "Addr": address, "Metadata": json!({ "name": name }).to_string() }).to_string()
}

fn read_entry(value: &[u8]) -> Option<Member> {
    let entry: Value = serde_json::from_slice(value).ok()?;
    let address = entry.get("Addr")?.as_str()?.to_owned();
    let metadata =
        entry.get("Metadata").and_then(Value::as_str).and_then(|text| serde_json::from_str::<Value>(text).ok());
    let name = metadata.as_ref().and_then(|metadata| metadata.get("name")?.as_str()).unwrap_or_default().to_owned();
    Some(Member { name, client_urls: vec![address], ..Member::default() })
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
            assert_eq!((member.name.as_str(), member.client_urls[0].as_str()), ("host", "127.0.0.1:23790"));
        }
        assert_eq!(read_entry(b"x"), None);
        assert!(read_entry(br#"{"Op":0,"Addr":"a:1","Metadata":null}"#).is_some());
    }
}
