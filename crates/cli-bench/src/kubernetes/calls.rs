//! The calls of the API servers: writes, consistent reads, pages and compactions.
//!
//! A call's latency counts from when it was due. So a slow server cannot hide a delay by holding up later calls
//! (coordinated omission).

use super::fill::StoredObjects;
use crate::client::{guarded_put, mod_revision_after};
use crate::connect::Connection;
use crate::fan_out::Stamps;
use crate::kubernetes_objects::{API_SERVERS, Kind, PAGE_PODS, WRITERS};
use crate::payload::write_stamp;
use crate::recorder::Recorder;
use crate::responses::with_timeout;
use crate::schedule::{Limit, Pace, Schedule, Slot};
use bytes::Bytes;
use quorate_net::grpc::status::{Code, Status};
use quorate_proto::etcdserverpb::{CompactionRequest, PutRequest, RangeRequest};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;
use tokio::task::JoinSet;

const READERS: usize = 256;
const PAGERS: usize = 16;

const READS_PER_SECOND: f64 = 50.0 * API_SERVERS as f64;
const PAGES_PER_SECOND: f64 = 1.0;

/// The resolution of the generator's timer. A call that begins late is excused for at most this long.
const TIMER_STEP: Duration = Duration::from_millis(1);

/// The lines of the report, in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Part {
    Write,
    WatchDelay,
    Read,
    Page,
    Compaction,
}

impl Part {
    pub(crate) const NAMES: &[&str] = &["write", "watch delay", "read", "page", "compaction"];
}

/// What all calls of a run share.
#[derive(Debug)]
pub(super) struct Calls {
    pub(super) stored: StoredObjects,
    pub(super) connections: Vec<Connection>,
    pub(super) timeout: Duration,
    pub(super) stamps: Stamps,
    /// The lease of the store that all events are attached to.
    pub(super) event_lease: i64,
    pub(super) recorder: Recorder,
    /// The writes that succeeded, by kind.
    pub(super) written: [AtomicU64; 4],
    /// The highest revision that a write has seen.
    pub(super) newest_revision: AtomicI64,
}

impl Calls {
    /// Starts the tasks that write.
    pub(super) fn start_writes(self: &Arc<Self>, duration: Duration, per_second: f64) -> JoinSet<()> {
        let mut tasks = JoinSet::new();
        self.start(&mut tasks, Part::Write, duration, per_second, WRITERS);
        tasks
    }

    /// Starts the tasks that read, and the one that compacts if there is a period for that.
    pub(super) fn start_others(self: &Arc<Self>, duration: Duration, compaction: Option<Duration>) -> JoinSet<()> {
        let mut tasks = JoinSet::new();
        self.start(&mut tasks, Part::Read, duration, READS_PER_SECOND, READERS);
        self.start(&mut tasks, Part::Page, duration, PAGES_PER_SECOND, PAGERS);
        if let Some(period) = compaction {
            tasks.spawn(self.clone().compact_every(period, duration));
        }
        tasks
    }

    fn start(self: &Arc<Self>, tasks: &mut JoinSet<()>, part: Part, duration: Duration, rate: f64, clients: usize) {
        let schedule = Arc::new(Schedule::start(Limit::Time(duration), Pace::PerSecond(rate)));
        for _ in 0..clients {
            let (calls, schedule) = (self.clone(), schedule.clone());
            tasks.spawn(async move {
                while let Some(mut slot) = schedule.next().await {
                    let due = schedule.started() + Duration::from_secs_f64(slot.number as f64 / rate);
                    slot.begin = slot.begin.min(due + TIMER_STEP);
                    calls.call(part, slot).await;
                }
            });
        }
    }

    async fn call(&self, part: Part, slot: Slot) {
        let objects = &self.stored.objects;
        let outcome = match part {
            Part::Write => self.write(slot).await,
            Part::Read => self.read_revision(slot).await,
            Part::Page => self.read_page(slot, objects.key(objects.first_of_page(slot.number)).into()).await,
            Part::WatchDelay | Part::Compaction => unreachable!("they have tasks of their own"),
        };
        self.record(part, slot, outcome);
    }

    /// Writes the object if its mod revision is the one last seen. Nobody else writes it, so a conflict is a failure.
    async fn write(&self, slot: Slot) -> Result<(), Status> {
        let objects = &self.stored.objects;
        let object = objects.written_by(slot.number);
        let mut value = objects.value(object, slot.number + 1);
        write_stamp(&mut value, self.stamps.tag, (slot.begin - self.stamps.epoch).as_nanos() as u64);

        let (key, lease, mut known) = match self.stored.mod_revision(object) {
            Some(known) => (objects.key(object), 0, Some(known.lock().await)),
            // The revision of the fill keeps the key apart from the events of earlier runs, which may still exist.
            None => (format!("{}.{}", objects.key(object), self.stored.revision), self.event_lease, None),
        };
        let put = PutRequest { key: key.into(), value: value.into(), lease, ..Default::default() };
        let request = guarded_put(put, known.as_deref().copied().unwrap_or(0));
        let reply = with_timeout(self.timeout, self.connection(slot).call(request)).await?;

        let mod_revision = mod_revision_after(&reply)?;
        if let Some(known) = &mut known {
            **known = mod_revision;
        }
        if !reply.succeeded {
            return Err(Status::new(Code::Aborted, "the object has another mod revision than the one last seen"));
        }
        self.newest_revision.fetch_max(mod_revision, Ordering::Relaxed);
        self.written[object.kind as usize].fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    /// Gets one absent key, as the API server does to learn the newest revision.
    async fn read_revision(&self, slot: Slot) -> Result<(), Status> {
        let request = RangeRequest { key: self.stored.objects.range(Kind::Pod).0, limit: 1, ..Default::default() };
        with_timeout(self.timeout, self.connection(slot).call(request)).await.map(drop)
    }

    async fn read_page(&self, slot: Slot, key: Bytes) -> Result<(), Status> {
        let (_, range_end) = self.stored.objects.range(Kind::Pod);
        let request = RangeRequest { key, range_end, limit: PAGE_PODS as i64, ..Default::default() };
        with_timeout(self.timeout, self.connection(slot).call(request)).await.map(drop)
    }

    /// Compacts to the revision that was the newest one period earlier, as Kubernetes does.
    async fn compact_every(self: Arc<Self>, period: Duration, duration: Duration) {
        let schedule = Schedule::start(Limit::Time(duration), Pace::PerSecond(period.as_secs_f64().recip()));
        let (mut compacted, mut earlier) = (0, 0);
        while let Some(slot) = schedule.next().await {
            let revision = std::mem::replace(&mut earlier, self.newest_revision.load(Ordering::Relaxed));
            // The store refuses to compact to the same revision twice.
            if revision > compacted {
                let request = CompactionRequest { revision, physical: false };
                let outcome = with_timeout(self.timeout, self.connection(slot).call(request)).await;
                self.record(Part::Compaction, slot, outcome.map(drop));
                compacted = revision;
            }
        }
    }

    /// The API servers take the calls in turn.
    fn connection(&self, slot: Slot) -> &Connection {
        &self.connections[(slot.number % API_SERVERS as u64) as usize]
    }

    fn record(&self, part: Part, slot: Slot, outcome: Result<(), Status>) {
        self.recorder.record(part as usize, slot.begin.elapsed().as_nanos() as u64, outcome.as_ref().copied());
    }
}
