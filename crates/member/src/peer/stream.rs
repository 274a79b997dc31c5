//! The two ends of a message stream, which is one connection over which frames go to a peer. The sending end has a bounded
//! queue.
//!
//! At the end of each iteration, the node writes as much of the queue as the socket accepts without blocking, on whichever
//! thread runs that iteration. A background task writes the rest. Both write under the writer's lock, so bytes leave in queue
//! order.
//!
//! The receiver confirms incoming bytes with periodic receipts. Without receipts the sender closes the connection, even
//! if TCP reports no error, as can happen when a proxy is in between.

use super::queue::{Queue, Queued};
use parking_lot::Mutex;
use quorate_net::ticker;
use quorate_net::tls::Stream;
use quorate_proto::quoratepb::PeerMessage;
use quorate_telemetry::metrics::PeerCounters;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf, WriteHalf};

/// Maximum number of messages in a stream's queue.
pub(super) const QUEUE_FRAMES_MAX: usize = 8_192;
/// Maximum number of bytes in a stream's queue. A single message may be longer.
const QUEUE_BYTES_MAX: usize = 64 << 20;
/// The node writes a queue of up to this many bytes directly. Copying more would delay its iteration too long.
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

#[derive(Default)]
struct State {
    queue: Queue,
    connection: Option<Connection>,
}

/// The sending half of an open connection.
struct Connection {
    stream: WriteHalf<Stream>,
    /// Wakes the task that runs [`StreamWriter::pump`].
    task: Waker,
    /// The error that the node met while it wrote, for the task to report.
    error: Option<io::Error>,
}

/// The sending side of a stream.
pub(super) struct StreamWriter {
    state: Mutex<State>,
    counters: Arc<PeerCounters>,
}

impl StreamWriter {
    pub(super) fn new(counters: Arc<PeerCounters>) -> Self {
        Self { state: Mutex::default(), counters }
    }

    /// Returns whether the stream has a connection.
    pub(super) fn is_open(&self) -> bool {
        self.state.lock().connection.is_some()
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
        let State { queue, connection: Some(connection) } = &mut *self.state.lock() else { return };
        if queue.frames.is_empty() {
            return;
        }

        if queue.bytes <= DIRECT_BYTES_MAX && connection.error.is_none() {
            // A full socket wakes the task as soon as it has room.
            match self.poll_write(queue, connection) {
                Poll::Ready(Err(error)) => connection.error = Some(error),
                Poll::Ready(Ok(())) | Poll::Pending => return,
            }
        }
        connection.task.wake_by_ref();
    }

    /// Writes queued messages to a connection until it breaks. Returns the error, and the messages that cannot have
    /// arrived.
    pub(super) async fn pump(&self, stream: Stream) -> (io::Error, VecDeque<Queued>) {
        // The guard also closes the stream when this future is dropped.
        let _close = scopeguard::guard((), |()| {
            let mut state = self.state.lock();
            state.connection = None;
            state.queue.take_partial();
        });

        let (from, stream) = tokio::io::split(stream);
        self.state.lock().connection = Some(Connection { stream, task: Waker::noop().clone(), error: None });
        let error = tokio::select! {
            error = poll_fn(|cx| self.poll_pump(cx)) => error,
            error = self.read_receipts(from) => error,
        };

        // Close first, so that no other thread writes after the queue was taken.
        let mut state = self.state.lock();
        state.connection = None;
        (error, state.queue.take())
    }

    fn poll_pump(&self, cx: &Context<'_>) -> Poll<io::Error> {
        let State { queue, connection } = &mut *self.state.lock();
        let connection = connection.as_mut().expect("a lane is open while it is pumped");
        connection.task.clone_from(cx.waker());

        if let Some(error) = connection.error.take() {
            return Poll::Ready(error);
        }
        match ready!(self.poll_write(queue, connection)) {
            Ok(()) => Poll::Pending,
            Err(error) => Poll::Ready(error),
        }
    }

    /// Writes the whole queue, and then the bytes that TLS has buffered.
    fn poll_write(&self, queue: &mut Queue, connection: &mut Connection) -> Poll<io::Result<()>> {
        let cx = &mut Context::from_waker(&connection.task);
        while !queue.frames.is_empty() {
            // TLS may have sent any part of a write that fails, so none of its commands may be reported as unsent.
            let bytes = queue.next_write();
            let result = ready!(Pin::new(&mut connection.stream).poll_write(cx, &bytes));
            let written = result.inspect_err(|_| queue.advance(bytes.len()))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            queue.advance(written);
            self.counters.sent_bytes.add(written as u64);
        }
        Pin::new(&mut connection.stream).poll_flush(cx)
    }

