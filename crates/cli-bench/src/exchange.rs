//! Requests over one HTTP/1.1 connection, one after the other.
//!
//! This minimal client handles only the framing. It reads a whole response before it sends the next request. After an
//! error the connection must not be used again.
//!
//! A general client costs as much for a small request as the server under test, and a generator that shares its
//! processors with the server then measures itself.

use bytes::{Buf, BytesMut};
use quorate_net::tls::Stream;
use std::io;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Header lines that an answer may have.
const HEADERS_MAX: usize = 64;
/// Bytes that an answer may have, its head included: a range over everything is no work of a load.
const ANSWER_BYTES_MAX: usize = 64 << 20;
/// Bytes that are read at once: a usual answer whole.
const READ_BYTES: usize = 4 << 10;

/// One connection.
pub(crate) struct Exchange {
    stream: Stream,
    /// What came and belongs to no answer yet.
    input: BytesMut,
}

/// An answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HttpResponse {
    pub(crate) status: u16,
    pub(crate) body: Vec<u8>,
}

/// How the end of a body is found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Framing {
    Length(usize),
    Chunked,
}

impl Exchange {
    pub(crate) fn new(stream: Stream) -> Self {
        Self { stream, input: BytesMut::new() }
    }

    /// Sends a request and waits for its answer.
    ///
    /// # Errors
    /// The connection broke or ended, or what came is no answer in HTTP/1.1 with a length or in chunks.
    pub(crate) async fn ask(&mut self, request: &[u8]) -> io::Result<HttpResponse> {
        self.stream.write_all(request).await?;
        loop {
            if let Some((answer, bytes)) = read_answer(&self.input)? {
                self.input.advance(bytes);
                return Ok(answer);
            }
            if self.input.len() > ANSWER_BYTES_MAX {
                return Err(unreadable("it is too long"));
            }
            self.input.reserve(READ_BYTES);
            if self.stream.read_buf(&mut self.input).await? == 0 {
                return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the server ended the connection"));
            }
        }
    }
}

fn unreadable(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("the answer cannot be read: {why}"))
}

/// The answer that `input` begins with, and how many bytes it takes; `None` if more must come.
fn read_answer(input: &[u8]) -> io::Result<Option<(HttpResponse, usize)>> {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut head = httparse::Response::new(&mut headers);
    let parsed = head.parse(input).map_err(|error| unreadable(&error.to_string()))?;
    let httparse::Status::Complete(head_bytes) = parsed else { return Ok(None) };
    let status = head.code.unwrap_or_default();
    let rest = &input[head_bytes..];
    let body = match framing(head.headers)? {
        Framing::Length(length) => rest.get(..length).map(|body| (body.to_vec(), length)),
        Framing::Chunked => read_chunks(rest)?,
    };
    Ok(body.map(|(body, bytes)| (HttpResponse { status, body }, head_bytes + bytes)))
}

fn framing(headers: &[httparse::Header<'_>]) -> io::Result<Framing> {
    let value = |name: &str| {
        let header = headers.iter().find(|header| header.name.eq_ignore_ascii_case(name))?;
        std::str::from_utf8(header.value).ok()
    };
    if value("transfer-encoding").is_some_and(|coding| coding.eq_ignore_ascii_case("chunked")) {
        return Ok(Framing::Chunked);
    }
    let length = value("content-length").and_then(|length| length.parse().ok());
    length.map(Framing::Length).ok_or_else(|| unreadable("it says neither its length nor that it comes in chunks"))
}

/// A body in chunks (RFC 9112, 7.1) without their sizes, and how many bytes it took with them; `None` if more must
/// come.
fn read_chunks(input: &[u8]) -> io::Result<Option<(Vec<u8>, usize)>> {
    let (mut body, mut place) = (Vec::new(), 0);
    loop {
        let size = httparse::parse_chunk_size(&input[place..]).map_err(|_| unreadable("a chunk has no size"))?;
        let httparse::Status::Complete((line_bytes, length)) = size else { return Ok(None) };
        place += line_bytes;
        if length == 0 {
            // Neither server sends trailers: an empty line ends the body.
            return Ok((input.len() >= place + 2).then_some((body, place + 2)));
        }
        let length = usize::try_from(length).map_err(|_| unreadable("a chunk is too long"))?;
        let end = place.checked_add(length).ok_or_else(|| unreadable("a chunk is too long"))?;
        let Some(chunk) = input.get(place..end) else { return Ok(None) };
        body.extend_from_slice(chunk);
        place = end + 2;
        if input.len() < place {
            return Ok(None);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads one answer out of `input`, at whatever place its bytes are cut in two.
    #[track_caller]
    fn check(input: &str, status: u16, body: &str, rest: &str) {
        let (answer, bytes) = read_answer(input.as_bytes()).unwrap().expect("it is whole");
        assert_eq!((answer.status, &*String::from_utf8_lossy(&answer.body), &input[bytes..]), (status, body, rest));
        for cut in 0..bytes {
            assert_eq!(read_answer(&input.as_bytes()[..cut]).unwrap(), None, "cut at {cut}");
        }
    }

    #[test]
    fn an_answer_with_a_length_ends_there() {
        check("HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhelloHTTP", 200, "hello", "HTTP");
        check("HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\n\r\n", 404, "", "");
    }

    #[test]
    fn an_answer_in_chunks_is_put_together() {
        let head = "HTTP/1.1 201 Created\r\nTransfer-Encoding: chunked\r\n\r\n";
        check(
            &format!("{head}5\r\nhello\r\nb\r\n, wide worl\r\n1\r\nd\r\n0\r\n\r\nHTTP"),
            201,
            "hello, wide world",
            "HTTP",
        );
        check(&format!("{head}0\r\n\r\n"), 201, "", "");
    }

    #[test]
    fn what_is_no_answer_is_refused() {
        let refused = |input: &str| read_answer(input.as_bytes()).unwrap_err().to_string();
        assert_eq!(refused("SSH-2.0-OpenSSH\r\n"), "the answer cannot be read: invalid HTTP version");
        let chunked = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";
        assert_eq!(refused(&format!("{chunked}hello\r\n")), "the answer cannot be read: a chunk has no size");
        let endless = "HTTP/1.1 200 OK\r\n\r\nhello";
        assert!(refused(endless).ends_with("it says neither its length nor that it comes in chunks"), "{endless}");
    }
}
