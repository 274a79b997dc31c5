//! One client of the v2 API: makes its calls one after the other, on a connection of its own.
//!
//! Invariants: a client has one call in flight at a time, a call's number determines its request, and each call is
//! recorded exactly once.

use super::answers::within;
use super::arguments::{Access, Load, V2Call, Work};
use super::caller::{Shared, kinds, rest_after};
use super::connect::route;
use super::exchange::Exchange;
use super::schedule::{Schedule, Slot};
use super::tally::Tally;
use anyhow::{Context as _, anyhow};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use quorate_go_compat::percent::escaped;
use quorate_net::client::dial::dial_for_http1;
use quorate_net::client::target::Target;
use quorate_net::client::tls::Tls;
use quorate_net::grpc::status::{Code, Status};
use std::sync::Arc;

/// What values are made of: a form holds each as it is, and so does an answer.
const CHARACTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

/// What stands before the value in a form.
const FORM_NAME: &[u8] = b"value=";

/// Of answers that are no success: the connection goes on.
const REFUSED: Code = Code::Unknown;

/// One client.
pub(crate) struct V2Caller {
    call: V2Call,
    shared: Arc<Shared>,
    tally: Arc<Tally>,
    line: Arc<Line>,
    /// `None` after a failure: what is left of an answer that came too late must not be taken for the next one's.
    exchange: Option<Exchange>,
    /// The request under way, here for its room.
    request: Vec<u8>,
}

/// How one server is reached.
struct Line {
    target: Target,
    tls: Option<Tls>,
    /// The header lines that are the same for every request.
    headers: String,
}

impl Line {
    async fn connect(&self) -> Result<Exchange, Status> {
        let stream = dial_for_http1(&self.target, self.tls.as_ref()).await;
        stream.map(Exchange::new).map_err(broken)
    }
}

fn broken(error: impl ToString) -> Status {
    Status::new(Code::Unavailable, error.to_string())
}

/// Connects the clients, spread over the endpoints, each with a tally of its own.
pub(crate) async fn v2_callers(
    call: V2Call,
    shared: &Arc<Shared>,
    load: &Load,
    endpoints: &[String],
) -> anyhow::Result<(Vec<Arc<Tally>>, Vec<V2Caller>)> {
    let lines = lines(endpoints, &load.access)?;
    let (mut tallies, mut callers) = (Vec::new(), Vec::new());
    for (line, url) in lines.iter().zip(endpoints).cycle().take(load.clients) {
        let exchange = within(load.timeout, line.connect()).await.map_err(|status| anyhow!("{}", status.message));
        let exchange = exchange.with_context(|| format!("connecting to {url}"))?;
        let tally = Arc::new(Tally::new(kinds(Work::V2(call))));
        tallies.push(tally.clone());
        let (shared, line) = (shared.clone(), line.clone());
        callers.push(V2Caller { call, shared, tally, line, exchange: Some(exchange), request: Vec::new() });
    }
    Ok((tallies, callers))
}

fn lines(endpoints: &[String], access: &Access) -> anyhow::Result<Vec<Arc<Line>>> {
    let route = route(endpoints, access)?;
    let authorization = match &access.user {
        Some((name, password)) => {
            format!("Authorization: Basic {}\r\n", STANDARD.encode(format!("{name}:{password}")))
        }
        None => String::new(),
    };
    let line = |target: Target| {
        let headers = format!("Host: {}\r\n{authorization}", target.name);
        Arc::new(Line { target, tls: route.tls.clone(), headers })
    };
    Ok(route.targets.into_iter().map(line).collect())
}

impl V2Caller {
    /// Makes calls until the run is over.
    pub(crate) async fn run(mut self, schedule: Arc<Schedule>) {
        while let Some(slot) = schedule.next().await {
            let outcome = within(self.shared.timeout, self.ask(&slot)).await;
            if outcome.as_ref().is_err_and(|status| status.code != REFUSED) {
                self.exchange = None;
            }
            rest_after(self.tally.record_since(0, slot.begin, outcome)).await;
        }
    }

    async fn ask(&mut self, slot: &Slot) -> Result<(), Status> {
        self.write_request(slot.number);
        let exchange = match &mut self.exchange {
            Some(exchange) => exchange,
            none => none.insert(self.line.connect().await?),
        };
        let answer = exchange.ask(&self.request).await.map_err(broken)?;
        if (200..300).contains(&answer.status) {
            return Ok(());
        }
        let text = String::from_utf8_lossy(&answer.body);
        Err(Status::new(REFUSED, format!("{}: {}", answer.status, text.trim_end())))
    }

    fn write_request(&mut self, number: u64) {
        let payload = &self.shared.payload;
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
        request.extend_from_slice(self.line.headers.as_bytes());
        if is_get {
            request.extend_from_slice(b"\r\n");
            return;
        }
        let value = payload.value(number);
        let length = FORM_NAME.len() + value.len();
        let head = format!("Content-Type: application/x-www-form-urlencoded\r\nContent-Length: {length}\r\n\r\n");
        request.extend_from_slice(head.as_bytes());
        request.extend_from_slice(FORM_NAME);
        request.extend(value.iter().map(|byte| CHARACTERS[usize::from(byte % 64)]));
    }
}
