//! The health checks: `/health`, `/livez` and `/readyz`.

use crate::state::ServerState;
use http::header::{HeaderValue, X_CONTENT_TYPE_OPTIONS};
use http::{Response, StatusCode};
use quorate_api_v3::maintenance::alarm_text;
use quorate_consensus::api::Refusal;
use quorate_member::CallError;
use quorate_net::grpc::body::ReplyBody;
use quorate_net::grpc::status::Status;
use quorate_net::query::parameters;
use quorate_net::reply::{TEXT, content, refusal};
use quorate_proto::etcdserverpb::{AlarmType, RangeRequest};
use serde_json::json;
use std::fmt::Write;

/// The key that the checks read; whether it exists does not matter.
const HEALTH_KEY: &[u8] = b"health";

const SUPERSEDED: &str = "quorate: a recovery has replaced this member's cluster";

/// `/health`.
pub(super) async fn health(server: &ServerState, query: &str) -> Response<ReplyBody> {
    let serializable = parameters(query, "serializable").next() == Some("true");
    match unhealthy_reason(server, serializable, &excluded(query)).await {
        None => {
            server.metrics.counts.health_successes.increment();
            content(TEXT, health_text(None))
        }
        Some(reason) => {
            server.metrics.counts.health_failures.increment();
            let output = health_text(Some(&reason));
            tracing::warn!(output, "status-code" = 503_u64, "/health error");
            refusal(StatusCode::SERVICE_UNAVAILABLE, output + "\n")
        }
    }
}

fn health_text(reason: Option<&str>) -> String {
    let healthy = if reason.is_none() { "true" } else { "false" };
    format!("{{\"health\":\"{healthy}\",\"reason\":{}}}", json!(reason.unwrap_or("")))
}

/// Returns the names of the alarms or checks that the caller wants ignored.
fn excluded(query: &str) -> Vec<&str> {
    parameters(query, "exclude").collect()
}

async fn unhealthy_reason(server: &ServerState, serializable: bool, excluded: &[&str]) -> Option<String> {
    for alarm in server.api.alarms() {
        let name = AlarmType::try_from(alarm.alarm).map_or("UNKNOWN", |kind| kind.as_str_name());
        if !excluded.contains(&name) {
            tracing::warn!(alarm = alarm_text(&alarm), "serving /health false due to an alarm");
            return Some(format!("ALARM {name}"));
        }
    }
    let failed = |text: String| {
        tracing::warn!(error = text, "serving /health false; Range fails");
        format!("RANGE ERROR:{text}")
    };
    if server.handle.status().is_superseded {
        return Some(SUPERSEDED.to_owned());
    }
    if serializable {
        return serializable_read(server).err().map(failed);
    }
    if server.handle.status().leader == 0 && !server.handle.is_displaced() {
        tracing::warn!("serving /health false; no leader");
        return Some("RAFT NO LEADER".to_owned());
    }
    linearizable_read(server).await.err().map(failed)
}

/// The liveness probe or the readiness probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Probe {
    Live,
    Ready,
}

const SERIALIZABLE_READ: &str = "serializable_read";
const LINEARIZABLE_READ: &str = "linearizable_read";
const DATA_CORRUPTION: &str = "data_corruption";
const NON_LEARNER: &str = "non_learner";

impl Probe {
    /// The page's name in its path and in metrics.
    fn name(self) -> &'static str {
        match self {
            Self::Live => "livez",
            Self::Ready => "readyz",
        }
    }

    fn checks(self) -> &'static [&'static str] {
        match self {
            Self::Live => &[SERIALIZABLE_READ],
            Self::Ready => &[LINEARIZABLE_READ, NON_LEARNER, DATA_CORRUPTION, SERIALIZABLE_READ],
        }
    }

    /// Parses a path such as `/readyz` or `/readyz/non_learner` into the probe and, if the path names one, a single check.
    pub(super) fn find(path: &str) -> Option<(Self, Option<&'static str>)> {
        let path = path.strip_prefix('/')?;
        let (page, wanted) = path.split_once('/').map_or((path, None), |(page, wanted)| (page, Some(wanted)));
        let probe = [Self::Live, Self::Ready].into_iter().find(|probe| probe.name() == page)?;
        let Some(wanted) = wanted else { return Some((probe, None)) };
        probe.checks().iter().find(|&&check| check == wanted).map(|&check| (probe, Some(check)))
    }
}

/// `/livez`, `/readyz`, or one of their checks.
pub(super) async fn check(
    server: &ServerState,
    probe: Probe,
    only: Option<&'static str>,
    query: &str,
) -> Response<ReplyBody> {
    let verbose = parameters(query, "verbose").next().is_some();
    let excluded = excluded(query);
    let mut results = Vec::with_capacity(probe.checks().len());
    for &name in probe.checks() {
        let wanted = only.map_or_else(|| !excluded.contains(&name), |only| only == name);
        if !wanted {
            continue;
        }
        let result = match name {
            SERIALIZABLE_READ => serializable_read(server),
            LINEARIZABLE_READ => linearizable_read(server).await,
            DATA_CORRUPTION => no_corruption(server),
            _ if server.handle.is_plain_learner() => Err("not supported for learner".to_owned()),
            _ => Ok(()),
        };
        server.metrics.checked(probe.name(), name, result.is_ok());
        results.push((name, result));
    }
    let (healthy, text) = report(&results, verbose);
    if healthy {
        let mut response = content(TEXT, text);
        response.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
        return response;
    }
    let path = only.map_or_else(|| format!("/{}", probe.name()), |only| format!("/{}/{only}", probe.name()));
    tracing::error!(path, reason = text, "status-code" = 503_u64, "Health check error");
    refusal(StatusCode::SERVICE_UNAVAILABLE, text + "\n")
}

