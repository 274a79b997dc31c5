//! Builds the plain HTTP responses that several ports and programs have in common.

use crate::grpc::body::ReplyBody;
use crate::version;
use bytes::Bytes;
use http::header::{ALLOW, CONTENT_TYPE, HeaderValue, LOCATION, X_CONTENT_TYPE_OPTIONS};
use http::{Method, Response, StatusCode};
use serde_json::json;

pub const TEXT: HeaderValue = HeaderValue::from_static("text/plain; charset=utf-8");
/// The content type of pages for browsers.
pub const HTML: HeaderValue = HeaderValue::from_static("text/html; charset=utf-8");
pub const JSON: HeaderValue = HeaderValue::from_static("application/json");

/// Returns the body of `/version`, which is the same on the client port and the peer port.
pub fn version_text(cluster_version: &str) -> String {
    let decided = if cluster_version.is_empty() { "not_decided" } else { cluster_version };
    // Written by hand: the order of the fields is part of the answer.
    format!(
        "{{\"etcdserver\":{},\"etcdcluster\":{},\"storage\":{}}}",
        json!(version::reported()),
        json!(decided),
        json!(version::storage(cluster_version))
    )
}

/// Returns a response with the status 200.
pub fn content(content_type: HeaderValue, text: impl Into<Bytes>) -> Response<ReplyBody> {
    let mut response = Response::new(ReplyBody::Content(text.into()));
    response.headers_mut().insert(CONTENT_TYPE, content_type);
    response
}

/// Returns a JSON response with the given status.
pub fn json(status: StatusCode, text: impl Into<Bytes>) -> Response<ReplyBody> {
    let mut response = content(JSON, text);
    *response.status_mut() = status;
    response
}

/// Returns an error response with a plain-text body.
pub fn refusal(status: StatusCode, text: impl Into<Bytes>) -> Response<ReplyBody> {
    let mut response = content(TEXT, text);
    *response.status_mut() = status;
    response.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

/// Returns the response for an unknown path.
pub fn not_found() -> Response<ReplyBody> {
    refusal(StatusCode::NOT_FOUND, "404 page not found\n")
}

/// Returns the response for a wrong method. Pass `allowed` where etcd sends an `Allow` header.
pub fn method_not_allowed(allowed: Option<&'static str>) -> Response<ReplyBody> {
    let mut response = refusal(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n");
    response.headers_mut().extend(allowed.map(|methods| (ALLOW, HeaderValue::from_static(methods))));
    response
}

/// Returns a redirect to `path` and `query`, as Go's server writes it. The path must be escaped already.
pub fn redirect(status: StatusCode, method: &Method, path: &str, query: &str) -> Response<ReplyBody> {
    let location = if query.is_empty() { path.to_owned() } else { format!("{path}?{query}") };
    let mut response = Response::new(ReplyBody::Empty);
    if matches!(*method, Method::GET | Method::HEAD) {
        let shown = location.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
        let shown = shown.replace('"', "&#34;").replace('\'', "&#39;");
        let reason = status.canonical_reason().unwrap_or_default();
        response = content(HTML, format!("<a href=\"{shown}\">{reason}</a>.\n\n"));
    }
    *response.status_mut() = status;
    let ascii = |byte: u8| if byte.is_ascii() { char::from(byte).to_string() } else { format!("%{byte:02x}") };
    if let Ok(location) = HeaderValue::try_from(location.bytes().map(ascii).collect::<String>()) {
        response.headers_mut().insert(LOCATION, location);
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_have_no_spaces_and_this_order() {
        assert_eq!(version_text("3.7.0"), r#"{"etcdserver":"3.7.5","etcdcluster":"3.7.0","storage":"3.7.0"}"#);
        assert_eq!(version_text(""), r#"{"etcdserver":"3.7.5","etcdcluster":"not_decided","storage":"3.7.0"}"#);
    }
}
