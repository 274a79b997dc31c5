//! How the lock and election services reach the store of their own member.
//!
//! [`quorate_store::kv::lock_queue`] decides whose turn it is. Owns what a member adds: a session for callers that brought none, and giving up
//! the place of a call that ended before its turn came.

use crate::api::checks::check_size;
use crate::api::kv::{self, write_txn};
use crate::api::lease::run_grant;
use crate::request::Authorized;
use bytes::Bytes;
use prost::Message;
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
use quorate_store::kv::lock_queue::{Access, Changes, Place, Queue, get};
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

impl Access for Authorized {
    type Error = Status;
    type Changes = KeyEvents;

    async fn read(&mut self, request: RangeRequest) -> Result<RangeResponse, Status> {
        self.member().read_barrier().await?;
        self.check(Act::Range(&request))?;
        let reply = self.confirmed(Act::Range(&request), kv::read(self, &request).await)?;

        let header = Some(self.header(reply.revision));
        let mut kvs = reply.items.decode()?;
        kvs.iter_mut().for_each(|kv| keep(self, kv));
        Ok(RangeResponse { header, kvs, ..Default::default() })
    }

    fn follow(&mut self, request: WatchCreateRequest) -> KeyEvents {
        let woken = Arc::new(Notify::new());
        let wake = woken.clone();
        let limits = StreamLimits { queue_bytes_max: WATCH_BYTES, watchers_max: 1 };
        let hub = self.reader().watch_hub();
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
        KeyEvents { call: self.clone(), stream, woken }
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
    place: Place,
    is_kept: bool,
}

impl<'a> CallPlace<'a> {
    pub(super) fn new(call: &'a Authorized, place: Place) -> Self {
        Self { call, place, is_kept: false }
    }

    /// Waits for its turn and keeps it. Answers the revision at which the own key was seen to be there still; `None`: it is gone.
    pub(super) async fn wait(mut self, queue: &Queue) -> Result<Option<i64>, Status> {
        let own = self.place.await_turn(queue, &mut self.call.clone()).await?;
        self.is_kept = own.is_some();
        Ok(own.map(|own| quorate_store::kv::lock_queue::revision(own.header.as_ref())))
    }
}

impl Drop for CallPlace<'_> {
    fn drop(&mut self) {
        if !self.is_kept {
            give_up(self.call, &self.place);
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
        if let Some(place) = waiting_place(call.reader(), queue, key, since) {
            give_up(call, &place);
        }
    });
    let response = commit(call, request).await;
    ScopeGuard::into_inner(unanswered);
    response
}

/// Returns the place of `key`, if the store shows that it was made after the revision `since` and has to wait.
///
/// Any other key must stay, also one that is written later. The caller may ask again with the same lease, at any member, and
/// be told that it holds the key. To delete it then would make two holders.
fn waiting_place(reader: &StoreReader, queue: &Queue, key: &Bytes, since: i64) -> Option<Place> {
    let revision = create_revision(reader, get(key)).filter(|&revision| revision > since)?;
    (create_revision(reader, queue.oldest())? < revision).then(|| Place { key: key.clone(), revision })
}

/// Returns the create revision of the first key that a read finds, unless the read would hold up this thread.
fn create_revision(reader: &StoreReader, request: RangeRequest) -> Option<i64> {
    match reader.begin_range(&RangeRequest { keys_only: true, ..request }).ok()? {
        Ranged::Done(reply) => Some(reply.items.decode().ok()?.first()?.create_revision),
        Ranged::Long(_) => None,
    }
}

/// Removes the key of a call that has ended.
fn give_up(call: &Authorized, place: &Place) {
    let Ok(runtime) = tokio::runtime::Handle::try_current() else {
        return;
    };
    let member = call.member().clone();
    let (operation, author) = (Some(Operation::Txn(place.leave())), call.request().author());
    let command = Command { operation, author, caller: Some(cluster_caller()), ..Command::default() };
    // Nobody waits for the outcome; should it fail, the lease ends the place. It is the server that tidies up: the
    // client may have lost its right to the key while it waited.
    runtime.spawn(async move {
        let _ = member.propose_noted(None, None, command).await;
    });
}
