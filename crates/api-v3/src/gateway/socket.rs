//! The JSON gateway over WebSocket. The client's messages form the request body, and each line of the response is sent as one
//! message.
//!
//! As in etcd, every request is treated as a POST. Browsers cannot set headers, so the token comes in the subprotocol `Bearer,
//! TOKEN` or in the cookie `token`. The connection closes when the response ends. Only the client's messages, whose size is
//! limited, are buffered whole.

#[cfg(test)]
mod fuzz;

use super::handle;
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use futures::stream::{SplitSink, SplitStream, poll_fn};
use futures::{SinkExt, StreamExt};
use http::header::{
    AUTHORIZATION, CONNECTION, COOKIE, HeaderMap, HeaderName, HeaderValue, ORIGIN, REFERER, SEC_WEBSOCKET_ACCEPT,
    SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_PROTOCOL, SEC_WEBSOCKET_VERSION, UPGRADE,
};
use http::{Method, Request, Response, StatusCode, Version};
use http_body::{Body, Frame};
use http_body_util::{BodyExt, StreamBody};
use quorate_api_core::{ApiState, Origin};
use quorate_net::grpc::body::{Duplex, ReplyBody};
use quorate_net::memory::ConnectionHandle;
use quorate_net::reply::refusal;
use quorate_net::routes;
use quorate_proto::method::Kind;
use ring::digest;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy, sink};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::error::Error;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{CloseCode, Data, OpCode};
use tokio_tungstenite::tungstenite::protocol::frame::{CloseFrame, Frame as SocketFrame};
use tokio_tungstenite::tungstenite::protocol::{Message, Role, WebSocketConfig};

/// Maximum size of a client's message. Requests on streams are short, and the memory budget does not count a message while it
/// arrives.
const MESSAGE_BYTES_MAX: usize = 64 << 10;

/// After an oversized message, the server discards input up to these limits, so that the client can receive the close reason.
const DRAIN_BYTES_MAX: u64 = 16 << 20;
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// The size of the read buffer, which even an idle connection holds.
const READ_BYTES: usize = 1 << 10;

/// What a server adds to a client's key before it hashes it (RFC 6455).
const KEY_SUFFIX: &[u8] = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11";

type Socket = WebSocketStream<Box<dyn Duplex>>;

/// Returns whether the request is an upgrade to WebSocket.
pub fn is_upgrade_request(headers: &HeaderMap) -> bool {
    header_contains(headers, CONNECTION, "upgrade") && header_contains(headers, UPGRADE, "websocket")
}

fn header_contains(headers: &HeaderMap, name: HeaderName, word: &str) -> bool {
    let texts = headers.get_all(name).into_iter().filter_map(|value| value.to_str().ok());
    texts.flat_map(|text| text.split(',')).any(|listed| listed.trim().eq_ignore_ascii_case(word))
}

/// Answers the WebSocket handshake for a path of the gateway. The call starts once the connection is upgraded.
pub fn open<B: Body>(api: &Arc<ApiState>, origin: Origin, path: &str, request: &Request<B>) -> Response<ReplyBody> {
    let accept = match accept_key(request) {
        Ok(accept) => accept,
        Err(status) => {
            let text = status.canonical_reason().unwrap_or_default();
            let mut response = refusal(status, format!("{text}\n"));
            response.headers_mut().insert(SEC_WEBSOCKET_VERSION, HeaderValue::from_static("13"));
            return response;
        }
    };

    let mut call_request = Request::new(());
    *call_request.method_mut() = Method::POST;
    *call_request.headers_mut() = call_headers(request.headers());
    let (api, path) = (api.clone(), path.to_owned());
    let mut response = Response::new(ReplyBody::Upgraded(Box::new(move |connection| {
        Box::pin(serve_socket(api, origin, path, call_request, connection))
    })));

    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let headers = response.headers_mut();
    headers.insert(UPGRADE, HeaderValue::from_static("websocket"));
    headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(SEC_WEBSOCKET_ACCEPT, accept);
    if protocol(request.headers()).is_some_and(|protocol| protocol.starts_with("Bearer")) {
        headers.insert(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static("Bearer"));
    }
    response
}

