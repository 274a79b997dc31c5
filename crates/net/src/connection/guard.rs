//! A filter between a client's socket and the HTTP/2 library. It makes the library treat clients as gRPC-Go does.
//!
//! - A client that pings too often gets a GOAWAY frame, as from gRPC-Go: ENHANCE_YOUR_CALM, `too_many_pings`.
//! - The pings with which a client measures the connection are answered at a pace ([`super::ping_pacer`]).
//! - Large requests wait in the client while memory is scarce ([`super::flow_control`]).
//! - An invalid authority is replaced before the library refuses it ([`super::authority`]).
//! - Consecutive small DATA frames of a stream are joined, and the reading task yields to the handlers now and then. The
//!   library would treat tens of thousands of waiting small frames as an attack.
//! - Outgoing frames share a system call. The library alone would make two for each frame above 1 KiB.
//!
//! Frames are edited in place. The filter buffers an incomplete frame header or HEADERS frame until the rest arrives,
//! and never waits for a frame that is larger than the library accepts.

use super::PREFACE;
use super::authority::AuthorityRewriter;
use super::flow_control::FlowControl;
use super::frames::{ACK, DATA, END_STREAM, FrameTracker, GOAWAY, HEAD_BYTES, HEADERS, Head, PADDED, PING, RST_STREAM};
use super::ping_pacer::PingPacer;
use crate::memory::{MemoryPermit, Resource};
use bytes::{Buf, BytesMut};
use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::task::JoinHandle;

/// The library's default limit on the size of a frame. A larger HEADERS frame passes unchanged, and the library refuses it.
pub(super) const FRAME_BYTES_MAX: usize = 16_384;

/// The library counts a smaller DATA frame as overhead, so such frames are joined.
const SMALL_FRAME_BYTES: usize = 256;

/// The connection's task yields after it has forwarded this many small frames, so that the handlers can read them. With the
/// smallest window, the library lets only a hundred such frames wait.
const SMALL_FRAMES_PER_YIELD: usize = 64;

/// The connection's task yields to all other tasks of the thread after this many new calls, which take a few milliseconds. A
/// client may start a hundred thousand calls at once, and the library would accept them without a break.
const CALLS_PER_YIELD: usize = 512;

/// Outgoing frames gather until they have this size. One more frame may then be among them.
const GATHERED_BYTES_MAX: usize = 48 << 10;

/// The number of early pings that a client may send before it gets GOAWAY, as in gRPC-Go.
const STRIKES_MAX: u32 = 2;

/// The minimum interval between the pings of a client without open streams, as in gRPC-Go.
const IDLE_PING_INTERVAL: Duration = Duration::from_secs(2 * 3600);

const ENHANCE_YOUR_CALM: u32 = 0xb;
const TOO_MANY_PINGS: &[u8] = b"too_many_pings";

/// A byte stream whose HTTP/2 frames are filtered in both directions.
pub(super) struct Guard<S> {
    stream: S,
    inbound: Inbound,
    outbound: FrameTracker,
    /// The library's frames and the guard's own, until they are written together.
    outgoing: BytesMut,
    /// Counts `outgoing` in the memory budget while the client does not take it.
    unread: Option<MemoryPermit>,
    /// Whether the library's latest write was the rest of a large frame.
    is_mid_burst: bool,
    /// Bytes that were read but not forwarded to the library: complete frames first, then the start of a frame.
    held: BytesMut,
    /// How much of `held` is complete.
    complete: usize,
    /// Whether the rest of `held` has not been scanned yet.
    has_unscanned: bool,
    /// An empty task. It finishes after all tasks that were ready before it have run.
    pause: Option<JoinHandle<()>>,
    pending_goaway: Option<PendingGoaway>,
}

/// The layout of a buffer after a scan: the bytes that may be forwarded, a gap that edits have freed, and the incomplete
/// rest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Scanned {
    complete: usize,
    incomplete_at: usize,
    /// Whether the scan stopped early, so that other tasks can run before it continues.
    has_unscanned: bool,
}

