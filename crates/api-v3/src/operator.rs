//! The handlers of Activity, Kill and Limit, with which an operator finds a client and stops it.

use crate::kv::unexpected_reply;
use bytes::Bytes;
use quorate_api_core::Authorized;
use quorate_api_core::activity::Client;
use quorate_go_compat::escape;
use quorate_net::grpc::request::framed;
use quorate_net::grpc::status::{Code, Status};
use quorate_proto::quoratepb::activity_request::By;
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::limit::{Kind, Scope};
use quorate_proto::quoratepb::{
    ActivityRequest, ActivityResponse, Counts, KillRequest, KillResponse, Limit, LimitChange, LimitRequest,
    LimitResponse,
};
use quorate_store::apply::outcome::ReplyBody;
use quorate_store::meta::limits::is_same_limit;
use std::net::IpAddr;

/// The longest name of a limit's target, and the most limits that one request sets or removes.
const NAME_BYTES_MAX: usize = 1_024;
const CHANGES_MAX: usize = 16;
/// A limit for longer than ten years is probably a mistake.
const SECONDS_MAX: u64 = 10 * 366 * 24 * 3_600;

fn invalid(text: &str) -> Status {
    Status::new(Code::InvalidArgument, format!("quorate: {text}"))
}

pub(super) fn activity(call: &Authorized, request: ActivityRequest) -> Bytes {
    let activity = &call.api().activity;
    let (started_unix_ms, leases_since_unix_ms) = activity.recorded_since_unix_ms();
    let mut response = ActivityResponse {
        started_unix_ms,
        leases_since_unix_ms,
        header: Some(call.api().newest_header()),
        member_name: call.member().identity().name.clone(),
        unix_s: activity.unix_s(),
        applied_index: call.reader().applied_index(),
        top: (request.top() != By::Nothing).then(|| activity.ranking(request.top(), request.window())),
        ..ActivityResponse::default()
    };

    if request.clients > 0 {
        // The list includes the caller's connection, which may not have named its user before.
        call.request().count(&Counts::default());
        response.clients = activity.clients(request.clients as usize);
        response.open_connections = activity.connections().len() as u64;
    }
    if request.connection != 0 {
        activity.describe_connection(request.connection, &mut response);
    }
    if request.lease != 0 {
        response.leases.push(activity.lease(request.lease));
    }
    if request.slow_disk {
        response.slow_disk = call.api().metrics.slow_disk.periods(|moment| activity.unix_ms(moment) / 1_000);
    }
    if request.notable {
        response.notable = activity.notable();
    }
    if request.limits {
        response.limits = call.limit_statuses();
    }
    if request.events {
        response.events = activity.events();
    }
    framed(&response)
}

/// Closes the connections that the request selects, except for the caller's own. Selecting a user does not close connections that
/// the user shares with others, such as a proxy's.
pub(super) fn kill(call: &Authorized, request: &KillRequest) -> Result<Bytes, Status> {
    if [request.id != 0, !request.user.is_empty(), !request.address.is_empty()].iter().filter(|&&is_set| is_set).count()
        != 1
    {
        return Err(invalid("name exactly one of a connection, a user and an address"));
    }
    let ip = (!request.address.is_empty()).then(|| parse_ip(request.address.as_bytes())).transpose()?;
    let is_target = |client: &&Client| {
        client.id == request.id
            || (ip.is_some() && client.ip() == ip)
            || (!request.user.is_empty() && client.user().as_deref() == Some(&request.user) && !client.is_shared())
    };

    let mut response = KillResponse { header: Some(call.api().newest_header()), ..KillResponse::default() };
    for connection in call.api().activity.connections() {
        if let Some(client) = Client::of(&connection).filter(is_target)
            && connection.number() != call.connection().number()
        {
            connection.close("an operator killed it");
            response.closed += 1;
            response.user = client.user().as_deref().unwrap_or_default().to_owned();
            response.address = client.ip().map(|ip| ip.to_string()).unwrap_or_default();
        }
    }
    Ok(framed(&response))
}

