//! A member that cannot serve while others can *withdraws*: it makes its clients leave, as a dead member would.
//!
//! An error does not achieve that, because most clients stay with a member that answers, and Go's never repeats a write. So the
//! member ends its connections. It closes its client port where it can, since only that fails the TCP check of a load balancer.
//! An open port answers only questions about the member ([`serve_withdrawn`]).
//!
//! | state | withdrawn | client port |
//! |---|---|---|
//! | superseded, or waits to join | always | closed |
//! | waits for a takeover | always | open for liveness probes |
//! | displaced or quarantined | while others can serve, since it may otherwise hold the last copy | open for probes and operators |
//!
//! A member that only lacks a leader does not withdraw, and neither does etcd's.

use http::{Request, Response, StatusCode};
use hyper::body::Incoming;
use parking_lot::Mutex;
use quorate_member::peer::{Impairment, can_others_serve};
use quorate_member::{CallError, RunningMember};
use quorate_net::client_threads::ClientThreads;
use quorate_net::connection::serve_withdrawn;
use quorate_net::grpc::body::{ReplyBody, ResponseFuture};
use quorate_net::listen::{ConnectionLimit, Listener, accept_or_withdraw};
use quorate_net::query::parameters;
use quorate_net::reply::refusal;
use quorate_net::ticker;
use quorate_net::tls::Accepted;
use serde_json::json;
use std::borrow::Borrow;
use std::future::ready;
use std::time::Duration;
use tokio::sync::watch;

const QUARANTINED: &str = "quorate: this member is quarantined until it has replaced its corrupt data (alarm CORRUPT)";

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// An impaired member takes clients again after so many checks in a row without a confirmation. One may fail by chance.
const UNCONFIRMED_CHECKS_MAX: u32 = 2;
/// The most connections to one port of a waiting member.
const CONNECTIONS_MAX: u32 = 256;

/// Whether a running member has withdrawn, and why.
#[derive(Default)]
pub(crate) struct Withdrawal {
    reason: Mutex<Option<String>>,
    /// Connections and their streams end while this is true.
    disconnects: watch::Sender<bool>,
}

impl Withdrawal {
    pub(crate) fn reason(&self) -> Option<String> {
        self.reason.lock().clone()
    }

    /// Returns a signal that is true while the member is withdrawn or stops.
    pub(crate) fn disconnects(&self) -> watch::Receiver<bool> {
        self.disconnects.subscribe()
    }

    /// Asks all connections of clients to end.
    pub(crate) fn disconnect(&self) {
        self.disconnects.send_replace(true);
    }

    fn begin(&self, reason: &str) {
        if self.reason.lock().replace(reason.to_owned()).is_none() {
            self.disconnect();
            tracing::warn!(reason, "this member withdraws from its clients, so that they use the other members");
        }
    }

    fn end(&self, why: &str) {
        if self.reason().is_some() {
            self.disconnects.send_replace(false);
            *self.reason.lock() = None;
            tracing::warn!(reason = why, "this member accepts clients again");
        }
    }

    /// Withdraws while the member is impaired and others can serve. Never returns.
    pub(crate) async fn monitor(&self, member: &RunningMember) {
        let mut unconfirmed_checks = 0_u32;
        loop {
            ticker::tick(CHECK_INTERVAL).await;
            let Some(impairment) = Impairment::of(member.peers().config()) else {
                self.end("it can serve");
                continue;
            };

            // A quarantined member has no copy to save, and its repair may fill the link over which it would ask.
            let has_other_leader = member.handle().status().leader != 0 && !member.handle().is_leader();
            let stays_withdrawn = impairment == Impairment::Quarantined && has_other_leader && self.reason().is_some();
            if stays_withdrawn || can_others_serve(member.peers(), impairment).await {
                unconfirmed_checks = 0;
                match impairment {
                    Impairment::Displaced => self.begin(&CallError::Displaced.to_string()),
                    Impairment::Quarantined => self.begin(QUARANTINED),
                }
            } else {
                unconfirmed_checks = unconfirmed_checks.saturating_add(1);
                if unconfirmed_checks >= UNCONFIRMED_CHECKS_MAX {
                    self.end("the others cannot serve without it, and its data may have to be saved");
                }
            }
        }
    }
}

/// Serves a client port of a member that waits for a takeover. Never returns.
pub(crate) async fn serve_while_waiting(
    listener: impl Borrow<Listener>,
    reason: impl Fn() -> String + Clone + Send + 'static,
) {
    let serve = move |accepted: Accepted| {
        let reason = reason();
        async move {
            let respond = |request: Request<Incoming>| {
                answer_probe(&reason, &request).map(|response| -> ResponseFuture { Box::pin(ready(response)) })
            };
            serve_withdrawn(accepted.stream, &reason, &respond).await;
        }
    };

    let (_running, stopped) = watch::channel(false);
    let (limit, threads) = (ConnectionLimit::fixed(CONNECTIONS_MAX), ClientThreads::current_only());
    accept_or_withdraw(listener, limit, &threads, stopped, || true, serve).await;
}

/// Passes liveness probes, since a restart would not end the wait, and fails readiness probes.
fn answer_probe(reason: &str, request: &Request<Incoming>) -> Option<Response<ReplyBody>> {
    let is_serializable = parameters(request.uri().query().unwrap_or_default(), "serializable").next() == Some("true");
    let (status, text) = match request.uri().path().split('/').nth(1)? {
        "livez" => (StatusCode::OK, "ok\n".to_owned()),
        "health" if is_serializable => (StatusCode::OK, json!({"health": "true", "reason": ""}).to_string()),
        "health" => (StatusCode::SERVICE_UNAVAILABLE, json!({"health": "false", "reason": reason}).to_string()),
        "readyz" => (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")),
        _ => return None,
    };
    Some(refusal(status, text))
}
