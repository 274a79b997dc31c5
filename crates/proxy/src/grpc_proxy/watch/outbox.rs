//! The queue of responses for one client's watch stream.
//!
//! It is bounded in messages and in bytes. When it is full, a sender waits (backpressure), or takes the watcher out of its
//! shared watch.

use super::progress::Progress;
use bytes::Bytes;
use parking_lot::Mutex;
use quorate_net::grpc::body::Chunk;
use quorate_net::grpc::request::put_frame_head;
use quorate_net::grpc::status::Status;
use quorate_net::load::{MemoryPermit, Opened};
use quorate_proto::Message;
use quorate_proto::etcdserverpb::WatchResponse;
use std::collections::VecDeque;
use tokio::sync::{Notify, mpsc};

/// Watchers of one stream at the most.
pub(super) const WATCHERS_MAX: usize = 65_536;
/// Messages at the most.
const MESSAGES_MAX: usize = 1_024;
/// Bytes at the most, beyond the message that reaches them.
const BYTES_MAX: usize = 4 << 20;
/// The same for a watcher that shares its bytes with no other. It loses nothing by waiting.
const OWN_BYTES_MAX: usize = 256 << 10;

/// A piece of responses that are passed on as they arrive, or `None` at their end.
pub(super) type Piece = Result<Option<Chunk>, Status>;

/// Returns the beginning of a framed response for the watcher `id`. Its other fields follow, and have `length` bytes.
pub(super) fn response_head(id: i64, length: usize) -> Vec<u8> {
    let field = WatchResponse { watch_id: id, ..WatchResponse::default() };
    let mut head = Vec::new();
    put_frame_head(&mut head, field.encoded_len() + length);
    field.encode_raw(&mut head);
    head
}

/// One thing to tell.
#[derive(Debug)]
pub(super) enum Outgoing {
    /// An encoded response without an id, for the watcher with this one.
    Response(i64, Bytes),
    /// An encoded response as it is.
    Whole(Bytes),
    /// A member's answer to a request for progress.
    Progress(Progress),
    /// Framed responses for one watcher, between which nothing else may be told.
    Relayed(i64, mpsc::Receiver<Piece>),
}

impl Outgoing {
    fn bytes(&self) -> usize {
        match self {
            Self::Response(_, body) | Self::Whole(body) => body.len(),
            Self::Progress(..) | Self::Relayed(..) => 0,
        }
    }
}

#[derive(Default)]
struct State {
    /// Each with the client's part of its bytes.
    queue: VecDeque<(Outgoing, usize)>,
    bytes: usize,
    /// The client's part of the bytes, which it shares with others, and the permit for that.
    own_bytes: usize,
    held: Option<MemoryPermit>,
    /// Nobody reads any more, or the stream ends with `failure` once all is told.
    is_closed: bool,
    failure: Option<Status>,
}

impl State {
    fn count(&mut self, connection: &Opened) {
        self.held = None;
        self.held = connection.waits(self.own_bytes);
    }
}

/// See the module.
pub(super) struct Outbox {
    /// The client.
    pub(super) connection: Opened,
    state: Mutex<State>,
    /// Something was put in, or the end came.
    filled: Notify,
    /// Something was taken out, or the end came.
    emptied: Notify,
    ended: Notify,
}

impl Outbox {
    pub(super) fn new(connection: Opened) -> Self {
        Self {
            connection,
            state: Mutex::default(),
            filled: Notify::new(),
            emptied: Notify::new(),
            ended: Notify::new(),
        }
    }

    /// Puts something in if there is room; it comes back if not. What nobody reads any more is dropped.
    pub(super) fn try_put(&self, told: Outgoing) -> Result<(), Outgoing> {
        self.offer(told, 1)
    }

    /// Works like [`Self::try_put`] for bytes that `sharers` watchers get.
    pub(super) fn offer(&self, told: Outgoing, sharers: usize) -> Result<(), Outgoing> {
        self.offer_below(usize::MAX, told, sharers)
    }

    fn offer_below(&self, own_bytes_max: usize, told: Outgoing, sharers: usize) -> Result<(), Outgoing> {
        let mut state = self.state.lock();
        if state.is_closed {
            return Ok(());
        }
        // A request for progress is answered only if every watcher's part of it fits.
        let is_full = match told {
            Outgoing::Progress(_) => state.queue.len() >= MESSAGES_MAX + WATCHERS_MAX,
            _ => state.queue.len() >= MESSAGES_MAX || state.bytes >= BYTES_MAX || state.own_bytes >= own_bytes_max,
        };
        if is_full {
            return Err(told);
        }

        let own_bytes = size_of::<Outgoing>() + told.bytes() / sharers;
        state.bytes += told.bytes();
        state.own_bytes += own_bytes;
        state.queue.push_back((told, own_bytes));
        state.count(&self.connection);
        drop(state);
        self.filled.notify_one();
        Ok(())
    }

