//! Maintenance.Snapshot: streams the store at one revision as etcd's backend file, followed by its SHA-256.
//!
//! Helper threads produce the file chunk by chunk as the caller reads it. Snapshots share a bound of memory
//! ([`SNAPSHOTS_KIB_MAX`]). A caller may pause for minutes, as backups to slow storage do. Meanwhile, files that the store
//! has replaced stay on the disk, so a paused snapshot is cancelled when disk space runs low.
//!
//! A snapshot needs no quorum, because it may rescue the last copy. If no quorum confirms that it has every acknowledged write, its
//! version ends with [`version::MAY_BE_STALE`], which `etcdctl` prints.

use bytes::Bytes;
use quorate_api_core::{Authorized, RepairWait, Reply, SNAPSHOTS_KIB_MAX};
use quorate_etcd_files::content::snapshot_version;
use quorate_etcd_files::export::Export;
use quorate_net::grpc::body::Chunk;
use quorate_net::grpc::failure::TOO_MANY_REQUESTS;
use quorate_net::grpc::request::put_frame_head;
use quorate_net::grpc::status::{Code, Status};
use quorate_net::version;
use quorate_proto::Message;
use quorate_proto::etcdserverpb::{SnapshotRequest, SnapshotResponse};
use quorate_store::error::DiskError;
use quorate_store::storage::export::PointInTime;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{OwnedSemaphorePermit, mpsc};

/// The memory that one snapshot needs for its queued chunks, in KiB.
const MEMORY_KIB: u32 = 1 << 10;
/// The number of leases that need 1 KiB in the snapshot's list of leases.
const LEASES_PER_KIB: u64 = 64;
/// A snapshot is aborted if its client reads nothing for this long.
const STALL_MAX: Duration = Duration::from_secs(20 * 60);
/// The timeout that applies instead while the disk has less free space than the size of the store.
const STALL_MAX_LOW_DISK: Duration = Duration::from_secs(30);
/// Maximum bytes of data in one message. etcd uses the same value.
const BLOB_BYTES: usize = 32 << 10;
/// Bytes of the snapshot that are produced in one step.
const CHUNK_BYTES: usize = 8 * BLOB_BYTES;
/// Maximum number of chunks that wait for the client.
const QUEUED_CHUNKS_MAX: usize = 2;

const BEHIND_LEADER: &str = "quorate: this member's snapshot would be stale, because its data directory was removed, moved, \
                             replaced or made inaccessible while it ran; save the snapshot from the leader";

/// A chunk, and whether it is the last one.
type QueuedChunk = (Result<Chunk, Status>, bool);

fn read_error(error: &DiskError) -> Status {
    tracing::error!(error = error.to_string(), "cannot read the store for a snapshot");
    Status::new(Code::DataLoss, "etcdserver: corrupt cluster")
}

fn task_error(error: &tokio::task::JoinError) -> Status {
    Status::new(Code::Internal, format!("quorate: making the snapshot failed: {error}"))
}

