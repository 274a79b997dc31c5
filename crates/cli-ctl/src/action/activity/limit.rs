//! `limit set`, `limit list` and `limit remove`: manage rate limits for clients and quotas for prefixes.

use quorate_go_compat::{count, escape, size_text, word};
use quorate_proto::etcdserverpb::{AuthStatusRequest, AuthUserGetRequest};
use quorate_proto::quoratepb::limit::{Kind, Scope};
use quorate_proto::quoratepb::{ActivityRequest, Limit, LimitRequest, LimitResponse, LimitStatus};
use quorate_store::meta::limits::is_same_limit;
use serde_json::{Value, json};

use super::broadcast::Broadcaster;
use super::{OutputFormat, columns, connect, explain_unknown_method, time_text};
use crate::action::server_error;
use crate::client::Client;
use crate::invocation::Invocation;
use quorate_cli_common::failure::Failure;

/// `limit set`
pub(crate) async fn set(mut invocation: Invocation) -> Result<(), Failure> {
    let target = Limit { dry_run: invocation.values.is_set("dry-run"), ..target(&invocation)? };
    let bytes = invocation.values.given("bytes").map(|text| {
        parse_size(text)
            .ok_or_else(|| Failure::arguments(format!("--bytes is {text:?}, expected a size such as 500MB or 2GiB")))
    });
    let number = |flag| invocation.values.is_given(flag).then(|| invocation.values.uint(flag));
    let amounts =
        [(Kind::Requests, number("requests")), (Kind::Bytes, bytes.transpose()?), (Kind::Keys, number("keys"))];

    let limit =
        |(kind, amount): (Kind, Option<u64>)| Some(Limit { kind: kind as i32, amount: amount?, ..target.clone() });
    let request = LimitRequest {
        set: amounts.into_iter().filter_map(limit).collect(),
        remove: Vec::new(),
        seconds: seconds(&invocation)?,
    };
    if request.set.is_empty() {
        return Err(Failure::arguments("limit set needs --requests, --bytes or --keys"));
    }

    let (mut client, format) = connect(&mut invocation).await?;
    let reply = client.call_with_timeout(request).await.map_err(explain_unknown_method)?;
    warn_of_unknown_user(&mut client, &target).await;
    print_change(format, &reply, "Replaced")
}

/// Warns if a limit names a user that cannot log in, which is probably a typing error. While authentication is off, any
/// name can be that of a certificate.
pub(super) async fn warn_of_unknown_user(client: &mut Client, limit: &Limit) {
    let name = String::from_utf8_lossy(&limit.name).into_owned();
    if limit.scope() != Scope::User || name.starts_with("v2/") {
        return;
    }

    let is_unknown = client
        .call_with_timeout(AuthUserGetRequest { name })
        .await
        .is_err_and(|error| server_error::is_user_not_found(&error));
    if is_unknown && client.call_with_timeout(AuthStatusRequest {}).await.is_ok_and(|status| status.enabled) {
        eprintln!("Warning: there is no user {}, so this has no effect yet.", escape(&limit.name));
    }
}

/// `limit remove`
pub(crate) async fn remove(mut invocation: Invocation) -> Result<(), Failure> {
    let target = target(&invocation)?;
    let (mut client, format) = connect(&mut invocation).await?;

    let reply = client
        .call_with_timeout(LimitRequest { remove: vec![target.clone()], ..LimitRequest::default() })
        .await
        .map_err(explain_unknown_method)?;
    if reply.removed.is_empty() {
        return Err(Failure::failed(format!("{} has no limit", target_text(&target))));
    }
    print_change(format, &reply, "Removed")
}

/// `limit list`
pub(crate) async fn list(mut invocation: Invocation) -> Result<(), Failure> {
    let [] = invocation.exact_arguments("limit list takes no arguments")?;
    let (client, format) = connect(&mut invocation).await?;
    let responses =
        Broadcaster::new(client).broadcast(ActivityRequest { limits: true, ..ActivityRequest::default() }).await?;

    // The member that has applied the most has the current limits. Each member counts its own delays, but all count the same refusals.
    let newest = responses.replies.iter().max_by_key(|member| member.applied_index);
    let mut statuses = newest.map(|member| member.limits.clone()).unwrap_or_default();
    for status in &mut statuses {
        let limit = limit_of(status);
        let all = responses.replies.iter().flat_map(|member| &member.limits);
        let hits = all.filter(|other| is_same_limit(&limit_of(other), &limit)).map(|other| other.hits);
        status.hits = if is_storage_quota(&limit) { hits.max().unwrap_or(0) } else { hits.sum() };
    }

    let text = || if statuses.is_empty() { "There are no limits.\n".to_owned() } else { table(&statuses) };
    format.print(
        text,
        || json!({ "limits": statuses.iter().map(status_json).collect::<Value>(), "missing": responses.missing }),
    )?;
    responses.ensure_complete()
}

