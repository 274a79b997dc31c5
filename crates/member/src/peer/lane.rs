//! One connection over which frames go to a peer, with its bounded queue.
//!
//! At the end of its turn the node writes as much of the queue as the socket takes at once; a task writes the rest.
//! Invariants: bytes leave in the order of the queue, by one writer at a time (`is_task_writing`, and the lock). A connection that
//! carries nothing ends, even if TCP finds it healthy, as it does behind a proxy.

use super::queue::{Queue, Queued};
use super::writer::{Writer, write_joined};
use crate::beat;
use crate::metrics::PeerCounters;
use parking_lot::Mutex;
use quorate_net::socket::Socket;
use quorate_net::tls::Stream;
use quorate_proto::quoratepb::PeerMessage;
use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::Notify;

/// Messages that wait in one lane at the most.
pub(super) const QUEUE_FRAMES_MAX: usize = 8_192;
/// Bytes that wait in one lane at the most, unless one message alone is longer.
const QUEUE_BYTES_MAX: usize = 64 << 20;
/// The node's thread writes a queue of up to this length itself: copying more would take it too long.
const DIRECT_BYTES_MAX: usize = 64 << 10;

/// The byte by which a receiver says that bytes arrive, and how often it does at the most.
const RECEIPT: u8 = 1;
const RECEIPT_INTERVAL: Duration = Duration::from_secs(1);
/// After so many intervals without a receipt the sender writes an empty message, to get one.
const QUIET_INTERVALS: u32 = 2;
/// After so many it gives the connection up (etcd's five seconds).
const DEAD_INTERVALS: u32 = 5;

/// Whether the receiver writes receipts. Releases up to 0.2.0 neither write nor expect them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Receipts {
    Yes,
    No,
}

#[derive(Default)]
struct State {
    queue: Queue,
    is_open: bool,
    /// The connection while it is open; none for an encrypted one, which only the task writes to.
    stream: Option<Arc<TcpStream>>,
    /// The task has taken messages out of the queue and not written them all.
    is_task_writing: bool,
}

/// The sending side.
pub(super) struct Lane {
    state: Mutex<State>,
    queued: Notify,
    counters: Arc<PeerCounters>,
}

impl Lane {
    pub(super) fn new(counters: Arc<PeerCounters>) -> Self {
        Self { state: Mutex::default(), queued: Notify::new(), counters }
    }

    /// Whether it has a connection.
    pub(super) fn is_open(&self) -> bool {
        self.state.lock().is_open
    }

    /// Queues a message, which leaves with the next [`Self::flush`]; see [`Queue::push`].
    pub(super) fn push(&self, queued: Queued) -> Result<u64, Queued> {
        self.state.lock().queue.push(queued, QUEUE_FRAMES_MAX, QUEUE_BYTES_MAX)
    }

    /// Empties the queue.
    pub(super) fn take_unsent(&self) -> VecDeque<Queued> {
        self.state.lock().queue.take()
    }

    /// Writes what waits, as far as the socket takes it at once, and leaves the rest to the task. Never waits.
    pub(super) fn flush(&self) {
        let mut state = self.state.lock();
        if state.queue.frames.is_empty() || state.is_task_writing {
            // A task that writes looks again before it stops.
            return;
        }
        if let Some(stream) = &state.stream
            && state.queue.bytes <= DIRECT_BYTES_MAX
            // An error shows again to the task, which knows what to do about it.
            && let Ok(written) = stream.try_write(&state.queue.joined())
        {
            state.queue.advance(written);
            self.counters.sent_bytes.add(written as u64);
        }
        if !state.queue.frames.is_empty() {
            self.queued.notify_one();
        }
    }

    /// Empties the queue into a connection until it breaks. Returns why, and the messages that were taken but not begun.
    pub(super) async fn pump(&self, stream: Stream, receipts: Receipts) -> (io::Error, VecDeque<Queued>) {
        // Also when this future is dropped.
        let _close = scopeguard::guard((), |()| {
            let mut state = self.state.lock();
            (state.is_open, state.stream, state.is_task_writing) = (false, None, false);
            state.queue.forget_remainder();
        });

        let mut taken = VecDeque::new();
        let error = match stream {
            Stream::Plain(Socket::Tcp(stream)) => {
                let stream = Arc::new(stream);
                self.open(Some(stream.clone()));
                tokio::select! {
                    error = self.write(Writer::Tcp(&stream), &mut taken) => error,
                    error = self.listen(SharedReader(&stream), receipts) => error,
                }
            }
            Stream::Plain(Socket::Unix(_)) | Stream::Tls(_) => {
                let (from, to) = tokio::io::split(stream);
                self.open(None);
                tokio::select! {
                    error = self.write(Writer::Half(to), &mut taken) => error,
                    error = self.listen(from, receipts) => error,
                }
            }
        };
        (error, taken)
    }

