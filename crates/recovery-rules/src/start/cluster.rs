//! What the public pages of a peer port show. etcd has them too, and they need no cluster token.

use quorate_proto::etcdserverpb::Member;
use quorate_store::meta::downgrade::MinorVersion;
use quorate_store::meta::feature_level::FeatureLevel;
use quorate_store::meta::members::share_url;
use quorate_store::meta::timeline::TimelineId;
use std::collections::{BTreeMap, BTreeSet};

/// What runs at a peer's URLs.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum Presence {
    /// The first request has not returned.
    #[default]
    NotAsked,
    /// Nothing listens there, or the machine cannot be reached. The text is the HTTP client's.
    Absent(String),
    /// The answer shows no cluster, like that of a member without data.
    NoCluster,
    /// A process accepts connections there, but gives no answer. It may have data.
    Silent(String),
    /// A member waits with the data of an etcd cluster that has these members.
    Takeover(Vec<Member>),
    Running(Cluster),
}

impl Presence {
    /// Returns whether the peer waits with the data of an etcd cluster that lists this member.
    pub(super) fn awaits_takeover_with(&self, own: &Member) -> bool {
        matches!(self, Self::Takeover(members) if members.iter().any(|member| share_url(member, own)))
    }
}

/// A running cluster, as its members report it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Cluster {
    pub id: u64,
    pub members: Vec<Member>,
    /// How new `members` is. etcd does not tell.
    pub applied_index: Option<u64>,
    /// A restore may keep the cluster id, but begins a new timeline with indexes of its own.
    pub timeline: TimelineId,
    /// The fingerprint of the initial data, if it is known. It tells a restored cluster apart before its timeline has an id.
    pub fingerprint: Option<u64>,
    /// Whether the initial data came from a restore or an import.
    pub has_initial_data: bool,
    pub is_etcd: bool,
    /// The feature level that all members must support.
    pub level: FeatureLevel,
    /// The versions of etcd that the members report for their cluster.
    pub versions: Vec<MinorVersion>,
    /// The members that have connected to any of the reporting members.
    pub contacted: BTreeSet<u64>,
    /// For a member's id, the name in `--initial-cluster` whose URLs are written differently, but resolve to the same addresses.
    pub aliases: BTreeMap<u64, String>,
}

impl Cluster {
    /// Adds the report of a further member. The newer member list wins, because a follower may not have applied `member add` yet.
    /// A list that has the asking member is not preferred, because a stale one could admit a removed member.
    pub(super) fn merge(&mut self, mut other: Self) {
        let is_ahead = self.applied_index.zip(other.applied_index).is_some_and(|(own, others)| own < others);
        let has_same_origin = self.fingerprint.zip(other.fingerprint).is_none_or(|(own, others)| own == others);
        if is_ahead && has_same_origin && self.timeline.may_equal(other.timeline) {
            std::mem::swap(self, &mut other);
        }
        self.contacted.extend(other.contacted);
        self.versions.extend(other.versions);
        self.has_initial_data |= other.has_initial_data;
    }

    pub(super) fn lists(&self, id: u64) -> bool {
        self.members.iter().any(|member| member.id == id)
    }

    /// Returns whether a member may have voted: it has published its client URLs, or has connected to another member.
    pub(super) fn has_taken_part(&self, id: u64) -> bool {
        self.contacted.contains(&id)
            || self.members.iter().any(|member| member.id == id && !member.client_urls.is_empty())
    }
}
