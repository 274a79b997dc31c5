//! Normalizes a request's path, as Go's `http.ServeMux` does.

use http::{Method, Response, StatusCode};
use quorate_go_compat::percent::{AsciiSet, PATH, percent_encode};
use quorate_net::grpc::body::ReplyBody;
use quorate_store::v2::{clean_url, is_clean};
use std::borrow::Cow;

/// Returns the path without empty, `.` and `..` elements.
pub(super) fn normalize(path: &str) -> Cow<'_, str> {
    if path.starts_with('/') && is_clean(path.strip_suffix('/').unwrap_or(path).as_bytes()) {
        return Cow::Borrowed(path);
    }
    String::from_utf8_lossy(&clean_url(path.as_bytes())).into_owned().into()
}

/// Redirects the client to `path`.
pub(super) fn redirect(method: &Method, path: &str, query: &str) -> Response<ReplyBody> {
    const ESCAPED: &AsciiSet = &PATH.remove(b'!').remove(b'*').remove(b'\'').remove(b'(').remove(b')');
    let path = percent_encode(path.as_bytes(), ESCAPED).to_string();
    quorate_net::reply::redirect(StatusCode::TEMPORARY_REDIRECT, method, &path, query)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_normalized() {
        for (path, text) in [
            ("/", "/"),
            ("/a", "/a"),
            ("/a/", "/a/"),
            ("/v3/", "/v3/"),
            ("//a", "/a"),
            ("/a//b/", "/a/b/"),
            ("/a/./b/../c", "/a/c"),
            ("/../..", "/"),
            ("/a/..", "/"),
            ("//", "/"),
            ("", "/"),
            ("*", "/*"),
        ] {
            assert_eq!(normalize(path), text, "{path}");
        }
    }
}
