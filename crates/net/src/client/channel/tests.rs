//! Calls over a channel to an HTTP/2 server that answers as each test says.

use std::io;

use crate::grpc::status::{Code, Status, ok_trailers};
use futures::channel::mpsc;
use http::header::CONTENT_TYPE;
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use hyper::server::conn::http2::Builder;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::task::{JoinHandle, yield_now};

use super::*;
use crate::client::http2::stream_body;

const BYTES_MAX: usize = 8;
const MESSAGE: &[u8] = b"\0\0\0\0\x02\x08\x07";

/// An error resets the stream, in the place of the response or of one of its frames.
type Answer = io::Result<Response<RequestBody>>;

fn answer(status: u16, data: &'static [u8], trailers: Option<HeaderMap>) -> Answer {
    let data = (!data.is_empty()).then(|| Frame::data(Bytes::from_static(data)));
    let frames = futures::stream::iter(data.into_iter().chain(trailers.map(Frame::trailers)).map(Ok));
    Ok(Response::builder().status(status).body(StreamBody::new(frames).boxed_unsync()).unwrap())
}

/// Answers each request with its own body, and then leaves the stream open for as long as the client does.
fn echo(request: Request<Incoming>) -> Answer {
    Ok(Response::new(request.into_body().map_err(Into::into).boxed_unsync()))
}

fn success(_: Request<Incoming>) -> Answer {
    answer(200, MESSAGE, Some(ok_trailers()))
}

type Script = fn(Request<Incoming>) -> Answer;

/// Takes one connection, and returns the task that serves it.
async fn serve(listener: &TcpListener, script: Script) -> JoinHandle<hyper::Result<()>> {
    let (stream, _) = listener.accept().await.unwrap();
    let service = service_fn(move |request| std::future::ready(script(request)));
    tokio::spawn(Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(stream), service))
}

/// Returns a channel, the listener that it has connected to, and the task that serves its connection.
async fn connected(script: Script) -> (Channel, TcpListener, JoinHandle<hyper::Result<()>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let target = Target::read(&listener.local_addr().unwrap().to_string()).unwrap();
    let channel = Channel::new(target, String::new(), ChannelSettings::for_tool(None, Duration::ZERO, None));
    let (sender, server) = tokio::join!(channel.connect(), serve(&listener, script));
    sender.unwrap();
    (channel, listener, server)
}

async fn call(channel: &Channel) -> Result<Bytes, ChannelError> {
    channel.unary(Method::Put, HeaderMap::new(), framed(&()), BYTES_MAX).await
}

async fn error_of(script: Script) -> ChannelError {
    call(&connected(script).await.0).await.unwrap_err()
}

/// Ends a connection at the server, and waits until the channel has noticed.
async fn hang_up(server: JoinHandle<hyper::Result<()>>, channel: &Channel) {
    server.abort();
    while channel.connected().is_some() {
        yield_now().await;
    }
}

#[tokio::test]
async fn a_call_has_the_headers_of_grpc() {
    let (channel, ..) = connected(|request| {
        assert_eq!((request.method().as_str(), request.uri().path()), ("POST", "/etcdserverpb.KV/Put"));
        assert_eq!(request.headers()[CONTENT_TYPE], "application/grpc");
        assert_eq!(request.headers()["te"], "trailers");
        assert!(request.headers()[USER_AGENT].as_bytes().starts_with(b"quorate/"));
        success(request)
    })
    .await;
    assert_eq!(call(&channel).await.unwrap(), MESSAGE[5..]);
}

#[tokio::test]
async fn a_bad_response_leaves_the_connection_in_use() {
    let cases: [(Script, Code, &str); 7] = [
        (|_| answer(200, MESSAGE, Some(Status::new(Code::Aborted, "late").trailers())), Code::Aborted, "late"),
        (|_| answer(200, b"", Some(ok_trailers())), Code::Internal, "Missing response message."),
        (|_| answer(200, b"\0\0\0\0\x09", None), Code::ResourceExhausted, "larger than max (9 vs. 8)"),
        (|_| answer(503, b"", None), Code::Unavailable, "HTTP status 503"),
        (|_| answer(500, b"", None), Code::Unknown, "HTTP status 500"),
        (|_| answer(404, b"", None), Code::Unimplemented, "HTTP status 404"),
        (|_| answer(502, b"<html>", None), Code::Unavailable, "HTTP status 502 Bad Gateway"),
    ];
    for (script, code, text) in cases {
        let fault = error_of(script).await;
        assert!(!fault.is_transport_error(), "{fault:?}");
        let error = fault.into_retryable_status();
        assert!(error.code == code && error.message.contains(text), "{error:?} for {text}");
    }
}

