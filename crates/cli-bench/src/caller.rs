//! One client: makes its calls one after the other and counts them.
//!
//! This file builds the requests for every kind of work except the fan-out of watches. Invariants: a client has one
//! call in flight at a time, a call's number determines its request, and each call is recorded exactly once.

use super::answers::{Watches, next_of, requests, within};
use super::arguments::{Consistency, Extent, Load, RangeContent, V2Call, Work};
use super::connect::Connection;
use super::payload::{Payload, read_stamp};
use super::schedule::{Schedule, Slot};
use super::tally::Tally;
use bytes::Bytes;
use quorate_net::client::http2::stream_body;
use quorate_net::grpc::status::{Code, Status};
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::{
    Compare, LeaseGrantRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseRevokeRequest, PutRequest,
    RangeRequest, RequestOp, TxnRequest, TxnResponse, WatchCreateRequest, request_op, response_op,
};
use quorate_proto::method::Method;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// How long a client rests after a call that failed because the server was not there: a run against a dead server
/// must neither burn a processor nor use up its calls at once.
const UNAVAILABLE_PAUSE: Duration = Duration::from_millis(10);

/// The kinds of calls of a work, as the report names them; [`Caller`] records by place in this list.
pub(crate) fn kinds(work: Work) -> &'static [&'static str] {
    match work {
        Work::Put | Work::Fill => &["put"],
        Work::Range { .. } => &["range"],
        Work::Txn => &["txn"],
        Work::Watch { .. } => &["event", "put"],
        Work::WatchLatency => &["put to event"],
        Work::Lease { .. } => &["lease grant", "lease keep-alive", "lease revoke"],
        Work::Mixed { .. } => &["read", "write"],
        Work::V2(V2Call::Set | V2Call::Fill) => &["set"],
        Work::V2(V2Call::Get) => &["get"],
        Work::Kubernetes(_) => unreachable!("`super::kubernetes` makes its calls"),
    }
}

/// Pauses after a call that found the server unavailable.
pub(crate) async fn rest_after(outcome: Result<(), Code>) {
    if outcome == Err(Code::Unavailable) {
        tokio::time::sleep(UNAVAILABLE_PAUSE).await;
    }
}

/// A transaction that makes the put if its key has this mod revision, and otherwise reads the key.
pub(crate) fn guarded_put(put: PutRequest, mod_revision: i64) -> TxnRequest {
    let guard = Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Mod.into(),
        key: put.key.clone(),
        target_union: Some(TargetUnion::ModRevision(mod_revision)),
        ..Default::default()
    };
    let get = RangeRequest { key: put.key.clone(), ..Default::default() };
    TxnRequest {
        compare: vec![guard],
        success: vec![RequestOp { request: Some(request_op::Request::RequestPut(put)) }],
        failure: vec![RequestOp { request: Some(request_op::Request::RequestRange(get)) }],
    }
}

/// The mod revision of the key after a [`guarded_put`]; 0 if the key does not exist.
pub(crate) fn mod_revision_after(answer: &TxnResponse) -> Result<i64, Status> {
    if answer.succeeded {
        return Ok(answer.header.as_ref().map_or(0, |header| header.revision));
    }
    match answer.responses.first().and_then(|response| response.response.as_ref()) {
        Some(response_op::Response::ResponseRange(range)) => Ok(range.kvs.first().map_or(0, |pair| pair.mod_revision)),
        _ => Err(Status::new(Code::Internal, "a transaction whose guard failed has no range answer")),
    }
}

/// What all clients of a run share.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) work: Work,
    pub(crate) payload: Payload,
    pub(crate) timeout: Duration,
    /// Marks the values of this run, so that events of other writers are told apart.
    pub(crate) tag: u64,
    /// The origin of the timestamps inside values. It is not later than the run's start.
    pub(crate) epoch: Instant,
    /// For [`Work::Txn`]: the mod revision last seen of each key, 0 for none; else empty.
    revisions: Vec<AtomicI64>,
    /// Guarded updates whose guard did not hold.
    guard_conflicts: AtomicU64,
}

