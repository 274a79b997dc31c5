//! Counts and audits each request of the v2 API when it ends, even if the client disconnected before the reply.

use super::Request;
use super::call_stats::FinishedCall;
use crate::activity::short_name;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use http::request::Parts;
use http::{Method, Response, StatusCode};
use http_body::Body;
use parking_lot::Mutex;
use quorate_net::grpc::status::Status;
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

    /// Call this after [`Self::note_response`]. The response must wait for the returned future, until the audit log has the request.
    pub fn audit_ahead(&self) -> Option<BoxFuture<'_, Result<(), Status>>> {
        let log = self.request.durable_audit_log()?;
        let details = self.details.lock();
        let is_change = self.method != "GET" && details.status.is_some_and(|status| status.is_success());
        is_change.then(|| self.request.audit_change(log, details.event(self.method, Outcome::Done)).boxed())
    }
}

impl Details {
    fn key(&self) -> Option<Bytes> {
        self.path.starts_with(KEYS).then(|| self.path.slice(KEYS.len()..))
    }

    /// A request for a missing key, or one whose comparison fails, is recorded as done and not as refused. The v3
    /// API also treats these results as ordinary answers.
    fn is_miss(&self) -> bool {
        self.path.starts_with(KEYS)
            && matches!(self.status, Some(StatusCode::NOT_FOUND | StatusCode::PRECONDITION_FAILED))
    }

    fn kind(&self, method: &str) -> Kind {
        match method {
            "GET" => Kind::Read,
            _ if self.path.starts_with(KEYS) => Kind::Write,
            _ => Kind::Admin,
        }
    }

    fn event<'a>(&self, method: &'static str, outcome: Outcome<'a>) -> Event<'a> {
        let mut event = Event {
            succeeded: self.is_miss().then_some(false),
            ..Event::new(self.kind(method), "v2", method, outcome)
        };
        event.subjects.extend(self.failed_login.clone().map(|login| ("account", login)));
        match self.key() {
            Some(key) => event.keys = keys_of(method, &key, self.is_recursive),
            None => event.subjects.push(("path", String::from_utf8_lossy(&self.path).into_owned())),
        }
        event
    }
}

impl Drop for V2Recorder {
    fn drop(&mut self) {
        let (request, method, details) = (&self.request, self.method, self.details.get_mut());
        let cause =
            details.cause.as_deref().or_else(|| details.status?.canonical_reason()).unwrap_or("context canceled");
        let outcome = match details.status {
            None => Outcome::Unknown(cause),
            Some(status) if status.is_server_error() && request.command.load(Relaxed) != 0 => Outcome::Unknown(cause),
            Some(status) if !status.is_success() && !details.is_miss() => Outcome::Refused(cause),
            Some(_) => Outcome::Done,
        };

        let Details { bytes_in, bytes_out, .. } = *details;
        let (started, took) = (self.started, Some(self.started.elapsed()));
        request.report_stats_for_key(
            details.key().as_deref(),
            &FinishedCall { method, outcome, started, took, bytes_in, bytes_out, bytes_counted: 0 },
        );

        if let Some(log) = request.audit_log(details.kind(method), outcome) {
            request.audit(log, details.event(method, outcome));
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
