//! Rejects the malformed HTTP/1 requests that Go's server rejects before routing.
//!
//! A request with two hosts, no host or an invalid target is refused, because a proxy and the server could read it
//! differently.

use http::header::{CONNECTION, EXPECT, HOST, HeaderValue, TRANSFER_ENCODING};
use http::{Method, Request, Response, StatusCode, Version};
use quorate_go_compat::percent::wrong_escape;
use quorate_net::grpc::body::ReplyBody;
use quorate_net::reply::refusal;

/// Returns the error response for a malformed request, or `None` for a valid one.
pub(super) fn refuse<B>(request: &Request<B>) -> Option<Response<ReplyBody>> {
    if request.version() == Version::HTTP_2 {
        return None;
    }
    let (status, text) = find_error(request)?;
    let mut response = if text.is_empty() { Response::new(ReplyBody::Empty) } else { refusal(status, text) };
    *response.status_mut() = status;
    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    Some(response)
}

fn find_error<B>(request: &Request<B>) -> Option<(StatusCode, &'static str)> {
    let bad = |text| Some((StatusCode::BAD_REQUEST, text));
    let mut codings = request.headers().get_all(TRANSFER_ENCODING).iter();
    let is_plain = codings.next().is_none_or(|coding| coding.as_bytes().eq_ignore_ascii_case(b"chunked"));
    // Compressed content would be taken for the content itself.
    if request.version() == Version::HTTP_11 && !(is_plain && codings.next().is_none()) {
        return Some((StatusCode::NOT_IMPLEMENTED, "Unsupported transfer encoding"));
    }

    let mut hosts = request.headers().get_all(HOST).iter();
    match (hosts.next(), hosts.next()) {
        (None, _) if request.version() == Version::HTTP_11 => {
            return bad("400 Bad Request: missing required Host header");
        }
        (Some(host), None) if !host.as_bytes().iter().all(may_be_in_host) => {
            return bad("400 Bad Request: malformed Host header");
        }
        (Some(_), Some(_)) => return bad("400 Bad Request"),
        _ => {}
    }

    let target = request.uri();
    let names_no_path =
        target.scheme().is_none() && target.authority().is_some() && request.method() != Method::CONNECT;
    if names_no_path || wrong_escape(target.path().as_bytes()).is_some() {
        return bad("400 Bad Request");
    }

    let expects_more =
        |value: &HeaderValue| !value.is_empty() && !value.as_bytes().eq_ignore_ascii_case(b"100-continue");
    request.headers().get(EXPECT).is_some_and(expects_more).then_some((StatusCode::EXPECTATION_FAILED, ""))
}

/// Accepts the same broad set of bytes as Go.
fn may_be_in_host(byte: &u8) -> bool {
    byte.is_ascii_alphanumeric() || b"!$%&'()*+,-.:;=[]_~".contains(byte)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(method: Method, target: &str, headers: &[(&str, &str)]) -> Option<u16> {
        let mut request = Request::builder().method(method).uri(target);
        for &(name, value) in headers {
            request = request.header(name, value);
        }
        refuse(&request.body(()).unwrap()).map(|response| response.status().as_u16())
    }

    #[test]
    fn a_request_names_one_host_and_a_path() {
        let host = ("host", "localhost:2379");
        for (target, headers, expected) in [
            ("/health", &[host][..], None),
            ("/a%2Fb", &[host], None),
            ("http://elsewhere/health", &[host], None),
            ("/health", &[("host", "")], None),
            ("/health", &[host, ("expect", "100-Continue")], None),
            ("/health", &[], Some(400)),
            ("/health", &[host, host], Some(400)),
            ("/health", &[("host", "a b")], Some(400)),
            ("health", &[host], Some(400)),
            ("/%zz", &[host], Some(400)),
            ("/%2", &[host], Some(400)),
            ("/health", &[host, ("expect", "more")], Some(417)),
        ] {
            assert_eq!(status(Method::GET, target, headers), expected, "{target} {headers:?}");
        }
        assert_eq!(status(Method::CONNECT, "x:80", &[("host", "x:80")]), None);
    }
}
