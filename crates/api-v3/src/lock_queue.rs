//! The queue of waiting callers behind the lock and election services.
//!
//! [`quorate_store::kv::lock_queue`] decides which caller holds the lock. This module grants a lease to callers that have none,
//! and removes the key of a call that ends while it waits.

use crate::checks::check_size;
use crate::kv::{self, write_txn};
use crate::lease::run_grant;
use bytes::Bytes;
use prost::Message;
use quorate_api_core::Authorized;
use quorate_net::grpc::failure::{STOPPED, TOO_MANY_REQUESTS};
use quorate_net::grpc::status::{Code, Status};
use quorate_net::memory::WaiterPermit;
use quorate_net::scheduler;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::{
    LeaseGrantRequest, RangeRequest, RangeResponse, ResponseHeader, TxnRequest, TxnResponse, WatchCreateRequest,
};
use quorate_proto::mvccpb::{Event, KeyValue};
use quorate_proto::quoratepb::Command;
use quorate_proto::quoratepb::command::Operation;
use quorate_store::auth::{AuthAction, cluster_caller};
use quorate_store::kv::lock_queue::{EventStream, Queue, QueueEntry, StoreAccess, get, revision};
use quorate_store::kv::range::KeyRange;
use quorate_store::reader::{RangeStart, StoreReader};
use quorate_store::watch::{Delivery, StreamLimits, WatchSpec, WatchStream};
use scopeguard::ScopeGuard;
use std::sync::Arc;
use tokio::sync::Notify;

/// The TTL of the lease that is granted to a caller without one, in seconds. etcd uses the same value.
const SESSION_TTL_S: i64 = 60;

/// Maximum bytes of events that are queued for a waiting call, or read from the history at once.
const WATCH_BYTES: usize = 64 << 10;

/// Admits a call that may wait for a lock or a leader.
pub(super) fn admit_waiter(call: &Authorized) -> Result<WaiterPermit, Status> {
    call.connection().reserve_waiter().ok_or(TOO_MANY_REQUESTS)
}

/// Returns `lease`, or grants a new lease if it is 0.
pub(super) async fn lease_or_grant(call: &Authorized, lease: i64) -> Result<i64, Status> {
    if lease != 0 {
        return Ok(lease);
    }
    Ok(run_grant(call, LeaseGrantRequest { ttl: SESSION_TTL_S, id: 0 }).await?.id)
}

/// Proposes a transaction that the lock or election service has built, and returns its response.
pub(super) async fn commit(call: &Authorized, request: TxnRequest) -> Result<TxnResponse, Status> {
    check_size(&request, request.encoded_len(), call.api().limits().request_bytes_max)?;
    let mut response = write_txn(call, Operation::Txn(request)).await?.into_response()?;
    response.header = response.header.map(|header| call.header(header.revision));

    for operation in &mut response.responses {
        if let Some(Response::ResponseRange(range)) = &mut operation.response {
            range.kvs.iter_mut().for_each(|kv| charge_memory(call, kv));
        }
    }
    Ok(response)
}

/// Charges the connection for a key-value pair that a waiting call holds. Another client may have made the value large.
fn charge_memory(call: &Authorized, kv: &mut KeyValue) {
    let connection = call.connection();
    scheduler::record_work((kv.key.len() + kv.value.len()) as u64);
    // The copies let the key outlive the record that holds both.
    kv.key = connection.track_response(Bytes::copy_from_slice(&kv.key));
    kv.value = connection.track_response(Bytes::copy_from_slice(&kv.value));
}

/// Reads this member's store with the permissions of a call.
pub(super) struct LocalStore(pub(super) Authorized);

impl StoreAccess for LocalStore {
    type Error = Status;
    type EventStream = KeyEvents;

    async fn read(&mut self, request: RangeRequest) -> Result<RangeResponse, Status> {
        let Self(call) = self;
        call.member().read_barrier().await?;
        call.check(AuthAction::Range(&request))?;
        let reply = call.reauthorize_read(AuthAction::Range(&request), kv::read(call, &request).await)?;

        let header = Some(call.header(reply.revision));
        let mut kvs = reply.items.decode()?;
        kvs.iter_mut().for_each(|kv| charge_memory(call, kv));
        Ok(RangeResponse { header, kvs, ..Default::default() })
    }

    fn watch_keys(&mut self, request: WatchCreateRequest) -> KeyEvents {
        let woken = Arc::new(Notify::new());
        let wake = woken.clone();
        let limits = StreamLimits { queue_bytes_max: WATCH_BYTES, watchers_max: 1 };
        let hub = self.0.reader().watch_hub();
        let stream = hub.open_stream(limits, Arc::new(move || wake.notify_one()));
        let spec = WatchSpec {
            watch_id: 0,
            range: KeyRange::new(request.key, request.range_end),
            start_revision: request.start_revision,
            no_put: false,
            no_delete: false,
            prev_kv: false,
            progress_notify: false,
        };
        stream.create(spec).expect("the only watcher of its stream, of a key that was read");
        KeyEvents { call: self.0.clone(), stream, woken }
    }
}

