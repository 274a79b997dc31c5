//! Reads gRPC messages from a request body, and decodes and frames messages.
//!
//! The reader checks the length in a message's frame header before it reads the content. It allocates memory only as
//! bytes arrive, so a large length in the header costs nothing by itself.
//!
//! A client's message counts against the memory limit for requests from the arrival of its first byte until the last
//! `Bytes` that refers to it is dropped. A decompressed copy of the message also counts until it is dropped.

use crate::grpc::gzip;
use crate::grpc::partial_request::{MEMORY_EXHAUSTED, PartialRequest, TOO_SLOW};
use crate::grpc::status::{Code, Status};
use crate::memory::ConnectionHandle;
use crate::scheduler;
use bytes::{Buf, Bytes, BytesMut};
use http_body::Body;
use prost::Message;
use quorate_proto::shape::MessageShape;
use quorate_proto::shape::{self, Malformed};
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

/// Size of the header before each message: one flag byte and a four-byte length.
pub const FRAME_HEAD_BYTES: usize = 5;

/// Cost of decompressing a byte, relative to the cost of producing a byte of a reply.
const INFLATE_FACTOR: u64 = 2;

/// A future that resolves when the fair scheduler in [`scheduler`] lets the connection do expensive work.
type SlotFuture = Pin<Box<dyn Future<Output = ()> + Send + Sync>>;

/// A compressed message that waits until the fair scheduler in [`scheduler`] allows it to be decompressed.
struct Compressed {
    message: Bytes,
    slot: SlotFuture,
}

/// Splits the body of one request into messages.
pub struct MessageReader<B> {
    /// The request body, or `None` after the message of a unary call was read.
    body: Option<B>,
    /// Maximum length of a message. A `u32` is enough, because the length in a frame header has four bytes.
    message_bytes_max: u32,
    /// The error for all messages of a request whose `grpc-encoding` is not supported.
    unknown_encoding: Option<Box<Status>>,
    /// Whether the request's `grpc-encoding` is gzip, so that its messages may be compressed.
    may_be_compressed: bool,
    /// Received bytes that are not consumed yet. Empty while a message is being assembled in `partial`.
    buffered: Bytes,
    /// Buffer for a message that arrives in pieces. It is boxed to keep the reader small, since most messages arrive
    /// whole. It holds at most that one message, plus any later bytes that arrive in the message's last piece.
    partial: Option<Box<BytesMut>>,
    /// The connection that is charged for the memory of the messages.
    connection: Option<ConnectionHandle>,
    arriving: Option<PartialRequest>,
    /// The next message, if it is compressed and waits for the fair scheduler in [`scheduler`] to allow its decompression.
    compressed: Option<Box<Compressed>>,
    /// Whether the bytes in `buffered` already count against the connection's share of the memory for requests.
    is_rest_charged: bool,
    is_unary: bool,
    ended: bool,
}

impl<B: Body<Data = Bytes> + Unpin> MessageReader<B> {
    /// Creates a reader. `encoding` is the request's `grpc-encoding` header.
    pub fn new(body: B, message_bytes_max: usize, encoding: Option<String>) -> Self {
        let may_be_compressed = encoding.as_deref() == Some(gzip::NAME);
        let unknown_encoding = encoding.filter(|_| !may_be_compressed).map(|encoding| {
            let text = format!("grpc: Decompressor is not installed for grpc-encoding {encoding:?}");
            Box::new(Status::new(Code::Unimplemented, text))
        });
        Self {
            body: Some(body),
            message_bytes_max: u32::try_from(message_bytes_max).unwrap_or(u32::MAX),
            unknown_encoding,
            may_be_compressed,
            buffered: Bytes::new(),
            partial: None,
            connection: None,
            arriving: None,
            compressed: None,
            is_rest_charged: false,
            is_unary: false,
            ended: false,
        }
    }

    /// Charges the memory of the messages to a client connection.
    pub fn within(self, connection: ConnectionHandle) -> Self {
        Self { connection: Some(connection), ..self }
    }

    /// Returns the number of bytes that are allocated for a partly received message.
    pub fn partial_bytes(&self) -> usize {
        self.partial.as_ref().map_or(0, |partial| partial.capacity())
    }

