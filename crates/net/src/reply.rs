//! Answers of plain HTTP, whoever gives them.

use crate::grpc::body::ReplyBody;
use crate::version;
use bytes::Bytes;
use http::header::{CONTENT_TYPE, HeaderValue, X_CONTENT_TYPE_OPTIONS};
use http::{Response, StatusCode};
use serde_json::json;

pub const TEXT: HeaderValue = HeaderValue::from_static("text/plain; charset=utf-8");
/// The content type of pages for browsers.
pub const HTML: HeaderValue = HeaderValue::from_static("text/html; charset=utf-8");
pub const JSON: HeaderValue = HeaderValue::from_static("application/json");

/// `/version`, of clients and of peers.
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

/// An answer that went well.
pub fn content(content_type: HeaderValue, text: impl Into<Bytes>) -> Response<ReplyBody> {
    let mut response = Response::new(ReplyBody::Content(text.into()));
    response.headers_mut().insert(CONTENT_TYPE, content_type);
    response
}

/// A failure in words.
pub fn refusal(status: StatusCode, text: impl Into<Bytes>) -> Response<ReplyBody> {
    let mut response = content(TEXT, text);
    *response.status_mut() = status;
    response.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_have_no_spaces_and_this_order() {
        assert_eq!(version_text("3.7.0"), r#"{"etcdserver":"3.7.4","etcdcluster":"3.7.0","storage":"3.7.0"}"#);
        assert_eq!(version_text(""), r#"{"etcdserver":"3.7.4","etcdcluster":"not_decided","storage":"3.7.0"}"#);
    }
}
