//! A filter between a client's socket and the HTTP/2 library. It makes the library treat clients as gRPC-Go does.
//!
//! - A client that pings more often than it may is told GOAWAY, as by gRPC-Go: ENHANCE_YOUR_CALM, `too_many_pings`.
//! - The pings with which a client measures the connection are answered at a pace ([`super::pongs`]).
//! - Large requests wait in the client while memory is scarce ([`super::intake`]).
//! - An invalid authority is replaced before the library refuses it ([`super::authority`]).
//! - Small messages that come one behind the other on a stream are joined into one frame, and the connection's reader gives
//!   way to theirs now and then: for the library, tens of thousands of small frames that wait are an attack.
//! - Outgoing frames share a system call. The library alone would make two for each frame above 1 KiB.
//!
//! Frames are edited in place. The filter buffers an incomplete frame header or HEADERS frame until the rest arrives,
//! and never waits for a frame that is larger than the library accepts.

use super::PREFACE;
use super::authority::Authorities;
use super::frames::{ACK, DATA, END_STREAM, Follower, GOAWAY, HEAD_BYTES, HEADERS, Head, PADDED, PING, RST_STREAM};
use super::intake::Intake;
use super::pongs::Pongs;
use crate::load::{MemoryPermit, Resource};
use bytes::{Buf, BytesMut};
use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::task::JoinHandle;

/// A larger HEADERS frame is the library's to refuse: its default bound on frames.
pub(super) const FRAME_BYTES_MAX: usize = 16_384;

/// A DATA frame below this costs the library more than it carries (its figure); such frames are joined.
const SMALL_FRAME_BYTES: usize = 256;

/// Small frames given on before those who wait for them get a turn: fewer than the hundred that the library lets wait where
/// the window is smallest.
const SMALL_FRAMES_A_TURN: usize = 64;

/// Calls that begin before everything else on the thread has its turn: a few milliseconds. A client may begin a hundred thousand
/// at once, which the library would take one behind the other.
const CALLS_A_TURN: usize = 512;

/// Outgoing frames gather until they have this size. One more frame may then be among them.
const GATHERED_BYTES_MAX: usize = 48 << 10;

/// Pings that come too soon before the client is told off (gRPC-Go's figure).
const STRIKES_MAX: u32 = 2;

/// Without a stream, pings further apart than this are fine (gRPC-Go's figure).
const IDLE_PING_INTERVAL: Duration = Duration::from_secs(2 * 3600);

const ENHANCE_YOUR_CALM: u32 = 0xb;
const TOO_MANY_PINGS: &[u8] = b"too_many_pings";

/// A stream of HTTP/2 frames under guard.
pub(super) struct Guard<S> {
    stream: S,
    inbound: Inbound,
    outbound: Follower,
    /// The library's frames and the guard's own, until they are written together.
    outgoing: BytesMut,
    /// Counts `outgoing` in the memory budget while the client does not take it.
    unread: Option<MemoryPermit>,
    /// Whether the library's latest write was the rest of a large frame.
    is_mid_burst: bool,
    /// Read, and not given on: at first what is complete, then the beginning of a frame.
    held: BytesMut,
    /// How much of `held` is complete.
    complete: usize,
    /// Whether the rest of `held` was not looked at.
    is_more: bool,
    /// Ends when everything that was ready has run.
    pause: Option<JoinHandle<()>>,
    refusal: Option<Refusal>,
}

/// Bytes that were looked at: first what may be given on, then what was joined away, then what is incomplete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Looked {
    complete: usize,
    incomplete_at: usize,
    /// Others have their turn before the rest is looked at.
    is_more: bool,
}

/// What is known from the frames that came.
struct Inbound {
    /// Bytes of the current frame that need no look.
    skip: usize,
    pings: PingPolicy,
    pongs: Pongs,
    authorities: Authorities,
    intake: Option<Intake>,
    /// Small frames given on since the last turn of others.
    small_frames: usize,
    /// Heads of calls given on since then.
    calls: usize,
}

/// The client is being told off.
struct Refusal {
    goaway: BytesMut,
    /// The reader, who waits until the frame that is being written is complete.
    waiting: Option<Waker>,
}

/// gRPC-Go's count of pings that come too soon.
struct PingPolicy {
    interval_min: Duration,
    last_ping: Option<Instant>,
    strikes: u32,
    /// Whether data or headers were sent since the last ping: then the next is the client's good right.
    sent: bool,
    /// Streams that are open, ascending. Bounded by the library, which refuses more than `--max-concurrent-streams`.
    streams: VecDeque<u32>,
    last_stream: u32,
}

