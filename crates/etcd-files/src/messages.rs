//! The internal protobuf messages in etcd's files: leases, log records and entries.
//!
//! etcd's public messages are in `quorate_proto`.

use prost::Message;
use prost::encoding::{DecodeContext, decode_key, skip_field};
use quorate_proto::etcdserverpb::{
    AlarmRequest, AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthRoleDeleteRequest,
    AuthRoleGrantPermissionRequest, AuthRoleRevokePermissionRequest, AuthUserAddRequest, AuthUserChangePasswordRequest,
    AuthUserDeleteRequest, AuthUserGrantRoleRequest, AuthUserRevokeRoleRequest, CompactionRequest, DeleteRangeRequest,
    LeaseGrantRequest, LeaseRevokeRequest, PutRequest, TxnRequest,
};
use quorate_proto::quoratepb::ConfState;

/// A lease in its bucket.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Lease {
    #[prost(int64, tag = "1")]
    pub(crate) id: i64,
    #[prost(int64, tag = "2")]
    pub(crate) ttl: i64,
    #[prost(int64, tag = "3")]
    pub(crate) remaining_ttl: i64,
}

/// The remaining times of leases, in an entry. A renewal sets a time back to 0.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct LeaseCheckpoints {
    #[prost(message, repeated, tag = "1")]
    pub(crate) checkpoints: Vec<LeaseCheckpoint>,
}

/// The remaining time of one lease.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct LeaseCheckpoint {
    #[prost(int64, tag = "1")]
    pub(crate) id: i64,
    #[prost(int64, tag = "2")]
    pub(crate) remaining_ttl: i64,
}

/// A record of the log.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct WalRecord {
    #[prost(int64, tag = "1")]
    pub(crate) kind: i64,
    #[prost(uint32, tag = "2")]
    pub(crate) crc: u32,
    #[prost(bytes = "bytes", optional, tag = "3")]
    pub(crate) data: Option<bytes::Bytes>,
}

/// The ids at the start of each file of the log.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct WalMetadata {
    #[prost(uint64, tag = "1")]
    pub(crate) member_id: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) cluster_id: u64,
}

/// An entry of the log.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Entry {
    #[prost(int32, tag = "1")]
    pub(crate) kind: i32,
    #[prost(uint64, tag = "2")]
    pub(crate) term: u64,
    #[prost(uint64, tag = "3")]
    pub(crate) index: u64,
    #[prost(bytes = "bytes", tag = "4")]
    pub(crate) data: bytes::Bytes,
}

/// Raft's hard state.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct HardState {
    #[prost(uint64, tag = "1")]
    pub(crate) term: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) vote: u64,
    #[prost(uint64, tag = "3")]
    pub(crate) commit: u64,
}

/// The position of a snapshot, after which the log continues.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct WalSnapshot {
    #[prost(uint64, tag = "1")]
    pub(crate) index: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) term: u64,
}

/// A change of members in an entry.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct ConfChange {
    #[prost(int32, tag = "2")]
    pub(crate) kind: i32,
    #[prost(uint64, tag = "3")]
    pub(crate) node_id: u64,
    #[prost(bytes = "bytes", tag = "4")]
    pub(crate) context: bytes::Bytes,
}

/// The content of a snapshot file.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct SnapshotFile {
    #[prost(uint32, tag = "1")]
    pub(crate) crc: u32,
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) data: bytes::Bytes,
}

/// Raft's snapshot.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct RaftSnapshot {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) data: bytes::Bytes,
    #[prost(message, optional, tag = "2")]
    pub(crate) metadata: Option<SnapshotMetadata>,
}

/// Where a snapshot was taken, and Raft's configuration there.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct SnapshotMetadata {
    /// Our message has the same fields as etcd's.
    #[prost(message, optional, tag = "1")]
    pub(crate) conf_state: Option<ConfState>,
    #[prost(uint64, tag = "2")]
    pub(crate) index: u64,
}

const V2_METHODS: [&[u8]; 5] = [b"PUT", b"POST", b"DELETE", b"SYNC", b"QGET"];

/// A request of the v2 API in an entry. etcd always writes its required fields, so no other request can be mistaken for
/// one.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct V2Request {
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) method: bytes::Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    pub(crate) path: bytes::Bytes,
    #[prost(bytes = "bytes", tag = "4")]
    pub(crate) value: bytes::Bytes,
    #[prost(bool, tag = "5")]
    pub(crate) dir: bool,
    #[prost(bytes = "bytes", tag = "6")]
    pub(crate) prev_value: bytes::Bytes,
    #[prost(uint64, tag = "7")]
    pub(crate) prev_index: u64,
    #[prost(bool, optional, tag = "8")]
    pub(crate) prev_exist: Option<bool>,
    #[prost(int64, tag = "9")]
    pub(crate) expiration: i64,
    #[prost(bool, tag = "12")]
    pub(crate) recursive: bool,
    #[prost(int64, tag = "15")]
    pub(crate) time: i64,
    #[prost(bool, optional, tag = "17")]
    pub(crate) refresh: Option<bool>,
}