impl Shared {
    pub(crate) fn new(work: Work, load: &Load, tag: u64) -> Self {
        let keys_guarded = if work == Work::Txn { load.shape.key_space } else { 0 };
        Self {
            work,
            payload: Payload::new(load.shape.clone()),
            timeout: load.timeout,
            tag,
            epoch: Instant::now(),
            revisions: (0..keys_guarded).map(|_| AtomicI64::new(0)).collect(),
            guard_conflicts: AtomicU64::new(0),
        }
    }

    /// How many guarded updates found another mod revision than the one they expected.
    pub(crate) fn guard_conflicts(&self) -> u64 {
        self.guard_conflicts.load(Ordering::Relaxed)
    }
}

/// One client of a connection.
#[derive(Debug)]
pub(crate) struct Caller {
    shared: Arc<Shared>,
    tally: Arc<Tally>,
    /// The place of this client among all of the run.
    client_number: u64,
    connection: Connection,
    watcher: Option<Watches>,
}

impl Caller {
    pub(crate) fn new(shared: Arc<Shared>, tally: Arc<Tally>, client_number: u64, connection: Connection) -> Self {
        Self { shared, tally, client_number, connection, watcher: None }
    }

    /// Makes calls until the run is over.
    pub(crate) async fn run(mut self, schedule: Arc<Schedule>) {
        while let Some(slot) = schedule.next().await {
            rest_after(self.call(slot).await).await;
        }
    }

    /// Makes and records the call or, for leases, the calls of one slot.
    async fn call(&mut self, slot: Slot) -> Result<(), Code> {
        let payload = &self.shared.payload;
        let key = payload.key_number(slot.number);
        let (kind, outcome) = match self.shared.work {
            Work::Put => (0, self.put(key, slot.number).await),
            Work::Fill => (0, self.put(slot.number, slot.number).await),
            // The watchers count events themselves; these are the writers.
            Work::Watch { .. } => {
                let since_epoch = slot.begin - self.shared.epoch;
                let value = payload.stamped_value(slot.number, self.shared.tag, since_epoch.as_nanos() as u64);
                (1, self.put_value(key, value).await)
            }
            Work::Range { consistency, extent, answer } => (0, self.range(key, consistency, extent, answer).await),
            Work::Txn => (0, self.guarded_update(key, slot.number).await),
            Work::WatchLatency => (0, self.put_and_see(slot.number).await),
            Work::Lease { ttl_s } => return self.lease_cycle(slot, ttl_s).await,
            Work::V2(_) => unreachable!("its clients are those of `super::v2`"),
            Work::Kubernetes(_) => unreachable!("`super::kubernetes` makes its calls"),
            Work::Mixed { reads, writes, consistency } if payload.word(slot.number, 2) % (reads + writes) < reads => {
                (0, self.range(key, consistency, Extent::Key, RangeContent::Pairs).await)
            }
            Work::Mixed { .. } => (1, self.put(key, slot.number).await),
        };
        self.tally.record_since(kind, slot.begin, outcome)
    }

    async fn put(&mut self, key_number: u64, number: u64) -> Result<(), Status> {
        let value = self.shared.payload.value(number);
        self.put_value(key_number, value).await
    }

    async fn put_value(&mut self, key_number: u64, value: Bytes) -> Result<(), Status> {
        let request = PutRequest { key: self.shared.payload.key(key_number), value, ..Default::default() };
        within(self.shared.timeout, self.connection.call(request)).await.map(drop)
    }

    async fn range(
        &mut self,
        key_number: u64,
        consistency: Consistency,
        extent: Extent,
        answer: RangeContent,
    ) -> Result<(), Status> {
        let (key, range_end, limit) = match extent {
            Extent::Key => (self.shared.payload.key(key_number), Bytes::new(), 0),
            Extent::Prefix { limit } => {
                let (key, range_end) = self.shared.payload.prefix_range();
                (key, range_end, limit)
            }
        };
        let request = RangeRequest {
            key,
            range_end,
            limit,
            serializable: consistency == Consistency::Serializable,
            count_only: answer == RangeContent::Count,
            ..Default::default()
        };
        within(self.shared.timeout, self.connection.call(request)).await.map(drop)
    }

