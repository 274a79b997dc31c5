//! Counts and audits each request of the v2 API when it ends, even if the client disconnected before the reply.

use super::Request;
use super::call_stats::FinishedCall;
use crate::activity::short_name;
use bytes::Bytes;
use http::request::Parts;
use http::{Method, Response, StatusCode};
use http_body::Body;
use parking_lot::Mutex;
use quorate_store::kv::range::prefix_end;
use quorate_telemetry::audit::{Event, KeyUse, Kind, Outcome};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

const KEYS: &[u8] = b"/v2/keys";

pub struct V2Recorder {
    request: Arc<Request>,
    method: &'static str,
    started: Instant,
    details: Mutex<Details>,
}

#[derive(Default)]
struct Details {
    /// The path of the URL, percent-decoded.
    path: Bytes,
    is_recursive: bool,
    failed_login: Option<String>,
    bytes_in: u64,
    bytes_out: u64,
    status: Option<StatusCode>,
    /// The error text of a failed request. If it is `None`, the standard text of the HTTP status is used.
    cause: Option<String>,
}

impl V2Recorder {
    pub(super) fn new(request: Arc<Request>, head: &Parts) -> Self {
        let method = match head.method {
            Method::GET | Method::HEAD => "GET",
            Method::PUT => "PUT",
            Method::POST => "POST",
            Method::DELETE => "DELETE",
            _ => "OTHER",
        };
        Self { request, method, started: Instant::now(), details: Mutex::default() }
    }

    pub fn note_path(&self, path: Bytes) {
        self.details.lock().path = path;
    }

    pub fn note_form(&self, bytes: usize, is_recursive: bool) {
        let mut details = self.details.lock();
        (details.bytes_in, details.is_recursive) = (bytes as u64, is_recursive);
    }

    pub(super) fn note_failed_login(&self, login: &str) {
        self.details.lock().failed_login = Some(short_name(login).to_owned());
    }

    pub fn note_cause(&self, cause: &str) {
        self.details.lock().cause = Some(cause.to_owned());
    }

    pub fn note_response(&self, response: &Response<impl Body>) {
        let mut details = self.details.lock();
        (details.status, details.bytes_out) = (Some(response.status()), response.body().size_hint().lower());
    }
}

impl Drop for V2Recorder {
    fn drop(&mut self) {
        let (request, method, details) = (&self.request, self.method, self.details.get_mut());
        let key = details.path.starts_with(KEYS).then(|| details.path.slice(KEYS.len()..));

        // A request for a missing key, or one whose comparison fails, is recorded as done and not as refused. The v3
        // API also treats these results as ordinary answers.
        let is_miss =
            key.is_some() && matches!(details.status, Some(StatusCode::NOT_FOUND | StatusCode::PRECONDITION_FAILED));
        let cause =
            details.cause.as_deref().or_else(|| details.status?.canonical_reason()).unwrap_or("context canceled");
        let outcome = match details.status {
            None => Outcome::Unknown(cause),
            Some(status) if status.is_server_error() && request.command.load(Relaxed) != 0 => Outcome::Unknown(cause),
            Some(status) if !status.is_success() && !is_miss => Outcome::Refused(cause),
            Some(_) => Outcome::Done,
        };

        let Details { bytes_in, bytes_out, .. } = *details;
        let (started, took) = (self.started, Some(self.started.elapsed()));
        request.report_stats_for_key(
            key.as_deref(),
            &FinishedCall { method, outcome, started, took, bytes_in, bytes_out, bytes_counted: 0 },
        );

        let kind = match (method, &key) {
            ("GET", _) => Kind::Read,
            (_, Some(_)) => Kind::Write,
            (_, None) => Kind::Admin,
        };
        if let Some(log) = request.audit_log(kind, outcome) {
            let mut event = Event { succeeded: is_miss.then_some(false), ..Event::new(kind, "v2", method, outcome) };
            event.subjects.extend(details.failed_login.clone().map(|login| ("account", login)));
            match key {
                Some(key) => event.keys = keys_of(method, &key, details.is_recursive),
                None => event.subjects.push(("path", String::from_utf8_lossy(&details.path).into_owned())),
            }
            request.audit(log, event);
        }
    }
}

/// Returns the keys that the audit log records for a request: the key at `path` and, for a recursive request or a GET,
/// the range of keys below it. A GET of a directory lists the keys in it even if the request is not recursive.
fn keys_of(method: &str, path: &Bytes, is_recursive: bool) -> Vec<KeyUse> {
    let operation = match method {
        "GET" => "get",
        "DELETE" => "delete",
        _ => "put",
    };

    let key = path.slice_ref(path.strip_suffix(b"/").unwrap_or(path));
    let directory = [&key[..], b"/"].concat();
    let reaches_below = is_recursive || method == "GET";
    let below = reaches_below.then(|| KeyUse::new(operation, directory.clone().into(), prefix_end(&directory).into()));
    [KeyUse::new(operation, key, Bytes::new())].into_iter().chain(below).collect()
}
