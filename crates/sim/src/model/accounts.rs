//! A model of users, roles and permissions.
//!
//! It follows etcd's rules and not the logic of `store`. One rule is Quorate's own: a login becomes stale only when
//! its own user or that user's grants change. The model covers only the requests that the simulator makes.

use super::Lease;
use bytes::Bytes;
use quorate_proto::authpb::permission::Type;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{LeaseRevokeRequest, PutRequest, RangeRequest, TxnRequest};
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::{Caller, LeaseRenew};
use quorate_store::auth::AuthError;
use std::collections::{BTreeMap, BTreeSet};

const ROOT: &str = "root";

/// One user.
#[derive(Clone, Debug, Default, PartialEq)]
struct User {
    roles: BTreeSet<String>,
    /// When it was made, got another password, or auth was switched off.
    identity_revision: u64,
    /// When what it may do changed last.
    grants_revision: u64,
}

/// One permission: its range, whether it lets read, and whether it lets write.
type Grant = (Bytes, Bytes, bool, bool);

/// The tables at one moment.
#[derive(Clone, Debug, PartialEq)]
pub struct Accounts {
    enabled: bool,
    revision: u64,
    users: BTreeMap<String, User>,
    roles: BTreeMap<String, Vec<Grant>>,
}

impl Default for Accounts {
    fn default() -> Self {
        Self { enabled: false, revision: 1, users: BTreeMap::new(), roles: BTreeMap::new() }
    }
}

fn contains(grant: &Grant, key: &[u8]) -> bool {
    match &grant.1[..] {
        [] => key == grant.0,
        [0] => key >= &grant.0[..],
        end => key >= &grant.0[..] && key < end,
    }
}

/// Whether grants together cover a range. If they leave a gap, it begins where the range begins or where a grant ends.
fn covered(grants: &[&Grant], key: &[u8], range_end: &[u8]) -> bool {
    if range_end.is_empty() {
        return grants.iter().any(|grant| contains(grant, key));
    }
    let is_within = |point: &[u8]| point >= key && (range_end == [0] || point < range_end);
    let ends = grants.iter().map(|grant| match &grant.1[..] {
        // The next name behind a single key.
        [] => [&grant.0[..], &[0]].concat(),
        end => end.to_vec(),
    });
    let ends = ends.filter(|end| end != &[0]).filter(|end| is_within(end));
    std::iter::once(key.to_vec()).chain(ends).all(|point| grants.iter().any(|grant| contains(grant, &point)))
        && (range_end != [0] || grants.iter().any(|grant| grant.1 == [0][..]))
}

impl Accounts {
    /// Returns a value that differs after every change.
    pub fn version(&self) -> (bool, u64) {
        (self.enabled, self.revision)
    }

