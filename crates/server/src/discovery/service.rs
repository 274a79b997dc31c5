//! `--discovery`: the initial members register at one URL of etcd's v2 API, which Quorate also serves.
//!
//! The key `_config/size` below the URL holds the size of the cluster. Each member creates a key with its id, and its name
//! and URLs as the value, and never changes it. The members that register first form the cluster.

use super::{Pauses, RETRY_PAUSE, Registered, WAIT_TIMEOUT, is_auto, own_entry, parse_size, settled};
use anyhow::{anyhow, bail, ensure};
use bytes::Bytes;
use http::{Method, Request, StatusCode};
use http_body_util::Full;
use quorate_go_compat::urls::Address;
use quorate_net::client::http1::ask;
use quorate_net::tls::TlsDialer;
use quorate_server_config::ClusterSettings;
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long the service may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Registers this member and waits for the others; all of them by name, each with its sorted peer URLs.
pub(super) async fn join(
    config: &ClusterSettings,
    url: &str,
    dialer: &TlsDialer,
) -> anyhow::Result<BTreeMap<String, Vec<String>>> {
    let service = Service { at: parse_service(url)?, dialer };
    let (id, own) = own_entry(config, url);
    let found = service.check(&id, is_auto(config)).await?;
    if is_auto(config) && found.members.len() >= found.size {
        return settled(found.members, found.size);
    }

    if !(is_auto(config) && found.members.contains(&own)) {
        service.register(&id, &own).await?;
    }
    tracing::info!("discovery-url" = url, "member-id" = id, "registered with the discovery service");
    loop {
        let Registered { size, members, position } = service.check(&id, is_auto(config)).await?;
        if members.len() >= size {
            return settled(members, size);
        }
        tracing::info!(
            "found-peers" = members.len() as u64,
            "needed-peers" = size as u64,
            "waiting for the other members"
        );
        service.wait_for_change(position).await;
    }
}

/// Where the service is.
struct ServiceUrl {
    address: Address,
    /// Without a slash at its end.
    path: String,
}

fn parse_service(url: &str) -> anyhow::Result<ServiceUrl> {
    let invalid = || anyhow!("--discovery: {url:?} is no URL of the form http://host:port/v2/keys/PATH");
    let (scheme, rest) = url.split_once("://").ok_or_else(invalid)?;
    ensure!(matches!(scheme, "http" | "https"), invalid());
    let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let usual_port = if scheme == "https" { 443 } else { 80 };
    let (host, port) = match authority.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => (host, port.parse().map_err(|_| invalid())?),
        _ => (authority, usual_port),
    };
    let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
    ensure!(!host.is_empty() && !path.trim_matches('/').is_empty(), invalid());
    ensure!(path.bytes().all(|byte| byte.is_ascii_graphic() && !b"?#".contains(&byte)), invalid());
    ensure!(path.parse::<http::Uri>().is_ok(), invalid());
    let address = Address { scheme: scheme.to_owned(), host, port };
    Ok(ServiceUrl { address, path: path.trim_end_matches('/').to_owned() })
}

struct ServiceResponse {
    /// Whether an earlier try may have been heard.
    is_repeated: bool,
    status: StatusCode,
    index: u64,
    body: Value,
}

struct Service<'a> {
    at: ServiceUrl,
    dialer: &'a TlsDialer,
}

impl Service<'_> {
    /// Returns the registered members. Fails if others have taken all places, unless this member `may_join_later`.
    async fn check(&self, id: &str, may_join_later: bool) -> anyhow::Result<Registered<u64>> {
        let config = self.ask(Method::GET, "/_config/size", None).await;
        ensure!(
            config.status != StatusCode::NOT_FOUND,
            "discovery: size key not found: put the number of members at _config/size"
        );
        let size = config.body.pointer("/node/value").and_then(Value::as_str).and_then(parse_size);
        let size = size.ok_or_else(|| anyhow!("discovery: size key is bad"))?;
        let listing = self.ask(Method::GET, "", None).await;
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
        let answer = self.ask(Method::PUT, &format!("/{id}"), Some(form)).await;
        match answer.status {
            status if status.is_success() => Ok(()),
            // The answer to an earlier try was lost.
            StatusCode::PRECONDITION_FAILED if answer.is_repeated => Ok(()),
            StatusCode::PRECONDITION_FAILED => bail!(
                "discovery: found duplicate id: this member was registered before and lost its data. Make a new \
                 discovery URL"
            ),
            status => bail!("discovery: the service answers {status}: {}", answer.body),
        }
    }

    /// Returns when somebody came, or after a while.
    async fn wait_for_change(&self, index: u64) {
        let path = format!("{}?wait=true&recursive=true&waitIndex={}", self.at.path, index + 1);
        let request = Request::get(path).body(Full::default()).expect("checked when it was read");
        if ask(&self.at.address, request, self.dialer, WAIT_TIMEOUT).await.is_err() {
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Asks until there is an answer: the service may start later than its members.
    async fn ask(&self, method: Method, below: &str, form: Option<String>) -> ServiceResponse {
        let mut pauses = Pauses::default();
        let mut is_repeated = false;
        loop {
            let request = Request::builder()
                .method(method.clone())
                .uri(format!("{}{below}", self.at.path))
                .header(http::header::CONTENT_TYPE, "application/x-www-form-urlencoded")
                .body(Full::new(Bytes::from(form.clone().unwrap_or_default())))
                .expect("checked when it was read");
            let reason = match ask(&self.at.address, request, self.dialer, ANSWER_TIMEOUT).await {
                Ok(answer) if !answer.status.is_server_error() => {
                    let index = answer.headers.get("x-etcd-index").and_then(|value| value.to_str().ok()?.parse().ok());
                    let body = serde_json::from_slice(&answer.body).unwrap_or_default();
                    return ServiceResponse {
                        is_repeated,
                        status: answer.status,
                        index: index.unwrap_or_default(),
                        body,
                    };
                }
                Ok(answer) => format!("it answers {}", answer.status),
                Err(error) => error.to_string(),
            };
            pauses.pause(&reason).await;
            is_repeated = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_of_services_are_taken_apart() {
        let place = parse_service("http://127.0.0.1:2379/v2/keys/discovery/abc/").expect("a URL");
        assert_eq!((place.address.host.as_str(), place.address.port), ("127.0.0.1", 2379));
        assert_eq!(place.path, "/v2/keys/discovery/abc");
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
