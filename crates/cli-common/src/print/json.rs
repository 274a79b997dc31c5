//! The `json` output format, which is one line with the names that etcd's Go types have.
//!
//! Messages are printed by their descriptors. This file has the replies for which etcd's client has types of its own.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use quorate_go_compat::duration_text;
use quorate_go_compat::json::go_string as text;
use quorate_net::json::{Numbers, tool_text};
use quorate_proto::descriptor::Described;
use quorate_proto::etcdserverpb as pb;
use std::fmt::Display;

use super::{EndpointHealth, Printable, message};
use crate::release::Release;

/// Renders a reply, with its line feed. `hex` counts for members and their IDs only, as in etcdctl.
pub(super) fn render(reply: Printable<'_>, hex: bool, release: Release) -> String {
    let is_of_members =
        matches!(reply, Printable::MemberAdd { .. } | Printable::MemberChanged(..) | Printable::MemberList(_));
    let has_hex_ids = match release {
        Release::V3_4 => false,
        Release::V3_5 => matches!(reply, Printable::MemberList(_)),
        Release::V3_6 | Release::V3_7 => is_of_members,
    };
    let numbers = if hex && has_hex_ids { Numbers::HexIds } else { Numbers::Bare };
    let printed = || message(reply).map(|(kind, bytes)| tool_text(kind, &bytes, numbers)).unwrap_or_default();
    let line = match reply {
        Printable::Txn(reply) => txn(reply),
        Printable::Watch(reply) => object(&[
            ("Header", &plain(&reply.header.unwrap_or_default())),
            ("Events", &list_or_null(reply.events.iter().map(plain))),
            ("CompactRevision", &reply.compact_revision),
            ("Canceled", &reply.ended.is_some()),
            ("Created", &false),
            ("CancelReason", &text("")),
        ]),
        Printable::LeaseGrant(reply) => {
            with(printed(), &[("ID", &reply.id), ("TTL", &reply.ttl), ("Error", &text(&reply.error))])
        }
        Printable::LeaseKeepAlive(reply) => with(printed(), &[("ID", &reply.id), ("TTL", &reply.ttl)]),
        Printable::LeaseTimeToLive {
            reply: pb::LeaseTimeToLiveResponse { id, ttl, granted_ttl, keys, .. }, ..
        } => {
            let keys = list_or_null(keys.iter().map(|key| text(&STANDARD.encode(key))));
            with(printed(), &[("id", id), ("ttl", ttl), ("granted-ttl", granted_ttl), ("keys", &keys)])
        }
        Printable::LeaseList(reply) => {
            with(printed(), &[("leases", &list(reply.leases.iter().map(|lease| object(&[("id", &lease.id)]))))])
        }
        Printable::EndpointHealth(endpoints) => list_or_null(endpoints.iter().map(health)),
        Printable::EndpointStatus(endpoints) => by_endpoint("Status", endpoints),
        Printable::EndpointHashKv(endpoints) => by_endpoint("HashKV", endpoints),
        // etcdctl 3.5 misspells this name. Quotes in the values are escaped, so only the name matches.
        Printable::MemberList(_) if hex && release == Release::V3_5 => {
            printed().replace("\"clientURLs\":", "\"clientURLS\":")
        }
        _ => printed(),
    };
    line + "\n"
}

fn plain<M: Described>(message: &M) -> String {
    tool_text(M::DESCRIPTOR, &message.encode_to_vec(), Numbers::Bare)
}

/// An object with further fields at its end. Their values are JSON already.
pub fn with(mut object: String, fields: &[(&str, &dyn Display)]) -> String {
    object.pop();
    for (name, value) in fields {
        let comma = if object == "{" { "" } else { "," };
        object += &format!("{comma}\"{name}\":{value}");
    }
    object + "}"
}

/// An object of these fields.
pub fn object(fields: &[(&str, &dyn Display)]) -> String {
    with("{}".to_owned(), fields)
}

/// A list of values that are JSON already.
pub fn list(values: impl Iterator<Item = String>) -> String {
    format!("[{}]", values.collect::<Vec<_>>().join(","))
}

/// A list that Go never made is null.
fn list_or_null(values: impl ExactSizeIterator<Item = String>) -> String {
    if values.len() == 0 { "null".to_owned() } else { list(values) }
}

fn health(EndpointHealth { endpoint, took, error }: &EndpointHealth) -> String {
    let took = text(&duration_text(*took));
    let shown = object(&[("endpoint", &text(endpoint)), ("health", &error.is_none()), ("took", &took)]);
    match error.as_deref() {
        None | Some("") => shown,
        Some(error) => with(shown, &[("error", &text(error))]),
    }
}

fn by_endpoint(name: &str, replies: &[(String, impl Described)]) -> String {
    list_or_null(replies.iter().map(|(url, reply)| object(&[("Endpoint", &text(url)), (name, &plain(reply))])))
}

/// Go's type has a field `Response` around each reply.
fn txn(reply: &pb::TxnResponse) -> String {
    let responses = reply.responses.iter().map(|operation| match &operation.response {
        Some(pb::response_op::Response::ResponseTxn(nested)) => object(&[("response_txn", &txn(nested))]),
        Some(_) => plain(operation),
        None => "null".to_owned(),
    });
    let responses = list(responses.map(|response| object(&[("Response", &response)])));
    let head = plain(&pb::TxnResponse { responses: Vec::new(), ..*reply });
    if reply.responses.is_empty() { head } else { with(head, &[("responses", &responses)]) }
}
