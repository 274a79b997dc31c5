//! The `simple` output format, which is the default. Both people and scripts read it.
//!
//! Keys and values are written as raw bytes, unless the user asks for hexadecimal.

use quorate_proto::authpb::{Permission, permission};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::KeyValue;
use quorate_store::kv::range::prefix_end;

use super::{EndpointHealth, Printable, Printer, table};
use crate::release::Release;
use quorate_go_compat::word;
use quorate_go_compat::{duration_text, hex_escapes, lease_text};

/// The capacity of a pipe.
const PIECE_BYTES: usize = 64 << 10;

/// Renders a reply.
pub(super) fn render(reply: Printable<'_>, printer: &Printer) -> Vec<u8> {
    let Printer { hex, values_only, release, .. } = *printer;
    let mut output = Output { bytes: Vec::new(), hex, release };
    match reply {
        Printable::Get(reply) => reply.kvs.iter().for_each(|kv| output.found(kv, values_only)),
        Printable::Put(reply) => output.put(reply),
        Printable::Delete(reply) => output.delete(reply),
        Printable::Txn(reply) => output.txn(reply),
        Printable::Watch(reply) => output.watch(reply),
        Printable::LeaseGrant(reply) => {
            output.line(&format!("lease {} granted with TTL({}s)", lease_text(reply.id), reply.ttl));
        }
        Printable::LeaseKeepAlive(reply) => {
            output.line(&format!("lease {} keepalived with TTL({})", lease_text(reply.id), reply.ttl));
        }
        Printable::LeaseTimeToLive { with_keys, reply } => output.time_to_live(reply, with_keys),
        Printable::LeaseList(reply) => {
            output.line(&format!("found {} leases", reply.leases.len()));
            reply.leases.iter().for_each(|lease| output.line(&lease_text(lease.id)));
        }
        Printable::AlarmList(reply) => {
            for alarm in &reply.alarms {
                output.line(&format!("memberID:{} alarm:{}", alarm.member_id, alarm.alarm().as_str_name()));
            }
        }
        Printable::MemberAdd { name, reply } => output.member_add(name, reply),
        Printable::Done(_, text) | Printable::WithText(.., text) => output.line(text),
        Printable::MemberChanged(member, change, reply) => output.member_changed(member, change, &reply.header),
        Printable::MemberList(_) | Printable::EndpointStatus(_) | Printable::EndpointHashKv(_) => {
            let (_, rows) = table::cells(reply, release).unwrap_or_default();
            rows.iter().for_each(|row| output.line(&row.join(", ")));
        }
        Printable::EndpointHealth(endpoints) => endpoints.iter().for_each(|each| output.line(&health(each))),
        Printable::AuthStatus(reply) => {
            output.line(&format!("Authentication Status: {}", reply.enabled));
            output.line(&format!("AuthRevision: {}", reply.auth_revision));
        }
        Printable::UserList(reply) => reply.users.iter().for_each(|user| output.line(user)),
        Printable::RoleGet { role, reply } => output.role(role, reply),
        Printable::RoleList(reply) => reply.roles.iter().for_each(|role| output.line(role)),
    }
    output.bytes
}

/// Renders a range and passes it on in pieces, because fresh memory for a second copy costs more than the rendering.
pub(super) fn write_range<E>(
    reply: &pb::RangeResponse,
    printer: &Printer,
    mut write: impl FnMut(&[u8]) -> Result<(), E>,
) -> Result<(), E> {
    let mut output = Output { bytes: Vec::new(), hex: printer.hex, release: printer.release };
    for kv in &reply.kvs {
        output.found(kv, printer.values_only);
        if output.bytes.len() >= PIECE_BYTES {
            write(&output.bytes)?;
            output.bytes.clear();
        }
    }
    write(&output.bytes)
}

/// One endpoint's health, as a line without its line feed.
pub(super) fn health(health: &EndpointHealth) -> String {
    let endpoint = &health.endpoint;
    match &health.error {
        None => {
            let took = duration_text(health.took);
            format!("{endpoint} is healthy: successfully committed proposal: took = {took}")
        }
        Some(error) => format!("{endpoint} is unhealthy: failed to commit proposal: {error}"),
    }
}

struct Output {
    bytes: Vec<u8>,
    hex: bool,
    release: Release,
}

impl Output {
    /// A line that may have a word of the command line in it.
    fn line(&mut self, text: &str) {
        self.raw_line(&word::bytes(text));
    }

    fn raw_line(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
        self.bytes.push(b'\n');
    }

    /// A line with bytes of the user's.
    fn bytes_line(&mut self, bytes: &[u8]) {
        if self.hex {
            self.bytes.extend(hex_escapes(bytes).chain(*b"\n"));
        } else {
            self.raw_line(bytes);
        }
    }

    fn key_value(&mut self, kv: &KeyValue) {
        self.bytes_line(&kv.key);
        self.bytes_line(&kv.value);
    }

