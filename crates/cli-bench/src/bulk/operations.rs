//! Runs and measures the operations of `bench bulk`: snapshot, catch-up, compaction and restart.
//!
//! Invariant: a metric has the same name and meaning for every server program.

use super::arguments::{Operation, Plan};
use super::fixture::{Fixture, connection, seconds_since, status, with_background_puts};
use crate::arguments::Workload;
use crate::compare::cluster::ClusterSpec;
use crate::connect::Connection;
use crate::numbers::{mebibytes, median};
use crate::payload::Payload;
use crate::progress::Progress;
use crate::responses::with_timeout;
use crate::run::measure;
use crate::schedule::{Limit, Pace};
use anyhow::{Context, bail};
use quorate_net::client::http2::message_body;
use quorate_net::grpc::request::framed;
use quorate_net::grpc::status::Status;
use quorate_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, RangeRequest, SnapshotRequest, SnapshotResponse,
};
use quorate_proto::method::Method;
use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long the servers get to finish background work before a measurement.
const SETTLE_TIME: Duration = Duration::from_secs(3);
/// How many snapshots are taken, one after the other.
const SNAPSHOT_COUNT: usize = 3;
/// Keys that one call deletes.
const DELETE_BATCH_KEYS: u64 = 1_000;
/// How long the data directory is watched after a compaction.
const COMPACTION_OBSERVATION_TIME: Duration = Duration::from_secs(60);
/// How often the progress of a member that catches up is polled.
const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How often the size of the data directory is polled.
const DISK_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The longest wait for a member that catches up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(900);

/// One measured value.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Metric {
    pub(super) name: &'static str,
    pub(super) unit: &'static str,
    pub(super) value: f64,
}

fn metric(name: &'static str, unit: &'static str, value: f64) -> Metric {
    Metric { name, unit, value }
}

/// Runs the plan's operation on a fresh cluster of `binary`.
pub(super) async fn run(plan: &Plan, binary: &Path, progress: &Progress) -> anyhow::Result<Vec<Metric>> {
    let members = if plan.operation == Operation::CatchUp { 3 } else { 1 };
    let spec = ClusterSpec { binary: binary.to_owned(), members, start: plan.start.clone() };
    let mut fixture = Fixture::start(plan, spec, progress.clone()).await?;
    sleep(SETTLE_TIME).await;
    let metrics = match plan.operation {
        Operation::Snapshot => snapshot(&fixture).await,
        Operation::CatchUp => catch_up(&mut fixture).await,
        Operation::Compaction => compaction(&fixture).await,
        Operation::Restart => restart(&mut fixture).await,
    }?;
    fixture.cluster.stop().await?;
    Ok(metrics)
}

async fn snapshot(fixture: &Fixture<'_>) -> anyhow::Result<Vec<Metric>> {
    let connection = fixture.connection(0).await?;
    let resident_bytes = fixture.cluster.resident_bytes()?;
    fixture.cluster.reset_peak_memory()?;
    let cpu_seconds = fixture.cluster.cpu_seconds()?;
    let (mut took, mut bytes) = (Vec::new(), 0);
    for _ in 0..SNAPSHOT_COUNT {
        let started = Instant::now();
        bytes = download_snapshot(&connection).await?;
        took.push(seconds_since(started));
    }
    let peak_bytes = fixture.cluster.peak_memory_bytes()?;
    let size = mebibytes(bytes);
    let took = median(&took).context("backups were taken")?;
    Ok(vec![
        metric("backup", "s", took),
        metric("size of the backup", "MiB", size),
        metric("speed", "MiB/s", size / took),
        metric("server CPU for each", "s", (fixture.cluster.cpu_seconds()? - cpu_seconds) / SNAPSHOT_COUNT as f64),
        metric("memory meanwhile, more than before", "MiB", mebibytes(peak_bytes.saturating_sub(resident_bytes))),
    ])
}

