//! Runs the read-index rounds from which a member learns the commit index for linearizable reads.
//!
//! Each request carries a unique context, which matches a reply to its round. A new leader holds back requests until it
//! has committed an entry in its term.

use super::{Node, Role};
use crate::reads::Asked;

impl Node {
    /// Returns the context for the request with this counter. It is unique across all members and their processes.
    fn context(&self, counter: u64) -> [u8; 24] {
        let mut context = [0; 24];
        context[..8].copy_from_slice(&self.config.id.to_le_bytes());
        context[8..16].copy_from_slice(&self.config.process.to_le_bytes());
        context[16..].copy_from_slice(&counter.to_le_bytes());
        context
    }

    /// Returns the counter in a context, or `None` if this process did not create the context.
    fn counter_of(&self, context: &[u8]) -> Option<u64> {
        let counter = u64::from_le_bytes(*context.get(16..)?.first_chunk()?);
        (context == self.context(counter)).then_some(counter)
    }

    /// Starts or retries a read-index round for the waiting reads. A sole voter confirms them without a round.
    pub(super) fn ask_for_reads(&mut self) {
        let Role { leads, leader, term } = self.role;
        // A leader knows the true commit index only after it has committed an entry in its own term.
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

    /// Sends a read-index request, for which the leader checks that a quorum still follows it. Every request, even a
    /// retry, gets a new context. Raft confirms a request together with all requests queued before it. With a reused
    /// context, a late heartbeat reply for the first attempt would thus confirm requests that are newer than that
    /// reply.
    fn ask_round(&mut self) {
        self.context_counter += 1;
        let context = self.context(self.context_counter);
        self.consensus.read_index(&context);
    }

    pub(super) fn read_round_ended(&mut self, context: &[u8], index: u64) {
        let Some(ended) = self.counter_of(context) else { return };
        self.reads.round_ended(ended, index);
    }

    /// Passes the held read-index requests to Raft once this leader has committed an entry in its term.
    pub(super) fn release_reads_held(&mut self) {
        if !self.reads_held.is_empty() && self.role.leads && self.consensus.committed_in_term() {
            for (from, message) in std::mem::take(&mut self.reads_held) {
                self.consensus.step(from, message);
            }
        }
    }
}
