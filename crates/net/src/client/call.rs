//! Maps each request to its gRPC method, and says whether it may be retried.
//!
//! Invariant: a request that is not idempotent is [`Retry::OnlyIfUnapplied`]. A lease grant is the exception, since a surplus
//! lease expires by itself.

use quorate_proto::Message;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request::RequestRange;
use quorate_proto::method::Method;
use quorate_proto::quoratepb::{self as own, BackupRequest, BackupResponse, StatusQuery, StatusQueryReply};

/// The metadata key under which etcd looks for a token.
pub const TOKEN_KEY: &str = "token";
/// The server's error for a login while authentication is off.
pub const AUTH_IS_OFF: &str = "etcdserver: authentication is not enabled";

/// Whether a request may be sent again when the connection broke under it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retry {
    /// The request only reads, or repeating it does no harm. The list is that of etcd's client.
    UntilDeadline,
    /// The request is sent again only if it has certainly had no effect.
    OnlyIfUnapplied,
}

/// Whether a member without a leader can answer a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Leader {
    Needed,
    /// A member without a leader may answer late or not at all, so it is asked last.
    Preferred,
    /// Any member can answer, or the request is meant for one particular member.
    Needless,
}

/// A request with one reply.
pub trait Call: Message + Clone {
    /// What the server answers.
    type Reply: Message + Default;
    /// The method that takes it.
    const METHOD: Method;
    /// Whether it may be sent again.
    const RETRY: Retry;

    /// Whether it is of use to ask a member without a leader.
    fn leader(&self) -> Leader;
}

macro_rules! calls {
    ($($request:ty => $reply:ty: $method:ident, $retry:ident $(, $leader:expr)?;)*) => {$(
        impl Call for $request {
            type Reply = $reply;
            const METHOD: Method = Method::$method;
            const RETRY: Retry = Retry::$retry;

            fn leader(&self) -> Leader {
                let of_request: &[fn(&Self) -> Leader] = &[$($leader)?];
                of_request.first().map_or(Leader::Needless, |leader| leader(self))
            }
        }
    )*};
}

