//! Finds the boundaries and headers of HTTP/2 frames in a byte stream, for [`super::guard`].
//!
//! It buffers no payload.

/// The size of a frame header.
pub(super) const HEAD_BYTES: usize = 9;

pub(super) const DATA: u8 = 0;
pub(super) const HEADERS: u8 = 1;
pub(super) const RST_STREAM: u8 = 3;
pub(super) const PING: u8 = 6;
pub(super) const GOAWAY: u8 = 7;

/// In DATA and HEADERS: the sender's last frame of the stream.
pub(super) const END_STREAM: u8 = 0x1;
/// In PING: the frame acknowledges a ping.
pub(super) const ACK: u8 = 0x1;
/// In DATA and HEADERS: the payload begins with the length of the padding at its end.
pub(super) const PADDED: u8 = 0x8;
/// In HEADERS: no CONTINUATION follows.
pub(super) const END_HEADERS: u8 = 0x4;
/// In HEADERS: five bytes about priorities come first.
pub(super) const PRIORITY: u8 = 0x20;

/// A frame header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Head {
    pub(super) length: usize,
    pub(super) kind: u8,
    pub(super) flags: u8,
    pub(super) stream: u32,
}

impl Head {
    pub(super) fn read(bytes: &[u8; HEAD_BYTES]) -> Self {
        let [l0, l1, l2, kind, flags, stream @ ..] = *bytes;
        Self {
            length: u32::from_be_bytes([0, l0, l1, l2]) as usize,
            kind,
            flags,
            stream: u32::from_be_bytes(stream) & 0x7fff_ffff,
        }
    }

    pub(super) fn has(self, flag: u8) -> bool {
        self.flags & flag != 0
    }
}

/// Tracks the outgoing frames, and reports each frame header as soon as it is complete.
#[derive(Default)]
pub(super) struct FrameTracker {
    head: [u8; HEAD_BYTES],
    head_bytes: usize,
    /// Bytes of the current frame's content that are to come.
    left: usize,
}

impl FrameTracker {
    /// Whether the last frame is complete.
    pub(super) fn is_between_frames(&self) -> bool {
        self.head_bytes == 0 && self.left == 0
    }

    pub(super) fn follow(&mut self, mut bytes: &[u8], mut on_head: impl FnMut(Head)) {
        while !bytes.is_empty() {
            debug_assert!(self.head_bytes == 0 || self.left == 0, "a frame begins after the previous payload");
            let content = self.left.min(bytes.len());
            self.left -= content;
            bytes = &bytes[content..];
            let taken = bytes.len().min(HEAD_BYTES - self.head_bytes);
            self.head[self.head_bytes..self.head_bytes + taken].copy_from_slice(&bytes[..taken]);
            self.head_bytes += taken;
            bytes = &bytes[taken..];
            if self.head_bytes == HEAD_BYTES {
                let head = Head::read(&self.head);
                on_head(head);
                (self.head_bytes, self.left) = (0, head.length);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn head(kind: u8, flags: u8, stream: u32, content: &[u8]) -> Vec<u8> {
        let mut bytes = (content.len() as u32).to_be_bytes()[1..].to_vec();
        bytes.extend_from_slice(&[kind, flags]);
        bytes.extend_from_slice(&stream.to_be_bytes());
        bytes.extend_from_slice(content);
        bytes
    }

    #[test]
    fn heads_are_found_in_whatever_pieces_they_pass() {
        let wire = [head(HEADERS, 4, 1, b"abc"), head(DATA, 1, 1, b""), head(PING, 0, 0, &[0; 8])].concat();
        for size in 1..=wire.len() {
            let mut follower = FrameTracker::default();
            let mut seen = Vec::new();
            for piece in wire.chunks(size) {
                follower.follow(piece, |head| seen.push((head.kind, head.flags, head.stream, head.length)));
            }
            assert_eq!(seen, [(HEADERS, 4, 1, 3), (DATA, 1, 1, 0), (PING, 0, 0, 8)], "{size} bytes at a time");
            assert!(follower.is_between_frames());
            follower.follow(&wire[..5], |_| {});
            assert!(!follower.is_between_frames());
        }
    }
}
