//! Parses and validates `--initial-cluster` for the offline tools.
//!
//! The errors are etcdutl's, which differ from the server's. Invariant: a member's URLs are valid and sorted, and no
//! URL occurs twice.

use crate::member_ids::{cluster_id, member_id};
use quorate_go_compat::urls;
use quorate_proto::etcdserverpb::Member;
use quorate_store::meta::admissions::{Admission, Admissions};
use std::collections::{BTreeMap, BTreeSet};

/// The members of a new cluster, and the one whose directory is being built.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewCluster {
    /// All members, sorted by id.
    pub members: Vec<Member>,
    /// Id of the member whose directory is being built. It must be among `members`.
    pub member_id: u64,
    /// Id of the new cluster.
    pub cluster_id: u64,
    /// Whether the learners that are no replicas get a vote when they have caught up.
    pub promotes_learners: bool,
}

/// Why the flags describe no cluster. The messages are etcdutl's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InitialClusterError {
    /// A URL is invalid. The text is the URL parser's.
    #[error("{0}")]
    InvalidUrl(String),
    /// `--initial-cluster` does not list this member.
    #[error("couldn't find local name {name:?} in the initial cluster configuration")]
    NameNotListed { name: String },
    /// `--initial-cluster` lists URLs for this member that it does not advertise.
    #[error(
        "--initial-cluster has {} but missing from --initial-advertise-peer-urls={} ({})",
        named_urls(name, missing),
        advertised.join(","),
        difference(advertised, listed)
    )]
    NotAdvertised { name: String, missing: Vec<String>, advertised: Vec<String>, listed: Vec<String> },
    /// This member advertises URLs that `--initial-cluster` does not list for it.
    #[error(
        "--initial-advertise-peer-urls has {} but missing from --initial-cluster={}",
        missing.join(","),
        named_urls(name, advertised)
    )]
    NotListed { name: String, missing: Vec<String>, advertised: Vec<String> },
    /// A URL occurs twice in `cluster`, which is the sorted value of the flag.
    #[error("initial cluster {cluster} has duplicate url")]
    DuplicateUrl { cluster: String },
}

fn named_urls(name: &str, urls: &[String]) -> String {
    urls.iter().map(|url| format!("{name}={url}")).collect::<Vec<_>>().join(",")
}

/// URLs of one member, checked and sorted.
fn checked(urls: &[&str]) -> Result<Vec<String>, InitialClusterError> {
    let mut sorted = Vec::with_capacity(urls.len());
    for url in urls.iter().map(|url| url.trim()) {
        urls::parse(url).map_err(InitialClusterError::InvalidUrl)?;
        sorted.push(url.to_owned());
    }
    sorted.sort();
    Ok(sorted)
}

/// How two sorted lists of URLs differ.
fn difference(left: &[String], right: &[String]) -> String {
    let quoted = |urls: &[String]| urls.iter().map(|url| format!("{url:?}")).collect::<Vec<_>>().join(" ");
    if left.len() != right.len() {
        return format!("len([{}]) != len([{}])", quoted(left), quoted(right));
    }
    let differing = std::iter::zip(left, right).find(|(left, right)| left != right);
    differing.map_or_else(String::new, |(left, right)| format!("resolved urls: {left:?} != {right:?}"))
}

fn pairs(cluster: &BTreeMap<&str, Vec<String>>) -> String {
    let mut pairs: Vec<String> =
        cluster.iter().flat_map(|(name, urls)| urls.iter().map(move |url| format!("{name}={url}"))).collect();
    pairs.sort();
    pairs.join(",")
}

impl NewCluster {
    /// Returns the members to record. A learner that a recovery has invited is left out if its name was removed. The other
    /// invited learners have no name until they have run.
    pub(crate) fn admitted(&self, admissions: &Admissions) -> Vec<Member> {
        let admit = |member: &Member| match self.promotes_learners && member.is_learner {
            false => Some(member.clone()),
            true if admissions.of(&member.name) == Admission::Removed => None,
            true => Some(Member { name: String::new(), ..member.clone() }),
        };
        self.members.iter().filter_map(admit).collect()
    }

