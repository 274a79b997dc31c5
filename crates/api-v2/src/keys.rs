//! `/v2/keys`: validates requests in etcd's order, and answers them.

use super::form::Form;
use super::watch::WatchAuth;
use super::{BodyError, INSUFFICIENT_CREDENTIALS, JSON, check_method, json, propose, read_body, set_cluster_id, watch};
use bytes::Bytes;
use http::header::{CONTENT_TYPE, HeaderName, HeaderValue};
use http::request::Parts;
use http::{Method, Response, StatusCode};
use quorate_api_core::v2_accounts::now_ns;
use quorate_api_core::{Admission, Authorized, CallClass, V2Request};
use quorate_member::CallError;
use quorate_net::connection::DrainingBody;
use quorate_net::grpc::body::ReplyBody;
use quorate_net::grpc::partial_request::MEMORY_EXHAUSTED;
use quorate_net::grpc::status::Status;
use quorate_net::reply;
use quorate_net::scheduler::{self, LARGE_BYTES};
use quorate_proto::quoratepb::{V2Change, v2_change};
use quorate_store::auth::AuthAction;
use quorate_store::error::Error;
use quorate_store::reader::StoreReader;
use quorate_store::v2::{Action, Code, Fault, Image, KEYS, WatchSpec};
use quorate_telemetry::metrics::V2Method;
use std::num::NonZeroUsize;
use std::time::Instant;

const ETCD_INDEX: HeaderName = HeaderName::from_static("x-etcd-index");
const RAFT_INDEX: HeaderName = HeaderName::from_static("x-raft-index");
const RAFT_TERM: HeaderName = HeaderName::from_static("x-raft-term");
const PREFIX: &[u8] = b"/v2/keys";
const NS_PER_S: i64 = 1_000_000_000;
/// The work of parsing one byte of a form. One unit is the time to encode one byte of a v3 reply.
const PARSE_WORK_PER_BYTE: u64 = 4;
/// A larger response is encoded on a blocking thread.
const SHORT_READ_BYTES_MAX: usize = 2 << 20;

