//! Rounds of the read index: how a member learns what is committed.
//!
//! Owns the contexts that tell rounds apart, and the questions that come before a leader can answer.

use super::{Node, Role};
use crate::reads::Asked;

impl Node {
    /// A context that no other round of any member in any life has.
    fn context(&self, counter: u64) -> [u8; 24] {
        let mut context = [0; 24];
        context[..8].copy_from_slice(&self.config.id.to_le_bytes());
        context[8..16].copy_from_slice(&self.config.process.to_le_bytes());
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
        self.reads.round_ended(ended, index);
    }

    pub(super) fn release_reads_held(&mut self) {
        if !self.reads_held.is_empty() && self.role.leads && self.consensus.committed_in_term() {
            for (from, message) in std::mem::take(&mut self.reads_held) {
                self.consensus.step(from, message);
            }
        }
    }
}