    fn found(&mut self, kv: &KeyValue, values_only: bool) {
        if values_only { self.bytes_line(&kv.value) } else { self.key_value(kv) }
    }

    fn put(&mut self, reply: &pb::PutResponse) {
        self.line("OK");
        reply.prev_kv.iter().for_each(|kv| self.key_value(kv));
    }

    fn delete(&mut self, reply: &pb::DeleteRangeResponse) {
        self.line(&reply.deleted.to_string());
        reply.prev_kvs.iter().for_each(|kv| self.key_value(kv));
    }

    fn txn(&mut self, reply: &pb::TxnResponse) {
        use pb::response_op::Response;
        self.line(if reply.succeeded { "SUCCESS" } else { "FAILURE" });
        for operation in &reply.responses {
            self.line("");
            match &operation.response {
                Some(Response::ResponseRange(reply)) => reply.kvs.iter().for_each(|kv| self.key_value(kv)),
                Some(Response::ResponsePut(reply)) => self.put(reply),
                Some(Response::ResponseDeleteRange(reply)) => self.delete(reply),
                Some(Response::ResponseTxn(reply)) => self.txn(reply),
                None => {}
            }
        }
    }

    fn watch(&mut self, reply: &super::WatchReply) {
        for event in &reply.events {
            self.line(event.r#type().as_str_name());
            event.prev_kv.iter().chain(&event.kv).for_each(|kv| self.key_value(kv));
        }
    }

    fn time_to_live(&mut self, reply: &pb::LeaseTimeToLiveResponse, with_keys: bool) {
        if reply.granted_ttl == 0 && reply.ttl == -1 {
            self.line(&format!("lease {} already expired", lease_text(reply.id)));
            return;
        }
        let (id, granted, ttl) = (lease_text(reply.id), reply.granted_ttl, reply.ttl);
        let text = format!("lease {id} granted with TTL({granted}s), remaining({ttl}s)");
        self.bytes.extend_from_slice(text.as_bytes());
        if with_keys {
            self.bytes.extend_from_slice(b", attached keys([");
            self.bytes.extend_from_slice(&reply.keys.join(&b' '));
            self.bytes.extend_from_slice(b"])");
        }
        self.line("");
    }

    /// Prints the added member, and the environment variables with which it must be started.
    fn member_add(&mut self, name: &str, reply: &pb::MemberAddResponse) {
        let added = reply.member.clone().unwrap_or_default();
        let role = if added.is_learner && self.release >= Release::V3_6 { "added as learner" } else { "added" };
        let cluster = reply.header.unwrap_or_default().cluster_id;
        self.line(&format!("Member {:16x} {role} to cluster {cluster:16x}", added.id));
        let urls_of = |member: &pb::Member| -> Vec<String> {
            let name = if member.id == added.id { name } else { &member.name };
            member.peer_urls.iter().map(|url| format!("{name}={url}")).collect()
        };
        let cluster: Vec<String> = reply.members.iter().flat_map(urls_of).collect();
        self.line(&format!("\nETCD_NAME=\"{name}\""));
        self.line(&format!("ETCD_INITIAL_CLUSTER=\"{}\"", cluster.join(",")));
        self.line(&format!("ETCD_INITIAL_ADVERTISE_PEER_URLS=\"{}\"", added.peer_urls.join(",")));
        self.line("ETCD_INITIAL_CLUSTER_STATE=\"existing\"");
    }

    fn member_changed(&mut self, member: u64, change: &str, header: &Option<pb::ResponseHeader>) {
        let cluster = header.unwrap_or_default().cluster_id;
        self.line(&format!("Member {member:16x} {change} cluster {cluster:16x}"));
    }

    fn role(&mut self, role: &str, reply: &pb::AuthRoleGetResponse) {
        self.line(&format!("Role {role}"));
        for (title, kind) in [("KV Read:", permission::Type::Read), ("KV Write:", permission::Type::Write)] {
            self.line(title);
            for each in &reply.perm {
                let allowed = permission::Type::try_from(each.perm_type).unwrap_or_default();
                if allowed == kind || allowed == permission::Type::Readwrite {
                    self.permission(each);
                }
            }
        }
    }

    fn permission(&mut self, permission: &Permission) {
        let (key, range_end) = (permission.key.as_ref(), permission.range_end.as_ref());
        self.bytes.push(b'\t');
        if range_end.is_empty() {
            self.raw_line(key);
            return;
        }
        self.bytes.extend_from_slice(&range(key, range_end));
        if range_end != b"\0" && prefix_end(key) == range_end {
            self.bytes.extend_from_slice(&[b" (prefix ", key, b")"].concat());
        }
        self.line("");
    }
}

/// A range of keys, with its end unless it has none.
pub fn range(key: &[u8], range_end: &[u8]) -> Vec<u8> {
    if range_end == b"\0" {
        [b"[", key, b", <open ended>"].concat()
    } else {
        [b"[", key, b", ", range_end, b")"].concat()
    }
}