pub(super) async fn limit(call: &Authorized, request: LimitRequest) -> Result<Bytes, Status> {
    if !(1..=CHANGES_MAX).contains(&(request.set.len() + request.remove.len())) {
        return Err(invalid(&format!("a request sets or removes from 1 to {CHANGES_MAX} limits")));
    }
    if request.seconds > SECONDS_MAX {
        return Err(invalid("a limit with an end lasts at most ten years"));
    }

    // The clock is truncated to whole seconds, so add one second to make the limit last at least as long as requested.
    let now_unix_s = call.api().activity.unix_s();
    let until_unix_s = if request.seconds == 0 { 0 } else { now_unix_s + request.seconds.cast_signed() + 1 };
    let mut change = LimitChange { now_unix_s, ..LimitChange::default() };
    for limit in request.set {
        let limit = Limit { until_unix_s, permanent_amount: None, ..normalize_target(limit)? };
        check_restriction(call, &limit)?;
        if change.set.iter().any(|earlier| is_same_limit(earlier, &limit)) {
            return Err(invalid("the request sets one limit twice"));
        }
        change.set.push(limit);
    }
    change.remove = request.remove.into_iter().map(normalize_target).collect::<Result<_, _>>()?;

    let applied = call.propose(Operation::LimitChange(Box::new(change))).await?;
    match applied.body {
        ReplyBody::Limits(response) => {
            Ok(framed(&LimitResponse { header: Some(call.header(applied.revision)), ..*response }))
        }
        body => Err(unexpected_reply(&body)),
    }
}

fn parse_ip(text: &[u8]) -> Result<IpAddr, Status> {
    let ip = str::from_utf8(text).ok().and_then(|text| text.parse::<IpAddr>().ok());
    let shown = &text[..text.len().min(NAME_BYTES_MAX)];
    ip.map(|ip| ip.to_canonical())
        .ok_or_else(|| invalid(&format!("\"{}\" is not an IP address without a port", escape(shown))))
}

/// Checks the target of a limit, and converts an address to its canonical form.
fn normalize_target(limit: Limit) -> Result<Limit, Status> {
    if limit.name.len() > NAME_BYTES_MAX {
        return Err(invalid(&format!("the name of a limit has at most {NAME_BYTES_MAX} bytes")));
    }
    match Scope::try_from(limit.scope) {
        Ok(Scope::Address) => Ok(Limit { name: parse_ip(&limit.name)?.to_string().into(), ..limit }),
        Ok(_) if limit.name.is_empty() => Err(invalid("the name of a limit is empty")),
        Ok(_) => Ok(limit),
        Err(_) => Err(invalid("the scope of a limit is unknown")),
    }
}

fn check_restriction(call: &Authorized, limit: &Limit) -> Result<(), Status> {
    let names_root =
        |name: &str| name == "root" || call.api().is_root(name, call.reader().access().auth().user(name).is_none());
    let is_root = || str::from_utf8(&limit.name).is_ok_and(names_root);
    let refusal = match (Kind::try_from(limit.kind), limit.scope()) {
        (Err(_), _) => "the kind of a limit is unknown",
        (Ok(Kind::Requests), _) if limit.amount == 0 => {
            "a rate must be above zero; to stop a client, kill it for a time"
        }
        (Ok(Kind::Bytes | Kind::Keys), Scope::User | Scope::Address) => {
            "only a prefix can have a limit on its bytes or keys"
        }
        (Ok(Kind::Block), Scope::Prefix) => "only a user or an address can be blocked",
        (Ok(Kind::Block), _) if limit.dry_run => "a block has no dry run",
        (Ok(Kind::Block), Scope::User) if is_root() => {
            "a user with the role root cannot be blocked; limit its requests instead"
        }
        _ => return Ok(()),
    };
    Err(invalid(refusal))
}
