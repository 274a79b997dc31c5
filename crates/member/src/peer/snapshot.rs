//! Transfers a snapshot between two members. The sender writes the Raft message, the store's stream in chunks, and an empty
//! frame. The receiver answers with one byte when everything is durable.
//!
//! Before the stream, the sender offers its sealed segments, and the receiver lists those that it already has, in frames that end
//! with an empty one. The sender leaves them out.

use super::SNAPSHOT_PATH;
use super::config::PeerConfig;
use super::dial::{DialError, Route, Upgraded};
use super::frame::{FrameError, FrameReader, frame, frame_message, header};
use super::link::Link;
use crate::tasks::{ApplyTask, StoreWork};
use bytes::Bytes;
use quorate_consensus::api::Input;
use quorate_consensus::wire;
use quorate_net::client::connect::allow_pauses;
use quorate_net::thread::spawn_low_priority;
use quorate_net::tls::{Stream, TlsDialer};
use quorate_proto::quoratepb::RaftMessage;
use quorate_store::error::DiskError;
use quorate_store::storage::persist::{
    ArrivedSegment, CHUNK_BYTES_MAX, Received, ReceiverInventory, SnapshotSink, SnapshotSource, offer,
};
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

/// Longest wait for the next chunk from the other member.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(10);
/// Longest time for which the receiver may neither read nor send a keepalive.
const PAUSE_TIMEOUT: Duration = Duration::from_secs(30);
/// Longest wait for an answer of the receiver.
const DURABLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of chunks that are buffered between the disk and the network.
const CHUNKS_AHEAD_MAX: usize = 16;
/// Maximum number of complete segments that wait for their sync, besides the one that is being synced.
const SEGMENTS_UNSETTLED_MAX: usize = 1;
/// The error if a helper thread ends without a result.
const PANICKED: &str = "a thread panicked";
const UNKNOWN_REPLY: &str = "an unknown answer";
/// The byte with which the receiver confirms that the snapshot is durable.
const DELIVERED: u8 = 1;
/// The receiver's keepalive byte. A few bytes of the stream can stand for minutes of work, during which the receiver reads
/// nothing: it indexes the keys of each segment that was left out, and verifies each compressed one.
const KEEPALIVE: u8 = 2;
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum length of a frame in which the receiver lists the segments that it has, in bytes.
const KNOWN_FRAME_BYTES_MAX: usize = 4 << 20;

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

/// Sends a snapshot, and returns the number of bytes sent.
pub(super) async fn send(
    link: &Link,
    route: &Route,
    dialer: &TlsDialer,
    message: &RaftMessage,
    built: Arc<BuiltSnapshot>,
) -> Result<u64, SnapshotError> {
    let Upgraded { mut stream, buffered, .. } = link.dial(SNAPSHOT_PATH, route, dialer).await?;
    allow_pauses(&stream)?;
    stream.write_all(&frame_message(message)).await?;
    stream.write_all(&frame(&offer(&built.checkpoint))).await?;
    stream.flush().await?;
    let known = read_known(&mut stream, &buffered).await?;

    let (chunks, read) = mpsc::channel(CHUNKS_AHEAD_MAX);
    // The network thread must not wait for the disk. The reading thread exits when the channel is closed.
    let _reading = spawn_low_priority("snapshot-send", move || {
        let mut source = match built.source() {
            Ok(source) => source.without(known),
            Err(error) => {
                let _ = chunks.blocking_send(Err(error));
                return;
            }
        };
        while let Some(chunk) = next_chunk(&mut source) {
            if chunks.blocking_send(chunk).is_err() {
                return;
            }
        }
    })?;
    deliver(stream, read).await
}

/// Writes the chunks with their checksums, and waits until the receiver has made them durable. Returns the number of bytes.
async fn deliver(
    stream: impl AsyncRead + AsyncWrite,
    mut chunks: mpsc::Receiver<Result<(Bytes, u32), DiskError>>,
) -> Result<u64, SnapshotError> {
    let (mut incoming, mut outgoing) = tokio::io::split(stream);
    let mut bytes = 0;
    while let Some(chunk) = chunks.recv().await {
        let (chunk, checksum) = chunk?;
        bytes += chunk.len() as u64;
        let writing = async {
            // Two writes spare a copy of the chunk.
            outgoing.write_all(&header(&chunk, checksum)).await?;
            outgoing.write_all(&chunk).await
        };
        write_while_alive(&mut incoming, writing).await?;
    }
    write_while_alive(&mut incoming, outgoing.write_all(&frame(&[]))).await?;
    write_while_alive(&mut incoming, outgoing.flush()).await?;

    loop {
        match timeout(DURABLE_TIMEOUT, incoming.read_u8()).await?? {
            DELIVERED => return Ok(bytes),
            KEEPALIVE => {}
            _ => return Err(SnapshotError::Protocol(UNKNOWN_REPLY)),
        }
    }
}