/// The state of the scan of the client's frames.
struct Inbound {
    /// The number of bytes of the current frame that pass without inspection.
    skip: usize,
    pings: PingPolicy,
    ping_pacer: PingPacer,
    authorities: AuthorityRewriter,
    flow_control: Option<FlowControl>,
    /// The number of small frames that were forwarded since the task last yielded for them.
    small_frames: usize,
    /// The number of HEADERS frames that were forwarded since the task last yielded for them.
    calls: usize,
}

/// A GOAWAY frame for a client that pings too often, until it is sent.
struct PendingGoaway {
    goaway: BytesMut,
    /// Wakes the reading task when the frame that is being written is complete.
    waiting: Option<Waker>,
}

/// gRPC-Go's count of pings that come too soon.
struct PingPolicy {
    interval_min: Duration,
    last_ping: Option<Instant>,
    strikes: u32,
    /// Whether data or headers were sent since the last ping. If so, the next ping is always allowed.
    sent: bool,
    /// Streams that are open, ascending. Bounded by the library, which refuses more than `--max-concurrent-streams`.
    streams: VecDeque<u32>,
    last_stream: u32,
}

impl PingPolicy {
    fn new(interval_min: Duration) -> Self {
        Self { interval_min, last_ping: None, strikes: 0, sent: false, streams: VecDeque::new(), last_stream: 0 }
    }

    /// Records a ping at `now`, and returns whether the connection may stay open.
    fn allows(&mut self, now: Instant) -> bool {
        let last = self.last_ping.replace(now);
        if std::mem::take(&mut self.sent) {
            self.strikes = 0;
            return true;
        }
        let interval = if self.streams.is_empty() { IDLE_PING_INTERVAL } else { self.interval_min };
        // The first ping of a connection is never too early.
        if last.is_some_and(|last| last + interval > now) {
            self.strikes += 1;
        }
        self.strikes <= STRIKES_MAX
    }

    fn received(&mut self, head: Head) {
        match head.kind {
            HEADERS if head.stream > self.last_stream => {
                self.last_stream = head.stream;
                self.streams.push_back(head.stream);
            }
            RST_STREAM => self.close(head.stream),
            _ => {}
        }
    }

    /// Returns whether a client's stream was reset, or has been answered completely.
    fn is_closed(&self, stream: u32) -> bool {
        stream % 2 == 1 && stream <= self.last_stream && self.streams.binary_search(&stream).is_err()
    }

    /// Most streams end in the order in which they began.
    fn close(&mut self, stream: u32) {
        if self.streams.front() == Some(&stream) {
            self.streams.pop_front();
        } else if let Ok(position) = self.streams.binary_search(&stream) {
            self.streams.remove(position);
        }
    }

    fn record_sent(&mut self, head: Head) {
        if matches!(head.kind, DATA | HEADERS) {
            self.sent = true;
            if head.has(END_STREAM) {
                self.close(head.stream);
            }
        } else if head.kind == RST_STREAM {
            self.close(head.stream);
        }
    }
}

impl Inbound {
    fn new(pings: PingPolicy) -> Self {
        Self {
            skip: PREFACE.len(),
            pings,
            ping_pacer: PingPacer::default(),
            authorities: AuthorityRewriter::default(),
            flow_control: None,
            small_frames: 0,
            calls: 0,
        }
    }

