//! Makes large requests wait in the client, by HTTP/2's flow control, while the memory for them is scarce.
//!
//! A client sends its simultaneous requests interleaved, so none is complete before nearly all have arrived. Leaving
//! some unread would not help: they would use up the connection's window, and stop the others too. So the client is
//! told a narrow window for each stream, and a stream that needs more is widened when there is room. The HTTP/2 library
//! has no windows for single streams, and takes all of them to be wide.

use super::STREAM_WINDOW_BYTES;
use super::frames::{DATA, END_STREAM, HEAD_BYTES, HEADERS, Head, RST_STREAM};
use crate::load::{MemoryPermit, Opened};
use bytes::{BufMut, BytesMut};
use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::task::Context;
use std::time::Duration;
use tokio::time::{Sleep, sleep};

const SETTINGS: u8 = 4;
const WINDOW_UPDATE: u8 = 8;
const INITIAL_WINDOW_SIZE: [u8; 2] = [0, 4];

/// The window with which a stream begins. It is HTTP/2's default, and etcd's.
const NARROW_BYTES: u32 = 65_535;
/// Without room, a connection's large requests are let in one after the other. A slow one holds up the next for so long.
const LONE_WAIT_MAX: Duration = Duration::from_millis(250);
/// A client that takes a frame of this size is reading a large answer.
const LARGE_FRAME_BYTES: usize = 16_000;

/// The flow control of one connection's requests.
pub(super) struct Intake {
    connection: Opened,
    is_announced: bool,
    /// The streams that have sent data, and have more to send.
    streams: BTreeMap<u32, Stream>,
    /// The streams that need a wide window. The oldest gets it first.
    waiting: BTreeSet<u32>,
    /// How many streams have ended while they waited. The next oldest are about to, so for each the newest goes first.
    expired: usize,
    /// The streams that need one and are being answered. Their handlers take one message at a time, so they do not wait.
    conversing: Vec<u32>,
    /// The stream that was let in without room, until it is answered.
    lone: Option<(u32, Pin<Box<Sleep>>)>,
}

#[derive(Default)]
struct Stream {
    received: usize,
    is_answered: bool,
    /// The room for what the client may still send.
    _invited: Option<MemoryPermit>,
}

impl Intake {
    pub(super) fn new(connection: Opened) -> Self {
        let (streams, waiting, conversing) = Default::default();
        Self { connection, is_announced: false, streams, waiting, expired: 0, conversing, lone: None }
    }

    pub(super) fn connection(&self) -> &Opened {
        &self.connection
    }

    /// Takes the first bytes that the library writes. Returns their SETTINGS frame with the narrow window in it.
    pub(super) fn announce(&mut self, bytes: &[u8]) -> Option<BytesMut> {
        if std::mem::replace(&mut self.is_announced, true) {
            return None;
        }
        let head = bytes.first_chunk().map(Head::read).filter(|head| head.kind == SETTINGS);
        let mut frame = BytesMut::from(&bytes[..HEAD_BYTES + head.expect("a server begins with its settings").length]);
        for setting in frame[HEAD_BYTES..].chunks_exact_mut(6).filter(|setting| setting[..2] == INITIAL_WINDOW_SIZE) {
            setting[2..].copy_from_slice(&NARROW_BYTES.to_be_bytes());
        }
        Some(frame)
    }

    /// Notes a frame of the client. `is_open` tells whether its stream is.
    pub(super) fn received(&mut self, head: Head, is_open: impl FnOnce() -> bool) {
        match head.kind {
            RST_STREAM => self.close(head.stream),
            DATA | HEADERS if head.has(END_STREAM) => self.forget(head.stream),
            DATA if is_open() => {
                // The stream asks at half of its window, so that it rarely has to stop.
                let (stream, half) = (self.streams.entry(head.stream).or_default(), NARROW_BYTES as usize / 2);
                let asks = stream.received < half && stream.received + head.length >= half;
                stream.received = stream.received.saturating_add(head.length);
                if asks && stream.is_answered {
                    self.conversing.push(head.stream);
                } else if asks {
                    self.waiting.insert(head.stream);
                }
            }
            _ => {}
        }
    }

