//! `slow`: the recent calls that were slow, large or refused, and the periods of slow disks, at all members.

use std::cmp::Reverse;
use std::time::Duration;

use quorate_go_compat::{count, counted, duration_text, escape};
use quorate_proto::quoratepb::notable_call::Kind;
use quorate_proto::quoratepb::{ActivityRequest, ActivityResponse, NotableCall, SlowDiskPeriod};
use serde_json::{Value, json};

use super::broadcast::Broadcaster;
use super::{columns, connect, rows_max, time_text};
use crate::invocation::Invocation;
use quorate_cli_common::failure::Failure;

/// The output mentions a member's start within this time, because the restart may have erased what the operator looks for.
const RECENT_START_S: i64 = 3_600;

/// `slow`
pub(crate) async fn slow(mut invocation: Invocation) -> Result<(), Failure> {
    let [] = invocation.exact_arguments("slow takes no arguments")?;
    let (client, format) = connect(&mut invocation).await?;
    let request = ActivityRequest { notable: true, slow_disk: true, ..ActivityRequest::default() };
    let responses = Broadcaster::new(client).broadcast(request).await?;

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
    let disks = SlowDisks::new(&responses.replies, rows_max(&invocation, format));
    let json = || {
        json!({
            "calls": calls.iter().map(|(member, call)| object(member, call)).collect::<Value>(), "missing": responses.missing,
            "slow_disks": disks.periods_json(), "disks_known_since": disks.known_since_json(),
        })
    };
    format.print(|| text() + &disks.text(), json)?;
    responses.ensure_complete()
}

/// The periods in which the members' disks were slow.
struct SlowDisks<'a> {
    members: &'a [ActivityResponse],
    /// The worst periods with the names of their members, newest first.
    periods: Vec<(String, &'a SlowDiskPeriod)>,
    omitted: usize,
}

impl<'a> SlowDisks<'a> {
    fn new(members: &'a [ActivityResponse], rows_max: usize) -> Self {
        let of_member = |member: &'a ActivityResponse| {
            member.slow_disk.iter().map(move |period| (escape(member.member_name.as_bytes()), period))
        };
        let mut periods: Vec<_> = members.iter().flat_map(of_member).collect();

        // Brief recent delays must not push out the stall of half an hour ago.
        let omitted = periods.len().saturating_sub(rows_max);
        periods.sort_by_key(|(_, period)| Reverse(period.total_microseconds));
        periods.truncate(rows_max);
        periods.sort_by_key(|(_, period)| Reverse(period.until_unix_s));
        Self { members, periods, omitted }
    }

    fn text(&self) -> String {
        let cells = |(member, period): &(String, &SlowDiskPeriod)| {
            let times = [period.from_unix_s, period.until_unix_s].map(time_text);
            let took = [period.total_microseconds, period.longest_microseconds].map(took_text);
            [std::slice::from_ref(member), &times, &[count(period.writes)], &took].concat()
        };
        let mut text = String::new();
        if !self.periods.is_empty() {
            let titles = ["SLOW DISK", "FROM", "UNTIL", ">SLOW SYNCS", ">TOTAL", ">LONGEST"];
            text += &format!("\n{}", columns::draw(&titles, self.periods.iter().map(cells)));
        }
        if self.omitted > 0 {
            text += &format!("The list leaves out {} with less delay.\n", counted(self.omitted as u64, "period"));
        }

        for member in self.members {
            let (name, started) = (escape(member.member_name.as_bytes()), member.started_unix_ms / 1_000);
            if member.unix_s - started < RECENT_START_S {
                text +=
                    &format!("Note: member {name} knows nothing from before its start at {}.\n", time_text(started));
            }
        }
        text
    }

    fn periods_json(&self) -> Value {
        let object = |(member, period): &(String, &SlowDiskPeriod)| {
            json!({
                "member": member, "from": time_text(period.from_unix_s), "until": time_text(period.until_unix_s),
                "slow_syncs": period.writes, "total_seconds": period.total_microseconds as f64 / 1e6,
                "longest_seconds": period.longest_microseconds as f64 / 1e6,
            })
        };
        self.periods.iter().map(object).collect()
    }

    /// Maps each member to its start.
    fn known_since_json(&self) -> Value {
        let entry = |member: &ActivityResponse| {
            let since = time_text(member.started_unix_ms / 1_000);
            (escape(member.member_name.as_bytes()), since)
        };
        self.members.iter().map(entry).collect()
    }
}

fn took_text(microseconds: u64) -> String {
    duration_text(Duration::from_millis(microseconds / 1_000))
}

fn cells(member: &str, call: &NotableCall) -> Vec<String> {
    let start = [call.kind().as_str_name().to_lowercase(), time_text(call.unix_s)];
    let names = [member, &call.address, &call.user, &call.method].map(|name| escape(name.as_bytes()));
    let took = took_text(call.microseconds);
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
