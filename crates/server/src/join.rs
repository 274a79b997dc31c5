//! Joins a running cluster: compares the cluster's member list with this member's configuration.
//!
//! This module queries the peer ports of the other members, and knows every reason not to join. Raft delivers the log and
//! the data later. A member that passes has the id that the cluster gave it, and knows all other members.

use anyhow::{anyhow, bail, ensure};
use futures::future::join_all;
use quorate_go_compat::urls::{Address, parse as parse_url};
use quorate_member::peer::{
    APPLIED_HEADER, CLUSTER_LEVEL_HEADER, ETCD_CLUSTER_HEADER, FINGERPRINT_HEADER, SEEN_MEMBERS_HEADER, TAKEOVER_PATH,
    VERSION_HEADER, post, timeline_of,
};
use quorate_net::client::http1::{Fetched, fetch};
use quorate_net::tls::TlsDialer;
use quorate_proto::etcdserverpb::Member;
use quorate_proto::quoratepb::TakeoverReport;
use quorate_proto::quoratepb::takeover_report::State;
use quorate_recovery_rules::bootstrap::InitialData;
use quorate_server_config::ClusterSettings;
use quorate_store::meta::downgrade::MinorVersion;
use quorate_store::meta::feature_level::FeatureLevel;
use quorate_store::meta::members::is_plain_learner;
use quorate_store::meta::timeline::TimelineId;
use quorate_store::store::EMPTY_FINGERPRINT;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

/// The timeout for one member's response during a join, as in etcd.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for a request that is only a precaution, as in etcd.
const CHECK_TIMEOUT: Duration = Duration::from_secs(1);
/// The oldest cluster version that this release joins.
const CLUSTER_VERSION_MIN: MinorVersion = MinorVersion { major: 3, minor: 0 };

/// A running cluster, as its members report it.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Cluster {
    pub(crate) id: u64,
    pub(crate) members: Vec<Member>,
    /// How new `members` is. etcd and releases before 0.7.0 do not tell.
    applied_index: Option<u64>,
    /// A restore may keep the cluster id, but begins a new timeline with indexes of its own.
    timeline: TimelineId,
    /// The fingerprint of the initial data, if it is known. It tells a restored cluster apart before its timeline has an id.
    fingerprint: Option<u64>,
    /// Whether the answer came from Quorate.
    is_quorate: bool,
    /// The feature level that all members must support.
    level: FeatureLevel,
    /// The members that have connected to any of the queried members.
    contacted: BTreeSet<u64>,
    /// Whether any of the queried members has the data of a restore or an import.
    has_initial_data: bool,
}

impl Cluster {
    /// Adds the answer of a further member. The newer member list wins, because a follower may not have applied `member add` yet.
    fn merge(&mut self, mut other: Self) {
        // A member of another cluster knows nothing of this one.
        if other.id != self.id {
            return;
        }

        let is_ahead = self.applied_index.zip(other.applied_index).is_some_and(|(own, others)| own < others);
        let has_same_origin = self.fingerprint.zip(other.fingerprint).is_none_or(|(own, others)| own == others);
        if is_ahead && has_same_origin && self.timeline.may_equal(other.timeline) {
            std::mem::swap(self, &mut other);
        }
        self.contacted.extend(other.contacted);
        self.has_initial_data |= other.has_initial_data;
    }
}