/// Waits for a write for as long as the receiver sends keepalives.
async fn write_while_alive(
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
                if sign?? != KEEPALIVE {
                    return Err(SnapshotError::Protocol(UNKNOWN_REPLY));
                }
            }
        }
    }
}

/// Reads the list of the segments that the receiver already has.
async fn read_known(stream: &mut Stream, buffered: &[u8]) -> Result<ReceiverInventory, SnapshotError> {
    let mut frames = FrameReader::new(buffered, KNOWN_FRAME_BYTES_MAX);
    let mut known = ReceiverInventory::default();
    loop {
        let Some(chunk) = timeout(DURABLE_TIMEOUT, frames.next(stream)).await?? else {
            return Err(SnapshotError::Protocol("the receiver is gone"));
        };
        if chunk.is_empty() {
            return Ok(known);
        }
        known
            .add_chunk(&chunk)
            .map_err(|_| SnapshotError::Protocol("the receiver tells what it has in an unknown way"))?;
    }
}

/// Returns the next chunk of the snapshot and its checksum, which the source already knows.
fn next_chunk(source: &mut SnapshotSource) -> Option<Result<(Bytes, u32), DiskError>> {
    loop {
        match source.next() {
            // An empty frame would end the stream.
            Ok(Some(chunk)) if chunk.is_empty() => {}
            Ok(chunk) => return chunk.map(|chunk| Ok((chunk, source.chunk_checksum()))),
            Err(error) => return Some(Err(error)),
        }
    }
}

