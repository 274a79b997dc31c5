//! Escapes each `#` in the target of an HTTP/1 request for a v2 key, before hyper sees it.
//!
//! In etcd, the `#` is a part of the key. hyper would cut the path there, and the request would change another key. Only
//! request heads are changed. After a request of unknown length, all further bytes pass unchanged.

use crate::socket::forward_writes;
use bytes::{Buf, BytesMut};
use httparse::{EMPTY_HEADER, Status};
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

const HEAD_BYTES_MAX: usize = 16 << 10;
const HEADERS_MAX: usize = 32;
const ALL: usize = usize::MAX;

pub(super) struct HashEscaper<S> {
    stream: S,
    /// Bytes that were read and not passed on.
    held: BytesMut,
    /// How many bytes may pass before the next request begins.
    passing: usize,
}

impl<S> HashEscaper<S> {
    pub(super) fn new(stream: S) -> Self {
        Self { stream, held: BytesMut::new(), passing: 0 }
    }
}

/// Escapes the head with which `held` begins. Returns the length of its request, or 0 if the head is incomplete.
fn escape_head(held: &mut BytesMut) -> usize {
    let mut headers = [EMPTY_HEADER; HEADERS_MAX];
    let mut head = httparse::Request::new(&mut headers);
    let length = match head.parse(held) {
        Ok(Status::Complete(length)) => length.saturating_add(body_length(head.headers).unwrap_or(ALL)),
        Ok(Status::Partial) if held.len() < HEAD_BYTES_MAX => return 0,
        _ => ALL,
    };
    let Some(path) = head.path.filter(|path| path.starts_with("/v2/keys") && path.contains('#')) else { return length };

    let (start, escaped) = (path.as_ptr().addr() - held.as_ptr().addr(), path.replace('#', "%23"));
    let length = length.saturating_add(escaped.len() - path.len());
    *held = [&held[..start], escaped.as_bytes(), &held[start + path.len()..]].concat()[..].into();
    length
}

/// Returns `None` unless the next request follows after a known number of bytes. hyper refuses lengths that differ.
fn body_length(headers: &[httparse::Header<'_>]) -> Option<usize> {
    let find = |name| headers.iter().find(|header| header.name.eq_ignore_ascii_case(name));
    if find("transfer-encoding").or(find("upgrade")).is_some() {
        return None;
    }
    find("content-length").map_or(Some(0), |header| str::from_utf8(header.value).ok()?.parse().ok())
}

impl<S: AsyncRead + Unpin> AsyncRead for HashEscaper<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Self { stream, held, passing } = self.get_mut();
        loop {
            if *passing == 0 && !held.is_empty() {
                *passing = escape_head(held);
            }
            if *passing > 0 && !held.is_empty() {
                let given = held.len().min(*passing).min(out.remaining());
                out.put_slice(&held[..given]);
                *passing -= given;
                // An idle connection keeps no buffer.
                if given == held.len() {
                    *held = BytesMut::new()
                } else {
                    held.advance(given)
                }
                return Poll::Ready(Ok(()));
            }

            let before = out.filled().len();
            ready!(Pin::new(&mut *stream).poll_read(cx, out))?;
            let new = &out.filled()[before..];
            if held.is_empty() && new.len() <= *passing {
                *passing -= new.len();
                return Poll::Ready(Ok(()));
            }
            if new.is_empty() {
                *passing = ALL;
            }
            held.extend_from_slice(new);
            out.set_filled(before);
        }
    }
}

forward_writes!(HashEscaper<S>: Self { stream, .. } => stream);

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::AsyncReadExt;

    #[tokio::test]
    async fn only_the_targets_of_v2_requests_change() {
        let decoy = "GET /v2/keys/# HTTP/1.1\r\n\r\n";
        let wire = |sign: &str| {
            let put = format!("PUT /v2/keys/a{sign}b HTTP/1.1\r\nX: #\r\n");
            let sized = format!("{put}content-length: {}\r\n\r\n{decoy}", decoy.len());
            format!("GET /# HTTP/1.1\r\n\r\n{sized}{sized}{put}Transfer-Encoding: chunked\r\n\r\n{decoy}")
        };

        let sent = wire("#");
        for cut in 0..sent.len() {
            let ((first, second), mut seen) = (sent.as_bytes().split_at(cut), String::new());
            HashEscaper::new(AsyncReadExt::chain(first, second)).read_to_string(&mut seen).await.unwrap();
            assert_eq!(seen, wire("%23"), "cut at {cut}");
        }
    }
}
