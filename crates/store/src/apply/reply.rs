//! Replies to writes and transactions. The key-values in a reply stay on disk until they are sent.
//!
//! A transaction of a few kilobytes can ask for the whole store a thousand times. So a reply holds only the locations
//! of records, and is encoded incrementally while the client receives it. Protobuf needs the length of each message
//! before its contents; these lengths are computed from the key index.

use crate::error::Error;
use crate::kv::encode::{put_varint, varint_length};
use crate::mvcc::scan::{KeptFiles, RangeItems, RangeReply};
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::{
    DeleteRangeResponse, PutResponse, RangeResponse, ResponseHeader, ResponseOp, TxnResponse,
};

/// Tag of `header`, the first field of every response.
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
/// Tags of the variants of `ResponseOp`.
const TAG_RANGE: u8 = 0x0a;
const TAG_PUT: u8 = 0x12;
const TAG_DELETE_RANGE: u8 = 0x1a;
const TAG_TXN: u8 = 0x22;

/// The answer to a put.
#[derive(Clone, Debug)]
pub struct PutReply {
    /// The store's revision after the put.
    pub revision: i64,
    /// The previous key-value, if the request set `prev_kv` and the key existed. Holds at most one item.
    pub previous: Option<Box<RangeItems>>,
}

/// The answer to a deletion.
#[derive(Clone, Debug)]
pub struct DeleteReply {
    /// The store's revision after the deletion.
    pub revision: i64,
    /// Number of deleted keys.
    pub deleted: i64,
    /// The deleted key-values, if the request set `prev_kv` and any key was deleted.
    pub previous: Option<Box<RangeItems>>,
}

/// The answer to a transaction.
#[derive(Clone, Debug)]
pub struct TxnReply {
    /// The store's revision after the transaction; 0 for a nested transaction, as in etcd.
    pub revision: i64,
    /// Whether all comparisons held.
    pub succeeded: bool,
    /// The answers to the operations of the chosen branch, in order.
    pub operations: Vec<OperationReply>,
}

/// The answer to one operation of a transaction.
#[derive(Clone, Debug)]
pub enum OperationReply {
    /// The empty answer to an operation whose `request` field is not set.
    Nothing,
    /// The answer to a range.
    Range(RangeReply),
    /// The answer to a put.
    Put(PutReply),
    /// The answer to a deletion.
    DeleteRange(DeleteReply),
    /// The answer to a nested transaction.
    Txn(TxnReply),
}

fn header(revision: i64) -> Option<ResponseHeader> {
    Some(ResponseHeader { revision, ..ResponseHeader::default() })
}

impl PutReply {
    /// Reads the previous key-value and builds the response in memory. Only the revision is set in its header.
    pub fn into_response(self) -> Result<PutResponse, Error> {
        let previous = self.previous.map(|items| items.decode()).transpose()?;
        Ok(PutResponse { header: header(self.revision), prev_kv: previous.and_then(|mut items| items.pop()) })
    }

    /// Returns a streaming encoder for the fields after the header.
    pub fn into_fields(self) -> ReplyFields {
        ReplyFields::of(|fields| self.write(fields))
    }

    fn write(self, fields: &mut ReverseEncoder) {
        fields.items(self.previous.map(|items| *items));
    }
}

impl DeleteReply {
    /// Reads the deleted key-values and builds the response in memory. Only the revision is set in its header.
    pub fn into_response(self) -> Result<DeleteRangeResponse, Error> {
        let prev_kvs = self.previous.map_or(Ok(Vec::new()), |items| items.decode())?;
        Ok(DeleteRangeResponse { header: header(self.revision), deleted: self.deleted, prev_kvs })
    }

    /// Returns a streaming encoder for the fields after the header.
    pub fn into_fields(self) -> ReplyFields {
        ReplyFields::of(|fields| self.write(fields))
    }

    fn write(self, fields: &mut ReverseEncoder) {
        fields.items(self.previous.map(|items| *items));
        fields.number(TAG_DELETED, self.deleted as u64);
    }
}

impl TxnReply {
    /// Reads all key-values and builds the response in memory. Only the revision is set in its header.
    pub fn into_response(self) -> Result<TxnResponse, Error> {
        let responses = self.operations.into_iter().map(OperationReply::into_response).collect::<Result<_, _>>()?;
        Ok(TxnResponse { header: header(self.revision), succeeded: self.succeeded, responses })
    }

    /// Returns a streaming encoder for the fields after the header.
    pub fn into_fields(self) -> ReplyFields {
        ReplyFields::of(|fields| self.write(fields))
    }

    fn write(self, fields: &mut ReverseEncoder) {
        for operation in self.operations.into_iter().rev() {
            fields.message(TAG_RESPONSES, |fields| operation.write(fields));
        }
        fields.number(TAG_SUCCEEDED, self.succeeded.into());
    }
}

impl OperationReply {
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

