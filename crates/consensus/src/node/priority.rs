//! Moves the leadership to the healthy voter with the highest `--quorate-leader-priority`.
//!
//! Priorities play no part in elections, so any voter can win. Followers name theirs in their replies to heartbeats, and the
//! leader starts a leader transfer. Writes pause during a transfer, so the leader first watches the voter keep up for some
//! rounds, and for twice as many after each transfer to it. A round lasts one election timeout. The voter must also reach every
//! member that the leader serves, or the transfer would cut that member off.

use super::connectivity::Connectivity;
use super::leader_transfer::LeaderTransfer;
use super::node_core::NodeCore;
use crate::api::Effect;
use crate::raft_adapter::Joint;
use bytes::Bytes;
use quorate_proto::quoratepb::LinkTest;
use std::collections::BTreeMap;

/// The rounds for which a voter must keep up before the first transfer to it.
const PROOF_ROUNDS: u64 = 5;
/// Maximum number of times that `PROOF_ROUNDS` is doubled for one voter.
const DOUBLINGS_MAX: u32 = 6;
/// The transfers to a voter are forgotten after this many rounds without one.
const MEMORY_ROUNDS: u64 = 600;
/// A leader that an operator has chosen keeps the leadership for this many rounds.
const CHOSEN_ROUNDS: u64 = 300;

/// A member's state for the transfers that priorities cause.
#[derive(Default)]
pub(super) struct Priority {
    /// For how many rounds in a row each voter of a higher priority has kept up with this leader.
    streaks: BTreeMap<u64, u64>,
    /// This member's recent transfers, by successor. They outlast its terms.
    transfers: BTreeMap<u64, Transfers>,
    /// The index of the empty entry that the successor must apply just before a transfer.
    probe: Option<u64>,
    chosen: Option<Chosen>,
    connectivity: Connectivity,
}

/// An operator's choice of this member as the leader.
#[derive(Clone, Copy)]
struct Chosen {
    term: u64,
    until_round: u64,
}

#[derive(Clone, Copy, Default)]
struct Transfers {
    count: u32,
    last_round: u64,
}

fn round_of(core: &NodeCore) -> u64 {
    core.ticks / core.config.election_ticks as u64
}

impl Priority {
    /// Forgets what this member has seen as a leader, after a change of leader or term.
    pub(super) fn handle_role_change(&mut self) {
        self.streaks.clear();
        self.probe = None;
    }

    /// Records that an operator has chosen this member to lead in `term`.
    pub(super) fn choose(&mut self, core: &NodeCore, term: u64) {
        self.chosen = Some(Chosen { term, until_round: round_of(core) + CHOSEN_ROUNDS });
    }

    /// Handles a test of the link between two members.
    pub(super) fn handle_link_test(&mut self, core: &mut NodeCore, test: LinkTest) {
        self.connectivity.handle_test(core, test);
    }

    /// Watches the voters of a higher priority, and transfers leadership when one has proven itself. Runs once per tick.
    pub(super) fn tick(&mut self, core: &mut NodeCore, leader_transfer: &mut LeaderTransfer) {
        if !core.role.leads {
            return;
        }
        let round = round_of(core);
        if core.ticks.is_multiple_of(core.config.election_ticks as u64) {
            self.end_round(core, leader_transfer);
        }

        let is_chosen = self.chosen.is_some_and(|chosen| chosen.term == core.role.term && round < chosen.until_round);
        let is_free = !is_chosen && core.raft.joint() == Joint::No && core.raft.can_change_members();
        let Some(to) = self.best_proven(core, leader_transfer).filter(|_| is_free) else {
            self.probe = None;
            return;
        };

        // In a quiet cluster, a disk that hangs looks like one that keeps up. Only a new entry tells them apart.
        match self.probe {
            None => self.probe = core.raft.propose(Bytes::new()).then(|| core.raft.last_index()),
            Some(index) if leader_transfer.has_applied(to, index) => {
                let transfers = self.transfers.entry(to).or_default();
                *transfers = Transfers { count: transfers.count + 1, last_round: round };
                self.streaks.remove(&to);
                leader_transfer.transfer_leader(core, to);
                core.effects.push(Effect::TransferringLeadership { to });
            }
            Some(_) => {}
        }
    }

    fn end_round(&mut self, core: &mut NodeCore, leader_transfer: &LeaderTransfer) {
        self.transfers.retain(|_, transfers| round_of(core) < transfers.last_round + MEMORY_ROUNDS);

        let is_preferred =
            |&id: &u64| leader_transfer.priority_if_current(core, id) > Some(core.config.leader_priority);
        let preferred = core.raft.other_voters().into_iter().filter(is_preferred);
        self.streaks = preferred.map(|id| (id, self.streaks.get(&id).map_or(1, |rounds| rounds + 1))).collect();

        for &id in self.streaks.keys() {
            self.connectivity.test(core, leader_transfer, id);
        }
    }

    /// Returns the voter of the highest priority among those that have kept up for long enough, and reach all members.
    fn best_proven(&self, core: &NodeCore, leader_transfer: &LeaderTransfer) -> Option<u64> {
        let is_proven = |&(id, rounds): &(&u64, &u64)| {
            let doublings = self.transfers.get(id).map_or(0, |transfers| transfers.count.min(DOUBLINGS_MAX));
            *rounds >= PROOF_ROUNDS << doublings && self.connectivity.reaches_all(core, leader_transfer, *id)
        };
        let proven = self.streaks.iter().filter(is_proven).map(|(&id, _)| id);
        proven.max_by_key(|&id| leader_transfer.priority_if_current(core, id))
    }
}