/// The header of a request, which names its user.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct RequestHeader {
    #[prost(uint64, tag = "1")]
    pub(crate) id: u64,
    #[prost(string, tag = "2")]
    pub(crate) username: String,
    #[prost(uint64, tag = "3")]
    pub(crate) auth_revision: u64,
}

/// The fields of etcd's request that need no replay: its id, a v2 request, reads, logins, and the attributes and versions that
/// members publish.
const FIELDS_WITHOUT_EFFECT: [u32; 13] = [1, 2, 3, 1012, 1013, 1102, 1106, 1107, 1202, 1300, 1301, 1302, 9900];
/// The fields of [`InternalRequest`].
const REPLAYED_FIELDS: [u32; 20] =
    [4, 5, 6, 7, 8, 9, 10, 11, 100, 1000, 1011, 1100, 1101, 1103, 1104, 1105, 1200, 1201, 1203, 1204];

/// Returns whether an entry's data is a request of a known kind. Decoding alone would skip an unknown kind without a sign.
pub(crate) fn is_known_request(data: &[u8]) -> bool {
    if V2Request::decode(data).is_ok_and(|request| V2_METHODS.contains(&&request.method[..])) {
        return true;
    }

    let mut rest = data;
    while !rest.is_empty() {
        let Ok((field, wire_type)) = decode_key(&mut rest) else { return false };
        let is_known = FIELDS_WITHOUT_EFFECT.contains(&field) || REPLAYED_FIELDS.contains(&field);
        if !is_known || skip_field(wire_type, field, &mut rest, DecodeContext::default()).is_err() {
            return false;
        }
    }
    InternalRequest::decode(data).is_ok()
}

/// The request in an entry. Kinds that do not affect the imported data are left out.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct InternalRequest {
    #[prost(message, optional, tag = "4")]
    pub(crate) put: Option<PutRequest>,
    #[prost(message, optional, tag = "5")]
    pub(crate) delete_range: Option<DeleteRangeRequest>,
    #[prost(message, optional, tag = "6")]
    pub(crate) txn: Option<TxnRequest>,
    #[prost(message, optional, tag = "7")]
    pub(crate) compaction: Option<CompactionRequest>,
    #[prost(message, optional, tag = "8")]
    pub(crate) lease_grant: Option<LeaseGrantRequest>,
    #[prost(message, optional, tag = "9")]
    pub(crate) lease_revoke: Option<LeaseRevokeRequest>,
    #[prost(message, optional, tag = "10")]
    pub(crate) alarm: Option<AlarmRequest>,
    #[prost(message, optional, tag = "11")]
    pub(crate) lease_checkpoint: Option<LeaseCheckpoints>,
    #[prost(message, optional, tag = "100")]
    pub(crate) header: Option<RequestHeader>,
    #[prost(message, optional, tag = "1000")]
    pub(crate) auth_enable: Option<AuthEnableRequest>,
    #[prost(message, optional, tag = "1011")]
    pub(crate) auth_disable: Option<AuthDisableRequest>,
    #[prost(message, optional, tag = "1100")]
    pub(crate) auth_user_add: Option<AuthUserAddRequest>,
    #[prost(message, optional, tag = "1101")]
    pub(crate) auth_user_delete: Option<AuthUserDeleteRequest>,
    #[prost(message, optional, tag = "1103")]
    pub(crate) auth_user_change_password: Option<AuthUserChangePasswordRequest>,
    #[prost(message, optional, tag = "1104")]
    pub(crate) auth_user_grant_role: Option<AuthUserGrantRoleRequest>,
    #[prost(message, optional, tag = "1105")]
    pub(crate) auth_user_revoke_role: Option<AuthUserRevokeRoleRequest>,
    #[prost(message, optional, tag = "1200")]
    pub(crate) auth_role_add: Option<AuthRoleAddRequest>,
    #[prost(message, optional, tag = "1201")]
    pub(crate) auth_role_delete: Option<AuthRoleDeleteRequest>,
    #[prost(message, optional, tag = "1203")]
    pub(crate) auth_role_grant_permission: Option<AuthRoleGrantPermissionRequest>,
    #[prost(message, optional, tag = "1204")]
    pub(crate) auth_role_revoke_permission: Option<AuthRoleRevokePermissionRequest>,
}
