//! The queue of responses for one client's watch stream.
//!
//! It is bounded in messages and in bytes. When it is full, a sender waits (backpressure), or takes the watcher out of its
//! shared watch.

use super::progress::Progress;
use crate::grpc_proxy::Proxy;
use crate::grpc_proxy::backlog::Recipient;
use bytes::Bytes;
use parking_lot::Mutex;
use quorate_net::grpc::body::Chunk;
use quorate_net::grpc::request::put_frame_head;
use quorate_net::grpc::status::Status;
use quorate_net::memory::{ConnectionHandle, MemoryPermit};
use quorate_proto::Message;
use quorate_proto::etcdserverpb::WatchResponse;
use std::collections::VecDeque;
use tokio::sync::{Notify, mpsc};

/// The maximum number of watchers on one stream.
pub(super) const WATCHERS_MAX: usize = 65_536;
/// The maximum number of queued messages, as at etcd's proxy.
pub(super) const MESSAGES_MAX: usize = 1_024;
/// The maximum of queued bytes. The first message does not count, and the last may exceed it.
const BYTES_MAX: usize = 4 << 20;
/// The limit for a watcher that shares its bytes with no other. Such a watcher loses nothing by waiting.
const OWN_BYTES_MAX: usize = 256 << 10;

/// Returns the memory that stays free for clients that read. The rest may hold up to [`MESSAGES_MAX`] responses for a client that
/// pauses, because the history may be compacted before it reads again.
pub(super) fn spare_bytes(proxy: &Proxy) -> usize {
    proxy.settings.budget.bytes / 4
}

/// A chunk of responses that are forwarded as they arrive, or `None` at their end.
pub(super) type RelayChunk = Result<Option<Chunk>, Status>;

/// Returns the beginning of a framed response for the watcher `id`. Its other fields follow, and have `length` bytes.
pub(super) fn response_head(id: i64, length: usize) -> Vec<u8> {
    let field = WatchResponse { watch_id: id, ..WatchResponse::default() };
    let mut head = Vec::new();
    put_frame_head(&mut head, field.encoded_len() + length);
    field.encode_raw(&mut head);
    head
}

/// An entry of the outbox.
#[derive(Debug)]
pub(super) enum Outgoing {
    /// A watch id, and an encoded response that does not contain the id yet.
    Response(i64, Bytes),
    /// Like `Response`, for the last response of a watcher.
    Canceled(i64, Bytes),
    /// An encoded response that is sent unchanged.
    Verbatim(Bytes),
    /// A member's response to a progress request.
    Progress(Progress),
    /// Framed responses for one watcher. No other message may be sent between their chunks.
    Relayed(i64, mpsc::Receiver<RelayChunk>),
}

impl Outgoing {
    fn bytes(&self) -> usize {
        match self {
            Self::Response(_, body) | Self::Canceled(_, body) | Self::Verbatim(body) => body.len(),
            Self::Progress(..) | Self::Relayed(..) => 0,
        }
    }
}

#[derive(Default)]
struct State {
    /// The messages, each with the bytes that this client is charged for it.
    queue: VecDeque<(Outgoing, usize)>,
    bytes: usize,
    /// The bytes that this client is charged. Clients that share a message split its cost.
    own_bytes: usize,
    permit: Option<MemoryPermit>,
    /// Whether the client has left, or the stream ends with `failure` after the queued messages.
    is_closed: bool,
    failure: Option<Status>,
}

impl State {
    fn update_charge(&mut self, connection: &ConnectionHandle) {
        self.permit = None;
        self.permit = connection.charge_response(self.own_bytes);
    }
}

/// The bounded queue of one client's watch stream.
pub(super) struct Outbox {
    /// The client that is charged for the queue's memory.
    pub(super) connection: ConnectionHandle,
    pub(super) recipient: Recipient,
    state: Mutex<State>,
    /// Notified when a message is queued or the outbox closes.
    filled: Notify,
    /// Notified when a message is removed or the outbox closes.
    emptied: Notify,
    ended: Notify,
}

impl Outbox {
    pub(super) fn new(connection: ConnectionHandle) -> Self {
        Self {
            recipient: Recipient::new(&connection),
            connection,
            state: Mutex::default(),
            filled: Notify::new(),
            emptied: Notify::new(),
            ended: Notify::new(),
        }
    }

    /// Queues a message, or returns it if the outbox is full. A closed outbox drops the message.
    pub(super) fn try_put(&self, message: Outgoing) -> Result<(), Outgoing> {
        self.offer(message, 1)
    }

    /// Works like [`Self::try_put`] for bytes that `sharers` watchers get.
    pub(super) fn offer(&self, message: Outgoing, sharers: usize) -> Result<(), Outgoing> {
        self.offer_below(BYTES_MAX, usize::MAX, message, sharers)
    }

