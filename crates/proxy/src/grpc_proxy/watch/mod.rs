//! Watches through the proxy.
//!
//! This module serves one client's stream: its watchers, their ids, and its progress notifications. [`source`] receives the
//! events from the cluster, [`shared`] coalesces equal watches, and [`multiplex`] puts many watches on one stream.

mod logins;
mod multiplex;
mod outbox;
mod passthrough;
mod progress;
mod shared;
mod source;
mod upstream_call;

pub(super) use shared::SharedWatches;

use super::Proxy;
use bytes::Bytes;
use futures::stream;
use http::HeaderMap;
use hyper::body::Incoming;
use multiplex::Multiplexer;
use outbox::{Outbox, Outgoing, RelayChunk, WATCHERS_MAX, response_head};
use parking_lot::Mutex;
use progress::{PendingProgress, Progress};
use quorate_net::grpc::body::{Chunk, ChunkStream};
use quorate_net::grpc::failure::TOO_MANY_REQUESTS;
use quorate_net::grpc::request::{MessageReader, decode};
use quorate_net::grpc::status::{Code, Status};
use quorate_net::memory::{ConnectionHandle, MemoryPermit, Priority, Resource};
use quorate_net::scheduler;
use quorate_proto::Message;
use quorate_proto::etcdserverpb::watch_create_request::FilterType;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{ResponseHeader, WatchCreateRequest, WatchRequest, WatchResponse};
use quorate_proto::method::Method;
use shared::{WATCHER_WORK, Watcher, spawn_watcher};
use source::{Source, WatchParams};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use tokio::sync::{Notify, mpsc, oneshot, watch};

/// The memory of a watcher without its parameters.
const WATCHER_BYTES: usize = 1 << 10;
/// The work of ending a watcher and perhaps its watch at the cluster, in bytes of a response that cost as much.
const SOURCE_END_WORK: usize = 16 << 10;
/// The watch id in the response to a refused watcher.
const NO_WATCHER: i64 = -1;
/// A response up to this size is copied into one chunk with its frame head. A larger one is not copied.
const JOINED_BYTES_MAX: usize = 4_096;
/// A connection is charged for all bytes that it is given, so it gets a large shared response in chunks of this size.
const CHUNK_BYTES: usize = 32 << 10;

/// Serves a watch stream until the client leaves or the proxy stops.
pub(super) fn watch(
    proxy: Arc<Proxy>,
    connection: ConnectionHandle,
    metadata: HeaderMap,
    reader: MessageReader<Incoming>,
    stopping: watch::Receiver<bool>,
) -> ChunkStream {
    let outbox = Arc::new(Outbox::new(connection));
    let pending = Arc::new(Mutex::new(PendingProgress::default()));
    let client = ClientStream {
        proxy,
        multiplexer: None,
        metadata,
        outbox: outbox.clone(),
        pending: pending.clone(),
        watchers: BTreeMap::new(),
        watchers_after_sweep: 0,
        next_id: 0,
        header: ResponseHeader::default(),
    };
    tokio::spawn(client.run(reader, stopping));

    let recipient = outbox.recipient.clone();
    let responses =
        ResponseStream { outbox, pending, due_progress: Vec::new(), deferred: None, rest: None, relayed: None };
    recipient.timed(Box::pin(stream::unfold(responses, |mut responses| async move {
        let chunk = responses.next().await?;
        Some((chunk, responses))
    })))
}

/// Turns the outbox into the chunks of the response body. Dropping it closes the outbox, which stops the senders.
struct ResponseStream {
    outbox: Arc<Outbox>,
    pending: Arc<Mutex<PendingProgress>>,
    /// The progress notifications that are due, and the response that must follow them.
    due_progress: Vec<Progress>,
    deferred: Option<Outgoing>,
    /// The unsent rest of the current response.
    rest: Option<Bytes>,
    relayed: Option<mpsc::Receiver<RelayChunk>>,
}

impl Drop for ResponseStream {
    fn drop(&mut self) {
        self.outbox.abandon();
    }
}

