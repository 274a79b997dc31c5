//! Transfers a snapshot between two members. The sender writes the Raft message, the store's stream in pieces, and an empty
//! frame. The receiver answers with one byte when everything is durable.
//!
//! If both releases support it, the sender first offers its sealed segments, and the receiver lists the data that it already
//! has, in frames that end with an empty one. The sender leaves that data out.

use super::config::PeerConfig;
use super::dial::{DialError, Route, Upgraded};
use super::frame::{FrameError, FrameReader, frame, frame_message, header};
use super::link::Link;
use super::{RUNS_DIGEST, RUNS_HEADER, SEGMENTS_HEADER, SNAPSHOT_PATH};
use crate::tasks::{ApplyTask, StoreWork};
use bytes::Bytes;
use quorate_net::client::connect::allow_pauses;
use quorate_net::thread::spawn_low_priority;
use quorate_net::tls::{Stream, TlsDialer};
use quorate_node::api::Input;
use quorate_node::wire;
use quorate_proto::quoratepb::RaftMessage;
use quorate_store::error::DiskError;
use quorate_store::storage::persist::{Arrived, Known, PIECE_BYTES_MAX, Received, SnapshotSink, SnapshotSource, offer};
use quorate_store::store::BuiltSnapshot;
use quorate_telemetry::metrics::Metrics;
use std::convert::Infallible;
use std::io;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread;
use std::time::{Duration, Instant};
use thiserror::Error;
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

/// Longest wait for the next piece from the other member.
const PIECE_TIMEOUT: Duration = Duration::from_secs(10);
/// Longest time for which the receiver may read nothing. A full socket can hold dozens of compressed segments, and the receiver
/// has to verify and sync several of them before its kernel takes more.
const PAUSE_TIMEOUT: Duration = Duration::from_secs(30);
/// Longest wait for room in the socket, or for a sign of life while the receiver makes everything durable.
const DURABLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Pieces read ahead of the disk or the network at the most.
const PIECES_AHEAD_MAX: usize = 16;
/// Segments that are whole and wait for their sync at the most, besides the one that is being synced.
const SEGMENTS_UNSETTLED_MAX: usize = 1;
/// What is left of a thread that ended without an answer.
const PANICKED: &str = "a thread panicked";
/// What the receiver says in the end.
const DELIVERED: u8 = 1;
/// The receiver's sign of life until then. A few bytes of the stream can stand for much work.
const AT_WORK: u8 = 2;
/// The time between two signs of life.
const AT_WORK_INTERVAL: Duration = Duration::from_secs(5);
/// Frames of what the receiver has are no longer than this, bytes.
const OWN_BYTES_MAX: usize = 4 << 20;