    /// Works like [`Self::offer`] without a limit in bytes, for a message that is already counted in full against the budget.
    pub(super) fn offer_counted(&self, message: Outgoing, sharers: usize) -> Result<(), Outgoing> {
        self.offer_below(usize::MAX, usize::MAX, message, sharers)
    }

    fn offer_below(
        &self,
        bytes_max: usize,
        own_bytes_max: usize,
        message: Outgoing,
        sharers: usize,
    ) -> Result<(), Outgoing> {
        let mut state = self.state.lock();
        if state.is_closed {
            return Ok(());
        }
        let behind_first = state.bytes - state.queue.front().map_or(0, |(first, _)| first.bytes());
        // A progress request is answered only if the reports of all watchers fit.
        let is_full = match message {
            Outgoing::Progress(_) => state.queue.len() >= MESSAGES_MAX + WATCHERS_MAX,
            _ => state.queue.len() >= MESSAGES_MAX || behind_first >= bytes_max || state.own_bytes >= own_bytes_max,
        };
        if is_full {
            return Err(message);
        }

        let own_bytes = size_of::<Outgoing>() + message.bytes() / sharers;
        state.bytes += message.bytes();
        state.own_bytes += own_bytes;
        state.queue.push_back((message, own_bytes));
        state.update_charge(&self.connection);
        drop(state);
        self.filled.notify_one();
        Ok(())
    }

    /// Queues a message, and waits while the outbox is full.
    pub(super) async fn put(&self, mut message: Outgoing) {
        loop {
            let emptied = self.emptied.notified();
            match self.offer_below(BYTES_MAX, OWN_BYTES_MAX, message, 1) {
                Ok(()) => return,
                Err(refused) => message = refused,
            }
            emptied.await;
        }
    }

    /// Waits for the next message. Returns `None` at the end of the stream.
    pub(super) async fn next(&self) -> Option<Result<Outgoing, Status>> {
        loop {
            {
                let mut state = self.state.lock();
                if let Some((message, own_bytes)) = state.queue.pop_front() {
                    state.bytes -= message.bytes();
                    state.own_bytes -= own_bytes;
                    state.update_charge(&self.connection);
                    drop(state);
                    // Each removed message frees one slot. Waking all senders would take quadratic time.
                    self.emptied.notify_one();
                    return Some(Ok(message));
                }
                if state.is_closed {
                    return state.failure.take().map(Err);
                }
            }
            self.filled.notified().await;
        }
    }

    /// Ends the stream. The client gets the queued messages first, and then `failure`.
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

    /// Ends the stream of a client that has left, and drops the queued messages.
    pub(super) fn abandon(&self) {
        *self.state.lock() = State { is_closed: true, ..State::default() };
        self.close(None);
    }

    /// Waits until the outbox is closed.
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

    fn response(id: i64, bytes: usize) -> Outgoing {
        Outgoing::Response(id, Bytes::from(vec![0; bytes]))
    }

    #[tokio::test]
    async fn a_full_outbox_blocks_the_sender() {
        let outbox = Arc::new(Outbox::new(quorate_net::memory::MemoryPool::new().unattributed()));
        for _ in 0..2 {
            assert_eq!(outbox.try_put(response(0, BYTES_MAX)), Ok(()));
        }
        assert_eq!(outbox.try_put(response(1, 1)), Err(response(1, 1)), "too many bytes");
        let putting = tokio::spawn({
            let outbox = outbox.clone();
            async move { outbox.put(response(1, 1)).await }
        });
        for _ in 0..2 {
            assert_eq!(outbox.next().await, Some(Ok(response(0, BYTES_MAX))));
        }
        putting.await.expect("there is room again");
        assert_eq!(outbox.next().await, Some(Ok(response(1, 1))));
        for id in 0..MESSAGES_MAX as i64 {
            assert_eq!(outbox.try_put(response(id, 0)), Ok(()));
        }
        assert!(outbox.try_put(response(0, 0)).is_err(), "too many messages");
        let progress = Progress { id: 0, header: Default::default(), delivered: 0 };
        assert!((0..WATCHERS_MAX).all(|_| outbox.try_put(Outgoing::Progress(progress)).is_ok()));
        assert!(outbox.try_put(Outgoing::Progress(progress)).is_err());
    }

    #[tokio::test]
    async fn queued_messages_precede_the_failure() {
        let outbox = Outbox::new(quorate_net::memory::MemoryPool::new().unattributed());
        outbox.try_put(response(1, 1)).expect("room");
        let status = Status::new(Code::Unavailable, "gone");
        outbox.close(Some(status.clone()));
        outbox.put(response(2, 1)).await;
        outbox.closed().await;
        assert_eq!(outbox.next().await, Some(Ok(response(1, 1))));
        assert_eq!(outbox.next().await, Some(Err(status)));
        assert_eq!(outbox.next().await, None);
    }
}
