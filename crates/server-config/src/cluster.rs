//! The settings with which a member bootstraps or joins its cluster, and the rules that they must meet.

use super::discovery::DiscoveryMethod;
use quorate_datadir::member_ids::{cluster_id, member_id};
use quorate_go_compat::urls;
use quorate_proto::etcdserverpb::Member;
pub use quorate_recovery_rules::start::InitialClusterState;
use std::collections::BTreeMap;

/// This member's identity, and how it bootstraps or joins its cluster.
#[derive(Clone, Debug)]
pub struct ClusterSettings {
    /// `--name`.
    pub name: String,
    /// `--initial-advertise-peer-urls`, or its default.
    pub initial_advertise_peer_urls: Vec<String>,
    /// The same URLs if the operator set the flag, and otherwise none. They are right at every start, while the member table
    /// may still have the address from which the member was moved.
    pub explicit_peer_urls: Vec<String>,
    /// The names and sorted peer URLs of the initial members.
    pub initial_cluster: BTreeMap<String, Vec<String>>,
    /// `--quorate-initial-replicas`: the names and peer URLs of the replicas, which may have data when no initial member has
    /// any.
    pub initial_replicas: BTreeMap<String, Vec<String>>,
    /// How a member without data finds the initial members.
    pub discovery: DiscoveryMethod,
    /// Whether the cluster is new.
    pub initial_cluster_state: InitialClusterState,
    /// `--initial-cluster-token`.
    pub initial_cluster_token: String,
    /// `--quorate-replica`. It counts only when the member joins.
    pub is_replica: bool,
    /// `--quorate-lost-members`. It counts only in a takeover from etcd.
    pub lost_members: Vec<String>,
    /// `--strict-reconfig-check`.
    pub strict_reconfig_check: bool,
    /// `--max-learners`.
    pub max_learners: usize,
    /// `--force-new-cluster`.
    pub force_new_cluster: bool,
}

impl ClusterSettings {
    /// Returns the members that the settings name, and the id of their cluster.
    pub fn initial_members(&self) -> (Vec<Member>, u64) {
        let member = |(name, urls): (&String, &Vec<String>)| Member {
            id: member_id(urls, &self.initial_cluster_token),
            name: name.clone(),
            peer_urls: urls.clone(),
            ..Member::default()
        };
        let members: Vec<Member> = self.initial_cluster.iter().map(member).collect();
        let cluster_id = cluster_id(&members.iter().map(|member| member.id).collect::<Vec<_>>());
        (members, cluster_id)
    }

    /// Returns the initial members in the format of `--initial-cluster`.
    pub fn initial_cluster_text(&self) -> String {
        self.initial_cluster.iter().map(|(name, urls)| member_text(name, urls)).collect::<Vec<_>>().join(",")
    }

    /// Checks the settings of a member without data, as its `--initial-cluster-state` needs them.
    pub fn verify_first_start(&self) -> Result<(), String> {
        // A member that `--initial-cluster` does not name can only join, so it needs no entry there.
        let is_newcomer =
            self.is_replica || !self.initial_cluster.is_empty() && !self.initial_cluster.contains_key(&self.name);
        match self.initial_cluster_state {
            InitialClusterState::Auto if is_newcomer => Ok(()),
            InitialClusterState::Auto | InitialClusterState::New => self.verify_bootstrap(),
            InitialClusterState::Existing => self.verify_join(),
        }
    }

    /// Checks the settings of a member without data that bootstraps a cluster. Errors have etcd's texts.
    pub fn verify_bootstrap(&self) -> Result<(), String> {
        if self.initial_cluster.is_empty() {
            return Err("initial cluster unset and no discovery URL found".to_owned());
        }
        let own = self.own_initial_urls()?;
        let advertised = &self.initial_advertise_peer_urls;
        if urls::are_equal(own, advertised) {
            return self.verify_distinct_urls();
        }
        let missing: Vec<&String> = own.iter().filter(|url| !advertised.contains(url)).collect();
        if !missing.is_empty() {
            return Err(format!(
                "--initial-cluster has {} but missing from --initial-advertise-peer-urls={}",
                member_text(&self.name, missing),
                advertised.join(",")
            ));
        }
        let missing: Vec<&String> = advertised.iter().filter(|url| !own.contains(url)).collect();
        if !missing.is_empty() {
            return Err(format!(
                "--initial-advertise-peer-urls has {} but missing from --initial-cluster={}",
                missing.iter().map(|url| url.as_str()).collect::<Vec<_>>().join(","),
                member_text(&self.name, own)
            ));
        }
        self.verify_distinct_urls()
    }

    /// Checks the settings of a replica without data. It can only join, so it must know of another member.
    pub fn verify_replica(&self) -> Result<(), &'static str> {
        let has_no_peers = self.initial_cluster.keys().all(|name| *name == self.name);
        match self.discovery {
            _ if self.initial_cluster_state != InitialClusterState::Auto => {
                Err("--quorate-replica needs --initial-cluster-state=auto")
            }
            DiscoveryMethod::Service(_) | DiscoveryMethod::Registry(_) => Err(
                "--quorate-replica needs --initial-cluster or --discovery-srv: a discovery service would count it as a voter",
            ),
            DiscoveryMethod::Static if has_no_peers => {
                Err("--quorate-replica needs the voters of a cluster in --initial-cluster")
            }
            DiscoveryMethod::Static | DiscoveryMethod::Dns { .. } => Ok(()),
        }
    }

    /// Checks the settings of a member without data that joins a running cluster. Errors have etcd's texts.
    pub fn verify_join(&self) -> Result<(), String> {
        self.own_initial_urls()?;
        self.verify_distinct_urls()
    }

    fn own_initial_urls(&self) -> Result<&Vec<String>, String> {
        let own = self.initial_cluster.get(&self.name);
        own.ok_or_else(|| format!("couldn't find local name {:?} in the initial cluster configuration", self.name))
    }

    fn verify_distinct_urls(&self) -> Result<(), String> {
        let mut seen = std::collections::BTreeSet::new();
        if !self.initial_cluster.values().flatten().all(|url| seen.insert(url)) {
            return Err(format!("initial cluster {} has duplicate url", self.initial_cluster_text()));
        }
        Ok(())
    }
}

/// Parses `a=http://x:1,a=http://x:2,b=http://y:1` into names with sorted URLs.
pub fn parse_cluster(text: &str) -> Result<BTreeMap<String, Vec<String>>, String> {
    let mut members: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for pair in text.split(',').filter(|pair| !pair.is_empty()) {
        let (name, url) = pair.split_once('=').unwrap_or((pair, ""));
        let (name, url) = (name.trim(), url.trim());
        if name.is_empty() || url.is_empty() {
            return Err(format!("error setting up initial cluster: empty URL given for {name:?}"));
        }
        urls::parse(url).map_err(|reason| format!("error setting up initial cluster: {reason}"))?;
        members.entry(name.to_owned()).or_default().push(url.to_owned());
    }
    for urls in members.values_mut() {
        urls.sort();
    }
    Ok(members)
}

/// One member as [`parse_cluster`] reads it: `a=http://x:1,a=http://x:2`.
pub fn member_text<'a>(name: &str, urls: impl IntoIterator<Item = &'a String>) -> String {
    urls.into_iter().map(|url| format!("{name}={url}")).collect::<Vec<_>>().join(",")
}
