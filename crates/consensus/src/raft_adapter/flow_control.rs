//! Bounds the entries that are in flight to a follower, so that they fit into its send queue.
//!
//! Raft counts the appends that a follower has not acknowledged, and pauses at a limit. But the `raft` crate also frees one of
//! those slots for each heartbeat reply, in case the appends were lost, and each round of reads causes such a reply. On a slow
//! link, the leader would send without a bound. Here, an empty append finds out about a loss instead: it travels behind the
//! others, and the follower rejects it if one of them is missing. One such check in a tick is enough.
//!
//! In its probe state, Raft searches for the last entry that a follower has, and repeats the same append after each heartbeat
//! reply. The copies would fill a slow link, so a large probe travels without its entries.

use super::RaftAdapter;
use super::convert::APPEND_BYTES_MAX;
use raft::eraftpb::{Message, MessageType};
use raft::{Progress, ProgressState};

/// The most appends in flight to one follower.
pub(super) const INFLIGHT_MESSAGES_MAX: usize = 40;
/// The bytes that they may hold together. The send queue has 64 MiB.
const INFLIGHT_BYTES_MAX: usize = INFLIGHT_MESSAGES_MAX * APPEND_BYTES_MAX;
/// A probe keeps up to this many bytes of entries, which saves a round trip after an election.
const PROBE_BYTES_MAX: usize = 16 << 10;

impl RaftAdapter {
    /// Removes the entries from a large probe. Raft does not count on them before the follower has answered.
    pub(super) fn shorten_probe(&self, message: &mut Message) {
        let is_probed = |progress: &Progress| progress.state == ProgressState::Probe;
        if message.msg_type == MessageType::MsgAppend
            && self.raw.raft.prs().get(message.to).is_some_and(is_probed)
            && message.entries.iter().map(|entry| entry.data.len()).sum::<usize>() > PROBE_BYTES_MAX
        {
            message.entries.clear();
        }
    }

    /// Passes a message to Raft, and keeps the bound for its sender.
    pub(super) fn step_within_window(&mut self, message: Message) {
        if self.is_met_request(&message) {
            return;
        }
        self.end_request_on_ack(&message);

        let raft = &mut self.raw.raft;
        let (from, term) = (message.from, raft.term);
        let is_reply = raft.state == raft::StateRole::Leader && message.term == term;
        let Some(progress) = raft.prs().get(from).filter(|_| is_reply) else { return self.step_raft(message) };
        let sent = progress.next_idx - 1;
        let is_all_in_flight = progress.matched < sent && sent == raft.raft_log.last_index();
        let awaits_acks = progress.state == ProgressState::Replicate && (progress.ins.full() || is_all_in_flight);

        // Raft ignores the answer to an empty probe if it acknowledges nothing new, and would probe forever.
        let is_ack = message.msg_type == MessageType::MsgAppendResponse && !message.reject;
        if is_ack && progress.state == ProgressState::Probe && message.index == sent && sent == progress.matched {
            self.step_raft(message);
            return self.replicate_to(from);
        }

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

        if self.checked_for_loss.insert(from) {
            let (msg_type, commit) = (MessageType::MsgAppend, self.commit());
            let empty = Message {
                msg_type,
                to: from,
                from: self.id,
                term,
                index: sent,
                log_term,
                commit,
                ..Message::default()
            };
            self.raw.raft.msgs.push(empty);
        }
    }

    fn replicate_to(&mut self, follower: u64) {
        let raft = &mut self.raw.raft;
        let last_index = raft.raft_log.last_index();
        let Some(progress) = raft.mut_prs().get_mut(follower) else { return };
        progress.become_replicate();
        if progress.matched < last_index {
            raft.send_append(follower);
        }
    }

    fn set_state(&mut self, follower: u64, state: ProgressState) {
        if let Some(progress) = self.raw.raft.mut_prs().get_mut(follower) {
            progress.state = state;
        }
    }
}
