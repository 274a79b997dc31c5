//! Validates each request as etcd does, and names the permission (the `AuthAction`) that it needs before its handler runs.
//!
//! Validation has no access to the store. So an error that is returned before authorization cannot reveal stored data.

use super::checks::{
    check_delete, check_put, check_range, check_size, check_txn, counted_operations, is_read_only_txn, is_serializable,
};
use super::cluster::checked_urls;
use quorate_api_core::auth::Passwords;
use quorate_api_core::{Freshness, Request};
use quorate_net::grpc::failure::{
    KEY_NOT_PROVIDED, MEMBER_BAD_URLS, NAME_TOO_LONG, NOT_FOR_LEARNERS, TOO_MANY_OPERATIONS,
};
use quorate_net::grpc::status::{Code, Status};
use quorate_net::log_throttle::LogThrottle;
use quorate_proto::Message;
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::etcdserverpb::{self as pb, DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest};
use quorate_proto::method::Method;
use quorate_proto::quoratepb::{self as own, BackupRequest};
use quorate_proto::v3electionpb::{CampaignRequest, LeaderKey, LeaderRequest, ProclaimRequest, ResignRequest};
use quorate_proto::v3lockpb::{LockRequest, UnlockRequest};
use quorate_store::auth::AuthAction;
use quorate_store::error::Error;
use quorate_store::meta::lease::LEASE_TTL_S_MAX;

/// Maximum length of a user or role name, in bytes. This is the key size limit of etcd's database; a longer name
/// crashes an etcd member.
const NAME_BYTES_MAX: usize = 32_768;

/// A request that has arrived and is not authorized yet.
pub(super) struct IncomingRequest<'a> {
    pub(super) request: &'a Request,
    pub(super) method: Method,
    /// Size of the request's message as received.
    pub(super) bytes: usize,
}

impl IncomingRequest<'_> {
    fn check_size(&self, message: &impl Message) -> Result<(), Status> {
        check_size(message, self.bytes, self.request.api().limits().request_bytes_max)
    }

    /// Returns the result of `RequestMessage::validate` for a request whose permission depends only on its gRPC method.
    fn by_method(&self, freshness: Freshness) -> Validated<'static> {
        Ok((AuthAction::Call(self.method), freshness))
    }
}

/// The result of validating a request: the `AuthAction` to authorize, and how up to date this member's users and roles must be
/// for that check. An invalid request gives the error for the client.
pub(super) type Validated<'a> = Result<(AuthAction<'a>, Freshness), Status>;