/// Validates the handshake. Returns the value of `Sec-WebSocket-Accept`, or the HTTP status of the error.
fn accept_key<B: Body>(request: &Request<B>) -> Result<HeaderValue, StatusCode> {
    if request.method() != Method::GET {
        return Err(StatusCode::METHOD_NOT_ALLOWED);
    }
    let key = request.headers().get(SEC_WEBSOCKET_KEY).map_or(&b""[..], HeaderValue::as_bytes);
    let is_key = BASE64.decode(key).is_ok_and(|bytes| bytes.len() == 16);
    let is_supported_version = header_contains(request.headers(), SEC_WEBSOCKET_VERSION, "13");
    if !is_key || !is_supported_version || request.version() != Version::HTTP_11 || !request.body().is_end_stream() {
        return Err(StatusCode::BAD_REQUEST);
    }
    let hash = digest::digest(&digest::SHA1_FOR_LEGACY_USE_ONLY, &[key, KEY_SUFFIX].concat());
    Ok(HeaderValue::try_from(BASE64.encode(hash)).expect("base64 is text"))
}

fn protocol(headers: &HeaderMap) -> Option<&str> {
    headers.get(SEC_WEBSOCKET_PROTOCOL)?.to_str().ok()
}

/// Returns the headers that are passed from the handshake to the call: the token, `Origin` and `Referer`.
fn call_headers(headers: &HeaderMap) -> HeaderMap {
    let mut forwarded = HeaderMap::new();
    for name in [ORIGIN, REFERER] {
        if let Some(value) = headers.get(&name) {
            forwarded.insert(name, value.clone());
        }
    }
    let listed = protocol(headers).filter(|protocol| !protocol.is_empty()).map(|protocol| {
        protocol.split_once("Bearer,").map_or(String::new(), |(_, token)| format!("Bearer {}", token.trim_matches(' ')))
    });
    let cookies = headers.get_all(COOKIE).into_iter().filter_map(|value| value.to_str().ok());
    let mut pairs = cookies.flat_map(|text| text.split(';')).filter_map(|pair| pair.trim().split_once('='));
    let from_cookie =
        pairs.find(|(name, _)| *name == "token").map(|(_, token)| format!("Bearer {}", token.trim_matches('"')));
    if let Some(Ok(value)) = from_cookie.or(listed).map(HeaderValue::try_from) {
        forwarded.insert(AUTHORIZATION, value);
    }
    forwarded
}

/// The library's buffer stays as large as the largest frame that it has sent.
const FRAME_BYTES_MAX: usize = 8 << 10;

fn settings() -> WebSocketConfig {
    WebSocketConfig::default()
        .read_buffer_size(READ_BYTES)
        .write_buffer_size(0)
        // The answers to pings of a client that does not read would pile up.
        .max_write_buffer_size(4 * FRAME_BYTES_MAX)
        .max_frame_size(Some(MESSAGE_BYTES_MAX))
        .max_message_size(Some(MESSAGE_BYTES_MAX))
}

/// Runs the call until its response is complete or the client disconnects.
async fn serve_socket(
    api: Arc<ApiState>,
    origin: Origin,
    path: String,
    call_request: Request<()>,
    connection: Box<dyn Duplex>,
) {
    let (mut outgoing, mut messages) =
        Socket::from_raw_socket(connection, Role::Server, Some(settings())).await.split();

    let (body_sender, mut pieces) = mpsc::channel(1);
    // The client's messages form the request body.
    let body = StreamBody::new(poll_fn(move |cx| pieces.poll_recv(cx)).map(Frame::data).map(Ok::<_, Infallible>));

    // If the method takes a single request, the body ends after the first message.
    let is_single_request = routes::find(&path).is_some_and(|method| method.kind() != Kind::BidiStream);
    let is_too_long = tokio::select! {
        is_too_long = forward_requests(&mut messages, body_sender, is_single_request) => is_too_long,
        () = async {
            let response = handle(&api, origin.clone(), &path, call_request.map(|()| body)).await;
            // Sending fails only if the client has disconnected.
            let _ = send_response(&mut outgoing, response.into_body(), &origin.connection).await;
        } => false,
    };

    if is_too_long {
        let reason = format!("a message is longer than {MESSAGE_BYTES_MAX} bytes");
        let _ = outgoing.send(Message::Close(Some(CloseFrame { code: CloseCode::Size, reason: reason.into() }))).await;
    }
    if let Ok(socket) = outgoing.reunite(messages) {
        let mut connection = socket.into_inner();
        let _ = connection.shutdown().await;
        if is_too_long {
            // To close with unread bytes resets the connection, and the client would never see the reason.
            let _ = timeout(DRAIN_TIMEOUT, copy(&mut connection.take(DRAIN_BYTES_MAX), &mut sink())).await;
        }
    }
}

