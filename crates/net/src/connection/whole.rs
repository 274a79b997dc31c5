//! HTTP/1 requests about v2 keys that are short and ask for nothing but an answer.
//!
//! Who asks often asks like that, and a get costs less than by way of hyper. Invariants: what is
//! read here hyper would read as the same, and the answer is the same bytes; whatever is not that simple is hyper's as it came, and so is all that follows on its connection.

use super::Rewound;
use super::head::{Clock, begin_head};
use super::stop::Stop;
use crate::grpc::body::{Answering, ReplyBody};
use crate::load::Opened;
use bytes::Bytes;
use http::header::{
    CONNECTION, CONTENT_LENGTH, EXPECT, HeaderMap, HeaderName, HeaderValue, TRANSFER_ENCODING, UPGRADE,
};
use http::{Method, Request, Response, StatusCode, Uri};
use httparse::{EMPTY_HEADER, Status};
use memchr::memmem;
use std::future::poll_fn;
use std::io::{self, Write as _};
use std::mem::MaybeUninit;
use std::ops::ControlFlow::{self, Break, Continue};
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::sync::watch;
use tokio::task::coop::unconstrained;

/// What is asked for here. Such an answer begins at once, or when the cluster has decided. Those of the JSON gateway may wait
/// for other clients, and must end with their own, which is hyper's to see.
const PREFIX: &str = "/v2/keys";

/// A request that is longer is hyper's, bytes.
const REQUEST_BYTES_MAX: usize = 16 << 10;

/// So is one with more headers.
const HEADERS_MAX: usize = 24;

/// Content that is sent in one piece with its head, bytes at the most.
const JOINED_BYTES_MAX: usize = 64 << 10;

/// Who answers such requests.
pub type Answerer = Box<dyn Fn(Request<Bytes>) -> Answering + Send + Sync>;

/// Why no further request is answered here.
pub(super) enum Ended<S> {
    /// This one is hyper's: all of it is still to be read.
    Other(Rewound<S>),
    /// An answer lasts.
    Lasts(Rewound<S>, Response<ReplyBody>),
    /// The connection is over.
    Closed,
}

/// Answers requests until there is one that is not of this kind.
pub(super) async fn converse<S>(
    mut stream: Rewound<S>,
    answer: &Answerer,
    connection: &Opened,
    shutdown: watch::Receiver<bool>,
) -> io::Result<Ended<S>>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let (mut stopping, mut clock) = (shutdown.clone(), Clock::default());
    let coming = pin!(unconstrained(stopping.wait_for(|stop| *stop)));
    let mut stop = Stop::new(&shutdown, coming);
    loop {
        let next = poll_fn(|cx| match poll_next(&mut stream, cx) {
            // Whose body is on its way is answered, too.
            Poll::Pending if memmem::find(&stream.first, b"\r\n\r\n").is_some() => Poll::Pending,
            Poll::Pending => stop.poll(cx).map(|()| Ok(Break(Over::End))),
            next => next,
        });
        let request = match next.await? {
            Continue(request) => request,
            Break(Over::Other) => return Ok(Ended::Other(stream)),
            Break(Over::End) => return Ok(Ended::Closed),
        };
        let (mut parts, body) = answer(request).await.into_parts();
        let content = match body {
            ReplyBody::Content(content) => content,
            ReplyBody::Empty => Bytes::new(),
            body => return Ok(Ended::Lasts(stream, Response::from_parts(parts, body))),
        };
        if *shutdown.borrow() {
            parts.headers.insert(CONNECTION, HeaderValue::from_static("close"));
        }
        let mut wire = begin_head(&parts);
        if !matches!(parts.status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED) {
            let _ = write!(wire, "Content-Length: {}\r\n", content.len());
        }
        clock.put_date(&mut wire);
        wire.extend_from_slice(b"\r\n");
        if content.len() <= JOINED_BYTES_MAX {
            wire.extend_from_slice(&content);
            stream.write_all(&wire).await?;
        } else {
            let _held = connection.waits(content.len());
            stream.write_all(&wire).await?;
            stream.write_all(&content).await?;
        }
        stream.flush().await?;
        if parts.headers.contains_key(CONNECTION) {
            stream.shutdown().await?;
            return Ok(Ended::Closed);
        }
    }
}

/// Why no request of this kind follows.
enum Over {
    /// Another one does.
    Other,
    /// The client says nothing more.
    End,
}