/// Returns the cluster that `--initial-cluster` names, and this member's id in it. An error has etcd's text and an explanation.
pub(crate) async fn join(config: &ClusterSettings, dialer: &TlsDialer) -> anyhow::Result<(Cluster, u64)> {
    config.verify_join().map_err(|reason| anyhow!(reason))?;

    let urls = remote_urls(config);
    ensure!(
        !urls.is_empty(),
        "cannot fetch cluster info from peer urls: --initial-cluster names no other member, and to join a cluster this one has to \
         know one that runs"
    );
    let Some(cluster) = query_members(&urls, dialer, JOIN_TIMEOUT, true).await else {
        bail!(
            "cannot fetch cluster info from peer urls: could not retrieve cluster information from the given URLs \
             (asked: {}). One of them must be a running member of the cluster",
            urls.join(",")
        );
    };

    let own_id = match_members(config, &cluster).await?;
    ensure!(
        cluster.is_quorate,
        "incompatible with current running cluster: it answers as etcd. Members of etcd and of Quorate share no log. Remove \
         this member, migrate the others in place (docs/migration.md), and then add it again"
    );
    ensure!(
        cluster.level <= FeatureLevel::NEWEST,
        "incompatible with current running cluster: {}; this member runs {}",
        cluster.level.requirement(),
        quorate_net::version::QUORATE
    );
    ensure_never_started(&cluster, own_id)?;
    ensure!(is_compatible(&urls, dialer).await, "incompatible with current running cluster");
    let learners = cluster.members.iter().filter(|member| is_plain_learner(member)).count();
    ensure!(learners <= config.max_learners, "membership: too many learner members in cluster");
    Ok((cluster, own_id))
}

/// Checks that a new member may bootstrap its cluster. It must not if the other members already run a cluster with other
/// addresses, or one in which this member has taken part and then lost its data. The error names the settings that differ.
///
/// A cluster at the same addresses with another token is being replaced member by member. The two clusters ignore each other,
/// and a warning is logged in case that is a mistake.
///
/// Returns `None` if this member must join instead, because a running cluster has added it as a learner.
pub(crate) async fn check_new(
    config: &ClusterSettings,
    dialer: &TlsDialer,
    own_id: u64,
    own_cluster_id: u64,
) -> anyhow::Result<Option<InitialData>> {
    let urls = remote_urls(config);
    let (cluster, takeover) =
        tokio::join!(query_members(&urls, dialer, CHECK_TIMEOUT, false), ensure_no_takeover(config, &urls, dialer));
    let Some(cluster) = cluster else {
        return takeover.map(|()| Some(InitialData::Empty));
    };

    let is_own = cluster.id == own_cluster_id;
    let own_urls = config.initial_cluster.get(&config.name).into_iter().flatten().collect::<BTreeSet<_>>();
    // An initial member of this member's own cluster also has no client URLs yet, but was not added.
    let is_added_for_us = |member: &&Member| {
        member.client_urls.is_empty()
            && own_urls == member.peer_urls.iter().collect()
            && !(is_own && member.id == own_id)
    };
    if let Some(added) = cluster.members.iter().find(is_added_for_us) {
        // A voter may have voted and lost its data without the running members knowing it. Only an operator can rule that out.
        ensure!(
            added.is_learner,
            "the cluster {:x} waits for this member: it was added there as {:x} and has not started yet, but \
             --initial-cluster-state=new is for a cluster that does not run. Start it with --initial-cluster-state=existing",
            cluster.id,
            added.id
        );
        tracing::warn!(
            "cluster-id" = format!("{:x}", cluster.id),
            "a running cluster waits for this member, so it starts as with --initial-cluster-state=existing"
        );
        return Ok(None);
    }

    if !is_own {
        let differing = differing_settings(config, &cluster, own_cluster_id);
        let is_known = cluster.members.iter().any(|member| member.id == own_id);
        if is_known || known_urls(&cluster) != configured_urls(config) {
            bail!(differing);
        }
        tracing::warn!(
            reason = differing.as_str(),
            "another cluster runs at these addresses; this member makes a new one"
        );
        return Ok(Some(InitialData::Empty));
    }

    // The cluster no longer knows whether a removed member has voted. A peer that missed the removal would count its vote again.
    ensure!(
        cluster.members.iter().any(|member| member.id == own_id),
        "the member has been permanently removed from the cluster: the cluster {own_cluster_id:x} runs without {own_id:x}. \
         Disable its service, or add it again with `member add` and start it with what that printed"
    );
    ensure_never_started(&cluster, own_id)?;
    Ok(Some(if cluster.has_initial_data { InitialData::FromSnapshot } else { InitialData::Empty }))
}