/// Forwards the client's messages to the request body until the connection ends. Returns true if a message was too long.
async fn forward_requests(
    messages: &mut SplitStream<Socket>,
    body_sender: mpsc::Sender<Bytes>,
    is_single_request: bool,
) -> bool {
    let mut body_sender = Some(body_sender);
    loop {
        match messages.next().await {
            Some(Ok(message @ (Message::Text(_) | Message::Binary(_)))) => {
                for piece in [message.into_data(), Bytes::from_static(b"\n")] {
                    if let Some(body_sender) = &body_sender {
                        // The call may stop reading its body and still send a response.
                        let _ = body_sender.send(piece).await;
                    }
                }
                body_sender = body_sender.filter(|_| !is_single_request);
            }
            // The library answers ping and close frames.
            Some(Ok(_)) => {}
            Some(Err(Error::Capacity(_))) => return true,
            Some(Err(_)) | None => return false,
        }
    }
}

/// Sends each line of the response as one message, in several frames if necessary. Unsent bytes count against the connection's
/// memory limit.
async fn send_response(
    outgoing: &mut SplitSink<Socket, Message>,
    mut body: ReplyBody,
    connection: &ConnectionHandle,
) -> Result<(), Error> {
    // The last chunk of an unfinished line. It is held back until it is known whether its frame is the final one.
    let mut held: Option<Bytes> = None;
    let mut kind = Data::Text;
    while let Some(frame) = body.frame().await {
        // An unfinished line gets no final frame, so that the client receives no message with half a document.
        let Ok(frame) = frame else {
            let reason = "the response cannot be completed".into();
            return outgoing.send(Message::Close(Some(CloseFrame { code: CloseCode::Error, reason }))).await;
        };
        let mut bytes = frame.into_data().unwrap_or_default();
        let _held = connection.charge_response(bytes.len());
        while !bytes.is_empty() {
            let most = bytes.len().min(FRAME_BYTES_MAX);
            let end = bytes[..most].iter().position(|byte| *byte == b'\n');
            let mut piece = bytes.split_to(end.map_or(most, |end| end + 1));
            if let Some(begun) = held.take() {
                outgoing.send(fragment(begun, kind, false)).await?;
                kind = Data::Continue;
            }
            let Some(end) = end else {
                held = Some(piece);
                continue;
            };
            piece.truncate(end);
            if piece.is_empty() && kind == Data::Text {
                continue;
            }
            outgoing.send(fragment(piece, kind, true)).await?;
            kind = Data::Text;
        }
    }
    match held {
        Some(last) => outgoing.send(fragment(last, kind, true)).await,
        None => Ok(()),
    }
}

