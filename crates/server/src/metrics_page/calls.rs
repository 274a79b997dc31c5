//! Metrics of client calls.

use super::by_success;
use crate::state::ServerState;
use quorate_net::grpc::status::Code;
use quorate_proto::method::Method;
use quorate_telemetry::metrics::common::method_labels;
use quorate_telemetry::metrics::exposition::{Exposition, label};
use quorate_telemetry::metrics::{Metrics, StreamFailure};

pub(super) fn grpc(out: &mut Exposition, server: &ServerState) {
    let metrics = &server.metrics;
    // The methods of these services appear with their first call. etcd registers the first two late, and the third is ours.
    let is_shown = |method: Method| {
        !matches!(method.service(), "v3lockpb.Lock" | "v3electionpb.Election" | "quoratepb.Maintenance")
            || metrics.method(method).started.get() > 0
    };
    let all = || {
        Method::ALL
            .iter()
            .filter(|&&method| is_shown(method))
            .map(|&method| (method_labels(method), metrics.method(method)))
    };
    out.counter("grpc_server_started_total", "Total number of RPCs started on the server.")
        .show_each(all().map(|(labels, counters)| (labels, counters.started.get())));
    out.counter("grpc_server_msg_received_total", "Total number of RPC stream messages received on the server.")
        .show_each(all().map(|(labels, counters)| (labels, counters.messages_received.get())));
    out.counter("grpc_server_msg_sent_total", "Total number of gRPC stream messages sent by the server.")
        .show_each(all().map(|(labels, counters)| (labels, counters.messages_sent.get())));
    let handled = all().flat_map(|(labels, counters)| {
        Code::ALL.into_iter().map(move |code| {
            (format!("{},{labels}", label("grpc_code", code.name())), counters.handled[code as usize].get())
        })
    });
    out.counter(
        "grpc_server_handled_total",
        "Total number of RPCs completed on the server, regardless of success or failure.",
    )
    .show_each(handled);
    out.histogram(
        "grpc_server_handling_seconds",
        "Histogram of response latency (seconds) of gRPC that had been application-level handled by the server.",
    )
    .show_each(all().filter_map(|(labels, counters)| Some((labels, counters.handling_seconds.as_ref()?))));
    out.gauge("etcd_debugging_auth_revision", "The current revision of auth store.")
        .show(server.handle.reader().access().auth_revision());
    let checks = metrics.health_checks.lock().clone();
    let labels = |kind: &str, name: &str| [label("name", name), label("type", kind)].join(",");
    out.gauge("etcd_server_healthcheck", "The result of each kind of healthcheck.")
        .show_each(checks.iter().map(|((kind, name), result)| (labels(kind, name), u64::from(result.healthy))));
    out.counter("etcd_server_healthchecks_total", "The total number of each kind of healthcheck.").show_each(
        checks.iter().flat_map(|((kind, name), result)| {
            let labels = |status: &str| [label("name", name), label("status", status), label("type", kind)].join(",");
            [(labels("error"), result.failures), (labels("success"), result.successes)]
                .into_iter()
                .filter(|(_, count)| *count > 0)
        }),
    );
    durations(out, metrics);
    let calls = metrics.client_versions.all().into_iter().flat_map(|(version, [unary, stream])| {
        let labels = |kind: &str| [label("client_api_version", &version), label("type", kind)].join(",");
        [(labels("stream"), stream), (labels("unary"), unary)]
    });
    out.counter("etcd_server_client_requests_total", "The total number of client requests per client version.")
        .show_each(calls.filter(|(_, count)| *count > 0));
    let in_flight = |method: Method| {
        let counters = metrics.method(method);
        let handled: u64 = counters.handled.iter().map(|counter| counter.get()).sum();
        counters.started.get().saturating_sub(handled)
    };
    out.gauge(
        "etcd_mvcc_db_open_read_transactions",
        "The number of currently open read transactions. Here: ranges that are being answered.",
    )
    .show(in_flight(Method::Range) + in_flight(Method::RangeStream));
    let [done, refused] = &metrics.v2_requests;
    out.counter("quorate_v2_requests_total", "Answers about keys of the v2 API, by whether they did what was asked.")
        .show_each([(label("result", "success"), done.get()), (label("result", "failure"), refused.get())]);
    out.counter(
        "etcd_network_server_stream_failures_total",
        "The total number of stream failures from the local server.",
    )
    .show_each(StreamFailure::ALL.into_iter().filter_map(|failure| {
        let (kind, api) = failure.labels();
        let count = metrics.stream_failures[failure as usize].get();
        (count > 0).then(|| ([label("API", api), label("Type", kind)].join(","), count))
    }));
}

/// Adds the latencies of the requests that etcd times, under etcd's names for them.
fn durations(out: &mut Exposition, metrics: &Metrics) {
    let ranges = &metrics.range_times;
    out.histogram(
        "etcd_server_range_duration_seconds",
        "Latency distribution in seconds of ranges, from the request to its answer or its first piece.",
    )
    .show_each(by_success(&ranges.failed_seconds, &ranges.succeeded_seconds, |success| label("success", success)));
    let timed = [
        (Method::Range, "Range"),
        (Method::Put, "Put"),
        (Method::DeleteRange, "DeleteRange"),
        (Method::Txn, "Txn"),
        (Method::Compact, "Compaction"),
        (Method::LeaseGrant, "LeaseGrant"),
        (Method::LeaseRevoke, "LeaseRevoke"),
        (Method::Alarm, "Alarm"),
        (Method::AuthEnable, "AuthEnable"),
        (Method::AuthDisable, "AuthDisable"),
        (Method::AuthStatus, "AuthStatus"),
        (Method::Authenticate, "Authenticate"),
        (Method::UserAdd, "AuthUserAdd"),
        (Method::UserGet, "AuthUserGet"),
        (Method::UserList, "AuthUserList"),
        (Method::UserDelete, "AuthUserDelete"),
        (Method::UserChangePassword, "AuthUserChangePassword"),
        (Method::UserGrantRole, "AuthUserGrantRole"),
        (Method::UserRevokeRole, "AuthUserRevokeRole"),
        (Method::RoleAdd, "AuthRoleAdd"),
        (Method::RoleGet, "AuthRoleGet"),
        (Method::RoleList, "AuthRoleList"),
        (Method::RoleDelete, "AuthRoleDelete"),
        (Method::RoleGrantPermission, "AuthRoleGrantPermission"),
        (Method::RoleRevokePermission, "AuthRoleRevokePermission"),
    ];
    let timed = timed.into_iter().map(|(method, name)| {
        let counters = metrics.method(method);
        (name, &counters.failed_seconds, &counters.succeeded_seconds)
    });
    let reading = &metrics.reading_txn_times;
    let timed = timed.chain([("ReadonlyTxn", &reading.failed_seconds, &reading.succeeded_seconds)]);
    let parts = timed.flat_map(|(name, failed, succeeded)| {
        by_success(failed, succeeded, move |success| [label("success", success), label("type", name)].join(","))
    });
    out.histogram("etcd_server_request_duration_seconds", "Response latency distribution in seconds for each type.")
        .show_each(parts);
}
