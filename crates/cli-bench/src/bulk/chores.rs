//! Runs and measures the operations of `bench bulk`: snapshot, catch-up, compaction and restart.
//!
//! Invariant: a figure has the same name and meaning for every server program.

use super::arguments::{Chore, Plan};
use super::stage::{Stage, beside, connection, seconds, status};
use crate::answers::within;
use crate::arguments::Work;
use crate::compare::cluster::Recipe;
use crate::connect::Connection;
use crate::figures::{mebibytes, median};
use crate::payload::Payload;
use crate::progress::Progress;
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

/// What the servers may finish before they are measured.
const REST: Duration = Duration::from_secs(3);
/// Backups taken one after the other.
const BACKUPS: usize = 3;
/// Keys that one call deletes.
const DELETED_TOGETHER: u64 = 1_000;
/// How long the data directory is watched after a compaction.
const WATCHED: Duration = Duration::from_secs(60);
/// Between two looks at something that is waited for.
const LOOK_PERIOD: Duration = Duration::from_millis(20);
/// Between two looks at a directory's size.
const FOLDER_PERIOD: Duration = Duration::from_millis(250);
/// The longest wait for a member that catches up.
const CATCH_UP_MAX: Duration = Duration::from_secs(900);

/// One figure.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Figure {
    pub(super) name: &'static str,
    pub(super) unit: &'static str,
    pub(super) value: f64,
}

fn figure(name: &'static str, unit: &'static str, value: f64) -> Figure {
    Figure { name, unit, value }
}

/// Does the plan's chore on a fresh cluster of a program.
pub(super) async fn run(plan: &Plan, binary: &Path, progress: &Progress) -> anyhow::Result<Vec<Figure>> {
    let members = if plan.chore == Chore::CatchUp { 3 } else { 1 };
    let recipe = Recipe { binary: binary.to_owned(), members, start: plan.start.clone() };
    let mut stage = Stage::set(plan, recipe, progress.clone()).await?;
    sleep(REST).await;
    let figures = match plan.chore {
        Chore::Snapshot => snapshot(&stage).await,
        Chore::CatchUp => catch_up(&mut stage).await,
        Chore::Compaction => compaction(&stage).await,
        Chore::Restart => restart(&mut stage).await,
    }?;
    stage.cluster.stop().await?;
    Ok(figures)
}

async fn snapshot(stage: &Stage<'_>) -> anyhow::Result<Vec<Figure>> {
    let connection = stage.connection(0).await?;
    let resident_bytes = stage.cluster.resident_bytes()?;
    stage.cluster.forget_peak_memory()?;
    let cpu_seconds = stage.cluster.cpu_seconds()?;
    let (mut took, mut bytes) = (Vec::new(), 0);
    for _ in 0..BACKUPS {
        let started = Instant::now();
        bytes = backup(&connection).await?;
        took.push(seconds(started));
    }
    let peak_bytes = stage.cluster.peak_memory_bytes()?;
    let size = mebibytes(bytes);
    let took = median(&took).context("backups were taken")?;
    Ok(vec![
        figure("backup", "s", took),
        figure("size of the backup", "MiB", size),
        figure("speed", "MiB/s", size / took),
        figure("server CPU for each", "s", (stage.cluster.cpu_seconds()? - cpu_seconds) / BACKUPS as f64),
        figure("memory meanwhile, more than before", "MiB", mebibytes(peak_bytes.saturating_sub(resident_bytes))),
    ])
}

/// Takes a backup and throws it away; its bytes.
async fn backup(connection: &Connection) -> anyhow::Result<u64> {
    let request = message_body(framed(&SnapshotRequest {}));
    let mut pieces = connection.open(Method::Snapshot, request).await.context("taking a backup")?;
    let mut bytes = 0;
    while let Some(piece) = pieces.next::<SnapshotResponse>().await.map_err(Status::from).context("taking a backup")? {
        bytes += piece.blob.len() as u64;
    }
    Ok(bytes)
}

async fn catch_up(stage: &mut Stage<'_>) -> anyhow::Result<Vec<Figure>> {
    let plan = stage.plan;
    let late = stage.endpoints.len() - 1;
    let others = stage.endpoints[..late].to_vec();
    let before = stage.puts(&others, plan.before).await?;
    stage.cluster.kill(late).await?;
    let missed = plan.missed_bytes.div_ceil(plan.load.shape.value_size as u64);
    let mut load = plan.load.clone();
    (load.limit, load.pace) = (Limit::Calls(missed), Pace::Unpaced);
    let written = measure(Work::Put, &load, &others, &stage.progress.titled("missed")).await?;
    if written.failed() > 0 || written.interrupted {
        bail!("{} of the puts that are to be missed failed", written.failed());
    }
    stage.progress.show_title();
    sleep(REST).await;
    let (leader, own) = (connection(&others[0], plan).await?, stage.endpoints[late].clone());
    let started = Instant::now();
    let work = async {
        stage.cluster.start_again(late).await?;
        let own = connection(&own, plan).await?;
        // It has everything once it has applied what another one had applied a moment before.
        while started.elapsed() < CATCH_UP_MAX {
            let wanted = status(&leader).await?.raft_applied_index;
            if status(&own).await?.raft_applied_index >= wanted {
                return Ok(seconds(started));
            }
            sleep(LOOK_PERIOD).await;
        }
        bail!("the member had not caught up after {CATCH_UP_MAX:?}")
    };
    let (took, meanwhile) = beside(plan, &others, work).await?;
    // The members rest, but for the puts that go on.
    sleep(REST).await;
    let (folder, bytes) = (plan.start.folder(), plan.missed_bytes);
    let file = async { tokio::task::spawn_blocking(move || write_file(&folder, bytes)).await? };
    let (file_took, _) = beside(plan, &others, file).await?;
    Ok(vec![
        figure("until it had caught up", "s", took),
        figure("missed values", "MB/s", plan.missed_bytes as f64 / 1e6 / took),
        figure("one file of as much, beside the same puts", "MB/s", plan.missed_bytes as f64 / 1e6 / file_took),
        figure("puts of the others before", "per second", before.throughput()),
        figure("puts of the others meanwhile", "per second", meanwhile.throughput()),
        figure("p99 before", "ms", before.percentile_ms(990)),
        figure("p99 meanwhile", "ms", meanwhile.percentile_ms(990)),
        figure("failed", "calls", meanwhile.failed() as f64),
    ])
}

