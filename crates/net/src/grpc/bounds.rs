//! The boundaries of framed messages that pass in pieces.

use crate::grpc::request::FRAME_HEAD_BYTES;
use crate::grpc::status::{Code, Status};

/// Follows framed messages without holding them.
#[derive(Debug)]
pub struct MessageBounds {
    bytes_max: u32,
    /// The bytes of the current frame's head that have passed.
    head_bytes: u8,
    /// The length in the head so far, then the bytes of the message that are to come.
    left: u32,
}

impl MessageBounds {
    /// For messages of at most `bytes_max`.
    pub fn new(bytes_max: usize) -> Self {
        Self { bytes_max: u32::try_from(bytes_max).unwrap_or(u32::MAX), head_bytes: 0, left: 0 }
    }

    /// Whether a message has begun and not ended.
    pub fn is_inside(&self) -> bool {
        self.head_bytes > 0
    }

    /// Returns how many messages end in the next bytes, or an error if one is too long.
    pub fn check(&mut self, mut bytes: &[u8]) -> Result<u64, Status> {
        let mut messages = 0;
        loop {
            while usize::from(self.head_bytes) < FRAME_HEAD_BYTES {
                let Some((&byte, rest)) = bytes.split_first() else { return Ok(messages) };
                // The four bytes of the length shift the flag out.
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