impl ResponseStream {
    /// Reads the outbox, and combines the progress of single watchers into the notifications that the client requested.
    async fn next_due(&mut self) -> Option<Result<Outgoing, Status>> {
        loop {
            if let Some(due) = self.due_progress.pop().map(Outgoing::Progress).or_else(|| self.deferred.take()) {
                return Some(Ok(due));
            }
            let outgoing = self.outbox.next().await?;
            match outgoing {
                Ok(Outgoing::Progress(progress)) => self.due_progress = self.pending.lock().record(progress),
                Ok(Outgoing::Response(id, _) | Outgoing::Relayed(id, _)) => {
                    self.due_progress = self.pending.lock().before_response(id);
                    self.deferred = outgoing.ok();
                }
                Ok(Outgoing::Canceled(id, _)) => {
                    self.due_progress = self.pending.lock().forget(id);
                    return Some(outgoing);
                }
                other => return Some(other),
            }
        }
    }

    async fn next(&mut self) -> Option<Result<Chunk, Status>> {
        if let Some(mut rest) = self.rest.take() {
            scheduler::acquire_slot(&self.outbox.connection).await;
            let bytes = rest.split_to(CHUNK_BYTES.min(rest.len()));
            scheduler::record_work(bytes.len() as u64);
            self.rest = Some(rest).filter(|rest| !rest.is_empty());
            return Some(Ok(Chunk { bytes, messages: u64::from(self.rest.is_none()) }));
        }
        loop {
            if let Some(relayed) = &mut self.relayed {
                let aborted = || Err(Status::new(Code::Unavailable, "the proxy has ended the stream"));
                match relayed.recv().await.unwrap_or_else(aborted).transpose() {
                    None => self.relayed = None,
                    chunk => return chunk,
                }
            }

            let (id, body) = match self.next_due().await? {
                Err(status) => return Some(Err(status)),
                Ok(Outgoing::Response(id, body) | Outgoing::Canceled(id, body)) => (id, body),
                Ok(Outgoing::Verbatim(body)) => (0, body),
                Ok(Outgoing::Relayed(_, chunks)) => {
                    self.relayed = Some(chunks);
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

/// Frames a response and puts the watch id before its other fields, since protobuf ignores their order. A large body is
/// returned separately.
fn framed_response(id: i64, body: Bytes) -> (Bytes, Option<Bytes>) {
    let mut bytes = response_head(id, body.len());
    if body.len() <= JOINED_BYTES_MAX {
        bytes.extend_from_slice(&body);
        return (bytes.into(), None);
    }
    (bytes.into(), Some(body))
}

/// The stream's handle to one of its watchers.
struct WatcherHandle {
    serial: u64,
    /// Sending true or dropping this cancels the watcher.
    stop: watch::Sender<bool>,
    progress_requested: Arc<Notify>,
    params: Arc<WatchParams>,
    _permit: MemoryPermit,
}

impl WatcherHandle {
    fn has_ended(&self) -> bool {
        self.stop.receiver_count() == 0
    }
}

struct ClientStream {
    proxy: Arc<Proxy>,
    /// It is chosen for the first watcher.
    multiplexer: Option<Arc<Multiplexer>>,
    metadata: HeaderMap,
    outbox: Arc<Outbox>,
    pending: Arc<Mutex<PendingProgress>>,
    watchers: BTreeMap<i64, WatcherHandle>,
    /// The number of watchers after the last [`Self::forget_ended`].
    watchers_after_sweep: usize,
    next_id: i64,
    /// The header of the response that created the newest watcher.
    header: ResponseHeader,
}

impl ClientStream {
    /// Forgets watchers that the cluster ended.
    fn forget_ended(&mut self) {
        scheduler::record_work(WATCHER_WORK * self.watchers.len() as u64);
        self.watchers.retain(|_, handle| !handle.has_ended());
        self.watchers_after_sweep = self.watchers.len();
    }

    fn is_active(&self, id: i64) -> bool {
        self.watchers.get(&id).is_some_and(|handle| !handle.has_ended())
    }

    async fn run(mut self, mut reader: MessageReader<Incoming>, mut stopping: watch::Receiver<bool>) {
        let outbox = self.outbox.clone();
        let reading = async {
            while let Some(message) = poll_fn(|cx| reader.poll_message(cx)).await {
                scheduler::acquire_slot(&outbox.connection).await;
                let request = message.and_then(|bytes| {
                    scheduler::record_work(WATCHER_WORK + bytes.len() as u64);
                    decode(bytes, Method::Watch.shape(), 1)
                });
                match request {
                    Ok(request) => self.handle_request(request).await,
                    Err(status) => return outbox.close(Some(status)),
                }
            }
            // A client that has closed its sending side still receives events.
            outbox.closed().await;
        };

        tokio::select! {
            () = reading => {}
            () = outbox.closed() => {}
            // A dropped sender also means that the proxy stops.
            _ = stopping.wait_for(|stop| *stop) => {
                outbox.close(Some(Status::new(Code::Unavailable, "the proxy is stopping")));
            }
        }

        for handle in std::mem::take(&mut self.watchers).into_values() {
            scheduler::acquire_slot(&outbox.connection).await;
            scheduler::record_work((SOURCE_END_WORK + handle.params.bytes()) as u64);
            drop(handle.stop);
            self.proxy.shared_watches.leave(&handle.params, handle.serial);
        }
    }

    async fn handle_request(&mut self, request: WatchRequest) {
        match request.request_union {
            Some(RequestUnion::CreateRequest(request)) => self.create(request).await,
            Some(RequestUnion::CancelRequest(request)) => self.cancel(request.watch_id).await,
            Some(RequestUnion::ProgressRequest(_)) => self.request_progress(),
            None => {}
        }
    }

    /// Creates a watcher, and waits for the result, because clients match these responses to their requests by order.
    async fn create(&mut self, request: WatchCreateRequest) {
        // The sweep runs when the number of watchers has doubled, which amortizes its cost.
        if self.watchers.len() >= (2 * self.watchers_after_sweep).min(WATCHERS_MAX) {
            self.forget_ended();
        }
        while self.is_active(self.next_id) {
            self.next_id += 1;
        }

        let id = if request.watch_id == 0 { self.next_id } else { request.watch_id };
        let (start_revision, params) = (request.start_revision, self.params(request));
        if self.is_active(id) {
            return self.refuse("mvcc: duplicate watch ID provided on the WatchStream").await;
        }
        if self.watchers.len() >= WATCHERS_MAX {
            return self.refuse("too many watchers on one stream").await;
        }

        let client = &self.outbox.connection;
        let multiplexer = match &self.multiplexer {
            Some(multiplexer) => multiplexer.clone(),
            None => self.multiplexer.insert(Multiplexer::of_caller(&self.proxy, client, &params).await).clone(),
        };

        let permit = client.take(Resource::Watchers, WATCHER_BYTES + 2 * params.bytes(), || Priority::Ordinary);
        let source = Source::create(self.proxy.clone(), multiplexer, client, params.clone(), start_revision);
        let Some((_permit, source)) = permit.zip(source) else {
            return self.refuse(&TOO_MANY_REQUESTS.message).await;
        };

        let (serial, (stop, stopped), progress_requested) =
            (self.proxy.shared_watches.new_serial(), watch::channel(false), Arc::new(Notify::new()));
        let watcher = Watcher::new(id, serial, self.outbox.clone(), stopped, progress_requested.clone());
        let (created, creation) = oneshot::channel();
        // The watcher is registered first, so that it is removed even if the client disconnects during the wait.
        self.watchers.insert(id, WatcherHandle { serial, stop, progress_requested, params, _permit });
        spawn_watcher(self.proxy.clone(), source, watcher, Some(created));
        match creation.await {
            Ok(header) => {
                self.header = header;
                self.next_id += i64::from(id == self.next_id);
            }
            Err(_) => drop(self.watchers.remove(&id)),
        }
    }

    /// Returns the parameters of a request. The keys are copied, since they would keep a far larger message in memory.
    fn params(&self, request: WatchCreateRequest) -> Arc<WatchParams> {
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
            namespace.prefix_watch(&mut request);
        }
        Arc::new(WatchParams::new(request, self.metadata.clone()))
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
        self.outbox.put(Outgoing::Verbatim(refused.encode_to_vec().into())).await;
    }

    async fn cancel(&mut self, id: i64) {
        let Some(handle) = self.watchers.remove(&id) else { return };
        let _ = handle.stop.send(true);
        self.proxy.shared_watches.leave(&handle.params, handle.serial);
        let cancelled = WatchResponse { header: Some(self.header), canceled: true, ..WatchResponse::default() };
        self.outbox.put(Outgoing::Canceled(id, cancelled.encode_to_vec().into())).await;
    }

    /// Requests the progress of all watchers.
    fn request_progress(&mut self) {
        self.forget_ended();
        if self.watchers.is_empty() {
            return;
        }
        *self.pending.lock() = PendingProgress::new(self.watchers.keys().copied());
        for handle in self.watchers.values() {
            scheduler::record_work(handle.params.bytes() as u64);
            handle.progress_requested.notify_one();
            self.proxy.shared_watches.request_progress(&handle.params);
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
