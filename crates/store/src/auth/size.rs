//! Computes the bytes that users and roles count toward the quota.

use super::role::Role;
use super::user::User;
use super::view::AuthView;
use crate::meta::quota::CHANGE_BYTES;
use quorate_proto::quoratepb::command::Operation;

/// What a name in a user's list of roles, or a permission in a role, costs beside its text.
const ENTRY_BYTES: usize = 32;

fn user_bytes(name: &str, user: &User) -> u64 {
    let roles: usize = user.roles().iter().map(|role| role.len() + ENTRY_BYTES).sum();
    CHANGE_BYTES + (name.len() + user.password_hash().len() + roles) as u64
}

fn role_bytes(name: &str, role: &Role) -> u64 {
    CHANGE_BYTES + (name.len() + role.range_bytes + role.permissions.len() * ENTRY_BYTES) as u64
}

impl AuthView {
    /// Of all users and roles.
    pub(crate) fn bytes(&self) -> u64 {
        let users: u64 = self.users().map(|(name, user)| user_bytes(name, user)).sum();
        let roles: u64 = self.roles().map(|(name, role)| role_bytes(name, role)).sum();
        users + roles
    }

    /// Of the user or the role that a change names: nothing else becomes larger or smaller by it, but that the end of a role shortens its
    /// holders' lists.
    pub(crate) fn bytes_named_by(&self, operation: &Operation) -> u64 {
        let user = |name: &str| self.user(name).map_or(0, |user| user_bytes(name, user));
        let role = |name: &str| self.role(name).map_or(0, |role| role_bytes(name, role));
        match operation {
            Operation::AuthUserAdd(request) => user(&request.name),
            Operation::AuthUserDelete(request) => user(&request.name),
            Operation::AuthUserChangePassword(request) => user(&request.name),
            Operation::AuthUserGrantRole(request) => user(&request.user),
            Operation::AuthUserRevokeRole(request) => user(&request.name),
            Operation::AuthRoleAdd(request) => role(&request.name),
            Operation::AuthRoleDelete(request) => {
                let holders = self.holders.get(&request.role).map_or(0, |holders| holders.len());
                role(&request.role) + (holders * (request.role.len() + ENTRY_BYTES)) as u64
            }
            Operation::AuthRoleGrantPermission(request) => role(&request.name),
            Operation::AuthRoleRevokePermission(request) => role(&request.role),
            _ => 0,
        }
    }
}
