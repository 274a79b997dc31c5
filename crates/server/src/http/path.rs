//! A request's path in its plain form, as Go's `http.ServeMux` wants it.

use http::header::{HeaderValue, LOCATION};
use http::{Method, Response, StatusCode};
use quorate_net::grpc::body::ReplyBody;
use quorate_net::reply::content;
use quorate_text::percent::{AsciiSet, PATH, percent_encode};
use std::borrow::Cow;

/// The path without empty and dotted elements; `/v3`, whose content is below it, gets its slash.
pub(super) fn plain(path: &str) -> Cow<'_, str> {
    let dotted = |element: &str| matches!(element, "" | "." | "..");
    let elements = path.strip_prefix('/').unwrap_or(path);
    let ends_with_slash = elements.is_empty() || elements.ends_with('/');
    let inner = elements.strip_suffix('/').unwrap_or(elements);
    let is_plain = path.starts_with('/') && (inner.is_empty() && elements.is_empty() || !inner.split('/').any(dotted));
    if is_plain {
        return Cow::Borrowed(path);
    }
    let mut kept = Vec::new();
    for element in elements.split('/') {
        match element {
            "" | "." => {}
            ".." => {
                kept.pop();
            }
            _ => kept.push(element),
        }
    }
    let slash = if ends_with_slash && !kept.is_empty() { "/" } else { "" };
    Cow::Owned(format!("/{}{slash}", kept.join("/")))
}

/// Sends the caller to where the path leads.
pub(super) fn redirect(method: &Method, path: &str, query: &str) -> Response<ReplyBody> {
    const ESCAPED: &AsciiSet = &PATH.remove(b'!').remove(b'*').remove(b'\'').remove(b'(').remove(b')');
    let mut location = percent_encode(path.as_bytes(), ESCAPED).to_string();
    if !query.is_empty() {
        location.push('?');
        location.push_str(query);
    }
    let mut response = match *method {
        Method::GET | Method::HEAD => {
            let shown = location.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
            let shown = shown.replace('"', "&#34;").replace('\'', "&#39;");
            let text = format!("<a href=\"{shown}\">Temporary Redirect</a>.\n\n");
            content(HeaderValue::from_static("text/html; charset=utf-8"), text)
        }
        _ => Response::new(ReplyBody::Empty),
    };
    *response.status_mut() = StatusCode::TEMPORARY_REDIRECT;
    if let Ok(location) = HeaderValue::try_from(location) {
        response.headers_mut().insert(LOCATION, location);
    }
    response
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
