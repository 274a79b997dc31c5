//! Opens a socket to one target, with or without TLS.
//!
//! An error is one line that says what was tried, worded as etcd's client words it.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::UnixStream;
use tokio::sync::oneshot;

use super::stream::{Stream, Transport};
use super::target::{Socket, Target};
use super::tls::Tls;
use quorate_go_compat::{io_text, urls::host_and_port};
use quorate_net::tls::handshake_text;

/// Why a server could not be reached.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct DialError(pub(crate) String);

impl DialError {
    /// Returns whether the host refused the connection.
    pub(crate) fn is_refusal(&self) -> bool {
        self.0.ends_with("connect: connection refused")
    }
}

/// Connects to a target, over the proxy that the environment names.
///
/// # Errors
/// Why it could not be reached, or the handshake's failure.
pub async fn dial(target: &Target, tls: Option<&Tls>) -> Result<Stream, DialError> {
    dial_by(target, tls, true).await
}

/// Works like [`dial`] for HTTP/1 requests, which use the proxy only with TLS.
///
/// # Errors
/// As [`dial`].
pub async fn dial_for_http1(target: &Target, tls: Option<&Tls>) -> Result<Stream, DialError> {
    dial_by(target, tls, tls.is_some()).await
}

async fn dial_by(target: &Target, tls: Option<&Tls>, heeds_proxy: bool) -> Result<Stream, DialError> {
    let failed = |what: String, error: &io::Error| {
        DialError(format!("transport: Error while dialing: dial {what}: {}", dial_text(error)))
    };
    match &target.socket {
        Socket::Tcp(address) => {
            let address_here = tcp_address(address);
            let stream = match host_and_port(&address_here) {
                Some((host, port)) if heeds_proxy => quorate_dns::connect_by_environment(host, port).await,
                _ => quorate_dns::connect(&address_here).await,
            };
            let stream = stream.map_err(|error| match error.kind() {
                io::ErrorKind::InvalidInput => failed(format!("tcp: address {address}"), &error),
                _ => failed(format!("tcp {address}"), &error),
            })?;
            // Nagle's algorithm delays every second call by 40 ms. A socket that keeps it is slower, no more.
            let _ = stream.set_nodelay(true);
            protect(stream, target, tls).await
        }
        Socket::Unix(path) => {
            let stream = UnixStream::connect(path).await;
            let stream = stream.map_err(|error| failed(format!("unix {}", path.display()), &error))?;
            protect(stream, target, tls).await
        }
    }
}

async fn protect(stream: impl Transport + 'static, target: &Target, tls: Option<&Tls>) -> Result<Stream, DialError> {
    match tls {
        None => Ok(Box::new(stream)),
        Some(tls) => {
            let stream = tls.protect(stream, target.host_name()).await;
            stream.map_err(|reason| DialError(format!("transport: {reason}")))
        }
    }
}

/// Go takes an address without a host for this machine.
fn tcp_address(address: &str) -> String {
    if address.starts_with(':') { format!("localhost{address}") } else { address.to_owned() }
}

fn dial_text(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::ConnectionRefused => "connect: connection refused".to_owned(),
        io::ErrorKind::InvalidInput => "missing port in address".to_owned(),
        _ if error.raw_os_error().is_some() => format!("connect: {}", io_text::reason(error)),
        _ => error.to_string(),
    }
}

/// Tells whether a server has said something.
type Greeting = oneshot::Sender<Result<(), DialError>>;

/// Bytes of an HTTP/2 frame's head up to its kind.
const HEAD_BYTES: usize = 4;
/// The kind of frame that an HTTP/2 server begins with.
const SETTINGS: u8 = 4;

/// A stream that reports whether the server's HTTP/2 greeting came first, or else the end of the stream, a TLS alert or
/// an HTTP/1 response.
pub(crate) struct Greeted {
    stream: Stream,
    greeting: Option<Greeting>,
    /// What came so far, while somebody waits for the greeting.
    head: Vec<u8>,
}

impl Greeted {
    /// Wraps a stream. The receiver fires when the server has sent data. Only that proves that the server speaks
    /// HTTP/2, and has accepted this client's certificate.
    pub(crate) fn new(stream: Stream) -> (Self, oneshot::Receiver<Result<(), DialError>>) {
        let (greeting, greeted) = oneshot::channel();
        (Self { stream, greeting: Some(greeting), head: Vec::new() }, greeted)
    }
}

impl AsyncRead for Greeted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let polled = Pin::new(&mut self.stream).poll_read(context, buffer);
        if let Poll::Ready(result) = &polled
            && self.greeting.is_some()
        {
            let failed = |reason: &str| Some(Err(DialError(format!("error reading server preface: {reason}"))));
            let received = &buffer.filled()[before..];
            let missing = HEAD_BYTES - self.head.len();
            self.head.extend(received.iter().take(missing));
            let verdict = match result {
                Err(error) => failed(&handshake_text(error)),
                Ok(()) if received.is_empty() => failed("EOF"),
                Ok(()) if self.head.len() < HEAD_BYTES => None,
                Ok(()) if self.head[HEAD_BYTES - 1] == SETTINGS => Some(Ok(())),
                Ok(()) => failed("http2: frame too large"),
            };
            if let Some((verdict, greeting)) = verdict.and_then(|verdict| Some((verdict, self.greeting.take()?))) {
                // The caller that waited for the result may have timed out.
                let _ = greeting.send(verdict);
            }
        }
        polled
    }
}

impl AsyncWrite for Greeted {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    fn target(endpoint: &str) -> Target {
        Target::read(endpoint).expect("readable")
    }

    #[tokio::test]
    async fn failures_say_what_was_tried() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("bound").to_string();
        drop(listener);
        let failed = async |endpoint: &str| dial(&target(endpoint), None).await.err().map(|error| error.0);
        let start = "transport: Error while dialing: dial";
        let refused = format!("{start} tcp {address}: connect: connection refused");
        assert_eq!(failed(&address).await, Some(refused));
        let missing = format!("{start} unix /nosuch/s: connect: no such file or directory");
        assert_eq!(failed("unix:///nosuch/s").await, Some(missing));
        assert_eq!(failed("127.0.0.1").await, Some(format!("{start} tcp: address 127.0.0.1: missing port in address")));
    }

    /// A TLS port answers a client without TLS with an alert. If any first bytes counted as a greeting, the client
    /// would reconnect without a pause and name the wrong error.
    #[tokio::test]
    async fn only_an_http2_server_has_greeted() {
        let preface = |reason: &str| Err(DialError(format!("error reading server preface: {reason}")));
        for (pieces, expected) in [
            (vec![], preface("EOF")),
            (vec![&b"\0\0"[..], b"\x12\x04\0"], Ok(())),
            (vec![b"\x15\x03\x01\0\x02\x02\x46"], preface("http2: frame too large")),
            (vec![b"HTTP/1.1 400 Bad Request"], preface("http2: frame too large")),
        ] {
            let (near, mut far) = tokio::io::duplex(64);
            let (mut stream, greeted) = Greeted::new(Box::new(near));
            for piece in &pieces {
                far.write_all(piece).await.expect("room");
                assert!(stream.read(&mut [0; 64]).await.expect("bytes") > 0);
            }
            if pieces.is_empty() {
                drop(far);
                assert_eq!(stream.read(&mut [0; 64]).await.expect("an end"), 0);
            }
            assert_eq!(greeted.await, Ok(expected));
        }
    }
}
