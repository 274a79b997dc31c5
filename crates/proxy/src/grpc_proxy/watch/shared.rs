//! Coalesces equal watches of many clients into one watch at the cluster.
//!
//! Each watcher begins with a watch of its own, so that the cluster authorizes it and reports its start revision. Once it
//! has caught up, it joins an equal shared watch, or offers its own for sharing. A watcher with a slow client leaves again,
//! so that it delays no others. A watcher gets every event exactly once and in order, whichever watch delivers it.

use super::logins::CommonStreams;
use super::multiplex::Multiplexer;
use super::outbox::{Outbox, Outgoing, spare_bytes};
use super::progress::Progress;
use super::source::{RELAY_BYTES, Source, SourceEvent, WatchParams, event_revision, header_of};
use super::upstream_call::EncodedResponse;
use crate::grpc_proxy::Proxy;
use crate::grpc_proxy::identity::ByIdentity;
use bytes::Bytes;
use parking_lot::Mutex;
use quorate_net::scheduler;
use quorate_proto::Message;
use quorate_proto::etcdserverpb::ResponseHeader;
use std::cell::LazyCell;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::{Notify, mpsc, oneshot, watch};

/// The first and the longest interval at which a dedicated watch checks whether it has caught up. The interval doubles.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(200);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(60);

/// The work of sending one message to a watcher, in bytes of a response that cost as much.
pub(super) const WATCHER_WORK: u64 = 512;

/// A client's watch.
pub(super) struct Watcher {
    pub(super) id: i64,
    /// Identifies the watcher among those of all clients.
    serial: u64,
    pub(super) outbox: Arc<Outbox>,
    /// Becomes true, or loses its sender, when the client cancels the watcher or leaves.
    pub(super) stop: watch::Receiver<bool>,
    /// Notified when the client sends a progress request.
    pub(super) progress_requested: Arc<Notify>,
    /// The first revision that the watcher has not received.
    next_revision: i64,
}

impl Watcher {
    pub(super) fn new(
        id: i64,
        serial: u64,
        outbox: Arc<Outbox>,
        stop: watch::Receiver<bool>,
        progress_requested: Arc<Notify>,
    ) -> Self {
        Self { id, serial, outbox, stop, progress_requested, next_revision: 0 }
    }

    fn is_canceled(&self) -> bool {
        // A dropped sender also means a cancellation.
        *self.stop.borrow() || self.stop.has_changed().is_err()
    }

    fn progress_message(&self, encoded: EncodedResponse, was_requested: bool) -> Outgoing {
        match was_requested {
            true => Outgoing::Progress(Progress {
                id: self.id,
                header: header_of(&encoded),
                delivered: self.next_revision - 1,
            }),
            false => Outgoing::Response(self.id, encoded.body),
        }
    }

    /// Returns a message with those events of a response that this watcher has not received yet.
    fn unseen_events(&self, encoded: &EncodedResponse, first: i64) -> Option<Outgoing> {
        if first >= self.next_revision {
            return Some(Outgoing::Response(self.id, encoded.body.clone()));
        }
        let mut response = encoded.response.clone();
        response.events.retain(|event| event_revision(event).is_some_and(|revision| revision >= self.next_revision));
        (!response.events.is_empty()).then(|| Outgoing::Response(self.id, response.encode_to_vec().into()))
    }
}

/// A watch at the cluster that serves several watchers.
struct SharedWatch {
    /// All watchers have received all events up to this revision.
    position: i64,
    /// The watchers by their serial numbers.
    watchers: BTreeMap<u64, Watcher>,
    /// Wakes the watch's task for a progress request, or when the last watcher has left.
    wake_up: Arc<Notify>,
}

/// All shared watches, by their parameters.
#[derive(Default)]
pub(in crate::grpc_proxy) struct SharedWatches {
    by_params: Mutex<HashMap<Arc<WatchParams>, SharedWatch>>,
    serials: AtomicU64,
    pub(super) multiplexers: ByIdentity<Multiplexer>,
    pub(super) common_streams: CommonStreams,
    /// The number of responses that sharing has saved the cluster.
    pub(in crate::grpc_proxy) events_coalesced: AtomicU64,
}

impl SharedWatches {
    /// Returns the number of watches that sharing saves the cluster.
    pub(in crate::grpc_proxy) fn coalesced(&self) -> u64 {
        self.by_params.lock().values().map(|shared| shared.watchers.len().saturating_sub(1) as u64).sum()
    }

    pub(super) fn new_serial(&self) -> u64 {
        self.serials.fetch_add(1, Relaxed)
    }