/// Downloads a snapshot, discards it, and returns its size in bytes.
async fn download_snapshot(connection: &Connection) -> anyhow::Result<u64> {
    let request = message_body(framed(&SnapshotRequest {}));
    let mut chunks = connection.open(Method::Snapshot, request).await.context("taking a backup")?;
    let mut bytes = 0;
    while let Some(chunk) = chunks.next::<SnapshotResponse>().await.map_err(Status::from).context("taking a backup")? {
        bytes += chunk.blob.len() as u64;
    }
    Ok(bytes)
}

async fn catch_up(fixture: &mut Fixture<'_>) -> anyhow::Result<Vec<Metric>> {
    let plan = fixture.plan;
    let lagging = fixture.endpoints.len() - 1;
    let others = fixture.endpoints[..lagging].to_vec();
    let before = fixture.puts(&others, plan.before).await?;
    fixture.cluster.kill(lagging).await?;
    let missed = plan.missed_bytes.div_ceil(plan.load.payload_spec.value_size as u64);
    let mut load = plan.load.clone();
    (load.limit, load.pace) = (Limit::Calls(missed), Pace::Unpaced);
    let written = measure(Workload::Put, &load, &others, &fixture.progress.titled("missed")).await?;
    if written.failed() > 0 || written.interrupted {
        bail!("{} of the puts that are to be missed failed", written.failed());
    }
    fixture.progress.show_title();
    sleep(SETTLE_TIME).await;
    let (leader, own) = (connection(&others[0], plan).await?, fixture.endpoints[lagging].clone());
    let started = Instant::now();
    let future = async {
        fixture.cluster.restart(lagging).await?;
        let own = connection(&own, plan).await?;
        // The member has caught up once it reaches the index that another member had applied just before.
        while started.elapsed() < CATCH_UP_TIMEOUT {
            let wanted = status(&leader).await?.raft_applied_index;
            if status(&own).await?.raft_applied_index >= wanted {
                return Ok(seconds_since(started));
            }
            sleep(CATCH_UP_POLL_INTERVAL).await;
        }
        bail!("the member had not caught up after {CATCH_UP_TIMEOUT:?}")
    };
    let (took, during) = with_background_puts(plan, &others, future).await?;
    // For comparison, measure how fast the disk writes the same amount under the same background load.
    sleep(SETTLE_TIME).await;
    let (directory, bytes) = (plan.start.parent_directory(), plan.missed_bytes);
    let file = async { tokio::task::spawn_blocking(move || write_file(&directory, bytes)).await? };
    let (file_took, _) = with_background_puts(plan, &others, file).await?;
    Ok(vec![
        metric("until it had caught up", "s", took),
        metric("missed values", "MB/s", plan.missed_bytes as f64 / 1e6 / took),
        metric("one file of as much, beside the same puts", "MB/s", plan.missed_bytes as f64 / 1e6 / file_took),
        metric("puts of the others before", "per second", before.throughput()),
        metric("puts of the others meanwhile", "per second", during.throughput()),
        metric("p99 before", "ms", before.percentile_ms(990)),
        metric("p99 meanwhile", "ms", during.percentile_ms(990)),
        metric("failed", "calls", during.failed() as f64),
    ])
}

/// Writes and syncs one file, which shows the disk's best speed. Returns the time in seconds.
fn write_file(directory: &Path, bytes: u64) -> anyhow::Result<f64> {
    let path = directory.join(format!("quorate-bench-{}.file", std::process::id()));
    let mut file = File::create_new(&path).with_context(|| format!("creating {}", path.display()))?;
    // Unlinking the open file ensures that it is freed however this function ends.
    std::fs::remove_file(&path).with_context(|| format!("removing {}", path.display()))?;
    let chunk: Vec<u8> = (0..1u32 << 20).map(|number| number.wrapping_mul(0x9e37_79b1).to_be_bytes()[0]).collect();
    let started = Instant::now();
    let mut left = bytes;
    while left > 0 {
        let count = left.min(chunk.len() as u64);
        file.write_all(&chunk[..count as usize]).context("writing a file")?;
        left -= count;
    }
    file.sync_data().context("syncing a file")?;
    Ok(seconds_since(started))
}

