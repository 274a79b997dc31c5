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
use quorate_consensus::api::Input;
use quorate_consensus::wire;
use quorate_net::client::connect::allow_pauses;
use quorate_net::thread::spawn_low_priority;
use quorate_net::tls::{Stream, TlsDialer};
use quorate_proto::quoratepb::RaftMessage;
use quorate_store::error::DiskError;
use quorate_store::storage::persist::{Arrived, Known, PIECE_BYTES_MAX, Received, SnapshotSink, SnapshotSource, offer};
use quorate_store::store::BuiltSnapshot;
use quorate_telemetry::metrics::Metrics;
use std::convert::Infallible;
use std::io;
use std::panic::resume_unwind;
use std::pin::pin;
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread;
use std::time::{Duration, Instant};
use thiserror::Error;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::timeout;

/// Longest wait for the next piece from the other member.
const PIECE_TIMEOUT: Duration = Duration::from_secs(10);
/// Longest time for which the receiver may neither read nor send a sign of life.
const PAUSE_TIMEOUT: Duration = Duration::from_secs(30);
/// Longest wait for an answer of the receiver.
const DURABLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Pieces read ahead of the disk or the network at the most.
const PIECES_AHEAD_MAX: usize = 16;
/// Segments that are whole and wait for their sync at the most, besides the one that is being synced.
const SEGMENTS_UNSETTLED_MAX: usize = 1;
/// What is left of a thread that ended without an answer.
const PANICKED: &str = "a thread panicked";
const UNKNOWN_ANSWER: &str = "an unknown answer";
/// What the receiver says in the end.
const DELIVERED: u8 = 1;
/// The receiver's sign of life until then. A few bytes of the stream can stand for minutes of work, during which it reads nothing:
/// it indexes the keys of each segment that was left out, and verifies each compressed one.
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
    allow_pauses(&stream)?;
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
    let (pieces, read) = mpsc::channel(PIECES_AHEAD_MAX);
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
    deliver(stream, read).await
}

/// Writes the pieces with their checksums, and waits until the receiver has made them durable. Returns the number of bytes.
async fn deliver(
    stream: impl AsyncRead + AsyncWrite,
    mut pieces: mpsc::Receiver<Result<(Bytes, u32), DiskError>>,
) -> Result<u64, SnapshotError> {
    let (mut incoming, mut outgoing) = tokio::io::split(stream);
    let mut bytes = 0;
    while let Some(piece) = pieces.recv().await {
        let (piece, checksum) = piece?;
        bytes += piece.len() as u64;
        let writing = async {
            // Two writes spare a copy of the piece.
            outgoing.write_all(&header(&piece, checksum)).await?;
            outgoing.write_all(&piece).await
        };
        while_at_work(&mut incoming, writing).await?;
    }
    while_at_work(&mut incoming, outgoing.write_all(&frame(&[]))).await?;
    while_at_work(&mut incoming, outgoing.flush()).await?;

    loop {
        match timeout(DURABLE_TIMEOUT, incoming.read_u8()).await?? {
            DELIVERED => return Ok(bytes),
            AT_WORK => {}
            _ => return Err(SnapshotError::Protocol(UNKNOWN_ANSWER)),
        }
    }
}

/// Waits for a write for as long as the receiver sends signs of life.
async fn while_at_work(
    receiver: &mut (impl AsyncRead + Unpin),
    writing: impl Future<Output = io::Result<()>>,
) -> Result<(), SnapshotError> {
    let mut writing = pin!(writing);
    loop {
        tokio::select! {
            // The write comes first, because the receiver may confirm the snapshot as soon as the last one is done.
            biased;
            written = &mut writing => return Ok(written?),
            sign = timeout(PAUSE_TIMEOUT, receiver.read_u8()) => {
                if sign?? != AT_WORK {
                    return Err(SnapshotError::Protocol(UNKNOWN_ANSWER));
                }
            }
        }
    }
}

