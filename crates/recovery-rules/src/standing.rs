//! Decides whether a member with data may serve. Every report of a recovery passes [`decide`], wherever it comes from.

use quorate_proto::quoratepb::Succession;

/// How sure a recovery was that the cluster which it replaced was lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Certainty {
    /// The recovery could not ask that cluster, so it may have run on a copy.
    Unconfirmed,
    /// That cluster was asked and stayed silent, or the operator named it. A peer is also certain if one of its members took part.
    Certain,
}

/// What a member has learned about its own timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Evidence {
    /// Its data directory has the file that an earlier [`Verdict::Fence`] left.
    Marker,
    /// The member at a peer's address says that the timeline was replaced.
    Peer(Certainty),
    /// A notice in the backup destination says so.
    Notice(Certainty),
    /// A recovery asks through the backup destination whether the timeline still serves.
    Claim,
}

/// The state of the member that has the evidence.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Situation {
    /// Whether this is the first answer that the process has from that peer or destination.
    pub is_starting: bool,
    /// Whether its cluster has a leader.
    pub has_leader: bool,
    /// Whether it had a leader when it saw the last claim, but could not write its answer.
    pub is_unheard: bool,
}

/// What the member does. Later verdicts are stronger, and no verdict changes the member's data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    /// It goes on.
    #[default]
    Serve,
    /// It goes on, and tells the recovery that its cluster serves.
    Refuse,
    /// It serves nobody, but neither tells its peers nor remembers that over a restart.
    Wait,
    /// It serves nobody, also after a restart, and tells its peers.
    Fence,
}

/// Decides what a member does about a report.
pub fn decide(evidence: Evidence, situation: Situation) -> Verdict {
    use Certainty::{Certain, Unconfirmed};
    use Evidence::{Claim, Marker, Notice, Peer};

    match evidence {
        // The silence on which this notice rests was only a failed write.
        Notice(Certain) if situation.is_unheard => decide(Claim, situation),
        Marker | Peer(Certain) | Notice(Certain) => Verdict::Fence,
        // A process that was running before the report appeared has not missed a disaster.
        Peer(Unconfirmed) | Notice(Unconfirmed) if situation.is_starting => Verdict::Wait,
        Notice(Unconfirmed) | Claim if situation.has_leader => Verdict::Refuse,
        Peer(Unconfirmed) | Notice(Unconfirmed) | Claim => Verdict::Serve,
    }
}

/// Returns what a member of the timeline `own` reports to a peer of the timeline `other`, if that one was replaced.
pub fn report_to_peer(own: u64, verdict: Verdict, succession: &Succession, other: u64) -> Option<Certainty> {
    // The other members of a fenced cluster may reach neither the new cluster nor the backup destination.
    if verdict == Verdict::Fence && own != 0 && own == other {
        return Some(Certainty::Certain);
    }

    let replaced = succession.timelines.iter().find(|replaced| replaced.id == other)?;
    Some(if replaced.is_witnessed { Certainty::Certain } else { Certainty::Unconfirmed })
}