    /// Scans the client's bytes, and rewrites, joins or drops frames in place. Returns `None` if the client pings too often.
    fn scan(&mut self, bytes: &mut [u8]) -> Option<Scanned> {
        // Where the next byte is read, and where it goes.
        let (mut from, mut to) = (0, 0);
        // The position and header of the previous frame, if the next frame may be joined to it.
        let mut open: Option<(usize, Head)> = None;
        loop {
            let skipped = self.skip.min(bytes.len() - from);
            shift(bytes, &mut from, &mut to, skipped);
            self.skip -= skipped;
            let scanned = Scanned {
                complete: to,
                incomplete_at: from,
                has_unscanned: self.small_frames >= SMALL_FRAMES_PER_YIELD,
            };
            if scanned.has_unscanned {
                return Some(scanned);
            }
            let Some(head) = bytes[from..].first_chunk::<HEAD_BYTES>().map(Head::read) else {
                return Some(scanned);
            };
            let content = from + HEAD_BYTES;
            let whole = content + head.length;
            let is_block = head.kind == HEADERS && head.length <= FRAME_BYTES_MAX;
            if is_block && whole > bytes.len() {
                return Some(scanned);
            }
            self.pings.received(head);
            if let Some(flow_control) = &mut self.flow_control {
                flow_control.received(head, || self.pings.streams.binary_search(&head.stream).is_ok());
            }
            self.calls += usize::from(head.kind == HEADERS);
            if is_block {
                let length = self.authorities.rewrite(head, &mut bytes[content..whole]);
                set_length(&mut bytes[from..], length);
                shift(bytes, &mut from, &mut to, HEAD_BYTES + length);
                (from, open) = (whole, None);
                continue;
            }
            if head.kind == PING && !head.has(ACK) {
                if !self.pings.allows(Instant::now()) {
                    return None;
                }
                let ping = bytes.get(content..whole).and_then(|ping| ping.try_into().ok());
                if head.stream == 0 && ping.is_some_and(|ping| self.ping_pacer.hold(ping)) {
                    from = whole;
                    continue;
                }
            }
            let is_open = head.kind == DATA && !head.has(END_STREAM) && !head.has(PADDED) && whole <= bytes.len();
            if is_open && head.length == 0 {
                // Drop an empty DATA frame. The library allows only a hundred of them on a connection.
                from = content;
                continue;
            }
            if head.kind == DATA && head.length == 0 && self.pings.is_closed(head.stream) {
                // Some clients end a request with a frame of its own, which can cross the reply. The library soon forgets such a
                // stream, counts the frame as an error, and closes a connection after 1,024 errors in its life.
                from = content;
                continue;
            }
            if let Some((at, before)) = &mut open
                && is_open
                && before.stream == head.stream
                && head.length < SMALL_FRAME_BYTES
                && before.length + head.length <= FRAME_BYTES_MAX
            {
                before.length += head.length;
                set_length(&mut bytes[*at..], before.length);
                from = content;
                shift(bytes, &mut from, &mut to, head.length);
                continue;
            }
            let may_wait = head.kind == DATA && !head.has(END_STREAM) && head.length < SMALL_FRAME_BYTES;
            self.small_frames += usize::from(may_wait);
            open = is_open.then_some((to, head));
            shift(bytes, &mut from, &mut to, HEAD_BYTES);
            self.skip = head.length;
        }
    }
}

fn set_length(frame: &mut [u8], length: usize) {
    assert!(length <= FRAME_BYTES_MAX, "an edited frame is one that the library accepts");
    frame[..3].copy_from_slice(&(length as u32).to_be_bytes()[1..]);
}

/// Moves `count` bytes from the read position to the write position, and advances both.
fn shift(bytes: &mut [u8], from: &mut usize, to: &mut usize, count: usize) {
    if from != to {
        assert!(*to < *from, "frames only shrink, so no unread byte is overwritten");
        bytes.copy_within(*from..*from + count, *to);
    }
    *from += count;
    *to += count;
}

impl<S> Guard<S> {
    /// `ping_interval_min`: the shortest time between pings of a client with open streams.
    pub(super) fn new(stream: S, ping_interval_min: Duration) -> Self {
        Self {
            stream,
            inbound: Inbound::new(PingPolicy::new(ping_interval_min)),
            outbound: FrameTracker::default(),
            outgoing: BytesMut::new(),
            unread: None,
            is_mid_burst: false,
            held: BytesMut::new(),
            complete: 0,
            has_unscanned: false,
            pause: None,
            pending_goaway: None,
        }
    }

