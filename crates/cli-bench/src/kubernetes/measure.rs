//! One measured run of the Kubernetes load.
//!
//! The run passes only if each API server's watch sees every successful write of a lease, a node or a pod, once and in
//! order.

use super::calls::{Calls, Part};
use super::fill::StoredObjects;
use crate::arguments::{Kubernetes, Load, Workload};
use crate::connect::{Connection, connect};
use crate::fan_out::{DeliveryStats, FanOut, Stamps};
use crate::kubernetes_objects::{API_SERVERS, Kind};
use crate::progress::Progress;
use crate::recorder::{CallStats, Recorder};
use crate::responses::with_timeout;
use crate::run::{Measurement, run_tag, with_progress};
use crate::schedule::{Limit, Pace};
use anyhow::Context;
use futures::future::join_all;
use quorate_proto::etcdserverpb::{LeaseGrantRequest, WatchCreateRequest};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// The events of a run stay for this long after its last write may have ended.
const EVENTS_KEPT: Duration = Duration::from_secs(60);

/// Runs the Kubernetes load on the stored objects, and measures it.
///
/// # Errors
/// Connections, watches or the lease of the events could not be opened. Calls that fail are part of the measurement.
pub(crate) async fn measure(
    cluster: Kubernetes,
    stored: StoredObjects,
    load: &Load,
    endpoints: &[String],
    progress: &Progress,
) -> anyhow::Result<Measurement> {
    let (Limit::Time(duration), Pace::PerSecond(rate)) = (load.limit, load.pace) else {
        unreachable!("the arguments give this work a duration and a rate");
    };
    let connections = connect(endpoints, &load.access, API_SERVERS, load.timeout).await?;
    let calls = Arc::new(Calls {
        event_lease: grant(&connections[0], duration + load.timeout + EVENTS_KEPT, load.timeout).await?,
        newest_revision: AtomicI64::new(stored.revision),
        stored,
        connections,
        timeout: load.timeout,
        stamps: Stamps { tag: run_tag(), epoch: Instant::now() },
        recorder: Recorder::new(Part::NAMES),
        written: Default::default(),
    });
    let (watched, _readers) = watch(&calls).await?;
    let written = |kind: Kind| calls.written[kind as usize].load(Ordering::Relaxed);

    let start = Instant::now();
    let writers = calls.start_writes(duration, rate);
    let others = calls.start_others(duration, cluster.compaction);
    let whole = async {
        writers.join_all().await;
        // The last write is due before the end, so the time until its reply alone would overstate the rate.
        let elapsed = start.elapsed().max(duration);
        others.join_all().await;
        join_all(watched.iter().map(|(kind, fan_out)| fan_out.wait_for(written(*kind), load.timeout))).await;
        elapsed
    };
    let elapsed = with_progress(whole, progress, || calls.recorder.counts()).await;

    let mut parts: Vec<CallStats> = Part::NAMES.iter().map(|name| CallStats::new(name)).collect();
    calls.recorder.add_to(&mut parts);
    let mut measurement = Measurement {
        workload: Workload::Kubernetes(cluster),
        load: load.clone(),
        endpoints: endpoints.iter().take(API_SERVERS).cloned().collect(),
        elapsed: elapsed.unwrap_or_else(|| start.elapsed()),
        primary: CallStats { name: "writes", ..parts[Part::Write as usize].clone() },
        parts,
        notes: Vec::new(),
        interrupted: elapsed.is_none(),
        is_incorrect: false,
    };
    let delivered: Vec<_> = watched.iter().map(|(kind, fan_out)| fan_out.delivered(written(*kind))).collect();
    add_watch_results(&mut measurement, &delivered);
    Ok(measurement)
}

async fn grant(connection: &Connection, ttl: Duration, timeout: Duration) -> anyhow::Result<i64> {
    let request = LeaseGrantRequest { ttl: ttl.as_secs() as i64, id: 0 };
    let granted = with_timeout(timeout, connection.call(request)).await;
    Ok(granted.context("granting the lease of the events")?.id)
}

