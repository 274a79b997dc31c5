//! Suppresses a follower's redundant acknowledgements.
//!
//! A leader announces a new commit index with an empty append, and Raft answers every append. That answer only repeats
//! the follower's previous acknowledgement, so this module drops it. At light load such answers would be a quarter of
//! all messages.
//!
//! This is safe even if the previous acknowledgement was lost. The leader then repeats its append after the next
//! heartbeat. The repeated append does not raise the commit index, so the follower's answer to it is sent.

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
