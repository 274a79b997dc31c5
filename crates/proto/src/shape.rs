//! Checks the nesting of an encoded message from a client or a peer, before the decoder sees it.
//!
//! The decoder recurses without a limit, so that a transaction may nest as deeply as etcd allows. This check bounds the depth
//! with a loop and an explicit stack. A message that passes cannot overflow a thread's stack when it is decoded, read, copied or
//! dropped. Proto3 has no groups, and a message that holds one is refused, since skipping nested groups recurses as well.

use bytes::Bytes;
use prost::Message;
use prost::encoding::decode_varint;
use std::ptr;

pub use table::*;

/// The shapes of all messages, the members' own too.
mod table {
    /// The fields of a message that are messages in turn.
    pub struct MessageShape {
        /// The name, with its package in front.
        pub full_name: &'static str,
        /// The shapes by the number of the field. A missing one is no message.
        pub holds: &'static [Option<&'static Self>],
    }

    /// The shape of a message whose fields are no messages.
    pub static FLAT: MessageShape = MessageShape { full_name: "", holds: &[] };

    include!("generated/shapes.rs");
}

/// The memory that the decoder takes for a nested message, and for any other field with a length, in bytes. Both include the
/// spare room of lists. Two bytes on the wire are enough for either.
const DECODED_MESSAGE_BYTES: usize = 256;
const DECODED_FIELD_BYTES: usize = 48;

/// Why a message is not decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    /// Its bytes are no message.
    #[error("bytes that are no message")]
    Wire,
    /// It nests deeper than any message may.
    #[error("messages in each other without end")]
    TooDeep,
    /// It is a transaction that nests deeper than its bound allows.
    #[error("too many transactions in each other")]
    TooManyTxnLevels,
}

/// Messages within messages at the most, the outermost counted (gRPC-Go's bound).
const DEPTH_MAX: usize = 10_000;

/// Transactions within transactions at the most, the outermost counted, whatever `--max-txn-ops` says: a thread's stack of 2 MiB
/// holds several times as many. One number for clients and peers, so that what a client's member took passes to all others.
pub const TXN_LEVELS_MAX: usize = 500;

/// Why there is no message in some bytes.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum NoMessage {
    /// The decoder never saw them.
    #[error(transparent)]
    Shape(#[from] Malformed),
    /// The decoder refused them.
    #[error(transparent)]
    Fields(#[from] prost::DecodeError),
}

/// Decodes a message that is not a client's (whose errors are etcd's), after a look at its shape.
pub fn decode<M: Message + Default>(bytes: Bytes, shape: &'static MessageShape) -> Result<M, NoMessage> {
    check(&bytes, shape, TXN_LEVELS_MAX)?;
    Ok(M::decode(bytes)?)
}

/// Walks through the fields of `message` and everything in it that is a message by `shape`. `txn_levels_max` bounds
/// transactions within transactions, the outermost counted, beside [`TXN_LEVELS_MAX`]. Returns the bytes that the decoded message
/// takes beside the contents of its fields.
pub fn check(message: &[u8], shape: &'static MessageShape, txn_levels_max: usize) -> Result<usize, Malformed> {
    let txn_levels_max = txn_levels_max.min(TXN_LEVELS_MAX);
    let is_txn = |shape: &'static MessageShape| ptr::eq(shape, &raw const ETCDSERVERPB_TXNREQUEST);
    let mut position = 0;
    let mut current = (message.len(), shape);
    let mut outer: Vec<(usize, &'static MessageShape)> = Vec::new();
    let mut txn_levels = usize::from(is_txn(shape));
    let mut too_many_levels = false;
    let mut decoded_bytes = 0;
    loop {
        let (end, shape) = current;
        if position == end {
            txn_levels -= usize::from(is_txn(shape));
            let Some(parent) = outer.pop() else {
                break;
            };
            current = parent;
            continue;
        }
        let tag = varint(message, &mut position, end)?;
        let field = u32::try_from(tag >> 3).map_err(|_| Malformed::Wire)?;
        if field == 0 || field >= 1 << 29 {
            return Err(Malformed::Wire);
        }
        let length = match tag & 7 {
            0 => {
                varint(message, &mut position, end)?;
                continue;
            }
            1 => 8,
            2 => usize::try_from(varint(message, &mut position, end)?).map_err(|_| Malformed::Wire)?,
            5 => 4,
            _ => return Err(Malformed::Wire),
        };
        if length > end - position {
            return Err(Malformed::Wire);
        }
        let inner = if tag & 7 == 2 { shape.holds.get(field as usize).copied().flatten() } else { None };
        let Some(inner) = inner else {
            position += length;
            decoded_bytes += DECODED_FIELD_BYTES;
            continue;
        };
        decoded_bytes += DECODED_MESSAGE_BYTES;
        outer.push(current);
        if outer.len() >= DEPTH_MAX {
            return Err(Malformed::TooDeep);
        }
        txn_levels += usize::from(is_txn(inner));
        too_many_levels |= txn_levels > txn_levels_max;
        current = (position + length, inner);
    }
    if too_many_levels { Err(Malformed::TooManyTxnLevels) } else { Ok(decoded_bytes) }
}

fn varint(message: &[u8], position: &mut usize, end: usize) -> Result<u64, Malformed> {
    let mut rest = message.get(*position..end).ok_or(Malformed::Wire)?;
    let value = decode_varint(&mut rest).map_err(|_| Malformed::Wire)?;
    *position = end - rest.len();
    Ok(value)
}