/// The error for an invalid form: etcd's error code, the message and the cause.
type FormError = (u16, &'static str, String);

/// A parsed request to `/v2/keys`.
enum KeysRequest {
    Read { path: Vec<u8>, recursive: bool, sorted: bool, quorum: bool },
    Watch(WatchSpec),
    Change { change: Box<V2Change>, with_nodes: bool },
}

impl KeysRequest {
    /// Returns whether the request also covers all keys below its path.
    fn is_recursive(&self) -> bool {
        match self {
            Self::Read { recursive, .. } => *recursive,
            Self::Watch(spec) => spec.recursive,
            Self::Change { change, .. } => change.recursive,
        }
    }
}

/// Answers a request; `path` is unescaped and clean.
pub(super) async fn handle(caller: &V2Request, head: &Parts, body: DrainingBody, path: &[u8]) -> Response<ReplyBody> {
    if let Some(response) = check_method(&head.method, "HEAD,GET,PUT,POST,DELETE") {
        return response;
    }
    let mut response = match read_request(caller, head, body, path).await {
        Ok(parsed) => {
            let counted = method_of(&parsed, &head.method).map(|method| (method, Instant::now()));
            let response = execute(caller, parsed, &path[PREFIX.len()..]).await;
            if let Some((method, began)) = counted {
                caller.count_method(method, response.status(), began.elapsed());
            }
            response
        }
        Err((code, text, cause)) => {
            error_response(StatusCode::BAD_REQUEST, json::failure(code, text, cause.as_bytes(), 0), 0)
        }
    };
    set_cluster_id(caller.request().api(), &mut response);
    response
}

fn method_of(parsed: &KeysRequest, method: &Method) -> Option<V2Method> {
    Some(match (parsed, method) {
        (KeysRequest::Watch(_), _) => return None,
        (KeysRequest::Read { quorum: true, .. }, _) => V2Method::QuorumGet,
        (KeysRequest::Read { .. }, _) => V2Method::Get,
        (_, &Method::POST) => V2Method::Post,
        (_, &Method::DELETE) => V2Method::Delete,
        _ => V2Method::Put,
    })
}

async fn execute(caller: &V2Request, parsed: KeysRequest, key: &[u8]) -> Response<ReplyBody> {
    // Read the generation before authorizing, so that a watcher is checked again after any later change of permissions.
    let permissions_generation = caller.permissions_generation();
    let Some(call) = caller.authorize_key(key, parsed.is_recursive()).await else { return unauthorized() };
    if let Some(admission) = admit(&call, &parsed, key) {
        if let Err(status) = admission.await {
            caller.recorder().note_cause(&status.message);
            let failure = json::failure(300, "Raft Internal Error", status.message.as_bytes(), 0);
            return error_response(StatusCode::SERVICE_UNAVAILABLE, failure, 0);
        }

        // The user may have lost the permission while the request waited for a rate limit.
        if caller.authorize_key(key, parsed.is_recursive()).await.is_none() {
            return unauthorized();
        }
    }

    match parsed {
        KeysRequest::Read { path, recursive, sorted, quorum } => {
            handle_read(&call, &path, recursive, sorted, quorum).await
        }
        KeysRequest::Watch(_) if call.member().is_displaced() => call_failure(CallError::Displaced),
        KeysRequest::Watch(spec) => {
            match watch::begin(&spec, WatchAuth { call: call.clone(), key: key.into(), permissions_generation }) {
                Ok((index, body)) => success(&call, index, StatusCode::OK, body),
                Err(fault) => failure(&fault),
            }
        }
        KeysRequest::Change { change, with_nodes } => handle_change(&call, change, with_nodes).await,
    }
}

fn unauthorized() -> Response<ReplyBody> {
    let text = "The request requires user authentication";
    error_response(StatusCode::UNAUTHORIZED, json::failure(110, text, INSUFFICIENT_CREDENTIALS.as_bytes(), 0), 0)
}

/// Applies the limits to a request. A key of the v2 tree counts for the prefixes of its path.
fn admit(call: &Authorized, parsed: &KeysRequest, key: &[u8]) -> Option<Admission> {
    let class = match parsed {
        KeysRequest::Read { .. } | KeysRequest::Watch(_) => CallClass::Read,
        KeysRequest::Change { change, .. } if change.refresh => CallClass::RenewOrRelease,
        KeysRequest::Change { .. } => CallClass::Write,
    };

    // The key may be a directory, which a read lists and a POST adds to. The byte after the slash ends the range of all keys below it.
    let with = |last: &[u8]| [key.strip_suffix(b"/").unwrap_or(key), last].concat();
    let range_end = if parsed.is_recursive() { with(b"0") } else { Vec::new() };
    call.admit_as(class, AuthAction::Inspect { key: &with(b"/"), range_end: &range_end })
}

async fn read_request(
    caller: &V2Request,
    head: &Parts,
    body: DrainingBody,
    path: &[u8],
) -> Result<KeysRequest, FormError> {
    let (request, connection) = (caller.request(), caller.request().connection());
    let invalid_form = |cause: String| (210, "Invalid POST form", cause);
    let bytes = read_body(connection, body, request.api().limits().request_bytes_max).await;
    let bytes = bytes.map_err(|error| match error {
        BodyError::TooLong => invalid_form("http: POST too large".to_owned()),
        BodyError::Refused(status) => invalid_form(status.message.into_owned()),
    })?;

    // The values and the path are copied, and wait with the request for its login and its command.
    let query = head.uri.query().unwrap_or("");
    let sent_bytes = bytes.len() + query.len() + 2 * path.len();
    if sent_bytes as u64 >= LARGE_BYTES {
        scheduler::acquire_slot(connection).await;
        scheduler::record_work(PARSE_WORK_PER_BYTE * sent_bytes as u64);
    }
    request.hold_memory(
        connection.reserve_request(sent_bytes).ok_or_else(|| invalid_form(MEMORY_EXHAUSTED.message.into_owned()))?,
    );

    let content_type = head.headers.get(CONTENT_TYPE).map(|value| String::from_utf8_lossy(value.as_bytes()));
    let form = Form::read(&head.method, content_type.as_deref(), query, &bytes).map_err(invalid_form)?;
    let now_ns = if head.method == Method::GET { 0 } else { caller.now_ns() };
    parse_form(&head.method, &form, path, now_ns)
        .inspect(|parsed| caller.recorder().note_form(bytes.len() + query.len(), parsed.is_recursive()))
}

/// Validates a form's fields in etcd's order, and builds the request. Only changes use `now_ns`.
fn parse_form(method: &Method, form: &Form, path: &[u8], now_ns: i64) -> Result<KeysRequest, FormError> {
    let index_refused = |name: &str| (203, "The given index in POST form is not a number", invalid(name));
    let field_refused = |cause: String| (209, "Invalid field", cause);
    let number = |name: &str| form.number(name).map_err(|()| index_refused(name));
    let switch = |name: &str| match form.switch(name) {
        Ok(value) => Ok(value.unwrap_or(false)),
        Err(()) => Err(field_refused(invalid(name))),
    };
    let optional = |name: &str| form.switch(name).map_err(|()| field_refused(format!("invalid value for {name}")));

    let prev_index = number("prevIndex")?;
    let since = number("waitIndex")?;
    let recursive = switch("recursive")?;
    let sorted = switch("sorted")?;
    let wait = switch("wait")?;
    let dir = switch("dir")?;
    let quorum = switch("quorum")?;
    let stream = switch("stream")?;

    if wait && *method != Method::GET {
        return Err(field_refused("\"wait\" can only be used with GET requests".to_owned()));
    }
    let prev_value = Bytes::copy_from_slice(form.text("prevValue"));
    if prev_value.is_empty() && form.get("prevValue").is_some() {
        return Err((201, "PrevValue is Required in POST form", "\"prevValue\" cannot be empty".to_owned()));
    }
    let without_value = switch("noValueOnSuccess")?;
    let ttl_s = if form.text("ttl").is_empty() {
        None
    } else {
        let refused = |()| (202, "The given TTL in POST form is not a number", invalid("ttl"));
        Some(form.number("ttl").map_err(refused)?)
    };
    let prev_exist = optional("prevExist")?;
    let refresh = optional("refresh")?.unwrap_or(false);
    if refresh && !form.text("value").is_empty() {
        return Err((211, "Value provided on refresh", "A value was provided on a refresh".to_owned()));
    }
    if refresh && ttl_s.is_none() {
        return Err((212, "A TTL must be provided on refresh", "No TTL value set".to_owned()));
    }

    let path = [KEYS, path[PREFIX.len()..].strip_suffix(b"/").unwrap_or(&path[PREFIX.len()..])].concat();
    let method = match *method {
        Method::PUT => v2_change::Method::Put,
        Method::POST => v2_change::Method::Post,
        Method::DELETE => v2_change::Method::Delete,
        // As in etcd, `quorum=true` overrides `wait=true`.
        _ if wait && !quorum => return Ok(KeysRequest::Watch(WatchSpec { path, recursive, stream, since })),
        _ => return Ok(KeysRequest::Read { path, recursive, sorted, quorum }),
    };

    // The arithmetic wraps as in etcd. An expiration that overflows lies far in the past, and counts as no expiration.
    let expiration_ns = ttl_s.map_or(0, |ttl_s| now_ns.wrapping_add(ttl_s.cast_signed().wrapping_mul(NS_PER_S)));
    let mut change = V2Change {
        path: path.into(),
        value: Bytes::copy_from_slice(form.text("value")),
        dir,
        recursive,
        refresh,
        prev_value,
        prev_index,
        prev_exist,
        expiration_ns,
        time_ns: now_ns,
        ..V2Change::default()
    };
    change.set_method(method);
    Ok(KeysRequest::Change { change: Box::new(change), with_nodes: !without_value })
}

fn invalid(name: &str) -> String {
    format!("invalid value for \"{name}\"")
}

async fn handle_read(
    call: &Authorized,
    path: &[u8],
    recursive: bool,
    sorted: bool,
    quorum: bool,
) -> Response<ReplyBody> {
    if quorum && let Err(error) = call.member().read_barrier().await {
        return call_failure(error);
    }
    scheduler::acquire_slot(call.connection()).await;
    let now_ns = now_ns(call.member());
    let read = move |reader: &StoreReader, path: &[u8], bytes_max| {
        let (index, found) = reader.v2().get_within(path, recursive, now_ns, bytes_max)?;
        let mut image = match found {
            Ok(image) => image,
            Err(fault) => return Some(Err(fault)),
        };
        if !sorted {
            rotate_children(&mut image, index);
        }
        json::fits(&image).then(|| Ok((index, json::read(&image))))
    };

    // A long read copies no node before it has its turn, so that waiting reads hold no memory.
    let mut answer = read(call.reader(), path, SHORT_READ_BYTES_MAX);
    if answer.is_none() {
        let (reader, path) = (call.reader().clone(), path.to_vec());
        let long_read = move || read(&reader, &path, json::READ_BYTES_MAX);
        answer = Box::pin(call.read_on_blocking_thread(true, long_read)).await;
    }
    let (index, text) = match answer {
        Some(Ok(answer)) => answer,
        Some(Err(fault)) => return failure(&fault),
        None => return call_failure(Error::AnswerTooLarge.into()),
    };
    json::charge_work(&text);
    success(call, index, StatusCode::OK, ReplyBody::Content(text.into()))
}

/// Rotates each directory listing by an offset that changes with the index. etcd's listings are unordered, and clients rely on
/// that. A client that always takes the last message of a queue, as kombu does, would otherwise never reach the oldest.
fn rotate_children(image: &mut Image, index: u64) {
    if let Some(count) = NonZeroUsize::new(image.children.len()) {
        // Neighbouring indexes lie far apart when multiplied (Fibonacci hashing).
        let offset = index.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 33;
        image.children.rotate_left(offset as usize % count);
    }
    image.children.iter_mut().for_each(|child| rotate_children(child, index));
}

async fn handle_change(call: &Authorized, change: Box<V2Change>, with_nodes: bool) -> Response<ReplyBody> {
    let applied = match propose(call, change).await {
        Ok(applied) => applied,
        Err(error) => return call_failure(error),
    };
    match applied.outcome {
        Ok(event) => {
            let status = if event.is_creation() { StatusCode::CREATED } else { StatusCode::OK };
            let is_removal = matches!(event.action, Action::Delete | Action::CompareAndDelete);
            let text = json::event_when_scheduled(&event, with_nodes || is_removal, call.connection()).await;
            success(call, event.index(), status, ReplyBody::Content(text.into()))
        }
        Err(fault) => failure(&fault),
    }
}

fn success(call: &Authorized, index: u64, status: StatusCode, body: ReplyBody) -> Response<ReplyBody> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    let headers = response.headers_mut();
    // Reserve space for the headers below, the cluster id and three CORS headers.
    headers.reserve(8);
    headers.insert(CONTENT_TYPE, JSON);
    headers.insert(ETCD_INDEX, HeaderValue::from(index));
    headers.insert(RAFT_INDEX, HeaderValue::from(call.reader().applied_index()));
    headers.insert(RAFT_TERM, HeaderValue::from(call.reader().applied_term()));
    response
}

