//! A request's path in its plain form, as Go's `http.ServeMux` wants it.

use http::{Method, Response, StatusCode};
use quorate_go_compat::percent::{AsciiSet, PATH, percent_encode};
use quorate_net::grpc::body::ReplyBody;
use quorate_store::v2::{clean_url, is_clean};
use std::borrow::Cow;

/// The path without empty and dotted elements; `/v3`, whose content is below it, gets its slash.
pub(super) fn plain(path: &str) -> Cow<'_, str> {
    if path.starts_with('/') && is_clean(path.strip_suffix('/').unwrap_or(path).as_bytes()) {
        return Cow::Borrowed(path);
    }
    String::from_utf8_lossy(&clean_url(path.as_bytes())).into_owned().into()
}

/// Sends the caller to where the path leads.
pub(super) fn redirect(method: &Method, path: &str, query: &str) -> Response<ReplyBody> {
    const ESCAPED: &AsciiSet = &PATH.remove(b'!').remove(b'*').remove(b'\'').remove(b'(').remove(b')');
    let path = percent_encode(path.as_bytes(), ESCAPED).to_string();
    quorate_net::reply::redirect(StatusCode::TEMPORARY_REDIRECT, method, &path, query)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_made_plain() {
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
            assert_eq!(plain(path), text, "{path}");
        }
    }
}
