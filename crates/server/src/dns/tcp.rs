//! DNS over TCP, where each message begins with its length (RFC 7766).

use super::DnsState;
use quorate_dns::{QUERY_BYTES_MAX, Transport};
use socket2::SockRef;
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{JoinHandle, yield_now};
use tokio::time::{sleep, timeout};

/// The maximum number of connections. They count among the file descriptors that a member reserves for itself.
const CONNECTIONS_MAX: usize = 128;
/// A connection ends if a query and its response take longer, including the wait for the query.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause after a failed accept, which usually means that the process may open no more files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// The kernel's buffer for responses that a client has not read.
const SEND_BUFFER_BYTES: usize = 64 << 10;

/// Accepts connections until the process ends.
pub(super) async fn serve(listener: TcpListener, state: Arc<DnsState>) {
    let mut connections: VecDeque<JoinHandle<()>> = VecDeque::new();
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            sleep(ACCEPT_PAUSE).await;
            continue;
        };

        // The oldest connection is closed, so that idle connections cannot keep a client out.
        connections.retain(|connection| !connection.is_finished());
        if connections.len() >= CONNECTIONS_MAX
            && let Some(oldest) = connections.pop_front()
        {
            oldest.abort();
            let _ = oldest.await;
        }
        connections.push_back(tokio::spawn(serve_connection(stream, state.clone())));
    }
}

async fn serve_connection(mut stream: TcpStream, state: Arc<DnsState>) {
    let _ = stream.set_nodelay(true);
    let _ = SockRef::from(&stream).set_send_buffer_size(SEND_BUFFER_BYTES);

    while let Ok(Ok(())) = timeout(EXCHANGE_TIMEOUT, exchange(&mut stream, &state)).await {
        // A large response takes a while, so a client that pipelines queries yields after each one.
        yield_now().await;
    }
}

async fn exchange(stream: &mut TcpStream, state: &DnsState) -> io::Result<()> {
    let mut buffer = [0; QUERY_BYTES_MAX];
    let length = usize::from(stream.read_u16().await?);
    let query = buffer.get_mut(..length).ok_or(io::ErrorKind::InvalidData)?;
    stream.read_exact(query).await?;

    let response = match state.respond(query, Transport::Tcp) {
        Some(response) if response.is_denial => state.respond_confirmed(query, Transport::Tcp, Instant::now()).await,
        response => response.map(|response| response.bytes),
    };
    let response = response.ok_or(io::ErrorKind::InvalidData)?;
    let length = u16::try_from(response.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes()[..], &response].concat()).await
}