/// Reads the list of what the receiver has.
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
    let (metrics, progress) = (config.metrics.clone(), Arc::new(Notify::new()));
    let reported = progress.clone();
    // The thread may still run after a transfer has failed. It holds the guard, so that its files are not deleted under it.
    let write = move || (write_whole(arrived, sink, &metrics, &reported), receiving);
    let writing = spawn_low_priority("snapshot-write", write)?;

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
        Err(error) = show_life(&mut outgoing, &progress), if compared != Compared::Nothing => return Err(error.into()),
    };

    let (received, receiving) = written.map_err(|_| SnapshotError::Protocol(PANICKED))?;
    let received = received?.ok_or_else(ended)?;
    if received.checkpoint.applied_index != index {
        return Err(SnapshotError::Protocol("another position than its message says"));
    }
    config.snapshots.keep_arrived(received);
    drop(receiving);
    Ok(message)
}

/// Tells the sender at intervals that the receiver is at work, until the connection fails. A receiver whose disk hangs falls silent,
/// so that the sender does not keep the snapshot's files for ever.
async fn show_life(sender: &mut (impl AsyncWrite + Unpin), progress: &Notify) -> io::Result<Infallible> {
    loop {
        tokio::time::sleep(AT_WORK_INTERVAL).await;
        progress.notified().await;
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
    progress: &Notify,
) -> Result<Option<Received>, DiskError> {
    let (whole, unsettled) = sync_channel(SEGMENTS_UNSETTLED_MAX);
    let (written, settled, ended) = thread::scope(|scope| {
        let settling =
            scope.spawn(move || unsettled.into_iter().inspect(|_| progress.notify_one()).try_for_each(Arrived::settle));
        let written = write_pieces(&mut arrived, &mut sink, whole, metrics, progress);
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
    progress: &Notify,
) -> Result<bool, DiskError> {
    while let Some(piece) = arrived.blocking_recv().filter(|_| !arrived.is_closed()) {
        if piece.is_empty() {
            return Ok(true);
        }
        metrics.repair.snapshot_bytes.add(piece.len() as u64);
        sink.write(&piece)?;
        progress.notify_one();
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

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::duplex;
    use tokio::time::{Instant, sleep};

    const PIECE: &[u8] = &[7; 4096];
    const WORK: Duration = Duration::from_secs(600);

    /// Sends one piece to a receiver that reads nothing for `WORK`, and makes progress during the first part of that time.
    async fn deliver_to_a_busy_receiver(progresses_for: Duration) -> (Result<u64, SnapshotError>, Duration) {
        let (near, far) = duplex(PIECE.len() / 4);
        let (pieces, read) = mpsc::channel(1);
        pieces.send(Ok((PIECE.into(), crc32c::crc32c(PIECE)))).await.unwrap();
        drop(pieces);

        let began = Instant::now();
        tokio::spawn(async move {
            let ((mut incoming, mut outgoing), progress) = (tokio::io::split(far), Notify::new());
            let working = async {
                while began.elapsed() < progresses_for {
                    sleep(Duration::from_secs(20)).await;
                    progress.notify_one();
                }
                sleep(WORK - progresses_for).await;
                incoming.read_exact(&mut vec![0; frame(PIECE).len() + frame(&[]).len()]).await.unwrap();
            };
            tokio::select! {
                () = working => outgoing.write_u8(DELIVERED).await.unwrap(),
                _ = show_life(&mut outgoing, &progress) => {}
            }
        });
        (deliver(near, read).await, began.elapsed())
    }

    #[tokio::test(start_paused = true)]
    async fn the_sender_waits_for_as_long_as_the_receiver_makes_progress() {
        let (delivered, took) = deliver_to_a_busy_receiver(WORK).await;
        assert_eq!((delivered.unwrap(), took), (PIECE.len() as u64, WORK));
    }

    #[tokio::test(start_paused = true)]
    async fn the_sender_gives_up_when_the_receivers_disk_hangs() {
        let (delivered, took) = deliver_to_a_busy_receiver(WORK / 2).await;
        assert!(matches!(delivered, Err(SnapshotError::TooSlow(_))), "{delivered:?}");
        assert_eq!(took, WORK / 2 + PAUSE_TIMEOUT);
    }
}