    /// Polls for the next message. Returns `None` at the end of the request. The reader must not be polled after an
    /// error.
    pub fn poll_message(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Status>>> {
        loop {
            if let Some(compressed) = &mut self.compressed {
                ready!(compressed.slot.as_mut().poll(cx));
                let message = std::mem::take(&mut compressed.message);
                self.compressed = None;
                return Poll::Ready(Some(self.inflate(&message)));
            }

            match self.take_buffered() {
                Ok(None) if self.compressed.is_some() => continue,
                Ok(None) => {}
                Ok(Some(message)) => return Poll::Ready(Some(Ok(message))),
                Err(status) => return Poll::Ready(Some(Err(status))),
            }

            // No whole message is buffered. At the end of the body, any remaining bytes are a truncated message.
            if self.ended {
                let left = self.held();
                let error = (!left.is_empty()).then(|| Err(truncation_error(self.is_unary, left)));
                (self.buffered, self.partial) = (Bytes::new(), None);
                return Poll::Ready(error);
            }

            // Read more of the body. If no data is ready, the reader has to wait. During that wait, an incomplete
            // message counts against the memory limit for requests. The request fails if the rest does not arrive in
            // time.
            let Some(body) = &mut self.body else {
                return Poll::Ready(None);
            };
            let Poll::Ready(frame) = Pin::new(body).poll_frame(cx) else {
                if !self.buffer_partial(0) {
                    return Poll::Ready(Some(Err(self.fail(MEMORY_EXHAUSTED))));
                }
                return self.poll_deadline(cx).map(|()| Some(Err(self.fail(TOO_SLOW))));
            };
            match frame {
                None => self.ended = true,
                Some(Err(_)) => {
                    self.ended = true;
                    return Poll::Ready(Some(Err(Status::new(Code::Canceled, "context canceled"))));
                }
                Some(Ok(frame)) => {
                    if let Ok(data) = frame.into_data()
                        && !self.push(data)
                    {
                        return Poll::Ready(Some(Err(self.fail(MEMORY_EXHAUSTED))));
                    }
                }
            }
        }
    }

    /// Returns the single message of a unary call. Any bytes that the client sends after it are discarded and use no
    /// memory.
    pub async fn unary(&mut self) -> Result<Bytes, Status> {
        self.is_unary = true;
        let message = poll_fn(|cx| self.poll_message(cx)).await;
        (self.body, self.buffered) = (None, Bytes::new());
        message.unwrap_or_else(|| {
            Err(Status::new(
                Code::Internal,
                "cardinality violation: received no request message from non-client-streaming RPC",
            ))
        })
    }

    fn poll_deadline(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.arriving.as_mut().map_or(Poll::Pending, |arriving| arriving.poll_deadline(cx))
    }

    fn fail(&mut self, status: Status) -> Status {
        (self.partial, self.arriving, self.ended) = (None, None, true);
        status
    }

    /// Returns the bytes that have arrived and are not consumed yet.
    fn held(&self) -> &[u8] {
        self.partial.as_deref().map_or(&self.buffered[..], |partial| &partial[..])
    }

    /// Buffers newly received bytes. Returns false if that would exceed the memory limit for requests.
    fn push(&mut self, data: Bytes) -> bool {
        self.is_rest_charged = false;
        if self.held().is_empty() {
            self.buffered = data;
            return true;
        }

        if !self.buffer_partial(data.len()) {
            return false;
        }
        let partial = self.partial.get_or_insert_default();
        partial.extend_from_slice(&data);

        // An oversized message counts as complete, so that `take_buffered` refuses it.
        let complete = announced(partial).is_some_and(|length| {
            length > self.message_bytes_max as usize || partial.len() >= FRAME_HEAD_BYTES + length
        });
        if complete {
            self.buffered = std::mem::take(&mut **partial).freeze();
            (self.partial, self.arriving) = (None, None);
        }
        true
    }

    /// Copies an incomplete message into `partial`, with capacity for `more` further bytes. Returns false if that would
    /// exceed the memory limit for requests.
    ///
    /// The copy is needed because the received bytes may be a small slice of a large buffer. Keeping the slice would
    /// keep the whole buffer alive.
    fn buffer_partial(&mut self, more: usize) -> bool {
        let held = self.held();
        let bytes = held.len() + more;
        if bytes <= self.partial.as_ref().map_or(0, |partial| partial.capacity()) {
            return true;
        }

        // Allocate at most twice the bytes that have arrived. So a client cannot make the server allocate much memory
        // just by sending a frame header with a large length.
        let whole = announced(held).unwrap_or(0).min(self.message_bytes_max as usize) + FRAME_HEAD_BYTES;
        let bytes = bytes.max(whole.min(2 * bytes));
        if let Some(connection) = &self.connection
            && !PartialRequest::reserve(&mut self.arriving, connection, bytes)
        {
            return false;
        }

        let mut larger = Box::new(BytesMut::with_capacity(bytes));
        larger.extend_from_slice(self.held());
        (self.partial, self.buffered) = (Some(larger), Bytes::new());
        true
    }

    /// Takes the next message from `buffered`. Returns `None` if the message is incomplete. Also returns `None` for a
    /// client's compressed message, which is moved to `compressed` and decompressed later.
    fn take_buffered(&mut self) -> Result<Option<Bytes>, Status> {
        let Some(length) = announced(&self.buffered) else {
            return Ok(None);
        };
        if length > self.message_bytes_max as usize {
            return Err(Status::new(
                Code::ResourceExhausted,
                format!("grpc: received message larger than max ({length} vs. {})", self.message_bytes_max),
            ));
        }
        if self.buffered.len() < FRAME_HEAD_BYTES + length {
            // The message is incomplete. Like gRPC-Go, check the header's compression flag only when the whole message
            // is there. So a truncated message is reported as truncated, even if its flag is invalid.
            return Ok(None);
        }

        if let Some(status) = &self.unknown_encoding {
            return Err(Status::clone(status));
        }
        match (self.buffered[0], self.may_be_compressed) {
            (0, _) | (1, true) => {}
            (1, false) => {
                return Err(Status::new(Code::Internal, "grpc: compressed flag set with identity or empty encoding"));
            }
            (flag, _) => {
                return Err(Status::new(Code::Internal, format!("grpc: received unexpected payload format {flag}")));
            }
        }

        let is_compressed = self.buffered[0] == 1;
        self.buffered.advance(FRAME_HEAD_BYTES);
        let message = self.buffered.split_to(length);
        let Some(connection) = &self.connection else {
            return if is_compressed { self.inflate(&message).map(Some) } else { Ok(Some(message)) };
        };

        // Count the message against the memory limit for requests. Also count the bytes that follow it in `buffered`,
        // because they may stay there for a long time: if the client does not read its replies, the server stops taking
        // messages from this reader.
        let message = connection.track_request(message).ok_or(MEMORY_EXHAUSTED)?;
        if self.buffered.is_empty() || self.is_unary {
            self.buffered = Bytes::new();
        } else if !std::mem::replace(&mut self.is_rest_charged, true) {
            self.buffered = connection.track_request(std::mem::take(&mut self.buffered)).ok_or(MEMORY_EXHAUSTED)?;
        }

        if is_compressed {
            self.compressed =
                Some(Box::new(Compressed { message, slot: Box::pin(scheduler::acquire_slot(connection)) }));
            return Ok(None);
        }
        Ok(Some(message))
    }

    /// Decompresses a message. For a client connection, it also reports the work to the fair scheduler ([`scheduler`]), and
    /// counts the decompressed bytes against the memory limit for requests.
    fn inflate(&self, message: &[u8]) -> Result<Bytes, Status> {
        let bytes_max = self.message_bytes_max as usize;
        let inflated = gzip::decompress(message, bytes_max);
        let Some(connection) = &self.connection else { return inflated };

        scheduler::record_work(
            INFLATE_FACTOR * (message.len() + inflated.as_ref().map_or(bytes_max, Bytes::len)) as u64,
        );
        connection.track_request(inflated?).ok_or(MEMORY_EXHAUSTED)
    }
}

/// Returns gRPC-Go's error for a truncated message, of which only the bytes `left` have arrived.
fn truncation_error(is_unary: bool, left: &[u8]) -> Status {
    match (is_unary, left.len() < FRAME_HEAD_BYTES) {
        (true, true) => Status::new(Code::Unknown, "EOF"),
        (true, false) => Status::new(Code::Unknown, "unexpected EOF"),
        (false, _) => Status::new(Code::Internal, "unexpected EOF"),
    }
}

/// Returns the length in the frame header at the start of `bytes`, or `None` if the header is incomplete.
pub fn announced(bytes: &[u8]) -> Option<usize> {
    let head = bytes.get(..FRAME_HEAD_BYTES)?;
    Some(u32::from_be_bytes([head[1], head[2], head[3], head[4]]) as usize)
}

/// Validates a message with [`check`], and decodes it.
pub fn decode<M: Message + Default>(
    bytes: Bytes,
    shape: &'static MessageShape,
    txn_levels_max: usize,
) -> Result<M, Status> {
    check(&bytes, shape, txn_levels_max)?;
    decode_checked(bytes)
}

/// Validates the wire format and the nesting depth of a message. Returns how many bytes the decoder will allocate in
/// addition to the contents of the fields.
pub fn check(bytes: &[u8], shape: &'static MessageShape, txn_levels_max: usize) -> Result<usize, Status> {
    shape::check(bytes, shape, txn_levels_max).map_err(|malformed| match malformed {
        Malformed::Wire => unparsable(),
        Malformed::TooDeep => {
            Status::new(Code::Internal, "grpc: error unmarshalling request: proto: exceeded maximum recursion depth")
        }
        Malformed::TooManyTxnLevels => {
            Status::new(Code::InvalidArgument, "etcdserver: too many operations in txn request")
        }
    })
}

/// Decodes a message that has passed [`check`].
pub fn decode_checked<M: Message + Default>(bytes: Bytes) -> Result<M, Status> {
    M::decode(bytes).map_err(|error| {
        // prost has no error kind for invalid UTF-8, so only the text identifies this case.
        if error.to_string().contains("UTF-8") {
            Status::new(Code::Internal, "grpc: error unmarshalling request: string field contains invalid UTF-8")
        } else {
            unparsable()
        }
    })
}

fn unparsable() -> Status {
    Status::new(Code::Internal, "grpc: error unmarshalling request: proto: cannot parse invalid wire-format data")
}

/// Encodes a message with its frame header, into a buffer of exactly the required size.
pub fn framed<M: Message>(message: &M) -> Bytes {
    let length = message.encoded_len();
    let mut bytes = Vec::with_capacity(FRAME_HEAD_BYTES + length);
    put_frame_head(&mut bytes, length);
    message.encode_raw(&mut bytes);
    Bytes::from(bytes)
}

/// Returns an already encoded message with a frame header in front of it.
pub fn framed_bytes(message: &[u8]) -> Bytes {
    let mut bytes = Vec::with_capacity(FRAME_HEAD_BYTES + message.len());
    put_frame_head(&mut bytes, message.len());
    bytes.extend_from_slice(message);
    Bytes::from(bytes)
}

/// Appends the frame header for an uncompressed message of `length` bytes.
pub fn put_frame_head(out: &mut Vec<u8>, length: usize) {
    let length = u32::try_from(length).expect("messages above gRPC's bound are refused before they are framed");
    out.push(0);
    out.extend_from_slice(&length.to_be_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::{MemoryPool, Resource};
    use futures::{FutureExt, StreamExt};
    use http_body::Frame;
    use http_body_util::StreamBody;
    use quorate_proto::etcdserverpb::{AuthUserGetRequest, PutRequest};
    use quorate_proto::shape::FLAT;
    use std::convert::Infallible;

    fn reader(pieces: Vec<&'static [u8]>, encoding: Option<&str>) -> MessageReader<impl Body<Data = Bytes> + Unpin> {
        let frames = pieces.into_iter().map(|piece| Ok::<_, Infallible>(Frame::data(Bytes::from_static(piece))));
        MessageReader::new(StreamBody::new(futures::stream::iter(frames)), 10, encoding.map(str::to_owned))
    }

    async fn all(mut reader: MessageReader<impl Body<Data = Bytes> + Unpin>) -> Vec<Result<Bytes, Status>> {
        let mut messages = Vec::new();
        while let Some(message) = poll_fn(|cx| reader.poll_message(cx)).await {
            let failed = message.is_err();
            messages.push(message);
            if failed {
                break;
            }
        }
        messages
    }

    #[tokio::test]
    async fn messages_come_whole_in_whatever_pieces_they_arrive() {
        let wire: &'static [u8] = b"\0\0\0\0\x03abc\0\0\0\0\0\0\0\0\0\x01x";
        let expected: Vec<Result<Bytes, Status>> =
            [&b"abc"[..], b"", b"x"].map(|message| Ok(Bytes::from_static(message))).into();
        for cut in 0..=wire.len() {
            assert_eq!(all(reader(vec![&wire[..cut], &wire[cut..]], None)).await, expected, "cut at {cut}");
        }
        let bytes = (0..wire.len()).map(|at| &wire[at..=at]).collect();
        assert_eq!(all(reader(bytes, None)).await, expected, "byte by byte");
    }

    /// A partial message is charged for at most twice the bytes that have arrived, whatever length it announces.
    #[tokio::test]
    async fn an_announced_length_reserves_no_memory() {
        const ANNOUNCED: u32 = 2_000_000;
        let wire = [&[0][..], &ANNOUNCED.to_be_bytes(), &[7; ANNOUNCED as usize]].concat();
        for pieces in [vec![3], vec![5], vec![5, 1, 1], vec![100, 16_000], vec![16_384; 60]] {
            let (memory_pool, arrived) = (MemoryPool::new(), pieces.iter().sum::<usize>());
            let mut rest = &wire[..];
            let frames: Vec<_> = pieces
                .iter()
                .map(|&length| Bytes::copy_from_slice(rest.split_off(..length).expect("it is long enough")))
                .map(|piece| Ok::<_, Infallible>(Frame::data(piece)))
                .collect();
            let body = StreamBody::new(futures::stream::iter(frames).chain(futures::stream::pending()));
            let mut reader = MessageReader::new(body, wire.len(), None).within(memory_pool.unattributed());
            assert!(poll_fn(|cx| reader.poll_message(cx)).now_or_never().is_none());

            let taken = memory_pool.taken(Resource::Requests);
            assert!((arrived..=2 * arrived).contains(&taken), "{taken} bytes for {pieces:?}");
            assert!(reader.partial.is_some_and(|partial| partial.capacity() <= taken) && reader.buffered.is_empty());
            drop(reader.arriving);
            assert_eq!(memory_pool.taken(Resource::Requests), 0);
        }
    }

    #[tokio::test]
    async fn frame_errors_match_those_of_grpc_go() {
        for (pieces, encoding, code, text) in [
            (
                vec![&b"\0\0\0\0\x0b"[..]],
                None,
                Code::ResourceExhausted,
                "grpc: received message larger than max (11 vs. 10)",
            ),
            (
                vec![&b"\0\xff\xff"[..], b"\xff\xffabc"],
                None,
                Code::ResourceExhausted,
                "grpc: received message larger than max (4294967295 vs. 10)",
            ),
            (vec![&b"\x02\0\0\0\0"[..]], None, Code::Internal, "grpc: received unexpected payload format 2"),
            (
                vec![&b"\x01\0\0\0\0"[..]],
                None,
                Code::Internal,
                "grpc: compressed flag set with identity or empty encoding",
            ),
            (
                vec![&b"\x01\0\0\0\x05abcde"[..]],
                Some("snappy"),
                Code::Unimplemented,
                "grpc: Decompressor is not installed for grpc-encoding \"snappy\"",
            ),
            (
                vec![&b"\x01\0\0\0\x02ab"[..]],
                Some("gzip"),
                Code::Internal,
                "grpc: failed to decompress the message: gzip: invalid header",
            ),
            (
                vec![&b"\0\0\0\0\0"[..]],
                Some("snappy"),
                Code::Unimplemented,
                "grpc: Decompressor is not installed for grpc-encoding \"snappy\"",
            ),
            (vec![&b"\0\0\0\0\x05ab"[..]], None, Code::Unknown, "unexpected EOF"),
            (vec![&b"\0\0"[..], b"\0"], None, Code::Unknown, "EOF"),
            (vec![&b"\x03\0\0\0\x03"[..]], None, Code::Unknown, "unexpected EOF"),
            (vec![&b"\x03"[..], b"\0", b"\0", b"\0", b"\x03"], None, Code::Unknown, "unexpected EOF"),
        ] {
            assert_eq!(reader(pieces, encoding).unary().await, Err(Status::new(code, text)));
        }
        assert_eq!(reader(vec![], None).unary().await.unwrap_err().code, Code::Internal);
    }

    #[test]
    fn decoding_failures_have_their_texts() {
        let broken = decode::<PutRequest>(Bytes::from_static(b"\xff\xff"), &FLAT, 1).unwrap_err();
        assert_eq!(broken, unparsable());
        let wrong_type = decode::<PutRequest>(Bytes::from_static(b"\x08\x01"), &FLAT, 1).unwrap_err();
        assert_eq!(wrong_type, unparsable());
        let text = decode::<AuthUserGetRequest>(Bytes::from_static(b"\x0a\x02\xff\xfe"), &FLAT, 1).unwrap_err();
        assert_eq!(text.message, "grpc: error unmarshalling request: string field contains invalid UTF-8");
    }

    #[test]
    fn a_framed_message_fills_its_buffer() {
        let request = PutRequest { key: "k".into(), ..Default::default() };
        assert_eq!(framed(&request), &b"\0\0\0\0\x03\x0a\x01k"[..]);
        assert_eq!(framed(&PutRequest::default()), &b"\0\0\0\0\0"[..]);
    }
}
