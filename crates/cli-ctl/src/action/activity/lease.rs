//! `lease timetolive --explain`: how a lease ended, and which client renewed it last.
//!
//! Every member sees the end, but only the member that a client called sees the renewal. So the newest call of all members is the
//! last one, unless a member cannot speak for the time after it.

use quorate_go_compat::{counted, escape, lease_text};
use quorate_proto::quoratepb::{ActivityRequest, ActivityResponse, LeaseActivity, LeaseCall};
use serde_json::{Value, json};

use super::broadcast::{Broadcaster, MemberReplies};
use super::{connect, time_text};
use crate::invocation::Invocation;
use quorate_cli_common::failure::Failure;

/// A lease normally expires within this time after its TTL has passed.
const EXPIRY_DELAY_MS_MAX: i64 = 2_000;

/// The knowledge of all members about a lease.
struct Explanation<'a> {
    lease: LeaseActivity,
    /// The newest known grant or renewal, with the name of its member.
    last: Option<(&'a str, &'a LeaseCall)>,
    /// The reasons why there may have been a later renewal.
    doubts: Vec<String>,
}

/// `lease timetolive --explain`
pub(crate) async fn explain(id: i64, mut invocation: Invocation) -> Result<(), Failure> {
    let (client, format) = connect(&mut invocation).await?;
    let responses =
        Broadcaster::new(client).broadcast(ActivityRequest { lease: id, ..ActivityRequest::default() }).await?;

    let explanation = Explanation::new(id, &responses);
    format.print(|| explanation.text(), || explanation.json())?;
    responses.ensure_complete()
}

impl<'a> Explanation<'a> {
    fn new(id: i64, responses: &'a MemberReplies<ActivityResponse>) -> Self {
        let views = || responses.replies.iter().filter_map(|member| Some((member, member.leases.first()?)));

        // The member that has applied the most knows whether the lease exists, but may have restarted since its end.
        let newest = views().max_by_key(|(member, _)| member.applied_index).map(|(_, lease)| lease);
        let ends = views().filter_map(|(_, lease)| Some((lease.end.as_ref()?.unix_ms, lease)));
        let lease = newest.filter(|lease| lease.alive).or(ends.max_by_key(|end| end.0).map(|end| end.1));
        let lease = lease.cloned().unwrap_or(LeaseActivity { id, ..LeaseActivity::default() });

        let calls = views().filter_map(|(member, lease)| Some((&member.member_name[..], lease.last_call.as_ref()?)));
        let last = calls.max_by_key(|(_, call)| call.unix_ms);
        let last_unix_ms = last.map(|(_, call)| call.unix_ms);

        let mut doubts = responses.missing.clone();
        for member in &responses.replies {
            if last_unix_ms.is_none_or(|last| last < member.leases_since_unix_ms) {
                let (name, since) = (escape(member.member_name.as_bytes()), member.leases_since_unix_ms / 1_000);
                doubts.push(format!("member {name} knows all its renewals only since {}", time_text(since)));
            }
        }
        if let (true, Some(end), Some(last)) = (lease.expired, &lease.end, last_unix_ms)
            && end.unix_ms - last > lease.ttl_s.saturating_mul(1_000).saturating_add(EXPIRY_DELAY_MS_MAX)
        {
            let reason = "the lease outlived its TTL: the cluster had no leader, or no member recalls the last renewal";
            doubts.push(reason.to_owned());
        }
        Self { lease, last, doubts }
    }

    fn text(&self) -> String {
        let Self { lease, last, doubts } = self;
        let size = format!("with a TTL of {}s and {}", lease.ttl_s, counted(lease.keys, "key"));
        let time = |call: &LeaseCall| match call.unix_ms {
            0 => "an unknown time".to_owned(),
            unix_ms => time_text(unix_ms / 1_000),
        };
        let fate = match &lease.end {
            None if lease.alive => format!("is alive, {size}"),
            None => "does not exist, and no member recalls its end".to_owned(),
            Some(end) if lease.expired => format!("expired at {}, {size}", time(end)),
            Some(end) => format!("was revoked at {}{}, {size}", time(end), sender_text(end)),
        };

        let renewal = match last {
            None => "Its last renewal is unknown.".to_owned(),
            Some((member, call)) => {
                let event = match (call.is_grant, doubts.is_empty()) {
                    (true, true) => "It was never renewed. Its grant was",
                    (true, false) => "No renewal is known. Its grant was",
                    (false, true) => "Its last renewal was",
                    (false, false) => "Its last known renewal was",
                };
                let (member, sender) = (escape(member.as_bytes()), sender_text(call));
                format!("{event} at {}{sender}, on connection {:x} to member {member}.", time(call), call.connection)
            }
        };
        let doubts = doubts.iter().map(|doubt| format!("Note: {doubt}.\n")).collect::<Vec<_>>().concat();
        format!("Lease {} {fate}.\n{renewal}\n{doubts}", lease_text(lease.id))
    }

    fn json(&self) -> Value {
        let Self { lease, last, doubts } = self;
        let is_known = lease.alive || lease.end.is_some();
        let end = lease.end.as_ref().map(|LeaseCall { unix_ms, user, address, .. }| {
            let time = (*unix_ms != 0).then(|| time_text(unix_ms / 1_000));
            json!({ "time": time, "user": escape(user.as_bytes()), "address": escape(address.as_bytes()) })
        });
        let last_call = last.map(|(member, call)| {
            let mut object = call_json(call);
            object["member"] = escape(member.as_bytes()).into();
            object
        });
        json!({
            "id": lease_text(lease.id), "state": state(lease), "ttl": is_known.then_some(lease.ttl_s),
            "keys": is_known.then_some(lease.keys), "end": end, "last_call": last_call, "doubts": doubts,
        })
    }
}

/// Returns a word for the state of a lease. `gone` means that the member does not know how it ended, or whether it ever existed.
pub(super) fn state(lease: &LeaseActivity) -> &'static str {
    match lease.end {
        None if lease.alive => "alive",
        None => "gone",
        Some(_) if lease.expired => "expired",
        Some(_) => "revoked",
    }
}

fn sender_text(LeaseCall { user, address, library, .. }: &LeaseCall) -> String {
    let parts = [("by", user), ("from", address), ("with", library)].into_iter().filter(|(_, name)| !name.is_empty());
    parts.map(|(word, name)| format!(" {word} {}", escape(name.as_bytes()))).collect::<Vec<_>>().concat()
}

pub(super) fn call_json(call: &LeaseCall) -> Value {
    let [user, address, library] = [&call.user, &call.address, &call.library].map(|name| escape(name.as_bytes()));
    json!({
        "kind": if call.is_grant { "grant" } else { "renewal" }, "time": time_text(call.unix_ms / 1_000),
        "connection": format!("{:x}", call.connection), "user": user, "address": address, "library": library,
    })
}
