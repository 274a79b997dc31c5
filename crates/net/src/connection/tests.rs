//! Tests one connection over a pipe in memory, with a service that echoes: framing, limits, shutdown, HTTP/1 and HTTP/2.

use super::*;
use crate::grpc::body::Chunk;
use crate::grpc::request::{FRAME_HEAD_BYTES, MessageReader};
use crate::grpc::status::{Code, GRPC_STATUS, Status};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use http::header::{CONTENT_TYPE, HeaderValue};
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http2::SendRequest;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::io::{AsyncWriteExt, DuplexStream, duplex};
use tokio::task::JoinHandle;

/// Answers `/echo` with its message, `/endless` with a stream until the server stops, `/counted` like `/endless` while
/// counting the chunks that were asked for, `/lines` with two lines and a pause between them, `/waits` with nothing until
/// the server stops, and all else with its path.
#[derive(Clone, Default)]
struct Echo {
    chunks: Arc<AtomicUsize>,
}

/// A message larger than this is refused.
const ECHO_BYTES_MAX: usize = 3 << 20;
const CHUNK_BYTES: usize = 64 << 10;

impl Echo {
    async fn answer(self, request: Request<Incoming>, mut stopping: watch::Receiver<bool>) -> Response<ReplyBody> {
        let path = request.uri().path().to_owned();
        let body = match path.as_str() {
            "/echo" => {
                let mut reader = MessageReader::new(request.into_body(), ECHO_BYTES_MAX, None);
                match reader.unary().await {
                    Ok(message) => {
                        let mut framed = Vec::with_capacity(FRAME_HEAD_BYTES + message.len());
                        crate::grpc::request::put_frame_head(&mut framed, message.len());
                        framed.extend_from_slice(&message);
                        ReplyBody::Message(framed.into())
                    }
                    Err(status) => {
                        let mut response = Response::new(ReplyBody::Empty);
                        status.write_to(response.headers_mut());
                        return response;
                    }
                }
            }
            "/endless" => {
                let stopped = async move {
                    let _ = stopping.wait_for(|stop| *stop).await;
                    Err(Status::new(Code::Unavailable, "etcdserver: server stopped"))
                };
                ReplyBody::stream(futures::stream::once(stopped).boxed())
            }
            "/counted" => {
                let chunks = self.chunks.clone();
                let chunk = move || {
                    chunks.fetch_add(1, Ordering::SeqCst);
                    Ok(Chunk { bytes: vec![0; CHUNK_BYTES].into(), messages: 1 })
                };
                ReplyBody::stream(futures::stream::repeat_with(chunk).boxed())
            }
            "/lines" => {
                let second = async {
                    tokio::task::yield_now().await;
                    Bytes::from_static(b"two\n")
                };
                let first = futures::stream::iter([Bytes::from_static(b"one\n")]);
                ReplyBody::Text(first.chain(futures::stream::once(second)).boxed())
            }
            "/waits" => {
                let own = self.chunks.clone();
                let line = async move {
                    // Held as long as the answer lasts.
                    own.fetch_add(1, Ordering::SeqCst);
                    let ended = scopeguard::guard(own, |own| {
                        own.fetch_sub(1, Ordering::SeqCst);
                    });
                    let _ = stopping.wait_for(|stop| *stop).await;
                    drop(ended);
                    Bytes::from_static(b"stopped\n")
                };
                ReplyBody::Text(futures::stream::once(line).boxed())
            }
            _ => ReplyBody::Content(path.into()),
        };
        Response::new(body)
    }
}

struct Server {
    task: JoinHandle<Result<(), ServeError>>,
    stop: watch::Sender<bool>,
    chunks: Arc<AtomicUsize>,
}

fn start() -> (DuplexStream, Server) {
    start_within(64 << 10)
}

/// With so many bytes on their way at the most, in each direction.
fn start_within(bytes: usize) -> (DuplexStream, Server) {
    let (client, server) = duplex(bytes);
    let (stop, stopping) = watch::channel(false);
    let echo = Echo::default();
    let chunks = echo.chunks.clone();
    let stopped = stopping.clone();
    let answer = move |request| echo.clone().answer(request, stopped.clone());
    (
        client,
        Server {
            task: tokio::spawn(serve(ConnectionSettings::default(), MemoryPool::new(), server, answer, stopping)),
            stop,
            chunks,
        },
    )
}

type Client = SendRequest<Full<Bytes>>;

