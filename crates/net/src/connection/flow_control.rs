//! Makes large requests wait in the client, by HTTP/2's flow control, while the memory for them is scarce.
//!
//! A client sends its simultaneous requests interleaved, so none is complete before nearly all have arrived. Leaving some
//! unread would not help: they would use up the connection's window, and stop the others too. So the server announces a
//! narrow window for each stream, and widens a stream that needs more when the budget allows it. The HTTP/2 library cannot
//! set the window of a single stream, and assumes that all of them are wide.

use super::STREAM_WINDOW_BYTES;
use super::frames::{DATA, END_STREAM, HEAD_BYTES, HEADERS, Head, RST_STREAM};
use crate::memory::{ConnectionHandle, MemoryPermit};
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
/// While memory is scarce, a connection's large requests are admitted one at a time. A slow one delays the next by at most
/// this.
const SERIAL_WAIT_MAX: Duration = Duration::from_millis(250);
/// A client that accepts a frame of this size is reading a large response.
const LARGE_FRAME_BYTES: usize = 16_000;

/// The flow control of one connection's requests.
pub(super) struct FlowControl {
    connection: ConnectionHandle,
    is_announced: bool,
    /// The streams that have sent data, and have more to send.
    streams: BTreeMap<u32, Stream>,
    /// The streams that need a wide window. The oldest gets it first.
    waiting: BTreeSet<u32>,
    /// How many streams have ended while they waited. The next oldest are about to, so for each the newest goes first.
    expired: usize,
    /// The streams that need a wide window and whose response has begun. Their handlers read one message at a time, so they
    /// are widened at once.
    responding: Vec<u32>,
    /// The stream that was admitted without a permit, and the time for which it blocks the next one. Cleared when the stream
    /// closes.
    serial: Option<(u32, Pin<Box<Sleep>>)>,
}

#[derive(Default)]
struct Stream {
    received: usize,
    has_response: bool,
    /// The permit for the bytes that the client may still send.
    _permit: Option<MemoryPermit>,
}

impl FlowControl {
    pub(super) fn new(connection: ConnectionHandle) -> Self {
        let (streams, waiting, responding) = Default::default();
        Self { connection, is_announced: false, streams, waiting, expired: 0, responding, serial: None }
    }

    pub(super) fn connection(&self) -> &ConnectionHandle {
        &self.connection
    }

    /// Takes the first bytes that the library writes. Returns their SETTINGS frame with the narrow window in it.
    pub(super) fn announce(&mut self, bytes: &[u8]) -> Option<BytesMut> {
        if std::mem::replace(&mut self.is_announced, true) {
            return None;
        }
        let head = bytes.first_chunk().map(Head::read).filter(|head| head.kind == SETTINGS);
        let mut frame = BytesMut::from(&bytes[..HEAD_BYTES + head.expect("a server begins with its settings").length]);
        let (settings, _) = frame[HEAD_BYTES..].as_chunks_mut::<6>();
        for setting in settings.iter_mut().filter(|setting| setting[..2] == INITIAL_WINDOW_SIZE) {
            setting[2..].copy_from_slice(&NARROW_BYTES.to_be_bytes());
        }
        Some(frame)
    }

    /// Records a frame from the client. `is_open` returns whether the frame's stream is open.
    pub(super) fn received(&mut self, head: Head, is_open: impl FnOnce() -> bool) {
        match head.kind {
            RST_STREAM => self.close(head.stream),
            DATA | HEADERS if head.has(END_STREAM) => self.forget(head.stream),
            DATA if is_open() => {
                // A stream needs a wide window once it has used half of the narrow one, so that the client rarely has to
                // stop.
                let (stream, half) = (self.streams.entry(head.stream).or_default(), NARROW_BYTES as usize / 2);
                let needs_window = stream.received < half && stream.received + head.length >= half;
                stream.received = stream.received.saturating_add(head.length);
                if needs_window && stream.has_response {
                    self.responding.push(head.stream);
                } else if needs_window {
                    self.waiting.insert(head.stream);
                }
            }
            _ => {}
        }
    }

    /// Records a frame from the server.
    pub(super) fn sent(&mut self, head: Head) {
        if head.kind == DATA && head.length >= LARGE_FRAME_BYTES {
            self.connection.record_read();
        }

        match head.kind {
            RST_STREAM => self.close(head.stream),
            DATA | HEADERS if head.has(END_STREAM) => self.close(head.stream),
            DATA | HEADERS => {
                if let Some(stream) = self.streams.get_mut(&head.stream) {
                    (stream.has_response, stream._permit) = (true, None);
                    self.responding.extend(self.waiting.take(&head.stream));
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
        self.serial.take_if(|(serial, _)| *serial == stream);
    }

    /// Appends a WINDOW_UPDATE frame for each stream that may continue. Wakes the task when the next stream may.
    pub(super) fn widen(&mut self, cx: &mut Context<'_>, frames: &mut BytesMut) {
        let mut widen = |stream: u32| {
            frames.put_slice(&[0, 0, 4, WINDOW_UPDATE, 0]);
            frames.put_u32(stream);
            frames.put_u32(STREAM_WINDOW_BYTES - NARROW_BYTES);
        };
        self.responding.drain(..).for_each(&mut widen);

        while let Some(&next) = if self.expired > 0 { self.waiting.last() } else { self.waiting.first() } {
            let permit = self.connection.try_reserve_window(STREAM_WINDOW_BYTES as usize);
            if permit.is_none() {
                if self.serial.as_mut().is_some_and(|(_, wait)| wait.as_mut().poll(cx).is_pending()) {
                    return;
                }
                self.serial = Some((next, Box::pin(sleep(SERIAL_WAIT_MAX))));
            }

            self.waiting.remove(&next);
            self.streams.get_mut(&next).expect("a waiting stream is known")._permit = permit;
            self.expired = self.expired.saturating_sub(1);
            widen(next);
        }
        self.expired = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::MemoryPool;
    use std::task::Waker;

    fn widened(flow_control: &mut FlowControl) -> Vec<u32> {
        let mut frames = BytesMut::new();
        flow_control.widen(&mut Context::from_waker(Waker::noop()), &mut frames);
        frames.chunks(HEAD_BYTES + 4).map(|frame| Head::read(frame.first_chunk().unwrap()).stream).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn large_requests_are_serialized_while_memory_is_scarce() {
        let connection = MemoryPool::new().unattributed();
        let held = connection.reserve_request(200 << 20);
        let mut flow_control = FlowControl::new(connection);
        let frame = |kind, flags, stream| Head { length: 16_384, kind, flags, stream };
        for stream in [1, 3, 5, 7, 9, 11, 13, 15].repeat(3) {
            flow_control.received(frame(DATA, 0, stream), || true);
        }
        assert_eq!(widened(&mut flow_control), [1]);

        flow_control.received(frame(DATA, END_STREAM, 1), || true);
        flow_control.sent(frame(HEADERS, 0, 9));
        assert_eq!(widened(&mut flow_control), [9], "a watch does not wait");

        flow_control.sent(frame(HEADERS, END_STREAM, 1));
        assert_eq!(widened(&mut flow_control), [3]);
        tokio::time::advance(2 * SERIAL_WAIT_MAX).await;
        assert_eq!(widened(&mut flow_control), [5], "a request that hangs stops no other");

        flow_control.received(frame(RST_STREAM, 0, 7), || true);
        drop(held);
        assert_eq!(widened(&mut flow_control), [15, 11, 13], "the oldest has expired");
    }
}
