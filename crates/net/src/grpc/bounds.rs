//! Tracks the boundaries of gRPC messages in a byte stream that passes in arbitrary pieces.

use crate::grpc::request::FRAME_HEAD_BYTES;
use crate::grpc::status::{Code, Status};

/// Tracks where framed messages start and end, without buffering them.
#[derive(Debug)]
pub struct MessageBounds {
    bytes_max: u32,
    /// Number of bytes of the current message's frame header that were consumed so far.
    head_bytes: u8,
    /// Number of bytes of the current message that are still to come. While the frame header is incomplete, this field
    /// instead collects the header's bytes, to assemble the message's length from them.
    left: u32,
}

impl MessageBounds {
    /// Creates a tracker for messages of at most `bytes_max` bytes.
    pub fn new(bytes_max: usize) -> Self {
        Self { bytes_max: u32::try_from(bytes_max).unwrap_or(u32::MAX), head_bytes: 0, left: 0 }
    }

    /// Returns whether the bytes so far end in the middle of a message.
    pub fn is_inside(&self) -> bool {
        self.head_bytes > 0
    }

    /// Consumes the next bytes of the stream. Returns how many messages end in them, or an error if a message is too
    /// long.
    pub fn check(&mut self, mut bytes: &[u8]) -> Result<u64, Status> {
        let mut messages = 0;
        loop {
            while usize::from(self.head_bytes) < FRAME_HEAD_BYTES {
                let Some((&byte, rest)) = bytes.split_first() else { return Ok(messages) };
                // The header is one flag byte and a four-byte length. After all five bytes are shifted in, the flag has
                // dropped out of the `u32`, and only the length remains.
                self.left = self.left << 8 | u32::from(byte);
                self.head_bytes += 1;
                bytes = rest;
            }
            if self.left > self.bytes_max {
                let text = format!("grpc: received message larger than max ({} vs. {})", self.left, self.bytes_max);
                return Err(Status::new(Code::ResourceExhausted, text));
            }

            let passed = bytes.len().min(self.left as usize);
            self.left -= passed as u32;
            bytes = &bytes[passed..];
            if self.left > 0 {
                return Ok(messages);
            }
            messages += 1;
            self.head_bytes = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::grpc::request::framed_bytes;

    #[test]
    fn ends_are_found_wherever_the_bytes_are_cut() {
        let bytes = [framed_bytes(b""), framed_bytes(&[7; 300]), framed_bytes(b"x")].concat();
        for cut in 0..=bytes.len() {
            let mut bounds = MessageBounds::new(300);
            let first = bounds.check(&bytes[..cut]).unwrap();
            assert_eq!(bounds.is_inside(), ![0, 5, 310, 316].contains(&cut), "at {cut}");
            assert_eq!(first + bounds.check(&bytes[cut..]).unwrap(), 3);
        }
        let status = MessageBounds::new(299).check(&bytes).unwrap_err();
        assert_eq!(status.message, "grpc: received message larger than max (300 vs. 299)");
    }
}
