//! Rounds of the read index: how a member learns what is committed, and whether a leader still leads.
//!
//! Owns the contexts that tell rounds apart, the questions that come before a leader can answer, and the end of leases,
//! which a leader may propose only when it is sure of itself. Invariant: a leader that was paused ends no lease before a
//! quorum confirmed it.

use super::{Node, Role};
use crate::reads::{Asked, RETRY_TICKS};
use quorate_proto::quoratepb::LeaseExpire;
use quorate_proto::quoratepb::command::Operation;

/// Lease expiries proposed and not applied at the most.
const EXPIRIES_MAX: usize = 1_000;
/// A proposed expiry that was not applied is proposed again after so many ticks.
const EXPIRY_RETRY_TICKS: u64 = 5;

/// Whether a leader may trust that it still leads, after a pause that others may have used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Leadership {
    Confirmed,
    Doubtful,
    /// A quorum was asked with this context at this tick.
    Asked {
        counter: u64,
        tick: u64,
    },
}

impl Node {
    /// A context that no other round of any member in any life has.
    fn context(&self, counter: u64) -> [u8; 24] {
        let mut context = [0; 24];
        context[..8].copy_from_slice(&self.config.id.to_le_bytes());
        context[8..16].copy_from_slice(&self.config.incarnation.to_le_bytes());
        context[16..].copy_from_slice(&counter.to_le_bytes());
        context
    }

    /// The counter in a context of this life of this member.
    fn counter_of(&self, context: &[u8]) -> Option<u64> {
        let counter = u64::from_le_bytes(*context.get(16..)?.first_chunk()?);
        (context == self.context(counter)).then_some(counter)
    }

    pub(super) fn ask_for_reads(&mut self) {
        let Role { leads, leader, term } = self.role;
        // A leader does not know what is committed before an entry of its own term is.
        if leader == 0 || (leads && !self.consensus.committed_in_term()) {
            return;
        }
        if leads && self.consensus.is_sole_voter() {
            self.reads.confirm_waiting(self.consensus.commit());
            return;
        }
        let asked = Asked { leader, term, tick: self.ticks };
        if self.reads.ask(self.context_counter + 1, asked) {
            self.ask_round();
        }
    }

    /// Asks a quorum whether it still follows the leader. Every question has a context of its own: with one that was asked before, raft
    /// would take an old answer for one to all that was asked before it was repeated.
    fn ask_round(&mut self) {
        self.context_counter += 1;
        let context = self.context(self.context_counter);
        self.consensus.read_index(&context);
    }

    pub(super) fn read_round_ended(&mut self, context: &[u8], index: u64) {
        let Some(ended) = self.counter_of(context) else { return };
        if matches!(self.leadership, Leadership::Asked { counter, .. } if counter == ended) {
            self.leadership = Leadership::Confirmed;
        }
        self.reads.round_ended(ended, index);
    }

    pub(super) fn release_reads_held(&mut self) {
        if !self.reads_held.is_empty() && self.role.leads && self.consensus.committed_in_term() {
            for (from, message) in std::mem::take(&mut self.reads_held) {
                self.consensus.step(from, message);
            }
        }
    }

    /// A leader that has applied all earlier renewals, and was not away since, ends leases whose time is over.
    pub(super) fn propose_expiries(&mut self, now_ms: u64) {
        let knows_all = self.consensus.applied_in_term() && !self.is_store_broken();
        if !self.consensus.can_propose() || !knows_all || !self.leases.any_due(now_ms) {
            return;
        }
        match self.leadership {
            Leadership::Confirmed => {}
            Leadership::Asked { tick, .. } if self.ticks < tick + RETRY_TICKS => return,
            Leadership::Asked { .. } | Leadership::Doubtful => {
                self.ask_round();
                self.leadership = Leadership::Asked { counter: self.context_counter, tick: self.ticks };
                return;
            }
        }
        let retry_ms = now_ms + (EXPIRY_RETRY_TICKS * self.config.tick_ms).max(1);
        let term = self.consensus.term();
        for expiry in self.leases.take_due(now_ms, retry_ms, EXPIRIES_MAX) {
            self.proposals.add_own(now_ms, Operation::LeaseExpire(LeaseExpire { term, ..expiry }), None);
        }
    }
}