#[derive(Debug, Error)]
pub(super) enum SnapshotError {
    #[error("{0}")]
    Dial(#[from] DialError),
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("{0}")]
    Frame(#[from] FrameError),
    #[error("{0}")]
    Disk(#[from] DiskError),
    #[error("{0}")]
    Protocol(&'static str),
    #[error("the other side is too slow")]
    TooSlow(#[from] tokio::time::error::Elapsed),
}

/// What a sender leaves out, since the receiver tells that it has it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Compared {
    /// Nothing: one of the two is of an older release.
    Nothing,
    /// Runs of records.
    Runs,
    /// Those, and whole segments.
    Segments,
}

impl Compared {
    /// What both sides know; `says`: whether the other one said so with this header.
    pub(super) fn as_both_can(says: impl Fn(&str) -> bool) -> Self {
        match (says(RUNS_HEADER), says(SEGMENTS_HEADER)) {
            (false, _) => Self::Nothing,
            (true, false) => Self::Runs,
            (true, true) => Self::Segments,
        }
    }

    /// What says so.
    pub(super) fn headers(self) -> &'static [&'static str] {
        match self {
            Self::Nothing => &[],
            Self::Runs => &[RUNS_HEADER],
            Self::Segments => &[RUNS_HEADER, SEGMENTS_HEADER],
        }
    }
}

/// Sends a snapshot; answers how many bytes it had.
pub(super) async fn send(
    link: &Link,
    route: &Route,
    dialer: &TlsDialer,
    message: &RaftMessage,
    built: Arc<BuiltSnapshot>,
) -> Result<u64, SnapshotError> {
    let line = |header: &str| format!("{header}: {RUNS_DIGEST}\r\n");
    let asks: String = Compared::Segments.headers().iter().map(|header| line(header)).collect();
    let Upgraded { mut stream, head, begun } = link.dial(SNAPSHOT_PATH, &asks, route, dialer).await?;
    allow_pauses(&stream, PAUSE_TIMEOUT)?;
    let compared = Compared::as_both_can(|header| {
        let expected = line(header);
        head.lines().any(|answered| answered.eq_ignore_ascii_case(expected.trim_end()))
    });
    stream.write_all(&frame_message(message)).await?;
    if compared == Compared::Segments {
        stream.write_all(&frame(&offer(&built.checkpoint))).await?;
    }
    stream.flush().await?;
    let known = if compared == Compared::Nothing { None } else { hear_known(&mut stream, &begun).await? };
    let (pieces, mut read) = mpsc::channel::<Result<(Bytes, u32), DiskError>>(PIECES_AHEAD_MAX);
    // The network thread must not wait for the disk. The reading thread exits when the channel is closed.
    let _reading = spawn_low_priority("snapshot-send", move || {
        let mut source = match built.source() {
            Ok(source) => source.without(known),
            Err(error) => {
                let _ = pieces.blocking_send(Err(error));
                return;
            }
        };
        while let Some(piece) = next_piece(&mut source) {
            if pieces.blocking_send(piece).is_err() {
                return;
            }
        }
    })?;
    let mut bytes = 0;
    while let Some(piece) = read.recv().await {
        let (piece, checksum) = piece?;
        bytes += piece.len() as u64;
        let sending = async {
            // Not copied once more behind its header.
            stream.write_all(&header(&piece, checksum)).await?;
            stream.write_all(&piece).await
        };
        timeout(DURABLE_TIMEOUT, sending).await??;
    }
    timeout(DURABLE_TIMEOUT, stream.write_all(&frame(&[]))).await??;
    timeout(DURABLE_TIMEOUT, stream.flush()).await??;
    loop {
        match timeout(DURABLE_TIMEOUT, stream.read_u8()).await?? {
            DELIVERED => return Ok(bytes),
            AT_WORK => {}
            _ => return Err(SnapshotError::Protocol("an unknown answer")),
        }
    }
}

/// What the receiver has. It says nothing more until the end.
async fn hear_known(stream: &mut Stream, begun: &[u8]) -> Result<Option<Known>, SnapshotError> {
    let mut frames = FrameReader::new(begun, OWN_BYTES_MAX);
    let mut known = Known::default();
    loop {
        let Some(piece) = timeout(DURABLE_TIMEOUT, frames.next(stream)).await?? else {
            return Err(SnapshotError::Protocol("the receiver is gone"));
        };
        if piece.is_empty() {
            return Ok(known.finish());
        }
        known.take(&piece).map_err(|_| SnapshotError::Protocol("the receiver tells what it has in an unknown way"))?;
    }
}

/// With its checksum, which costs nothing here.
fn next_piece(source: &mut SnapshotSource) -> Option<Result<(Bytes, u32), DiskError>> {
    loop {
        match source.next() {
            // An empty frame would end the stream.
            Ok(Some(piece)) if piece.is_empty() => {}
            Ok(piece) => return piece.map(|piece| Ok((piece, source.piece_checksum()))),
            Err(error) => return Some(Err(error)),
        }
    }
}

/// Takes a snapshot, and tells the node when it is whole and durable.
/// `compared`: what the sender leaves out when it is told that this member has it.
pub(super) async fn receive(
    mut stream: Stream,
    frames: FrameReader,
    link: &Link,
    compared: Compared,
    config: &PeerConfig,
) {
    let from = link.peer();
    tracing::info!("remote-snapshot-sender-id" = format!("{from:x}"), "receiving database snapshot");
    let transfer = link.counters().snapshots_received.begin();
    match receive_whole(&mut stream, frames, from, compared, config).await {
        Ok(message) => {
            config.metrics.counts.snapshot_saved_seconds.observe(transfer.succeeded().as_secs_f64());
            tracing::info!("remote-peer-id" = format!("{from:x}"), "received and saved database snapshot");
            config.mailbox.post(Input::SnapshotArrived { message });
            // The sender asks again if it does not hear this.
            if stream.write_u8(DELIVERED).await.is_ok() {
                let _ = stream.flush().await;
            }
        }
        Err(error) => tracing::warn!(
            "remote-peer-id" = format!("{from:x}"),
            error = error.to_string(),
            "failed to save incoming database snapshot"
        ),
    }
}

async fn receive_whole(
    stream: &mut Stream,
    mut frames: FrameReader,
    from: u64,
    compared: Compared,
    config: &PeerConfig,
) -> Result<RaftMessage, SnapshotError> {
    let ended = || SnapshotError::Protocol("the stream ended early");
    let first = timeout(PIECE_TIMEOUT, frames.next(stream)).await??.ok_or_else(ended)?;
    let message = wire::snapshot_message(first).map_err(FrameError::from)?;
    let Some(index) = message.snapshot.as_ref().map(|snapshot| snapshot.index) else {
        return Err(SnapshotError::Protocol("no snapshot in its message"));
    };
    if message.from != from || message.to != config.member_id {
        return Err(SnapshotError::Protocol("a message between others"));
    }
    let offered = match compared {
        Compared::Nothing | Compared::Runs => Bytes::new(),
        Compared::Segments => timeout(PIECE_TIMEOUT, frames.next(stream)).await??.ok_or_else(ended)?,
    };
    let Some(receiving) = config.snapshots.begin_receiving() else {
        return Err(SnapshotError::Protocol("another snapshot is arriving"));
    };
    let (answer, sink) = oneshot::channel();
    config
        .apply
        .try_send(ApplyTask::AtOnce(StoreWork::Receive(answer)))
        .map_err(|_| SnapshotError::Protocol("the store is busy"))?;
    let mut sink = sink.await.map_err(|_| SnapshotError::Protocol("the store is stopping"))??;
    if compared != Compared::Nothing {
        sink = list_own(stream, sink, offered).await?;
    }
    let (pieces, arrived) = mpsc::channel::<Bytes>(PIECES_AHEAD_MAX);
    let metrics = config.metrics.clone();
    let writing = spawn_low_priority("snapshot-write", move || write_whole(arrived, sink, &metrics))?;

    // The sender may have handed its last piece to the kernel long before it is read here, so it needs signs of life throughout.
    let (mut incoming, mut outgoing) = tokio::io::split(stream);
    let transfer = async {
        loop {
            // Those of other versions may be larger.
            let piece = timeout(PIECE_TIMEOUT, frames.next_piece(&mut incoming, PIECE_BYTES_MAX)).await??;
            let piece = piece.ok_or_else(ended)?;
            let is_last = piece.is_empty();
            if pieces.send(piece).await.is_err() || is_last {
                return Ok::<_, SnapshotError>(writing.await);
            }
        }
    };
    let written = tokio::select! {
        written = transfer => written?,
        Err(error) = show_life(&mut outgoing), if compared != Compared::Nothing => return Err(error.into()),
    };

    let received = written.map_err(|_| SnapshotError::Protocol(PANICKED))??.ok_or_else(ended)?;
    if received.checkpoint.applied_index != index {
        return Err(SnapshotError::Protocol("another position than its message says"));
    }
    config.snapshots.keep_arrived(received);
    drop(receiving);
    Ok(message)
}

/// Tells the sender at intervals that the receiver is at work, until the connection fails.
async fn show_life(sender: &mut (impl AsyncWrite + Unpin)) -> io::Result<Infallible> {
    loop {
        tokio::time::sleep(AT_WORK_INTERVAL).await;
        sender.write_u8(AT_WORK).await?;
        sender.flush().await?;
    }
}

/// Writes what arrives; `None`: the stream broke off. A thread of its own syncs and verifies the segments that are whole, so
/// that neither the disk nor the network waits for the other.
fn write_whole(
    mut arrived: mpsc::Receiver<Bytes>,
    mut sink: SnapshotSink,
    metrics: &Metrics,
) -> Result<Option<Received>, DiskError> {
    let (whole, unsettled) = sync_channel(SEGMENTS_UNSETTLED_MAX);
    let (written, settled, ended) = thread::scope(|scope| {
        let settling = scope.spawn(move || unsettled.into_iter().try_for_each(Arrived::settle));
        let written = write_pieces(&mut arrived, &mut sink, whole, metrics);
        let ended = Instant::now();
        (written, settling.join().unwrap_or_else(|panic| resume_unwind(panic)), ended)
    });
    settled?;
    if !written? {
        return Ok(None);
    }
    metrics.repair.reused_bytes.add(sink.reused_bytes());
    let received = sink.finish();
    metrics.counts.snapshot_synced_seconds.observe(ended.elapsed().as_secs_f64());
    received.map(Some)
}

/// Returns whether the stream came to its end. Stops early if the transfer has failed, or a segment could not be settled.
fn write_pieces(
    arrived: &mut mpsc::Receiver<Bytes>,
    sink: &mut SnapshotSink,
    whole: SyncSender<Arrived>,
    metrics: &Metrics,
) -> Result<bool, DiskError> {
    while let Some(piece) = arrived.blocking_recv().filter(|_| !arrived.is_closed()) {
        if piece.is_empty() {
            return Ok(true);
        }
        metrics.repair.snapshot_bytes.add(piece.len() as u64);
        sink.write(&piece)?;
        if sink.take_arrived().into_iter().any(|segment| whole.send(segment).is_err()) {
            break;
        }
    }
    Ok(false)
}

/// Reads what this member has, and tells the sender. `offered`: the sender's whole segments.
async fn list_own(stream: &mut Stream, mut sink: SnapshotSink, offered: Bytes) -> Result<SnapshotSink, SnapshotError> {
    let (pieces, mut read) = mpsc::channel::<Vec<u8>>(PIECES_AHEAD_MAX);
    let reading = spawn_low_priority("snapshot-own", move || {
        sink.list_own(&offered, &mut |piece| pieces.blocking_send(piece).is_ok());
        sink
    })?;
    while let Some(piece) = read.recv().await {
        timeout(PIECE_TIMEOUT, stream.write_all(&frame(&piece))).await??;
        stream.flush().await?;
    }
    let sink = reading.await.map_err(|_| SnapshotError::Protocol(PANICKED))?;
    stream.write_all(&frame(&[])).await?;
    stream.flush().await?;
    Ok(sink)
}
