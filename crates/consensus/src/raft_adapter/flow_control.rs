//! Bounds the entries that are in flight to a follower, so that they fit into its send queue.
//!
//! Raft counts the appends that a follower has not acknowledged, and pauses at a limit. But the `raft` crate also frees one of
//! those slots for each heartbeat reply, in case the appends were lost, and each round of reads causes such a reply. On a slow
//! link, the leader would send without a bound. Here, an empty append finds out about a loss instead: it travels behind the
//! others, and the follower rejects it if one of them is missing. One such probe in a tick is enough.

use super::RaftAdapter;
use super::convert::APPEND_BYTES_MAX;
use raft::ProgressState;
use raft::eraftpb::{Message, MessageType};

/// The most appends in flight to one follower.
pub(super) const INFLIGHT_MESSAGES_MAX: usize = 40;
/// The bytes that they may hold together. The send queue has 64 MiB.
const INFLIGHT_BYTES_MAX: usize = INFLIGHT_MESSAGES_MAX * APPEND_BYTES_MAX;

impl RaftAdapter {
    /// Passes a message to Raft, and keeps the bound for its sender.
    pub(super) fn step_within_window(&mut self, message: Message) {
        let raft = &mut self.raw.raft;
        let (from, term) = (message.from, raft.term);
        let is_reply = raft.state == raft::StateRole::Leader && message.term == term;
        let Some(progress) = raft.prs().get(from).filter(|_| is_reply) else { return self.step_raft(message) };
        let sent = progress.next_idx - 1;
        let is_all_in_flight = progress.matched < sent && sent == raft.raft_log.last_index();
        let awaits_acks = progress.state == ProgressState::Replicate && (progress.ins.full() || is_all_in_flight);

        if message.msg_type == MessageType::MsgAppendResponse {
            // An entry that is larger than a message travels alone, so fewer such messages may be in flight.
            let message_bytes = raft.store().data_bytes(sent + 1).max(APPEND_BYTES_MAX);
            raft.adjust_max_inflight_msgs(from, (INFLIGHT_BYTES_MAX / message_bytes).max(2));
        }

        // Without the term of the last entry that was sent, Raft must go on to a snapshot.
        let is_held = awaits_acks && message.msg_type == MessageType::MsgHeartbeatResponse;
        let Some(log_term) = raft.raft_log.term(sent).ok().filter(|log_term| is_held && *log_term != 0) else {
            return self.step_raft(message);
        };

        // In this state, Raft neither frees a slot nor sends, but still counts the reply for its reads and its quorum.
        self.set_state(from, ProgressState::Snapshot);
        self.step_raft(message);
        self.set_state(from, ProgressState::Replicate);

        if self.append_throttle.allows_probe(from) {
            let (msg_type, commit) = (MessageType::MsgAppend, self.commit());
            let probe = Message {
                msg_type,
                to: from,
                from: self.id,
                term,
                index: sent,
                log_term,
                commit,
                ..Message::default()
            };
            self.raw.raft.msgs.push(probe);
        }
    }

    fn set_state(&mut self, follower: u64, state: ProgressState) {
        if let Some(progress) = self.raw.raft.mut_prs().get_mut(follower) {
            progress.state = state;
        }
    }
}