fn fragment(bytes: Bytes, kind: Data, is_last: bool) -> Message {
    Message::Frame(SocketFrame::message(bytes, OpCode::Data(kind), is_last))
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::Empty;
    use quorate_net::memory::MemoryPool;

    fn headers(pairs: &[(HeaderName, &'static str)]) -> HeaderMap {
        pairs.iter().map(|(name, value)| (name.clone(), HeaderValue::from_static(value))).collect()
    }

    #[test]
    fn a_handshake_is_answered_as_the_standard_says() {
        let mut request = Request::new(Empty::<Bytes>::new());
        *request.headers_mut() = headers(&[
            (CONNECTION, "keep-alive, Upgrade"),
            (UPGRADE, "WebSocket"),
            (SEC_WEBSOCKET_KEY, "dGhlIHNhbXBsZSBub25jZQ=="),
        ]);
        assert!(is_upgrade_request(request.headers()));
        assert_eq!(accept_key(&request), Err(StatusCode::BAD_REQUEST), "without a version");
        request.headers_mut().insert(SEC_WEBSOCKET_VERSION, HeaderValue::from_static("13"));
        assert_eq!(accept_key(&request).expect("a key"), "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=");
        *request.method_mut() = Method::POST;
        assert_eq!(accept_key(&request), Err(StatusCode::METHOD_NOT_ALLOWED));
        assert!(!is_upgrade_request(&headers(&[(CONNECTION, "Upgrade, HTTP2-Settings"), (UPGRADE, "h2c")])));
    }

    #[test]
    fn tokens_come_as_browsers_can_send_them() {
        let token = |pairs: &[(HeaderName, &'static str)]| {
            call_headers(&headers(pairs)).get(AUTHORIZATION).map(|value| value.to_str().expect("text").to_owned())
        };
        assert_eq!(token(&[(AUTHORIZATION, "a")]), None);
        assert_eq!(token(&[(SEC_WEBSOCKET_PROTOCOL, "Bearer, a")]).as_deref(), Some("Bearer a"));
        assert_eq!(token(&[(SEC_WEBSOCKET_PROTOCOL, "json")]).as_deref(), Some(""));
        assert_eq!(token(&[(COOKIE, "x=y; token=\"a\"; token=b")]).as_deref(), Some("Bearer a"));
        assert_eq!(token(&[(COOKIE, "x=y"), (SEC_WEBSOCKET_PROTOCOL, "Bearer,b")]).as_deref(), Some("Bearer b"));
    }

    #[tokio::test]
    async fn a_long_line_passes_a_bounded_buffer() {
        let (ours, theirs) = tokio::io::duplex(1 << 20);
        let ours: Box<dyn Duplex> = Box::new(ours);
        let (mut outgoing, _) = Socket::from_raw_socket(ours, Role::Server, Some(settings())).await.split();
        let line = "x".repeat(20 * FRAME_BYTES_MAX);
        let body = ReplyBody::Content(format!("{line}\n").into());
        send_response(&mut outgoing, body, &MemoryPool::new().unattributed()).await.expect("somebody listens");

        let mut client = WebSocketStream::from_raw_socket(theirs, Role::Client, None).await;
        assert_eq!(client.next().await.expect("a message").expect("a whole one").into_data(), line);
        assert!(settings().max_write_buffer_size < line.len());
    }

    #[tokio::test]
    async fn lines_are_messages_however_they_are_cut() {
        let text = b"one\n{\"two\":2}\n\nthe last";
        for size in 1..=text.len() {
            let (ours, theirs) = tokio::io::duplex(10);
            let ours: Box<dyn Duplex> = Box::new(ours);
            let (mut outgoing, _) = Socket::from_raw_socket(ours, Role::Server, None).await.split();
            let pieces: Vec<Bytes> = text.chunks(size).map(Bytes::copy_from_slice).collect();
            let sending = async {
                let body = ReplyBody::Text(Box::pin(futures::stream::iter(pieces)));
                send_response(&mut outgoing, body, &MemoryPool::new().unattributed()).await.expect("somebody listens");
            };
            let mut client = WebSocketStream::from_raw_socket(theirs, Role::Client, None).await;
            let receiving = async {
                let mut received = Vec::new();
                while received.len() < 3 {
                    received.push(client.next().await.expect("a message").expect("a whole one").into_data());
                }
                received
            };
            let ((), received) = tokio::join!(sending, receiving);
            assert_eq!(received, ["one", "{\"two\":2}", "the last"], "{size} bytes at a time");
        }
    }
}