    fn open(&self, stream: Option<Arc<TcpStream>>) {
        let mut state = self.state.lock();
        (state.is_open, state.stream) = (true, stream);
    }

    async fn write(&self, mut to: Writer<'_>, taken: &mut VecDeque<Queued>) -> io::Error {
        loop {
            {
                let mut state = self.state.lock();
                state.is_task_writing = !state.queue.frames.is_empty();
                *taken = state.queue.take();
            }
            if taken.is_empty() {
                self.queued.notified().await;
                continue;
            }

            let bytes: usize = taken.iter().map(|queued| queued.framed.len()).sum();
            if let Err(error) = write_joined(&mut to, taken).await {
                return error;
            }
            self.counters.sent_bytes.add(bytes as u64);
        }
    }

    /// Returns when the connection ends, or the receipts stay away. Counts intervals rather than time, so that a pause of this
    /// process does not look like silence of the other.
    async fn listen(&self, mut from: impl AsyncRead + Unpin, receipts: Receipts) -> io::Error {
        let (mut silent_intervals, mut bytes) = (0, [0; 16]);
        while silent_intervals <= DEAD_INTERVALS {
            tokio::select! {
                read = from.read(&mut bytes) => match read {
                    Ok(1..) if receipts == Receipts::Yes => silent_intervals = 0,
                    Ok(_) => return io::ErrorKind::UnexpectedEof.into(),
                    Err(error) => return error,
                },
                () = beat::next(RECEIPT_INTERVAL), if receipts == Receipts::Yes => silent_intervals += 1,
            }
            // A full queue has enough to send.
            if silent_intervals >= QUIET_INTERVALS && self.push(Queued::new(&PeerMessage::default())).is_ok() {
                self.flush();
            }
        }
        io::Error::new(io::ErrorKind::TimedOut, "the connection is open, but the peer receives nothing on it")
    }
}

/// Reads from a socket that the node's thread writes to as well.
struct SharedReader<'a>(&'a TcpStream);

impl AsyncRead for SharedReader<'_> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        loop {
            ready!(self.0.poll_read_ready(cx))?;
            match self.0.try_read(buffer.initialize_unfilled()) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                read => return Poll::Ready(read.map(|count| buffer.advance(count))),
            }
        }
    }
}

/// The receiving side: a connection that writes a receipt while it is read, also in the middle of a long frame.
pub(super) struct Receiving {
    stream: Stream,
    /// When the next receipt is due; `None`: the sender expects none.
    receipt_due: Option<Instant>,
}

impl Receiving {
    pub(super) fn new(stream: Stream, receipts: Receipts) -> Self {
        Self { stream, receipt_due: (receipts == Receipts::Yes).then(|| Instant::now() + RECEIPT_INTERVAL) }
    }
}

impl AsyncRead for Receiving {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Self { stream, receipt_due } = self.get_mut();
        ready!(Pin::new(&mut *stream).poll_read(cx, buffer))?;

        let now = Instant::now();
        if receipt_due.is_some_and(|due| due <= now) {
            *receipt_due = Some(now + RECEIPT_INTERVAL);
            // A receipt that cannot be written is left out: the sender then replaces the connection, as it should.
            let _ = Pin::new(&mut *stream).poll_write(cx, &[RECEIPT]);
            let _ = Pin::new(&mut *stream).poll_flush(cx);
        }
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use super::super::queue::QueuedKind;
    use super::*;

    async fn connected() -> (TcpStream, TcpStream) {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("listen");
        let to = TcpStream::connect(listener.local_addr().expect("address")).await.expect("connect");
        (to, listener.accept().await.expect("accept").0)
    }

    #[test]
    fn what_the_socket_does_not_take_at_once_follows_in_order() {
        const FRAMES: u64 = 20_000;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("runtime");
        runtime.block_on(async {
            let (to, mut from) = connected().await;
            let lane = Arc::new(Lane::new(Arc::default()));
            let pumping = tokio::spawn({
                let lane = lane.clone();
                async move { lane.pump(Stream::Plain(Socket::Tcp(to)), Receipts::No).await }
            });
            let sending = std::thread::spawn({
                let lane = lane.clone();
                move || {
                    for number in 0..FRAMES {
                        let queued = Queued { framed: number.to_be_bytes().to_vec().into(), kind: QueuedKind::Answer };
                        assert!(lane.state.lock().queue.push(queued, usize::MAX, usize::MAX).is_ok());
                        lane.flush();
                    }
                }
            });
            for number in 0..FRAMES {
                assert_eq!(from.read_u64().await.expect("read"), number);
            }
            sending.join().expect("sender");
            drop(from);
            pumping.await.expect("the end of the connection is seen");
            assert!(lane.state.lock().stream.is_none());
        });
    }
}