    /// Removes a cancelled watcher from its shared watch.
    pub(super) fn leave(&self, params: &WatchParams, serial: u64) {
        if let Some(shared) = self.by_params.lock().get_mut(params) {
            shared.watchers.remove(&serial);
            if shared.watchers.is_empty() {
                shared.wake_up.notify_one();
            }
        }
    }

    /// Requests a progress notification for the shared watch with these parameters.
    pub(super) fn request_progress(&self, params: &WatchParams) {
        if let Some(shared) = self.by_params.lock().get(params) {
            shared.wake_up.notify_one();
        }
    }

    /// Adds a watcher that has caught up to the shared watch with the same parameters.
    fn join(&self, mut watcher: Watcher, source: &Source) -> Joined {
        let mut watches = self.by_params.lock();
        if watcher.is_canceled() {
            return Joined::Shared;
        }
        watcher.next_revision = source.position() + 1;
        match watches.get_mut(&source.params) {
            Some(shared) if shared.position <= source.position() => {
                shared.watchers.insert(watcher.serial, watcher);
                Joined::Shared
            }
            Some(_) => Joined::Behind(watcher),
            None => {
                let wake_up = Arc::new(Notify::new());
                let watchers = BTreeMap::from([(watcher.serial, watcher)]);
                let shared = SharedWatch { position: source.position(), watchers, wake_up: wake_up.clone() };
                watches.insert(source.params.clone(), shared);
                Joined::First(wake_up)
            }
        }
    }
}

enum Joined {
    /// The watcher has joined a shared watch, or is cancelled.
    Shared,
    /// The watcher's own watch has become the shared one. The `Notify` wakes its task.
    First(Arc<Notify>),
    /// The shared watch is ahead of the watcher.
    Behind(Watcher),
}

/// Serves a watcher from a dedicated watch until it can share one. `created` receives the response header if the cluster
/// creates the watch.
pub(super) fn spawn_watcher(
    proxy: Arc<Proxy>,
    source: Source,
    watcher: Watcher,
    created: Option<oneshot::Sender<ResponseHeader>>,
) {
    tokio::spawn(serve_dedicated(proxy, source, watcher, created));
}

async fn serve_dedicated(
    proxy: Arc<Proxy>,
    mut source: Source,
    mut watcher: Watcher,
    mut created: Option<oneshot::Sender<ResponseHeader>>,
) {
    let outbox = watcher.outbox.clone();
    let (mut stop, progress_requested) = (watcher.stop.clone(), watcher.progress_requested.clone());
    let can_share = source.params.can_be_shared();
    let mut poll_interval = if can_share { POLL_INTERVAL_MIN } else { POLL_INTERVAL_MAX };
    let (id, mut reservation) = (watcher.id, None);

    loop {
        let (mut created_header, mut relay) = (None, None);
        let received = tokio::select! {
            // A dropped sender also means a cancellation.
            _ = stop.wait_for(|stop| *stop) => return,
            () = outbox.closed() => return,
            () = progress_requested.notified(), if source.is_connected() => {
                source.request_progress();
                continue;
            }
            () = tokio::time::sleep(poll_interval), if source.is_connected() => {
                poll_interval = (2 * poll_interval).min(POLL_INTERVAL_MAX);
                source.request_progress();
                continue;
            }
            received = source.receive(1) => received,
        };

        let message = match received {
            Ok(SourceEvent::Nothing) => None,
            // The member would send a whole window ahead, so the watch disconnects while it waits for memory.
            Ok(SourceEvent::Large { first })
                if reservation.is_none() && !outbox.connection.can_buffer_response(RELAY_BYTES) =>
            {
                source.disconnect_before(first);
                reservation = tokio::select! {
                    _ = stop.wait_for(|stop| *stop) => return,
                    () = outbox.closed() => return,
                    reservation = outbox.connection.reserve_response(RELAY_BYTES) => reservation,
                };
                continue;
            }
            Ok(SourceEvent::Large { .. }) => {
                reservation = reservation.or_else(|| outbox.connection.charge_response(RELAY_BYTES));
                let (chunks, relayed) = mpsc::channel(1);
                relay = Some(chunks);
                Some(Outgoing::Relayed(id, relayed))
            }
            Ok(SourceEvent::Created(encoded)) => {
                created_header = Some(header_of(&encoded));
                Some(Outgoing::Response(id, encoded.body))
            }
            Ok(SourceEvent::Events { encoded, first, .. }) => watcher.unseen_events(&encoded, first),
            Ok(SourceEvent::Progress { encoded, was_requested }) => {
                Some(watcher.progress_message(encoded, was_requested))
            }
            Ok(SourceEvent::Canceled(encoded)) => {
                // A watcher that was refused has no id.
                let was_refused = encoded.response.created;
                outbox
                    .put(if was_refused {
                        Outgoing::Verbatim(encoded.body)
                    } else {
                        Outgoing::Canceled(id, encoded.body)
                    })
                    .await;
                return;
            }
            Err(status) => return outbox.close(Some(status)),
        };

        let _entry = relay.is_some().then(|| proxy.backlog.enter(&outbox.recipient));
        let relay_reservation = reservation.take_if(|_| message.is_some());
        if let Some(message) = message {
            tokio::select! {
                biased;
                _ = stop.wait_for(|stop| *stop) => return,
                () = outbox.put(message) => {}
                never = source.read_ahead(&outbox.recipient), if relay_reservation.is_none() => match never {},
            }
        }

        if let Some(chunks) = relay {
            // A partly sent message must be completed, even if its watcher is cancelled or the stream ends after it.
            let relaying = async {
                let outcome = source.relay(id, &chunks).await;
                chunks.send(outcome.clone().map(|()| None)).await.is_ok() && outcome.is_ok()
            };
            tokio::select! {
                succeeded = relaying => if !succeeded { return },
                () = chunks.closed() => return,
            }
        }

        watcher.next_revision = source.position() + 1;
        if let Some(header) = created_header
            && let Some(created) = created.take()
        {
            // The receiver is gone if the client's stream has ended.
            let _ = created.send(header);
        }

        if !can_share || !source.has_caught_up() {
            continue;
        }
        match proxy.shared_watches.join(watcher, &source) {
            Joined::Shared => return,
            Joined::First(wake_up) => {
                tokio::spawn(serve_shared(proxy, source, wake_up));
                return;
            }
            Joined::Behind(returned) => watcher = returned,
        }
    }
}

