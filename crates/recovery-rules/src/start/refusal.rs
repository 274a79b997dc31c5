//! The reasons for which a starting member exits. If etcd has the same one, the text begins with etcd's, for which scripts search.

use super::ForceRefusal;
use quorate_store::meta::downgrade::MinorVersion;
use quorate_store::meta::feature_level::FeatureLevel;
use thiserror::Error;

/// Why a member does not start.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum StartRefusal {
    #[error(
        "--force-new-cluster is refused: {0}. The data is unchanged. Remove the flag to stay in the cluster. To force a new one \
         all the same, stop the other members, delete the file member/forced in the data directory, and start again"
    )]
    Force(ForceRefusal),
    #[error(
        "cannot fetch cluster info from peer urls: --initial-cluster names no other member, and to join a cluster this one has to \
         know one that runs"
    )]
    NoPeers,
    /// The text lists the peers and their failures.
    #[error(
        "cannot fetch cluster info from peer urls: could not retrieve cluster information from the given URLs ({0}). One of them \
         must be a running member of the cluster"
    )]
    NoCluster(String),
    #[error(
        "error validating peerURLs: {difference}: the cluster {cluster_id:x} has the members {known}; --initial-cluster has \
         {configured}. Set --initial-cluster to what `member add` printed"
    )]
    OtherMembers { difference: String, cluster_id: u64, known: String, configured: String },
    #[error(
        "incompatible with current running cluster: it answers as etcd. Members of etcd and of Quorate share no log. Remove this \
         member, migrate the others in place (docs/migration.md), and then add it again"
    )]
    Etcd,
    #[error("incompatible with current running cluster: {}", .0.requirement())]
    Level(FeatureLevel),
    #[error("incompatible with current running cluster: it has the version {}.{}", .0.major, .0.minor)]
    Version(MinorVersion),
    #[error("incompatible with current running cluster: none of its members reports a version")]
    NoVersion,
    #[error("membership: too many learner members in cluster")]
    TooManyLearners,
    #[error(
        "member {0:x} has already been bootstrapped: the cluster runs and knows it, but its data directory is empty. Check \
         --data-dir and its mount. If the data is lost, run `quorate ctl member replace`, and start this member with \
         --initial-cluster-state=existing. If most members have lost theirs, run `quorate recover` on a survivor's machine first"
    )]
    TookPart(u64),
    #[error(
        "this member has already been bootstrapped: the member at {0} has the data of its etcd cluster, but its own data \
         directory is empty. Check --data-dir and its mount. If the data is lost, let the other members take over, and then \
         replace this one (`quorate ctl member replace`)"
    )]
    Takeover(String),
    #[error(
        "the cluster {cluster_id:x} waits for this member: it was added there as {member_id:x} and has not started yet, but \
         --initial-cluster-state=new is for a cluster that does not run. Start it with --initial-cluster-state=existing"
    )]
    AddedAsVoter { cluster_id: u64, member_id: u64 },
    #[error(
        "the member has been permanently removed from the cluster: the cluster {cluster_id:x} runs without {member_id:x}. Disable \
         its service, or add it again with `member add` and start it with what that printed"
    )]
    Removed { cluster_id: u64, member_id: u64 },
    #[error(
        "cluster ID mismatch: the members that --initial-cluster names run the cluster {running:x}, and these settings make the \
         cluster {own:x}: {reason}. To join the running cluster, add this member with `member add` and start it with \
         --initial-cluster-state=existing and what that printed"
    )]
    OtherCluster { running: u64, own: u64, reason: String },
}