impl PingPolicy {
    fn new(interval_min: Duration) -> Self {
        Self { interval_min, last_ping: None, strikes: 0, sent: false, streams: VecDeque::new(), last_stream: 0 }
    }

    /// Whether the client may go on after a ping at `now`.
    fn allows(&mut self, now: Instant) -> bool {
        let last = self.last_ping.replace(now);
        if std::mem::take(&mut self.sent) {
            self.strikes = 0;
            return true;
        }
        let interval = if self.streams.is_empty() { IDLE_PING_INTERVAL } else { self.interval_min };
        // The first ping of a connection comes after nothing.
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

    fn was_sent(&mut self, head: Head) {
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
            pongs: Pongs::default(),
            authorities: Authorities::default(),
            intake: None,
            small_frames: 0,
            calls: 0,
        }
    }

    /// Looks at bytes, mends and joins what needs it. `None`: the client pings too much.
    fn look(&mut self, bytes: &mut [u8]) -> Option<Looked> {
        // Where the next byte is read, and where it goes.
        let (mut from, mut to) = (0, 0);
        // The head of the frame before, if more may be joined to it, and where it went.
        let mut open: Option<(usize, Head)> = None;
        loop {
            let skipped = self.skip.min(bytes.len() - from);
            shift(bytes, &mut from, &mut to, skipped);
            self.skip -= skipped;
            let looked =
                Looked { complete: to, incomplete_at: from, is_more: self.small_frames >= SMALL_FRAMES_A_TURN };
            if looked.is_more {
                return Some(looked);
            }
            let Some(head) = bytes[from..].first_chunk::<HEAD_BYTES>().map(Head::read) else {
                return Some(looked);
            };
            let content = from + HEAD_BYTES;
            let whole = content + head.length;
            let is_block = head.kind == HEADERS && head.length <= FRAME_BYTES_MAX;
            if is_block && whole > bytes.len() {
                return Some(looked);
            }
            self.pings.received(head);
            if let Some(intake) = &mut self.intake {
                intake.received(head, || self.pings.streams.binary_search(&head.stream).is_ok());
            }
            self.calls += usize::from(head.kind == HEADERS);
            if is_block {
                let length = self.authorities.mend(head, &mut bytes[content..whole]);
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
                if head.stream == 0 && ping.is_some_and(|ping| self.pongs.hold(ping)) {
                    from = whole;
                    continue;
                }
            }
            let is_open = head.kind == DATA && !head.has(END_STREAM) && !head.has(PADDED) && whole <= bytes.len();
            if is_open && head.length == 0 {
                // It says nothing, and the library lets a connection have a hundred in its life.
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

/// Moves bytes to where they go, if that is elsewhere.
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
            outbound: Follower::default(),
            outgoing: BytesMut::new(),
            unread: None,
            is_mid_burst: false,
            held: BytesMut::new(),
            complete: 0,
            is_more: false,
            pause: None,
            refusal: None,
        }
    }

    /// Lets `intake` control the windows of the client's streams.
    pub(super) fn with_intake(mut self, intake: Intake) -> Self {
        self.inbound.intake = Some(intake);
        self
    }

    fn refuse(&mut self) {
        let mut goaway = BytesMut::new();
        goaway.extend_from_slice(&(8 + TOO_MANY_PINGS.len() as u32).to_be_bytes()[1..]);
        goaway.extend_from_slice(&[GOAWAY, 0, 0, 0, 0, 0]);
        goaway.extend_from_slice(&self.inbound.pings.last_stream.to_be_bytes());
        goaway.extend_from_slice(&ENHANCE_YOUR_CALM.to_be_bytes());
        goaway.extend_from_slice(TOO_MANY_PINGS);
        self.refusal = Some(Refusal { goaway, waiting: None });
    }

    /// Looks at what is held.
    fn look_at_held(&mut self) -> Option<Looked> {
        let looked = self.inbound.look(&mut self.held)?;
        let length = self.held.len();
        self.held.copy_within(looked.incomplete_at..length, looked.complete);
        self.held.truncate(looked.complete + length - looked.incomplete_at);
        (self.complete, self.is_more) = (looked.complete, looked.is_more);
        Some(looked)
    }

    /// Notes what was written; wakes the reader who waits for a frame's end.
    fn wrote(&mut self, bytes: &[u8]) {
        let Inbound { pings, pongs, intake, .. } = &mut self.inbound;
        self.outbound.follow(bytes, |head| {
            pings.was_sent(head);
            pongs.sent(if head.kind == DATA { head.length } else { 0 });
            intake.iter_mut().for_each(|intake| intake.sent(head));
        });
        if self.outbound.is_between_frames()
            && let Some(waiting) = self.refusal.as_mut().and_then(|refusal| refusal.waiting.take())
        {
            waiting.wake();
        }
    }

    /// Whether the client was told off: what the library still has to say goes nowhere.
    fn is_over(&self) -> bool {
        self.refusal.as_ref().is_some_and(|refusal| refusal.goaway.is_empty())
    }
}

impl<S: AsyncWrite + Unpin> Guard<S> {
    fn poll_outgoing(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.outgoing.is_empty() {
            match Pin::new(&mut self.stream).poll_write(cx, &self.outgoing)? {
                Poll::Ready(0) => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                Poll::Ready(written) => self.outgoing.advance(written),
                Poll::Pending => {
                    let count = |intake: &Intake| intake.connection().count(Resource::Buffers, self.outgoing.len());
                    self.unread = self.inbound.intake.as_ref().and_then(count);
                    return Poll::Pending;
                }
            }
        }

        // An idle connection keeps no buffer.
        (self.outgoing, self.unread) = (BytesMut::new(), None);
        Poll::Ready(Ok(()))
    }

