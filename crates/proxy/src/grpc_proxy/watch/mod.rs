//! Watches through the proxy.
//!
//! This module serves one client's stream: its watchers, their ids, and its progress notifications. [`source`] receives the
//! events from the cluster, and [`shares`] coalesces equal watches.

mod outbox;
mod passage;
mod progress;
mod shares;
mod source;

pub(super) use shares::Shares;

use super::Proxy;
use bytes::Bytes;
use futures::stream;
use http::HeaderMap;
use hyper::body::Incoming;
use outbox::{Outbox, Outgoing, Piece, WATCHERS_MAX, response_head};
use parking_lot::Mutex;
use progress::{Pending, Progress};
use quorate_net::grpc::body::{Chunk, ChunkStream};
use quorate_net::grpc::failure::TOO_MANY_REQUESTS;
use quorate_net::grpc::request::{MessageReader, decode};
use quorate_net::grpc::status::{Code, Status};
use quorate_net::load::{MemoryPermit, Opened, Priority, Resource};
use quorate_net::turns;
use quorate_proto::Message;
use quorate_proto::etcdserverpb::watch_create_request::FilterType;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{ResponseHeader, WatchCreateRequest, WatchRequest, WatchResponse};
use quorate_proto::method::Method;
use shares::{WATCHER_WORK, Watcher, begin};
use source::{Source, Terms};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use tokio::sync::{Notify, mpsc, oneshot, watch};

/// The memory of a watcher beside its terms.
const WATCHER_BYTES: usize = 1 << 10;
/// Ending a watcher, and perhaps its watch at the cluster, takes as long as making so many bytes of an answer.
const SOURCE_END_WORK: usize = 16 << 10;
/// The id of a watcher that does not stand.
const NO_WATCHER: i64 = -1;
/// A response up to this size is sent in one piece with its head; a larger one is not copied.
const JOINED_BYTES_MAX: usize = 4_096;
/// A connection is charged for all that it is handed, so it gets a response that many share in pieces of this size.
const PIECE_BYTES: usize = 32 << 10;

/// Serves a stream of watches until its client, or the proxy, has enough.
pub(super) fn watch(
    proxy: Arc<Proxy>,
    connection: Opened,
    metadata: HeaderMap,
    reader: MessageReader<Incoming>,
    stopping: watch::Receiver<bool>,
) -> ChunkStream {
    let outbox = Arc::new(Outbox::new(connection));
    let pending = Arc::new(Mutex::new(Pending::default()));
    let client = Client {
        proxy,
        metadata,
        outbox: outbox.clone(),
        pending: pending.clone(),
        watchers: BTreeMap::new(),
        watchers_after_sweep: 0,
        next_id: 0,
        header: ResponseHeader::default(),
    };
    tokio::spawn(client.run(reader, stopping));
    let reading = Reading { outbox, pending, answers: Vec::new(), behind_answers: None, rest: None, relayed: None };
    Box::pin(stream::unfold(reading, |mut reading| async move {
        let chunk = reading.next().await?;
        Some((chunk, reading))
    }))
}

/// The end of the stream is told to whoever fills it, however it comes.
struct Reading {
    outbox: Arc<Outbox>,
    pending: Arc<Mutex<Pending>>,
    /// The answers about progress that are due, and the response that waits for them.
    answers: Vec<Progress>,
    behind_answers: Option<Outgoing>,
    /// What belongs behind the last chunk.
    rest: Option<Bytes>,
    relayed: Option<mpsc::Receiver<Piece>>,
}

impl Drop for Reading {
    fn drop(&mut self) {
        self.outbox.abandon();
    }
}

impl Reading {
    /// Reads the outbox, and turns the progress of single watchers into the answers that the client asked for.
    async fn next_due(&mut self) -> Option<Result<Outgoing, Status>> {
        loop {
            if let Some(due) = self.answers.pop().map(Outgoing::Progress).or_else(|| self.behind_answers.take()) {
                return Some(Ok(due));
            }
            match self.outbox.next().await? {
                Ok(Outgoing::Progress(progress)) => self.answers = self.pending.lock().hear(progress),
                Ok(response @ (Outgoing::Response(id, _) | Outgoing::Relayed(id, _))) => {
                    self.answers = self.pending.lock().before_response(id);
                    self.behind_answers = Some(response);
                }
                other => return Some(other),
            }
        }
    }