/// Refuses a bootstrap while another member waits with the data of an etcd cluster that lists this one. The empty members would
/// serve under that cluster's id.
async fn ensure_no_takeover(config: &ClusterSettings, urls: &[String], dialer: &TlsDialer) -> anyhow::Result<()> {
    let poll =
        |url| post::<TakeoverReport>(std::slice::from_ref(url), TAKEOVER_PATH, Vec::new(), dialer, CHECK_TIMEOUT);
    let is_own = |member: &Member| member.peer_urls.iter().any(|url| config.initial_advertise_peer_urls.contains(url));
    for (url, report) in urls.iter().zip(join_all(urls.iter().map(poll)).await) {
        let Ok(report) = report else { continue };
        ensure!(
            matches!(report.state, Some(State::Running(_))) || !report.members.iter().any(is_own),
            "this member has already been bootstrapped: the member at {url} has the data of its etcd cluster, but its own data \
             directory is empty. Check --data-dir and its mount. If the data is lost, let the other members take over, and \
             then replace this one (`quorate ctl member replace`)"
        );
    }
    Ok(())
}

/// Refuses a member that took part before and has no data now. Only one other member may hold an entry that this one acknowledged, so
/// its vote could elect a leader without that entry, or a second leader in a term in which it voted. A member has taken part when it
/// published its client URLs, or when it has connected to another member.
fn ensure_never_started(cluster: &Cluster, own_id: u64) -> anyhow::Result<()> {
    let has_served = cluster.members.iter().any(|member| member.id == own_id && !member.client_urls.is_empty());
    ensure!(
        !has_served && !cluster.contacted.contains(&own_id),
        "member {own_id:x} has already been bootstrapped: the cluster runs and knows it, but its data directory is empty. \
         Remove the member from the cluster, add it again (`quorate ctl member replace` does both), and start it with \
         --initial-cluster-state=existing. Members that all run with --initial-cluster-state=auto do this by themselves"
    );
    Ok(())
}

/// Explains which settings give this member another cluster id than the running cluster has.
fn differing_settings(config: &ClusterSettings, cluster: &Cluster, own_cluster_id: u64) -> String {
    let (known, configured) = (known_urls(cluster), configured_urls(config));
    let list = |urls: &BTreeSet<&str>| urls.iter().copied().collect::<Vec<_>>().join(",");
    let reason = if known == configured {
        format!(
            "the peer URLs are the same, so --initial-cluster-token ({:?}) is another one than that with which the cluster \
             was made, or its members have changed since",
            config.initial_cluster_token
        )
    } else {
        let (missing, foreign) = (&known - &configured, &configured - &known);
        let describe = |what: &str, urls: &BTreeSet<&str>| (!urls.is_empty()).then(|| format!("{what} {}", list(urls)));
        let differences = [describe("it lacks", &missing), describe("the cluster does not have", &foreign)];
        format!(
            "--initial-cluster has other peer URLs: {}",
            differences.into_iter().flatten().collect::<Vec<_>>().join("; ")
        )
    };
    format!(
        "cluster ID mismatch: the members that --initial-cluster names run the cluster {:x}, and these settings make the \
         cluster {own_cluster_id:x}: {reason}. To join the running cluster, add this member with `member add` and start it \
         with --initial-cluster-state=existing and what that printed",
        cluster.id
    )
}

/// Returns the peer URLs of the cluster's members.
fn known_urls(cluster: &Cluster) -> BTreeSet<&str> {
    cluster.members.iter().flat_map(|member| &member.peer_urls).map(String::as_str).collect()
}

/// Returns the peer URLs in `--initial-cluster`.
fn configured_urls(config: &ClusterSettings) -> BTreeSet<&str> {
    config.initial_cluster.values().flatten().map(String::as_str).collect()
}

/// Returns the sorted peer URLs of the other members.
fn remote_urls(config: &ClusterSettings) -> Vec<String> {
    let others = config.initial_cluster.iter().filter(|(name, _)| **name != config.name);
    let urls: BTreeSet<String> = others.flat_map(|(_, urls)| urls.iter().cloned()).collect();
    urls.into_iter().collect()
}