/// Returns whether all checks passed, and the page's text. The single checks are listed only with `verbose` or after a failure.
fn report(results: &[(&str, Result<(), String>)], verbose: bool) -> (bool, String) {
    let healthy = results.iter().all(|(_, result)| result.is_ok());
    let mut text = String::new();
    if verbose || !healthy {
        for (name, result) in results {
            match result {
                Ok(()) => writeln!(text, "[+]{name} ok"),
                Err(reason) => writeln!(text, "[-]{name} failed: {reason}"),
            }
            .expect("writing to a string can't fail");
        }
    }
    if healthy {
        text.push_str("ok\n");
    }
    (healthy, text)
}

fn serializable_read(server: &ServerState) -> Result<(), String> {
    let request = RangeRequest { key: HEALTH_KEY.into(), limit: 1, serializable: true, ..Default::default() };
    server.handle.reader().range(&request).map(drop).map_err(|error| error.to_string())
}

/// Waits as long as etcd does, also without a leader: an election that ends in time does not make a member unhealthy. Our reads need
/// no disk, unlike etcd's, so the check also writes.
async fn linearizable_read(server: &ServerState) -> Result<(), String> {
    if server.has_users_file && !*server.readiness.borrow() && !server.handle.reader().access().auth_enabled() {
        return Err("quorate: this member serves no client until it has applied --quorate-users-file".to_owned());
    }
    let handle = &server.handle;
    if handle.status().is_superseded {
        return Err(SUPERSEDED.to_owned());
    }
    if let Some(reason) = server.withdrawal.reason() {
        return Err(reason);
    }

    let leader_before = handle.status().leader;
    let mut has_read = false;
    let confirming = async {
        let first = handle.read_barrier().await;
        if first == Err(CallError::Refused(Refusal::NoLeader)) {
            let _ = handle.subscribe_status().wait_for(|status| status.leader != 0).await;
            handle.read_barrier().await?;
        } else {
            first?;
        }
        has_read = true;
        handle.write_barrier().await
    };
    match tokio::time::timeout(handle.call_timeout(), confirming).await.unwrap_or(Err(CallError::TimedOut)) {
        Ok(()) => {
            serializable_read(server)?;
            server.api.write_refusal().map_or(Ok(()), |refusal| Err(refusal.message.into_owned()))
        }
        Err(error) if has_read => Err(format!("reads work, but a write failed: {}", Status::from(error).message)),
        Err(error) => Err(read_failure(error, leader_before, handle.status().leader)),
    }
}

/// etcd's reason for a failed check.
fn read_failure(error: CallError, leader_before: u64, leader: u64) -> String {
    let error = match error {
        CallError::TimedOut if leader == 0 || leader == leader_before => return "context deadline exceeded".to_owned(),
        CallError::TimedOut => CallError::Refused(Refusal::LeaderChanged),
        other => other,
    };
    Status::from(error).message.into_owned()
}

fn no_corruption(server: &ServerState) -> Result<(), String> {
    let corrupt = server.api.alarms().iter().any(|alarm| alarm.alarm == AlarmType::Corrupt as i32);
    if corrupt { Err("alarm activated: CORRUPT".to_owned()) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_check_that_times_out_names_a_change_of_the_leader() {
        let reasons = [1, 0, 2].map(|leader| read_failure(CallError::TimedOut, 1, leader));
        assert_eq!(reasons, ["context deadline exceeded", "context deadline exceeded", "etcdserver: leader changed"]);
    }

    #[test]
    fn pages_and_single_checks_are_found() {
        assert_eq!(Probe::find("/livez"), Some((Probe::Live, None)));
        assert_eq!(Probe::find("/readyz/non_learner"), Some((Probe::Ready, Some(NON_LEARNER))));
        for path in ["/livez/", "/livez/non_learner", "/readyz/x", "/readyzx", "/", ""] {
            assert_eq!(Probe::find(path), None, "{path}");
        }
    }

    #[test]
    fn health_has_a_reason() {
        assert_eq!(health_text(None), r#"{"health":"true","reason":""}"#);
        assert_eq!(health_text(Some("ALARM NOSPACE")), r#"{"health":"false","reason":"ALARM NOSPACE"}"#);
    }

    #[test]
    fn the_report_lists_checks() {
        let good = [(LINEARIZABLE_READ, Ok(())), (NON_LEARNER, Ok(()))];
        assert_eq!(report(&good, false), (true, "ok\n".to_owned()));
        assert_eq!(report(&good, true), (true, "[+]linearizable_read ok\n[+]non_learner ok\nok\n".to_owned()));
        let bad = [(LINEARIZABLE_READ, Err("etcdserver: leader changed".to_owned())), (NON_LEARNER, Ok(()))];
        let text = "[-]linearizable_read failed: etcdserver: leader changed\n[+]non_learner ok\n";
        assert_eq!(report(&bad, false), (false, text.to_owned()));
    }
}