    /// Changes users and roles for a caller that is already authorized. A change without effect succeeds.
    pub fn change(&mut self, operation: &Operation) -> Result<(), AuthError> {
        let next = self.revision + 1;
        let concerned: Option<String> = match operation {
            Operation::AuthEnable(_) => {
                let root = self.users.get(ROOT).ok_or(AuthError::RootUserNotExist)?;
                if !self.enabled && !root.roles.contains(ROOT) {
                    return Err(AuthError::RootRoleNotExist);
                }
                self.enabled = true;
                return Ok(());
            }
            Operation::AuthDisable(_) if !self.enabled => return Ok(()),
            Operation::AuthDisable(_) => {
                self.enabled = false;
                self.users.values_mut().for_each(|user| user.identity_revision = next);
                None
            }
            Operation::AuthUserAdd(request) if self.users.contains_key(&request.name) => {
                return Err(AuthError::UserAlreadyExist);
            }
            Operation::AuthUserAdd(request) => {
                let user = User { identity_revision: next, grants_revision: next, ..User::default() };
                self.users.insert(request.name.clone(), user);
                None
            }
            Operation::AuthUserDelete(request) => {
                if self.enabled && request.name == ROOT {
                    return Err(AuthError::InvalidAuthManagement);
                }
                self.users.remove(&request.name).ok_or(AuthError::UserNotFound)?;
                None
            }
            Operation::AuthUserChangePassword(request) => {
                self.users.get_mut(&request.name).ok_or(AuthError::UserNotFound)?.identity_revision = next;
                None
            }
            Operation::AuthUserGrantRole(request) => {
                let user = self.users.get_mut(&request.user).ok_or(AuthError::UserNotFound)?;
                if request.role != ROOT && !self.roles.contains_key(&request.role) {
                    return Err(AuthError::RoleNotFound);
                }
                if !user.roles.insert(request.role.clone()) {
                    return Ok(());
                }
                user.grants_revision = next;
                None
            }
            Operation::AuthUserRevokeRole(request) => {
                if self.enabled && request.name == ROOT && request.role == ROOT {
                    return Err(AuthError::InvalidAuthManagement);
                }
                let user = self.users.get_mut(&request.name).ok_or(AuthError::UserNotFound)?;
                if !user.roles.remove(&request.role) {
                    return Err(AuthError::RoleNotGranted);
                }
                user.grants_revision = next;
                None
            }
            Operation::AuthRoleAdd(request) if self.roles.contains_key(&request.name) => {
                return Err(AuthError::RoleAlreadyExist);
            }
            Operation::AuthRoleAdd(request) => {
                self.roles.insert(request.name.clone(), Vec::new());
                Some(request.name.clone())
            }
            Operation::AuthRoleDelete(request) => {
                self.roles.remove(&request.role).ok_or(AuthError::RoleNotFound)?;
                for user in self.users.values_mut() {
                    if user.roles.remove(&request.role) {
                        user.grants_revision = next;
                    }
                }
                None
            }
            Operation::AuthRoleGrantPermission(request) => {
                let grants = self.roles.get_mut(&request.name).ok_or(AuthError::RoleNotFound)?;
                let granted = request.perm.as_ref().ok_or(AuthError::PermissionNotGiven)?;
                grants.retain(|grant| (&grant.0, &grant.1) != (&granted.key, &granted.range_end));
                let (reads, writes) = match granted.perm_type() {
                    Type::Read => (true, false),
                    Type::Write => (false, true),
                    Type::Readwrite => (true, true),
                };
                grants.push((granted.key.clone(), granted.range_end.clone(), reads, writes));
                Some(request.name.clone())
            }
            Operation::AuthRoleRevokePermission(request) => {
                let grants = self.roles.get_mut(&request.role).ok_or(AuthError::RoleNotFound)?;
                let before = grants.len();
                grants.retain(|grant| (&grant.0, &grant.1) != (&request.key, &request.range_end));
                if grants.len() == before {
                    return Err(AuthError::PermissionNotGranted);
                }
                Some(request.role.clone())
            }
            _ => return Ok(()),
        };
        self.revision = next;
        if let Some(role) = concerned {
            let holders = self.users.values_mut().filter(|user| user.roles.contains(&role));
            holders.for_each(|user| user.grants_revision = next);
        }
        Ok(())
    }

    /// Whether a caller may have a command carried out.
    pub fn authorize(
        &self,
        caller: Option<&Caller>,
        operation: &Operation,
        leases: &BTreeMap<i64, Lease>,
    ) -> Result<(), AuthError> {
        if !self.enabled || caller.is_some_and(|caller| caller.cluster) {
            return Ok(());
        }
        let is_permitted = match operation {
            Operation::Put(request) => {
                let user = self.user_with_current_grants(caller)?;
                self.is_root(user) || self.may_put(user, request, leases)
            }
            Operation::DeleteRange(request) => {
                let user = self.user_with_current_grants(caller)?;
                self.is_root(user)
                    || (self.may(user, Access::Write, &request.key, &request.range_end)
                        && (!request.prev_kv || self.may(user, Access::Read, &request.key, &request.range_end)))
            }
            Operation::Txn(request) => {
                let user = self.user_with_current_grants(caller)?;
                self.is_root(user) || self.may_run_txn(user, request, leases)
            }
            Operation::LeaseGrant(_) => self.user(caller).map(|_| true)?,
            Operation::LeaseRevoke(LeaseRevokeRequest { id }) | Operation::LeaseRenew(LeaseRenew { id }) => {
                let is_root = self.is_root(self.user(caller)?);
                match leases.get(id).map(|lease| &lease.keys).filter(|keys| !is_root && !keys.is_empty()) {
                    Some(keys) => {
                        let user = self.user_with_current_grants(caller)?;
                        keys.iter().all(|key| self.may(user, Access::Write, key, &[]))
                    }
                    None => true,
                }
            }
            Operation::Compact(_)
            | Operation::Alarm(_)
            | Operation::AuthEnable(_)
            | Operation::AuthDisable(_)
            | Operation::AuthUserAdd(_)
            | Operation::AuthUserDelete(_)
            | Operation::AuthUserChangePassword(_)
            | Operation::AuthUserGrantRole(_)
            | Operation::AuthUserRevokeRole(_)
            | Operation::AuthRoleAdd(_)
            | Operation::AuthRoleDelete(_)
            | Operation::AuthRoleGrantPermission(_)
            | Operation::AuthRoleRevokePermission(_) => {
                let caller = caller.ok_or(AuthError::UserEmpty)?;
                let user = self.users.get(&caller.user).ok_or(AuthError::UserNotFound)?;
                self.is_root(same_identity(user, caller)?)
            }
            // The members' internal commands need no permission.
            _ => true,
        };
        if is_permitted { Ok(()) } else { Err(AuthError::PermissionDenied) }
    }

