//! Keeps a joining member from getting its first snapshot twice.
//!
//! Such a member answers every heartbeat with a request for a snapshot until it has one. The confirmation of the transfer travels
//! on another connection, so it may overtake the last of these requests, or be overtaken by the member's first ack. In both cases
//! the `raft` crate would send another snapshot.

use super::RaftAdapter;
use raft::eraftpb::{Message, MessageType};
use raft::{INVALID_INDEX, SnapshotStatus};

impl RaftAdapter {
    /// Tells Raft how the transfer of a snapshot has ended.
    pub(crate) fn report_snapshot(&mut self, to: u64, delivered: bool) {
        if delivered {
            self.just_delivered.insert(to, self.raw.raft.election_timeout() / 2);
        }
        self.raw.report_snapshot(to, if delivered { SnapshotStatus::Finish } else { SnapshotStatus::Failure });
    }

    pub(super) fn tick_snapshot_requests(&mut self) {
        self.just_delivered.retain(|_, ticks_left| *ticks_left > 0);
        self.just_delivered.values_mut().for_each(|ticks_left| *ticks_left -= 1);
    }

    /// Returns whether a message is a request that a delivered snapshot has probably met. If not, its sender repeats it.
    pub(super) fn is_met_request(&self, message: &Message) -> bool {
        message.request_snapshot != INVALID_INDEX && self.just_delivered.contains_key(&message.from)
    }

    /// Forgets a follower's request if `message` is its ack. A member without a snapshot acknowledges no entry.
    pub(super) fn end_request_on_ack(&mut self, message: &Message) {
        let raft = &mut self.raw.raft;
        let is_ack = message.msg_type == MessageType::MsgAppendResponse && !message.reject && message.index > 0;
        if is_ack
            && message.term == raft.term
            && let Some(progress) = raft.mut_prs().get_mut(message.from)
        {
            progress.pending_request_snapshot = INVALID_INDEX;
        }
    }
}