/// A watch on a range of keys.
pub(crate) struct KeyEvents {
    call: Authorized,
    stream: WatchStream,
    woken: Arc<Notify>,
}

impl EventStream for KeyEvents {
    type Error = Status;

    async fn next(&mut self) -> Result<Option<(ResponseHeader, Vec<Event>)>, Status> {
        loop {
            scheduler::acquire_slot(self.call.connection()).await;
            let mut reached = 0;
            let mut decoded = Vec::new();
            for delivery in self.stream.next(WATCH_BYTES) {
                match delivery {
                    Delivery::Events { revision, events, .. } => {
                        reached = revision;
                        for event in events {
                            let broken = |_| Status::new(Code::DataLoss, "a broken event");
                            let mut event = Event::decode(event).map_err(broken)?;
                            event.kv.iter_mut().for_each(|kv| charge_memory(&self.call, kv));
                            decoded.push(event);
                        }
                    }
                    Delivery::Progress { .. } | Delivery::WatcherProgress { .. } => {}
                    Delivery::Compacted { .. } | Delivery::Unreadable { .. } => return Ok(None),
                }
            }
            if !decoded.is_empty() {
                return Ok(Some((self.call.header(reached), decoded)));
            }
            self.woken.notified().await;
        }
    }
}

/// A call's entry in a lock's queue. If it is dropped while it still waits, its key is removed.
pub(super) struct Waiter<'a> {
    call: &'a Authorized,
    queue: &'a Queue,
    place: QueueEntry,
    is_settled: bool,
}

impl<'a> Waiter<'a> {
    pub(super) fn new(call: &'a Authorized, queue: &'a Queue, place: QueueEntry) -> Self {
        Self { call, queue, place, is_settled: false }
    }

    /// Waits until the call holds the lock. Returns a revision at which the call's key still existed, or `None` if the key was
    /// deleted.
    pub(super) async fn wait(mut self) -> Result<Option<i64>, Status> {
        let mut store = LocalStore(self.call.clone());
        let own = match self.call.request().unless_stopped(self.place.await_turn(self.queue, &mut store)).await {
            // Remove the key here, because a stopping member waits for its calls but not for background tasks. The key is then
            // also gone before the client retries at another member.
            Err(status) if status == STOPPED => {
                dequeue(self.call, self.queue, &self.place).await;
                Err(status)
            }
            own => Ok(own?),
        };

        self.is_settled = true;
        Ok(own?.map(|own| revision(own.header.as_ref())))
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        if !self.is_settled {
            dequeue_in_background(self.call, self.queue, &self.place);
        }
    }
}

/// Runs the transaction that puts `key` into `queue`. The key is in the store before the call gets the result. If the call is
/// cancelled in between, this function removes the key.
pub(super) async fn enqueue(
    call: &Authorized,
    queue: &Queue,
    key: &Bytes,
    request: TxnRequest,
) -> Result<TxnResponse, Status> {
    let on_cancel = scopeguard::guard(call.reader().revision(), |since| {
        if let Some(place) = entry_created_since(call.reader(), key, since) {
            dequeue_in_background(call, queue, &place);
        }
    });
    let response = commit(call, request).await;
    ScopeGuard::into_inner(on_cancel);
    response
}

/// Returns the queue entry of `key`, if this member's store shows that the key was created after the revision `since`.
fn entry_created_since(reader: &StoreReader, key: &Bytes, since: i64) -> Option<QueueEntry> {
    let RangeStart::Done(reply) = reader.begin_range(&RangeRequest { keys_only: true, ..get(key) }).ok()? else {
        return None;
    };
    let revision = reply.items.decode().ok()?.first()?.create_revision;
    (revision > since).then(|| QueueEntry { key: key.clone(), revision })
}

/// Removes the key of a call that has ended, unless that key holds the lock. If this fails, the key remains until its lease ends.
fn dequeue(call: &Authorized, queue: &Queue, place: &QueueEntry) -> impl Future<Output = ()> + use<> {
    let member = call.member().clone();
    let (operation, author) = (Some(Operation::Txn(place.abandon(queue))), call.request().author());
    // The server is the caller, because the client may have lost its permission for the key while it waited.
    let command = Command { operation, author, caller: Some(cluster_caller()), ..Command::default() };
    async move {
        let _ = member.propose_for_client(None, None, command).await;
    }
}

fn dequeue_in_background(call: &Authorized, queue: &Queue, place: &QueueEntry) {
    if let Ok(runtime) = tokio::runtime::Handle::try_current() {
        runtime.spawn(dequeue(call, queue, place));
    }
}