    /// Notes a frame of the server.
    pub(super) fn sent(&mut self, head: Head) {
        if head.kind == DATA && head.length >= LARGE_FRAME_BYTES {
            self.connection.note_read();
        }

        match head.kind {
            RST_STREAM => self.close(head.stream),
            DATA | HEADERS if head.has(END_STREAM) => self.close(head.stream),
            DATA | HEADERS => {
                if let Some(stream) = self.streams.get_mut(&head.stream) {
                    (stream.is_answered, stream._invited) = (true, None);
                    self.conversing.extend(self.waiting.take(&head.stream));
                }
            }
            _ => {}
        }
    }

    fn forget(&mut self, stream: u32) {
        if self.streams.remove(&stream).is_some() {
            self.waiting.remove(&stream);
        }
    }

    fn close(&mut self, stream: u32) {
        self.expired += usize::from(self.waiting.contains(&stream));
        self.forget(stream);
        self.lone.take_if(|(lone, _)| *lone == stream);
    }

    /// Appends the frames that widen the streams which may go on. Wakes the task when another one may.
    pub(super) fn widen(&mut self, cx: &mut Context<'_>, frames: &mut BytesMut) {
        let mut widen = |stream: u32| {
            frames.put_slice(&[0, 0, 4, WINDOW_UPDATE, 0]);
            frames.put_u32(stream);
            frames.put_u32(STREAM_WINDOW_BYTES - NARROW_BYTES);
        };
        self.conversing.drain(..).for_each(&mut widen);

        while let Some(&next) = if self.expired > 0 { self.waiting.last() } else { self.waiting.first() } {
            let invited = self.connection.invite(STREAM_WINDOW_BYTES as usize);
            if invited.is_none() {
                if self.lone.as_mut().is_some_and(|(_, wait)| wait.as_mut().poll(cx).is_pending()) {
                    return;
                }
                self.lone = Some((next, Box::pin(sleep(LONE_WAIT_MAX))));
            }

            self.waiting.remove(&next);
            self.streams.get_mut(&next).expect("a waiting stream is known")._invited = invited;
            self.expired = self.expired.saturating_sub(1);
            widen(next);
        }
        self.expired = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::Loads;
    use std::task::Waker;

    fn widened(intake: &mut Intake) -> Vec<u32> {
        let mut frames = BytesMut::new();
        intake.widen(&mut Context::from_waker(Waker::noop()), &mut frames);
        frames.chunks(HEAD_BYTES + 4).map(|frame| Head::read(frame.first_chunk().unwrap()).stream).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn without_room_large_requests_go_one_after_the_other() {
        let connection = Loads::new().unattributed();
        let held = connection.hold_request(200 << 20);
        let mut intake = Intake::new(connection);
        let frame = |kind, flags, stream| Head { length: 16_384, kind, flags, stream };
        for stream in [1, 3, 5, 7, 9, 11, 13, 15].repeat(3) {
            intake.received(frame(DATA, 0, stream), || true);
        }
        assert_eq!(widened(&mut intake), [1]);

        intake.received(frame(DATA, END_STREAM, 1), || true);
        intake.sent(frame(HEADERS, 0, 9));
        assert_eq!(widened(&mut intake), [9], "a watch does not wait");

        intake.sent(frame(HEADERS, END_STREAM, 1));
        assert_eq!(widened(&mut intake), [3]);
        tokio::time::advance(2 * LONE_WAIT_MAX).await;
        assert_eq!(widened(&mut intake), [5], "a request that hangs stops no other");

        intake.received(frame(RST_STREAM, 0, 7), || true);
        drop(held);
        assert_eq!(widened(&mut intake), [15, 11, 13], "the oldest has expired");
    }
}
