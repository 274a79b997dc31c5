//! Answers to writes and transactions. What they show of the store stays on the disk until it is sent.
//!
//! A transaction of a few kilobytes can answer with the whole store a thousand times over. So its answer holds positions, and its bytes
//! are made piece by piece while the client takes them. The lengths that stand in front of each part are known from the index.

use crate::encode::{put_varint, varint_length};
use crate::error::Error;
use crate::ranges::{KeptFiles, RangeItems, RangeReply};
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::{
    DeleteRangeResponse, PutResponse, RangeResponse, ResponseHeader, ResponseOp, TxnResponse,
};

/// Tag of `header`, which each answer begins with.
const TAG_HEADER: u8 = 0x0a;
/// Tag of `ResponseHeader.revision`.
const TAG_REVISION: u8 = 0x18;
/// Tags of `RangeResponse.more` and `count`.
const TAG_MORE: u8 = 0x18;
const TAG_COUNT: u8 = 0x20;
/// Tag of `PutResponse.prev_kv`.
pub(crate) const TAG_PREVIOUS_OF_PUT: u8 = 0x12;
/// Tag of `DeleteRangeResponse.prev_kvs`.
pub(crate) const TAG_PREVIOUS_OF_DELETION: u8 = 0x1a;
/// Tag of `DeleteRangeResponse.deleted`.
const TAG_DELETED: u8 = 0x10;
/// Tags of `TxnResponse.succeeded` and `responses`.
const TAG_SUCCEEDED: u8 = 0x10;
const TAG_RESPONSES: u8 = 0x1a;
/// Tags of the kinds of `ResponseOp`.
const TAG_RANGE: u8 = 0x0a;
const TAG_PUT: u8 = 0x12;
const TAG_DELETE_RANGE: u8 = 0x1a;
const TAG_TXN: u8 = 0x22;

/// The answer to a put.
#[derive(Clone, Debug)]
pub struct PutAnswer {
    /// The store's revision behind it.
    pub revision: i64,
    /// What the key held before, if that was asked for: one item at the most.
    pub previous: Option<Box<RangeItems>>,
}

/// The answer to a deletion.
#[derive(Clone, Debug)]
pub struct DeleteAnswer {
    /// The store's revision behind it.
    pub revision: i64,
    /// Keys deleted.
    pub deleted: i64,
    /// What they held, if that was asked for.
    pub previous: Option<Box<RangeItems>>,
}

/// The answer to a transaction.
#[derive(Clone, Debug)]
pub struct TxnAnswer {
    /// The store's revision behind it; 0 within another transaction, as in etcd.
    pub revision: i64,
    /// Whether all comparisons held.
    pub succeeded: bool,
    /// What the operations of the branch answered, in their order.
    pub operations: Vec<OperationAnswer>,
}

/// What one operation of a transaction answered.
#[derive(Clone, Debug)]
pub enum OperationAnswer {
    /// An operation without a kind.
    Nothing,
    /// Of a range.
    Range(RangeReply),
    /// Of a put.
    Put(PutAnswer),
    /// Of a deletion.
    DeleteRange(DeleteAnswer),
    /// Of a nested transaction.
    Txn(TxnAnswer),
}

fn header(revision: i64) -> Option<ResponseHeader> {
    Some(ResponseHeader { revision, ..ResponseHeader::default() })
}

impl PutAnswer {
    /// The message, read now. Its header holds the revision only.
    pub fn into_response(self) -> Result<PutResponse, Error> {
        let previous = self.previous.map(|items| items.decode()).transpose()?;
        Ok(PutResponse { header: header(self.revision), prev_kv: previous.and_then(|mut items| items.pop()) })
    }

    /// The fields behind the header.
    pub fn into_fields(self) -> AnswerFields {
        AnswerFields::of(|fields| self.write(fields))
    }

    fn write(self, fields: &mut Backwards) {
        fields.items(self.previous.map(|items| *items));
    }
}

impl DeleteAnswer {
    /// The message, read now. Its header holds the revision only.
    pub fn into_response(self) -> Result<DeleteRangeResponse, Error> {
        let prev_kvs = self.previous.map_or(Ok(Vec::new()), |items| items.decode())?;
        Ok(DeleteRangeResponse { header: header(self.revision), deleted: self.deleted, prev_kvs })
    }

    /// The fields behind the header.
    pub fn into_fields(self) -> AnswerFields {
        AnswerFields::of(|fields| self.write(fields))
    }

    fn write(self, fields: &mut Backwards) {
        fields.items(self.previous.map(|items| *items));
        fields.number(TAG_DELETED, self.deleted as u64);
    }
}

impl TxnAnswer {
    /// The message, read now. Its header holds the revision only.
    pub fn into_response(self) -> Result<TxnResponse, Error> {
        let responses = self.operations.into_iter().map(OperationAnswer::into_response).collect::<Result<_, _>>()?;
        Ok(TxnResponse { header: header(self.revision), succeeded: self.succeeded, responses })
    }

    /// The fields behind the header.
    pub fn into_fields(self) -> AnswerFields {
        AnswerFields::of(|fields| self.write(fields))
    }

    fn write(self, fields: &mut Backwards) {
        for operation in self.operations.into_iter().rev() {
            fields.message(TAG_RESPONSES, |fields| operation.write(fields));
        }
        fields.number(TAG_SUCCEEDED, self.succeeded.into());
    }
}

