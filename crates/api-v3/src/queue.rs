//! The queue of waiting callers behind the lock and election services.
//!
//! [`quorate_store::kv::lock_queue`] decides whose turn it is. This module adds a session for callers that have none, and
//! removes the key of a call that ended before its turn.

use crate::checks::check_size;
use crate::kv::{self, write_txn};
use crate::lease::run_grant;
use bytes::Bytes;
use prost::Message;
use quorate_api_core::Authorized;
use quorate_net::grpc::failure::STOPPED;
use quorate_net::grpc::status::{Code, Status};
use quorate_net::turns;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::{
    LeaseGrantRequest, RangeRequest, RangeResponse, ResponseHeader, TxnRequest, TxnResponse, WatchCreateRequest,
};
use quorate_proto::mvccpb::{Event, KeyValue};
use quorate_proto::quoratepb::Command;
use quorate_proto::quoratepb::command::Operation;
use quorate_store::auth::{Act, cluster_caller};
use quorate_store::kv::lock_queue::{Access, Changes, Place, Queue, get, revision};
use quorate_store::kv::range::KeyRange;
use quorate_store::reader::{Ranged, StoreReader};
use quorate_store::watch::{Delivery, StreamLimits, WatchSpec, WatchStream};
use scopeguard::ScopeGuard;
use std::sync::Arc;
use tokio::sync::Notify;

/// The TTL of a lease made for a caller that brought none, seconds (etcd's figure).
const SESSION_TTL_S: i64 = 60;

/// Events that wait for the waiting call, and history read at a time, bytes.
const WATCH_BYTES: usize = 64 << 10;

/// The lease a caller brought, or a new one.
pub(super) async fn session(call: &Authorized, lease: i64) -> Result<i64, Status> {
    if lease != 0 {
        return Ok(lease);
    }
    Ok(run_grant(call, LeaseGrantRequest { ttl: SESSION_TTL_S, id: 0 }).await?.id)
}

/// Runs a transaction made here.
pub(super) async fn commit(call: &Authorized, request: TxnRequest) -> Result<TxnResponse, Status> {
    check_size(&request, request.encoded_len(), call.gate().limits().request_bytes_max)?;
    let mut response = write_txn(call, Operation::Txn(request)).await?.into_response()?;
    response.header = response.header.map(|header| call.header(header.revision));

    for operation in &mut response.responses {
        if let Some(Response::ResponseRange(range)) = &mut operation.response {
            range.kvs.iter_mut().for_each(|kv| keep(call, kv));
        }
    }
    Ok(response)
}

/// Counts a key-value that a waiting call holds. Another client may have made it large.
fn keep(call: &Authorized, kv: &mut KeyValue) {
    let connection = call.connection();
    turns::made((kv.key.len() + kv.value.len()) as u64);
    // The copies let the key outlive the record that holds both.
    kv.key = connection.keep_answer(Bytes::copy_from_slice(&kv.key));
    kv.value = connection.keep_answer(Bytes::copy_from_slice(&kv.value));
}

/// This member's store, as a call may see it.
pub(super) struct OwnStore(pub(super) Authorized);

impl Access for OwnStore {
    type Error = Status;
    type Changes = KeyEvents;

    async fn read(&mut self, request: RangeRequest) -> Result<RangeResponse, Status> {
        let Self(call) = self;
        call.member().read_barrier().await?;
        call.check(Act::Range(&request))?;
        let reply = call.confirmed(Act::Range(&request), kv::read(call, &request).await)?;

        let header = Some(call.header(reply.revision));
        let mut kvs = reply.items.decode()?;
        kvs.iter_mut().for_each(|kv| keep(call, kv));
        Ok(RangeResponse { header, kvs, ..Default::default() })
    }