pub(super) async fn snapshot(call: &Authorized, _: SnapshotRequest) -> Result<Reply, Status> {
    let leases = call.reader().stats().leases;
    let memory_kib = MEMORY_KIB.saturating_add(u32::try_from(leases / LEASES_PER_KIB).unwrap_or(u32::MAX));
    // Cap the amount, so that even a very large snapshot can be sent if it is the only one.
    let memory_kib = memory_kib.min(SNAPSHOTS_KIB_MAX as u32);
    let Ok(permit) = call.api().snapshots.clone().try_acquire_many_owned(memory_kib) else {
        return Err(TOO_MANY_REQUESTS);
    };

    // A displaced member may stay behind for good. A nightly job must then fail, as long as a leader has newer data.
    let member = call.member();
    let is_confirmed = member.confirm_up_to_date().await;
    if !is_confirmed && member.is_displaced() && member.status().leader != 0 && !member.is_leader() {
        // With `Unavailable`, etcd's client would retry at this member for minutes.
        return Err(Status::new(Code::FailedPrecondition, BEHIND_LEADER));
    }
    if !is_confirmed {
        tracing::warn!("a client saves a snapshot that may be stale, because no quorum confirms it");
    }

    let point_in_time = call.member().point_in_time().await?;
    let revision = point_in_time.checkpoint().revision;
    let version = snapshot_version(point_in_time.checkpoint());
    let version = [version, if is_confirmed { "" } else { version::MAY_BE_STALE }].concat().into();
    let export = begin_export(call, point_in_time).await?;
    tracing::info!("total-bytes" = export.total_bytes(), revision, "sending database snapshot to client");

    let (chunks, receiver) = mpsc::channel::<QueuedChunk>(QUEUED_CHUNKS_MAX);
    let chunks = ChunkSender { sender: chunks, call: call.clone() };
    tokio::spawn(produce(export, version, chunks, permit));
    Ok(Reply::Stream(Box::pin(futures::stream::unfold(Some(receiver), |receiver| async {
        let mut receiver = receiver?;
        match receiver.recv().await {
            Some((chunk, is_last)) => Some((chunk, (!is_last).then_some(receiver))),
            None => {
                let text = "quorate: the snapshot was given up: nothing of it was taken for too long";
                Some((Err(Status::new(Code::Aborted, text)), None))
            }
        }
    }))))
}

async fn begin_export(call: &Authorized, point_in_time: PointInTime) -> Result<Export, Status> {
    let (point_in_time, mut repair) = (Arc::new(point_in_time), RepairWait::default());
    loop {
        let point_in_time = point_in_time.clone();
        match tokio::task::spawn_blocking(move || Export::new(&point_in_time)).await {
            Ok(Err(_)) if repair.should_retry(awaits_repair(call)) => repair.wait().await,
            made => return made.map_err(|error| task_error(&error))?.map_err(|error| read_error(&error)),
        }
    }
}

/// Returns whether another member may repair the record at which an export has failed.
fn awaits_repair(call: &Authorized) -> bool {
    // An export only marks the file as suspect. The first call makes that the state of the store.
    let repair = call.reader().repair();
    repair.damage_reason().is_some() && repair.awaits_repair()
}

/// Produces chunks until the snapshot is complete or the client stalls.
async fn produce(mut export: Export, version: Arc<str>, chunks: ChunkSender, permit: OwnedSemaphorePermit) {
    let started = Instant::now();
    let total_bytes = export.total_bytes();
    let mut repair = RepairWait::default();
    loop {
        let task_version = version.clone();
        let made = tokio::task::spawn_blocking(move || {
            let chunk = export.next(CHUNK_BYTES);
            let chunk = chunk.map(|chunk| chunk.map(|chunk| encode(&chunk, export.remaining_bytes(), &task_version)));
            (export, chunk)
        });
        let (chunk, is_last) = match made.await {
            Err(error) => (Err(task_error(&error)), true),
            Ok((unfinished, Err(_))) if repair.should_retry(awaits_repair(&chunks.call)) => {
                export = unfinished;
                repair.wait().await;
                continue;
            }
            Ok((_, Err(error))) => (Err(read_error(&error)), true),
            Ok((unfinished, Ok(Some(chunk)))) => {
                (export, repair) = (unfinished, RepairWait::default());
                if !chunks.send_in_time((Ok(chunk), false)).await {
                    return;
                }
                continue;
            }
            Ok((complete, Ok(None))) => (Ok(encode(&complete.sum(), 0, &version)), true),
        };
        let is_complete = chunk.is_ok();
        if chunks.send_in_time((chunk, is_last)).await && is_complete {
            let took = format!("{:?}", started.elapsed());
            tracing::info!("total-bytes" = total_bytes, took, "successfully sent database snapshot to client");
        }
        drop(permit);
        return;
    }
}

