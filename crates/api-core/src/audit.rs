//! Describes a v3 call for the audit log, from its request message.
//!
//! `describe` copies only the fields that it lists for each method. So values and passwords stay out of the log, also
//! when a message gains a new field.

use super::Request;
use super::call_stats::{Effects, FinishedCall};
use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use quorate_go_compat::{escape, lease_text};
use quorate_net::grpc::request::decode;
use quorate_net::grpc::status::Status;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::request_op::Request as Operation;
use quorate_proto::method::{Method, Property};
use quorate_proto::quoratepb::{self as own, backup_request};
use quorate_proto::{etcdserverpb as pb, v3electionpb as election, v3lockpb as lock};
use quorate_telemetry::audit::{Event, KeyUse, Kind, Outcome};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

impl Request {
    /// Writes a finished call to the audit log. `message` is the request message, or `None` if it never arrived or the
    /// client sends a stream of messages.
    ///
    /// This method skips the following calls, unless they were refused:
    /// - calls without a `message`;
    /// - the endless streams `Watch`, `LeaseKeepAlive` and `Observe`.
    pub(super) fn audit_call(&self, method: Method, message: Option<&Bytes>, outcome: Outcome<'_>) {
        let is_endless = matches!(method, Method::Watch | Method::LeaseKeepAlive | Method::Observe);
        let has_line = (message.is_some() && !is_endless) || matches!(outcome, Outcome::Refused(_));
        if has_line && self.api.audit.is_some() {
            self.audit_now(method, message, outcome);
        }
    }

    /// Writes a call to the audit log at once. The call need not have ended: an `Observe` call is logged when its
    /// stream of replies starts.
    pub(super) fn audit_now(&self, method: Method, message: Option<&Bytes>, outcome: Outcome<'_>) {
        if let Some(log) = self.audit_log(self.kind_of(method), outcome) {
            self.audit(log, self.event(method, message, outcome));
        }
    }

    /// Records a successful call that has changed something, and returns the wait for its line if the reply needs one.
    pub(super) fn audit_ahead(
        &self,
        method: Method,
        message: Option<&Bytes>,
    ) -> Option<BoxFuture<'_, Result<(), Status>>> {
        let log = self.durable_audit_log()?;
        let is_change = !method.has(Property::ReadOnly) && matches!(self.kind_of(method), Kind::Write | Kind::Admin);
        is_change.then(|| self.audit_change(log, self.event(method, message, Outcome::Done)).boxed())
    }

    fn event<'a>(&self, method: Method, message: Option<&Bytes>, outcome: Outcome<'a>) -> Event<'a> {
        let kind = self.kind_of(method);
        let Effects { branches, deleted } = std::mem::take(&mut *self.stats.effects.lock());
        let mut event = Event::new(kind, self.origin.protocol.name(), method.name(), outcome);
        event.succeeded = branches.first().copied();
        event
            .subjects
            .extend(Some(self.stats.granted.load(Relaxed)).filter(|&id| id != 0).map(|id| ("lease", lease_text(id))));
        if let Some(message) = message {
            describe(&mut event, method, message, self.api.txn_levels_max(), &branches);
        }
        for (deletion, keys) in event.keys.iter_mut().filter(|key| key.operation == "delete").zip(deleted) {
            deletion.deleted = Some(keys);
        }
        event
    }

    /// Adds a request to create a watcher to the statistics and the audit log, as if it were a call of its own.
    /// `refusal` is the reason if the watcher was not created.
    pub fn note_watch(&self, create: &pb::WatchCreateRequest, refusal: Option<&str>) {
        let outcome = refusal.map_or(Outcome::Done, Outcome::Refused);
        let (method, started) = (Method::Watch.name(), Instant::now());
        let call = FinishedCall { method, outcome, started, took: None, bytes_in: 0, bytes_out: 0, bytes_counted: 0 };
        self.report_stats_for_key(Some(&create.key), &call);

        if let Some(log) = self.audit_log(Kind::Read, outcome) {
            let keys = vec![KeyUse::new("watch", create.key.clone(), create.range_end.clone())];
            self.audit(log, Event { keys, ..Event::new(Kind::Read, self.origin.protocol.name(), method, outcome) });
        }
    }

    fn kind_of(&self, method: Method) -> Kind {
        match method {
            Method::Authenticate => Kind::Login,
            // A snapshot changes nothing, but it gives the client a copy of all data, so it is not audited as a plain
            // read.
            Method::Snapshot => Kind::Admin,
            Method::Watch => Kind::Read,
            _ if method.has(Property::ReadOnly) || self.is_read_only.load(Relaxed) => Kind::Read,
            Method::LeaseGrant | Method::LeaseRevoke | Method::LeaseKeepAlive => Kind::Write,
            Method::Compact => Kind::Admin,
            _ if method.is_vital() => Kind::Admin,
            _ => Kind::Write,
        }
    }
}

