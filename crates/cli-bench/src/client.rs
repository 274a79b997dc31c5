//! One client: makes its calls one after the other and counts them.
//!
//! This file builds the requests for every kind of work except the fan-out of watches. Invariants: a client has one
//! call in flight at a time, a call's number determines its request, and each call is recorded exactly once.

use super::arguments::{Consistency, Extent, Load, RangeContent, V2Call, Workload};
use super::connect::Connection;
use super::payload::{Payload, read_stamp};
use super::recorder::Recorder;
use super::responses::{Watches, next_message, requests, with_timeout};
use super::schedule::{Schedule, Slot};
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

/// How long a client waits after an `Unavailable` error. Without this back-off, a run against a dead server would spin and use
/// up its calls at once.
const UNAVAILABLE_PAUSE: Duration = Duration::from_millis(10);

/// Returns the names that the report gives to a workload's kinds of calls. [`Client`] records by index into this list.
pub(crate) fn call_kinds(workload: Workload) -> &'static [&'static str] {
    match workload {
        Workload::Put | Workload::Fill => &["put"],
        Workload::Range { .. } => &["range"],
        Workload::Txn => &["txn"],
        Workload::Watch { .. } => &["event", "put"],
        Workload::WatchLatency => &["put to event"],
        Workload::Lease { .. } => &["lease grant", "lease keep-alive", "lease revoke"],
        Workload::Mixed { .. } => &["read", "write"],
        Workload::V2(V2Call::Set | V2Call::Fill) => &["set"],
        Workload::V2(V2Call::Get) => &["get"],
        Workload::Kubernetes(_) => unreachable!("`super::kubernetes` makes its calls"),
    }
}

