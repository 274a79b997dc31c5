//! Answers that read the store on the wire: small ones in one buffer, large ones piece by piece.
//!
//! A large answer is one gRPC message whose length is announced before its records are read, so that it costs its
//! receiver the memory and not the server. What is announced is what is sent: a record that can't be read ends the
//! stream with its failure.

use crate::api::header::{
    begin_delimited, begin_framed, delimited_bytes, header_bytes, number_bytes, put_header, put_number,
};
use crate::api::patience::Patience;
use crate::api::untaken::guarded;
use crate::request::Reply;
use bytes::Bytes;
use futures::StreamExt;
use quorate_net::grpc::body::{Chunk, ChunkStream};
use quorate_net::grpc::request::{FRAME_HEAD_BYTES, put_frame_head};
use quorate_net::grpc::status::{Code, Status};
use quorate_net::load::{Held, Opened};
use quorate_net::turns;
use quorate_proto::etcdserverpb::ResponseHeader;
use quorate_store::answer::AnswerFields;
use quorate_store::error::Error;
use quorate_store::reader::{RangeItems, RangeReply};

/// Answers up to this size are made in one piece.
const WHOLE_BYTES_MAX: u64 = 256 << 10;

/// Records read and handed to the connection at a time. One step's work is this much reading.
const PIECE_BYTES: usize = 64 << 10;

/// Records in one message of a stream of messages.
const MESSAGE_BYTES: usize = 1 << 20;

/// gRPC-Go's bound on what it sends.
const ANSWER_BYTES_MAX: u64 = i32::MAX as u64;

/// Tag of `RangeStreamResponse.range_response`.
const TAG_RANGE_RESPONSE: u8 = 0x0a;

/// Where an answer's records come from: the store's, or a test's.
trait Records: Send + 'static {
    /// Bytes of all of them, before any was taken.
    fn encoded_bytes(&self) -> u64;
    /// As [`RangeItems::held_bytes`].
    fn held_bytes(&self) -> usize;
    /// As [`RangeItems::next_encoded`].
    fn next_encoded(&mut self, out: &mut Vec<u8>, bytes_max: usize) -> Result<bool, Error>;
    /// As [`RangeItems::awaits_repair`].
    fn awaits_repair(&self) -> bool;
}

impl Records for RangeItems {
    fn encoded_bytes(&self) -> u64 {
        Self::encoded_bytes(self)
    }

    fn held_bytes(&self) -> usize {
        Self::held_bytes(self)
    }

    fn next_encoded(&mut self, out: &mut Vec<u8>, bytes_max: usize) -> Result<bool, Error> {
        Self::next_encoded(self, out, bytes_max)
    }

    fn awaits_repair(&self) -> bool {
        Self::awaits_repair(self)
    }
}

impl Records for AnswerFields {
    fn encoded_bytes(&self) -> u64 {
        Self::encoded_bytes(self)
    }

    fn held_bytes(&self) -> usize {
        Self::held_bytes(self)
    }

    fn next_encoded(&mut self, out: &mut Vec<u8>, bytes_max: usize) -> Result<bool, Error> {
        Self::next_encoded(self, out, bytes_max)
    }

    fn awaits_repair(&self) -> bool {
        Self::awaits_repair(self)
    }
}

/// Records that were not sent yet, and how many bytes they must come to.
struct Left<R> {
    records: R,
    bytes: u64,
    /// Counts the positions and keys that wait for the client.
    _held: Option<Held>,
}

impl<R: Records> Left<R> {
    fn new(records: R, connection: &Opened) -> Self {
        Self { bytes: records.encoded_bytes(), _held: connection.waits(records.held_bytes()), records }
    }

    /// Appends records until `out` holds `bytes_max` or all are sent.
    fn take(&mut self, out: &mut Vec<u8>, bytes_max: usize) -> Result<(), Status> {
        let before = out.len();
        if self.bytes > 0 && before < bytes_max {
            let outcome = self.records.next_encoded(out, bytes_max);
            let taken = (out.len() - before) as u64;
            self.bytes = self.bytes.checked_sub(taken).ok_or_else(miscounted)?;
            outcome?;
            if taken == 0 {
                return Err(miscounted());
            }
        }
        Ok(())
    }

    /// The same; a record that is broken here has some time to be repaired.
    async fn take_patiently(&mut self, out: &mut Vec<u8>, bytes_max: usize) -> Result<(), Status> {
        let mut patience = Patience::default();
        loop {
            match self.take(out, bytes_max) {
                Err(_) if patience.allows(self.records.awaits_repair()) => patience.wait().await,
                taken => return taken,
            }
        }
    }
}

/// `more` and `count`, the fields behind the records.
#[derive(Clone, Copy)]
struct Tail {
    more: bool,
    count: i64,
}

impl Tail {
    fn bytes(self) -> usize {
        number_bytes(self.more.into()) + number_bytes(self.count)
    }

    fn put(self, out: &mut Vec<u8>) {
        put_number(out, 0x18, self.more.into());
        put_number(out, 0x20, self.count);
    }
}

/// The answer to a write or a transaction: what it reads is read when it is sent.
pub(super) async fn answer_fields(
    header: &ResponseHeader,
    fields: AnswerFields,
    connection: &Opened,
) -> Result<Reply, Status> {
    let nothing = Tail { more: false, count: 0 };
    let total = total_bytes(header, fields.encoded_bytes(), nothing)?;
    let files = fields.kept_files();
    let mut fields = Left::new(fields, connection);
    if fields.bytes > WHOLE_BYTES_MAX {
        let pieces = in_pieces(header, fields, nothing, total, connection);
        return Ok(Reply::Stream(guarded(pieces, move || files.are_needed_by_nobody_else())));
    }
    let mut out = begin_framed(header, fields.bytes as usize);
    while fields.bytes > 0 {
        fields.take_patiently(&mut out, usize::MAX).await?;
    }
    turns::made(out.len() as u64);
    Ok(Reply::Message(Bytes::from(out)))
}