/// Serves all watchers of a shared watch until none is left.
async fn serve_shared(proxy: Arc<Proxy>, mut source: Source, wake_up: Arc<Notify>) {
    let unattributed = proxy.memory_pool.unattributed();
    let mut watchers = 1;
    loop {
        let received = tokio::select! {
            () = wake_up.notified(), if source.is_connected() => {
                let mut watches = proxy.shared_watches.by_params.lock();
                if watches.get(&source.params).is_none_or(|shared| shared.watchers.is_empty()) {
                    watches.remove(&source.params);
                    return;
                }
                drop(watches);
                source.request_progress();
                continue;
            }
            received = source.receive(watchers) => received,
        };

        scheduler::acquire_slot(&unattributed).await;
        let mut watches = proxy.shared_watches.by_params.lock();
        let Some(shared) = watches.get_mut(&source.params) else { return };
        scheduler::record_work(WATCHER_WORK * shared.watchers.len() as u64);
        let has_grown = std::mem::replace(&mut watchers, shared.watchers.len()) < watchers;

        match received {
            // The response may be worth buffering for the watchers that have joined since.
            Ok(SourceEvent::Large { .. }) if has_grown => {}
            Ok(SourceEvent::Large { first }) => {
                let watchers = watches.remove(&source.params).map(|shared| shared.watchers).unwrap_or_default();
                drop(watches);
                return dissolve(&proxy, source, watchers.into_values().collect(), first);
            }
            Ok(SourceEvent::Nothing) if shared.watchers.is_empty() => {
                watches.remove(&source.params);
                return;
            }
            Ok(SourceEvent::Nothing | SourceEvent::Created(_)) => {}
            Ok(SourceEvent::Events { encoded, first, last }) => {
                let count = || {
                    let has_room = unattributed.can_buffer_response(encoded.body.len() + spare_bytes(&proxy));
                    has_room.then(|| unattributed.track_response(encoded.body.clone()))
                };
                let slow = broadcast_events(shared, last + 1, &encoded, first, count);
                proxy
                    .shared_watches
                    .events_coalesced
                    .fetch_add(shared.watchers.len().saturating_sub(1) as u64, Relaxed);
                shared.position = source.position();
                let has_watchers = !shared.watchers.is_empty();
                if !has_watchers {
                    watches.remove(&source.params);
                }
                drop(watches);
                slow.into_iter().for_each(|watcher| resume_dedicated(&proxy, &source, watcher, first));
                if !has_watchers {
                    return;
                }
            }
            Ok(SourceEvent::Progress { encoded, was_requested }) => {
                shared.position = source.position();
                broadcast_progress(shared, &encoded, was_requested);
            }
            Ok(SourceEvent::Canceled(encoded)) => {
                end_watchers(watches.remove(&source.params), |watcher| {
                    let message = Outgoing::Canceled(watcher.id, encoded.body.clone());
                    tokio::spawn(async move { watcher.outbox.put(message).await });
                });
                return;
            }
            Err(status) => {
                end_watchers(watches.remove(&source.params), |watcher| watcher.outbox.close(Some(status.clone())));
                return;
            }
        }
    }
}

