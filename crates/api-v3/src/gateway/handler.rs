//! Serves one request of the JSON gateway: finds the method, makes the call, and writes the response.

use super::requests::{FramedMessages, JsonValues, NextValue};
use super::{decode, metadata};
use crate::call;
use bytes::Bytes;
use futures::{Stream, StreamExt};
use http::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue, WWW_AUTHENTICATE};
use http::{Request, Response, StatusCode};
use http_body::Body;
use http_body_util::Full;
use quorate_api_core::{ApiState, Origin, Reply};
use quorate_go_compat::json::Escapes;
use quorate_net::grpc::body::{BodyAborted, ChunkStream, ReplyBody};
use quorate_net::grpc::failure::DEADLINE_EXCEEDED;
use quorate_net::grpc::head::CallHead;
use quorate_net::grpc::request::{FRAME_HEAD_BYTES, framed_bytes};
use quorate_net::grpc::status::{Code, Status};
use quorate_net::json::{Extra, Malformed, Printer, print, status_text_with};
use quorate_net::reply::{self, JSON};
use quorate_net::routes;
use quorate_net::scheduler::{self, LARGE_BYTES};
use quorate_proto::descriptor::{self, MessageDescriptor};
use quorate_proto::method::{Kind, Method};
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The factor by which a JSON request may exceed the largest message. Base64 adds a third; the rest allows for field names,
/// whitespace and escapes.
const JSON_FACTOR: usize = 4;

/// The work of parsing one byte of JSON. One unit is the time to encode one byte of a reply.
const PARSE_WORK_PER_BYTE: usize = 8;

/// This header applies only to requests with the content type of a form.
const METHOD_OVERRIDE: HeaderName = HeaderName::from_static("x-http-method-override");
const FORM: &[u8] = b"application/x-www-form-urlencoded";

/// grpc-gateway forwards the content type of the gRPC reply in this header.
const METADATA_CONTENT_TYPE: HeaderName = HeaderName::from_static("grpc-metadata-content-type");
const GRPC_CONTENT: HeaderValue = HeaderValue::from_static("application/grpc");

/// Answers a request whose path, as decoded, lies under [`routes::ROOT`].
pub async fn handle<B>(api: &Arc<ApiState>, origin: Origin, path: &str, request: Request<B>) -> Response<ReplyBody>
where
    B: Body<Data = Bytes> + Unpin + Send + 'static,
{
    let started = Instant::now();
    let (parts, body) = request.into_parts();
    let outcome = async {
        let method = routes::find(path).ok_or_else(|| Status::new(Code::NotFound, "Not Found"))?;
        if !is_post(&parts) {
            return Err(Status::new(Code::Unimplemented, "Method Not Allowed"));
        }
        let metadata = metadata::of_headers(&parts.headers)?;
        let (input, output) = descriptor::method(method.path()).expect("every route's method has its messages");
        let timeout = CallHead::read(&metadata)?.timeout;
        let values = JsonValues::new(body, JSON_FACTOR * api.message_bytes_max(), origin.connection.clone());
        let gateway_call = GatewayCall { api, origin, method, metadata, output, started, timeout };
        match method.kind() {
            Kind::Unary => {
                let message = gateway_call.read(values, input).await?;
                gateway_call.unary(Full::new(message)).await
            }
            Kind::ServerStream => {
                let message = gateway_call.read(values, input).await?;
                gateway_call.stream(Full::new(message)).await
            }
            Kind::BidiStream => gateway_call.stream(FramedMessages::new(values, input)).await,
        }
    };
    outcome.await.unwrap_or_else(|status| error_response(&status))
}

fn is_post(parts: &http::request::Parts) -> bool {
    let overridden = parts
        .headers
        .get(METHOD_OVERRIDE)
        .filter(|_| parts.headers.get(CONTENT_TYPE).is_some_and(|content| content.as_bytes() == FORM))
        .is_some_and(|method| !method.is_empty() && !method.as_bytes().eq_ignore_ascii_case(b"POST"));
    parts.method == http::Method::POST && !overridden
}

/// The state of one call through the gateway.
struct GatewayCall<'a> {
    api: &'a Arc<ApiState>,
    origin: Origin,
    method: Method,
    metadata: HeaderMap,
    output: &'static MessageDescriptor,
    started: Instant,
    timeout: Option<Duration>,
}