/// Converts an error of the v2 tree into etcd's response.
pub(super) fn failure(fault: &Fault) -> Response<ReplyBody> {
    let (status, text) = match fault.code {
        Code::KeyNotFound => (StatusCode::NOT_FOUND, "Key not found"),
        Code::TestFailed => (StatusCode::PRECONDITION_FAILED, "Compare failed"),
        Code::NotFile => (StatusCode::FORBIDDEN, "Not a file"),
        Code::NotDirectory => (StatusCode::BAD_REQUEST, "Not a directory"),
        Code::NodeExists => (StatusCode::PRECONDITION_FAILED, "Key already exists"),
        Code::RootReadOnly => (StatusCode::BAD_REQUEST, "Root is read only"),
        Code::DirectoryNotEmpty => (StatusCode::FORBIDDEN, "Directory not empty"),
        Code::EventIndexCleared => (StatusCode::BAD_REQUEST, "The event in requested index is outdated and cleared"),
        Code::TooDeep => (StatusCode::BAD_REQUEST, "Invalid field"),
        Code::TooManyWatchers => (StatusCode::INTERNAL_SERVER_ERROR, RAFT_INTERNAL),
    };
    error_response(status, json::failure(fault.code.number(), text, json::cause(fault), fault.index), fault.index)
}

const RAFT_INTERNAL: &str = "Raft Internal Error";

fn call_failure(error: CallError) -> Response<ReplyBody> {
    let text = Status::from(error).message;
    let body = json::failure(300, RAFT_INTERNAL, text.as_bytes(), 0);
    error_response(StatusCode::INTERNAL_SERVER_ERROR, body, 0)
}

fn error_response(status: StatusCode, body: Vec<u8>, index: u64) -> Response<ReplyBody> {
    let mut response = reply::json(status, body);
    response.headers_mut().insert(ETCD_INDEX, HeaderValue::from(index));
    response
}
