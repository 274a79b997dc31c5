//! Finds out what runs at a peer's URLs, from the pages that etcd has too and that need no token.

use super::ANSWER_TIMEOUT;
use http::header::HOST;
use http::{HeaderValue, Request};
use http_body_util::Full;
use quorate_go_compat::urls::{Address, parse as parse_url};
use quorate_member::peer::{
    APPLIED_HEADER, CLUSTER_LEVEL_HEADER, ETCD_CLUSTER_HEADER, FINGERPRINT_HEADER, SEEN_MEMBERS_HEADER, TAKEOVER_PATH,
    VERSION_HEADER, post, timeline_of,
};
use quorate_net::client::connect::{ConnectError, connect, upgrade_to_tls};
use quorate_net::client::http1::{FetchError, Fetched, exchange, fetch};
use quorate_net::tls::{NAME_NOT_ALLOWED, TlsDialer};
use quorate_proto::etcdserverpb::Member;
use quorate_proto::quoratepb::TakeoverReport;
use quorate_proto::quoratepb::takeover_report::State;
use quorate_recovery_rules::start::{Cluster, Presence};
use quorate_store::meta::downgrade::MinorVersion;
use quorate_store::meta::feature_level::FeatureLevel;
use quorate_store::store::EMPTY_FINGERPRINT;
use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// A proxy whose backend is down accepts a connection, and closes it within this time. HAProxy first retries for three seconds.
const CLOSE_WINDOW: Duration = Duration::from_secs(5);

/// Asks at each URL until one answers. `listed` are the members of `--initial-cluster`.
pub(super) async fn presence(urls: &[String], listed: &[Member], dialer: &TlsDialer) -> Presence {
    let mut found = Presence::Absent("it has no usable peer URL".to_owned());
    for url in urls {
        let Ok(address) = parse_url(url) else { continue };
        match presence_at(url, &address, listed, dialer).await {
            Presence::Absent(_) if matches!(found, Presence::Silent(_)) => {}
            failure @ (Presence::Absent(_) | Presence::Silent(_)) => found = failure,
            answer => return answer,
        }
    }
    found
}

async fn presence_at(url: &str, address: &Address, listed: &[Member], dialer: &TlsDialer) -> Presence {
    let socket = match connect(std::slice::from_ref(address)).await {
        Ok((socket, _)) => socket,
        Err(error) => return Presence::Absent(error.to_string()),
    };

    let accepted = Instant::now();
    let get = async {
        let mut request = Request::get("/members").body(Full::default()).expect("a path of this program");
        let host = HeaderValue::try_from(format!("{}:{}", address.host, address.port));
        request.headers_mut().extend(host.map(|host| (HOST, host)));
        exchange(upgrade_to_tls(socket, address, dialer).await?, request).await
    };
    let fetched = timeout(ANSWER_TIMEOUT, get).await.unwrap_or_else(|elapsed| Err(elapsed.into()));

    match fetched.map(|fetched| parse_members(&fetched)) {
        Ok(Some(cluster)) => {
            let (versions, aliases) = (version(address, dialer).await, aliases(&cluster.members, listed).await);
            Presence::Running(Cluster { versions: Vec::from_iter(versions), aliases, ..cluster })
        }
        Ok(None) => Presence::NoCluster,
        // A member that waits for a takeover closes the connection of every other request, so that etcd ignores it.
        Err(error) if is_closed(&error) && accepted.elapsed() < CLOSE_WINDOW => {
            match post::<TakeoverReport>(&[url.to_owned()], TAKEOVER_PATH, Vec::new(), dialer, ANSWER_TIMEOUT).await {
                Ok(TakeoverReport { state: Some(State::Running(_)), .. }) => Presence::NotAsked,
                Ok(report) => Presence::Takeover(report.members),
                Err(_) => Presence::Absent(error.to_string()),
            }
        }
        // The operator has said that the holder of this certificate is no member.
        Err(FetchError::Connect(ConnectError::Handshake(reason))) if reason == NAME_NOT_ALLOWED => {
            Presence::Absent(reason)
        }
        Err(error) => Presence::Silent(error.to_string()),
    }
}

/// Returns whether the other side has closed the connection without a word. A refused certificate is not that.
fn is_closed(error: &FetchError) -> bool {
    let is_broken = |error: &std::io::Error| {
        matches!(error.kind(), ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe)
    };
    match error {
        FetchError::Connect(ConnectError::Io(error)) => is_broken(error),
        FetchError::Http(error) => {
            let cause = error.source().and_then(|cause| cause.downcast_ref());
            cause.map_or(error.is_incomplete_message() || error.is_canceled(), is_broken)
        }
        _ => false,
    }
}