/// Opens each API server's watch of each stored kind. The tasks read the watches until they are dropped.
async fn watch(calls: &Calls) -> anyhow::Result<(Vec<(Kind, FanOut)>, JoinSet<()>)> {
    let (mut watched, mut readers) = (Vec::new(), JoinSet::new());
    for kind in Kind::STORED {
        let (key, range_end) = calls.stored.objects.range(kind);
        let start_revision = calls.stored.revision + 1;
        let create = WatchCreateRequest { key, range_end, start_revision, prev_kv: true, ..Default::default() };
        let opened = FanOut::open(&create, calls.stamps, &calls.connections, API_SERVERS, calls.timeout).await;
        let (fan_out, streams) = opened.context("opening the watches")?;
        for stream in streams {
            readers.spawn(stream.run());
        }
        watched.push((kind, fan_out));
    }
    Ok((watched, readers))
}

/// Adds what the watchers saw. A failed write, a broken watch, or an event that is lost or out of order, makes the run
/// wrong.
fn add_watch_results(measurement: &mut Measurement, delivered: &[DeliveryStats]) {
    for of_kind in delivered {
        measurement.parts[Part::WatchDelay as usize].merge(&of_kind.events);
    }

    measurement.notes.push(("writes failed", measurement.primary.failures.count()));
    // An interrupted run does not wait for the events that are on their way.
    if !measurement.interrupted {
        measurement
            .notes
            .push(("events lost", delivered.iter().map(|of_kind| of_kind.lost - of_kind.lost_on_broken_streams).sum()));
    }
    measurement.notes.push(("watches broken", delivered.iter().map(|of_kind| of_kind.events.failures.count()).sum()));
    let misordered = delivered.iter().map(|of_kind| of_kind.misordered).sum();
    measurement.notes.push(("events repeated or out of order", misordered));
    measurement.is_incorrect = measurement.notes.iter().any(|(_, count)| *count > 0);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::tests::measurement;
    use quorate_net::grpc::status::{Code, Status};

    fn is_valid(change: impl FnOnce(&mut Measurement, &mut DeliveryStats)) -> bool {
        let mut run = measurement(Workload::Kubernetes(Kubernetes { nodes: 1, compaction: None }), "write", &[100]);
        run.parts = Part::NAMES.iter().map(|name| CallStats::new(name)).collect();
        let complete = || DeliveryStats {
            events: CallStats::new("event"),
            lost: 0,
            lost_on_broken_streams: 0,
            misordered: 0,
            last_event: None,
        };
        let mut pods = complete();
        change(&mut run, &mut pods);
        add_watch_results(&mut run, &[complete(), pods]);
        run.is_valid()
    }

    #[test]
    fn failed_writes_and_missing_events_fail_the_run() {
        assert!(is_valid(|_, _| ()));
        assert!(!is_valid(|run, _| run.primary.failures.record(&Status::new(Code::Aborted, "conflict"))));
        assert!(!is_valid(|_, pods| pods.lost = 1));
        assert!(!is_valid(|_, pods| pods.misordered = 1));
    }

    #[test]
    fn a_broken_watch_fails_the_run_and_loses_no_events() {
        let mut run = measurement(Workload::Kubernetes(Kubernetes { nodes: 1, compaction: None }), "write", &[100]);
        run.parts = Part::NAMES.iter().map(|name| CallStats::new(name)).collect();
        let mut pods = DeliveryStats {
            events: CallStats::new("event"),
            lost: 9,
            lost_on_broken_streams: 9,
            misordered: 0,
            last_event: None,
        };
        pods.events.failures.record(&Status::new(Code::Unavailable, "the member has died"));

        add_watch_results(&mut run, &[pods]);
        assert!(
            !run.is_valid() && run.notes.contains(&("events lost", 0)) && run.notes.contains(&("watches broken", 1))
        );
    }

    #[test]
    fn an_interrupted_run_has_lost_no_events() {
        assert!(is_valid(|run, pods| (run.interrupted, pods.lost) = (true, 1)));
    }
}