impl GatewayCall<'_> {
    /// Reads the request's only message, and returns it in a gRPC frame. A body without a JSON value is an empty message.
    async fn read<B>(&self, values: JsonValues<B>, input: &'static MessageDescriptor) -> Result<Bytes, Status>
    where
        B: Body<Data = Bytes> + Unpin,
    {
        let invalid = |reason: String| Status::new(Code::InvalidArgument, reason);
        let message = match values.first_value().await {
            NextValue::Value(json) => {
                let work = (PARSE_WORK_PER_BYTE * json.len()) as u64;
                if work >= LARGE_BYTES {
                    scheduler::acquire_slot(&self.origin.connection).await;
                    scheduler::record_work(work);
                }
                decode::decode(&json, input).map_err(invalid)?
            }
            NextValue::End => Vec::new(),
            NextValue::InvalidJson(reason) => return Err(invalid(reason)),
            NextValue::Refused(status) => return Err(status),
            NextValue::TooLong(length) => {
                let bytes_max = self.api.message_bytes_max();
                let text = format!("grpc: received message larger than max ({length} vs. {bytes_max})");
                return Err(Status::new(Code::ResourceExhausted, text));
            }
        };
        Ok(framed_bytes(&message))
    }

    /// Fails if the deadline has already passed, so that the call is not started.
    fn check_deadline(&self) -> Result<(), Status> {
        let over = self.timeout.is_some_and(|timeout| self.started.elapsed() >= timeout);
        if over { Err(DEADLINE_EXCEEDED) } else { Ok(()) }
    }

    async fn unary(self, body: Full<Bytes>) -> Result<Response<ReplyBody>, Status> {
        self.check_deadline()?;
        let outcome = call(self.api, self.origin, self.method, &self.metadata, body).await;
        let reply_body = match outcome? {
            Reply::Message(framed) => {
                let text = print(self.output, &framed[FRAME_HEAD_BYTES..], Escapes::Required)?;
                ReplyBody::Content(text.into())
            }
            // A large reply is streamed. If it fails after the first chunk, the status is already sent, so the response is aborted.
            Reply::Stream(chunks) => {
                let mut chunks = chunks.peekable();
                if let Some(Err(status)) = Pin::new(&mut chunks).peek().await {
                    return Err(status.clone());
                }
                ReplyBody::Events(Box::pin(json_chunks(Box::pin(chunks), FramePrinter::new(self.output, Wrapped::No))))
            }
        };
        Ok(ok_response(reply_body))
    }

    async fn stream<B>(self, body: B) -> Result<Response<ReplyBody>, Status>
    where
        B: Body<Data = Bytes> + Unpin + Send + 'static,
    {
        self.check_deadline()?;
        let chunks = match call(self.api, self.origin, self.method, &self.metadata, body).await {
            Ok(Reply::Stream(chunks)) => chunks,
            Ok(Reply::Message(_)) => unreachable!("methods that stream answer with streams"),
            Err(status) => return Ok(stream_error_response(&status)),
        };
        // Wait for the first item before sending the headers, because an error changes the HTTP status.
        let mut chunks = chunks.peekable();
        let head = match Pin::new(&mut chunks).peek().await {
            Some(Ok(_)) => ok_response(()),
            Some(Err(status)) => return Ok(stream_error_response(status)),
            None => Response::new(()),
        };
        let json_chunks = json_chunks(Box::pin(chunks), FramePrinter::new(self.output, Wrapped::AsResult));
        Ok(head.map(|()| ReplyBody::Events(Box::pin(json_chunks))))
    }
}

fn ok_response<T>(body: T) -> Response<T> {
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, JSON);
    response.headers_mut().insert(METADATA_CONTENT_TYPE, GRPC_CONTENT);
    response
}

/// Returns the response for a call that failed before any part of its reply was sent.
fn error_response(status: &Status) -> Response<ReplyBody> {
    // Clients of etcd 3.4 and 3.5, such as Patroni before 4.0.8, read the message from `error`.
    let text = status_text_with(status, Escapes::Required, &[("error", Extra::Text(&status.message))]);
    let mut response = reply::json(http_status(status.code), text);
    if status.code == Code::Unauthenticated
        && let Ok(text) = HeaderValue::from_str(&status.message)
    {
        response.headers_mut().insert(WWW_AUTHENTICATE, text);
    }
    response
}

