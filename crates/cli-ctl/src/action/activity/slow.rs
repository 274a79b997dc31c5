//! `slow`: the recent calls that were slow, large or refused, at all members.

use std::time::Duration;

use quorate_go_compat::{count, duration_text, escape};
use quorate_proto::quoratepb::notable_call::Kind;
use quorate_proto::quoratepb::{ActivityRequest, NotableCall};
use serde_json::{Value, json};

use super::broadcast::Broadcaster;
use super::{columns, connect, rows_max, time_text};
use crate::invocation::Invocation;
use quorate_cli_common::failure::Failure;

/// `slow`
pub(crate) async fn slow(mut invocation: Invocation) -> Result<(), Failure> {
    let [] = invocation.exact_arguments("slow takes no arguments")?;
    let (client, format) = connect(&mut invocation).await?;
    let responses =
        Broadcaster::new(client).broadcast(ActivityRequest { notable: true, ..ActivityRequest::default() }).await?;

    // Each kind gets its own rows, so that many refusals do not hide a slow call.
    let mut calls = Vec::new();
    for kind in [Kind::Slow, Kind::Large, Kind::Refused] {
        let all = responses
            .replies
            .iter()
            .flat_map(|member| member.notable.iter().map(|call| (&member.member_name[..], call)));
        let mut of_kind: Vec<_> = all.filter(|(_, call)| call.kind() == kind).collect();
        of_kind.sort_by_key(|(_, call)| call.unix_s);
        calls.extend(of_kind.into_iter().rev().take(rows_max(&invocation, format)));
    }

    let titles = ["KIND", "TIME", "MEMBER", "ADDRESS", "USER", "METHOD", ">TOOK", ">COUNT", "KEY", "CAUSE"];
    let text = || match calls.is_empty() {
        true => "No call was slow, large or refused since the members started.\n".to_owned(),
        false => columns::draw(&titles, calls.iter().map(|(member, call)| cells(member, call))),
    };
    let json = || json!({ "calls": calls.iter().map(|(member, call)| object(member, call)).collect::<Value>(), "missing": responses.missing });
    format.print(text, json)?;
    responses.ensure_complete()
}

fn cells(member: &str, call: &NotableCall) -> Vec<String> {
    let start = [call.kind().as_str_name().to_lowercase(), time_text(call.unix_s)];
    let names = [member, &call.address, &call.user, &call.method].map(|name| escape(name.as_bytes()));
    let took = duration_text(Duration::from_millis(call.microseconds / 1_000));
    [&start[..], &names, &[took, count(call.count), escape(&call.key), escape(call.cause.as_bytes())]].concat()
}

fn object(member: &str, call: &NotableCall) -> Value {
    let text = |text: &str| escape(text.as_bytes());
    json!({
        "kind": call.kind().as_str_name().to_lowercase(), "time": time_text(call.unix_s), "member": text(member),
        "connection": format!("{:x}", call.connection), "address": text(&call.address), "user": text(&call.user),
        "method": text(&call.method), "key": escape(&call.key), "seconds": call.microseconds as f64 / 1e6,
        "bytes_in": call.bytes_in, "bytes_out": call.bytes_out, "count": call.count, "cause": text(&call.cause),
    })
}