/// The request message of a gRPC method.
pub(super) trait RequestMessage: Message + Default {
    /// Validates the request, and returns what must be authorized before its handler runs.
    fn validate(&self, incoming: &IncomingRequest<'_>) -> Validated<'_>;
}

/// Implements `RequestMessage` for messages that need no validation and whose permission depends only on their method.
macro_rules! by_method {
    ($freshness:ident: $($message:ty),*) => {$(
        impl RequestMessage for $message {
            fn validate(&self, incoming: &IncomingRequest<'_>) -> Validated<'_> {
                incoming.by_method(Freshness::$freshness)
            }
        }
    )*};
}

by_method!(Applied: pb::MemberListRequest, pb::MemberRemoveRequest, pb::MemberUpdateRequest, pb::MemberPromoteRequest);
by_method!(Applied: pb::StatusRequest, pb::DefragmentRequest, pb::HashRequest, pb::HashKvRequest, pb::SnapshotRequest);
by_method!(Applied: pb::MoveLeaderRequest, pb::DowngradeRequest, BackupRequest, pb::AuthenticateRequest);
by_method!(Applied: own::KillRequest, own::UsageRequest, own::LimitRequest, own::MemberAllowRequest);
by_method!(Linearizable: pb::AuthStatusRequest, pb::AuthUserListRequest, pb::AuthRoleListRequest);
by_method!(Provisional: pb::CompactionRequest, pb::AuthEnableRequest, pb::AuthDisableRequest);
by_method!(Provisional: pb::AuthUserDeleteRequest, pb::AuthUserGrantRoleRequest, pb::AuthUserRevokeRoleRequest);
by_method!(Provisional: pb::AuthRoleDeleteRequest, pb::AuthRoleGrantPermissionRequest, pb::AuthRoleRevokePermissionRequest);

impl RequestMessage for own::ActivityRequest {
    fn validate(&self, incoming: &IncomingRequest<'_>) -> Validated<'_> {
        // Any user may ask for the limits alone, as for the status. The handler leaves out those of other users' prefixes.
        let wants_only_limits = *self == Self { limits: true, ..Self::default() };
        Ok((AuthAction::Call(if wants_only_limits { Method::Status } else { incoming.method }), Freshness::Applied))
    }
}

impl RequestMessage for RangeRequest {
    fn validate(&self, incoming: &IncomingRequest<'_>) -> Validated<'_> {
        if !self.serializable && incoming.request.api().is_plain_learner() {
            return Err(NOT_FOR_LEARNERS);
        }
        check_range(self)?;
        if incoming.method == Method::RangeStream {
            check_streamable(self)?;
        }

        Ok((AuthAction::Range(self), if self.serializable { Freshness::Applied } else { Freshness::Linearizable }))
    }
}

/// Refuses the options that RangeStream does not support: custom sort orders and revision filters.
fn check_streamable(request: &RangeRequest) -> Result<(), Status> {
    let by_key = request.sort_target == SortTarget::Key as i32;
    if request.sort_order == SortOrder::Descend as i32 || (request.sort_order != SortOrder::None as i32 && !by_key) {
        return Err(Status::new(Code::Unimplemented, "RangeStream does not support custom sort orders"));
    }

    let filters =
        [request.min_mod_revision, request.max_mod_revision, request.min_create_revision, request.max_create_revision];
    if filters.iter().any(|&revision| revision != 0) {
        return Err(Status::new(Code::Unimplemented, "RangeStream does not support revision filters"));
    }
    Ok(())
}

impl RequestMessage for own::HistoryRequest {
    fn validate(&self, _: &IncomingRequest<'_>) -> Validated<'_> {
        validate_inspection(&self.key, b"", self.serializable)
    }
}

impl RequestMessage for own::BrowseRequest {
    fn validate(&self, _: &IncomingRequest<'_>) -> Validated<'_> {
        validate_inspection(&self.key, &self.range_end, self.serializable)
    }
}

fn validate_inspection<'a>(key: &'a [u8], range_end: &'a [u8], serializable: bool) -> Validated<'a> {
    if key.is_empty() {
        return Err(KEY_NOT_PROVIDED);
    }
    Ok((
        AuthAction::Inspect { key, range_end },
        if serializable { Freshness::Applied } else { Freshness::Linearizable },
    ))
}

impl RequestMessage for PutRequest {
    fn validate(&self, incoming: &IncomingRequest<'_>) -> Validated<'_> {
        check_put(self)?;
        incoming.check_size(self)?;
        Ok((AuthAction::Put(self), Freshness::Provisional))
    }
}

impl RequestMessage for DeleteRangeRequest {
    fn validate(&self, incoming: &IncomingRequest<'_>) -> Validated<'_> {
        check_delete(self)?;
        incoming.check_size(self)?;
        Ok((AuthAction::DeleteRange(self), Freshness::Provisional))
    }
}

/// The client's error has etcd's text, which names neither the count nor the limit.
fn log_too_many_operations(txn: &TxnRequest, request: &Request) {
    static WARNINGS: LogThrottle = LogThrottle::new();
    if WARNINGS.is_due() {
        tracing::warn!(
            operations = counted_operations(txn) as u64,
            limit = request.api().limits().txn_operations_max as u64,
            "remote-addr" = request.connection().address().unwrap_or_default(),
            advice = "split the transaction, or raise --max-txn-ops on all members (docs/limits.md)",
            "refused a transaction with too many operations"
        );
    }
}

impl RequestMessage for TxnRequest {
    fn validate(&self, incoming: &IncomingRequest<'_>) -> Validated<'_> {
        check_txn(self, incoming.request.api().limits().txn_operations_max).inspect_err(|status| {
            if *status == TOO_MANY_OPERATIONS {
                log_too_many_operations(self, incoming.request);
            }
        })?;
        if !is_read_only_txn(self) {
            incoming.check_size(self)?;
            return Ok((AuthAction::Txn(self), Freshness::Provisional));
        }

        incoming.request.mark_read_only();
        Ok((AuthAction::Txn(self), if is_serializable(self) { Freshness::Applied } else { Freshness::Linearizable }))
    }
}

impl RequestMessage for pb::LeaseGrantRequest {
    fn validate(&self, _: &IncomingRequest<'_>) -> Validated<'_> {
        if self.ttl > LEASE_TTL_S_MAX {
            return Err(Error::LeaseTtlTooLarge.into());
        }
        Ok((AuthAction::LeaseGrant, Freshness::Provisional))
    }
}

impl RequestMessage for pb::LeaseRevokeRequest {
    fn validate(&self, _: &IncomingRequest<'_>) -> Validated<'_> {
        Ok((AuthAction::LeaseRevoke(self.id), Freshness::Provisional))
    }
}

impl RequestMessage for pb::LeaseTimeToLiveRequest {
    fn validate(&self, _: &IncomingRequest<'_>) -> Validated<'_> {
        Ok((AuthAction::LeaseTimeToLive { id: self.id, keys: self.keys }, Freshness::Linearizable))
    }
}

impl RequestMessage for pb::LeaseLeasesRequest {
    fn validate(&self, _: &IncomingRequest<'_>) -> Validated<'_> {
        Ok((AuthAction::LeaseLeases, Freshness::Linearizable))
    }
}

impl RequestMessage for pb::MemberAddRequest {
    fn validate(&self, incoming: &IncomingRequest<'_>) -> Validated<'_> {
        checked_urls(&self.peer_urls).ok_or(MEMBER_BAD_URLS)?;
        incoming.by_method(Freshness::Applied)
    }
}

impl RequestMessage for pb::AlarmRequest {
    fn validate(&self, _: &IncomingRequest<'_>) -> Validated<'_> {
        Ok((AuthAction::Alarm(self.action), Freshness::Applied))
    }
}

fn check_name(name: &str) -> Result<(), Status> {
    if name.len() > NAME_BYTES_MAX { Err(NAME_TOO_LONG) } else { Ok(()) }
}

impl RequestMessage for pb::AuthUserAddRequest {
    fn validate(&self, incoming: &IncomingRequest<'_>) -> Validated<'_> {
        check_name(&self.name)?;
        if !self.options.is_some_and(|options| options.no_password) {
            Passwords::check_length(&self.password)?;
        }
        incoming.by_method(Freshness::Provisional)
    }
}

impl RequestMessage for pb::AuthUserChangePasswordRequest {
    fn validate(&self, incoming: &IncomingRequest<'_>) -> Validated<'_> {
        Passwords::check_length(&self.password)?;
        incoming.by_method(Freshness::Provisional)
    }
}

impl RequestMessage for pb::AuthRoleAddRequest {
    fn validate(&self, incoming: &IncomingRequest<'_>) -> Validated<'_> {
        check_name(&self.name)?;
        incoming.by_method(Freshness::Provisional)
    }
}

impl RequestMessage for pb::AuthUserGetRequest {
    fn validate(&self, _: &IncomingRequest<'_>) -> Validated<'_> {
        Ok((AuthAction::UserGet(&self.name), Freshness::Linearizable))
    }
}

impl RequestMessage for pb::AuthRoleGetRequest {
    fn validate(&self, _: &IncomingRequest<'_>) -> Validated<'_> {
        Ok((AuthAction::RoleGet(&self.role), Freshness::Linearizable))
    }
}

impl RequestMessage for LockRequest {
    fn validate(&self, _: &IncomingRequest<'_>) -> Validated<'_> {
        Ok((AuthAction::LockOrCampaign { name: &self.name, lease: self.lease }, Freshness::Provisional))
    }
}

impl RequestMessage for UnlockRequest {
    fn validate(&self, _: &IncomingRequest<'_>) -> Validated<'_> {
        if self.key.is_empty() {
            return Err(KEY_NOT_PROVIDED);
        }
        Ok((AuthAction::Unlock(&self.key), Freshness::Provisional))
    }
}

impl RequestMessage for CampaignRequest {
    fn validate(&self, _: &IncomingRequest<'_>) -> Validated<'_> {
        Ok((AuthAction::LockOrCampaign { name: &self.name, lease: self.lease }, Freshness::Provisional))
    }
}

/// Returns the request's `LeaderKey`, which identifies the winner of an election. Fails if the `LeaderKey` is missing
/// or its `key` field is empty.
fn required_leader_key(leader: Option<&LeaderKey>) -> Result<&LeaderKey, Status> {
    let leader = leader.ok_or_else(|| Status::new(Code::Unknown, "\"leader\" field must be provided"))?;
    if leader.key.is_empty() { Err(KEY_NOT_PROVIDED) } else { Ok(leader) }
}

impl RequestMessage for ProclaimRequest {
    fn validate(&self, _: &IncomingRequest<'_>) -> Validated<'_> {
        let leader = required_leader_key(self.leader.as_ref())?;
        Ok((AuthAction::Proclaim { key: &leader.key, lease: leader.lease }, Freshness::Provisional))
    }
}

impl RequestMessage for ResignRequest {
    fn validate(&self, _: &IncomingRequest<'_>) -> Validated<'_> {
        Ok((AuthAction::Resign(&required_leader_key(self.leader.as_ref())?.key), Freshness::Provisional))
    }
}

impl RequestMessage for LeaderRequest {
    fn validate(&self, _: &IncomingRequest<'_>) -> Validated<'_> {
        Ok((AuthAction::Observe(&self.name), Freshness::Provisional))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_stream_supports_only_ascending_key_order() {
        let check = |sort_order: SortOrder, sort_target: SortTarget| {
            check_streamable(&RangeRequest {
                sort_order: sort_order as i32,
                sort_target: sort_target as i32,
                ..Default::default()
            })
        };
        assert_eq!(check(SortOrder::None, SortTarget::Key), Ok(()));
        assert_eq!(check(SortOrder::None, SortTarget::Create), Ok(()));
        assert_eq!(check(SortOrder::Ascend, SortTarget::Key), Ok(()));
        for (order, target) in [(SortOrder::Descend, SortTarget::Key), (SortOrder::Ascend, SortTarget::Value)] {
            let status = check(order, target).unwrap_err();
            assert_eq!(status.message, "RangeStream does not support custom sort orders");
        }
        let filtered = RangeRequest { max_create_revision: 1, ..Default::default() };
        assert_eq!(
            check_streamable(&filtered),
            Err(Status::new(Code::Unimplemented, "RangeStream does not support revision filters"))
        );
    }
}