/// Reads a request if it is there. What does not belong to it is read again next time.
fn poll_next<S>(stream: &mut Rewound<S>, cx: &mut Context<'_>) -> Poll<io::Result<ControlFlow<Over, Request<Bytes>>>>
where
    S: AsyncRead + Unpin,
{
    // On the stack: a connection that waits holds no buffer.
    let mut space = [MaybeUninit::uninit(); REQUEST_BYTES_MAX];
    let mut read = ReadBuf::uninit(&mut space);
    let (next, used) = loop {
        let before = read.filled().len();
        match Pin::new(&mut *stream).poll_read(cx, &mut read) {
            Poll::Pending => {
                // Many clients send head and body apart.
                stream.first = Bytes::copy_from_slice(read.filled());
                return Poll::Pending;
            }
            Poll::Ready(outcome) => outcome?,
        }
        match parse(read.filled()) {
            _ if read.filled().len() == before => break (Break(if before == 0 { Over::End } else { Over::Other }), 0),
            Ok(Some((request, bytes))) => break (Continue(request), bytes),
            Ok(None) if read.remaining() > 0 => {}
            Ok(None) | Err(Unusual) => break (Break(Over::Other), 0),
        }
    };
    let rest = &read.filled()[used..];
    if !rest.is_empty() {
        stream.first = [rest, &stream.first].concat().into();
    }
    Poll::Ready(Ok(next))
}

/// Something that hyper looks at.
struct Unusual;

/// The request that some bytes begin with, and how many it took; `None`: more of it must come.
fn parse(bytes: &[u8]) -> Result<Option<(Request<Bytes>, usize)>, Unusual> {
    let mut headers = [EMPTY_HEADER; HEADERS_MAX];
    let mut head = httparse::Request::new(&mut headers);
    let body_start = match head.parse(bytes) {
        Ok(Status::Complete(length)) => length,
        Ok(Status::Partial) => return Ok(None),
        Err(_) => return Err(Unusual),
    };
    let method = match head.method {
        Some("GET") => Method::GET,
        Some("PUT") => Method::PUT,
        Some("POST") => Method::POST,
        Some("DELETE") => Method::DELETE,
        _ => return Err(Unusual),
    };
    let is_here = |path: &&str| head.version == Some(1) && path.starts_with(PREFIX);
    let Some(path) = head.path.filter(is_here) else { return Err(Unusual) };
    // The request is copied once, and its parts share that.
    let all = Bytes::copy_from_slice(&bytes[..body_start]);
    let part = |part: &[u8]| {
        let start = part.as_ptr().addr() - bytes.as_ptr().addr();
        all.slice(start..start + part.len())
    };
    // As at etcd it belongs to the key. A library of URLs would drop what follows, and the request would change another one.
    let path = if path.contains('#') { path.replace('#', "%23").into() } else { part(path.as_bytes()) };
    let Ok(uri) = Uri::from_maybe_shared(path) else { return Err(Unusual) };
    let (mut named, mut body_length) = (HeaderMap::with_capacity(head.headers.len()), 0);
    for header in head.headers.iter() {
        let Ok(name) = HeaderName::from_bytes(header.name.as_bytes()) else { return Err(Unusual) };
        let Ok(value) = HeaderValue::from_maybe_shared(part(header.value)) else { return Err(Unusual) };
        match name {
            TRANSFER_ENCODING | EXPECT | UPGRADE => return Err(Unusual),
            CONNECTION if !value.as_bytes().eq_ignore_ascii_case(b"keep-alive") => return Err(Unusual),
            CONTENT_LENGTH => match length(value.as_bytes()) {
                Some(length) if !named.contains_key(CONTENT_LENGTH) => body_length = length,
                _ => return Err(Unusual),
            },
            _ => {}
        }
        named.append(name, value);
    }
    let Some(body) = bytes[body_start..].get(..body_length) else { return Ok(None) };
    let mut request = Request::new(Bytes::copy_from_slice(body));
    (*request.method_mut(), *request.uri_mut(), *request.headers_mut()) = (method, uri, named);
    Ok(Some((request, body_start + body_length)))
}

/// A body's length, if it may be here.
fn length(digits: &[u8]) -> Option<usize> {
    let is_number = !digits.is_empty() && digits.iter().all(u8::is_ascii_digit);
    std::str::from_utf8(digits).ok().filter(|_| is_number)?.parse().ok().filter(|&length| length < REQUEST_BYTES_MAX)
}

#[cfg(test)]
mod tests;
