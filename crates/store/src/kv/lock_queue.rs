//! The queues of keys on which locks and elections are built: the requests to the store, and the meaning of its responses.
//!
//! A client joins a queue by putting a key with a lease below the queue's name. The client with the oldest key is the *owner*:
//! it holds the lock, or leads. A member's lock and election services use this module, and so does `quorate ctl`, which keeps
//! its position when a member fails. Each of them provides its own way to reach the store ([`StoreAccess`]). Invariants: a client
//! whose key is gone is never the owner. Clients become the owner in the order in which their keys were created. A compaction
//! never makes a wait fail.

use crate::kv::range::prefix_end;
use bytes::Bytes;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse, RequestOp, ResponseHeader, TxnRequest,
    TxnResponse, WatchCreateRequest,
};
use quorate_proto::mvccpb::{Event, KeyValue, event::EventType};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;

/// A way to read and watch the store.
pub trait StoreAccess: Send {
    /// The error if the store is unreachable or refuses a request.
    type Error: Send;
    /// See [`Self::watch_keys`].
    type EventStream: EventStream<Error = Self::Error>;

    /// Reads a range at the newest revision.
    fn read(&mut self, request: RangeRequest) -> impl Future<Output = Result<RangeResponse, Self::Error>> + Send;

    /// Starts a watch.
    fn watch_keys(&mut self, request: WatchCreateRequest) -> Self::EventStream;
}

/// The events of a watch.
pub trait EventStream: Send {
    /// The error that ends the watch.
    type Error;

    /// Returns the next events, which are complete up to the header's revision. Returns `None` if the events were compacted;
    /// the caller must then read the keys again.
    fn next(&mut self) -> impl Future<Output = Result<Option<(ResponseHeader, Vec<Event>)>, Self::Error>> + Send;
}

/// The queue of one lock or election.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Queue {
    prefix: Bytes,
}

impl Queue {
    /// Returns the queue with this name. Its keys lie below `name/`.
    pub fn new(name: &[u8]) -> Self {
        Self { prefix: [name, b"/"].concat().into() }
    }

    /// Returns the prefix of the queue's keys.
    pub fn prefix(&self) -> &Bytes {
        &self.prefix
    }

    /// Returns the key for a lease: the prefix and the lease id in hexadecimal, as Go prints it.
    pub fn key(&self, lease: i64) -> Bytes {
        let sign = if lease < 0 { "-" } else { "" };
        [&self.prefix, format!("{sign}{:x}", lease.unsigned_abs()).as_bytes()].concat().into()
    }

    /// Returns a request for the owner's key.
    pub fn oldest(&self) -> RangeRequest {
        RangeRequest {
            key: self.prefix.clone(),
            range_end: prefix_end(&self.prefix).into(),
            limit: 1,
            sort_order: SortOrder::Ascend as i32,
            sort_target: SortTarget::Create as i32,
            ..Default::default()
        }
    }

    /// Returns a request for the newest key that was created before `create_revision`.
    fn before(&self, create_revision: i64) -> RangeRequest {
        RangeRequest {
            sort_order: SortOrder::Descend as i32,
            max_create_revision: create_revision - 1,
            ..self.oldest()
        }
    }
}

/// Whether `key` is the key of `lease` in some queue. etcd's own recipes and services name their keys alike.
pub fn is_queue_key(key: &[u8], lease: i64) -> bool {
    key.ends_with(&Queue::new(b"").key(lease))
}

/// Returns a comparison that holds if the key was created at `revision`. For revision 0, it holds if the key does not exist.
pub fn created_at(key: &Bytes, revision: i64) -> Compare {
    Compare {
        result: CompareResult::Equal as i32,
        target: CompareTarget::Create as i32,
        key: key.clone(),
        range_end: Bytes::new(),
        target_union: Some(TargetUnion::CreateRevision(revision)),
    }
}

/// Returns a transaction operation that puts a key with a lease.
pub fn put(key: &Bytes, value: Bytes, lease: i64) -> RequestOp {
    let request = PutRequest { key: key.clone(), value, lease, ..Default::default() };
    RequestOp { request: Some(Request::RequestPut(request)) }
}

/// Returns a transaction operation that reads a range.
pub fn range(request: RangeRequest) -> RequestOp {
    RequestOp { request: Some(Request::RequestRange(request)) }
}

/// Returns a request for one key.
pub fn get(key: &Bytes) -> RangeRequest {
    RangeRequest { key: key.clone(), ..Default::default() }
}

/// Returns the revision in a response header, or 0 without a header.
pub fn revision(header: Option<&ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}

/// The keys that a range within a transaction found.
pub fn found(response: &TxnResponse, operation: usize) -> &[KeyValue] {
    match response.responses.get(operation).and_then(|response| response.response.as_ref()) {
        Some(Response::ResponseRange(range)) => &range.kvs,
        _ => &[],
    }
}

