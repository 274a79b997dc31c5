//! Keeps a follower from acknowledging the same entry twice because the commit index has moved.
//!
//! A leader announces a new commit index with an empty append, and Raft answers every append. The answer repeats the
//! previous acknowledgement, so the leader ignores it. At light load these answers are a quarter of all messages.
//!
//! If the first acknowledgement was lost, the leader repeats its append after the next heartbeat. That append moves no
//! commit index, so it is answered.

use raft::eraftpb::{Message, MessageType};

/// The latest acknowledgement that Raft has asked this member to send.
#[derive(Default)]
pub(super) struct LatestAck {
    term: u64,
    index: u64,
    commit: u64,
}

impl LatestAck {
    /// Returns whether an outgoing message only repeats the latest acknowledgement with a higher commit index.
    pub(super) fn is_repeated_by(&mut self, message: &Message) -> bool {
        if message.msg_type != MessageType::MsgAppendResponse || message.reject {
            return false;
        }

        let &Message { term, index, commit, .. } = message;
        let before = std::mem::replace(self, Self { term, index, commit });
        (term, index) == (before.term, before.index) && commit > before.commit
    }
}