    /// Whether a caller may read a range.
    pub fn authorize_range(&self, caller: Option<&Caller>, request: &RangeRequest) -> Result<(), AuthError> {
        if !self.enabled {
            return Ok(());
        }
        let user = self.user_with_current_grants(caller)?;
        let is_permitted = self.is_root(user) || self.may(user, Access::Read, &request.key, &request.range_end);
        if is_permitted { Ok(()) } else { Err(AuthError::PermissionDenied) }
    }

    fn user(&self, caller: Option<&Caller>) -> Result<&User, AuthError> {
        let caller = caller.ok_or(AuthError::UserEmpty)?;
        match self.users.get(&caller.user) {
            Some(user) => same_identity(user, caller),
            None if caller.auth_revision < self.revision => Err(AuthError::AuthOldRevision),
            None => Err(AuthError::PermissionDenied),
        }
    }

    fn user_with_current_grants(&self, caller: Option<&Caller>) -> Result<&User, AuthError> {
        let user = self.user(caller)?;
        let is_old = caller.is_some_and(|caller| caller.auth_revision < user.grants_revision);
        if is_old { Err(AuthError::AuthOldRevision) } else { Ok(user) }
    }

    fn is_root(&self, user: &User) -> bool {
        user.roles.contains(ROOT)
    }

    fn may(&self, user: &User, access: Access, key: &[u8], range_end: &[u8]) -> bool {
        let roles = user.roles.iter().filter_map(|role| self.roles.get(role));
        let grants: Vec<&Grant> =
            roles.flatten().filter(|grant| if access == Access::Read { grant.2 } else { grant.3 }).collect();
        covered(&grants, key, range_end)
    }

    /// Attaching a key to a lease requires write permission for the lease's other keys, too.
    fn may_put(&self, user: &User, request: &PutRequest, leases: &BTreeMap<i64, Lease>) -> bool {
        let attached = leases.get(&request.lease).map(|lease| &lease.keys).into_iter().flatten();
        self.may(user, Access::Write, &request.key, &[])
            && (!request.prev_kv || self.may(user, Access::Read, &request.key, &[]))
            && attached.into_iter().all(|key| self.may(user, Access::Write, key, &[]))
    }

    fn may_run_txn(&self, user: &User, request: &TxnRequest, leases: &BTreeMap<i64, Lease>) -> bool {
        let reads = |key: &[u8], range_end: &[u8]| self.may(user, Access::Read, key, range_end);
        let operations = request.success.iter().chain(&request.failure);
        request.compare.iter().all(|compare| reads(&compare.key, &compare.range_end))
            && operations.filter_map(|operation| operation.request.as_ref()).all(|operation| match operation {
                Request::RequestRange(range) => reads(&range.key, &range.range_end),
                Request::RequestPut(put) => self.may_put(user, put, leases),
                Request::RequestDeleteRange(delete) => {
                    self.may(user, Access::Write, &delete.key, &delete.range_end)
                        && (!delete.prev_kv || reads(&delete.key, &delete.range_end))
                }
                Request::RequestTxn(nested) => self.may_run_txn(user, nested, leases),
            })
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Access {
    Read,
    Write,
}

fn same_identity<'a>(user: &'a User, caller: &Caller) -> Result<&'a User, AuthError> {
    if caller.auth_revision < user.identity_revision { Err(AuthError::AuthOldRevision) } else { Ok(user) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grants_cover_a_range_together() {
        let grant = |key: &'static str, end: &'static str| (Bytes::from(key), Bytes::from(end), true, true);
        let all = [grant("b", "d"), grant("d", "f"), grant("h", ""), grant("k", "\0")];
        let covers = |key: &str, end: &str| covered(&all.iter().collect::<Vec<_>>(), key.as_bytes(), end.as_bytes());
        for (key, end) in [("b", "f"), ("c", "e"), ("e", ""), ("h", ""), ("h", "h\0"), ("k", "\0"), ("x", "z")] {
            assert!(covers(key, end), "{key} {end}");
        }
        for (key, end) in [("a", "c"), ("b", "g"), ("f", ""), ("h", "i"), ("h", "\0"), ("b", "\0"), ("\0", "\0")] {
            assert!(!covers(key, end), "{key} {end}");
        }
    }
}