fn parse_members(fetched: &Fetched) -> Option<Cluster> {
    let header = |name: &str| fetched.headers.get(name).and_then(|value| value.to_str().ok());
    let hex = |text: &str| u64::from_str_radix(text, 16).ok();
    let list: serde_json::Value = serde_json::from_slice(&fetched.body).ok()?;
    let members = list.as_array()?.iter().map(parse_member).collect::<Option<Vec<Member>>>()?;
    let fingerprint = header(FINGERPRINT_HEADER).and_then(hex).filter(|&fingerprint| fingerprint != 0);
    Some(Cluster {
        id: hex(header(ETCD_CLUSTER_HEADER)?)?,
        members: Some(members).filter(|members| !members.is_empty())?,
        applied_index: header(APPLIED_HEADER).and_then(|text| text.parse().ok()),
        timeline: timeline_of(&fetched.headers),
        fingerprint,
        has_initial_data: fingerprint > Some(EMPTY_FINGERPRINT),
        is_etcd: header(VERSION_HEADER).is_none(),
        level: FeatureLevel(header(CLUSTER_LEVEL_HEADER).and_then(|text| text.parse().ok()).unwrap_or(0)),
        contacted: header(SEEN_MEMBERS_HEADER).unwrap_or_default().split(',').filter_map(hex).collect(),
        ..Cluster::default()
    })
}

fn parse_member(value: &serde_json::Value) -> Option<Member> {
    let texts = |name: &str| match value.get(name).and_then(|list| list.as_array()) {
        None => Some(Vec::new()),
        Some(list) => list.iter().map(|text| text.as_str().map(str::to_owned)).collect(),
    };
    let is_set = |name: &str| value.get(name).and_then(serde_json::Value::as_bool).unwrap_or(false);
    Some(Member {
        id: value.get("id")?.as_u64()?,
        name: value.get("name").and_then(|name| name.as_str()).unwrap_or_default().to_owned(),
        peer_urls: texts("peerURLs")?,
        client_urls: texts("clientURLs")?,
        is_learner: is_set("isLearner"),
        is_replica: is_set("isReplica"),
    })
}

/// Returns the version that a member reports for its cluster.
async fn version(address: &Address, dialer: &TlsDialer) -> Option<MinorVersion> {
    let fetched = fetch(address, "/version", dialer, ANSWER_TIMEOUT).await.ok()?;
    let versions: serde_json::Value = serde_json::from_slice(&fetched.body).ok()?;
    MinorVersion::parse(versions.get("etcdcluster")?.as_str()?)
}

/// Finds the members that `--initial-cluster` lists with other URLs, which resolve to the same addresses.
async fn aliases(members: &[Member], listed: &[Member]) -> BTreeMap<u64, String> {
    let lacks = |list: &[Member], wanted: &Member| list.iter().all(|other| other.peer_urls != wanted.peer_urls);
    let mut aliases = BTreeMap::new();
    for other in listed.iter().filter(|other| lacks(members, other)) {
        let Some(addresses) = resolve(&other.peer_urls).await else { continue };
        for member in members.iter().filter(|member| lacks(listed, member)) {
            if resolve(&member.peer_urls).await.as_ref() == Some(&addresses) {
                aliases.insert(member.id, other.name.clone());
            }
        }
    }
    aliases
}

async fn resolve(urls: &[String]) -> Option<BTreeSet<(String, SocketAddr)>> {
    let mut addresses = BTreeSet::new();
    for url in urls {
        let Address { scheme, host, port } = parse_url(url).ok()?;
        let address = tokio::net::lookup_host((host.as_str(), port)).await.ok()?.next()?;
        addresses.insert((scheme, address));
    }
    Some(addresses)
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    fn fetched(body: &str) -> Fetched {
        let mut headers = http::HeaderMap::new();
        headers.insert(ETCD_CLUSTER_HEADER, http::HeaderValue::from_static("cdf818194e3a8c32"));
        Fetched { status: http::StatusCode::OK, headers, body: Bytes::copy_from_slice(body.as_bytes()) }
    }

    #[test]
    fn the_answer_of_a_peer_port_is_read() {
        let cluster = parse_members(&fetched(
            r#"[{"id":10276657743932975437,"peerURLs":["http://localhost:2380"],"name":"default",
                "clientURLs":["http://localhost:2379"]},{"id":7,"peerURLs":["http://b:1"],"isLearner":true}]"#,
        ))
        .expect("a cluster");
        assert_eq!((cluster.id, cluster.members.len()), (0xcdf8_1819_4e3a_8c32, 2));
        assert_eq!(cluster.members[0].id, 0x8e9e_05c5_2164_694d);
        assert!(cluster.members[1].is_learner && cluster.members[1].name.is_empty() && cluster.is_etcd);
        for garbage in ["", "{}", "[1]", r#"[{"id":-1}]"#, r#"[{"id":1,"peerURLs":[3]}]"#] {
            assert_eq!(parse_members(&fetched(garbage)), None, "{garbage}");
        }
    }
}
