//! One client of the v2 API: makes its calls one after the other, on a connection of its own.
//!
//! Invariants: a client has one call in flight at a time, a call's number determines its request, and each call is
//! recorded exactly once.

use super::arguments::{Access, Load, V2Call, Workload};
use super::client::{RunContext, back_off_after, call_kinds};
use super::connect::route;
use super::http1::Http1Connection;
use super::recorder::Recorder;
use super::responses::with_timeout;
use super::schedule::{Schedule, Slot};
use anyhow::{Context as _, anyhow};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use quorate_go_compat::percent::escaped;
use quorate_net::client::dial::dial_for_http1;
use quorate_net::client::target::Target;
use quorate_net::client::tls::Tls;
use quorate_net::grpc::status::{Code, Status};
use std::sync::Arc;

/// The characters of values. They need no escaping in a form or in a JSON response.
const CHARACTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

const FORM_VALUE_PREFIX: &[u8] = b"value=";

/// The code for an HTTP error response, after which the connection stays usable.
const HTTP_ERROR: Code = Code::Unknown;

/// One client.
pub(crate) struct V2Client {
    call: V2Call,
    context: Arc<RunContext>,
    recorder: Arc<Recorder>,
    endpoint: Arc<Endpoint>,
    /// `None` after a failure, because the rest of a late response must not be mistaken for the next response.
    connection: Option<Http1Connection>,
    /// The buffer for requests, which is reused to avoid allocations.
    request: Vec<u8>,
}

/// How one server is reached.
struct Endpoint {
    target: Target,
    tls: Option<Tls>,
    /// The header lines that are the same for every request.
    headers: String,
}

impl Endpoint {
    async fn connect(&self) -> Result<Http1Connection, Status> {
        let stream = dial_for_http1(&self.target, self.tls.as_ref()).await;
        stream.map(Http1Connection::new).map_err(unavailable)
    }
}

fn unavailable(error: impl ToString) -> Status {
    Status::new(Code::Unavailable, error.to_string())
}

/// Connects the clients, spread over the endpoints, each with its own recorder.
pub(crate) async fn connect_v2_clients(
    call: V2Call,
    context: &Arc<RunContext>,
    load: &Load,
    endpoints: &[String],
) -> anyhow::Result<(Vec<Arc<Recorder>>, Vec<V2Client>)> {
    let v2_endpoints = v2_endpoints(endpoints, &load.access)?;
    let (mut recorders, mut clients) = (Vec::new(), Vec::new());
    for (endpoint, url) in v2_endpoints.iter().zip(endpoints).cycle().take(load.clients) {
        let connection =
            with_timeout(load.timeout, endpoint.connect()).await.map_err(|status| anyhow!("{}", status.message));
        let connection = connection.with_context(|| format!("connecting to {url}"))?;
        let recorder = Arc::new(Recorder::new(call_kinds(Workload::V2(call))));
        recorders.push(recorder.clone());
        let (context, endpoint) = (context.clone(), endpoint.clone());
        clients.push(V2Client { call, context, recorder, endpoint, connection: Some(connection), request: Vec::new() });
    }
    Ok((recorders, clients))
}

fn v2_endpoints(endpoints: &[String], access: &Access) -> anyhow::Result<Vec<Arc<Endpoint>>> {
    let route = route(endpoints, access)?;
    let authorization = match &access.user {
        Some((name, password)) => {
            format!("Authorization: Basic {}\r\n", STANDARD.encode(format!("{name}:{password}")))
        }
        None => String::new(),
    };
    let endpoint = |target: Target| {
        let headers = format!("Host: {}\r\n{authorization}", target.name);
        Arc::new(Endpoint { target, tls: route.tls.clone(), headers })
    };
    Ok(route.targets.into_iter().map(endpoint).collect())
}

impl V2Client {
    /// Makes calls until the run is over.
    pub(crate) async fn run(mut self, schedule: Arc<Schedule>) {
        while let Some(slot) = schedule.next().await {
            let outcome = with_timeout(self.context.timeout, self.send(&slot)).await;
            if outcome.as_ref().is_err_and(|status| status.code != HTTP_ERROR) {
                self.connection = None;
            }
            back_off_after(self.recorder.record_since(0, slot.begin, outcome)).await;
        }
    }

    async fn send(&mut self, slot: &Slot) -> Result<(), Status> {
        self.write_request(slot.number);
        let connection = match &mut self.connection {
            Some(connection) => connection,
            none => none.insert(self.endpoint.connect().await?),
        };
        let response = connection.send(&self.request).await.map_err(unavailable)?;
        if (200..300).contains(&response.status) {
            return Ok(());
        }
        let text = String::from_utf8_lossy(&response.body);
        Err(Status::new(HTTP_ERROR, format!("{}: {}", response.status, text.trim_end())))
    }

    fn write_request(&mut self, number: u64) {
        let payload = &self.context.payload;
        let key_number = if self.call == V2Call::Fill { number } else { payload.key_number(number) };
        let request = &mut self.request;
        request.clear();
        let is_get = self.call == V2Call::Get;
        request.extend_from_slice(if is_get { b"GET /v2/keys" } else { b"PUT /v2/keys" });
        for name in payload.key(key_number).split(|byte| *byte == b'/') {
            request.push(b'/');
            request.extend_from_slice(escaped(name).as_bytes());
        }
        request.extend_from_slice(b" HTTP/1.1\r\n");
        request.extend_from_slice(self.endpoint.headers.as_bytes());
        if is_get {
            request.extend_from_slice(b"\r\n");
            return;
        }
        let value = payload.value(number);
        let length = FORM_VALUE_PREFIX.len() + value.len();
        let head = format!("Content-Type: application/x-www-form-urlencoded\r\nContent-Length: {length}\r\n\r\n");
        request.extend_from_slice(head.as_bytes());
        request.extend_from_slice(FORM_VALUE_PREFIX);
        request.extend(value.iter().map(|byte| CHARACTERS[usize::from(byte % 64)]));
    }
}
