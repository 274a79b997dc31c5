//! Suppresses a follower's redundant acknowledgements.
//!
//! A leader announces a new commit index with an append that has no entries. The follower's reply acknowledges no new
//! entry, so this module drops the reply. At light load such replies would be a quarter of all messages.
//!
//! A reply is dropped only if its commit index is higher than that of the previous reply. This rule lets the follower
//! repeat an acknowledgement that the network lost. In that case, the leader resends its append after the next
//! heartbeat. The follower's reply to it has the same commit index as before, so the reply is sent.

use raft::eraftpb::{Message, MessageType};

/// The latest acknowledgement that Raft has asked this member to send.
#[derive(Default)]
pub(super) struct LatestAck {
    term: u64,
    index: u64,
    commit: u64,
}

impl LatestAck {
    /// Returns whether an outgoing message is redundant: it acknowledges the same entry as the previous
    /// acknowledgement, and only its commit index is higher. If the message is an acknowledgement, remembers it for the
    /// next call.
    pub(super) fn is_repeated_by(&mut self, message: &Message) -> bool {
        if message.msg_type != MessageType::MsgAppendResponse || message.reject {
            return false;
        }

        let &Message { term, index, commit, .. } = message;
        let before = std::mem::replace(self, Self { term, index, commit });
        (term, index) == (before.term, before.index) && commit > before.commit
    }
}