    /// Lets `flow_control` control the windows of the client's streams.
    pub(super) fn with_flow_control(mut self, flow_control: FlowControl) -> Self {
        self.inbound.flow_control = Some(flow_control);
        self
    }

    fn queue_goaway(&mut self) {
        let mut goaway = BytesMut::new();
        goaway.extend_from_slice(&(8 + TOO_MANY_PINGS.len() as u32).to_be_bytes()[1..]);
        goaway.extend_from_slice(&[GOAWAY, 0, 0, 0, 0, 0]);
        goaway.extend_from_slice(&self.inbound.pings.last_stream.to_be_bytes());
        goaway.extend_from_slice(&ENHANCE_YOUR_CALM.to_be_bytes());
        goaway.extend_from_slice(TOO_MANY_PINGS);
        self.pending_goaway = Some(PendingGoaway { goaway, waiting: None });
    }

    /// Scans the bytes in `held`, and closes the gap that the scan leaves.
    fn scan_held(&mut self) -> Option<Scanned> {
        let scanned = self.inbound.scan(&mut self.held)?;
        let length = self.held.len();
        self.held.copy_within(scanned.incomplete_at..length, scanned.complete);
        self.held.truncate(scanned.complete + length - scanned.incomplete_at);
        (self.complete, self.has_unscanned) = (scanned.complete, scanned.has_unscanned);
        Some(scanned)
    }

    /// Tracks the outgoing frames in `bytes`. At the end of a frame, wakes the task that waits to send GOAWAY.
    fn record_written(&mut self, bytes: &[u8]) {
        let Inbound { pings, ping_pacer, flow_control, .. } = &mut self.inbound;
        self.outbound.follow(bytes, |head| {
            pings.record_sent(head);
            ping_pacer.sent(if head.kind == DATA { head.length } else { 0 });
            flow_control.iter_mut().for_each(|flow_control| flow_control.sent(head));
        });
        if self.outbound.is_between_frames()
            && let Some(waiting) = self.pending_goaway.as_mut().and_then(|pending_goaway| pending_goaway.waiting.take())
        {
            waiting.wake();
        }
    }

    /// Returns whether GOAWAY was sent. The library's further writes are then discarded.
    fn has_sent_goaway(&self) -> bool {
        self.pending_goaway.as_ref().is_some_and(|pending_goaway| pending_goaway.goaway.is_empty())
    }
}

impl<S: AsyncWrite + Unpin> Guard<S> {
    fn poll_outgoing(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.outgoing.is_empty() {
            match Pin::new(&mut self.stream).poll_write(cx, &self.outgoing)? {
                Poll::Ready(0) => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                Poll::Ready(written) => self.outgoing.advance(written),
                Poll::Pending => {
                    let count = |flow_control: &FlowControl| {
                        flow_control.connection().count(Resource::Buffers, self.outgoing.len())
                    };
                    self.unread = self.inbound.flow_control.as_ref().and_then(count);
                    return Poll::Pending;
                }
            }
        }

        // An idle connection keeps no buffer.
        (self.outgoing, self.unread) = (BytesMut::new(), None);
        Poll::Ready(Ok(()))
    }

