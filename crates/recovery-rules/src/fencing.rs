//! Decides whether a member with data may serve. All evidence that its timeline was replaced goes through [`decide`].

use quorate_proto::quoratepb::Succession;

/// How sure a recovery was that the cluster which it replaced was lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Certainty {
    /// The recovery could not probe that cluster, so it may have run on a copy while the original kept serving.
    Unconfirmed,
    /// That cluster was probed and did not answer, or the operator named it in `--fence`. A peer's report is also certain if a
    /// member of that cluster took part in the recovery.
    Certain,
}

/// What a member has learned about its own timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Evidence {
    /// The member's data directory has the marker file that an earlier [`FencingDecision::Fence`] left.
    Marker,
    /// The member at a peer's address says that the timeline was replaced.
    Peer(Certainty),
    /// A notice in the backup destination says that the timeline was replaced.
    Notice(Certainty),
    /// A recovery asks through the backup destination whether the timeline still serves.
    Claim,
}

/// The state of the member that has the evidence.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LocalState {
    /// Whether this is the process's first answer from that peer, or its first poll of that destination. A poll that fails counts,
    /// or a notice that a copy writes hours later would stop a cluster that has served meanwhile.
    pub is_starting: bool,
    /// Whether the member knows a leader.
    pub has_leader: bool,
    /// Whether the member had a leader when it saw the last claim, but failed to write its answer.
    pub has_failed_to_answer: bool,
}

/// What a member does about the evidence. Later variants are stronger, and none of them changes the member's data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum FencingDecision {
    /// The member keeps serving.
    #[default]
    Serve,
    /// The member keeps serving, and tells the recovery that its cluster is alive.
    RejectRecovery,
    /// The member serves no client. It does not tell its peers, and decides again after a restart.
    Wait,
    /// The member serves no client, even after a restart, and tells its peers.
    Fence,
}

/// Decides what a member does about a piece of evidence.
pub fn decide(evidence: Evidence, local_state: LocalState) -> FencingDecision {
    use Certainty::{Certain, Unconfirmed};
    use Evidence::{Claim, Marker, Notice, Peer};

    match evidence {
        // The recovery saw no answer only because this member failed to write it.
        Notice(Certain) if local_state.has_failed_to_answer => decide(Claim, local_state),
        Marker | Peer(Certain) | Notice(Certain) => FencingDecision::Fence,
        // A process that was running before the report appeared has not missed a disaster.
        Peer(Unconfirmed) | Notice(Unconfirmed) if local_state.is_starting => FencingDecision::Wait,
        Notice(Unconfirmed) | Claim if local_state.has_leader => FencingDecision::RejectRecovery,
        Peer(Unconfirmed) | Notice(Unconfirmed) | Claim => FencingDecision::Serve,
    }
}

/// Returns what a member of the timeline `own` reports to a peer of the timeline `other`, or `None` if it does not know that
/// timeline to be replaced.
pub fn report_to_peer(own: u64, decision: FencingDecision, succession: &Succession, other: u64) -> Option<Certainty> {
    // The other members of a fenced cluster may reach neither the new cluster nor the backup destination.
    if decision == FencingDecision::Fence && own != 0 && own == other {
        return Some(Certainty::Certain);
    }

    let replaced = succession.timelines.iter().find(|replaced| replaced.id == other)?;
    Some(if replaced.is_witnessed { Certainty::Certain } else { Certainty::Unconfirmed })
}
