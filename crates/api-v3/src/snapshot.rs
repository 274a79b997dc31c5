//! Maintenance.Snapshot: streams the store at one revision as etcd's backend file, followed by its SHA-256.
//!
//! Helper threads produce the file piece by piece as the caller reads it. Snapshots share a bound of memory
//! ([`SNAPSHOTS_KIB_MAX`]). A caller may pause for minutes, as backups to slow storage do. Meanwhile, files that the store
//! has replaced stay on the disk, so a paused snapshot is cancelled when disk space runs low.

use bytes::Bytes;
use quorate_api_core::{Authorized, Reply, SNAPSHOTS_KIB_MAX};
use quorate_etcd_files::export::Export;
use quorate_net::grpc::body::Chunk;
use quorate_net::grpc::failure::TOO_MANY_REQUESTS;
use quorate_net::grpc::request::put_frame_head;
use quorate_net::grpc::status::{Code, Status};
use quorate_net::version;
use quorate_proto::Message;
use quorate_proto::etcdserverpb::{SnapshotRequest, SnapshotResponse};
use quorate_store::error::DiskError;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{OwnedSemaphorePermit, mpsc};

/// What one snapshot takes, KiB: pieces that are made and wait.
const MEMORY_KIB: u32 = 1 << 10;
/// Leases whose list takes a KiB.
const LEASES_PER_KIB: u64 = 64;
/// How long a caller may take none of the pieces that wait for it.
const STALL_MAX: Duration = Duration::from_secs(20 * 60);
/// The same while the disk has less room than the store takes there.
const STALL_MAX_TIGHT: Duration = Duration::from_secs(30);
/// Of one message at the most, bytes (etcd's number).
const BLOB_BYTES: usize = 32 << 10;
/// Made at once, bytes.
const PIECE_BYTES: usize = 8 * BLOB_BYTES;
/// Pieces that wait for the caller at the most.
const PIECES_AHEAD_MAX: usize = 2;

/// A piece, and whether the stream is complete with it.
type Piece = (Result<Chunk, Status>, bool);

fn broken(error: &DiskError) -> Status {
    tracing::error!(error = error.to_string(), "cannot read the store for a snapshot");
    Status::new(Code::DataLoss, "etcdserver: corrupt cluster")
}

fn ended_early(error: &tokio::task::JoinError) -> Status {
    Status::new(Code::Internal, format!("quorate: making the snapshot failed: {error}"))
}

pub(super) async fn snapshot(call: &Authorized, _: SnapshotRequest) -> Result<Reply, Status> {
    let leases = call.reader().stats().leases;
    let memory_kib = MEMORY_KIB.saturating_add(u32::try_from(leases / LEASES_PER_KIB).unwrap_or(u32::MAX));
    // A single one is always made.
    let memory_kib = memory_kib.min(SNAPSHOTS_KIB_MAX as u32);
    let Ok(permit) = call.gate().snapshots.clone().try_acquire_many_owned(memory_kib) else {
        return Err(TOO_MANY_REQUESTS);
    };
    let point_in_time = call.member().point_in_time().await?;
    let revision = point_in_time.checkpoint().revision;
    let version = version::storage(&point_in_time.checkpoint().cluster_version).into();
    let export = tokio::task::spawn_blocking(move || Export::new(&point_in_time)).await;
    let export = export.map_err(|error| ended_early(&error))?.map_err(|error| broken(&error))?;
    tracing::info!("total-bytes" = export.total_bytes(), revision, "sending database snapshot to client");
    let (pieces, taken) = mpsc::channel::<Piece>(PIECES_AHEAD_MAX);
    let pieces = Pieces { sender: pieces, call: call.clone() };
    tokio::spawn(produce(export, version, pieces, permit));
    Ok(Reply::Stream(Box::pin(futures::stream::unfold(Some(taken), |taken| async {
        let mut taken = taken?;
        match taken.recv().await {
            Some((piece, is_last)) => Some((piece, (!is_last).then_some(taken))),
            None => {
                let text = "quorate: the snapshot was given up: nothing of it was taken for too long";
                Some((Err(Status::new(Code::Aborted, text)), None))
            }
        }
    }))))
}