    async fn next(&mut self) -> Option<Result<Chunk, Status>> {
        if let Some(mut rest) = self.rest.take() {
            turns::next(&self.outbox.connection).await;
            let bytes = rest.split_to(PIECE_BYTES.min(rest.len()));
            turns::made(bytes.len() as u64);
            self.rest = Some(rest).filter(|rest| !rest.is_empty());
            return Some(Ok(Chunk { bytes, messages: u64::from(self.rest.is_none()) }));
        }
        loop {
            if let Some(relayed) = &mut self.relayed {
                let broken_off = || Err(Status::new(Code::Unavailable, "the proxy has ended the stream"));
                match relayed.recv().await.unwrap_or_else(broken_off).transpose() {
                    None => self.relayed = None,
                    piece => return piece,
                }
            }

            let (id, body) = match self.next_due().await? {
                Err(status) => return Some(Err(status)),
                Ok(Outgoing::Response(id, body)) => (id, body),
                Ok(Outgoing::Whole(body)) => (0, body),
                Ok(Outgoing::Relayed(_, pieces)) => {
                    self.relayed = Some(pieces);
                    continue;
                }
                Ok(Outgoing::Progress(Progress { id, header, .. })) => {
                    (id, WatchResponse { header: Some(header), ..WatchResponse::default() }.encode_to_vec().into())
                }
            };
            let (bytes, rest) = framed_response(id, body);
            let messages = u64::from(rest.is_none());
            self.rest = rest;
            return Some(Ok(Chunk { bytes, messages }));
        }
    }
}

/// The frame of a response with an id in front of its other fields, whose order says nothing; a large rest comes apart.
fn framed_response(id: i64, body: Bytes) -> (Bytes, Option<Bytes>) {
    let mut bytes = response_head(id, body.len());
    if body.len() <= JOINED_BYTES_MAX {
        bytes.extend_from_slice(&body);
        return (bytes.into(), None);
    }
    (bytes.into(), Some(body))
}

/// What a client's stream keeps of a watcher.
struct WatcherHandle {
    serial: u64,
    /// Dropped or true: the client has enough.
    stop: watch::Sender<bool>,
    asked: Arc<Notify>,
    terms: Arc<Terms>,
    _held: MemoryPermit,
}

impl WatcherHandle {
    fn has_ended(&self) -> bool {
        self.stop.receiver_count() == 0
    }
}

struct Client {
    proxy: Arc<Proxy>,
    metadata: HeaderMap,
    outbox: Arc<Outbox>,
    pending: Arc<Mutex<Pending>>,
    watchers: BTreeMap<i64, WatcherHandle>,
    /// How many watchers there were when the ended ones were last forgotten.
    watchers_after_sweep: usize,
    next_id: i64,
    /// Of the newest watcher's creation.
    header: ResponseHeader,
}

impl Client {
    /// Forgets watchers that the cluster ended.
    fn forget_ended(&mut self) {
        turns::made(WATCHER_WORK * self.watchers.len() as u64);
        self.watchers.retain(|_, held| !held.has_ended());
        self.watchers_after_sweep = self.watchers.len();
    }

    fn stands(&self, id: i64) -> bool {
        self.watchers.get(&id).is_some_and(|held| !held.has_ended())
    }

    async fn run(mut self, mut reader: MessageReader<Incoming>, mut stopping: watch::Receiver<bool>) {
        let outbox = self.outbox.clone();
        let reading = async {
            while let Some(message) = poll_fn(|cx| reader.poll_message(cx)).await {
                turns::next(&outbox.connection).await;
                let request = message.and_then(|bytes| {
                    turns::made(WATCHER_WORK + bytes.len() as u64);
                    decode(bytes, Method::Watch.shape(), 1)
                });
                match request {
                    Ok(request) => self.take(request).await,
                    Err(status) => return outbox.close(Some(status)),
                }
            }
            // Whoever has nothing more to ask still listens.
            outbox.closed().await;
        };
        tokio::select! {
            () = reading => {}
            () = outbox.closed() => {}
            // A sender that is gone means the same.
            _ = stopping.wait_for(|stop| *stop) => {
                outbox.close(Some(Status::new(Code::Unavailable, "the proxy is stopping")));
            }
        }

        for held in std::mem::take(&mut self.watchers).into_values() {
            turns::next(&outbox.connection).await;
            turns::made((SOURCE_END_WORK + held.terms.bytes()) as u64);
            drop(held.stop);
            self.proxy.shares.leave(&held.terms, held.serial);
        }
    }

    async fn take(&mut self, request: WatchRequest) {
        match request.request_union {
            Some(RequestUnion::CreateRequest(request)) => self.create(request).await,
            Some(RequestUnion::CancelRequest(request)) => self.cancel(request.watch_id).await,
            Some(RequestUnion::ProgressRequest(_)) => self.ask_progress(),
            None => {}
        }
    }