async fn connect(stream: DuplexStream) -> (Client, JoinHandle<hyper::Result<()>>) {
    let mut builder = hyper::client::conn::http2::Builder::new(TokioExecutor::new());
    builder.initial_stream_window_size(1 << 20).initial_connection_window_size(16 << 20);
    let (sender, connection) = builder.handshake(TokioIo::new(stream)).await.unwrap();
    (sender, tokio::spawn(connection))
}

fn post(path: &str, body: Vec<u8>) -> Request<Full<Bytes>> {
    Request::post(format!("http://server{path}"))
        .header(CONTENT_TYPE, "application/grpc")
        .body(Full::new(body.into()))
        .unwrap()
}

fn framed(message: &[u8]) -> Vec<u8> {
    let mut bytes = vec![0];
    bytes.extend_from_slice(&(message.len() as u32).to_be_bytes());
    bytes.extend_from_slice(message);
    bytes
}

async fn echo(client: &mut Client, message: &[u8]) -> (Bytes, Option<HeaderValue>) {
    let response = client.send_request(post("/echo", framed(message))).await.unwrap();
    let in_head = response.headers().get(GRPC_STATUS).cloned();
    let body = response.into_body().collect().await.unwrap();
    let in_trailers = body.trailers().and_then(|trailers| trailers.get(GRPC_STATUS).cloned());
    (body.to_bytes(), in_head.or(in_trailers))
}

#[tokio::test]
async fn a_unary_call_is_answered_with_message_and_status() {
    let (stream, _server) = start();
    let (mut client, _connection) = connect(stream).await;
    for message in [&b""[..], b"abc", &vec![7; 2_000_000]] {
        let (body, status) = echo(&mut client, message).await;
        assert_eq!(body, framed(message));
        assert_eq!(status.unwrap(), "0");
    }
}

/// h2 counts small DATA frames as an attack unless the windows are large: a client with thousands of small calls in
/// flight once lost its connection with GOAWAY `too_many_data_frames`.
/// A stream that counts its writes, each of which would be a system call.
struct CountedWrites(DuplexStream, Arc<AtomicUsize>);

impl AsyncRead for CountedWrites {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, out)
    }
}

