//! Converts the request in an entry of etcd's log into one of our operations.

use crate::messages::{InternalRequest, RequestHeader};
use crate::passwords::hashed;
use prost::Message;
use quorate_proto::quoratepb::command::Operation;
use std::mem::take;

/// The shortest TTL that etcd grants with its default election timeout. The files do not tell that setting.
const LEASE_TTL_S_MIN: i64 = 2;

/// A request as its client sent it.
pub(super) struct LoggedRequest {
    pub(super) header: RequestHeader,
    pub(super) operation: Operation,
}

impl LoggedRequest {
    /// Returns `None` if the entry does not affect the v3 data.
    pub(super) fn decode(data: &[u8]) -> Option<Self> {
        let request = InternalRequest::decode(data).ok()?;
        let operation = None
            .or(request.put.map(Operation::Put))
            .or(request.delete_range.map(Operation::DeleteRange))
            .or(request.txn.map(Operation::Txn))
            .or(request.compaction.map(Operation::Compact))
            .or(request.lease_grant.map(Operation::LeaseGrant))
            .or(request.lease_revoke.map(Operation::LeaseRevoke))
            .or(request.alarm.map(Operation::Alarm))
            .or(request.auth_enable.map(Operation::AuthEnable))
            .or(request.auth_disable.map(Operation::AuthDisable))
            .or(request.auth_user_add.map(Operation::AuthUserAdd))
            .or(request.auth_user_delete.map(Operation::AuthUserDelete))
            .or(request.auth_user_change_password.map(Operation::AuthUserChangePassword))
            .or(request.auth_user_grant_role.map(Operation::AuthUserGrantRole))
            .or(request.auth_user_revoke_role.map(Operation::AuthUserRevokeRole))
            .or(request.auth_role_add.map(Operation::AuthRoleAdd))
            .or(request.auth_role_delete.map(Operation::AuthRoleDelete))
            .or(request.auth_role_grant_permission.map(Operation::AuthRoleGrantPermission))
            .or(request.auth_role_revoke_permission.map(Operation::AuthRoleRevokePermission))?;
        Some(Self { header: request.header.unwrap_or_default(), operation })
    }

    /// Returns the id of the lease that the request grants or revokes, or 0.
    pub(super) fn lease(&self) -> i64 {
        match &self.operation {
            Operation::LeaseGrant(grant) => grant.id,
            Operation::LeaseRevoke(revoke) => revoke.id,
            _ => 0,
        }
    }

    /// Takes the steps that etcd takes when it applies a request, and that our members take before they propose one.
    pub(super) fn into_ours(self) -> Operation {
        let Self { header, mut operation } = self;
        let hash = |hash: &mut String, password: &mut String, name: &str| {
            *hash = hashed(take(hash), &take(password), name, Some(&header));
        };

        match &mut operation {
            Operation::AuthUserAdd(add) => hash(&mut add.hashed_password, &mut add.password, &add.name),
            Operation::AuthUserChangePassword(change) => {
                hash(&mut change.hashed_password, &mut change.password, &change.name)
            }
            Operation::LeaseGrant(grant) => grant.ttl = grant.ttl.max(LEASE_TTL_S_MIN),
            _ => {}
        }
        operation
    }
}
