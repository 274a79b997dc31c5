//! The bounded queue of outgoing messages for one connection to a peer. The connection itself is in `writer`.
//!
//! Messages leave in order. When the queue is full, it drops its newest appends, because the follower can use none
//! without those before it. Then it drops the oldest other messages that will be repeated. It never drops forwarded
//! commands to make room for another message. A partly written frame is either completed before all others, or discarded
//! with its connection.

use super::frame;
use bytes::{Buf, Bytes, BytesMut};
use quorate_consensus::wire::is_append;
use quorate_proto::quoratepb::{ForwardRejected, PeerMessage, peer_message};
use std::collections::VecDeque;

/// Consecutive frames are copied into one write up to this total size.
const JOINED_BYTES_MAX: usize = 64 << 10;

/// An outgoing message, encoded as a frame.
pub(super) struct Queued {
    pub(super) framed: Bytes,
    pub(super) kind: QueuedKind,
}

/// Decides what happens to a message that cannot be sent.
pub(super) enum QueuedKind {
    /// An append. It never makes room for itself.
    Append,
    /// Another message that Raft or lease replication repeats, so it may be dropped to make room.
    Raft,
    /// Forwarded commands, with the rejection that the node gets if they are never sent.
    Forward(ForwardRejected),
    /// A reply or other message that is not dropped to make room, but whose loss does no harm.
    PeerResponse,
}

impl Queued {
    pub(super) fn new(message: &PeerMessage) -> Self {
        let kind = match &message.kind {
            _ if is_append(message) => QueuedKind::Append,
            Some(
                peer_message::Kind::Raft(_)
                | peer_message::Kind::LeaseRequests(_)
                | peer_message::Kind::LeaseReplies(_)
                | peer_message::Kind::LeaseUpdate(_)
                | peer_message::Kind::LeaseUpdateAck(_)
                | peer_message::Kind::LinkTest(_)
                | peer_message::Kind::DeadlinesRequest(_)
                | peer_message::Kind::DeadlinesReply(_),
            ) => QueuedKind::Raft,
            Some(peer_message::Kind::Forward(forward)) => QueuedKind::Forward(ForwardRejected {
                sequence: forward.sequence,
                leader: 0,
                ids: forward.commands.iter().map(|command| command.id).collect(),
                incarnation: forward.incarnation,
            }),
            _ => QueuedKind::PeerResponse,
        };
        Self { framed: frame::frame_message(message), kind }
    }
}

/// The frames that wait to be sent, and their total size.
#[derive(Default)]
pub(super) struct Queue {
    pub(super) frames: VecDeque<Queued>,
    pub(super) bytes: usize,
    /// Whether the first frame is partly written. Its rest cannot be dropped, or sent on another connection.
    is_partly_written: bool,
}

impl Queue {
    /// Appends a message, and returns how many messages were dropped, which may be this one. Returns the message as the
    /// error if no room can be made.
    pub(super) fn push(&mut self, queued: Queued, frames_max: usize, bytes_max: usize) -> Result<u64, Queued> {
        let mut dropped_count = 0;
        while self.frames.len() >= frames_max
            || (!self.frames.is_empty() && self.bytes + queued.framed.len() > bytes_max)
        {
            if matches!(queued.kind, QueuedKind::Append) {
                return Ok(1);
            }

            let whole = || usize::from(self.is_partly_written)..self.frames.len();
            let newest_append = whole().rfind(|&position| matches!(self.frames[position].kind, QueuedKind::Append));
            let oldest_other = || whole().find(|&position| matches!(self.frames[position].kind, QueuedKind::Raft));
            let Some(position) = newest_append.or_else(oldest_other) else { return Err(queued) };
            let dropped = self.frames.remove(position).expect("a position in the queue");
            self.bytes -= dropped.framed.len();
            dropped_count += 1;
        }

        self.bytes += queued.framed.len();
        self.frames.push_back(queued);
        Ok(dropped_count)
    }

    pub(super) fn take(&mut self) -> VecDeque<Queued> {
        std::mem::take(self).frames
    }

    /// Removes the first `written` bytes, which the socket has accepted.
    pub(super) fn advance(&mut self, mut written: usize) {
        self.bytes -= written;
        while written > 0
            && let Some(first) = self.frames.front_mut()
        {
            self.is_partly_written = written < first.framed.len();
            if self.is_partly_written {
                first.framed.advance(written);
                return;
            }
            written -= first.framed.len();
            self.frames.pop_front();
        }
    }

    /// Removes a partly written frame, after its connection has closed. The receiver cannot have used it.
    pub(super) fn take_partial(&mut self) -> Option<Queued> {
        let begun = std::mem::take(&mut self.is_partly_written).then(|| self.frames.pop_front())??;
        self.bytes -= begun.framed.len();
        Some(begun)
    }

