//! Encodes replies that contain stored records. A small reply is built in one buffer, and a large one is sent in
//! chunks.
//!
//! A large reply is still a single gRPC message. Its length is known from the key index and is sent before any record
//! is read, so the server never holds the whole message in memory. The server must then send exactly that many bytes.
//! If it cannot read a record, it ends the stream with the error.

use crate::header::{
    begin_delimited, begin_framed, delimited_bytes, header_bytes, number_bytes, put_header, put_number,
};
use crate::stalled_reply::with_watchdog;
use bytes::Bytes;
use futures::StreamExt;
use quorate_api_core::RepairWait;
use quorate_api_core::Reply;
use quorate_net::grpc::body::{Chunk, ChunkStream};
use quorate_net::grpc::request::{FRAME_HEAD_BYTES, put_frame_head};
use quorate_net::grpc::status::{Code, Status};
use quorate_net::memory::{ConnectionHandle, MemoryPermit};
use quorate_net::scheduler::{self, LARGE_BYTES};
use quorate_proto::etcdserverpb::ResponseHeader;
use quorate_store::apply::reply::ReplyFields;
use quorate_store::error::Error;
use quorate_store::reader::{RangeItems, RangeReply};
use quorate_store::storage::revlog::RECORD_HEAD_BYTES_MAX;

/// A reply with at most this many bytes of records is built in one buffer.
const BUFFERED_BYTES_MAX: u64 = 256 << 10;

/// A reply is also sent in chunks if fetching its records is more work than this, which is that of about 1,000 records.
const BUFFERED_WORK_MAX: u64 = 4 << 20;

/// The work of fetching records for one chunk. Small records reach it long before they fill [`CHUNK_BYTES`].
const CHUNK_WORK: u64 = 1 << 20;

/// Bytes of records that are read and passed to the connection in one step. Other calls can run between steps.
pub(super) const CHUNK_BYTES: usize = 64 << 10;

/// Bytes of records in one message of a RangeStream reply.
const MESSAGE_BYTES: usize = 1 << 20;

/// Maximum size of a reply message, in bytes. It is the default send limit of gRPC-Go, the library that etcd uses.
const REPLY_BYTES_MAX: u64 = i32::MAX as u64;

/// The protobuf tag (field number and wire type) of `RangeStreamResponse.range_response`.
const TAG_RANGE_RESPONSE: u8 = 0x0a;

/// The source of a reply's records. The trait lets tests supply records without a store.
trait Records: Send + 'static {
    /// Returns the encoded size of all records. It must be called before any record is read.
    fn encoded_bytes(&self) -> u64;
    /// See [`RangeItems::held_bytes`].
    fn held_bytes(&self) -> usize;
    /// See [`RangeItems::reading_work`].
    fn reading_work(&self) -> u64;
    /// See [`RangeItems::next_encoded`].
    fn next_encoded(&mut self, out: &mut Vec<u8>, bytes_max: usize) -> Result<bool, Error>;
    /// After `next_encoded` has failed on a corrupt record, returns whether another member may be able to repair it.
    fn awaits_repair(&self) -> bool;

    /// Returns whether the records are too large or too many for one step. It must be called before any is read.
    fn needs_chunks(&self) -> bool {
        self.encoded_bytes() > BUFFERED_BYTES_MAX || self.reading_work() > BUFFERED_WORK_MAX
    }
}

impl Records for RangeItems {
    fn encoded_bytes(&self) -> u64 {
        Self::encoded_bytes(self)
    }

    fn held_bytes(&self) -> usize {
        Self::held_bytes(self)
    }

    fn reading_work(&self) -> u64 {
        Self::reading_work(self)
    }

    fn next_encoded(&mut self, out: &mut Vec<u8>, bytes_max: usize) -> Result<bool, Error> {
        Self::next_encoded(self, out, bytes_max)
    }

    fn awaits_repair(&self) -> bool {
        Self::awaits_repair(self)
    }
}

impl Records for ReplyFields {
    fn encoded_bytes(&self) -> u64 {
        Self::encoded_bytes(self)
    }

    fn held_bytes(&self) -> usize {
        Self::held_bytes(self)
    }

    fn reading_work(&self) -> u64 {
        Self::reading_work(self)
    }

    fn next_encoded(&mut self, out: &mut Vec<u8>, bytes_max: usize) -> Result<bool, Error> {
        Self::next_encoded(self, out, bytes_max)
    }

    fn awaits_repair(&self) -> bool {
        Self::awaits_repair(self)
    }
}

