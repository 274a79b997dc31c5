//! Decodes the messages of peers. All Raft and peer messages must be decoded here.
//!
//! Decoding is recursive, so a deeply nested message could overflow the stack. These functions therefore check the
//! nesting depth first. They also check the commands inside log entries, which every member decodes later, when it
//! applies them.

use crate::raft_adapter::{MessageClass, check_entries, classify};
use bytes::Bytes;
use quorate_proto::quoratepb::peer_message::Kind;
use quorate_proto::quoratepb::{PeerMessage, RaftMessage};
use quorate_proto::shape::{NoMessage, decode};
use quorate_proto::shape::{QUORATEPB_PEERMESSAGE, QUORATEPB_RAFTMESSAGE};

/// Decodes a message from a peer, and refuses it if it is malformed or nested too deeply. For the message that starts a
/// snapshot stream, use [`snapshot_message`].
pub fn peer_message(bytes: Bytes) -> Result<PeerMessage, NoMessage> {
    let message: PeerMessage = decode(bytes, &QUORATEPB_PEERMESSAGE)?;
    if let Some(Kind::Raft(message)) = &message.kind {
        check_entries(message)?;
    }
    Ok(message)
}

/// Returns whether the message is a Raft append.
pub fn is_append(message: &PeerMessage) -> bool {
    matches!(&message.kind, Some(Kind::Raft(message)) if classify(message) == MessageClass::Append)
}

/// Returns whether the message is bulk data: commands, log entries, or store records for a repair.
///
/// A member has two connections to each peer. Bulk messages may be large, so they get a connection of their own and do
/// not delay the other messages. All bulk messages use the same connection, which keeps commands and entries in order.
pub fn is_bulk(message: &PeerMessage) -> bool {
    is_append(message) || matches!(message.kind, Some(Kind::Forward(_) | Kind::RecordsReply(_)))
}

/// Checks and decodes the Raft message at the start of a snapshot stream.
pub fn snapshot_message(bytes: Bytes) -> Result<RaftMessage, NoMessage> {
    let message = decode(bytes, &QUORATEPB_RAFTMESSAGE)?;
    check_entries(&message)?;
    Ok(message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message;
    use quorate_proto::quoratepb::LogEntry;
    use quorate_proto::shape::{Malformed, TXN_LEVELS_MAX};

    /// Wraps `bytes` in nested protobuf fields with these tags. The first tag is the outermost field.
    fn within(tags: &[u8], bytes: &[u8]) -> Vec<u8> {
        // Build the message back to front, because each length precedes the bytes that it counts.
        let mut reversed: Vec<u8> = bytes.iter().rev().copied().collect();
        for tag in tags.iter().rev() {
            let mut length = Vec::new();
            prost::encoding::encode_varint(reversed.len() as u64, &mut length);
            reversed.extend(length.iter().rev());
            reversed.push(*tag);
        }
        reversed.reverse();
        reversed
    }

    /// Returns an encoded command with `txn_levels` nested transactions.
    fn command(txn_levels: usize) -> Vec<u8> {
        let tags: Vec<u8> =
            [0x22].into_iter().chain([0x12, 0x22].into_iter().cycle().take(2 * txn_levels - 2)).collect();
        within(&tags, &[])
    }

    fn append(entry_type: u32, data: Vec<u8>) -> Result<PeerMessage, NoMessage> {
        let entries = vec![LogEntry { entry_type, term: 1, index: 1, data: data.into(), ..LogEntry::default() }];
        let message = RaftMessage { message_type: 3, entries, ..RaftMessage::default() };
        peer_message(PeerMessage { kind: Some(Kind::Raft(message)) }.encode_to_vec().into())
    }

    /// A command that is nested too deeply must be refused wherever a peer message can carry it. Decoding is recursive,
    /// so such a command could otherwise overflow the stack.
    #[test]
    fn no_depth_reaches_a_decoder() {
        for (levels, wanted) in [
            (TXN_LEVELS_MAX, None),
            (TXN_LEVELS_MAX + 1, Some(Malformed::TooManyTxnLevels)),
            (100_000, Some(Malformed::TooDeep)),
        ] {
            let wanted = wanted.map(NoMessage::Shape);
            let command = command(levels);
            let forward = within(&[0x12, 0x1a], &command);
            assert_eq!(peer_message(forward.into()).err(), wanted, "forwarded, {levels} levels");
            assert_eq!(append(0, within(&[0x0a], &command)).err(), wanted, "in an entry, {levels} levels");
            assert_eq!(append(2, within(&[0x1a], &command)).err(), wanted, "in a change of members, {levels} levels");
        }
    }

    #[test]
    fn groups_are_refused_wherever_they_stand() {
        let groups = vec![0x0b; 1_000_000];
        let refused = Some(NoMessage::Shape(Malformed::Wire));
        assert_eq!(peer_message(groups.clone().into()).err(), refused);
        assert_eq!(snapshot_message(groups.clone().into()).err(), refused);
        for tags in
            [&[0x0a][..], &[0x0a, 0x3a], &[0x0a, 0x52, 0x1a], &[0x12, 0x1a, 0x12], &[0x1a], &[0x22], &[0x3a, 0x0a]]
        {
            assert_eq!(peer_message(within(tags, &groups).into()).err(), refused, "{tags:x?}");
        }
        assert_eq!(append(0, groups.clone()).err(), refused);
        assert_eq!(append(2, within(&[0x12], &groups)).err(), refused);
    }
}