/// Writes one file and syncs it: what the disk can do at best. Answers the seconds that it took.
fn write_file(folder: &Path, bytes: u64) -> anyhow::Result<f64> {
    let path = folder.join(format!("quorate-bench-{}.file", std::process::id()));
    let mut file = File::create_new(&path).with_context(|| format!("creating {}", path.display()))?;
    // Gone whatever happens; the disk holds it until it is closed.
    std::fs::remove_file(&path).with_context(|| format!("removing {}", path.display()))?;
    let piece: Vec<u8> = (0..1u32 << 20).map(|number| number.wrapping_mul(0x9e37_79b1).to_be_bytes()[0]).collect();
    let started = Instant::now();
    let mut left = bytes;
    while left > 0 {
        let count = left.min(piece.len() as u64);
        file.write_all(&piece[..count as usize]).context("writing a file")?;
        left -= count;
    }
    file.sync_data().context("syncing a file")?;
    Ok(seconds(started))
}

async fn compaction(stage: &Stage<'_>) -> anyhow::Result<Vec<Figure>> {
    let before = stage.puts(&stage.endpoints, stage.plan.before).await?;
    let (disk_before, resident_before) = (stage.cluster.disk_bytes()?, stage.cluster.resident_bytes()?);
    let connection = stage.connection(0).await?;
    let payload = Payload::new(stage.plan.load.shape.clone());
    let timeout = stage.plan.load.timeout;
    let mut revision = 0;
    let deleted = stage.plan.keys / 10 * 9;
    let deleting = Instant::now();
    for first in (0..deleted).step_by(DELETED_TOGETHER as usize) {
        let range_end = payload.key(deleted.min(first + DELETED_TOGETHER));
        let request = DeleteRangeRequest { key: payload.key(first), range_end, prev_kv: false };
        let answer = within(timeout, connection.call(request)).await.context("deleting")?;
        revision = answer.header.map_or(0, |header| header.revision);
    }
    let deleting = seconds(deleting);
    let started = Instant::now();
    let work = async {
        let request = CompactionRequest { revision, physical: false };
        within(timeout, connection.call(request)).await.context("compacting")?;
        let mut sizes = Vec::new();
        while started.elapsed() < WATCHED {
            sizes.push((seconds(started), stage.cluster.disk_bytes()?));
            sleep(FOLDER_PERIOD).await;
        }
        Ok(sizes)
    };
    let (sizes, meanwhile) = beside(stage.plan, &stage.endpoints, work).await?;
    let disk_after = sizes.last().map_or(disk_before, |(_, bytes)| *bytes);
    // Nine tenths of what it came to give back.
    let mostly = disk_after + disk_before.saturating_sub(disk_after) / 10;
    let shrunk = sizes.iter().find(|(_, bytes)| *bytes <= mostly).map_or(WATCHED.as_secs_f64(), |(second, _)| *second);
    Ok(vec![
        figure("deleting", "s", deleting),
        figure("data folder before", "MiB", mebibytes(disk_before)),
        figure("data folder a minute after", "MiB", mebibytes(disk_after)),
        figure("until it had mostly shrunk", "s", shrunk),
        figure("memory before", "MiB", mebibytes(resident_before)),
        figure("memory a minute after", "MiB", mebibytes(stage.cluster.resident_bytes()?)),
        figure("puts before, p99", "ms", before.percentile_ms(990)),
        figure("puts meanwhile, p99", "ms", meanwhile.percentile_ms(990)),
        figure("puts before, max", "ms", before.max_ms()),
        figure("puts meanwhile, max", "ms", meanwhile.max_ms()),
    ])
}

async fn restart(stage: &mut Stage<'_>) -> anyhow::Result<Vec<Figure>> {
    let key = Payload::new(stage.plan.load.shape.clone()).key(stage.plan.keys - 1);
    stage.cluster.kill(0).await?;
    let started = Instant::now();
    stage.cluster.start_again(0).await?;
    let connection = stage.connection(0).await?;
    let request = RangeRequest { key, ..RangeRequest::default() };
    let answer = within(stage.plan.load.timeout, connection.call(request)).await.context("reading the last key")?;
    let took = seconds(started);
    if answer.kvs.len() != 1 {
        bail!("the last key that was written is gone");
    }
    Ok(vec![
        figure("until it answered a linearizable read", "s", took),
        figure("peak memory", "MiB", mebibytes(stage.cluster.peak_memory_bytes()?)),
        figure("data folder", "MiB", mebibytes(stage.cluster.disk_bytes()?)),
    ])
}