/// Receives a snapshot, and reports it to the node when it is complete and durable.
pub(super) async fn receive(mut stream: Stream, frames: FrameReader, link: &Link, config: &PeerConfig) {
    let from = link.peer();
    tracing::info!("remote-snapshot-sender-id" = format!("{from:x}"), "receiving database snapshot");
    let transfer = link.counters().snapshots_received.begin();
    match receive_and_save(&mut stream, frames, from, config).await {
        Ok(message) => {
            config.metrics.counts.snapshot_saved_seconds.observe(transfer.succeeded().as_secs_f64());
            tracing::info!("remote-peer-id" = format!("{from:x}"), "received and saved database snapshot");
            config.mailbox.post(Input::SnapshotArrived { message });
            // If this confirmation is lost, the sender tries again.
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

async fn receive_and_save(
    stream: &mut Stream,
    mut frames: FrameReader,
    from: u64,
    config: &PeerConfig,
) -> Result<RaftMessage, SnapshotError> {
    let ended = || SnapshotError::Protocol("the stream ended early");
    let first = timeout(CHUNK_TIMEOUT, frames.next(stream)).await??.ok_or_else(ended)?;
    let message = wire::snapshot_message(first).map_err(FrameError::from)?;
    let Some(index) = message.snapshot.as_ref().map(|snapshot| snapshot.index) else {
        return Err(SnapshotError::Protocol("no snapshot in its message"));
    };
    if message.from != from || message.to != config.member_id {
        return Err(SnapshotError::Protocol("a message between others"));
    }
    let offered = timeout(CHUNK_TIMEOUT, frames.next(stream)).await??.ok_or_else(ended)?;
    let outdated = config.snapshots.note_offer(message.term);
    let Some(receiving) = config.snapshots.begin_receiving() else {
        return Err(SnapshotError::Protocol("another snapshot is arriving"));
    };
    let (answer, sink) = oneshot::channel();
    config
        .apply
        .try_send(ApplyTask::Immediate(StoreWork::Receive(answer)))
        .map_err(|_| SnapshotError::Protocol("the store is busy"))?;
    let sink = sink.await.map_err(|_| SnapshotError::Protocol("the store is stopping"))??;
    let sink = send_known(stream, sink, offered).await?;
    let (chunks, arrived) = mpsc::channel::<Bytes>(CHUNKS_AHEAD_MAX);
    let (metrics, progress) = (config.metrics.clone(), Arc::new(Notify::new()));
    let reported = progress.clone();
    // The thread may still run after a transfer has failed. It holds the guard, so that its files are not deleted under it.
    let write = move || (write_snapshot(arrived, sink, &metrics, &reported), receiving);
    let writing = spawn_low_priority("snapshot-write", write)?;

    let (mut incoming, mut outgoing) = tokio::io::split(stream);
    let transfer = async {
        loop {
            // `CHUNK_BYTES_MAX` only sizes the buffer. Other releases may send larger chunks.
            let chunk = timeout(CHUNK_TIMEOUT, frames.next_chunk(&mut incoming, CHUNK_BYTES_MAX)).await??;
            let chunk = chunk.ok_or_else(ended)?;
            let is_last = chunk.is_empty();
            if chunks.send(chunk).await.is_err() || is_last {
                return Ok::<_, SnapshotError>(writing.await);
            }
        }
    };
    let written = tokio::select! {
        written = transfer => written?,
        // A former leader that hangs does not end its transfer.
        () = outdated => return Err(SnapshotError::Protocol("a later leader offers its snapshot")),
        Err(error) = send_keepalives(&mut outgoing, &progress) => return Err(error.into()),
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

/// Sends keepalives while the receiver makes progress, until the connection fails. A receiver whose disk hangs sends none, so
/// that the sender does not keep the snapshot's files forever.
async fn send_keepalives(sender: &mut (impl AsyncWrite + Unpin), progress: &Notify) -> io::Result<Infallible> {
    loop {
        tokio::time::sleep(KEEPALIVE_INTERVAL).await;
        progress.notified().await;
        sender.write_u8(KEEPALIVE).await?;
        sender.flush().await?;
    }
}

/// Writes the incoming chunks to disk. Returns `None` if the stream broke off. A separate thread syncs and verifies the
/// complete segments, so that neither the disk nor the network waits for the other.
fn write_snapshot(
    mut arrived: mpsc::Receiver<Bytes>,
    mut sink: SnapshotSink,
    metrics: &Metrics,
    progress: &Notify,
) -> Result<Option<Received>, DiskError> {
    let (whole, unsettled) = sync_channel(SEGMENTS_UNSETTLED_MAX);
    let (written, settled, ended) = thread::scope(|scope| {
        let settling = scope.spawn(move || {
            unsettled.into_iter().inspect(|_| progress.notify_one()).try_for_each(ArrivedSegment::sync_and_verify)
        });
        let written = write_chunks(&mut arrived, &mut sink, whole, metrics, progress);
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
fn write_chunks(
    arrived: &mut mpsc::Receiver<Bytes>,
    sink: &mut SnapshotSink,
    whole: SyncSender<ArrivedSegment>,
    metrics: &Metrics,
    progress: &Notify,
) -> Result<bool, DiskError> {
    while let Some(chunk) = arrived.blocking_recv().filter(|_| !arrived.is_closed()) {
        if chunk.is_empty() {
            return Ok(true);
        }
        metrics.repair.snapshot_bytes.add(chunk.len() as u64);
        sink.write(&chunk)?;
        progress.notify_one();
        if sink.take_arrived().into_iter().any(|segment| whole.send(segment).is_err()) {
            break;
        }
    }
    Ok(false)
}

/// Sends the list of the segments that this member already has. `offered` lists the sender's sealed segments.
async fn send_known(
    stream: &mut Stream,
    mut sink: SnapshotSink,
    offered: Bytes,
) -> Result<SnapshotSink, SnapshotError> {
    let (chunks, mut read) = mpsc::channel::<Vec<u8>>(CHUNKS_AHEAD_MAX);
    let reading = spawn_low_priority("snapshot-own", move || {
        sink.send_inventory(&offered, &mut |chunk| chunks.blocking_send(chunk).is_ok());
        sink
    })?;
    while let Some(chunk) = read.recv().await {
        timeout(CHUNK_TIMEOUT, stream.write_all(&frame(&chunk))).await??;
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

    const CHUNK: &[u8] = &[7; 4096];
    const WORK: Duration = Duration::from_secs(600);

    /// Sends one chunk to a receiver that reads nothing for `WORK`, and makes progress during the first part of that time.
    async fn deliver_to_a_busy_receiver(progresses_for: Duration) -> (Result<u64, SnapshotError>, Duration) {
        let (near, far) = duplex(CHUNK.len() / 4);
        let (chunks, read) = mpsc::channel(1);
        chunks.send(Ok((CHUNK.into(), crc32c::crc32c(CHUNK)))).await.unwrap();
        drop(chunks);

        let began = Instant::now();
        tokio::spawn(async move {
            let ((mut incoming, mut outgoing), progress) = (tokio::io::split(far), Notify::new());
            let working = async {
                while began.elapsed() < progresses_for {
                    sleep(Duration::from_secs(20)).await;
                    progress.notify_one();
                }
                sleep(WORK - progresses_for).await;
                incoming.read_exact(&mut vec![0; frame(CHUNK).len() + frame(&[]).len()]).await.unwrap();
            };
            tokio::select! {
                () = working => outgoing.write_u8(DELIVERED).await.unwrap(),
                _ = send_keepalives(&mut outgoing, &progress) => {}
            }
        });
        (deliver(near, read).await, began.elapsed())
    }

    #[tokio::test(start_paused = true)]
    async fn the_sender_waits_for_as_long_as_the_receiver_makes_progress() {
        let (delivered, took) = deliver_to_a_busy_receiver(WORK).await;
        assert_eq!((delivered.unwrap(), took), (CHUNK.len() as u64, WORK));
    }

    #[tokio::test(start_paused = true)]
    async fn the_sender_gives_up_when_the_receivers_disk_hangs() {
        let (delivered, took) = deliver_to_a_busy_receiver(WORK / 2).await;
        assert!(matches!(delivered, Err(SnapshotError::TooSlow(_))), "{delivered:?}");
        assert_eq!(took, WORK / 2 + PAUSE_TIMEOUT);
    }
}