/// Pauses after a call that found the server unavailable.
pub(crate) async fn back_off_after(outcome: Result<(), Code>) {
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
pub(crate) fn mod_revision_after(response: &TxnResponse) -> Result<i64, Status> {
    if response.succeeded {
        return Ok(response.header.as_ref().map_or(0, |header| header.revision));
    }
    match response.responses.first().and_then(|response| response.response.as_ref()) {
        Some(response_op::Response::ResponseRange(range)) => Ok(range.kvs.first().map_or(0, |pair| pair.mod_revision)),
        _ => Err(Status::new(Code::Internal, "a transaction whose guard failed has no range answer")),
    }
}

/// What all clients of a run share.
#[derive(Debug)]
pub(crate) struct RunContext {
    pub(crate) workload: Workload,
    pub(crate) payload: Payload,
    pub(crate) timeout: Duration,
    /// Marks the values of this run, so that events of other writers are told apart.
    pub(crate) tag: u64,
    /// The origin of the timestamps inside values. It is not later than the run's start.
    pub(crate) epoch: Instant,
    /// For [`Workload::Txn`]: the mod revision last seen of each key, 0 for none; else empty.
    revisions: Vec<AtomicI64>,
    /// Guarded updates whose guard did not hold.
    guard_conflicts: AtomicU64,
}

impl RunContext {
    pub(crate) fn new(workload: Workload, load: &Load, tag: u64) -> Self {
        let keys_guarded = if workload == Workload::Txn { load.payload_spec.key_space } else { 0 };
        Self {
            workload,
            payload: Payload::new(load.payload_spec.clone()),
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
pub(crate) struct Client {
    context: Arc<RunContext>,
    recorder: Arc<Recorder>,
    /// The index of this client among all clients of the run.
    client_number: u64,
    connection: Connection,
    watcher: Option<Watches>,
}

impl Client {
    pub(crate) fn new(
        context: Arc<RunContext>,
        recorder: Arc<Recorder>,
        client_number: u64,
        connection: Connection,
    ) -> Self {
        Self { context, recorder, client_number, connection, watcher: None }
    }

    /// Makes calls until the run is over.
    pub(crate) async fn run(mut self, schedule: Arc<Schedule>) {
        while let Some(slot) = schedule.next().await {
            back_off_after(self.call(slot).await).await;
        }
    }

    /// Makes and records the call or, for leases, the calls of one slot.
    async fn call(&mut self, slot: Slot) -> Result<(), Code> {
        let payload = &self.context.payload;
        let key = payload.key_number(slot.number);
        let (kind, outcome) = match self.context.workload {
            Workload::Put => (0, self.put(key, slot.number).await),
            Workload::Fill => (0, self.put(slot.number, slot.number).await),
            // The watchers count events themselves; these are the writers.
            Workload::Watch { .. } => {
                let since_epoch = slot.begin - self.context.epoch;
                let value = payload.stamped_value(slot.number, self.context.tag, since_epoch.as_nanos() as u64);
                (1, self.put_value(key, value).await)
            }
            Workload::Range { consistency, extent, content } => {
                (0, self.range(key, consistency, extent, content).await)
            }
            Workload::Txn => (0, self.guarded_update(key, slot.number).await),
            Workload::WatchLatency => (0, self.put_and_await_event(slot.number).await),
            Workload::Lease { ttl_s } => return self.lease_cycle(slot, ttl_s).await,
            Workload::V2(_) => unreachable!("its clients are those of `super::v2`"),
            Workload::Kubernetes(_) => unreachable!("`super::kubernetes` makes its calls"),
            Workload::Mixed { reads, writes, consistency }
                if payload.word(slot.number, 2) % (reads + writes) < reads =>
            {
                (0, self.range(key, consistency, Extent::Key, RangeContent::Pairs).await)
            }
            Workload::Mixed { .. } => (1, self.put(key, slot.number).await),
        };
        self.recorder.record_since(kind, slot.begin, outcome)
    }

    async fn put(&mut self, key_number: u64, number: u64) -> Result<(), Status> {
        let value = self.context.payload.value(number);
        self.put_value(key_number, value).await
    }

    async fn put_value(&mut self, key_number: u64, value: Bytes) -> Result<(), Status> {
        let request = PutRequest { key: self.context.payload.key(key_number), value, ..Default::default() };
        with_timeout(self.context.timeout, self.connection.call(request)).await.map(drop)
    }

    async fn range(
        &mut self,
        key_number: u64,
        consistency: Consistency,
        extent: Extent,
        content: RangeContent,
    ) -> Result<(), Status> {
        let (key, range_end, limit) = match extent {
            Extent::Key => (self.context.payload.key(key_number), Bytes::new(), 0),
            Extent::Prefix { limit } => {
                let (key, range_end) = self.context.payload.prefix_range();
                (key, range_end, limit)
            }
        };
        let request = RangeRequest {
            key,
            range_end,
            limit,
            serializable: consistency == Consistency::Serializable,
            count_only: content == RangeContent::Count,
            ..Default::default()
        };
        with_timeout(self.context.timeout, self.connection.call(request)).await.map(drop)
    }

    /// Puts the key if its mod revision is the one last seen, and otherwise reads it, as Kubernetes controllers do.
    async fn guarded_update(&mut self, key_number: u64, number: u64) -> Result<(), Status> {
        let context = self.context.clone();
        let known = &context.revisions[key_number as usize];
        let key = context.payload.key(key_number);
        let put = PutRequest { key, value: context.payload.value(number), ..Default::default() };
        let response =
            with_timeout(context.timeout, self.connection.call(guarded_put(put, known.load(Ordering::Relaxed))))
                .await?;
        if !response.succeeded {
            context.guard_conflicts.fetch_add(1, Ordering::Relaxed);
        }
        match mod_revision_after(&response)? {
            // Another client has deleted the key.
            0 => known.swap(0, Ordering::Relaxed),
            // Another client may have learnt a later one already.
            revision => known.fetch_max(revision, Ordering::Relaxed),
        };
        Ok(())
    }

    /// Puts the client's own key and waits until its watch shows that very put.
    async fn put_and_await_event(&mut self, number: u64) -> Result<(), Status> {
        let (timeout, tag) = (self.context.timeout, self.context.tag);
        // The watch is kept only after a success. After a failure it may be broken, and a late event must not be mistaken for
        // that of the next put.
        let mut watcher = match self.watcher.take() {
            Some(watcher) => watcher,
            None => self.open_watcher().await?,
        };
        let value = self.context.payload.stamped_value(number, tag, number);
        let both = async {
            let seen = async {
                loop {
                    let response = with_timeout(timeout, watcher.next()).await?;
                    let values = response.events.iter().filter_map(|event| event.kv.as_ref()).map(|pair| &pair.value);
                    if values.filter_map(|value| read_stamp(value, tag)).any(|word| word == number) {
                        return Ok(());
                    }
                }
            };
            // The event may arrive before the answer to the put.
            futures::try_join!(seen, self.put_value(self.client_number, value))
        };
        with_timeout(timeout, both).await?;
        self.watcher = Some(watcher);
        Ok(())
    }

    /// Opens the watch of the client's own key; it is not part of what watch-latency measures.
    pub(crate) async fn prepare(&mut self) -> Result<(), Status> {
        if self.context.workload == Workload::WatchLatency {
            self.watcher = Some(self.open_watcher().await?);
        }
        Ok(())
    }

    async fn open_watcher(&mut self) -> Result<Watches, Status> {
        let create = WatchCreateRequest { key: self.context.payload.key(self.client_number), ..Default::default() };
        Ok(Watches::open(self.connection.clone(), create, 1, self.context.timeout).await?.0)
    }

    async fn lease_cycle(&mut self, slot: Slot, ttl_s: i64) -> Result<(), Code> {
        let timeout = self.context.timeout;
        let grant = LeaseGrantRequest { ttl: ttl_s, id: 0 };
        let granted = with_timeout(timeout, self.connection.call(grant)).await;
        let id = granted.as_ref().map_or(0, |granted| granted.id);
        self.recorder.record_since(0, slot.begin, granted.map(drop))?;

        let begin = Instant::now();
        let kept = self.keep_alive_once(id).await;
        // A lease that could not be kept alive is revoked all the same: nothing is to be left behind.
        let kept = self.recorder.record_since(1, begin, kept);

        let begin = Instant::now();
        let revoked = with_timeout(timeout, self.connection.call(LeaseRevokeRequest { id })).await;
        self.recorder.record_since(2, begin, revoked.map(drop)).and(kept)
    }

    /// Opens a stream, sends one request, takes one answer: what etcd's client calls `KeepAliveOnce`.
    async fn keep_alive_once(&mut self, id: i64) -> Result<(), Status> {
        let (sender, stream) = requests(LeaseKeepAliveRequest { id }, 1);
        let once =
            async { next_message(&mut self.connection.open(Method::LeaseKeepAlive, stream_body(stream)).await?).await };
        let response: LeaseKeepAliveResponse = with_timeout(self.context.timeout, once).await?;
        drop(sender);
        if response.ttl > 0 {
            Ok(())
        } else {
            Err(Status::new(Code::NotFound, "etcdserver: requested lease not found"))
        }
    }
}
