//! Serves an HTTP/1 connection with hyper, and takes it from hyper for long-lived responses and protocol upgrades.
//!
//! hyper's buffers would cost 30 KB for each of many thousand waiting watchers, so [`StreamingResponse`] writes such responses.
//! Afterwards hyper continues with the next request. Invariant: hyper has no unwritten bytes when it loses the
//! connection.

use super::half_close::{Exchange, HalfClose};
use super::head::begin_head;
use super::partial_head::{PartialHead, ServedBody};
use super::stop::Stop;
use super::streaming_response::{Ended, StreamingResponse};
use super::{HEAD_BYTES_MAX, Rewound, ServeError};
use crate::grpc::body::ReplyBody;
use crate::memory::ConnectionHandle;
use crate::routes::waits_for_others;
use bytes::Bytes;
use http::header::{CONNECTION, HeaderValue};
use http::response::Parts;
use http::{Method, Request, Response, Version};
use http_body::Body;
use hyper::body::Incoming;
use hyper::server::conn::http1::{self, Builder};
use hyper::service::{HttpService, service_fn};
use hyper_util::rt::TokioIo;
use std::convert::Infallible;
use std::future::{pending, poll_fn};
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::sync::watch;
use tokio::task::coop::unconstrained;

/// Serves a connection until it closes, or until the current request is answered after `shutdown` turned true.
/// Unsent bytes count against the limits of `connection`.
pub(super) async fn serve<S, A, F>(
    mut stream: Rewound<S>,
    handler: A,
    connection: &ConnectionHandle,
    shutdown: watch::Receiver<bool>,
) -> Result<(), ServeError>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    A: Fn(Request<Incoming>) -> F + Send + 'static,
    F: Future<Output = Response<ReplyBody>> + Send + 'static,
{
    let exchange = Arc::<Exchange>::default();
    let head = PartialHead::new(connection.clone());
    let (shared, shared_head, counted) = (exchange.clone(), head.clone(), connection.clone());
    let mut service = service_fn(move |request: Request<Incoming>| {
        let serving = shared_head.complete();
        let may_detach = may_detach(&request);
        let ends = |value: &HeaderValue| !value.as_bytes().eq_ignore_ascii_case(b"keep-alive");
        let closes = may_detach && request.headers().get(CONNECTION).is_some_and(ends);
        // A client that has disconnected must not get the lock or the leadership that it waited for.
        let waits = waits_for_others(request.uri().path());
        let is_tunnel = request.method() == Method::CONNECT;
        shared.is_response_due.store(!waits, Ordering::Relaxed);
        let (response_future, shared, call) = (handler(request), shared.clone(), counted.uncounted());
        async move {
            let mut response = response_future.await;
            shared.is_response_due.store(false, Ordering::Relaxed);

            // A refused waiter must not keep the connection that the holder needs for its unlock. The bytes after a CONNECT were
            // meant for the tunnel, and must not be taken for a request.
            if is_tunnel || waits && response.status().is_server_error() {
                response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            }

            if may_detach
                && matches!(response.body(), ReplyBody::Text(_) | ReplyBody::Events(_) | ReplyBody::Upgraded(_))
            {
                *shared.detached.lock() = Some((response, closes));
                // `serve_with_hyper` takes the response from there, and drops this future together with hyper's state.
                return pending().await;
            }
            Ok::<_, Infallible>(response.map(|body| serving.attach(call.attach_to_body(body, None))))
        }
    });
    loop {
        // The box frees hyper's state while a response is streamed.
        let serving = Box::pin(serve_with_hyper(stream, service, &exchange, &head, shutdown.clone()));
        let Some((detached, kept)) = serving.await? else { return Ok(()) };
        let (parts, body) = detached.response.into_parts();
        if let ReplyBody::Upgraded(upgrade_handler) = body {
            let stream = send_head(detached.stream, detached.read_ahead, parts).await?;
            upgrade_handler(Box::new(stream)).await;
            return Ok(());
        }
        service = kept;
        let response = Response::from_parts(parts, body);
        let streaming =
            StreamingResponse::new(detached.stream, detached.read_ahead, response, connection, detached.closes);
        stream = match streaming.send().await? {
            Ended::KeepsAlive(stream) => stream,
            Ended::Closed => return Ok(()),
        };
    }
}

/// Returns whether the response may be sent without hyper. That requires that the whole request has been read.
fn may_detach(request: &Request<Incoming>) -> bool {
    request.method() == Method::GET && request.version() == Version::HTTP_11 && request.body().is_end_stream()
}

/// A connection that was taken from hyper, and the response that must be sent on it.
struct Detached<S> {
    stream: Rewound<S>,
    /// The bytes that hyper has read after the end of the request.
    read_ahead: Bytes,
    response: Response<ReplyBody>,
    /// Whether the client asked to close the connection after the response.
    closes: bool,
}

/// Sends the head of a response. The returned stream replays `read_ahead` first.
async fn send_head<S>(mut stream: Rewound<S>, read_ahead: Bytes, parts: Parts) -> io::Result<Rewound<S>>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let mut head = begin_head(&parts);
    head.extend_from_slice(b"\r\n");
    stream.write_all(&head).await?;
    stream.flush().await?;
    // Copy the bytes, because a slice would keep hyper's whole buffer alive.
    stream.first = [&read_ahead[..], &stream.first].concat().into();
    Ok(stream)
}

/// Lets hyper serve a connection until there is a response that hyper does not send. Returns `None` if the connection ends
/// first.
async fn serve_with_hyper<S, V>(
    stream: Rewound<S>,
    service: V,
    exchange: &Arc<Exchange>,
    head: &Arc<PartialHead>,
    mut shutdown: watch::Receiver<bool>,
) -> Result<Option<(Detached<S>, V)>, ServeError>
where
    S: AsyncRead + AsyncWrite + Unpin,
    V: HttpService<Incoming, ResBody = ServedBody, Error = Infallible>,
{
    let io = TokioIo::new(HalfClose::new(stream, exchange.clone(), head.clone()));
    // No timer is set, so an idle connection may stay open, as in etcd. TCP keepalive detects a client whose machine is gone.
    let mut builder = Builder::new();
    builder.max_header_size(HEAD_BYTES_MAX).max_buf_size(HEAD_BYTES_MAX).title_case_headers(true);
    let mut connection = builder.serve_connection(io, service);
    let changes = shutdown.clone();
    let stopping = pin!(unconstrained(shutdown.wait_for(|stop| *stop)));
    let mut stop = Stop::new(&changes, stopping);
    let mut is_stopping = false;
    let ended = poll_fn(|cx| {
        if !is_stopping && stop.poll(cx).is_ready() {
            is_stopping = true;
            Pin::new(&mut connection).graceful_shutdown();
        }
        match Pin::new(&mut connection).poll(cx) {
            Poll::Ready(result) => Poll::Ready(Err(result)),
            Poll::Pending if exchange.is_write_blocked.load(Ordering::Relaxed) => Poll::Pending,
            Poll::Pending => {
                exchange.detached.lock().take().map_or(Poll::Pending, |detached| Poll::Ready(Ok(detached)))
            }
        }
    })
    .await;
    match ended {
        Err(result) => Ok(result.map(|()| None)?),
        Ok((response, closes)) => {
            let http1::Parts { io, read_buf, service, .. } = connection.into_parts();
            let stream = io.into_inner().into_inner();
            Ok(Some((Detached { stream, read_ahead: read_buf, response, closes }, service)))
        }
    }
}

#[cfg(test)]
mod tests;