    /// Returns the first frame, joined with as many of the next ones as fit into [`JOINED_BYTES_MAX`].
    pub(super) fn next_write(&self) -> Bytes {
        let mut bytes = 0;
        let fitting = self.frames.iter().take_while(|queued| {
            bytes += queued.framed.len();
            bytes <= JOINED_BYTES_MAX
        });

        match fitting.count() {
            0 | 1 => self.frames.front().map(|first| first.framed.clone()).unwrap_or_default(),
            count => {
                let mut joined = BytesMut::with_capacity(bytes.min(JOINED_BYTES_MAX));
                self.frames.iter().take(count).for_each(|queued| joined.extend_from_slice(&queued.framed));
                joined.freeze()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queued(bytes: usize, is_raft: bool) -> Queued {
        let kind = if is_raft { QueuedKind::Raft } else { QueuedKind::Forward(ForwardRejected::default()) };
        Queued { framed: Bytes::from(vec![0; bytes]), kind }
    }

    #[test]
    fn a_full_queue_drops_its_oldest_raft_messages_only() {
        let mut queue = Queue::default();
        for (bytes, is_raft) in [(1, false), (2, true), (3, true), (4, true)] {
            assert!(queue.push(queued(bytes, is_raft), 3, 100).is_ok());
        }
        let lengths = |queue: &Queue| queue.frames.iter().map(|queued| queued.framed.len()).collect::<Vec<_>>();
        assert_eq!(lengths(&queue), [1, 3, 4]);
        assert!(queue.push(queued(96, true), 3, 100).is_ok());
        assert_eq!((lengths(&queue), queue.bytes), (vec![1, 96], 97));
        assert!(queue.push(queued(99, false), 3, 100).is_ok());
        assert_eq!((lengths(&queue), queue.bytes), (vec![1, 99], 100));
        assert!(queue.push(queued(1, true), 3, 100).is_err());
        assert_eq!((lengths(&queue), queue.bytes), (vec![1, 99], 100), "no room without dropping what was forwarded");
        assert_eq!(queue.take().len(), 2);
        assert!(queue.push(queued(1_000, true), 3, 100).is_ok());
        assert_eq!(queue.bytes, 1_000, "one message always fits");
    }

    #[test]
    fn a_full_queue_keeps_the_appends_that_are_needed_first() {
        let append = |bytes| Queued { kind: QueuedKind::Append, ..queued(bytes, true) };
        let mut queue = Queue::default();
        let dropped =
            [append(1), append(2), append(3), append(4), queued(5, true)].map(|queued| queue.push(queued, 3, 100).ok());
        assert_eq!(dropped, [0, 0, 0, 1, 1].map(Some));
        assert_eq!(queue.frames.iter().map(|queued| queued.framed.len()).collect::<Vec<_>>(), [1, 2, 5]);
    }

    #[test]
    fn small_frames_share_a_write_and_large_ones_are_not_copied() {
        let mut queue = Queue::default();
        for bytes in [10, JOINED_BYTES_MAX + 1, 20, 30, JOINED_BYTES_MAX - 10, 5, 1] {
            assert!(queue.push(queued(bytes, true), usize::MAX, usize::MAX).is_ok());
        }

        let mut writes = Vec::new();
        while !queue.frames.is_empty() {
            let write = queue.next_write();
            writes.push((write.len(), write.as_ptr() != queue.frames[0].framed.as_ptr()));
            queue.advance(write.len());
        }
        assert_eq!(writes, [(10, false), (JOINED_BYTES_MAX + 1, false), (50, true), (JOINED_BYTES_MAX - 4, true)]);
    }

    #[test]
    fn a_partly_written_frame_is_completed_first_or_discarded() {
        let mut queue = Queue::default();
        for (bytes, is_raft) in [(4, true), (6, false), (8, true)] {
            assert!(queue.push(queued(bytes, is_raft), 4, 100).is_ok());
        }
        assert_eq!(queue.next_write().len(), 18);
        queue.advance(7);
        assert_eq!((queue.bytes, queue.frames.len()), (11, 2));
        assert!(queue.push(queued(1, false), 2, 100).is_ok(), "a raft message goes, not the remainder");
        assert_eq!((queue.bytes, queue.frames.len()), (4, 2));
        let broken = queue.take_partial().map(|queued| queued.kind);
        assert!(matches!(broken, Some(QueuedKind::Forward(_))), "its commands cannot have arrived");
        assert_eq!((queue.bytes, queue.frames.len()), (1, 1));
        assert!(queue.take_partial().is_none());
        assert_eq!(queue.frames.len(), 1, "what never left stays");
        queue.advance(1);
        assert_eq!((queue.bytes, queue.frames.len()), (0, 0));
    }
}
