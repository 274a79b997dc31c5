//! A lane is one connection over which frames go to a peer, together with its bounded queue.
//!
//! At the end of a turn the node writes as much of the queue as the socket accepts without blocking. A background task
//! writes the rest. The lock and `is_task_writing` ensure that only one of them writes at a time, so bytes leave in
//! queue order.
//!
//! The receiver confirms incoming bytes with periodic receipts. Without receipts the sender closes the connection, even
//! if TCP reports no error, as can happen when a proxy is in between.

use super::queue::{Queue, Queued};
use super::writer::{Writer, write_joined};
use parking_lot::Mutex;
use quorate_net::beat;
use quorate_net::socket::Socket;
use quorate_net::tls::Stream;
use quorate_proto::quoratepb::PeerMessage;
use quorate_telemetry::metrics::PeerCounters;
use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::Notify;

/// Maximum number of messages in a lane's queue.
pub(super) const QUEUE_FRAMES_MAX: usize = 8_192;
/// Maximum number of bytes in a lane's queue. A single message may be longer.
const QUEUE_BYTES_MAX: usize = 64 << 20;
/// The node writes a queue of up to this many bytes directly. Copying more would delay its turn too long.
const DIRECT_BYTES_MAX: usize = 64 << 10;

/// The byte with which a receiver confirms that data arrives.
const RECEIPT: u8 = 1;
/// Minimum interval between two receipts.
const RECEIPT_INTERVAL: Duration = Duration::from_secs(1);
/// After this many intervals without a receipt, the sender writes an empty message to provoke a receipt.
const QUIET_INTERVALS: u32 = 2;
/// After more than this many intervals without a receipt, the sender closes the connection. This matches etcd's five
/// seconds.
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
    /// The open connection, if it is plain TCP. It is `None` for TLS and Unix sockets, to which only the task writes.
    stream: Option<Arc<TcpStream>>,
    /// Whether the task has taken messages from the queue and has not finished writing them.
    is_task_writing: bool,
}

/// The sending side of a lane.
pub(super) struct Lane {
    state: Mutex<State>,
    queued: Notify,
    counters: Arc<PeerCounters>,
}

impl Lane {
    pub(super) fn new(counters: Arc<PeerCounters>) -> Self {
        Self { state: Mutex::default(), queued: Notify::new(), counters }
    }

    /// Returns whether the lane has a connection.
    pub(super) fn is_open(&self) -> bool {
        self.state.lock().is_open
    }

    /// Queues a message for the next [`Self::flush`]. See [`Queue::push`] for the result.
    pub(super) fn push(&self, queued: Queued) -> Result<u64, Queued> {
        self.state.lock().queue.push(queued, QUEUE_FRAMES_MAX, QUEUE_BYTES_MAX)
    }

    /// Removes and returns all queued messages.
    pub(super) fn take_unsent(&self) -> VecDeque<Queued> {
        self.state.lock().queue.take()
    }

    /// Writes as much of the queue as the socket accepts at once, and leaves the rest to the task. Never blocks.
    pub(super) fn flush(&self) {
        let mut state = self.state.lock();
        if state.queue.frames.is_empty() || state.is_task_writing {
            // The task checks the queue again before it sleeps.
            return;
        }

        if let Some(stream) = &state.stream
            && state.queue.bytes <= DIRECT_BYTES_MAX
            // An error is ignored here. The task gets the same error and handles it.
            && let Ok(written) = stream.try_write(&state.queue.joined())
        {
            state.queue.advance(written);
            self.counters.sent_bytes.add(written as u64);
        }

        if !state.queue.frames.is_empty() {
            self.queued.notify_one();
        }
    }

    /// Writes queued messages to a connection until it breaks. Returns the error, and the messages that were taken from
    /// the queue but of which no byte was written.
    pub(super) async fn pump(&self, stream: Stream, receipts: Receipts) -> (io::Error, VecDeque<Queued>) {
        // The guard also closes the lane when this future is dropped.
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

    /// Reads receipts, and returns when the connection ends or the receipts stop. It counts intervals instead of
    /// elapsed time, so that a pause of this process is not mistaken for a silent peer.
    async fn listen(&self, mut from: impl AsyncRead + Unpin, receipts: Receipts) -> io::Error {
        let mut silent_intervals = 0;
        let mut bytes = [0; 16];
        while silent_intervals <= DEAD_INTERVALS {
            tokio::select! {
                read = from.read(&mut bytes) => match read {
                    Ok(1..) if receipts == Receipts::Yes => silent_intervals = 0,
                    Ok(_) => return io::ErrorKind::UnexpectedEof.into(),
                    Err(error) => return error,
                },
                () = beat::next(RECEIPT_INTERVAL), if receipts == Receipts::Yes => silent_intervals += 1,
            }

            // Provoke a receipt with an empty message. If the queue is full, its messages serve the same purpose.
            if silent_intervals >= QUIET_INTERVALS && self.push(Queued::new(&PeerMessage::default())).is_ok() {
                self.flush();
            }
        }
        io::Error::new(io::ErrorKind::TimedOut, "the connection is open, but the peer receives nothing on it")
    }
}

/// Reads from a socket through a shared reference, because the node also writes to it.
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

/// The receiving side of a lane. It writes periodic receipts while bytes arrive, even in the middle of a long frame.
pub(super) struct Receiving {
    stream: Stream,
    /// When the next receipt is due, or `None` if the sender expects no receipts.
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
            // A receipt that cannot be written is skipped. If that persists, the connection is unusable, and the sender
            // rightly replaces it.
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
                        let queued =
                            Queued { framed: number.to_be_bytes().to_vec().into(), kind: QueuedKind::PeerResponse };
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
