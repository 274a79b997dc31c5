//! Writes the head of an HTTP/1 response that bypasses hyper. The bytes equal those that hyper would write.

use http::response::Parts;
use std::time::{SystemTime, UNIX_EPOCH};

/// Returns the status line and the headers. The caller may add headers, and must add the final empty line.
pub(super) fn begin_head(parts: &Parts) -> Vec<u8> {
    let mut head = Vec::with_capacity(512);
    let reason = parts.status.canonical_reason().unwrap_or("");
    for part in ["HTTP/1.1 ", parts.status.as_str(), " ", reason, "\r\n"] {
        head.extend_from_slice(part.as_bytes());
    }
    for (name, value) in &parts.headers {
        put_title_case(&mut head, name.as_str());
        for part in [b": ", value.as_bytes(), b"\r\n"] {
            head.extend_from_slice(part);
        }
    }
    head
}

/// Appends a header's name in title case, as Go writes it and as hyper does with `title_case_headers`. Scripts search for
/// `X-Etcd-Index`.
fn put_title_case(head: &mut Vec<u8>, name: &str) {
    let start = head.len();
    head.extend_from_slice(name.as_bytes());
    let mut begins = true;
    for byte in &mut head[start..] {
        if begins {
            byte.make_ascii_uppercase();
        }
        begins = *byte == b'-';
    }
}

/// Appends the `Date` header.
pub(super) fn put_date(head: &mut Vec<u8>) {
    let date = httpdate::fmt_http_date(SystemTime::now().max(UNIX_EPOCH));
    head.extend_from_slice(format!("Date: {date}\r\n").as_bytes());
}