fn describe(event: &mut Event<'_>, method: Method, message: &Bytes, txn_levels_max: usize, branches: &[bool]) {
    // `with!` decodes the message and runs `$body` on it. If the message cannot be decoded, `$body` is skipped, and the
    // audit line gets no details from the message.
    macro_rules! with {
        (|$request:ident: $type:ty| $body:expr) => {
            if let Ok($request) = decode::<$type>(message.clone(), method.shape(), txn_levels_max) {
                $body
            }
        };
    }
    let Event { keys, subjects, kind, .. } = event;
    let mut key =
        |operation, key: Bytes, lease| keys.push(KeyUse { lease, ..KeyUse::new(operation, key, Bytes::new()) });
    let mut name = |field, text: String| subjects.push((field, text));

    match method {
        Method::Range | Method::RangeStream => {
            with!(|it: pb::RangeRequest| keys.push(KeyUse::new("get", it.key, it.range_end)))
        }
        Method::Browse => with!(|it: own::BrowseRequest| keys.push(KeyUse::new("get", it.key, it.range_end))),
        Method::History => with!(|it: own::HistoryRequest| key("get", it.key, 0)),
        Method::Put => with!(|it: pb::PutRequest| key("put", it.key, it.lease)),
        Method::DeleteRange => {
            with!(|it: pb::DeleteRangeRequest| keys.push(KeyUse::new("delete", it.key, it.range_end)))
        }
        Method::Txn => with!(|it: pb::TxnRequest| {
            add_txn(keys, it, &mut branches.iter().copied());
            // The audit log drops the last keys of a line that gets too long. Put the written keys first, so that keys
            // that were only read are dropped before them.
            keys.sort_by_key(KeyUse::is_read);
        }),
        Method::Compact => with!(|it: pb::CompactionRequest| name("compact_revision", it.revision.to_string())),
        Method::LeaseRevoke => with!(|it: pb::LeaseRevokeRequest| name("lease", lease_text(it.id))),

        Method::Lock => with!(|it: lock::LockRequest| key("lock", [&it.name[..], b"/"].concat().into(), it.lease)),
        Method::Unlock => with!(|it: lock::UnlockRequest| key("delete", it.key, 0)),
        Method::Campaign => {
            with!(|it: election::CampaignRequest| key("campaign", [&it.name[..], b"/"].concat().into(), it.lease))
        }
        Method::Proclaim => with!(|it: election::ProclaimRequest| key("put", it.leader.unwrap_or_default().key, 0)),
        Method::Resign => with!(|it: election::ResignRequest| key("delete", it.leader.unwrap_or_default().key, 0)),
        Method::Leader | Method::Observe => {
            with!(|it: election::LeaderRequest| key("get", [&it.name[..], b"/"].concat().into(), 0))
        }

        Method::Authenticate => with!(|it: pb::AuthenticateRequest| name("account", it.name)),
        Method::UserAdd => with!(|it: pb::AuthUserAddRequest| name("account", it.name)),
        Method::UserDelete => with!(|it: pb::AuthUserDeleteRequest| name("account", it.name)),
        Method::UserChangePassword => with!(|it: pb::AuthUserChangePasswordRequest| name("account", it.name)),
        Method::UserGrantRole => {
            with!(|it: pb::AuthUserGrantRoleRequest| subjects.extend([("account", it.user), ("role", it.role)]))
        }
        Method::UserRevokeRole => {
            with!(|it: pb::AuthUserRevokeRoleRequest| subjects.extend([("account", it.name), ("role", it.role)]))
        }
        Method::RoleAdd => with!(|it: pb::AuthRoleAddRequest| name("role", it.name)),
        Method::RoleDelete => with!(|it: pb::AuthRoleDeleteRequest| name("role", it.role)),
        Method::RoleGrantPermission => with!(|it: pb::AuthRoleGrantPermissionRequest| {
            let permission = it.perm.unwrap_or_default();
            subjects.extend([("role", it.name), ("permission", permission.perm_type().as_str_name().to_lowercase())]);
            keys.push(KeyUse::new("grant", permission.key, permission.range_end));
        }),
        Method::RoleRevokePermission => with!(|it: pb::AuthRoleRevokePermissionRequest| {
            name("role", it.role);
            keys.push(KeyUse::new("revoke", it.key, it.range_end));
        }),

        Method::MemberAdd => with!(|it: pb::MemberAddRequest| name("peer_urls", without_userinfo(&it.peer_urls))),
        Method::MemberAllow => with!(|it: own::MemberAllowRequest| name("target", it.names.join(","))),
        Method::MemberRemove => with!(|it: pb::MemberRemoveRequest| name("target", format!("{:x}", it.id))),
        Method::MemberUpdate => with!(|it: pb::MemberUpdateRequest| {
            subjects.extend([("target", format!("{:x}", it.id)), ("peer_urls", without_userinfo(&it.peer_urls))]);
        }),
        Method::MemberPromote => with!(|it: pb::MemberPromoteRequest| name("target", format!("{:x}", it.id))),
        Method::MoveLeader => with!(|it: pb::MoveLeaderRequest| name("target", format!("{:x}", it.target_id))),
        Method::Downgrade => with!(|it: pb::DowngradeRequest| name("action", it.action().as_str_name().to_lowercase())),
        Method::Alarm => with!(|it: pb::AlarmRequest| {
            *kind = if it.action() == AlarmAction::Get { Kind::Read } else { Kind::Admin };
            name("action", format!("{} {}", it.action().as_str_name().to_lowercase(), it.alarm().as_str_name()));
        }),
        Method::Backup => with!(|it: own::BackupRequest| {
            *kind = if it.action() == backup_request::Action::Status { Kind::Read } else { Kind::Admin };
            name("action", it.action().as_str_name().to_lowercase());
        }),
        Method::Kill => with!(|it: own::KillRequest| {
            name("target", if it.id == 0 { it.user + &it.address } else { format!("{:x}", it.id) });
        }),
        Method::Limit => with!(|it: own::LimitRequest| name("action", limits_text(&it))),
        _ => {}
    }
}