/// Makes pieces for as long as they are taken in time.
async fn produce(mut export: Export, version: Arc<str>, pieces: Pieces, permit: OwnedSemaphorePermit) {
    let started = Instant::now();
    let total_bytes = export.total_bytes();
    loop {
        let its_version = version.clone();
        let made = tokio::task::spawn_blocking(move || {
            let piece = export.next(PIECE_BYTES);
            let piece = piece.map(|piece| piece.map(|piece| encode(&piece, export.remaining_bytes(), &its_version)));
            (export, piece)
        });
        let (piece, is_last) = match made.await {
            Err(error) => (Err(ended_early(&error)), true),
            Ok((_, Err(error))) => (Err(broken(&error)), true),
            Ok((going_on, Ok(Some(chunk)))) => {
                export = going_on;
                if !pieces.hand_over((Ok(chunk), false)).await {
                    return;
                }
                continue;
            }
            Ok((complete, Ok(None))) => (Ok(encode(&complete.sum(), 0, &version)), true),
        };
        let is_complete = piece.is_ok();
        if pieces.hand_over((piece, is_last)).await && is_complete {
            let took = format!("{:?}", started.elapsed());
            tracing::info!("total-bytes" = total_bytes, took, "successfully sent database snapshot to client");
        }
        drop(permit);
        return;
    }
}

/// What waits for the caller.
struct Pieces {
    sender: mpsc::Sender<Piece>,
    call: Authorized,
}

impl Pieces {
    /// Whether the caller took a piece, or left room for it, in time.
    async fn hand_over(&self, piece: Piece) -> bool {
        hand_over(&self.sender, piece, [STALL_MAX_TIGHT, STALL_MAX], || self.is_disk_tight()).await
    }

    fn is_disk_tight(&self) -> bool {
        let free_bytes = u64::try_from(self.call.gate().metrics.counts.disk_free_bytes.get()).unwrap_or(0);
        // Zero: nobody knows.
        (1..self.call.reader().stats().disk_bytes).contains(&free_bytes)
    }
}

/// Waits until there is room for a piece: for the shorter time while `is_tight`, else for the longer one.
async fn hand_over(
    pieces: &mpsc::Sender<Piece>,
    piece: Piece,
    [shorter, longer]: [Duration; 2],
    is_tight: impl Fn() -> bool,
) -> bool {
    let started = Instant::now();
    let room = loop {
        match tokio::time::timeout(shorter, pieces.reserve()).await {
            Ok(room) => break room,
            Err(_) if is_tight() || started.elapsed() >= longer => {
                tracing::warn!("a client takes nothing of its snapshot: given up");
                return false;
            }
            Err(_) => {}
        }
    };
    room.map(|room| room.send(piece)).is_ok()
}

/// The messages of a piece, behind which `remaining_bytes` follow.
fn encode(piece: &[u8], remaining_bytes: u64, version: &str) -> Chunk {
    let mut out = Vec::with_capacity(piece.len() + piece.len() / BLOB_BYTES * 64 + 64);
    let (mut messages, mut left) = (0, piece.len());
    for blob in piece.chunks(BLOB_BYTES) {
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
    fn a_piece_becomes_messages_that_count_down() {
        let piece = vec![7; BLOB_BYTES + 5];
        let chunk = encode(&piece, 100, "3.7.0");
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
        let (pieces, mut taken) = mpsc::channel::<Piece>(1);
        let piece = || (Ok(encode(b"a", 0, "3.7.0")), false);
        let (short, long) = (Duration::from_millis(1), Duration::from_secs(3600));
        assert!(hand_over(&pieces, piece(), [short, long], || false).await);
        assert!(!hand_over(&pieces, piece(), [short, short], || false).await, "the first one still waits");
        assert!(!hand_over(&pieces, piece(), [short, long], || true).await, "the disk is tight");
        drop(pieces);
        assert!(taken.recv().await.is_some());
        assert!(taken.recv().await.is_none());
    }
}