/// Returns whether the event deletes its key.
pub fn is_deletion(event: &Event) -> bool {
    event.r#type == EventType::Delete as i32
}

/// A key and its create revision, which together identify a client's entry in a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueEntry {
    /// The key.
    pub key: Bytes,
    /// The key's create revision.
    pub revision: i64,
}

impl QueueEntry {
    /// Returns a transaction that creates the key with a lease. If the key exists, the transaction only reads it, whatever its
    /// lease is.
    pub fn create(key: &Bytes, value: Bytes, lease: i64) -> TxnRequest {
        TxnRequest {
            compare: vec![created_at(key, 0)],
            success: vec![put(key, value, lease)],
            failure: vec![range(get(key))],
        }
    }

    /// Reads the response to that transaction. Returns the entry, and the key-value if the key already existed.
    pub fn from_response(key: Bytes, response: &TxnResponse) -> (Self, Option<&KeyValue>) {
        let known = if response.succeeded { None } else { found(response, 0).first() };
        let revision = known.map_or(revision(response.header.as_ref()), |known| known.create_revision);
        (Self { key, revision }, known)
    }

    /// Returns a transaction that deletes the key, unless the key was created again since.
    pub fn leave(&self) -> TxnRequest {
        let delete = DeleteRangeRequest { key: self.key.clone(), ..Default::default() };
        TxnRequest {
            compare: vec![created_at(&self.key, self.revision)],
            success: vec![RequestOp { request: Some(Request::RequestDeleteRange(delete)) }],
            failure: Vec::new(),
        }
    }

    /// Like [`Self::leave`], but the transaction keeps the key if it is the owner's.
    ///
    /// This is the only safe way to clean up after a call that has ended. The client may have retried with the same lease, at
    /// any member, and learned that it is the owner. The store decides when it applies the transaction, however late that is.
    pub fn abandon(&self, queue: &Queue) -> TxnRequest {
        let none_is_older = Compare {
            result: CompareResult::Greater as i32,
            range_end: prefix_end(&queue.prefix).into(),
            ..created_at(&queue.prefix, self.revision - 1)
        };
        let leave = RequestOp { request: Some(Request::RequestTxn(self.leave())) };
        TxnRequest { compare: vec![none_is_older], success: Vec::new(), failure: vec![leave] }
    }

    /// Waits until every older key of the queue is deleted, and returns this entry's key as it is then. Returns `None` as soon
    /// as this key is deleted; another client may then be the owner.
    ///
    /// # Errors
    /// Returns any error from reading or watching the store.
    pub async fn await_turn<A: StoreAccess>(
        &self,
        queue: &Queue,
        store: &mut A,
    ) -> Result<Option<RangeResponse>, A::Error> {
        loop {
            let reply = store.read(queue.before(self.revision)).await?;
            let Some(older) = reply.kvs.first() else { break };
            let older = store.watch_keys(watch_after(older.key.clone(), Bytes::new(), revision(reply.header.as_ref())));
            let Some(own) = self.watch(store).await? else { return Ok(None) };

            // The next round finds out which of the two keys is gone.
            let (mut older, mut own) = (pin!(deletion_or_compaction(older)), pin!(deletion_or_compaction(own)));
            poll_fn(|context| match older.as_mut().poll(context) {
                Poll::Pending => own.as_mut().poll(context),
                ready @ Poll::Ready(_) => ready,
            })
            .await?;
        }

        // Read this key after the last check of the older keys, because the lease may have expired during the wait.
        self.read(store).await
    }

    /// Waits until this entry's key is deleted.
    ///
    /// # Errors
    /// Returns any error from reading or watching the store.
    pub async fn await_deletion<A: StoreAccess>(&self, store: &mut A) -> Result<(), A::Error> {
        while let Some(changes) = self.watch(store).await? {
            if deletion_or_compaction(changes).await? == WatchEnd::Deleted {
                break;
            }
        }
        Ok(())
    }

    /// Reads this entry's key. Returns `None` if it was deleted, even if it was created again since.
    async fn read<A: StoreAccess>(&self, store: &mut A) -> Result<Option<RangeResponse>, A::Error> {
        let own = store.read(get(&self.key)).await?;
        let still_exists = own.kvs.first().is_some_and(|own| own.create_revision == self.revision);
        Ok(still_exists.then_some(own))
    }

    /// Starts a watch of this entry's key. Returns `None` if the key is already deleted.
    async fn watch<A: StoreAccess>(&self, store: &mut A) -> Result<Option<A::EventStream>, A::Error> {
        let Some(own) = self.read(store).await? else { return Ok(None) };
        Ok(Some(store.watch_keys(watch_after(self.key.clone(), Bytes::new(), revision(own.header.as_ref())))))
    }
}