/// Adds a transaction's keys to `keys`: those of the branches that ran, and those of the comparisons.
///
/// `branches` yields the `succeeded` flag of this transaction, and then that of each nested transaction that ran. It is
/// empty if the call ended with an error. In that case, the keys of both branches are added.
fn add_txn(keys: &mut Vec<KeyUse>, txn: pb::TxnRequest, branches: &mut dyn Iterator<Item = bool>) {
    let operations = match branches.next() {
        Some(true) => txn.success,
        Some(false) => txn.failure,
        None => [txn.success, txn.failure].concat(),
    };

    for operation in operations.into_iter().filter_map(|operation| operation.request) {
        match operation {
            Operation::RequestRange(range) => keys.push(KeyUse::new("get", range.key, range.range_end)),
            Operation::RequestPut(put) => {
                keys.push(KeyUse { lease: put.lease, ..KeyUse::new("put", put.key, Bytes::new()) })
            }
            Operation::RequestDeleteRange(delete) => keys.push(KeyUse::new("delete", delete.key, delete.range_end)),
            Operation::RequestTxn(nested) => add_txn(keys, nested, branches),
        }
    }
    keys.extend(txn.compare.into_iter().map(|compare| KeyUse::new("compare", compare.key, compare.range_end)));
}

/// Joins URLs. Of a URL that contains a user or password, only the part after them is kept.
fn without_userinfo(urls: &[String]) -> String {
    let hosts: Vec<&str> = urls.iter().map(|url| url.rsplit_once('@').map_or(&url[..], |(_, host)| host)).collect();
    hosts.join(",")
}

fn limits_text(request: &own::LimitRequest) -> String {
    let target = |limit: &own::Limit| format!("{}:{}", limit.scope().as_str_name().to_lowercase(), escape(&limit.name));
    let set = request.set.iter().map(|limit| {
        let mode = if limit.dry_run { " dry-run" } else { "" };
        format!("set {} {}={}{mode}", target(limit), limit.kind().as_str_name().to_lowercase(), limit.amount)
    });
    let removed = request.remove.iter().map(|limit| format!("remove {}", target(limit)));
    let time = (request.seconds > 0).then(|| format!("for {} s", request.seconds));
    set.chain(removed).chain(time).collect::<Vec<_>>().join(", ")
}
