//! `/dashboard/health`: the verdict of `ctl health` with its findings and remedies, as JSON for the dashboard.

use crate::observer::observe;
use crate::state::ServerState;
use http::{Response, StatusCode};
use quorate_api_core::{Freshness, Request};
use quorate_go_compat::json::Escapes;
use quorate_go_compat::secrets::redact;
use quorate_health::{Cluster, Finding, Member, Sighting, assess, member_state};
use quorate_net::grpc::body::ReplyBody;
use quorate_net::json::status_text;
use quorate_net::reply::{self, JSON, content};
use quorate_proto::method::Method;
use quorate_store::auth::AuthAction;
use serde_json::{Value, json};
use std::sync::Arc;

/// Returns what the browser has found at a member's client URLs. The query has a pair `ID=WORD` for each such member.
fn sighting(query: &str, member_id: u64) -> Option<Sighting> {
    let mut pairs = query.split('&').filter_map(|pair| pair.split_once('='));
    match pairs.find(|(id, _)| id.parse() == Ok(member_id))?.1 {
        "led" => Some(Sighting::Led),
        "leaderless" => Some(Sighting::Leaderless),
        "unreachable" => Some(Sighting::Unreachable),
        _ => None,
    }
}

/// The page needs the same permission as a member's status, and shows each user what `ctl health` would.
pub(super) async fn respond(server: &ServerState, request: Arc<Request>, query: String) -> Response<ReplyBody> {
    let call = match request.authorize(AuthAction::Call(Method::Status), Freshness::Applied).await {
        Ok(call) => call,
        Err(status) => return reply::json(StatusCode::UNAUTHORIZED, status_text(&status, Escapes::Required)),
    };

    let mut cluster = Cluster { limits: call.limit_statuses(), ..observe(server).await };
    for member in &mut cluster.members {
        if let Some(sighting) = sighting(&query, member.id) {
            member.add_sighting(sighting);
        }
    }
    if call.check(AuthAction::Call(Method::Backup)).is_err() {
        cluster.backup = None;
        for report in cluster.members.iter_mut().filter_map(|member| member.report.as_mut()) {
            report.settings.clear();
        }
    }

    let assessment = assess(&cluster);
    let finding = |finding: &Finding| {
        let text = finding.sentences();
        json!({ "kind": finding.kind.word(), "text": redact(&text), "commands": finding.commands })
    };
    let member = |member: &Member| {
        let (state, tone) = member_state(&cluster, member);
        json!({ "id": member.id.to_string(), "state": state, "tone": tone.word() })
    };
    let answer = json!({
        "member_id": server.handle.identity().member_id.to_string(),
        "verdict": assessment.verdict.word(),
        "summary": assessment.summary,
        "tone": assessment.tone.word(),
        "findings": assessment.all_findings().map(finding).collect::<Value>(),
        "members": cluster.members.iter().map(member).collect::<Value>(),
    });
    content(JSON, answer.to_string())
}