impl OperationAnswer {
    fn into_response(self) -> Result<ResponseOp, Error> {
        let response = match self {
            Self::Nothing => None,
            Self::Range(reply) => Some(Response::ResponseRange(RangeResponse {
                header: header(reply.revision),
                kvs: reply.items.decode()?,
                more: reply.more,
                count: reply.count,
            })),
            Self::Put(answer) => Some(Response::ResponsePut(answer.into_response()?)),
            Self::DeleteRange(answer) => Some(Response::ResponseDeleteRange(answer.into_response()?)),
            Self::Txn(answer) => Some(Response::ResponseTxn(answer.into_response()?)),
        };
        Ok(ResponseOp { response })
    }

    fn write(self, fields: &mut Backwards) {
        match self {
            Self::Nothing => {}
            Self::Range(reply) => fields.message(TAG_RANGE, |fields| {
                fields.number(TAG_COUNT, reply.count as u64);
                fields.number(TAG_MORE, reply.more.into());
                fields.items(Some(reply.items));
                fields.header(reply.revision);
            }),
            Self::Put(answer) => fields.message(TAG_PUT, |fields| {
                let revision = answer.revision;
                answer.write(fields);
                fields.header(revision);
            }),
            Self::DeleteRange(answer) => fields.message(TAG_DELETE_RANGE, |fields| {
                let revision = answer.revision;
                answer.write(fields);
                fields.header(revision);
            }),
            Self::Txn(answer) => fields.message(TAG_TXN, |fields| {
                let revision = answer.revision;
                answer.write(fields);
                fields.header(revision);
            }),
        }
    }
}

/// Encoded fields, and records to be read in between.
enum Piece {
    /// The last byte first.
    Bytes(Vec<u8>),
    Items(RangeItems),
}

/// Writes a message from its end to its beginning, so that each length is known when its place is reached.
#[derive(Default)]
struct Backwards {
    /// The last piece first.
    pieces: Vec<Piece>,
    /// Bytes of all pieces.
    bytes: u64,
}

impl Backwards {
    fn put(&mut self, tag: u8, number: u64) {
        let mut encoded = [tag; 11];
        put_varint(&mut &mut encoded[1..], number);
        let length = 1 + varint_length(number);
        let reversed = encoded[..length].iter().rev();
        self.bytes += length as u64;
        match self.pieces.last_mut() {
            Some(Piece::Bytes(bytes)) => bytes.extend(reversed),
            _ => self.pieces.push(Piece::Bytes(reversed.copied().collect())),
        }
    }

    fn number(&mut self, tag: u8, number: u64) {
        if number != 0 {
            self.put(tag, number);
        }
    }

    fn items(&mut self, items: Option<RangeItems>) {
        if let Some(items) = items.filter(|items| !items.is_empty()) {
            self.bytes += items.encoded_bytes();
            self.pieces.push(Piece::Items(items));
        }
    }

    fn message(&mut self, tag: u8, write: impl FnOnce(&mut Self)) {
        let behind = self.bytes;
        write(self);
        self.put(tag, self.bytes - behind);
    }

    fn header(&mut self, revision: i64) {
        self.message(TAG_HEADER, |header| header.number(TAG_REVISION, revision as u64));
    }
}

/// What stands behind the header of an answer, encoded while it is taken.
pub struct AnswerFields {
    /// The next piece last.
    pieces: Vec<Piece>,
    bytes: u64,
}

impl AnswerFields {
    fn of(write: impl FnOnce(&mut Backwards)) -> Self {
        let mut backwards = Backwards::default();
        write(&mut backwards);
        Self { pieces: backwards.pieces, bytes: backwards.bytes }
    }

    /// Bytes that all `next_encoded` calls append together.
    pub fn encoded_bytes(&self) -> u64 {
        self.bytes
    }

    /// As [`RangeItems::next_encoded`].
    pub fn next_encoded(&mut self, out: &mut Vec<u8>, bytes_max: usize) -> Result<bool, Error> {
        while out.len() < bytes_max
            && let Some(piece) = self.pieces.last_mut()
        {
            let has_more = match piece {
                Piece::Bytes(bytes) => {
                    let left = bytes.len().saturating_sub(bytes_max - out.len());
                    out.extend(bytes.drain(left..).rev());
                    left > 0
                }
                Piece::Items(items) => items.next_encoded(out, bytes_max)?,
            };
            if !has_more {
                self.pieces.pop();
            }
        }
        Ok(!self.pieces.is_empty())
    }

    fn items(&self) -> impl DoubleEndedIterator<Item = &RangeItems> {
        self.pieces.iter().filter_map(|piece| match piece {
            Piece::Items(items) => Some(items),
            Piece::Bytes(_) => None,
        })
    }

    /// As [`RangeItems::awaits_repair`].
    pub fn awaits_repair(&self) -> bool {
        self.items().next_back().is_some_and(RangeItems::awaits_repair)
    }

    /// The memory that the answer takes until it is sent, in bytes.
    pub fn held_bytes(&self) -> usize {
        let of_piece = |piece: &Piece| match piece {
            Piece::Bytes(bytes) => bytes.capacity(),
            Piece::Items(items) => items.held_bytes(),
        };
        self.pieces.iter().map(|piece| size_of::<Piece>() + of_piece(piece)).sum()
    }

    /// What is kept open for the answer.
    pub fn kept_files(&self) -> KeptFiles {
        self.items().map(RangeItems::kept_files).collect()
    }
}