    /// Parses a list such as `a=http://x:1,a=http://x:2,b=http://y:1`. `name` and `advertised` are this member's name
    /// and peer URLs.
    pub fn parse(cluster: &str, token: &str, name: &str, advertised: &str) -> Result<Self, InitialClusterError> {
        let advertised = checked(&advertised.split(',').collect::<Vec<_>>())?;
        let mut listed: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for pair in cluster.split(',').filter(|pair| !pair.is_empty()) {
            let (name, url) = pair.split_once('=').unwrap_or((pair, ""));
            listed.entry(name).or_default().push(url);
        }
        let mut named: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        for (name, urls) in listed {
            named.insert(name, checked(&urls)?);
        }
        let Some(own) = named.get(name) else {
            return Err(InitialClusterError::NameNotListed { name: name.to_owned() });
        };
        let without = |urls: &[String], known: &[String]| -> Vec<String> {
            urls.iter().filter(|url| !known.contains(url)).cloned().collect()
        };
        let is_same = urls::are_equal(own, &advertised);
        let missing = without(own, &advertised);
        if !missing.is_empty() && !is_same {
            return Err(InitialClusterError::NotAdvertised {
                name: name.to_owned(),
                missing,
                advertised,
                listed: own.clone(),
            });
        }
        let missing = without(&advertised, own);
        if !missing.is_empty() && !is_same {
            return Err(InitialClusterError::NotListed { name: name.to_owned(), missing, advertised });
        }
        let mut seen = BTreeSet::new();
        if !named.values().flatten().all(|url| seen.insert(url)) {
            return Err(InitialClusterError::DuplicateUrl { cluster: pairs(&named) });
        }
        let own_id = member_id(own, token);
        let mut members: Vec<Member> = named
            .into_iter()
            .map(|(name, urls)| Member {
                id: member_id(&urls, token),
                name: name.to_owned(),
                peer_urls: urls,
                ..Member::default()
            })
            .collect();
        members.sort_by_key(|member| member.id);
        let ids: Vec<u64> = members.iter().map(|member| member.id).collect();
        Ok(Self { members, member_id: own_id, cluster_id: cluster_id(&ids), promotes_learners: true })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_etcds() {
        let cluster =
            NewCluster::parse("default=http://localhost:2380", "etcd-cluster", "default", "http://localhost:2380");
        let cluster = cluster.expect("valid");
        assert_eq!((cluster.member_id, cluster.cluster_id), (0x8e9e_05c5_2164_694d, 0xcdf8_1819_4e3a_8c32));
    }

    #[test]
    fn refusals_are_etcdutls() {
        let refusal = |cluster: &str, name: &str, advertised: &str| {
            NewCluster::parse(cluster, "t", name, advertised).expect_err("refused").to_string()
        };
        assert_eq!(
            refusal("a=http://x:1", "b", "http://x:1"),
            "couldn't find local name \"b\" in the initial cluster configuration"
        );
        assert_eq!(
            refusal("a=http://x:1", "a", "http://x:2"),
            "--initial-cluster has a=http://x:1 but missing from --initial-advertise-peer-urls=http://x:2 (resolved urls: \
             \"http://x:2\" != \"http://x:1\")"
        );
        assert_eq!(
            refusal("a=http://x:1", "a", "http://x:1,http://x:2"),
            "--initial-advertise-peer-urls has http://x:2 but missing from --initial-cluster=a=http://x:1,a=http://x:2"
        );
        assert_eq!(
            refusal("a=http://x:1,b=http://x:1", "a", "http://x:1"),
            "initial cluster a=http://x:1,b=http://x:1 has duplicate url"
        );
        assert_eq!(refusal("a=x", "a", "http://x:1"), "URL scheme must be http, https, unix, or unixs: x");
    }
}