    /// Creates a watcher, and waits until it stands: clients tell answers apart by their order.
    async fn create(&mut self, request: WatchCreateRequest) {
        // A pass over all watchers is paid for by those that were made since the last one.
        if self.watchers.len() >= (2 * self.watchers_after_sweep).min(WATCHERS_MAX) {
            self.forget_ended();
        }
        while self.stands(self.next_id) {
            self.next_id += 1;
        }
        let id = if request.watch_id == 0 { self.next_id } else { request.watch_id };
        let (start_revision, terms) = (request.start_revision, self.terms(request));
        if self.stands(id) {
            return self.refuse("mvcc: duplicate watch ID provided on the WatchStream").await;
        }
        if self.watchers.len() >= WATCHERS_MAX {
            return self.refuse("too many watchers on one stream").await;
        }

        let client = &self.outbox.connection;
        let held = client.take(Resource::Watchers, WATCHER_BYTES + 2 * terms.bytes(), || Priority::Ordinary);
        let source = Source::create(self.proxy.clone(), client, terms.clone(), start_revision);
        let Some((_held, source)) = held.zip(source) else {
            return self.refuse(&TOO_MANY_REQUESTS.message).await;
        };

        let (serial, (stop, stopped), asked) =
            (self.proxy.shares.new_serial(), watch::channel(false), Arc::new(Notify::new()));
        let watcher = Watcher::new(id, serial, self.outbox.clone(), stopped, asked.clone());
        let (created, stands) = oneshot::channel();
        // It is listed first, so that it leaves with the client also if that hangs up now.
        self.watchers.insert(id, WatcherHandle { serial, stop, asked, terms, _held });
        begin(self.proxy.clone(), source, watcher, Some(created));
        match stands.await {
            Ok(header) => {
                self.header = header;
                self.next_id += i64::from(id == self.next_id);
            }
            Err(_) => drop(self.watchers.remove(&id)),
        }
    }

    /// The terms of a request. They are copies, since the message may be far larger than they are.
    fn terms(&self, request: WatchCreateRequest) -> Arc<Terms> {
        let known = [FilterType::Noput as i32, FilterType::Nodelete as i32];
        let mut request = WatchCreateRequest {
            key: Bytes::copy_from_slice(&request.key),
            range_end: Bytes::copy_from_slice(&request.range_end),
            filters: known.into_iter().filter(|filter| request.filters.contains(filter)).collect(),
            start_revision: 0,
            watch_id: 0,
            ..request
        };
        if let Some(namespace) = &self.proxy.settings.namespace {
            namespace.watch(&mut request);
        }
        Arc::new(Terms::new(request, self.metadata.clone()))
    }

    async fn refuse(&self, reason: &str) {
        let refused = WatchResponse {
            header: Some(self.header),
            watch_id: NO_WATCHER,
            created: true,
            canceled: true,
            cancel_reason: reason.to_owned(),
            ..WatchResponse::default()
        };
        self.outbox.put(Outgoing::Whole(refused.encode_to_vec().into())).await;
    }

    async fn cancel(&mut self, id: i64) {
        let Some(held) = self.watchers.remove(&id) else { return };
        let _ = held.stop.send(true);
        self.proxy.shares.leave(&held.terms, held.serial);
        let cancelled = WatchResponse { header: Some(self.header), canceled: true, ..WatchResponse::default() };
        self.outbox.put(Outgoing::Response(id, cancelled.encode_to_vec().into())).await;
    }

    /// Asks how far all watchers are.
    fn ask_progress(&mut self) {
        self.forget_ended();
        if self.watchers.is_empty() {
            return;
        }
        *self.pending.lock() = Pending::new(self.watchers.keys().copied());
        for held in self.watchers.values() {
            turns::made(held.terms.bytes() as u64);
            held.asked.notify_one();
            self.proxy.shares.ask_progress(&held.terms);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_net::grpc::request::FRAME_HEAD_BYTES;

    #[test]
    fn an_id_goes_in_front_of_any_response() {
        for (id, reason_bytes) in [(0, 0), (1, 1), (300, JOINED_BYTES_MAX), (-1, 2 * JOINED_BYTES_MAX)] {
            let cancel_reason = "x".repeat(reason_bytes);
            let response = WatchResponse { created: true, cancel_reason, ..WatchResponse::default() };
            let (head, rest) = framed_response(id, response.encode_to_vec().into());
            let bytes = Bytes::from([&head[..], &rest.unwrap_or_default()].concat());
            let expected = WatchResponse { watch_id: id, ..response };
            assert_eq!(WatchResponse::decode(bytes.slice(FRAME_HEAD_BYTES..)), Ok(expected));
            assert_eq!(bytes.len() - FRAME_HEAD_BYTES, usize::from(bytes[3]) << 8 | usize::from(bytes[4]));
        }
    }
}
