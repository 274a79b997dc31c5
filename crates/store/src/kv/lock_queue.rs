//! The queues of keys on which locks and elections are built: the requests to the store, and the meaning of its responses.
//!
//! A client joins a queue by putting a key with a lease below the queue's name. The oldest key has the turn. A member's lock and
//! election services use this module, and so does `quorate ctl`, which keeps its position when a member fails. Each of them says
//! how it reaches the store ([`Access`]). Invariants: a client whose key is gone never has the turn. Turns come in the order in
//! which the keys were created. A compaction never makes a wait fail.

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

/// How somebody reaches the store.
pub trait Access: Send {
    /// Why it could not be reached, or refused.
    type Error: Send;
    /// See [`Self::follow`].
    type Changes: Changes<Error = Self::Error>;

    /// Reads what is newest.
    fn read(&mut self, request: RangeRequest) -> impl Future<Output = Result<RangeResponse, Self::Error>> + Send;

    /// What happens to some keys.
    fn follow(&mut self, request: WatchCreateRequest) -> Self::Changes;
}

/// What happens to some keys, from a revision on.
pub trait Changes: Send {
    /// Why there is no more.
    type Error;

    /// The next events, complete up to the revision of the header; `None`: they are compacted, and the keys themselves must be
    /// read again.
    fn next(&mut self) -> impl Future<Output = Result<Option<(ResponseHeader, Vec<Event>)>, Self::Error>> + Send;
}

/// A queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Queue {
    prefix: Bytes,
}

impl Queue {
    /// The queue of a name: its keys lie below `name/`.
    pub fn new(name: &[u8]) -> Self {
        Self { prefix: [name, b"/"].concat().into() }
    }

    /// What all its keys begin with.
    pub fn prefix(&self) -> &Bytes {
        &self.prefix
    }

    /// The key of a lease: the lease in hexadecimal, as Go prints it.
    pub fn key(&self, lease: i64) -> Bytes {
        let sign = if lease < 0 { "-" } else { "" };
        [&self.prefix, format!("{sign}{:x}", lease.unsigned_abs()).as_bytes()].concat().into()
    }

    /// Asks for the key that has the turn.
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

    /// Asks for the key that has the turn right before the one of a create revision.
    fn before(&self, create_revision: i64) -> RangeRequest {
        RangeRequest {
            sort_order: SortOrder::Descend as i32,
            max_create_revision: create_revision - 1,
            ..self.oldest()
        }
    }
}

/// Holds if the key was made at this revision; 0: if it does not exist.
pub fn made_at(key: &Bytes, revision: i64) -> Compare {
    Compare {
        result: CompareResult::Equal as i32,
        target: CompareTarget::Create as i32,
        key: key.clone(),
        range_end: Bytes::new(),
        target_union: Some(TargetUnion::CreateRevision(revision)),
    }
}

/// Puts a key on a lease, within a transaction.
pub fn put(key: &Bytes, value: Bytes, lease: i64) -> RequestOp {
    let request = PutRequest { key: key.clone(), value, lease, ..Default::default() };
    RequestOp { request: Some(Request::RequestPut(request)) }
}

/// Reads within a transaction.
pub fn range(request: RangeRequest) -> RequestOp {
    RequestOp { request: Some(Request::RequestRange(request)) }
}

/// Asks for one key.
pub fn get(key: &Bytes) -> RangeRequest {
    RangeRequest { key: key.clone(), ..Default::default() }
}

/// The store's revision in an answer.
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

/// Whether the key is gone with this event.
pub fn is_deletion(event: &Event) -> bool {
    event.r#type == EventType::Delete as i32
}

/// A key that was made at some revision, such as a place in a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Place {
    /// The key.
    pub key: Bytes,
    /// The revision at which it was made.
    pub revision: i64,
}

impl Place {
    /// Makes a key on a lease. If it is there it stays as it is, whosesoever it is.
    pub fn take(key: &Bytes, value: Bytes, lease: i64) -> TxnRequest {
        TxnRequest {
            compare: vec![made_at(key, 0)],
            success: vec![put(key, value, lease)],
            failure: vec![range(get(key))],
        }
    }

    /// The place after [`Self::take`], and the record that was there before.
    pub fn taken(key: Bytes, response: &TxnResponse) -> (Self, Option<&KeyValue>) {
        let known = if response.succeeded { None } else { found(response, 0).first() };
        let revision = known.map_or(revision(response.header.as_ref()), |known| known.create_revision);
        (Self { key, revision }, known)
    }

    /// Gives the place up, if it is still the same.
    pub fn leave(&self) -> TxnRequest {
        let delete = DeleteRangeRequest { key: self.key.clone(), ..Default::default() };
        TxnRequest {
            compare: vec![made_at(&self.key, self.revision)],
            success: vec![RequestOp { request: Some(Request::RequestDeleteRange(delete)) }],
            failure: Vec::new(),
        }
    }