/// Parses the command's only argument into a limit that has just a scope and a name.
fn target(invocation: &Invocation) -> Result<Limit, Failure> {
    const FORMS: &str = "name one of user:NAME, address:IP and prefix:PREFIX";
    let [target] = invocation.exact_arguments(FORMS)?;
    let (scope, name) = match target.split_once(':') {
        Some(("user", name)) => (Scope::User, name),
        Some(("address", name)) => (Scope::Address, name),
        Some(("prefix", name)) => (Scope::Prefix, name),
        _ => return Err(Failure::arguments(FORMS)),
    };
    Ok(Limit { scope: scope as i32, name: word::bytes(name).into(), ..Limit::default() })
}

/// Returns `--for` in whole seconds, or 0 without that flag.
pub(super) fn seconds(invocation: &Invocation) -> Result<u64, Failure> {
    let time = invocation.values.duration("for");
    if invocation.values.is_given("for") && time.is_zero() {
        return Err(Failure::arguments("--for must be above zero"));
    }
    Ok(time.as_secs() + u64::from(time.subsec_nanos() > 0))
}

/// Reads a size such as `1000`, `1.5MB` or `2Gi`. Units with an `i` are powers of 1024, and the others are powers of
/// 1000.
fn parse_size(text: &str) -> Option<u64> {
    let (number, unit) =
        text.split_at(text.find(|letter: char| !letter.is_ascii_digit() && letter != '.').unwrap_or(text.len()));
    let unit = unit.trim_start().to_ascii_lowercase();
    let unit = unit.strip_suffix('b').unwrap_or(&unit);

    let (base, letter) = unit
        .strip_suffix('i')
        .filter(|letter| !letter.is_empty())
        .map_or((1_000.0_f64, unit), |letter| (1_024.0, letter));
    let power = (0..).zip(["", "k", "m", "g", "t"]).find_map(|(power, known)| (known == letter).then_some(power))?;
    let bytes = (number.parse::<f64>().ok()? * base.powi(power)).round();
    (bytes < u64::MAX as f64).then_some(bytes as u64)
}

fn print_change(format: OutputFormat, reply: &LimitResponse, verb: &str) -> Result<(), Failure> {
    let text = || {
        let removed =
            reply.removed.iter().map(|limit| format!("{verb} {}: {}\n", target_text(limit), amount_text(limit)));
        removed.chain((!reply.set.is_empty()).then(|| table(&reply.set))).collect()
    };
    let json = || {
        let removed: Value = reply.removed.iter().map(limit_json).collect();
        json!({ "limits": reply.set.iter().map(status_json).collect::<Value>(), "removed": removed })
    };
    format.print(text, json)
}

fn table(statuses: &[LimitStatus]) -> String {
    let cells = |status: &LimitStatus| {
        let limit = limit_of(status);
        let used = match limit.kind() {
            Kind::Bytes => size_text(status.used),
            Kind::Keys => count(status.used),
            Kind::Requests | Kind::Block => String::new(),
        };
        let until = if limit.until_unix_s == 0 { String::new() } else { time_text(limit.until_unix_s) };
        let then = |amount| format!(", then {}", amount_text(&Limit { amount, ..limit.clone() }));
        let until = until + &limit.permanent_amount.map(then).unwrap_or_default();
        vec![target_text(&limit), amount_text(&limit), used, count(status.hits), until]
    };
    columns::draw(&["TARGET", "LIMIT", ">USED", ">HITS", "UNTIL"], statuses.iter().map(cells))
}

fn limit_of(status: &LimitStatus) -> Limit {
    status.limit.clone().unwrap_or_default()
}

fn is_storage_quota(limit: &Limit) -> bool {
    matches!(limit.kind(), Kind::Bytes | Kind::Keys)
}

pub(super) fn target_text(limit: &Limit) -> String {
    format!("{}:{}", limit.scope().as_str_name().to_lowercase(), escape(&limit.name))
}

fn amount_text(limit: &Limit) -> String {
    let text = match limit.kind() {
        Kind::Requests => format!("{} requests/s at each member", count(limit.amount)),
        Kind::Bytes => size_text(limit.amount),
        Kind::Keys => format!("{} keys", count(limit.amount)),
        Kind::Block => "blocked".to_owned(),
    };
    if limit.dry_run { text + " (dry run)" } else { text }
}

pub(super) fn limit_json(limit: &Limit) -> Value {
    json!({
        "target": target_text(limit), "kind": limit.kind().as_str_name().to_lowercase(), "amount": limit.amount,
        "dry_run": limit.dry_run, "until": (limit.until_unix_s != 0).then(|| time_text(limit.until_unix_s)),
        "permanent_amount": limit.permanent_amount,
    })
}

fn status_json(status: &LimitStatus) -> Value {
    let limit = limit_of(status);
    let mut object = limit_json(&limit);
    object["hits"] = status.hits.into();
    object["used"] = is_storage_quota(&limit).then_some(status.used).into();
    object
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_decimal_and_binary_units() {
        let sizes = ["0", "1000", "7B", "1.5kb", "500 MB", "1KiB", "2Gi"].map(parse_size);
        assert_eq!(sizes, [0, 1_000, 7, 1_500, 500_000_000, 1_024, 2 << 30].map(Some));
        assert_eq!(["", "MB", "-1", "1e3", "1iB", "1.2.3", "1x", "99999999TB"].map(parse_size), [None; 8]);
    }
}