/// Gives a dedicated watch to a watcher that has left a shared one. The watch starts at the `first` event that the watcher
/// lacks, because the revisions without events before it may be compacted.
fn resume_dedicated(proxy: &Arc<Proxy>, shared: &Source, watcher: Watcher, first: i64) {
    let own = shared.fork(&watcher.outbox.connection, watcher.next_revision.max(first));
    spawn_watcher(proxy.clone(), own, watcher, None);
}

/// Lets each watcher read a large response at its own pace. One of them takes over the watch that they shared.
fn dissolve(proxy: &Arc<Proxy>, source: Source, mut watchers: Vec<Watcher>, first: i64) {
    let position = watchers.iter().position(|watcher| watcher.next_revision <= first);
    let successor = position.map(|position| watchers.swap_remove(position));
    watchers.into_iter().for_each(|watcher| resume_dedicated(proxy, &source, watcher, first));
    if let Some(successor) = successor {
        spawn_watcher(proxy.clone(), source.charge_to(&successor.outbox.connection), successor, None);
    }
}

fn end_watchers(shared: Option<SharedWatch>, notify: impl FnMut(Watcher)) {
    shared.into_iter().flat_map(|shared| shared.watchers.into_values()).for_each(notify);
}

/// Queues the events for every watcher. Removes and returns the watchers of slow clients, which get none of these events.
///
/// A client that pauses may be the last to hold a response, although it pays only its part. So a long queue gets the body from
/// `count`, which counts it against the budget until the last client has read it, or finds no room for that.
fn broadcast_events(
    shared: &mut SharedWatch,
    next_revision: i64,
    encoded: &EncodedResponse,
    first: i64,
    count: impl FnOnce() -> Option<Bytes>,
) -> Vec<Watcher> {
    let (sharers, counted) = (shared.watchers.len(), LazyCell::new(count));
    let offer_counted = |watcher: &Watcher| {
        let offer = |body| watcher.outbox.offer_counted(Outgoing::Response(watcher.id, body), sharers).is_ok();
        first >= watcher.next_revision && Option::clone(&counted).is_some_and(offer)
    };
    let mut leaving = Vec::new();
    for watcher in shared.watchers.values_mut() {
        if !watcher.is_canceled()
            && watcher
                .unseen_events(encoded, first)
                .is_none_or(|message| watcher.outbox.offer(message, sharers).is_ok() || offer_counted(watcher))
        {
            watcher.next_revision = watcher.next_revision.max(next_revision);
        } else {
            leaving.push(watcher.serial);
        }
    }
    leaving
        .iter()
        .filter_map(|serial| shared.watchers.remove(serial))
        .filter(|watcher| !watcher.is_canceled())
        .collect()
}

/// Sends the progress of a shared watch to its watchers. A watcher that came from a member with a newer revision is skipped,
/// because its client would resume at the older revision and get events twice.
fn broadcast_progress(shared: &SharedWatch, encoded: &EncodedResponse, was_requested: bool) {
    let revision = header_of(encoded).revision;
    for watcher in shared.watchers.values().filter(|watcher| watcher.next_revision <= revision + 1) {
        // A watcher with a full outbox has not yet received the earlier events, so its notification is dropped.
        let _ = watcher.outbox.try_put(watcher.progress_message(encoded.clone(), was_requested));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use quorate_net::memory::MemoryPool;
    use quorate_proto::etcdserverpb::WatchResponse;

    #[tokio::test]
    async fn progress_is_never_older_than_what_a_watcher_has_had() {
        for (delivered, was_requested) in [(9, false), (10, true), (11, false), (11, true)] {
            let outbox = Arc::new(Outbox::new(MemoryPool::new().unattributed()));
            let watcher = Watcher {
                next_revision: delivered + 1,
                ..Watcher::new(1, 1, outbox.clone(), watch::channel(false).1, Arc::default())
            };
            let shared =
                SharedWatch { position: 10, watchers: BTreeMap::from([(1, watcher)]), wake_up: Arc::default() };
            let header = Some(ResponseHeader { revision: 10, ..ResponseHeader::default() });
            let response = WatchResponse { header, ..WatchResponse::default() };

            broadcast_progress(
                &shared,
                &EncodedResponse { body: response.encode_to_vec().into(), response },
                was_requested,
            );
            assert_eq!(outbox.next().now_or_never().is_some(), delivered <= 10, "it had revision {delivered}");
        }
    }
}