/// The records of a reply that are not sent yet.
struct Unsent<R> {
    records: R,
    /// Encoded size of the records that are not read yet. It comes from the key index, and `take` fails if the records
    /// turn out to have a different size.
    bytes: u64,
    /// Counts the memory of `records` against the connection's memory limit until the reply is sent. That memory holds
    /// the keys and file positions of the records.
    _held: Option<MemoryPermit>,
}

impl<R: Records> Unsent<R> {
    fn new(records: R, connection: &ConnectionHandle) -> Self {
        Self { bytes: records.encoded_bytes(), _held: connection.charge_response(records.held_bytes()), records }
    }

    /// Returns the spare capacity that a buffer needs while records are read into it.
    fn spare_bytes(&self) -> usize {
        if self.bytes == 0 { 0 } else { RECORD_HEAD_BYTES_MAX }
    }

    /// Returns the size of the next chunk, judging by the average size of the records that are left.
    fn chunk_bytes(&self) -> usize {
        let chunks = self.records.reading_work().div_ceil(CHUNK_WORK).max(1);
        self.bytes.div_ceil(chunks).min(CHUNK_BYTES as u64) as usize
    }

    /// Appends records until `out` holds at least `bytes_max` bytes or no record is left. Charges the connection for
    /// fetching them, unless they are few. The caller charges it for their bytes.
    fn take(&mut self, out: &mut Vec<u8>, bytes_max: usize) -> Result<(), Status> {
        let before = out.len();
        if self.bytes > 0 && before < bytes_max {
            let work_before = self.records.reading_work();
            let outcome = self.records.next_encoded(out, bytes_max);
            if work_before >= LARGE_BYTES {
                scheduler::record_work(work_before - self.records.reading_work());
            }

            let taken = (out.len() - before) as u64;
            self.bytes = self.bytes.checked_sub(taken).ok_or_else(size_mismatch)?;
            outcome?;
            if taken == 0 {
                return Err(size_mismatch());
            }
        }
        Ok(())
    }

    /// Appends records like [`Self::take`]. If a record has a wrong checksum, waits a limited time for the member to
    /// fetch a good copy from another member.
    async fn take_awaiting_repair(&mut self, out: &mut Vec<u8>, bytes_max: usize) -> Result<(), Status> {
        let mut repair = RepairWait::default();
        loop {
            match self.take(out, bytes_max) {
                Err(_) if repair.should_retry(self.records.awaits_repair()) => repair.wait().await,
                taken => return taken,
            }
        }
    }
}

/// The fields `more` and `count` of a `RangeResponse`, which are encoded after the records.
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

/// Builds the reply to a write or a transaction. Such a reply can contain stored records: previous values and the
/// results of ranges. If they are large, they are read chunk by chunk while the reply is sent.
pub(super) async fn write_reply(
    header: &ResponseHeader,
    fields: ReplyFields,
    connection: &ConnectionHandle,
) -> Result<Reply, Status> {
    let nothing = Tail { more: false, count: 0 };
    let total = total_bytes(header, fields.encoded_bytes(), nothing)?;
    let files = fields.kept_files();
    let mut fields = Unsent::new(fields, connection);

    if fields.records.needs_chunks() {
        let chunks = stream_in_chunks(header, fields, nothing, total, connection);
        return Ok(Reply::Stream(with_watchdog(chunks, move || files.pins_deleted_files())));
    }

    let mut out = begin_framed(header, fields.bytes as usize, fields.spare_bytes());
    while fields.bytes > 0 {
        fields.take_awaiting_repair(&mut out, usize::MAX).await?;
    }
    scheduler::record_work(out.len() as u64);
    Ok(Reply::Message(Bytes::from(out)))
}

/// Returns the size of a response with `records_bytes` of records.
fn total_bytes(header: &ResponseHeader, records_bytes: u64, tail: Tail) -> Result<usize, Status> {
    check_reply_size(header_bytes(header) as u64 + records_bytes + tail.bytes() as u64)
}

/// Returns `total`, or gRPC-Go's error if a message of that size is too large to send.
pub(super) fn check_reply_size(total: u64) -> Result<usize, Status> {
    if total > REPLY_BYTES_MAX {
        return Err(Status::new(
            Code::ResourceExhausted,
            format!("grpc: trying to send message larger than max ({total} vs. {REPLY_BYTES_MAX})"),
        ));
    }
    Ok(total as usize)
}

/// Builds the reply to a Range call.
pub(super) fn range_reply(
    header: &ResponseHeader,
    reply: RangeReply,
    connection: &ConnectionHandle,
) -> Result<Reply, Status> {
    let files = reply.items.needs_chunks().then(|| reply.items.kept_files());
    match (
        encode_range_response(header, reply.items, Tail { more: reply.more, count: reply.count }, connection)?,
        files,
    ) {
        (Reply::Stream(chunks), Some(files)) => {
            Ok(Reply::Stream(with_watchdog(chunks, move || files.pins_deleted_files())))
        }
        (reply, _) => Ok(reply),
    }
}

