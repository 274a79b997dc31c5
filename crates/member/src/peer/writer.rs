//! Writes frames to a peer connection, and coalesces small frames into few writes. This module does not know which peer
//! the frames are for, or how they were queued.

use super::queue::Queued;
use bytes::BytesMut;
use quorate_net::tls::Stream;
use std::collections::VecDeque;
use tokio::io::{AsyncWriteExt, WriteHalf};
use tokio::net::TcpStream;

/// Consecutive frames are copied into one write up to this total size.
const JOINED_BYTES_MAX: usize = 256 << 10;

/// The sending half of a connection.
pub(super) enum Writer<'a> {
    Tcp(&'a TcpStream),
    Half(WriteHalf<Stream>),
}

impl Writer<'_> {
    async fn write_all(&mut self, bytes: &[u8]) -> std::io::Result<()> {
        match self {
            Self::Tcp(stream) => write_all(stream, bytes).await,
            Self::Half(stream) => stream.write_all(bytes).await,
        }
    }

    /// Sends the bytes that a TLS connection has buffered.
    async fn flush(&mut self) -> std::io::Result<()> {
        match self {
            Self::Tcp(_) => Ok(()),
            Self::Half(stream) => stream.flush().await,
        }
    }
}

async fn write_all(to: &TcpStream, mut bytes: &[u8]) -> std::io::Result<()> {
    while !bytes.is_empty() {
        match to.try_write(bytes) {
            Ok(written) => bytes = &bytes[written..],
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => to.writable().await?,
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Writes all frames, coalescing them into writes of up to [`JOINED_BYTES_MAX`]. After an error, `frames` holds only
/// frames of which no byte was written.
pub(super) async fn write_joined(to: &mut Writer<'_>, frames: &mut VecDeque<Queued>) -> std::io::Result<()> {
    while let Some(Queued { framed, .. }) = frames.pop_front() {
        let next = frames.front().map_or(usize::MAX, |queued| queued.framed.len());
        if framed.len().saturating_add(next) > JOINED_BYTES_MAX {
            to.write_all(&framed).await?;
            continue;
        }

        let mut joined = BytesMut::from(&framed[..]);
        while let Some(next) = frames.front()
            && joined.len() + next.framed.len() <= JOINED_BYTES_MAX
        {
            joined.extend_from_slice(&next.framed);
            frames.pop_front();
        }
        to.write_all(&joined).await?;
    }
    to.flush().await
}

#[cfg(test)]
mod tests {
    use super::super::queue::QueuedKind;
    use super::*;
    use bytes::Bytes;
    use tokio::io::AsyncReadExt;

    #[test]
    fn joined_writes_keep_every_byte_in_order() {
        let lengths = [10, JOINED_BYTES_MAX, 20, 30, JOINED_BYTES_MAX - 10, 5, 1];
        let mut frames: VecDeque<Queued> = lengths
            .iter()
            .zip(1..)
            .map(|(&length, byte)| Queued { framed: Bytes::from(vec![byte; length]), kind: QueuedKind::Raft })
            .collect();
        let expected: Vec<u8> = frames.iter().flat_map(|queued| queued.framed.to_vec()).collect();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("runtime");
        let read = runtime.block_on(async {
            let (to, mut from) = connected().await;
            let reading = tokio::spawn(async move {
                let mut read = Vec::new();
                from.read_to_end(&mut read).await.map(|_| read)
            });
            write_joined(&mut Writer::Tcp(&to), &mut frames).await.expect("write");
            drop(to);
            reading.await.expect("reader").expect("read")
        });
        assert_eq!(read, expected);
    }

    async fn connected() -> (TcpStream, TcpStream) {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("listen");
        let to = TcpStream::connect(listener.local_addr().expect("address")).await.expect("connect");
        (to, listener.accept().await.expect("accept").0)
    }
}
