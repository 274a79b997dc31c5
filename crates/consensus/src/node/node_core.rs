//! The state that all parts of a node work on: Raft, the waiting commands, the store's progress, and the outgoing
//! effects. It knows none of the parts.

use crate::api::{Effect, NodeConfig, Refusal};
use crate::proposals::Proposals;
use crate::raft_adapter::RaftAdapter;
use prost::Message as _;
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::peer_message::Kind;
use quorate_proto::quoratepb::{Command, CommandBatch, ForwardRejected, PeerMessage};

/// The state that the parts of a node share. The node lends it to one part at a time.
pub(super) struct NodeCore {
    pub(super) config: NodeConfig,
    pub(super) raft: RaftAdapter,
    pub(super) proposals: Proposals,
    pub(super) effects: Vec<Effect>,
    pub(super) ticks: u64,
    pub(super) role: Role,
    /// Index of the last entry that the store has applied.
    pub(super) applied: u64,
    /// Whether the store cannot be trusted. A corrupt store must not be sent to other members. Only `Integrity` sets this.
    pub(super) is_store_quarantined: bool,
}

/// Raft's role, leader and term, as the node last observed them. `Node::observe_role` reacts to changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Role {
    pub(super) leads: bool,
    pub(super) leader: u64,
    pub(super) term: u64,
}

impl NodeCore {
    /// Returns the election timeout in ms.
    pub(super) fn election_ms(&self) -> u64 {
        self.config.tick_ms.saturating_mul(self.config.election_ticks as u64)
    }

    /// Returns whether this member leads and has an intact store that has applied all entries of earlier terms.
    pub(super) fn is_store_current(&self) -> bool {
        self.role.leads && self.raft.applied_in_term() && !self.is_store_quarantined
    }

    /// Returns the error for a read or a lease request that timed out. If a leader is known, the error is
    /// `LeaderChanged`, which stands both for a change of leader and for a leader that did not answer.
    pub(super) fn timeout_reason(&self) -> Refusal {
        if self.raft.leader() == 0 { Refusal::NoLeader } else { Refusal::LeaderChanged }
    }

    pub(super) fn send_kind(&mut self, to: u64, kind: Kind) {
        self.effects.push(Effect::Send { to, message: PeerMessage { kind: Some(kind) } });
    }

    pub(super) fn refuse(&mut self, ids: Vec<u64>, reason: Refusal) {
        if !ids.is_empty() {
            self.effects.push(Effect::Refused { ids, reason });
        }
    }

    pub(super) fn reject(&mut self, rejections: Vec<(u64, ForwardRejected)>) {
        for (to, rejected) in rejections {
            self.send_kind(to, Kind::ForwardRejected(rejected));
        }
    }

    /// Appends an entry with commands that the leader issues itself, such as lease expiries. The entry bypasses the
    /// queue of waiting commands. Returns `false` if this member does not lead or is transferring leadership.
    pub(super) fn propose_own(&mut self, operations: impl IntoIterator<Item = Operation>) -> bool {
        let command = |operation| Command { id: 0, operation: Some(operation), ..Command::default() };
        let batch = CommandBatch { commands: operations.into_iter().map(command).collect() };
        self.raft.propose(batch.encode_to_vec().into())
    }

    /// Returns the other members in the order in which to ask them for a repair: the leader first, then by id.
    pub(super) fn others_leader_first(&self) -> Vec<u64> {
        let leader = self.raft.leader();
        let others = self.raft.members().iter().map(|member| member.id);
        let mut others: Vec<u64> = others.filter(|&member| member != self.config.id).collect();
        others.sort_unstable_by_key(|&member| (member != leader, member));
        others
    }
}