/// Returns the response for a streaming call whose first item is an error.
fn stream_error_response(status: &Status) -> Response<ReplyBody> {
    reply::json(http_status(status.code), error_line(status))
}

fn error_line(status: &Status) -> Vec<u8> {
    // These are the fields of etcd 3.4 and 3.5. Without `grpc_code`, an older Patroni takes a lost quorum for a lost lock.
    let http = http_status(status.code);
    let older = [
        ("grpc_code", Extra::Number(status.code as u16)),
        ("http_code", Extra::Number(http.as_u16())),
        ("http_status", Extra::Text(http.canonical_reason().unwrap_or_default())),
    ];

    let mut line = b"{\"error\":".to_vec();
    line.extend_from_slice(&status_text_with(status, Escapes::Html, &older));
    line.extend_from_slice(b"}\n");
    line
}

/// The HTTP status for a code, as grpc-gateway maps them.
fn http_status(code: Code) -> StatusCode {
    let number = match code {
        Code::Ok => 200,
        Code::Canceled => 499,
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => 400,
        Code::DeadlineExceeded => 504,
        Code::NotFound => 404,
        Code::AlreadyExists | Code::Aborted => 409,
        Code::PermissionDenied => 403,
        Code::Unauthenticated => 401,
        Code::ResourceExhausted => 429,
        Code::Unimplemented => 501,
        Code::Unavailable => 503,
        Code::Unknown | Code::Internal | Code::DataLoss => 500,
    };
    StatusCode::from_u16(number).expect("three digits")
}

/// Converts a stream of framed messages into JSON. In a stream of results, an error becomes the last line. In a single message,
/// or in the middle of a line, an error aborts the response.
fn json_chunks(chunks: ChunkStream, frames: FramePrinter) -> impl Stream<Item = Result<Bytes, BodyAborted>> + Send {
    futures::stream::unfold(Some((chunks, frames)), |state| async move {
        let (mut chunks, mut frames) = state?;
        loop {
            let mut out = Vec::new();
            let is_between_lines = frames.current.is_none();
            let is_printed = match chunks.next().await {
                Some(Ok(chunk)) => frames.push(&chunk.bytes, &mut out).is_ok(),
                Some(Err(status)) if is_between_lines && frames.wrapped == Wrapped::AsResult => {
                    return Some((Ok(error_line(&status).into()), None));
                }
                None if is_between_lines => return None,
                Some(Err(_)) | None => false,
            };
            if !is_printed {
                return Some((Err(BodyAborted), None));
            }
            if !out.is_empty() {
                // The memory budget counts the length of a chunk, so the chunk must have no spare capacity.
                return Some((Ok(Bytes::from(out.into_boxed_slice())), Some((chunks, frames))));
            }
        }
    })
}

/// Whether each message is a line `{"result":...}`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wrapped {
    No,
    AsResult,
}

/// Prints framed messages as JSON. The input may be split at any byte.
struct FramePrinter {
    message: &'static MessageDescriptor,
    wrapped: Wrapped,
    /// The beginning of a frame's head.
    head: Vec<u8>,
    /// The message that is being printed, and how many of its bytes are to come.
    current: Option<(Printer, usize)>,
}

impl FramePrinter {
    fn new(message: &'static MessageDescriptor, wrapped: Wrapped) -> Self {
        Self { message, wrapped, head: Vec::with_capacity(FRAME_HEAD_BYTES), current: None }
    }