/// The reason why the watch of a key has ended.
#[derive(PartialEq, Eq)]
enum WatchEnd {
    Deleted,
    /// The events were compacted, so only a read can show whether the key still exists.
    Compacted,
}

/// Waits until a watched key is deleted, or its events are compacted.
async fn deletion_or_compaction<S: EventStream>(mut changes: S) -> Result<WatchEnd, S::Error> {
    while let Some((_, events)) = changes.next().await? {
        if events.iter().any(is_deletion) {
            return Ok(WatchEnd::Deleted);
        }
    }
    Ok(WatchEnd::Compacted)
}

/// Returns a request to watch keys from the revision after `seen_revision`.
fn watch_after(key: Bytes, range_end: Bytes, seen_revision: i64) -> WatchCreateRequest {
    WatchCreateRequest { key, range_end, start_revision: seen_revision + 1, ..Default::default() }
}

/// Reports the owner of a queue (the leader of an election), and every value that the owner proclaims.
pub struct Observer<A: StoreAccess> {
    store: A,
    queue: Queue,
    phase: Phase<A::EventStream>,
    /// Updates that were read but not yet returned. They come from at most one batch of events.
    pending: VecDeque<(ResponseHeader, KeyValue)>,
    /// The key and the modification revision of the newest update.
    newest: (Bytes, i64),
}

enum Phase<C> {
    /// The owner is unknown.
    Find,
    /// The queue is empty. The next key that is put becomes the owner.
    Await(C),
    /// The owner's key is watched until it is deleted.
    Follow(C),
}

impl<A: StoreAccess> Observer<A> {
    /// Creates an observer whose first update is the current owner.
    pub fn new(store: A, queue: Queue) -> Self {
        Self { store, queue, phase: Phase::Find, pending: VecDeque::new(), newest: (Bytes::new(), 0) }
    }

    /// Returns the observer's access to the store.
    pub fn store(&self) -> &A {
        &self.store
    }

    /// The queue.
    pub fn queue(&self) -> &Queue {
        &self.queue
    }

    /// Waits for the next update: a new owner, or a new value of the owner.
    ///
    /// # Errors
    /// Returns any error from reading or watching the store.
    pub async fn next(&mut self) -> Result<(ResponseHeader, KeyValue), A::Error> {
        loop {
            if let Some(pending) = self.pending.pop_front() {
                return Ok(pending);
            }
            // If events were compacted, reading the queue again finds the owner.
            self.phase = match std::mem::replace(&mut self.phase, Phase::Find) {
                Phase::Find => self.find().await?,
                Phase::Await(mut changes) => match changes.next().await? {
                    None => Phase::Find,
                    Some((header, events)) => match events.into_iter().find(|event| !is_deletion(event)) {
                        Some(event) => {
                            let first = event.kv.unwrap_or_default();
                            self.follow(header, first.mod_revision, first)
                        }
                        None => Phase::Await(changes),
                    },
                },
                Phase::Follow(mut changes) => match changes.next().await? {
                    None => Phase::Find,
                    Some((header, events)) => {
                        let still = events.iter().take_while(|event| !is_deletion(event)).count();
                        let is_gone = still < events.len();
                        for event in events.into_iter().take(still) {
                            self.push_update(header, event.kv.unwrap_or_default());
                        }
                        if is_gone { Phase::Find } else { Phase::Follow(changes) }
                    }
                },
            };
        }
    }

    async fn find(&mut self) -> Result<Phase<A::EventStream>, A::Error> {
        let oldest = self.queue.oldest();
        let (key, range_end) = (oldest.key.clone(), oldest.range_end.clone());
        let reply = self.store.read(oldest).await?;
        let header = reply.header.unwrap_or_default();
        Ok(match reply.kvs.into_iter().next() {
            Some(first) => self.follow(header, header.revision, first),
            None => Phase::Await(self.store.watch_keys(watch_after(key, range_end, header.revision))),
        })
    }

    fn follow(&mut self, header: ResponseHeader, seen_revision: i64, first: KeyValue) -> Phase<A::EventStream> {
        let changes = self.store.watch_keys(watch_after(first.key.clone(), Bytes::new(), seen_revision));
        self.push_update(header, first);
        Phase::Follow(changes)
    }

    /// Queues an update, unless it repeats the newest one.
    fn push_update(&mut self, header: ResponseHeader, kv: KeyValue) {
        let update = (kv.key.clone(), kv.mod_revision);
        if update != self.newest {
            self.newest = update;
            self.pending.push_back((header, kv));
        }
    }
}

#[cfg(test)]
mod tests;