calls! {
    pb::RangeRequest => pb::RangeResponse: Range, UntilDeadline, for_range;
    pb::PutRequest => pb::PutResponse: Put, OnlyIfUnapplied, needed;
    pb::DeleteRangeRequest => pb::DeleteRangeResponse: DeleteRange, OnlyIfUnapplied, needed;
    pb::TxnRequest => pb::TxnResponse: Txn, OnlyIfUnapplied, for_txn;
    pb::CompactionRequest => pb::CompactionResponse: Compact, OnlyIfUnapplied, needed;
    pb::LeaseGrantRequest => pb::LeaseGrantResponse: LeaseGrant, UntilDeadline, needed;
    pb::LeaseRevokeRequest => pb::LeaseRevokeResponse: LeaseRevoke, UntilDeadline, needed;
    pb::LeaseTimeToLiveRequest => pb::LeaseTimeToLiveResponse: LeaseTimeToLive, UntilDeadline, needed;
    pb::LeaseLeasesRequest => pb::LeaseLeasesResponse: LeaseLeases, UntilDeadline, preferred;
    pb::MemberListRequest => pb::MemberListResponse: MemberList, UntilDeadline, for_member_list;
    pb::MemberAddRequest => pb::MemberAddResponse: MemberAdd, OnlyIfUnapplied, preferred;
    pb::MemberRemoveRequest => pb::MemberRemoveResponse: MemberRemove, OnlyIfUnapplied, preferred;
    pb::MemberUpdateRequest => pb::MemberUpdateResponse: MemberUpdate, OnlyIfUnapplied, preferred;
    pb::MemberPromoteRequest => pb::MemberPromoteResponse: MemberPromote, OnlyIfUnapplied, preferred;
    pb::AlarmRequest => pb::AlarmResponse: Alarm, UntilDeadline, preferred;
    pb::StatusRequest => pb::StatusResponse: Status, UntilDeadline;
    pb::HashKvRequest => pb::HashKvResponse: HashKv, UntilDeadline;
    pb::DefragmentRequest => pb::DefragmentResponse: Defragment, OnlyIfUnapplied;
    pb::MoveLeaderRequest => pb::MoveLeaderResponse: MoveLeader, UntilDeadline;
    pb::DowngradeRequest => pb::DowngradeResponse: Downgrade, OnlyIfUnapplied, preferred;
    pb::AuthenticateRequest => pb::AuthenticateResponse: Authenticate, UntilDeadline, preferred;
    pb::AuthEnableRequest => pb::AuthEnableResponse: AuthEnable, OnlyIfUnapplied, needed;
    pb::AuthDisableRequest => pb::AuthDisableResponse: AuthDisable, OnlyIfUnapplied, needed;
    pb::AuthStatusRequest => pb::AuthStatusResponse: AuthStatus, UntilDeadline, needed;
    pb::AuthUserAddRequest => pb::AuthUserAddResponse: UserAdd, OnlyIfUnapplied, needed;
    pb::AuthUserGetRequest => pb::AuthUserGetResponse: UserGet, UntilDeadline, needed;
    pb::AuthUserListRequest => pb::AuthUserListResponse: UserList, UntilDeadline, needed;
    pb::AuthUserDeleteRequest => pb::AuthUserDeleteResponse: UserDelete, OnlyIfUnapplied, needed;
    pb::AuthUserChangePasswordRequest => pb::AuthUserChangePasswordResponse: UserChangePassword, OnlyIfUnapplied, needed;
    pb::AuthUserGrantRoleRequest => pb::AuthUserGrantRoleResponse: UserGrantRole, OnlyIfUnapplied, needed;
    pb::AuthUserRevokeRoleRequest => pb::AuthUserRevokeRoleResponse: UserRevokeRole, OnlyIfUnapplied, needed;
    pb::AuthRoleAddRequest => pb::AuthRoleAddResponse: RoleAdd, OnlyIfUnapplied, needed;
    pb::AuthRoleGetRequest => pb::AuthRoleGetResponse: RoleGet, UntilDeadline, needed;
    pb::AuthRoleListRequest => pb::AuthRoleListResponse: RoleList, UntilDeadline, needed;
    pb::AuthRoleDeleteRequest => pb::AuthRoleDeleteResponse: RoleDelete, OnlyIfUnapplied, needed;
    pb::AuthRoleGrantPermissionRequest => pb::AuthRoleGrantPermissionResponse: RoleGrantPermission, OnlyIfUnapplied, needed;
    pb::AuthRoleRevokePermissionRequest => pb::AuthRoleRevokePermissionResponse: RoleRevokePermission, OnlyIfUnapplied, needed;
    StatusQuery => StatusQueryReply: Status, UntilDeadline, preferred;
    BackupRequest => BackupResponse: Backup, UntilDeadline, preferred;
    own::ActivityRequest => own::ActivityResponse: Activity, UntilDeadline;
    own::KillRequest => own::KillResponse: Kill, OnlyIfUnapplied;
    own::LimitRequest => own::LimitResponse: Limit, OnlyIfUnapplied, preferred;
    own::MemberAllowRequest => own::MemberAllowResponse: MemberAllow, UntilDeadline, preferred;
    own::UsageRequest => own::UsageResponse: Usage, UntilDeadline, preferred;
    own::HistoryRequest => own::HistoryResponse: History, UntilDeadline, preferred;
}

fn needed<Request>(_: &Request) -> Leader {
    Leader::Needed
}

fn preferred<Request>(_: &Request) -> Leader {
    Leader::Preferred
}

fn for_range(range: &pb::RangeRequest) -> Leader {
    if range.serializable { Leader::Needless } else { Leader::Needed }
}

fn for_member_list(list: &pb::MemberListRequest) -> Leader {
    if list.linearizable { Leader::Preferred } else { Leader::Needless }
}

fn for_txn(txn: &pb::TxnRequest) -> Leader {
    let is_local =
        |operation: &pb::RequestOp| matches!(&operation.request, Some(RequestRange(range)) if range.serializable);
    if txn.success.iter().chain(&txn.failure).all(is_local) { Leader::Needless } else { Leader::Needed }
}
