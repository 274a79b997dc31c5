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

/// The most header lines that a response may have.
const HEADERS_MAX: usize = 64;
/// The largest response, including its head. No workload reads the whole key space in one request.
const RESPONSE_BYTES_MAX: usize = 64 << 20;
/// The size of one read, which fits a typical response.
const READ_BYTES: usize = 4 << 10;

/// One connection.
pub(crate) struct Http1Connection {
    stream: Stream,
    /// Received bytes that are not yet parsed.
    input: BytesMut,
}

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

impl Http1Connection {
    pub(crate) fn new(stream: Stream) -> Self {
        Self { stream, input: BytesMut::new() }
    }

    /// Sends a request and waits for its answer.
    ///
    /// # Errors
    /// The connection failed or was closed, or the data is not an HTTP/1.1 response with a length or with chunked encoding.
    pub(crate) async fn send(&mut self, request: &[u8]) -> io::Result<HttpResponse> {
        self.stream.write_all(request).await?;
        loop {
            if let Some((response, bytes)) = parse_response(&self.input)? {
                self.input.advance(bytes);
                return Ok(response);
            }
            if self.input.len() > RESPONSE_BYTES_MAX {
                return Err(invalid_response("it is too long"));
            }
            self.input.reserve(READ_BYTES);
            if self.stream.read_buf(&mut self.input).await? == 0 {
                return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the server ended the connection"));
            }
        }
    }
}

fn invalid_response(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("the answer cannot be read: {why}"))
}

/// Parses the response at the start of `input`, and returns it with its length. Returns `None` if it is incomplete.
fn parse_response(input: &[u8]) -> io::Result<Option<(HttpResponse, usize)>> {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut head = httparse::Response::new(&mut headers);
    let parsed = head.parse(input).map_err(|error| invalid_response(&error.to_string()))?;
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
    length
        .map(Framing::Length)
        .ok_or_else(|| invalid_response("it says neither its length nor that it comes in chunks"))
}

/// Decodes a chunked body (RFC 9112, 7.1), and returns it with its encoded length. Returns `None` if it is incomplete.
fn read_chunks(input: &[u8]) -> io::Result<Option<(Vec<u8>, usize)>> {
    let (mut body, mut offset) = (Vec::new(), 0);
    loop {
        let size = httparse::parse_chunk_size(&input[offset..]).map_err(|_| invalid_response("a chunk has no size"))?;
        let httparse::Status::Complete((line_bytes, length)) = size else { return Ok(None) };
        offset += line_bytes;
        if length == 0 {
            // Neither server sends trailers: an empty line ends the body.
            return Ok((input.len() >= offset + 2).then_some((body, offset + 2)));
        }
        let length = usize::try_from(length).map_err(|_| invalid_response("a chunk is too long"))?;
        let end = offset.checked_add(length).ok_or_else(|| invalid_response("a chunk is too long"))?;
        let Some(chunk) = input.get(offset..end) else { return Ok(None) };
        body.extend_from_slice(chunk);
        offset = end + 2;
        if input.len() < offset {
            return Ok(None);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks that `input` begins with this response, and that each shorter prefix is incomplete.
    #[track_caller]
    fn check(input: &str, status: u16, body: &str, rest: &str) {
        let (response, bytes) = parse_response(input.as_bytes()).unwrap().expect("it is whole");
        assert_eq!((response.status, &*String::from_utf8_lossy(&response.body), &input[bytes..]), (status, body, rest));
        for cut in 0..bytes {
            assert_eq!(parse_response(&input.as_bytes()[..cut]).unwrap(), None, "cut at {cut}");
        }
    }

    #[test]
    fn content_length_ends_a_response() {
        check("HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhelloHTTP", 200, "hello", "HTTP");
        check("HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\n\r\n", 404, "", "");
    }

    #[test]
    fn chunked_response_is_decoded() {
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
    fn malformed_response_is_refused() {
        let refused = |input: &str| parse_response(input.as_bytes()).unwrap_err().to_string();
        assert_eq!(refused("SSH-2.0-OpenSSH\r\n"), "the answer cannot be read: invalid HTTP version");
        let chunked = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";
        assert_eq!(refused(&format!("{chunked}hello\r\n")), "the answer cannot be read: a chunk has no size");
        let endless = "HTTP/1.1 200 OK\r\n\r\nhello";
        assert!(refused(endless).ends_with("it says neither its length nor that it comes in chunks"), "{endless}");
    }
}