    /// Reads receipts, and returns when the connection ends or the receipts stop. It counts intervals instead of
    /// elapsed time, so that a pause of this process is not mistaken for a silent peer.
    async fn read_receipts(&self, mut from: impl AsyncRead + Unpin) -> io::Error {
        let mut silent_intervals = 0;
        let mut bytes = [0; 16];
        while silent_intervals <= DEAD_INTERVALS {
            tokio::select! {
                read = from.read(&mut bytes) => match read {
                    Ok(0) => return io::ErrorKind::UnexpectedEof.into(),
                    Ok(_) => silent_intervals = 0,
                    Err(error) => return error,
                },
                () = ticker::tick(RECEIPT_INTERVAL) => silent_intervals += 1,
            }

            // Provoke a receipt with an empty message. If the queue is full, its messages serve the same purpose.
            if silent_intervals >= QUIET_INTERVALS && self.push(Queued::new(&PeerMessage::default())).is_ok() {
                self.flush();
            }
        }
        io::Error::new(io::ErrorKind::TimedOut, "the connection is open, but the peer receives nothing on it")
    }
}

/// The receiving side of a stream. It writes periodic receipts while bytes arrive, even in the middle of a long frame.
pub(super) struct StreamReader {
    stream: Stream,
    /// When the next receipt is due.
    receipt_due: Instant,
}

impl StreamReader {
    pub(super) fn new(stream: Stream) -> Self {
        Self { stream, receipt_due: Instant::now() + RECEIPT_INTERVAL }
    }
}

impl AsyncRead for StreamReader {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Self { stream, receipt_due } = self.get_mut();
        ready!(Pin::new(&mut *stream).poll_read(cx, buffer))?;

        let now = Instant::now();
        if *receipt_due <= now {
            *receipt_due = now + RECEIPT_INTERVAL;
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
    use quorate_net::socket::Socket;
    use tokio::net::TcpStream;

    async fn connected() -> (TcpStream, TcpStream) {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("listen");
        let to = TcpStream::connect(listener.local_addr().expect("address")).await.expect("connect");
        (to, listener.accept().await.expect("accept").0)
    }

    fn forward(bytes: usize) -> Queued {
        Queued { framed: vec![0; bytes].into(), kind: QueuedKind::Forward(Default::default()) }
    }

    #[tokio::test]
    async fn only_a_partly_written_frame_is_reported_as_unsent() {
        let (to, mut from) = connected().await;
        let writer = StreamWriter::new(Arc::default());
        assert!(writer.push(forward(10)).is_ok() && writer.push(forward(QUEUE_BYTES_MAX - 10)).is_ok());

        // The receiver ends its side, and reads no more.
        let receiver = async {
            from.read_exact(&mut [0; 100]).await.expect("read");
            tokio::io::AsyncWriteExt::shutdown(&mut from).await.expect("shut down");
        };
        let ((_, unsent), ()) = tokio::join!(writer.pump(Stream::Plain(Socket::Tcp(to))), receiver);
        assert!(matches!(unsent.front(), Some(rest) if rest.framed.len() > 10) && unsent.len() == 1);
    }

    #[tokio::test]
    async fn the_frames_of_a_failed_write_are_not_reported_as_unsent() {
        let (mut to, _from) = connected().await;
        tokio::io::AsyncWriteExt::shutdown(&mut to).await.expect("shut down");
        let writer = StreamWriter::new(Arc::default());
        assert!(writer.push(forward(10)).is_ok() && writer.push(forward(1 << 20)).is_ok());

        let (_, unsent) = writer.pump(Stream::Plain(Socket::Tcp(to))).await;
        assert_eq!(unsent.iter().map(|queued| queued.framed.len()).collect::<Vec<_>>(), [1 << 20]);
    }

    #[test]
    fn what_the_socket_does_not_take_at_once_follows_in_order() {
        const FRAMES: u64 = 20_000;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("runtime");
        runtime.block_on(async {
            let (to, mut from) = connected().await;
            let writer = Arc::new(StreamWriter::new(Arc::default()));
            let pumping = tokio::spawn({
                let writer = writer.clone();
                async move { writer.pump(Stream::Plain(Socket::Tcp(to))).await }
            });
            let sending = std::thread::spawn({
                let writer = writer.clone();
                move || {
                    for number in 0..FRAMES {
                        let queued =
                            Queued { framed: number.to_be_bytes().to_vec().into(), kind: QueuedKind::PeerResponse };
                        assert!(writer.state.lock().queue.push(queued, usize::MAX, usize::MAX).is_ok());
                        writer.flush();
                    }
                }
            });
            for number in 0..FRAMES {
                assert_eq!(from.read_u64().await.expect("read"), number);
            }
            sending.join().expect("sender");
            drop(from);
            pumping.await.expect("the end of the connection is seen");
            assert!(!writer.is_open());
        });
    }
}
