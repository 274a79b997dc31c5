//! Pages about a running server: `/debug/vars` always, `/debug/requests` with `--log-level=debug`, as in etcd.
//!
//! The invariant: no page shows a key, a value, a password or the command line.

use crate::state::ServerState;
use http::Response;
use http::header::HeaderValue;
use quorate_net::grpc::body::ReplyBody;
use quorate_net::grpc::status::Code;
use quorate_net::reply::{HTML, content};
use quorate_proto::method::Method;
use quorate_telemetry::process;
use serde_json::json;
use std::fmt::Write;

const JSON: HeaderValue = HeaderValue::from_static("application/json; charset=utf-8");

/// Answers a path below `/debug`. Returns `None` if there is no such page.
pub(super) fn respond(server: &ServerState, path: &str) -> Option<Response<ReplyBody>> {
    let pages = server.debug_pages;
    match path {
        "/debug/vars" => Some(content(JSON, variables(server))),
        "/debug/requests" if pages.requests => Some(content(HTML, requests(server))),
        "/debug/events" if pages.requests => Some(content(HTML, "<html><body>No events are kept.</body></html>\n")),
        _ => None,
    }
}

/// The text of `/debug/vars`, one variable a line. The command line is left out: it may hold secrets.
fn variables(server: &ServerState) -> String {
    let figures = process::stats();
    let status = server.handle.status();
    let state = match status.leader {
        leader if leader == status.id => "StateLeader",
        _ => "StateFollower",
    };
    let raft = json!({
        "id": format!("{:x}", status.id),
        "term": status.term,
        "commit": server.handle.commit_index(),
        "lead": format!("{:x}", status.leader),
        "raftState": state,
        "applied": server.handle.reader().applied_index(),
    });
    let memory = json!({ "Sys": figures.virtual_bytes, "HeapSys": figures.resident_bytes });
    format!(
        "{{\n\"file_descriptor_limit\": {},\n\"memstats\": {memory},\n\"raft.status\": {raft}\n}}\n",
        figures.open_files_max
    )
}

/// Returns a table of the running and finished calls, by method.
fn requests(server: &ServerState) -> String {
    let mut page = "<html><head><title>/debug/requests</title></head><body>\n<table>\n<tr><th>Method</th><th>Under \
                    way</th><th>OK</th><th>Failed</th></tr>\n"
        .to_owned();
    for &method in Method::ALL {
        let counters = server.metrics.method(method);
        let handled: u64 = counters.handled.iter().map(|counter| counter.get()).sum();
        let succeeded = counters.handled[Code::Ok as usize].get();
        let under_way = counters.started.get().saturating_sub(handled);
        // Writing into a String cannot fail.
        let _ = writeln!(
            page,
            "<tr><td>{}.{}</td><td>{under_way}</td><td>{succeeded}</td><td>{}</td></tr>",
            method.service(),
            method.name(),
            handled - succeeded
        );
    }
    page.push_str("</table>\n</body></html>\n");
    page
}