/// Queries the members one after another. The first response names the cluster, and later ones have a shorter timeout.
async fn query_members(urls: &[String], dialer: &TlsDialer, timeout: Duration, is_logged: bool) -> Option<Cluster> {
    let mut first: Option<Cluster> = None;
    for url in urls {
        let Ok(address) = parse_url(url) else { continue };
        let timeout = if first.is_some() { CHECK_TIMEOUT } else { timeout };
        let failure = match fetch(&address, "/members", dialer, timeout).await {
            Ok(fetched) => match (parse_members(&fetched), &mut first) {
                (Some(cluster), Some(first)) => {
                    first.merge(cluster);
                    continue;
                }
                (Some(cluster), None) if !cluster.members.is_empty() => {
                    first = Some(cluster);
                    continue;
                }
                _ => "failed to unmarshal cluster response".to_owned(),
            },
            Err(error) => error.to_string(),
        };
        if is_logged {
            tracing::warn!(
                address = format!("{url}/members"),
                error = failure.as_str(),
                "failed to get cluster response"
            );
        }
    }
    first
}

fn parse_members(fetched: &Fetched) -> Option<Cluster> {
    let header = |name: &str| fetched.headers.get(name).and_then(|value| value.to_str().ok());
    let id = u64::from_str_radix(header(ETCD_CLUSTER_HEADER)?, 16).ok()?;
    let list: serde_json::Value = serde_json::from_slice(&fetched.body).ok()?;
    let members = list.as_array()?.iter().map(parse_member).collect::<Option<Vec<Member>>>()?;
    let contacted = header(SEEN_MEMBERS_HEADER).unwrap_or_default().split(',');
    let contacted = contacted.filter_map(|id| u64::from_str_radix(id, 16).ok()).collect();
    let level = FeatureLevel(header(CLUSTER_LEVEL_HEADER).and_then(|text| text.parse().ok()).unwrap_or(0));
    let fingerprint = header(FINGERPRINT_HEADER)
        .and_then(|fingerprint| u64::from_str_radix(fingerprint, 16).ok())
        .filter(|&fingerprint| fingerprint != 0);
    let has_initial_data = fingerprint.is_some_and(|fingerprint| fingerprint > EMPTY_FINGERPRINT);
    let applied_index = header(APPLIED_HEADER).and_then(|text| text.parse().ok());
    let is_quorate = header(VERSION_HEADER).is_some();
    let timeline = timeline_of(&fetched.headers);
    Some(Cluster { id, members, applied_index, timeline, fingerprint, is_quorate, level, contacted, has_initial_data })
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

/// Compares `--initial-cluster` with the cluster's members, and returns this member's id.
async fn match_members(config: &ClusterSettings, cluster: &Cluster) -> anyhow::Result<u64> {
    let listed = &config.initial_cluster;
    let describe = || {
        let known = cluster.members.iter().map(|member| {
            let name = if member.name.is_empty() { "(not started)" } else { &member.name };
            format!("{name}={}", member.peer_urls.join("|"))
        });
        let configured = listed.iter().map(|(name, urls)| format!("{name}={}", urls.join("|")));
        format!(
            "the cluster {:x} has the members {}; --initial-cluster has {}. Set --initial-cluster to what `member add` \
             printed",
            cluster.id,
            known.collect::<Vec<_>>().join(","),
            configured.collect::<Vec<_>>().join(",")
        )
    };

    // Replicas join and leave automatically, so the list need not name them.
    let members: Vec<&Member> =
        cluster.members.iter().filter(|member| !member.is_replica || listed.contains_key(&member.name)).collect();
    ensure!(members.len() == listed.len(), "error validating peerURLs: member count is unequal: {}", describe());

    let mut own_id = 0;
    for member in members {
        let mut found = None;
        for (name, urls) in listed {
            if same_urls(&member.peer_urls, urls).await {
                found = Some(name);
                break;
            }
        }
        match found {
            Some(name) if *name == config.name => own_id = member.id,
            Some(_) => {}
            None => bail!(
                "error validating peerURLs: PeerURLs: no match found for existing member ({:x}, [{}]): {}",
                member.id,
                member.peer_urls.join(" "),
                describe()
            ),
        }
    }
    ensure!(own_id != 0, "error validating peerURLs: none of the cluster's members is this one: {}", describe());
    Ok(own_id)
}

/// Returns whether two lists of URLs are equal or resolve to the same addresses.
async fn same_urls(one: &[String], other: &[String]) -> bool {
    let sorted = |urls: &[String]| urls.iter().cloned().collect::<BTreeSet<String>>();
    if sorted(one) == sorted(other) {
        return true;
    }
    match (resolve(one).await, resolve(other).await) {
        (Some(one), Some(other)) => one == other,
        _ => false,
    }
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

/// Returns whether at least one member reports a cluster version that this release can join, and none reports any other.
async fn is_compatible(urls: &[String], dialer: &TlsDialer) -> bool {
    let mut is_compatible = false;
    for url in urls {
        let Ok(address) = parse_url(url) else { continue };
        let Ok(fetched) = fetch(&address, "/version", dialer, JOIN_TIMEOUT).await else { continue };
        let Ok(versions) = serde_json::from_slice::<serde_json::Value>(&fetched.body) else { continue };
        let Some(text) = versions.get("etcdcluster").and_then(|text| text.as_str()) else { continue };
        let Some(version) = MinorVersion::parse(text) else { continue };
        if version < CLUSTER_VERSION_MIN || Some(version) > MinorVersion::parse(quorate_net::version::reported()) {
            let side = if version < CLUSTER_VERSION_MIN { "low" } else { "high" };
            tracing::warn!(
                "remote-peer-url" = url.as_str(),
                "remote-member-cluster-version" = text,
                "cluster version of remote member is not compatible; too {side}"
            );
            return false;
        }
        is_compatible = true;
    }
    is_compatible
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
        assert!(cluster.members[1].is_learner && cluster.members[1].name.is_empty() && !cluster.is_quorate);
        for garbage in ["", "{}", "[1]", r#"[{"id":-1}]"#, r#"[{"id":1,"peerURLs":[3]}]"#] {
            assert_eq!(parse_members(&fetched(garbage)), None, "{garbage}");
        }
    }

    #[test]
    fn only_a_list_of_the_same_cluster_that_is_known_to_be_newer_replaces_the_first() {
        let answer = |id, member: u64, applied_index| Cluster {
            id,
            applied_index,
            contacted: BTreeSet::from([member]),
            ..parse_members(&fetched(&format!(r#"[{{"id":{member}}}]"#))).expect("a cluster")
        };

        for (first, second, cluster_id, listed, contacted) in [
            (Some(8), Some(9), 7, 2, 2),
            (Some(9), Some(8), 7, 1, 2),
            (None, Some(9), 7, 1, 2),
            (Some(8), None, 7, 1, 2),
            (Some(8), Some(9), 6, 1, 1),
        ] {
            let mut cluster = answer(7, 1, first);
            cluster.merge(answer(cluster_id, 2, second));
            assert_eq!((cluster.members[0].id, cluster.contacted.len()), (listed, contacted), "{first:?} {second:?}");
        }
    }

    #[test]
    fn a_list_from_before_a_restore_is_not_newer() {
        let answer = |(id, index), fingerprint, applied_index| Cluster {
            applied_index: Some(applied_index),
            timeline: TimelineId { id, index },
            fingerprint: Some(fingerprint),
            ..parse_members(&fetched(r#"[{"id":1}]"#)).expect("a cluster")
        };

        // The second one has no timeline id, because one of its members has not started.
        for restored in [answer((2, 5), 7, 12), answer((0, 3), 8, 12)] {
            let mut merged = restored.clone();
            merged.merge(answer((1, 5), 7, 72));
            assert_eq!(merged, restored);
        }
    }

    #[test]
    fn versions_are_compared_as_numbers() {
        assert_eq!(MinorVersion::parse("3.10.0"), Some(MinorVersion { major: 3, minor: 10 }));
        assert_eq!(MinorVersion::parse("not_decided"), None);
    }
}
