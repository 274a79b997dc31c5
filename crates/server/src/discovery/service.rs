//! `--discovery`: the initial members register at one URL of etcd's v2 API, which Quorate also serves.
//!
//! The key `_config/size` below the URL holds the size of the cluster. Each member creates a key with its id, and its name
//! and URLs as the value, and never changes it. The members that register first form the cluster.

use super::{BACKOFF_MIN, Backoff, Registered, WAIT_TIMEOUT, initial_cluster, is_auto, own_entry, parse_size};
use anyhow::{anyhow, bail, ensure};
use bytes::Bytes;
use http::{Method, Request, StatusCode};
use http_body_util::Full;
use quorate_go_compat::urls::Address;
use quorate_net::client::http1::connect_and_send;
use quorate_net::tls::TlsDialer;
use quorate_server_config::ClusterSettings;
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Registers this member and waits for the others. Returns all members by name, each with its sorted peer URLs.
pub(super) async fn join(
    config: &ClusterSettings,
    url: &str,
    dialer: &TlsDialer,
) -> anyhow::Result<BTreeMap<String, Vec<String>>> {
    let service = Service { url: parse_service(url)?, dialer };
    let (id, own) = own_entry(config, url);
    let found = service.registered_members(&id, is_auto(config)).await?;
    if is_auto(config) && found.members.len() >= found.size {
        return initial_cluster(found.members, found.size);
    }

    if !(is_auto(config) && found.members.contains(&own)) {
        service.register(&id, &own).await?;
    }
    tracing::info!(
        "discovery-url" = service.url.address.to_string(),
        "member-id" = id,
        "registered with the discovery service"
    );
    loop {
        let Registered { size, members, position } = service.registered_members(&id, is_auto(config)).await?;
        if members.len() >= size {
            return initial_cluster(members, size);
        }
        tracing::info!(
            "found-peers" = members.len() as u64,
            "needed-peers" = size as u64,
            "waiting for the other members"
        );
        service.wait_for_change(position).await;
    }
}

struct ServiceUrl {
    address: Address,
    /// The path without a trailing slash.
    path: String,
}

fn parse_service(url: &str) -> anyhow::Result<ServiceUrl> {
    let invalid = || anyhow!("--discovery is no URL of the form http://host:port/v2/keys/PATH");
    let (scheme, rest) = url.split_once("://").ok_or_else(invalid)?;
    ensure!(matches!(scheme, "http" | "https"), invalid());
    let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let default_port = if scheme == "https" { 443 } else { 80 };
    let (host, port) = match authority.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => (host, port.parse().map_err(|_| invalid())?),
        _ => (authority, default_port),
    };
    let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
    ensure!(!host.is_empty() && !path.trim_matches('/').is_empty(), invalid());
    ensure!(path.bytes().all(|byte| byte.is_ascii_graphic() && !b"?#".contains(&byte)), invalid());
    ensure!(path.parse::<http::Uri>().is_ok(), invalid());
    let address = Address { scheme: scheme.to_owned(), host, port };
    Ok(ServiceUrl { address, path: path.trim_end_matches('/').to_owned() })
}

struct ServiceResponse {
    /// Whether this was a retry, so that an earlier attempt may have taken effect.
    is_retry: bool,
    status: StatusCode,
    index: u64,
    body: Value,
}

struct Service<'a> {
    url: ServiceUrl,
    dialer: &'a TlsDialer,
}

