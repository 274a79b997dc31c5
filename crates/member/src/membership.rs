//! Logs changes of the membership, and makes the process exit when its member has been removed. It also holds the
//! member's fencing decision.
//!
//! The store owns the member table, and the module `peer` owns the connections.

use quorate_proto::etcdserverpb::Member;
use quorate_recovery_rules::fencing::FencingDecision;
use std::collections::BTreeSet;
use tokio::sync::watch;

/// etcd's error text for a member that was removed.
pub(crate) const REMOVED: &str = "the member has been permanently removed from the cluster";

/// The error text for a second process that connects as the same member.
pub(crate) const DUPLICATE_PROCESS: &str = "another process runs as this member";

/// The error text for a member whose cluster has been replaced by a recovery.
pub(crate) const SUPERSEDED: &str = "history mismatch: `quorate recover` has replaced the cluster of this member";

/// Like [`SUPERSEDED`], if no member of the replaced cluster took part in the recovery.
pub(crate) const SUPERSEDED_UNCONFIRMED: &str =
    "history mismatch: this address serves a cluster that was recovered from this member's backup";

/// The notice that this member was removed, or that its whole cluster was replaced.
#[derive(Default)]
pub struct Removal {
    /// The peers that have reported this member's removal. Each has durably applied the removal.
    confirmed_by: watch::Sender<BTreeSet<u64>>,
    /// The strongest fencing decision on this member's timeline so far.
    fencing_decision: watch::Sender<FencingDecision>,
}

impl Removal {
    /// Records a peer's report that this member was removed.
    pub fn confirm(&self, peer: u64) {
        self.confirmed_by.send_if_modified(|peers| peers.insert(peer));
    }

    /// Returns when any peer has reported this member's removal.
    pub async fn confirmed(&self) {
        // The sender lives as long as `self`.
        let _ = self.confirmed_by.subscribe().wait_for(|peers| !peers.is_empty()).await;
    }

    /// Records a fencing decision on this member's timeline, unless there is a stronger one.
    pub fn record_fencing_decision(&self, decision: FencingDecision) {
        self.fencing_decision.send_if_modified(|known| std::mem::replace(known, decision.max(*known)) < decision);
    }

    /// Returns the strongest fencing decision so far.
    pub fn fencing_decision(&self) -> FencingDecision {
        *self.fencing_decision.borrow()
    }

    /// Returns when a fencing decision forbids this member to serve.
    pub async fn superseded(&self) {
        let _ = self.fencing_decision.subscribe().wait_for(|decision| *decision >= FencingDecision::Wait).await;
    }

    /// Returns when a quorum of these voters has reported the removal. They can then elect a leader without this member's vote.
    pub async fn confirmed_by_quorum(&self, voters: &[u64]) {
        let is_quorum =
            |peers: &BTreeSet<u64>| 2 * voters.iter().filter(|id| peers.contains(id)).count() > voters.len();
        let _ = self.confirmed_by.subscribe().wait_for(is_quorum).await;
    }
}

/// Logs etcd's messages for a member that exits because it was removed.
pub(crate) fn log_own_removal() {
    tracing::warn!(error = REMOVED, "server error");
    tracing::warn!(
        "data-dir used by this member must be removed before it can join again. Keep a copy until you have seen that the cluster \
         has your data"
    );
}

/// Logs the differences between two member tables.
pub(crate) fn log_changes(cluster_id: u64, own_id: u64, before: &[Member], after: &[Member]) {
    let (cluster_id, own_id) = (format!("{cluster_id:x}"), format!("{own_id:x}"));
    let find = |table: &[Member], id: u64| table.iter().find(|member| member.id == id).cloned();
    for member in after {
        let (id, urls) = (format!("{:x}", member.id), member.peer_urls.join(","));
        match find(before, member.id) {
            None => tracing::info!(
                "cluster-id" = cluster_id,
                "local-member-id" = own_id,
                "added-peer-id" = id,
                "added-peer-peer-urls" = urls,
                "added-peer-is-learner" = member.is_learner,
                "added member"
            ),
            Some(known) if known.is_learner && !member.is_learner => tracing::info!(
                "cluster-id" = cluster_id,
                "local-member-id" = own_id,
                "promoted-member-id" = id,
                "promote member"
            ),
            Some(known) if known.peer_urls != member.peer_urls => tracing::info!(
                "cluster-id" = cluster_id,
                "local-member-id" = own_id,
                "updated-remote-peer-id" = id,
                "updated-remote-peer-urls" = urls,
                "updated-remote-peer-is-learner" = member.is_learner,
                "updated member"
            ),
            Some(_) => {}
        }
    }
    for member in before.iter().filter(|member| find(after, member.id).is_none()) {
        tracing::info!(
            "cluster-id" = cluster_id,
            "local-member-id" = own_id,
            "removed-remote-peer-id" = format!("{:x}", member.id),
            "removed-remote-peer-urls" = member.peer_urls.join(","),
            "removed-remote-peer-is-learner" = member.is_learner,
            "removed member"
        );
    }
}