    /// Writes the GOAWAY once the frame before it is complete.
    fn poll_refusal(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_outgoing(cx))?;
        let refusal = self.refusal.as_mut().expect("asked for while there is one");
        while !refusal.goaway.is_empty() {
            if !self.outbound.is_between_frames() {
                refusal.waiting = Some(cx.waker().clone());
                return Poll::Pending;
            }
            let written = ready!(Pin::new(&mut self.stream).poll_write(cx, &refusal.goaway))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            refusal.goaway.advance(written);
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Guard<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let guard = self.get_mut();
        loop {
            if guard.refusal.is_some() {
                // The end of the stream is all that the library is told.
                return guard.poll_refusal(cx);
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
            if guard.inbound.calls >= CALLS_A_TURN {
                guard.inbound.calls = 0;
                guard.pause = Some(tokio::spawn(async {}));
                continue;
            }
            if guard.inbound.small_frames >= SMALL_FRAMES_A_TURN {
                guard.inbound.small_frames = 0;
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            let before = out.filled().len();
            let looked = if std::mem::take(&mut guard.is_more) {
                guard.look_at_held()
            } else {
                ready!(Pin::new(&mut guard.stream).poll_read(cx, out))?;
                let new = &mut out.filled_mut()[before..];
                if new.is_empty() {
                    return Poll::Ready(Ok(()));
                }
                if guard.held.is_empty() {
                    let looked = guard.inbound.look(new);
                    if let Some(Looked { complete, incomplete_at, is_more }) = looked {
                        guard.held.extend_from_slice(&new[incomplete_at..]);
                        guard.is_more = is_more;
                        out.set_filled(before + complete);
                        if complete > 0 {
                            return Poll::Ready(Ok(()));
                        }
                    }
                    looked
                } else {
                    guard.held.extend_from_slice(new);
                    out.set_filled(before);
                    guard.look_at_held()
                }
            };
            if looked.is_none() {
                out.set_filled(before);
                guard.refuse();
            }
        }
    }
}

/// Has no vectored writes. With them, h2 flushes after each message of 256 bytes or more, instead of 1 KiB.
impl<S: AsyncWrite + Unpin> AsyncWrite for Guard<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let guard = self.get_mut();
        if guard.is_over() {
            return Poll::Ready(Ok(bytes.len()));
        }
        if let Some(settings) = guard.inbound.intake.as_mut().and_then(|intake| intake.announce(bytes)) {
            guard.outgoing = settings;
            return Poll::Ready(Ok(guard.outgoing.len()));
        }

        if guard.outgoing.len() >= GATHERED_BYTES_MAX {
            ready!(guard.poll_outgoing(cx))?;
        }
        let taken = &bytes[..bytes.len().min(FRAME_BYTES_MAX)];
        guard.is_mid_burst = !guard.outbound.is_between_frames();
        guard.outgoing.extend_from_slice(taken);
        guard.wrote(taken);
        Poll::Ready(Ok(taken.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // The library flushes whenever it has been polled, and only behind a whole frame or block of headers.
        let guard = self.get_mut();
        if guard.refusal.is_none() {
            debug_assert!(guard.outbound.is_between_frames(), "a frame is not split");
            guard.inbound.intake.iter_mut().for_each(|intake| intake.widen(cx, &mut guard.outgoing));
            guard.inbound.pongs.release(cx, &mut guard.outgoing);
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