    /// If the key is as it was last seen then put, else get: how controllers write.
    async fn guarded_update(&mut self, key_number: u64, number: u64) -> Result<(), Status> {
        let shared = self.shared.clone();
        let known = &shared.revisions[key_number as usize];
        let key = shared.payload.key(key_number);
        let put = PutRequest { key, value: shared.payload.value(number), ..Default::default() };
        let answer =
            within(shared.timeout, self.connection.call(guarded_put(put, known.load(Ordering::Relaxed)))).await?;
        if !answer.succeeded {
            shared.guard_conflicts.fetch_add(1, Ordering::Relaxed);
        }
        match mod_revision_after(&answer)? {
            // Somebody deleted it.
            0 => known.swap(0, Ordering::Relaxed),
            // Another client may have learnt a later one already.
            revision => known.fetch_max(revision, Ordering::Relaxed),
        };
        Ok(())
    }

    /// Puts the client's own key and waits until its watch shows that very put.
    async fn put_and_see(&mut self, number: u64) -> Result<(), Status> {
        let (timeout, tag) = (self.shared.timeout, self.shared.tag);
        // Only a success puts the watch back. After a failure, an event that is still to come must not be taken for that of the
        // next put; the watch may be gone.
        let mut watcher = match self.watcher.take() {
            Some(watcher) => watcher,
            None => self.open_watcher().await?,
        };
        let value = self.shared.payload.stamped_value(number, tag, number);
        let both = async {
            let seen = async {
                loop {
                    let response = within(timeout, watcher.next()).await?;
                    let values = response.events.iter().filter_map(|event| event.kv.as_ref()).map(|pair| &pair.value);
                    if values.filter_map(|value| read_stamp(value, tag)).any(|word| word == number) {
                        return Ok(());
                    }
                }
            };
            // The event may arrive before the answer to the put.
            futures::try_join!(seen, self.put_value(self.client_number, value))
        };
        within(timeout, both).await?;
        self.watcher = Some(watcher);
        Ok(())
    }

    /// Opens the watch of the client's own key; it is not part of what watch-latency measures.
    pub(crate) async fn prepare(&mut self) -> Result<(), Status> {
        if self.shared.work == Work::WatchLatency {
            self.watcher = Some(self.open_watcher().await?);
        }
        Ok(())
    }

    async fn open_watcher(&mut self) -> Result<Watches, Status> {
        let create = WatchCreateRequest { key: self.shared.payload.key(self.client_number), ..Default::default() };
        Ok(Watches::open(self.connection.clone(), create, 1, self.shared.timeout).await?.0)
    }

    async fn lease_cycle(&mut self, slot: Slot, ttl_s: i64) -> Result<(), Code> {
        let timeout = self.shared.timeout;
        let grant = LeaseGrantRequest { ttl: ttl_s, id: 0 };
        let granted = within(timeout, self.connection.call(grant)).await;
        let id = granted.as_ref().map_or(0, |granted| granted.id);
        self.tally.record_since(0, slot.begin, granted.map(drop))?;

        let begin = Instant::now();
        let kept = self.keep_alive_once(id).await;
        // A lease that could not be kept alive is revoked all the same: nothing is to be left behind.
        let kept = self.tally.record_since(1, begin, kept);

        let begin = Instant::now();
        let revoked = within(timeout, self.connection.call(LeaseRevokeRequest { id })).await;
        self.tally.record_since(2, begin, revoked.map(drop)).and(kept)
    }

    /// Opens a stream, sends one request, takes one answer: what etcd's client calls `KeepAliveOnce`.
    async fn keep_alive_once(&mut self, id: i64) -> Result<(), Status> {
        let (sender, stream) = requests(LeaseKeepAliveRequest { id }, 1);
        let once =
            async { next_of(&mut self.connection.open(Method::LeaseKeepAlive, stream_body(stream)).await?).await };
        let answer: LeaseKeepAliveResponse = within(self.shared.timeout, once).await?;
        drop(sender);
        if answer.ttl > 0 { Ok(()) } else { Err(Status::new(Code::NotFound, "etcdserver: requested lease not found")) }
    }
}