/// Encodes a `RangeResponse`: in one buffer if it is small, and as a stream of chunks otherwise.
fn encode_range_response<R: Records>(
    header: &ResponseHeader,
    records: R,
    tail: Tail,
    connection: &ConnectionHandle,
) -> Result<Reply, Status> {
    let mut records = Unsent::new(records, connection);
    let total = total_bytes(header, records.bytes, tail)?;
    if records.records.needs_chunks() {
        return Ok(Reply::Stream(stream_in_chunks(header, records, tail, total, connection)));
    }

    let mut out = begin_framed(header, records.bytes as usize + tail.bytes(), records.spare_bytes());
    records.take(&mut out, usize::MAX)?;
    if records.bytes > 0 {
        return Err(size_mismatch());
    }
    tail.put(&mut out);
    Ok(Reply::Message(Bytes::from(out)))
}

/// Returns the error for a reply whose records differ in size from the length that was computed for the message. Such a
/// mismatch is a bug in Quorate. The call must fail, or the client would misread where the message ends.
fn size_mismatch() -> Status {
    Status::new(Code::DataLoss, "quorate: an answer's records are not of the size that the index says")
}

/// Streams one gRPC message of `total` bytes in chunks. Each chunk is read when the connection asks for it.
fn stream_in_chunks<R: Records>(
    header: &ResponseHeader,
    records: Unsent<R>,
    tail: Tail,
    total: usize,
    connection: &ConnectionHandle,
) -> ChunkStream {
    // Allocate only the start of the message here: the gRPC length prefix and the response header. The buffer for
    // records is allocated later, because a slow client may not ask for the first chunk for a long time.
    let mut head = Vec::with_capacity(FRAME_HEAD_BYTES + header_bytes(header));
    put_frame_head(&mut head, total);
    put_header(&mut head, header);

    let connection = connection.clone();
    futures::stream::try_unfold(Some((records, head, connection)), move |state| async move {
        let Some((mut records, mut out, connection)) = state else {
            return Ok(None);
        };

        if out.is_empty() {
            // Let other calls run between two chunks.
            tokio::task::yield_now().await;
        }
        scheduler::acquire_slot(&connection).await;

        let chunk_bytes = records.chunk_bytes();
        // The last record reaches beyond `chunk_bytes`, and a buffer that grows for it would be copied.
        out.reserve((2 * chunk_bytes).min(records.bytes as usize) + records.spare_bytes());
        let bytes_max = out.len() + chunk_bytes;
        records.take_awaiting_repair(&mut out, bytes_max).await?;
        scheduler::record_work(out.len() as u64);

        let done = records.bytes == 0;
        if done {
            tail.put(&mut out);
        }
        let next = (!done).then(|| (records, Vec::new(), connection));
        Ok(Some((Chunk { bytes: Bytes::from(out), messages: u64::from(done) }, next)))
    })
    .boxed()
}

/// Builds the reply to a RangeStream call. Only the last message carries the header, `count` and `more`.
pub(super) fn range_stream_reply(header: ResponseHeader, reply: RangeReply, connection: &ConnectionHandle) -> Reply {
    let files = reply.items.kept_files();
    let messages = stream_in_messages(header, reply.items, Tail { more: reply.more, count: reply.count }, connection);
    Reply::Stream(with_watchdog(messages, move || files.pins_deleted_files()))
}

/// Streams the records as `RangeStreamResponse` messages of about [`MESSAGE_BYTES`] each.
fn stream_in_messages<R: Records>(
    header: ResponseHeader,
    records: R,
    tail: Tail,
    connection: &ConnectionHandle,
) -> ChunkStream {
    let connection = connection.clone();
    futures::stream::try_unfold(Some((Unsent::new(records, &connection), connection)), move |state| async move {
        let Some((mut records, connection)) = state else {
            return Ok(None);
        };

        // Read the records of one message chunk by chunk, so that other calls can run in between.
        let mut fields = Vec::new();
        while records.bytes > 0 && fields.len() < MESSAGE_BYTES {
            scheduler::acquire_chunk_slot(&connection, !fields.is_empty()).await;
            let before = fields.len();
            let bytes_max = (before + records.chunk_bytes()).min(MESSAGE_BYTES);
            records.take_awaiting_repair(&mut fields, bytes_max).await?;
            scheduler::record_work((fields.len() - before) as u64);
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

        let next = more.then_some((records, connection));
        Ok(Some((Chunk { bytes: Bytes::from(out), messages: 1 }, next)))
    })
    .boxed()
}

#[cfg(test)]
mod tests;