/// Bytes of an answer with `records_bytes` between its header and its tail, unless it is larger than gRPC-Go sends.
fn total_bytes(header: &ResponseHeader, records_bytes: u64, tail: Tail) -> Result<usize, Status> {
    let total = header_bytes(header) as u64 + records_bytes + tail.bytes() as u64;
    if total > ANSWER_BYTES_MAX {
        return Err(Status::new(
            Code::ResourceExhausted,
            format!("grpc: trying to send message larger than max ({total} vs. {ANSWER_BYTES_MAX})"),
        ));
    }
    Ok(total as usize)
}

/// The answer of a range.
pub(super) fn answer(header: &ResponseHeader, reply: RangeReply, connection: &Opened) -> Result<Reply, Status> {
    let files = (reply.items.encoded_bytes() > WHOLE_BYTES_MAX).then(|| reply.items.kept_files());
    match (answer_records(header, reply.items, Tail { more: reply.more, count: reply.count }, connection)?, files) {
        (Reply::Stream(pieces), Some(files)) => {
            Ok(Reply::Stream(guarded(pieces, move || files.are_needed_by_nobody_else())))
        }
        (answer, _) => Ok(answer),
    }
}

fn answer_records<R: Records>(
    header: &ResponseHeader,
    records: R,
    tail: Tail,
    connection: &Opened,
) -> Result<Reply, Status> {
    let mut records = Left::new(records, connection);
    let total = total_bytes(header, records.bytes, tail)?;
    if records.bytes > WHOLE_BYTES_MAX {
        return Ok(Reply::Stream(in_pieces(header, records, tail, total, connection)));
    }
    let mut out = begin_framed(header, records.bytes as usize + tail.bytes());
    records.take(&mut out, usize::MAX)?;
    if records.bytes > 0 {
        return Err(miscounted());
    }
    tail.put(&mut out);
    Ok(Reply::Message(Bytes::from(out)))
}

/// A length that was announced is not what was sent: an error of this program; the receiver must not take what follows
/// for another message.
fn miscounted() -> Status {
    Status::new(Code::DataLoss, "quorate: an answer's records are not of the size that the index says")
}

fn in_pieces<R: Records>(
    header: &ResponseHeader,
    records: Left<R>,
    tail: Tail,
    total: usize,
    connection: &Opened,
) -> ChunkStream {
    // Of its own size: it may wait for long until there is more.
    let mut head = Vec::with_capacity(FRAME_HEAD_BYTES + header_bytes(header));
    put_frame_head(&mut head, total);
    put_header(&mut head, header);
    let number = connection.number();
    futures::stream::try_unfold(Some((records, head)), move |state| async move {
        let Some((mut records, mut out)) = state else {
            return Ok(None);
        };
        if out.is_empty() {
            // Other calls have their turn between pieces.
            tokio::task::yield_now().await;
        }
        turns::next(number).await;
        out.reserve(PIECE_BYTES);
        records.take_patiently(&mut out, PIECE_BYTES).await?;
        turns::made(out.len() as u64);
        let done = records.bytes == 0;
        if done {
            tail.put(&mut out);
        }
        let next = (!done).then(|| (records, Vec::new()));
        Ok(Some((Chunk { bytes: Bytes::from(out), messages: u64::from(done) }, next)))
    })
    .boxed()
}

/// The answer of a range as a stream of messages: header, count and `more` come with the last.
pub(super) fn answer_in_messages(header: ResponseHeader, reply: RangeReply, connection: &Opened) -> Reply {
    let files = reply.items.kept_files();
    let messages = in_messages(header, reply.items, Tail { more: reply.more, count: reply.count }, connection);
    Reply::Stream(guarded(messages, move || files.are_needed_by_nobody_else()))
}

fn in_messages<R: Records>(header: ResponseHeader, records: R, tail: Tail, connection: &Opened) -> ChunkStream {
    let number = connection.number();
    futures::stream::try_unfold(Some(Left::new(records, connection)), move |state| async move {
        let Some(mut records) = state else {
            return Ok(None);
        };
        let mut fields = Vec::new();
        while records.bytes > 0 && fields.len() < MESSAGE_BYTES {
            turns::next_piece(number, !fields.is_empty()).await;
            let before = fields.len();
            records.take_patiently(&mut fields, (before + PIECE_BYTES).min(MESSAGE_BYTES)).await?;
            turns::made((fields.len() - before) as u64);
            tokio::task::yield_now().await;
        }
        let more = records.bytes > 0;
        let (header_bytes, tail_bytes) = if more { (0, 0) } else { (header_bytes(&header), tail.bytes()) };
        let response_bytes = header_bytes + fields.len() + tail_bytes;
        let message_bytes = delimited_bytes(response_bytes);
        let mut out = Vec::with_capacity(FRAME_HEAD_BYTES + message_bytes);
        put_frame_head(&mut out, message_bytes);
        begin_delimited(&mut out, TAG_RANGE_RESPONSE, response_bytes);
        if !more {
            put_header(&mut out, &header);
        }
        out.extend_from_slice(&fields);
        if !more {
            tail.put(&mut out);
        }
        let next = more.then_some(records);
        Ok(Some((Chunk { bytes: Bytes::from(out), messages: 1 }, next)))
    })
    .boxed()
}

#[cfg(test)]
mod tests;
