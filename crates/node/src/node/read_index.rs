//! Runs the read-index rounds from which a member learns the commit index for linearizable reads.
//!
//! Each request carries a unique context, which matches a reply to its round. A new leader holds back requests until it
//! has committed an entry in its term.

use super::{Node, Role};
use crate::reads::Asked;

impl Node {
    /// Builds the context for the read-index request with the sequence number `counter`. A context is a request id that
    /// Raft returns with the reply. The member id and the process id make it unique across members and restarts.
    fn context(&self, counter: u64) -> [u8; 24] {
        let mut context = [0; 24];
        context[..8].copy_from_slice(&self.config.id.to_le_bytes());
        context[8..16].copy_from_slice(&self.config.process.to_le_bytes());
        context[16..].copy_from_slice(&counter.to_le_bytes());
        context
    }

    /// Extracts the request number from a read-index context. Returns `None` if this process did not create the
    /// context.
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

    /// Sends a read-index request. The leader answers it after a round of heartbeats shows that it still has a quorum.
    ///
    /// Every request, even a retry, gets a new id (its context), which the heartbeats and their replies carry. If ids
    /// were reused, a delayed reply to an old heartbeat could pass for a reply to a new one. A deposed leader could
    /// mistake such replies for a quorum, and serve stale reads.
    fn ask_round(&mut self) {
        self.context_counter += 1;
        let context = self.context(self.context_counter);
        self.consensus.read_index(&context);
    }

    pub(super) fn read_round_ended(&mut self, context: &[u8], index: u64) {
        let Some(ended) = self.counter_of(context) else { return };
        self.reads.round_ended(ended, index);
    }

    /// Passes other members' read-index requests to Raft once this leader has committed an entry in its term. Until
    /// then the leader does not know the true commit index, so the requests wait in `reads_held`.
    pub(super) fn release_reads_held(&mut self) {
        if !self.reads_held.is_empty() && self.role.leads && self.consensus.committed_in_term() {
            for (from, message) in std::mem::take(&mut self.reads_held) {
                self.consensus.step(from, message);
            }
        }
    }
}