impl AsyncWrite for CountedWrites {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.1.fetch_add(1, Ordering::SeqCst);
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

#[tokio::test]
async fn a_reply_takes_one_write_for_each_48_kib() {
    let ((near, far), writes) = (duplex(4 << 20), Arc::<AtomicUsize>::default());
    let (_stop, stopping) = watch::channel(false);
    let stopped = stopping.clone();
    let answer = move |request| Echo::default().answer(request, stopped.clone());
    tokio::spawn(serve(
        ConnectionSettings::default(),
        MemoryPool::new(),
        CountedWrites(far, writes.clone()),
        answer,
        stopping,
    ));
    let (mut client, _connection) = connect(near).await;
    echo(&mut client, b"the settings are exchanged").await;

    let mut counts = Vec::new();
    for bytes in [100, 5_000, 30_000, 60_000] {
        writes.store(0, Ordering::SeqCst);
        let message = vec![7; bytes];
        assert_eq!(echo(&mut client, &message).await.0, framed(&message));
        counts.push(writes.load(Ordering::SeqCst));
    }
    assert_eq!(counts, [1, 1, 1, 2]);
}

#[tokio::test]
async fn two_thousand_small_calls_in_flight_do_not_cost_the_connection() {
    let (stream, _server) = start();
    let (client, _connection) = connect(stream).await;
    let mut calls: FuturesUnordered<_> = (0..2_000u32)
        .map(|number| {
            let mut client = client.clone();
            async move {
                let message = number.to_be_bytes();
                let (body, status) = echo(&mut client, &message).await;
                assert_eq!(body, framed(&message));
                assert_eq!(status.unwrap(), "0");
            }
        })
        .collect();
    let mut answered = 0;
    while calls.next().await.is_some() {
        answered += 1;
    }
    assert_eq!(answered, 2_000);
}

/// tonic ends a request with an empty frame, which a client that gets little processor time sends after the reply has left.
#[tokio::test]
async fn requests_that_end_after_their_replies_do_not_cost_the_connection() {
    use super::frames::{DATA, END_HEADERS, END_STREAM, GOAWAY, HEAD_BYTES, HEADERS, Head};
    const SETTINGS: u8 = 4;
    let frame = |kind: u8, flags: u8, stream: u32, content: &[u8]| {
        [&(content.len() as u32).to_be_bytes()[1..], &[kind, flags], &stream.to_be_bytes(), content].concat()
    };
    let (mut wire, _server) = start();
    wire.write_all(&[PREFACE, &frame(SETTINGS, 0, 0, b"")].concat()).await.unwrap();

    for stream in (1..6_000).step_by(2) {
        let call =
            [frame(HEADERS, END_HEADERS, stream, b"\x83\x86\x04\x05/echo"), frame(DATA, 0, stream, &framed(b""))];
        wire.write_all(&call.concat()).await.unwrap();
        loop {
            let mut head = [0; HEAD_BYTES];
            wire.read_exact(&mut head).await.unwrap();
            let head = Head::read(&head);
            wire.read_exact(&mut vec![0; head.length]).await.unwrap();
            assert_ne!(head.kind, GOAWAY, "at stream {stream}");
            if (head.kind, head.stream) == (HEADERS, stream) && head.has(END_STREAM) {
                break;
            }
        }
        wire.write_all(&frame(DATA, END_STREAM, stream, b"")).await.unwrap();
    }
}

#[tokio::test]
async fn a_message_that_is_too_large_costs_its_call_only() {
    let (stream, _server) = start();
    let (mut client, _connection) = connect(stream).await;
    for _ in 0..3 {
        let (_, status) = echo(&mut client, &vec![0; 8 << 20]).await;
        assert_eq!(status.unwrap(), "8");
        let (body, status) = echo(&mut client, b"next").await;
        assert_eq!(body, framed(b"next"));
        assert_eq!(status.unwrap(), "0");
    }
}

#[tokio::test]
async fn a_call_without_a_message_is_answered_at_once() {
    let (stream, _server) = start();
    let (mut client, _connection) = connect(stream).await;
    let response = client.send_request(post("/echo", Vec::new())).await.unwrap();
    assert_eq!(response.headers()[GRPC_STATUS], "13");
    let response = client.send_request(post("/echo", framed(b"abc")[..6].to_vec())).await.unwrap();
    assert_eq!(response.headers()[GRPC_STATUS], "2");
}

#[tokio::test]
async fn stopping_ends_streams_and_then_the_connection() {
    let (stream, server) = start();
    let (mut client, connection) = connect(stream).await;
    let response = client.send_request(post("/endless", Vec::new())).await.unwrap();
    server.stop.send(true).unwrap();
    let body = response.into_body().collect().await.unwrap();
    assert_eq!(body.trailers().unwrap()[GRPC_STATUS], "14");
    // Both ends close as soon as nothing is left to do; whose last words still reach the other is not determined.
    let _ = server.task.await.unwrap();
    let _ = connection.await.unwrap();
    assert!(client.send_request(post("/echo", framed(b"late"))).await.is_err());
}

#[tokio::test]
async fn a_receiver_that_takes_nothing_stops_the_source() {
    let (stream, server) = start();
    let (mut client, _connection) = connect(stream).await;
    let mut response = client.send_request(post("/counted", Vec::new())).await.unwrap();
    // Nothing is taken from the body, so its window is not opened again: the source comes to rest.
    let mut seen = usize::MAX;
    while seen != server.chunks.load(Ordering::SeqCst) {
        seen = server.chunks.load(Ordering::SeqCst);
        // Each round lets every task that can run do so many times.
        for _ in 0..10_000 {
            tokio::task::yield_now().await;
        }
    }
    let bound = ((1 << 20) + SEND_BUFFER_BYTES_MAX) / CHUNK_BYTES + 2;
    assert!(seen > 0 && seen <= bound, "{seen} chunks, at most {bound} expected");
    // Taking what is there sets it going again.
    let mut taken = 0;
    while taken < 8 << 20 {
        taken += response.body_mut().frame().await.unwrap().unwrap().into_data().unwrap().len();
    }
    assert!(server.chunks.load(Ordering::SeqCst) > bound);
}

#[tokio::test]
async fn http_1_is_spoken_on_the_same_port() {
    let (mut stream, server) = start();
    stream.write_all(b"GET /hello HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n").await.unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    assert!(answer.starts_with("HTTP/1.1 200 OK\r\n"), "{answer}");
    assert!(answer.ends_with("\r\n\r\n/hello"), "{answer}");
    server.task.await.unwrap().unwrap();
}

#[tokio::test]
async fn the_first_bytes_may_come_one_by_one() {
    for (wire, expected) in [
        (PREFACE, Version::Http2),
        (b"PRI * HTTP/1.1\r\n", Version::Http1),
        (b"P", Version::Http1),
        (b"GET / HTTP/1.1\r\n", Version::Http1),
    ] {
        let (mut client, mut server) = duplex(1);
        let writer = tokio::spawn(async move {
            // The reader may have seen enough before all is written.
            let _ = client.write_all(wire).await;
        });
        let (first, version) = first_bytes(&mut server).await.unwrap();
        assert_eq!(version, expected);
        assert!(wire.starts_with(&first));
        drop(server);
        writer.await.unwrap();
    }
}

#[tokio::test]
async fn a_connection_that_says_nothing_ends_with_the_server() {
    let (stream, server) = start();
    server.stop.send(true).unwrap();
    server.task.await.unwrap().unwrap();
    drop(stream);
}

#[tokio::test]
async fn a_head_that_is_too_large_is_refused() {
    let (mut stream, server) = start();
    let wire = format!("GET / HTTP/1.1\r\nx: {}\r\n\r\n", "y".repeat(2 << 20));
    let (mut read, mut write) = tokio::io::split(&mut stream);
    let write = async {
        // The server answers and closes before it has read all of it.
        let _ = write.write_all(wire.as_bytes()).await;
    };
    let mut answer = Vec::new();
    let (_, _) = tokio::join!(write, read.read_to_end(&mut answer));
    assert!(answer.starts_with(b"HTTP/1.1 431 "), "{}", String::from_utf8_lossy(&answer));
    let _ = server.task.await.unwrap();
}

/// A client may close its sending side before it has read the answer (`nc -N`). hyper drops the rest of an answer when it hears
/// of that, so it hears of it only when the client has taken everything.
#[tokio::test]
async fn a_half_closed_client_gets_the_whole_response() {
    let (mut stream, server) = start_within(1_024);
    let path = format!("/{}", "x".repeat(40_000));
    stream.write_all(format!("GET {path} HTTP/1.1\r\nhost: x\r\n\r\n").as_bytes()).await.unwrap();
    let mut answer = vec![0; 100];
    stream.read_exact(&mut answer).await.unwrap();
    stream.shutdown().await.unwrap();
    // The server hears of it while most of the answer is still to be taken.
    for _ in 0..1_000 {
        tokio::task::yield_now().await;
    }
    stream.read_to_end(&mut answer).await.unwrap();
    assert!(answer.ends_with(format!("\r\n\r\n{path}").as_bytes()), "{} bytes", answer.len());
    server.task.await.unwrap().unwrap();
}

const TWO_LINES: &str = "4\r\none\n\r\n4\r\ntwo\n\r\n0\r\n\r\n";

/// What a client that closes after its last request is told.
async fn told(wire: &str) -> String {
    let (mut stream, server) = start();
    stream.write_all(wire.as_bytes()).await.unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    server.task.await.unwrap().unwrap();
    answer
}

#[tokio::test]
async fn a_streaming_response_is_followed_by_the_next_responses() {
    let lines = "GET /lines HTTP/1.1\r\nhost: x\r\n\r\n";
    let last = "GET /last HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n";
    let answer = told(&format!("{lines}{lines}{last}")).await;
    let parts: Vec<&str> = answer.split("HTTP/1.1 200 OK\r\n").collect();
    assert_eq!(parts.len(), 4, "{answer}");
    for part in &parts[1..3] {
        assert!(part.contains("Transfer-Encoding: chunked\r\n") && part.contains("Date: "), "{part}");
        assert!(part.ends_with(&format!("\r\n\r\n{TWO_LINES}")), "{part}");
    }
    assert!(parts[3].ends_with("\r\n\r\n/last"), "{answer}");
}

#[tokio::test]
async fn a_streaming_response_may_close_its_connection() {
    let answer = told("GET /lines HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n").await;
    assert!(answer.contains("\r\nConnection: close\r\n") && answer.ends_with(TWO_LINES), "{answer}");
    let old = told("GET /lines HTTP/1.0\r\n\r\n").await;
    assert!(old.ends_with("\r\n\r\none\ntwo\n"), "{old}");
}

#[tokio::test]
async fn a_waiting_stream_ends_cleanly_and_leaks_nothing() {
    let wire = b"GET /waits HTTP/1.1\r\nhost: x\r\n\r\n";
    let begun = async |chunks: &AtomicUsize, count| {
        while chunks.load(Ordering::SeqCst) != count {
            tokio::task::yield_now().await;
        }
    };
    let (mut stream, server) = start();
    stream.write_all(wire).await.unwrap();
    begun(&server.chunks, 1).await;
    drop(stream);
    begun(&server.chunks, 0).await;
    server.task.await.unwrap().unwrap();

    let (mut stream, server) = start();
    stream.write_all(wire).await.unwrap();
    begun(&server.chunks, 1).await;
    server.stop.send(true).unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    assert!(answer.ends_with("\r\n\r\n8\r\nstopped\n\r\n0\r\n\r\n"), "{answer}");
    server.task.await.unwrap().unwrap();
}
