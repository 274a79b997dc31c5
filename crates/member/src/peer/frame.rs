//! The framing of messages between members. A frame consists of a length, a checksum and the payload. The reader checks
//! the length before it allocates memory, so a garbage length costs no memory.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quorate_proto::shape::NoMessage;
use thiserror::Error;
use tokio::io::{AsyncRead, AsyncReadExt};

/// Size of a frame's header: a u32 length and a u32 CRC-32C, both big-endian.
pub(super) const HEADER_BYTES: usize = 8;
/// Buffer space that is reserved for each read, in bytes.
const READ_BYTES: usize = 64 << 10;

/// The reason why a frame could not be read. The connection is then closed.
#[derive(Debug, Error)]
pub(super) enum FrameError {
    /// The connection broke or ended inside a frame.
    #[error("{0}")]
    Io(#[from] std::io::Error),
    /// The frame exceeds the maximum length.
    #[error("a frame of {length} bytes; at most {length_max} are allowed")]
    TooLong {
        /// The length in the frame's header.
        length: usize,
        /// The maximum length.
        length_max: usize,
    },
    /// The payload does not match its checksum.
    #[error("a frame with a wrong checksum")]
    Checksum,
    /// The payload is not a valid message.
    #[error("a frame that is no message: {0}")]
    Message(#[from] NoMessage),
}

/// Returns the frame header for a payload with the given checksum.
pub(super) fn header(payload: &[u8], checksum: u32) -> [u8; HEADER_BYTES] {
    let length = u32::try_from(payload.len()).expect("frames are bounded far below 4 GiB");
    (u64::from(length) << 32 | u64::from(checksum)).to_be_bytes()
}

/// Returns the frame for a payload.
pub(super) fn frame(payload: &[u8]) -> Bytes {
    [&header(payload, crc32c::crc32c(payload)), payload].concat().into()
}

/// Encodes a message directly into a frame, without an intermediate copy.
pub(super) fn frame_message(message: &impl prost::Message) -> Bytes {
    let mut framed = BytesMut::with_capacity(HEADER_BYTES + message.encoded_len());
    framed.put_bytes(0, HEADER_BYTES);
    message.encode_raw(&mut framed);
    let (head, payload) = framed.split_at_mut(HEADER_BYTES);
    head.copy_from_slice(&header(payload, crc32c::crc32c(payload)));
    framed.freeze()
}

/// A decoded frame header.
struct Header {
    /// Length of the payload, in bytes.
    length: usize,
    /// CRC-32C of the payload.
    checksum: u32,
}

/// Splits an incoming byte stream into frames.
pub(super) struct FrameReader {
    buffer: BytesMut,
    length_max: usize,
}

impl FrameReader {
    /// Creates a reader. `buffered` holds the bytes that were already read from the connection.
    pub(super) fn new(buffered: &[u8], length_max: usize) -> Self {
        Self { buffer: BytesMut::from(buffered), length_max }
    }

    /// Returns the next frame's payload, or `None` if the connection ended between frames. Cancel-safe.
    pub(super) async fn next(&mut self, from: &mut (impl AsyncRead + Unpin)) -> Result<Option<Bytes>, FrameError> {
        let Some(Header { length, checksum }) = self.buffer_frame(from, 0).await? else { return Ok(None) };
        // Copy the payload. Log entries that are decoded from it live long, and must not keep the read buffer alive.
        let payload = Bytes::copy_from_slice(&self.buffer[..length]);
        self.buffer.advance(length);
        if crc32c::crc32c(&payload) == checksum { Ok(Some(payload)) } else { Err(FrameError::Checksum) }
    }

    /// Like [`Self::next`], but neither verifies nor copies the payload. This is for chunks of a snapshot, which have
    /// checksums of their own and are dropped soon. `length_max` is the largest expected payload, for which space is
    /// reserved at once.
    pub(super) async fn next_chunk(
        &mut self,
        from: &mut (impl AsyncRead + Unpin),
        length_max: usize,
    ) -> Result<Option<Bytes>, FrameError> {
        let Some(Header { length, .. }) = self.buffer_frame(from, length_max).await? else { return Ok(None) };
        Ok(Some(self.buffer.split_to(length).freeze()))
    }

    /// Reads until the buffer holds a whole frame, then removes and returns the frame's header. `expected_bytes` is the expected
    /// size of the payload, or 0 to read in steps of [`READ_BYTES`].
    async fn buffer_frame(
        &mut self,
        from: &mut (impl AsyncRead + Unpin),
        expected_bytes: usize,
    ) -> Result<Option<Header>, FrameError> {
        loop {
            if let Some(header) = self.take_header()? {
                return Ok(Some(header));
            }

            let read = if expected_bytes == 0 {
                self.buffer.reserve(READ_BYTES);
                from.read_buf(&mut self.buffer).await?
            } else {
                // Read no further than the next frame's header. Any bytes of the next payload would have to be moved
                // when space is reserved for that payload.
                let header = self.buffer.first_chunk::<HEADER_BYTES>();
                let length = header.map_or(expected_bytes, |header| (&header[..]).get_u32() as usize);
                let missing = 2 * HEADER_BYTES + length - self.buffer.len();
                self.buffer.reserve(missing);
                from.read_buf(&mut (&mut self.buffer).limit(missing)).await?
            };

            if read == 0 {
                return if self.buffer.is_empty() {
                    Ok(None)
                } else {
                    Err(std::io::Error::from(std::io::ErrorKind::UnexpectedEof).into())
                };
            }
        }
    }

    /// Removes and returns the next header if its whole frame is buffered. An excessive length fails at once.
    fn take_header(&mut self) -> Result<Option<Header>, FrameError> {
        let Some(header) = self.buffer.first_chunk::<HEADER_BYTES>() else { return Ok(None) };
        let mut header = &header[..];
        let length = header.get_u32() as usize;
        let checksum = header.get_u32();
        if length > self.length_max {
            return Err(FrameError::TooLong { length, length_max: self.length_max });
        }
        if self.buffer.len() < HEADER_BYTES + length {
            return Ok(None);
        }
        self.buffer.advance(HEADER_BYTES);
        Ok(Some(Header { length, checksum }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::quoratepb::{PeerMessage, RaftMessage, peer_message};
    use tokio::io::AsyncWriteExt;

    fn run<T>(future: impl Future<Output = T>) -> T {
        tokio::runtime::Builder::new_current_thread().build().expect("runtime").block_on(future)
    }

    async fn read_all(bytes: &[u8], length_max: usize) -> Result<Vec<Bytes>, FrameError> {
        let mut reader = FrameReader::new(&[], length_max);
        let mut from = bytes;
        let mut frames = Vec::new();
        while let Some(payload) = reader.next(&mut from).await? {
            frames.push(payload);
        }
        Ok(frames)
    }

    #[test]
    fn frames_survive_any_cut() {
        let payloads = [Bytes::from_static(b"one"), Bytes::new(), Bytes::from(vec![7; 200_000])];
        let all: Vec<u8> = payloads.iter().flat_map(|payload| frame(payload)).collect();
        for chunk in [1, 7, 4096, all.len()] {
            let frames = run(async {
                let (mut sender, mut receiver) = tokio::io::duplex(chunk);
                let mut reader = FrameReader::new(&all[..3], 1 << 20);
                let write = async {
                    sender.write_all(&all[3..]).await.expect("write");
                    drop(sender);
                };
                let read = async {
                    let mut frames = Vec::new();
                    while let Some(payload) = reader.next(&mut receiver).await.expect("frame") {
                        frames.push(payload);
                    }
                    frames
                };
                tokio::join!(write, read).1
            });
            assert_eq!(frames, payloads, "pieces of {chunk}");
        }
    }

    #[test]
    fn a_message_is_framed_like_its_bytes() {
        let raft = RaftMessage { from: 1, to: 2, term: 3, ..RaftMessage::default() };
        let message = PeerMessage { kind: Some(peer_message::Kind::Raft(raft)) };
        assert_eq!(frame_message(&message), frame(&prost::Message::encode_to_vec(&message)));
    }

    #[test]
    fn a_changed_byte_is_found() {
        let good = frame(b"payload");
        for at in 4..good.len() {
            let mut bad = good.to_vec();
            bad[at] ^= 1;
            assert!(matches!(run(read_all(&bad, 1 << 20)), Err(FrameError::Checksum)), "byte {at}");
        }
    }

    #[test]
    fn an_oversized_length_is_refused_before_allocation() {
        let mut reader = FrameReader::new(&[], 1000);
        let bytes = [0xff; HEADER_BYTES];
        let result = run(async { reader.next(&mut &bytes[..]).await });
        assert!(matches!(result, Err(FrameError::TooLong { length_max: 1000, .. })));
        assert!(reader.buffer.capacity() <= 2 * READ_BYTES);
    }

    #[test]
    fn an_end_inside_a_frame_is_an_error() {
        let whole = frame(b"payload");
        for length in 1..whole.len() {
            let result = run(read_all(&whole[..length], 1000));
            assert!(matches!(result, Err(FrameError::Io(_))), "cut at {length}");
        }
        assert!(run(read_all(&[], 1000)).expect("a clean end").is_empty());
    }
}
