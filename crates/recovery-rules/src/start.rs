//! Decides how a member starts, in every `--initial-cluster-state`. The server gathers the [`Facts`], and carries out the [`plan`].
//!
//! Two starts can lose acknowledged writes. A member without data may take an id under which votes were given, or form an empty
//! cluster beside the real one. A member with data may drop the others with `--force-new-cluster`. Both therefore ask the other
//! members first, and a peer that has not answered is never taken for an empty one.
//!
//! | the member has | module | it goes on when |
//! |---|---|---|
//! | no data, and `auto` | `auto` | all peers report that they have no data, or a leader has added it |
//! | no data, and `new` or `existing` | `manual` | no peer that listens, and no backup, contradicts the flag; a bootstrap also needs a quorum that listens |
//! | data, and `--force-new-cluster` | `force` | each peer has answered or failed |

mod auto;
mod cluster;
mod facts;
mod force;
mod manual;
mod refusal;

pub use cluster::{Cluster, Presence};
pub use facts::Facts;
pub use force::{ForceRecord, ForceRefusal, HeldData};
pub use refusal::StartRefusal;

use quorate_proto::etcdserverpb::Member;
use quorate_store::meta::downgrade::MinorVersion;
use quorate_store::meta::members::Membership;

/// For so long after its bootstrap, a single node gives way to an older cluster that knows it, s.
const YOUNG_S: u64 = 24 * 3_600;

/// `--initial-cluster-state`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum InitialClusterState {
    /// The members of `--initial-cluster` bootstrap the cluster together.
    #[default]
    New,
    /// This member was added to a running cluster.
    Existing,
    /// The other members decide.
    Auto,
}

/// The part of a member's configuration that decides how it starts.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    /// The member's name, peer URLs and role. For a member with data, the URLs are all that the operator has given, or none.
    pub own: Member,
    pub state: InitialClusterState,
    pub force_new_cluster: bool,
    /// The members of `--initial-cluster`, with the ids that a bootstrap gives them. A name is empty if it is not known.
    pub initial_members: Vec<Member>,
    /// The id that a bootstrap gives the cluster.
    pub cluster_id: u64,
    /// `--max-learners`.
    pub learners_max: usize,
    /// The version of etcd that this release reports.
    pub version: Option<MinorVersion>,
}

/// The contents of the data directory.
#[derive(Clone, Debug)]
pub enum LocalData {
    Empty,
    /// `quorate recover` has set the data aside, so that the member joins the recovered cluster.
    SetAside,
    Held(HeldData),
}

/// The data with which an initial member starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InitialData {
    /// An empty store, like that of the other initial members.
    Empty,
    /// A snapshot from a member that was restored or imported. This member must not lead before it has the snapshot, since that
    /// would discard the data.
    FromSnapshot,
}

/// What a starting member does.
#[derive(Debug, PartialEq)]
pub enum Plan {
    /// The facts allow no start yet. [`wait_reason`] says why.
    Wait,
    /// It exits, and leaves its data directory as it was.
    Refuse(StartRefusal),
    /// It starts as one of the initial members of a new cluster.
    Bootstrap {
        data: InitialData,
        /// The id of a cluster with another token that still runs at the same addresses.
        beside: Option<u64>,
        /// Whether the default retention of new data may apply. A member that is late follows its cluster.
        has_new_data: bool,
    },
    /// It starts as a member that a running cluster has added.
    Join { cluster_id: u64, member_id: u64, members: Vec<Member>, has_new_data: bool },
    /// It goes on with its data and its peers.
    Resume,
    /// It does the same, although `--force-new-cluster` is left in its configuration.
    ResumeUnforced,
    /// It removes all other members.
    ForceNewCluster,
}

/// Decides how a member starts. The caller asks again whenever a fact has changed, until the plan is not to wait.
pub fn plan(facts: &Facts) -> Plan {
    match &facts.local {
        LocalData::Held(_) if !facts.settings.force_new_cluster => Plan::Resume,
        LocalData::Held(held) => force::plan(facts, held),
        LocalData::Empty | LocalData::SetAside if facts.joins_by_itself() => auto::plan(facts),
        LocalData::Empty | LocalData::SetAside => manual::plan(facts),
    }
}

/// Returns whether a member must stop serving when an unknown member of another timeline calls it by its cluster id and its member id.
/// `bootstrapped_s` is the time since this process bootstrapped an empty cluster, if it has.
///
/// The first member of a cluster that has grown finds nobody to ask if it loses its data while the others are down. A cluster that has
/// run for longer is left alone, because the caller may then belong to a copy of it.
pub fn has_bootstrapped_again(bootstrapped_s: Option<u64>, members: &Membership) -> bool {
    bootstrapped_s.is_some_and(|seconds| seconds < YOUNG_S)
        && members.iter().count() == 1
        && members.removed().is_empty()
}

/// Returns whether nothing but a quorum of the initial members is missing for a bootstrap.
pub fn awaits_quorum(facts: &Facts) -> bool {
    !facts.joins_by_itself() && manual::awaits_quorum(facts)
}

/// Says why a member without data waits, for the log and `/readyz`.
pub fn wait_reason(facts: &Facts) -> String {
    if facts.joins_by_itself() { auto::wait_reason(facts) } else { manual::wait_reason(facts) }
}

#[cfg(test)]
mod tests;