    /// Gives the place up, if it is still the same and still waits. A place that has the turn stays.
    ///
    /// This is the only way to clean up after a call that has ended. Its caller may have asked again with the same lease, at any
    /// member, and been told that it has the turn. The store decides when it applies the transaction, however late that is.
    pub fn abandon(&self, queue: &Queue) -> TxnRequest {
        let none_is_older = Compare {
            result: CompareResult::Greater as i32,
            range_end: prefix_end(&queue.prefix).into(),
            ..made_at(&queue.prefix, self.revision - 1)
        };
        let leave = RequestOp { request: Some(Request::RequestTxn(self.leave())) };
        TxnRequest { compare: vec![none_is_older], success: Vec::new(), failure: vec![leave] }
    }

    /// Waits until every older key of the queue is gone, and answers with the place's own key as it is then. `None`: that is gone,
    /// and another one may have the turn.
    ///
    /// # Errors
    /// Those of the store.
    pub async fn await_turn<A: Access>(&self, queue: &Queue, store: &mut A) -> Result<Option<RangeResponse>, A::Error> {
        loop {
            let reply = store.read(queue.before(self.revision)).await?;
            let Some(older) = reply.kvs.first() else { break };
            let key = older.key.clone();
            let mut changes = store.follow(following(key, Bytes::new(), revision(reply.header.as_ref())));
            while let Some((_, events)) = changes.next().await? {
                if events.iter().any(is_deletion) {
                    break;
                }
            }
        }
        // Behind the last look at the others: the lease may have ended while this one waited.
        let own = store.read(get(&self.key)).await?;
        let stands = own.kvs.first().is_some_and(|own| own.create_revision == self.revision);
        Ok(stands.then_some(own))
    }

    /// Waits until the place's own key is gone.
    ///
    /// # Errors
    /// Those of the store.
    pub async fn await_end<A: Access>(&self, store: &mut A) -> Result<(), A::Error> {
        loop {
            let own = store.read(get(&self.key)).await?;
            if own.kvs.first().is_none_or(|own| own.create_revision != self.revision) {
                return Ok(());
            }

            let mut changes = store.follow(following(self.key.clone(), Bytes::new(), revision(own.header.as_ref())));
            while let Some((_, events)) = changes.next().await? {
                if events.iter().any(is_deletion) {
                    return Ok(());
                }
            }
        }
    }
}

/// Follows keys behind what was seen of them.
fn following(key: Bytes, range_end: Bytes, seen_revision: i64) -> WatchCreateRequest {
    WatchCreateRequest { key, range_end, start_revision: seen_revision + 1, ..Default::default() }
}

/// Tells who has the turn, and every word of theirs.
pub struct Observer<A: Access> {
    store: A,
    queue: Queue,
    phase: Phase<A::Changes>,
    /// Words that were read and not told yet. At most one batch of events.
    said: VecDeque<(ResponseHeader, KeyValue)>,
    /// The newest word: its key, and the revision of its change.
    newest: (Bytes, i64),
}

enum Phase<C> {
    /// It is not known who has the turn.
    Find,
    /// Nobody has; the first key decides.
    Await(C),
    /// This one's key is followed until it is gone.
    Follow(C),
}

impl<A: Access> Observer<A> {
    /// Begins with who has the turn now.
    pub fn new(store: A, queue: Queue) -> Self {
        Self { store, queue, phase: Phase::Find, said: VecDeque::new(), newest: (Bytes::new(), 0) }
    }

    /// How the store is reached.
    pub fn store(&self) -> &A {
        &self.store
    }

    /// The queue.
    pub fn queue(&self) -> &Queue {
        &self.queue
    }

    /// The next word.
    ///
    /// # Errors
    /// Those of the store.
    pub async fn next(&mut self) -> Result<(ResponseHeader, KeyValue), A::Error> {
        loop {
            if let Some(said) = self.said.pop_front() {
                return Ok(said);
            }
            // Whatever was lost of the history, looking again finds who has the turn.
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
                            self.hear(header, event.kv.unwrap_or_default());
                        }
                        if is_gone { Phase::Find } else { Phase::Follow(changes) }
                    }
                },
            };
        }
    }

    async fn find(&mut self) -> Result<Phase<A::Changes>, A::Error> {
        let oldest = self.queue.oldest();
        let (key, range_end) = (oldest.key.clone(), oldest.range_end.clone());
        let reply = self.store.read(oldest).await?;
        let header = reply.header.unwrap_or_default();
        Ok(match reply.kvs.into_iter().next() {
            Some(first) => self.follow(header, header.revision, first),
            None => Phase::Await(self.store.follow(following(key, range_end, header.revision))),
        })
    }

    fn follow(&mut self, header: ResponseHeader, seen_revision: i64, first: KeyValue) -> Phase<A::Changes> {
        let changes = self.store.follow(following(first.key.clone(), Bytes::new(), seen_revision));
        self.hear(header, first);
        Phase::Follow(changes)
    }

    /// Notes a word, unless it is the newest one, found again.
    fn hear(&mut self, header: ResponseHeader, kv: KeyValue) {
        let word = (kv.key.clone(), kv.mod_revision);
        if word != self.newest {
            self.newest = word;
            self.said.push_back((header, kv));
        }
    }
}

#[cfg(test)]
mod tests;