    fn write(self, fields: &mut ReverseEncoder) {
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

/// A part of an encoded response: either finished bytes, or key-values that are read when they are sent.
enum Part {
    /// Encoded fields. Their bytes are in reverse order, because `ReverseEncoder` builds the message from its end.
    Bytes(Vec<u8>),
    Items(RangeItems),
}

/// Encodes a protobuf message back to front, so that the length of each nested message is known when its prefix is
/// written.
#[derive(Default)]
struct ReverseEncoder {
    /// The parts of the message, in reverse order.
    parts: Vec<Part>,
    /// Total encoded length of all parts.
    bytes: u64,
}

impl ReverseEncoder {
    /// Prepends a tag and a varint.
    fn put(&mut self, tag: u8, number: u64) {
        let mut encoded = [tag; 11];
        put_varint(&mut &mut encoded[1..], number);
        let length = 1 + varint_length(number);
        let reversed = encoded[..length].iter().rev();

        self.bytes += length as u64;
        match self.parts.last_mut() {
            Some(Part::Bytes(bytes)) => bytes.extend(reversed),
            _ => self.parts.push(Part::Bytes(reversed.copied().collect())),
        }
    }

    /// Prepends an integer field, unless it is 0.
    fn number(&mut self, tag: u8, number: u64) {
        if number != 0 {
            self.put(tag, number);
        }
    }

    fn items(&mut self, items: Option<RangeItems>) {
        if let Some(items) = items.filter(|items| !items.is_empty()) {
            self.bytes += items.encoded_bytes();
            self.parts.push(Part::Items(items));
        }
    }

    /// Prepends a nested message: calls `write` to prepend its fields, and then prepends its tag and length.
    fn message(&mut self, tag: u8, write: impl FnOnce(&mut Self)) {
        let bytes_after = self.bytes;
        write(self);
        self.put(tag, self.bytes - bytes_after);
    }

    fn header(&mut self, revision: i64) {
        self.message(TAG_HEADER, |header| header.number(TAG_REVISION, revision as u64));
    }
}

/// A streaming encoder for the fields that follow the header of a response.
pub struct ReplyFields {
    /// The remaining parts, as a stack: the part to send next is last.
    parts: Vec<Part>,
    bytes: u64,
    reading_work: u64,
}

impl ReplyFields {
    fn of(write: impl FnOnce(&mut ReverseEncoder)) -> Self {
        let mut backwards = ReverseEncoder::default();
        write(&mut backwards);

        let mut fields = Self { parts: backwards.parts, bytes: backwards.bytes, reading_work: 0 };
        fields.reading_work = fields.items().map(RangeItems::reading_work).sum();
        fields
    }

    /// Returns the total number of bytes that all calls of `next_encoded` append.
    pub fn encoded_bytes(&self) -> u64 {
        self.bytes
    }

    /// See [`RangeItems::reading_work`].
    pub fn reading_work(&self) -> u64 {
        self.reading_work
    }

    /// Appends encoded fields to `out` until it holds at least `bytes_max` bytes or the response ends. Returns whether
    /// more bytes remain.
    pub fn next_encoded(&mut self, out: &mut Vec<u8>, bytes_max: usize) -> Result<bool, Error> {
        while out.len() < bytes_max
            && let Some(part) = self.parts.last_mut()
        {
            let has_more = match part {
                Part::Bytes(bytes) => {
                    let left = bytes.len().saturating_sub(bytes_max - out.len());
                    out.extend(bytes.drain(left..).rev());
                    left > 0
                }
                Part::Items(items) => {
                    let work_before = items.reading_work();
                    let has_more = items.next_encoded(out, bytes_max);
                    self.reading_work -= work_before - items.reading_work();
                    has_more?
                }
            };
            if !has_more {
                self.parts.pop();
            }
        }
        Ok(!self.parts.is_empty())
    }

    fn items(&self) -> impl DoubleEndedIterator<Item = &RangeItems> {
        self.parts.iter().filter_map(|part| match part {
            Part::Items(items) => Some(items),
            Part::Bytes(_) => None,
        })
    }

    /// Returns whether another member may be able to repair the damaged record on which `next_encoded` failed. See
    /// [`RangeItems::awaits_repair`].
    pub fn awaits_repair(&self) -> bool {
        self.items().next_back().is_some_and(RangeItems::awaits_repair)
    }

    /// Returns the bytes of memory that the answer occupies until it is sent.
    pub fn held_bytes(&self) -> usize {
        let of_part = |part: &Part| match part {
            Part::Bytes(bytes) => bytes.capacity(),
            Part::Items(items) => items.held_bytes(),
        };
        self.parts.iter().map(|part| size_of::<Part>() + of_part(part)).sum()
    }

    /// Returns the segment files that the answer keeps open.
    pub fn kept_files(&self) -> KeptFiles {
        self.items().map(RangeItems::kept_files).collect()
    }
}
