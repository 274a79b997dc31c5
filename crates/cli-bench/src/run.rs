//! One measured run.
//!
//! It starts the clients' tasks and sums their results. Connections and watches are opened, and keys are filled, before
//! the clock starts.

use super::arguments::{Load, Preparation, V2Call, Workload};
use super::client::{Client, RunContext, call_kinds};
use super::connect::{Connection, connect};
use super::fan_out::{FanOut, Stamps};
use super::numbers::milliseconds;
use super::progress::{PERIOD, Progress, ProgressLine};
use super::recorder::{CallStats, Recorder};
use super::schedule::{Limit, Pace, Schedule};
use super::v2::connect_v2_clients;
use anyhow::{Context, bail};
use quorate_cli_common::interrupt::interrupted;
use quorate_proto::etcdserverpb::WatchCreateRequest;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::task::JoinSet;
use tokio::time::Instant;

/// What a run measured.
#[derive(Clone, Debug)]
pub(crate) struct Measurement {
    pub(crate) workload: Workload,
    pub(crate) load: Load,
    pub(crate) endpoints: Vec<String>,
    pub(crate) elapsed: Duration,
    /// The run's main result: the events of a fan-out, the writes of the Kubernetes load, or else all calls.
    pub(crate) primary: CallStats,
    /// Each kind of call; at least one.
    pub(crate) parts: Vec<CallStats>,
    /// Further counts, with their names.
    pub(crate) notes: Vec<(&'static str, u64)>,
    /// Whether the user ended the run before its limit.
    pub(crate) interrupted: bool,
    /// Whether the server answered wrongly: watch events lost, repeated or out of order. A failed write of the
    /// Kubernetes load counts too.
    pub(crate) is_incorrect: bool,
}

impl Measurement {
    /// Successes per second.
    pub(crate) fn throughput(&self) -> f64 {
        self.per_second(self.primary.latency.count())
    }

    pub(crate) fn per_second(&self, count: u64) -> f64 {
        count as f64 / self.elapsed.as_secs_f64().max(1e-9)
    }

    /// Returns a percentile of the primary result's latency, given in thousandths.
    pub(crate) fn percentile_ms(&self, thousandths: u64) -> f64 {
        milliseconds(self.primary.latency.percentile_ns(thousandths))
    }

    /// Returns the longest latency of the primary result.
    pub(crate) fn max_ms(&self) -> f64 {
        milliseconds(self.primary.latency.max_ns())
    }

    /// How many calls failed, of all kinds.
    pub(crate) fn failed(&self) -> u64 {
        self.parts.iter().map(|part| part.failures.count()).sum()
    }

    /// Adds the calls and the time of a later run of the same work.
    pub(crate) fn append(&mut self, later: &Self) {
        self.primary.merge(&later.primary);
        self.parts.iter_mut().zip(&later.parts).for_each(|(part, later)| part.merge(later));
        self.elapsed += later.elapsed;
        self.interrupted |= later.interrupted;
    }

    /// Whether the run measured something and the server did not answer wrongly.
    pub(crate) fn is_valid(&self) -> bool {
        self.primary.latency.count() > 0 && !self.is_incorrect
    }
}

/// Writes the whole key space if the load asks for it.
///
/// # Errors
/// No connection, a write that failed, or an interruption: nothing can be measured on keys that are not there.
pub(crate) async fn prepare(
    workload: Workload,
    load: &Load,
    endpoints: &[String],
    progress: &Progress,
) -> anyhow::Result<()> {
    match load.preparation {
        Preparation::None => return Ok(()),
        Preparation::Fill => (),
    }
    let load = Load {
        limit: Limit::Calls(load.payload_spec.key_space),
        pace: Pace::Unpaced,
        connections: load.connections.min(load.clients),
        ..load.clone()
    };
    let fill = if matches!(workload, Workload::V2(_)) { Workload::V2(V2Call::Fill) } else { Workload::Fill };
    let filled = measure(fill, &load, endpoints, &progress.titled("fill")).await?;
    if filled.interrupted {
        bail!("interrupted while the key space was written");
    }
    if let Some((text, count)) = filled.primary.failures.by_text().next() {
        bail!("{count} puts failed while the key space was written: {text}");
    }
    Ok(())
}

/// Runs the work and measures it.
///
/// # Errors
/// Connections or watches that could not be opened. Calls that fail are part of the measurement.
pub(crate) async fn measure(
    workload: Workload,
    load: &Load,
    endpoints: &[String],
    progress: &Progress,
) -> anyhow::Result<Measurement> {
    let channels = match workload {
        Workload::V2(_) => Vec::new(),
        _ => connect(endpoints, &load.access, load.connections, load.timeout).await?,
    };
    let context = Arc::new(RunContext::new(workload, load, run_tag()));
    let mut readers = JoinSet::new();
    let (fan_out, client_channels) = match workload {
        Workload::Watch { watchers } => {
            let (key, range_end) = context.payload.prefix_range();
            let create = WatchCreateRequest { key, range_end, ..Default::default() };
            let stamps = Stamps { tag: context.tag, epoch: context.epoch };
            let opened = FanOut::open(&create, stamps, &channels, watchers, load.timeout).await;
            let (fan_out, streams) = opened.context("opening the watches")?;
            for stream in streams {
                readers.spawn(stream.run());
            }
            (Some(fan_out), connect(endpoints, &load.access, load.connections.min(load.clients), load.timeout).await?)
        }
        _ => (None, channels),
    };
    let (recorders, clients, v2_clients) = match workload {
        Workload::V2(call) => {
            let (recorders, clients) = connect_v2_clients(call, &context, load, endpoints).await?;
            (recorders, Vec::new(), clients)
        }
        _ => {
            let (recorders, clients) = create_clients(&context, load.clients, &client_channels).await?;
            (recorders, clients, Vec::new())
        }
    };

    let schedule = Arc::new(Schedule::start(load.limit, load.pace));
    let mut tasks = JoinSet::new();
    for client in clients {
        tasks.spawn(client.run(schedule.clone()));
    }
    for client in v2_clients {
        tasks.spawn(client.run(schedule.clone()));
    }
    let counts = Counts { recorders, fan_out };
    let (end, interrupted) =
        match with_progress(wait_for_end(tasks, &counts, load.timeout), progress, || counts.so_far()).await {
            Some(end) => (end?, false),
            None => (Instant::now(), true),
        };

    let mut parts: Vec<CallStats> = call_kinds(workload).iter().map(|name| CallStats::new(name)).collect();
    for recorder in &counts.recorders {
        recorder.add_to(&mut parts);
    }
    let mut measurement = Measurement {
        workload,
        load: load.clone(),
        endpoints: endpoints.to_vec(),
        elapsed: end - schedule.started(),
        primary: CallStats::new("calls"),
        parts,
        notes: Vec::new(),
        interrupted,
        is_incorrect: false,
    };
    if workload == Workload::Txn {
        measurement.notes.push(("guards that did not hold", context.guard_conflicts()));
    }
    match &counts.fan_out {
        Some(fan_out) => measurement.add_watch_results(fan_out),
        None => {
            for part in &measurement.parts {
                measurement.primary.merge(part);
            }
        }
    }
    Ok(measurement)
}

/// A number that tells the values of a run from those of other runs.
pub(crate) fn run_tag() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_nanos() as u64)
}