    fn push(&mut self, mut bytes: &[u8], out: &mut Vec<u8>) -> Result<(), Malformed> {
        while !bytes.is_empty() {
            if self.current.is_none() {
                let missing = FRAME_HEAD_BYTES - self.head.len();
                let (head, rest) = bytes.split_at(missing.min(bytes.len()));
                self.head.extend_from_slice(head);
                bytes = rest;
                let Ok([_, length @ ..]) = <[u8; FRAME_HEAD_BYTES]>::try_from(&self.head[..]) else {
                    return Ok(());
                };
                self.head.clear();
                let length = u32::from_be_bytes(length);
                let escapes = match self.wrapped {
                    Wrapped::No => Escapes::Required,
                    Wrapped::AsResult => {
                        out.extend_from_slice(b"{\"result\":");
                        Escapes::Html
                    }
                };
                self.current = Some((Printer::new(self.message, length.into(), escapes, out), length as usize));
            }
            let (printer, left) = self.current.as_mut().expect("it was just begun");
            let (piece, rest) = bytes.split_at((*left).min(bytes.len()));
            printer.push(piece, out)?;
            *left -= piece.len();
            bytes = rest;
            if *left == 0 {
                if !printer.is_done() {
                    return Err(Malformed);
                }
                self.current = None;
                if self.wrapped == Wrapped::AsResult {
                    out.extend_from_slice(b"}\n");
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_net::grpc::body::Chunk;
    use quorate_net::grpc::request::framed;
    use quorate_proto::etcdserverpb::{LeaseKeepAliveResponse, WatchResponse};

    fn wire() -> Vec<u8> {
        let reason = "<".to_owned();
        let watch = WatchResponse { watch_id: 1, cancel_reason: reason, ..Default::default() };
        [framed(&watch), framed(&WatchResponse::default()), framed(&watch)].concat()
    }

    #[test]
    fn frames_are_lines_however_they_are_cut() {
        let one = "{\"result\":{\"watch_id\":\"1\",\"cancel_reason\":\"\\u003c\"}}\n";
        let expected = format!("{one}{{\"result\":{{}}}}\n{one}");
        for size in 1..=wire().len() {
            let mut frames = FramePrinter::new(&descriptor::ETCDSERVERPB_WATCHRESPONSE, Wrapped::AsResult);
            let mut out = Vec::new();
            for piece in wire().chunks(size) {
                frames.push(piece, &mut out).unwrap();
            }
            assert_eq!(String::from_utf8(out).unwrap(), expected, "{size} bytes at a time");
        }
    }

    #[tokio::test]
    async fn a_failure_is_the_last_line() {
        let answer = framed(&LeaseKeepAliveResponse { id: 5, ..Default::default() });
        let chunks = futures::stream::iter([
            Ok(Chunk { bytes: answer.clone(), messages: 1 }),
            Err(Status::new(Code::Unavailable, "etcdserver: no leader")),
            Ok(Chunk { bytes: answer, messages: 1 }),
        ]);
        let frames = FramePrinter::new(&descriptor::ETCDSERVERPB_LEASEKEEPALIVERESPONSE, Wrapped::AsResult);
        let lines: Vec<Bytes> = json_chunks(chunks.boxed(), frames).map(Result::unwrap).collect().await;
        assert_eq!(
            lines,
            [
                &b"{\"result\":{\"ID\":\"5\"}}\n"[..],
                b"{\"error\":{\"code\":14,\"message\":\"etcdserver: no leader\",\"grpc_code\":14,\"http_code\":503,\
                  \"http_status\":\"Service Unavailable\"}}\n"
            ]
        );
    }

    #[tokio::test]
    async fn a_failure_inside_a_message_aborts_the_response() {
        for wrapped in [Wrapped::No, Wrapped::AsResult] {
            for end in [Some(Err(Status::new(Code::DataLoss, "etcdserver: corrupt cluster"))), None] {
                let half = Ok(Chunk { bytes: Bytes::from(wire()).slice(..FRAME_HEAD_BYTES + 2), messages: 0 });
                let chunks = futures::stream::iter([half].into_iter().chain(end)).boxed();
                let frames = FramePrinter::new(&descriptor::ETCDSERVERPB_WATCHRESPONSE, wrapped);
                let pieces: Vec<_> = json_chunks(chunks, frames).collect().await;
                assert!(matches!(pieces[..], [Ok(_), Err(BodyAborted)]), "{wrapped:?}: {pieces:?}");
            }
        }
    }

    #[test]
    fn a_refused_token_sets_www_authenticate() {
        let response = error_response(&Status::new(Code::Unauthenticated, "etcdserver: invalid auth token"));
        assert_eq!(response.status(), StatusCode::UNAUTHORIZED);
        assert_eq!(response.headers()[WWW_AUTHENTICATE], "etcdserver: invalid auth token");
    }
}