    /// Puts something in once there is room.
    pub(super) async fn put(&self, mut told: Outgoing) {
        loop {
            let emptied = self.emptied.notified();
            match self.offer_below(OWN_BYTES_MAX, told, 1) {
                Ok(()) => return,
                Err(back) => told = back,
            }
            emptied.await;
        }
    }

    /// The next thing; `None`: the stream ends.
    pub(super) async fn next(&self) -> Option<Result<Outgoing, Status>> {
        loop {
            {
                let mut state = self.state.lock();
                if let Some((told, own_bytes)) = state.queue.pop_front() {
                    state.bytes -= told.bytes();
                    state.own_bytes -= own_bytes;
                    state.count(&self.connection);
                    drop(state);
                    // Each taken message makes room for one. Waking all would cost the square of their number.
                    self.emptied.notify_one();
                    return Some(Ok(told));
                }
                if state.is_closed {
                    return state.failure.take().map(Err);
                }
            }
            self.filled.notified().await;
        }
    }

    /// Ends the stream, with a reason once what waits is told.
    pub(super) fn close(&self, failure: Option<Status>) {
        let mut state = self.state.lock();
        if !state.is_closed {
            state.is_closed = true;
            state.failure = failure;
        }
        drop(state);
        self.filled.notify_one();
        self.emptied.notify_waiters();
        self.ended.notify_waiters();
    }

    /// Ends the stream of a client that has gone, and drops what waits.
    pub(super) fn abandon(&self) {
        *self.state.lock() = State { is_closed: true, ..State::default() };
        self.close(None);
    }

    /// Returns when the stream is over.
    pub(super) async fn closed(&self) {
        loop {
            let ended = self.ended.notified();
            if self.state.lock().is_closed {
                return;
            }
            ended.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_net::grpc::status::Code;
    use std::sync::Arc;

    impl PartialEq for Outgoing {
        fn eq(&self, other: &Self) -> bool {
            matches!((self, other), (Self::Response(id, body), Self::Response(other_id, other)) if (id, body) == (other_id, other))
        }
    }

    fn told(id: i64, bytes: usize) -> Outgoing {
        Outgoing::Response(id, Bytes::from(vec![0; bytes]))
    }

    #[tokio::test]
    async fn full_means_wait() {
        let outbox = Arc::new(Outbox::new(quorate_net::load::Loads::new().unattributed()));
        assert_eq!(outbox.try_put(told(0, BYTES_MAX)), Ok(()));
        assert_eq!(outbox.try_put(told(1, 1)), Err(told(1, 1)), "too many bytes");
        let putting = tokio::spawn({
            let outbox = outbox.clone();
            async move { outbox.put(told(1, 1)).await }
        });
        assert_eq!(outbox.next().await, Some(Ok(told(0, BYTES_MAX))));
        putting.await.expect("there is room again");
        assert_eq!(outbox.next().await, Some(Ok(told(1, 1))));
        for id in 0..MESSAGES_MAX as i64 {
            assert_eq!(outbox.try_put(told(id, 0)), Ok(()));
        }
        assert!(outbox.try_put(told(0, 0)).is_err(), "too many messages");
        let progress = Progress { id: 0, header: Default::default(), had: 0 };
        assert!((0..WATCHERS_MAX).all(|_| outbox.try_put(Outgoing::Progress(progress)).is_ok()));
        assert!(outbox.try_put(Outgoing::Progress(progress)).is_err());
    }

    #[tokio::test]
    async fn the_end_comes_after_what_waits() {
        let outbox = Outbox::new(quorate_net::load::Loads::new().unattributed());
        outbox.try_put(told(1, 1)).expect("room");
        let status = Status::new(Code::Unavailable, "gone");
        outbox.close(Some(status.clone()));
        outbox.put(told(2, 1)).await;
        outbox.closed().await;
        assert_eq!(outbox.next().await, Some(Ok(told(1, 1))));
        assert_eq!(outbox.next().await, Some(Err(status)));
        assert_eq!(outbox.next().await, None);
    }
}