/// Waits for `future`, and shows how many calls have succeeded and failed so far. Returns `None` if the user interrupts.
pub(crate) async fn with_progress<T>(
    future: impl Future<Output = T>,
    progress: &Progress,
    so_far: impl Fn() -> (u64, u64),
) -> Option<T> {
    let mut future = pin!(future);
    let mut interruption = pin!(interrupted());
    let mut ticks = tokio::time::interval(PERIOD);
    let mut line = ProgressLine::start(progress);
    loop {
        tokio::select! {
            outcome = &mut future => return Some(outcome),
            () = &mut interruption => return None,
            _ = ticks.tick() => {
                let (done, failed) = so_far();
                line.update(done, failed);
            }
        }
    }
}

/// Creates the clients, spread over the channels, and a recorder for each channel.
async fn create_clients(
    context: &Arc<RunContext>,
    count: usize,
    channels: &[Connection],
) -> anyhow::Result<(Vec<Arc<Recorder>>, Vec<Client>)> {
    let recorders: Vec<_> = channels.iter().map(|_| Arc::new(Recorder::new(call_kinds(context.workload)))).collect();
    let mut clients = Vec::with_capacity(count);
    for (number, (recorder, channel)) in recorders.iter().zip(channels).cycle().take(count).enumerate() {
        let mut client = Client::new(context.clone(), recorder.clone(), number as u64, channel.clone());
        client.prepare().await.context("opening the watch of a client")?;
        clients.push(client);
    }
    Ok((recorders, clients))
}

/// Waits for the clients and for the events of their puts; returns when the last of them came.
async fn wait_for_end(mut tasks: JoinSet<()>, counts: &Counts, timeout: Duration) -> anyhow::Result<Instant> {
    while let Some(outcome) = tasks.join_next().await {
        outcome.context("a client of the generator broke")?;
    }
    let clients_end = Instant::now();
    let Some(fan_out) = &counts.fan_out else { return Ok(clients_end) };
    fan_out.wait_for(counts.calls().0, timeout).await;
    // Streams that broke early do not shorten the run that their events are divided by.
    Ok(fan_out.delivered(0).last_event.map_or(clients_end, |last_event| last_event.max(clients_end)))
}

/// The counters of a run in progress.
struct Counts {
    recorders: Vec<Arc<Recorder>>,
    fan_out: Option<FanOut>,
}

impl Counts {
    /// Calls of the clients that succeeded and that failed.
    fn calls(&self) -> (u64, u64) {
        self.recorders
            .iter()
            .map(|recorder| recorder.counts())
            .fold((0, 0), |sum, counts| (sum.0 + counts.0, sum.1 + counts.1))
    }

    /// What the progress line shows: events where there are watchers, and all failures.
    fn so_far(&self) -> (u64, u64) {
        let (done, failed) = self.calls();
        match self.fan_out.as_ref().map(FanOut::counts) {
            Some((events, broken)) => (events, failed + broken),
            None => (done, failed),
        }
    }
}

impl Measurement {
    /// Adds the watchers' events to the result, and marks it as incorrect if any were lost or out of order.
    fn add_watch_results(&mut self, fan_out: &FanOut) {
        let puts = self.parts[1].latency.count();
        let delivered = fan_out.delivered(puts);
        self.parts[0].merge(&delivered.events);
        self.primary = CallStats { name: "events", ..self.parts[0].clone() };
        if !self.interrupted {
            self.notes.push(("events lost", delivered.lost));
            self.is_incorrect = delivered.lost > 0;
        }
        self.notes.push(("events repeated or out of order", delivered.misordered));
        self.is_incorrect |= delivered.misordered > 0;
    }
}