impl Service<'_> {
    /// Returns the registered members. Fails if the cluster is full without this member, unless it `may_join_later`.
    async fn registered_members(&self, id: &str, may_join_later: bool) -> anyhow::Result<Registered<u64>> {
        let config = self.send_with_retries(Method::GET, "/_config/size", None).await;
        ensure!(
            config.status != StatusCode::NOT_FOUND,
            "discovery: size key not found: put the number of members at _config/size"
        );
        let size = config.body.pointer("/node/value").and_then(Value::as_str).and_then(parse_size);
        let size = size.ok_or_else(|| anyhow!("discovery: size key is bad"))?;

        let listing = self.send_with_retries(Method::GET, "", None).await;
        let text = |node: &Value, name: &str| node.get(name).and_then(Value::as_str).unwrap_or_default().to_owned();
        let nodes = listing.body.pointer("/node/nodes").and_then(Value::as_array).cloned().unwrap_or_default();
        let mut nodes: Vec<(u64, String, String)> = nodes
            .iter()
            .map(|node| {
                let created = node.get("createdIndex").and_then(Value::as_u64).unwrap_or_default();
                let key = text(node, "key");
                (created, key.rsplit('/').next().unwrap_or_default().to_owned(), text(node, "value"))
            })
            .filter(|(_, key, _)| key != "_config")
            .collect();
        nodes.sort();

        let is_among_first = nodes.iter().take(size).any(|(_, key, _)| key == id);
        ensure!(nodes.len() < size || is_among_first || may_join_later, "discovery: cluster is full");
        let members = nodes.into_iter().map(|(_, _, value)| value).collect();
        Ok(Registered { size, members, position: listing.index })
    }

    async fn register(&self, id: &str, value: &str) -> anyhow::Result<()> {
        let form = format!("prevExist=false&value={}", quorate_go_compat::percent::escaped(value.as_bytes()));
        let response = self.send_with_retries(Method::PUT, &format!("/{id}"), Some(form)).await;
        match response.status {
            status if status.is_success() => Ok(()),
            // An earlier attempt created the key, but its response was lost.
            StatusCode::PRECONDITION_FAILED if response.is_retry => Ok(()),
            StatusCode::PRECONDITION_FAILED => bail!(
                "discovery: found duplicate id: this member was registered before and lost its data. Make a new \
                 discovery URL"
            ),
            status => bail!("discovery: the service answers {status}: {}", response.body),
        }
    }

    /// Waits until the registered members change, or until a timeout.
    async fn wait_for_change(&self, index: u64) {
        let path = format!("{}?wait=true&recursive=true&waitIndex={}", self.url.path, index + 1);
        let request = Request::get(path).body(Full::default()).expect("checked when it was read");
        if connect_and_send(&self.url.address, request, self.dialer, WAIT_TIMEOUT).await.is_err() {
            tokio::time::sleep(BACKOFF_MIN).await;
        }
    }

    /// Retries a request until the service responds, since it may start later than the members.
    async fn send_with_retries(&self, method: Method, subpath: &str, form: Option<String>) -> ServiceResponse {
        let mut backoff = Backoff::default();
        let mut is_retry = false;
        loop {
            let request = Request::builder()
                .method(method.clone())
                .uri(format!("{}{subpath}", self.url.path))
                .header(http::header::CONTENT_TYPE, "application/x-www-form-urlencoded")
                .body(Full::new(Bytes::from(form.clone().unwrap_or_default())))
                .expect("checked when it was read");
            let reason = match connect_and_send(&self.url.address, request, self.dialer, REQUEST_TIMEOUT).await {
                Ok(response) if !response.status.is_server_error() => {
                    let index =
                        response.headers.get("x-etcd-index").and_then(|value| value.to_str().ok()?.parse().ok());
                    let body = serde_json::from_slice(&response.body).unwrap_or_default();
                    return ServiceResponse {
                        is_retry,
                        status: response.status,
                        index: index.unwrap_or_default(),
                        body,
                    };
                }
                Ok(response) => format!("it answers {}", response.status),
                Err(error) => error.to_string(),
            };
            backoff.wait(&reason).await;
            is_retry = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_of_services_are_taken_apart() {
        let url = parse_service("http://127.0.0.1:2379/v2/keys/discovery/abc/").expect("a URL");
        assert_eq!((url.address.host.as_str(), url.address.port), ("127.0.0.1", 2379));
        assert_eq!(url.path, "/v2/keys/discovery/abc");
        assert_eq!(parse_service("https://[::1]/t").expect("a URL").address.port, 443);
        for wrong in [
            "",
            "abc",
            "ftp://a/b",
            "http://a",
            "http://a/",
            "http:///t",
            "http://a:b/c",
            "http://a/b?c",
            "http://a/b c",
        ] {
            assert!(parse_service(wrong).is_err(), "{wrong}");
        }
    }
}