    /// Writes the GOAWAY once the frame before it is complete.
    fn poll_goaway(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_outgoing(cx))?;
        let pending_goaway = self.pending_goaway.as_mut().expect("asked for while there is one");
        while !pending_goaway.goaway.is_empty() {
            if !self.outbound.is_between_frames() {
                pending_goaway.waiting = Some(cx.waker().clone());
                return Poll::Pending;
            }
            let written = ready!(Pin::new(&mut self.stream).poll_write(cx, &pending_goaway.goaway))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            pending_goaway.goaway.advance(written);
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Guard<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let guard = self.get_mut();
        loop {
            if guard.pending_goaway.is_some() {
                // The library sees only the end of the stream.
                return guard.poll_goaway(cx);
            }
            if guard.complete > 0 {
                let given = guard.complete.min(out.remaining());
                out.put_slice(&guard.held[..given]);
                guard.held.advance(given);
                guard.complete -= given;
                return Poll::Ready(Ok(()));
            }
            if let Some(pause) = &mut guard.pause {
                // A task without work does not fail.
                let _ = ready!(Pin::new(pause).poll(cx));
                guard.pause = None;
            }
            if guard.inbound.calls >= CALLS_PER_YIELD {
                guard.inbound.calls = 0;
                guard.pause = Some(tokio::spawn(async {}));
                continue;
            }
            if guard.inbound.small_frames >= SMALL_FRAMES_PER_YIELD {
                guard.inbound.small_frames = 0;
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            let before = out.filled().len();
            let scanned = if std::mem::take(&mut guard.has_unscanned) {
                guard.scan_held()
            } else {
                ready!(Pin::new(&mut guard.stream).poll_read(cx, out))?;
                let new = &mut out.filled_mut()[before..];
                if new.is_empty() {
                    return Poll::Ready(Ok(()));
                }
                if guard.held.is_empty() {
                    let scanned = guard.inbound.scan(new);
                    if let Some(Scanned { complete, incomplete_at, has_unscanned }) = scanned {
                        guard.held.extend_from_slice(&new[incomplete_at..]);
                        guard.has_unscanned = has_unscanned;
                        out.set_filled(before + complete);
                        if complete > 0 {
                            return Poll::Ready(Ok(()));
                        }
                    }
                    scanned
                } else {
                    guard.held.extend_from_slice(new);
                    out.set_filled(before);
                    guard.scan_held()
                }
            };
            if scanned.is_none() {
                out.set_filled(before);
                guard.queue_goaway();
            }
        }
    }
}

/// Has no vectored writes. With them, h2 flushes after each message of 256 bytes or more, instead of 1 KiB.
impl<S: AsyncWrite + Unpin> AsyncWrite for Guard<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let guard = self.get_mut();
        if guard.has_sent_goaway() {
            return Poll::Ready(Ok(bytes.len()));
        }
        if let Some(settings) =
            guard.inbound.flow_control.as_mut().and_then(|flow_control| flow_control.announce(bytes))
        {
            guard.outgoing = settings;
            return Poll::Ready(Ok(guard.outgoing.len()));
        }

        if guard.outgoing.len() >= GATHERED_BYTES_MAX {
            ready!(guard.poll_outgoing(cx))?;
        }
        let taken = &bytes[..bytes.len().min(FRAME_BYTES_MAX)];
        guard.is_mid_burst = !guard.outbound.is_between_frames();
        let gathered = guard.outgoing.len();
        if gathered + taken.len() > FRAME_BYTES_MAX {
            // More frames usually follow a full one, and a buffer that grows in steps is copied at each of them.
            guard.outgoing.reserve(GATHERED_BYTES_MAX + FRAME_BYTES_MAX - gathered);
        }
        guard.outgoing.extend_from_slice(taken);
        guard.record_written(taken);
        Poll::Ready(Ok(taken.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // The library flushes whenever it has been polled, and only behind a whole frame or block of headers.
        let guard = self.get_mut();
        if guard.pending_goaway.is_none() {
            debug_assert!(guard.outbound.is_between_frames(), "a frame is not split");
            guard.inbound.flow_control.iter_mut().for_each(|flow_control| flow_control.widen(cx, &mut guard.outgoing));
            guard.inbound.ping_pacer.release(cx, &mut guard.outgoing);
        }

        // It also flushes after each large frame, before it looks for the next one. Leave those bytes to the following
        // flush, which the wake-up makes certain.
        if std::mem::take(&mut guard.is_mid_burst) {
            cx.waker().wake_by_ref();
            return Poll::Ready(Ok(()));
        }
        ready!(guard.poll_outgoing(cx))?;
        Pin::new(&mut guard.stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let guard = self.get_mut();
        ready!(guard.poll_outgoing(cx))?;
        Pin::new(&mut guard.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests;