/// etcd ends its streams so when it stops. A watch must then go on at another member.
#[tokio::test]
async fn an_end_without_a_status_is_a_transport_error() {
    let fault = error_of(|_| answer(200, MESSAGE, None)).await;
    assert!(fault.is_transport_error());
    assert_eq!(fault.into_retryable_status().code, Code::Unavailable);
}

#[tokio::test]
async fn a_reset_is_a_transport_error() {
    let reset: Script = |_| Err(io::Error::other("reset"));
    let fault = error_of(reset).await;
    assert!(fault.is_transport_error());
    assert!(!fault.is_unprocessed(), "the server may have applied the request");
    let status = fault.into_retryable_status();
    assert_eq!(status.code, Code::Unavailable);
    assert!(
        status.message.starts_with("error reading from server: transport error: stream error received"),
        "{status}"
    );

    let status = Status::from(error_of(reset).await);
    assert_eq!(status.code, Code::Unknown);
    assert!(status.message.starts_with("transport error: stream error received"), "{status}");
}

/// Returns the error of a call to a server that greets, reads the request, and then sends these bytes and hangs up.
async fn error_after(frames: &[u8]) -> ChannelError {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let target = Target::read(&listener.local_addr().unwrap().to_string()).unwrap();
    let channel = Channel::new(target, String::new(), ChannelSettings::for_tool(None, Duration::ZERO, None));

    let server = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        stream.write_all(b"\0\0\0\x04\0\0\0\0\0").await.unwrap();
        let mut received = Vec::new();
        while !received.windows(MESSAGE.len()).any(|window| window == MESSAGE) {
            assert!(stream.read_buf(&mut received).await.unwrap() > 0);
        }
        stream.write_all(frames).await.unwrap();
        stream.shutdown().await.unwrap();
        stream
    };
    let call = channel.unary(Method::Put, HeaderMap::new(), Bytes::from_static(MESSAGE), BYTES_MAX);
    tokio::join!(call, server).0.unwrap_err()
}

#[tokio::test]
async fn only_the_servers_word_makes_a_request_unprocessed() {
    let go_away = |last_stream: u8, code: u8| vec![0, 0, 8, 7, 0, 0, 0, 0, 0, 0, 0, 0, last_stream, 0, 0, 0, code];
    let reset = |code: u8| vec![0, 0, 4, 3, 0, 0, 0, 0, 1, 0, 0, 0, code];
    for (what, frames, is_unprocessed) in [
        ("GOAWAY below the stream", go_away(0, 0), true),
        ("GOAWAY with an error, below the stream", go_away(0, 11), true),
        ("REFUSED_STREAM", reset(7), false),
        ("GOAWAY that includes the stream", go_away(1, 0), false),
        ("GOAWAY with an error that includes the stream", go_away(1, 2), false),
        ("CANCEL", reset(8), false),
        ("the end of the connection", Vec::new(), false),
    ] {
        let error = error_after(&frames).await;
        assert_eq!(error.is_unprocessed(), is_unprocessed, "{what}: {error:?}");
    }
}

#[tokio::test]
async fn a_stream_carries_its_messages_until_the_connection_breaks() {
    let (channel, _listener, server) = connected(echo).await;
    let (mut requests, outgoing) = mpsc::channel(3);
    for number in 1..=3_u64 {
        requests.try_send(number).unwrap();
    }
    let mut replies = channel.open(Method::Watch, HeaderMap::new(), stream_body(outgoing), BYTES_MAX).await.unwrap();
    for number in 1..=3_u64 {
        assert_eq!(replies.next().await.unwrap(), Some(number));
    }

    server.abort();
    let error = replies.next::<u64>().await.unwrap_err().into_retryable_status();
    assert_eq!(error.code, Code::Unavailable);
    assert_eq!(error.message, "error reading from server: error reading a body from connection");
}

#[tokio::test]
async fn calls_share_the_connection_that_replaces_a_closed_one() {
    let (channel, listener, server) = connected(success).await;
    hang_up(server, &channel).await;

    // Only one more connection is served.
    let (first, second, server) = tokio::join!(call(&channel), call(&channel), serve(&listener, success));
    drop(listener);
    assert_eq!(first.unwrap(), second.unwrap());

    hang_up(server, &channel).await;
    let status = Status::from(call(&channel).await.unwrap_err());
    assert!(status.code == Code::Unavailable && status.message.ends_with("connection refused"), "{status}");
}

#[test]
fn a_servers_name_in_requests() {
    let authority = |endpoint: &str| origin(&Target::read(endpoint).unwrap(), "https").to_string();
    assert_eq!(authority("https://a.b:1"), "https://a.b:1/");
    assert_eq!(authority("[::1]:7"), "https://[::1]:7/");
    assert_eq!(authority("unix:///run/a b"), "https://localhost/");
}
