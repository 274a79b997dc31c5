//! `du`: the keys, bytes and history of each path segment, or of each key, below a prefix.

use quorate_go_compat::{count, counted, escape, size_text, word};
use quorate_proto::quoratepb::usage_request::Order;
use quorate_proto::quoratepb::{PrefixUsage, UsageRequest};
use serde_json::{Value, json};

use super::{columns, connect, explain_unknown_method, rows_max};
use crate::invocation::Invocation;
use quorate_cli_common::failure::Failure;

/// `du`
pub(crate) async fn du(mut invocation: Invocation) -> Result<(), Failure> {
    let prefix = match invocation.words() {
        [] => Vec::new(),
        [prefix] => word::bytes(prefix),
        _ => return Err(Failure::arguments("du takes at most one prefix")),
    };
    let order = match invocation.values.text("sort") {
        "space" => Order::Space,
        "bytes" => Order::Bytes,
        "versions" => Order::Versions,
        _ => return Err(Failure::arguments("--sort must be space, bytes or versions")),
    };
    let keys = invocation.values.is_set("keys");

    let (mut client, format) = connect(&mut invocation).await?;
    let request = UsageRequest { prefix: prefix.into(), keys, order: order as i32 };
    let reply = client.call_with_timeout(request).await.map_err(explain_unknown_method)?;

    let (total, entries) =
        (reply.total.unwrap_or_default(), &reply.entries[..reply.entries.len().min(rows_max(&invocation, format))]);
    let omitted = reply.omitted + (reply.entries.len() - entries.len()) as u64;
    let (noun, title) = if keys { ("key", "KEY") } else { ("row", "PREFIX") };
    let text = || {
        let name = |entry: &PrefixUsage| match !keys && entry.prefix == total.prefix {
            true => "(keys without a further slash)".to_owned(),
            false => escape(&entry.prefix),
        };
        let rows = entries.iter().map(|entry| cells(entry, name(entry))).chain([cells(&total, "(total)".to_owned())]);
        let rest =
            if omitted > 0 { format!("The total includes {} more.\n", counted(omitted, noun)) } else { String::new() };
        columns::draw(&[">KEYS", ">BYTES", ">OLD VERSIONS", ">OLD BYTES", title], rows) + &rest
    };
    format.print(text, || json!({ "entries": entries.iter().map(object).collect::<Value>(), "total": object(&total), "omitted": omitted }))
}

fn cells(entry: &PrefixUsage, name: String) -> Vec<String> {
    vec![count(entry.keys), size_text(entry.bytes), count(entry.old_versions), size_text(entry.old_bytes), name]
}

fn object(PrefixUsage { prefix, keys, bytes, old_versions, old_bytes }: &PrefixUsage) -> Value {
    json!({ "prefix": escape(prefix), "keys": keys, "bytes": bytes, "old_versions": old_versions, "old_bytes": old_bytes })
}