/// The sending side of the queue of chunks.
struct ChunkSender {
    sender: mpsc::Sender<QueuedChunk>,
    call: Authorized,
}

impl ChunkSender {
    /// Queues a chunk. Returns false if the client has stalled or disconnected.
    async fn send_in_time(&self, chunk: QueuedChunk) -> bool {
        send_in_time(&self.sender, chunk, [STALL_MAX_LOW_DISK, STALL_MAX], || self.is_disk_low()).await
    }

    fn is_disk_low(&self) -> bool {
        let free_bytes = u64::try_from(self.call.api().metrics.counts.disk_free_bytes.get()).unwrap_or(0);
        // Zero means that the free space is unknown.
        (1..self.call.reader().stats().disk_bytes).contains(&free_bytes)
    }
}

/// Waits for capacity in the queue, and queues a chunk. The shorter timeout applies while `is_disk_low`, and the longer one
/// otherwise.
async fn send_in_time(
    chunks: &mpsc::Sender<QueuedChunk>,
    chunk: QueuedChunk,
    [shorter, longer]: [Duration; 2],
    is_disk_low: impl Fn() -> bool,
) -> bool {
    let started = Instant::now();
    let slot = loop {
        match tokio::time::timeout(shorter, chunks.reserve()).await {
            Ok(slot) => break slot,
            Err(_) if is_disk_low() || started.elapsed() >= longer => {
                tracing::warn!("cancelled a snapshot, because its client has stopped reading");
                return false;
            }
            Err(_) => {}
        }
    };
    slot.map(|slot| slot.send(chunk)).is_ok()
}

/// Encodes a chunk as messages. `remaining_bytes` is the number of bytes that follow the chunk.
fn encode(chunk: &[u8], remaining_bytes: u64, version: &str) -> Chunk {
    let mut out = Vec::with_capacity(chunk.len() + chunk.len() / BLOB_BYTES * 64 + 64);
    let (mut messages, mut left) = (0, chunk.len());
    for blob in chunk.chunks(BLOB_BYTES) {
        left -= blob.len();
        let response = SnapshotResponse {
            header: None,
            remaining_bytes: remaining_bytes + left as u64,
            blob: Bytes::copy_from_slice(blob),
            version: version.to_owned(),
        };
        put_frame_head(&mut out, response.encoded_len());
        response.encode(&mut out).expect("a vector has room");
        messages += 1;
    }
    Chunk { bytes: out.into(), messages }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chunk_becomes_messages_that_count_down() {
        let chunk = vec![7; BLOB_BYTES + 5];
        let chunk = encode(&chunk, 100, "3.7.0");
        assert_eq!(chunk.messages, 2);
        let mut rest = &chunk.bytes[..];
        let mut seen = Vec::new();
        while !rest.is_empty() {
            let length = u32::from_be_bytes(rest[1..5].try_into().unwrap()) as usize;
            let response = SnapshotResponse::decode(&rest[5..5 + length]).unwrap();
            assert_eq!((rest[0], &response.version[..]), (0, "3.7.0"));
            seen.push((response.blob.len(), response.remaining_bytes));
            rest = &rest[5 + length..];
        }
        assert_eq!(seen, [(BLOB_BYTES, 105), (5, 100)]);
    }

    #[tokio::test]
    async fn a_caller_that_takes_nothing_is_given_up() {
        let (chunks, mut receiver) = mpsc::channel::<QueuedChunk>(1);
        let chunk = || (Ok(encode(b"a", 0, "3.7.0")), false);
        let (short, long) = (Duration::from_millis(1), Duration::from_secs(3600));
        assert!(send_in_time(&chunks, chunk(), [short, long], || false).await);
        assert!(!send_in_time(&chunks, chunk(), [short, short], || false).await, "the first one still waits");
        assert!(!send_in_time(&chunks, chunk(), [short, long], || true).await, "the disk is tight");
        drop(chunks);
        assert!(receiver.recv().await.is_some());
        assert!(receiver.recv().await.is_none());
    }
}
