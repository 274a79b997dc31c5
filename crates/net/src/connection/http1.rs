//! Serves an HTTP/1 connection with hyper, and takes it from hyper for long-lived responses and protocol upgrades.
//!
//! hyper's buffers would cost 30 KB for each of many thousand waiting watchers, so [`Lasting`] writes such responses.
//! Afterwards hyper continues with the next request. Invariant: hyper has no unwritten bytes when it loses the
//! connection.

use super::half_close::{Exchange, HalfClose};
use super::head::begin_head;
use super::lasting::{Ended, Lasting};
use super::stop::Stop;
use super::{HEAD_BYTES_MAX, Rewound, ServeError};
use crate::grpc::body::ReplyBody;
use crate::load::{CountedBody, Opened};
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
    answer: A,
    connection: &Opened,
    shutdown: watch::Receiver<bool>,
) -> Result<(), ServeError>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    A: Fn(Request<Incoming>) -> F + Send + 'static,
    F: Future<Output = Response<ReplyBody>> + Send + 'static,
{
    let exchange = Arc::<Exchange>::default();
    let (own, counted) = (exchange.clone(), connection.clone());
    let mut service = service_fn(move |request: Request<Incoming>| {
        let may_last = may_last(&request);
        let ends = |value: &HeaderValue| !value.as_bytes().eq_ignore_ascii_case(b"keep-alive");
        let closes = may_last && request.headers().get(CONNECTION).is_some_and(ends);
        // Whoever hung up must not get what it waited for.
        own.is_awaited.store(!waits_for_others(request.uri().path()), Ordering::Relaxed);
        let (answered, own, call) = (answer(request), own.clone(), counted.uncounted());
        async move {
            let response = answered.await;
            own.is_awaited.store(false, Ordering::Relaxed);
            if may_last && matches!(response.body(), ReplyBody::Text(_) | ReplyBody::Events(_) | ReplyBody::Switched(_))
            {
                *own.lasting.lock() = Some((response, closes));
                // `converse` finds it there, and this is dropped with hyper's part.
                return pending().await;
            }
            Ok::<_, Infallible>(response.map(|body| call.answer(body, None)))
        }
    });
    loop {
        // The box frees hyper's state while a response lasts.
        let conversation = Box::pin(converse(stream, service, &exchange, shutdown.clone()));
        let Some((taken, kept)) = conversation.await? else { return Ok(()) };
        let (parts, body) = taken.response.into_parts();
        if let ReplyBody::Switched(successor) = body {
            let stream = send_head(taken.stream, taken.ahead, parts).await?;
            successor(Box::new(stream)).await;
            return Ok(());
        }
        service = kept;
        let response = Response::from_parts(parts, body);
        stream = match Lasting::new(taken.stream, taken.ahead, response, connection, taken.closes).send().await? {
            Ended::KeepsAlive(stream) => stream,
            Ended::Closed => return Ok(()),
        };
    }
}

/// Whether an answer may be taken from hyper: nothing of the request is still to be read.
fn may_last(request: &Request<Incoming>) -> bool {
    request.method() == Method::GET && request.version() == Version::HTTP_11 && request.body().is_end_stream()
}

/// A connection that was taken from hyper, with the answer that is to be sent.
struct Taken<S> {
    stream: Rewound<S>,
    /// What the client said beyond its request.
    ahead: Bytes,
    response: Response<ReplyBody>,
    /// Whether the client wants the connection to end with the answer.
    closes: bool,
}

/// Sends an answer's head; what the client said beyond its request is read next.
async fn send_head<S>(mut stream: Rewound<S>, ahead: Bytes, answer: Parts) -> io::Result<Rewound<S>>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let mut head = begin_head(&answer);
    head.extend_from_slice(b"\r\n");
    stream.write_all(&head).await?;
    stream.flush().await?;
    // A copy: what hyper read into would stay.
    stream.first = [&ahead[..], &stream.first].concat().into();
    Ok(stream)
}

/// Lets hyper serve a connection until it ends (`None`), or until there is an answer that it does not send.
async fn converse<S, V>(
    stream: Rewound<S>,
    service: V,
    exchange: &Arc<Exchange>,
    mut shutdown: watch::Receiver<bool>,
) -> Result<Option<(Taken<S>, V)>, ServeError>
where
    S: AsyncRead + AsyncWrite + Unpin,
    V: HttpService<Incoming, ResBody = CountedBody<ReplyBody>, Error = Infallible>,
{
    let io = TokioIo::new(HalfClose::new(stream, exchange.clone()));
    // Without a timer: an idle connection may stay, as at etcd, and TCP tells when the client's machine is gone.
    let mut builder = Builder::new();
    builder.max_header_size(HEAD_BYTES_MAX).max_buf_size(HEAD_BYTES_MAX).title_case_headers(true);
    let mut connection = builder.serve_connection(io, service);
    let changes = shutdown.clone();
    let coming = pin!(unconstrained(shutdown.wait_for(|stop| *stop)));
    let mut stop = Stop::new(&changes, coming);
    let mut is_stopping = false;
    let ended = poll_fn(|cx| {
        if !is_stopping && stop.poll(cx).is_ready() {
            is_stopping = true;
            Pin::new(&mut connection).graceful_shutdown();
        }
        match Pin::new(&mut connection).poll(cx) {
            Poll::Ready(result) => Poll::Ready(Err(result)),
            Poll::Pending if exchange.is_write_blocked.load(Ordering::Relaxed) => Poll::Pending,
            Poll::Pending => exchange.lasting.lock().take().map_or(Poll::Pending, |lasting| Poll::Ready(Ok(lasting))),
        }
    })
    .await;
    match ended {
        Err(result) => Ok(result.map(|()| None)?),
        Ok((response, closes)) => {
            let http1::Parts { io, read_buf, service, .. } = connection.into_parts();
            let stream = io.into_inner().into_inner();
            Ok(Some((Taken { stream, ahead: read_buf, response, closes }, service)))
        }
    }
}

#[cfg(test)]
mod tests;