    fn follow(&mut self, request: WatchCreateRequest) -> KeyEvents {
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

/// Changes of some keys, as they happen.
pub(crate) struct KeyEvents {
    call: Authorized,
    stream: WatchStream,
    woken: Arc<Notify>,
}

impl Changes for KeyEvents {
    type Error = Status;

    async fn next(&mut self) -> Result<Option<(ResponseHeader, Vec<Event>)>, Status> {
        loop {
            turns::next(self.call.connection()).await;
            let mut reached = 0;
            let mut decoded = Vec::new();
            for delivery in self.stream.next(WATCH_BYTES) {
                match delivery {
                    Delivery::Events { revision, events, .. } => {
                        reached = revision;
                        for event in events {
                            let broken = |_| Status::new(Code::DataLoss, "a broken event");
                            let mut event = Event::decode(event).map_err(broken)?;
                            event.kv.iter_mut().for_each(|kv| keep(&self.call, kv));
                            decoded.push(event);
                        }
                    }
                    Delivery::Progress { .. } | Delivery::WatcherProgress { .. } => {}
                    Delivery::Compacted { .. } | Delivery::Broken { .. } => return Ok(None),
                }
            }
            if !decoded.is_empty() {
                return Ok(Some((self.call.header(reached), decoded)));
            }
            self.woken.notified().await;
        }
    }
}

/// The place of a call. Dropped before its turn came, it is given up.
pub(super) struct CallPlace<'a> {
    call: &'a Authorized,
    queue: &'a Queue,
    place: Place,
    is_settled: bool,
}

impl<'a> CallPlace<'a> {
    pub(super) fn new(call: &'a Authorized, queue: &'a Queue, place: Place) -> Self {
        Self { call, queue, place, is_settled: false }
    }

    /// Waits for its turn and keeps it. Answers the revision at which the own key was seen to be there still; `None`: it is gone.
    pub(super) async fn wait(mut self) -> Result<Option<i64>, Status> {
        let mut store = OwnStore(self.call.clone());
        let own = match self.call.request().unless_stopped(self.place.await_turn(self.queue, &mut store)).await {
            // A member that stops waits for its calls, but not for a task that a call leaves behind. The caller then also
            // finds its key gone before it retries at another member.
            Err(status) if status == STOPPED => {
                give_up(self.call, self.queue, &self.place).await;
                Err(status)
            }
            own => Ok(own?),
        };

        self.is_settled = true;
        Ok(own?.map(|own| revision(own.header.as_ref())))
    }
}

impl Drop for CallPlace<'_> {
    fn drop(&mut self) {
        if !self.is_settled {
            give_up_later(self.call, self.queue, &self.place);
        }
    }
}

/// Runs the transaction that puts `key` into `queue`. The store shows the key before the call has its answer, so a call that
/// ends in between gives its place up here.
pub(super) async fn take_place(
    call: &Authorized,
    queue: &Queue,
    key: &Bytes,
    request: TxnRequest,
) -> Result<TxnResponse, Status> {
    let unanswered = scopeguard::guard(call.reader().revision(), |since| {
        if let Some(place) = place_made_since(call.reader(), key, since) {
            give_up_later(call, queue, &place);
        }
    });
    let response = commit(call, request).await;
    ScopeGuard::into_inner(unanswered);
    response
}

/// Returns the place of `key`, if this member's store shows that it was made after the revision `since`.
fn place_made_since(reader: &StoreReader, key: &Bytes, since: i64) -> Option<Place> {
    let Ranged::Done(reply) = reader.begin_range(&RangeRequest { keys_only: true, ..get(key) }).ok()? else {
        return None;
    };
    let revision = reply.items.decode().ok()?.first()?.create_revision;
    (revision > since).then(|| Place { key: key.clone(), revision })
}

/// Removes the key of a call that has ended, unless that key has the turn. If this fails, the lease ends the place.
fn give_up(call: &Authorized, queue: &Queue, place: &Place) -> impl Future<Output = ()> + use<> {
    let member = call.member().clone();
    let (operation, author) = (Some(Operation::Txn(place.abandon(queue))), call.request().author());
    // The server is the caller, because the client may have lost its permission for the key while it waited.
    let command = Command { operation, author, caller: Some(cluster_caller()), ..Command::default() };
    async move {
        let _ = member.propose_noted(None, None, command).await;
    }
}

fn give_up_later(call: &Authorized, queue: &Queue, place: &Place) {
    if let Ok(runtime) = tokio::runtime::Handle::try_current() {
        runtime.spawn(give_up(call, queue, place));
    }
}