async fn compaction(fixture: &Fixture<'_>) -> anyhow::Result<Vec<Metric>> {
    let before = fixture.puts(&fixture.endpoints, fixture.plan.before).await?;
    let (disk_before, resident_before) = (fixture.cluster.disk_bytes()?, fixture.cluster.resident_bytes()?);
    let connection = fixture.connection(0).await?;
    let payload = Payload::new(fixture.plan.load.payload_spec.clone());
    let timeout = fixture.plan.load.timeout;
    let mut revision = 0;
    let deleted = fixture.plan.keys / 10 * 9;
    let deleting = Instant::now();
    for first in (0..deleted).step_by(DELETE_BATCH_KEYS as usize) {
        let range_end = payload.key(deleted.min(first + DELETE_BATCH_KEYS));
        let request = DeleteRangeRequest { key: payload.key(first), range_end, prev_kv: false };
        let response = with_timeout(timeout, connection.call(request)).await.context("deleting")?;
        revision = response.header.map_or(0, |header| header.revision);
    }
    let deleting = seconds_since(deleting);
    let started = Instant::now();
    let future = async {
        let request = CompactionRequest { revision, physical: false };
        with_timeout(timeout, connection.call(request)).await.context("compacting")?;
        let mut sizes = Vec::new();
        while started.elapsed() < COMPACTION_OBSERVATION_TIME {
            sizes.push((seconds_since(started), fixture.cluster.disk_bytes()?));
            sleep(DISK_POLL_INTERVAL).await;
        }
        Ok(sizes)
    };
    let (sizes, during) = with_background_puts(fixture.plan, &fixture.endpoints, future).await?;
    let disk_after = sizes.last().map_or(disk_before, |(_, bytes)| *bytes);
    // The size at which 90 % of the freed space has been released.
    let mostly = disk_after + disk_before.saturating_sub(disk_after) / 10;
    let shrunk = sizes
        .iter()
        .find(|(_, bytes)| *bytes <= mostly)
        .map_or(COMPACTION_OBSERVATION_TIME.as_secs_f64(), |(second, _)| *second);
    Ok(vec![
        metric("deleting", "s", deleting),
        metric("data directory before", "MiB", mebibytes(disk_before)),
        metric("data directory a minute after", "MiB", mebibytes(disk_after)),
        metric("until it had mostly shrunk", "s", shrunk),
        metric("memory before", "MiB", mebibytes(resident_before)),
        metric("memory a minute after", "MiB", mebibytes(fixture.cluster.resident_bytes()?)),
        metric("puts before, p99", "ms", before.percentile_ms(990)),
        metric("puts meanwhile, p99", "ms", during.percentile_ms(990)),
        metric("puts before, max", "ms", before.max_ms()),
        metric("puts meanwhile, max", "ms", during.max_ms()),
    ])
}

async fn restart(fixture: &mut Fixture<'_>) -> anyhow::Result<Vec<Metric>> {
    let key = Payload::new(fixture.plan.load.payload_spec.clone()).key(fixture.plan.keys - 1);
    fixture.cluster.kill(0).await?;
    let started = Instant::now();
    fixture.cluster.restart(0).await?;
    let connection = fixture.connection(0).await?;
    let request = RangeRequest { key, ..RangeRequest::default() };
    let response =
        with_timeout(fixture.plan.load.timeout, connection.call(request)).await.context("reading the last key")?;
    let took = seconds_since(started);
    if response.kvs.len() != 1 {
        bail!("the last key that was written is gone");
    }
    Ok(vec![
        metric("until it answered a linearizable read", "s", took),
        metric("peak memory", "MiB", mebibytes(fixture.cluster.peak_memory_bytes()?)),
        metric("data directory", "MiB", mebibytes(fixture.cluster.disk_bytes()?)),
    ])
}
