//! `/v2/stats`: what a member counts. A follower's latency is that of the probes that members send each other.

use super::{JSON, check_method, error_response, json, set_cluster_id};
use http::{Method, Response, StatusCode};
use quorate_api_core::Authorized;
use quorate_go_compat::duration_text;
use quorate_go_compat::{since_1970_ns, time_text};
use quorate_net::grpc::body::ReplyBody;
use quorate_net::reply::content;
use quorate_telemetry::metrics::Rate;
use serde_json::json;
use std::fmt::Write as _;

/// The pages below `/v2/stats`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Route {
    Own,
    Leader,
    Store,
}

/// 2^63, which no latency reaches.
const NO_MINIMUM: f64 = 9_223_372_036_854_775_808.0;

/// Answers a page.
pub(super) fn handle(call: &Authorized, method: &Method, route: Route) -> Response<ReplyBody> {
    if let Some(response) = check_method(method, "GET") {
        return response;
    }
    let text = match route {
        Route::Own => own(call),
        Route::Store => store(call),
        Route::Leader => {
            let status = call.member().status();
            if status.leader != status.id {
                let mut response = error_response(StatusCode::FORBIDDEN, "not current leader");
                set_cluster_id(call.api(), &mut response);
                return response;
            }
            leader(call)
        }
    };
    content(JSON, text)
}

fn own(call: &Authorized) -> String {
    let (identity, status, metrics) = (call.member().identity(), call.member().status(), &call.api().metrics);
    metrics.sample_self_stats(status.leader);
    let view = metrics.self_stats.lock();
    let state = if status.leader == status.id { "StateLeader" } else { "StateFollower" };
    let leader = if view.leader == 0 { String::new() } else { format!("{:x}", view.leader) };
    let [sent, received] = view.rates();
    let rates = |direction: &str, rate: Rate| {
        // As in etcd, the rates are omitted if there are no messages.
        match rate.messages > 0.0 {
            true => format!(",\"{direction}PkgRate\":{},\"{direction}BandwidthRate\":{}", rate.messages, rate.bytes),
            false => String::new(),
        }
    };
    format!(
        "{{\"name\":{},\"id\":\"{:x}\",\"state\":\"{state}\",\"startTime\":\"{}\",\"leaderInfo\":{{\"leader\":\
         \"{leader}\",\"uptime\":\"{}\",\"startTime\":\"{}\"}},\"recvAppendRequestCnt\":{}{},\
         \"sendAppendRequestCnt\":{}{}}}",
        json!(identity.name),
        identity.member_id,
        time_text(since_1970_ns(view.started)),
        duration_text(view.leader_since.elapsed().unwrap_or_default()),
        time_text(since_1970_ns(view.leader_since)),
        metrics.appends_received.messages.get(),
        rates("recv", received),
        metrics.appends_sent.messages.get(),
        rates("send", sent),
    )
}

fn leader(call: &Authorized) -> String {
    let own = call.member().identity().member_id;
    let mut text = format!("{{\"leader\":\"{own:x}\",\"followers\":{{");
    let followers = call.reader().cluster().members().into_iter().filter(|member| member.id != own);
    for (position, member) in followers.enumerate() {
        let comma = if position > 0 { "," } else { "" };
        let counters = call.api().metrics.peer(member.id);
        let trips = *counters.round_trips.lock();
        // etcd shows this minimum before the first round trip.
        let minimum = if trips.count == 0 { NO_MINIMUM } else { trips.minimum_ms };
        let _ = write!(
            text,
            "{comma}\"{:x}\":{{\"latency\":{{\"current\":{},\"average\":{},\"standardDeviation\":{},\"minimum\":{minimum},\
             \"maximum\":{}}},\"counts\":{{\"fail\":{},\"success\":{}}}}}",
            member.id,
            trips.current_ms,
            trips.average_ms,
            trips.standard_deviation_ms(),
            trips.maximum_ms,
            counters.sent_failures.get(),
            trips.count,
        );
    }
    text + "}}"
}

fn store(call: &Authorized) -> String {
    let counts = call.reader().v2().stats();
    let fields = [
        ("getsSuccess", counts.gets_success),
        ("getsFail", counts.gets_fail),
        ("setsSuccess", counts.sets_success),
        ("setsFail", counts.sets_fail),
        ("deleteSuccess", counts.delete_success),
        ("deleteFail", counts.delete_fail),
        ("updateSuccess", counts.update_success),
        ("updateFail", counts.update_fail),
        ("createSuccess", counts.create_success),
        ("createFail", counts.create_fail),
        ("compareAndSwapSuccess", counts.compare_and_swap_success),
        ("compareAndSwapFail", counts.compare_and_swap_fail),
        ("compareAndDeleteSuccess", counts.compare_and_delete_success),
        ("compareAndDeleteFail", counts.compare_and_delete_fail),
        ("expireCount", counts.expire_count),
        ("watchers", counts.watchers),
    ];
    json::object(fields.map(|(name, count)| (name, Some(count.to_string()))))
}
