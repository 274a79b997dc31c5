//! The authorization function, which guards every access to the data.
//!
//! An action is allowed only if the user may read every key that it reads and write every key that it writes, including
//! the keys of nested transactions. An unknown action is denied.

use super::action::AuthAction;
use super::user::{Grants, User};
use super::view::AuthView;
use crate::error::auth::AuthError;
use crate::kv::lock_queue::Queue;
use crate::kv::range::prefix_end;
use crate::kv::union::KeyUnion;
use crate::meta::lease::Leases;
use bytes::Bytes;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, TxnRequest};
use quorate_proto::method::Access;
use quorate_proto::quoratepb::Caller;
use std::collections::BTreeSet;

/// Returns the caller for commands that the cluster proposes itself. It passes every check, so it is never derived from
/// a client's input.
pub fn cluster_caller() -> Caller {
    Caller { cluster: true, ..Caller::default() }
}

/// Returns the caller if it has authenticated, without checking that its user exists. An empty name is treated like any
/// other name that has no user.
fn authenticated(caller: Option<&Caller>) -> Result<&Caller, AuthError> {
    caller.filter(|caller| caller.auth_revision != 0).ok_or(AuthError::UserEmpty)
}

impl AuthView {
    /// Checks that the caller may perform the action, according to this view.
    ///
    /// `None` is a client without credentials, which may do almost nothing while auth is on. A caller carries the auth
    /// revision at which its credentials were valid. It is refused as outdated if its own user has since been deleted,
    /// recreated, or given another password or other permissions, or if auth was disabled in between. Changes of other
    /// users do not affect it.
    pub fn authorize(&self, caller: Option<&Caller>, action: AuthAction<'_>, leases: &Leases) -> Result<(), AuthError> {
        if !self.enabled || caller.is_some_and(|caller| caller.cluster) {
            return Ok(());
        }

        let permitted = match action {
            AuthAction::Internal => true,
            AuthAction::Unknown => false,
            AuthAction::Call(method) => match method.access() {
                Access::Public | Access::Anonymous => true,
                Access::Named => self.is_authenticated(caller)?,
                Access::Root => self.user_for_admin(caller)?.is_root(),
                Access::ByRequest => false,
            },
            AuthAction::Alarm(alarm_action) if alarm_action == AlarmAction::Get as i32 => {
                self.is_authenticated(caller)?
            }
            AuthAction::Alarm(_) | AuthAction::Compact | AuthAction::AuthChange => {
                self.user_for_admin(caller)?.is_root()
            }
            AuthAction::UserGet(name) => {
                let user = self.user_for_admin(caller)?;
                user.is_root() || caller.is_some_and(|caller| caller.user == name)
            }
            AuthAction::RoleGet(role) => {
                let user = self.user_for_admin(caller)?;
                user.is_root() || user.holds(role)
            }
            AuthAction::LeaseGrant | AuthAction::LeaseTimeToLive { keys: false, .. } => {
                self.user_of(caller).map(|_| true)?
            }
            AuthAction::LeaseRevoke(id) | AuthAction::LeaseRenew(id) => {
                self.user_of(caller)?.is_root()
                    || self.covers_attached_keys(caller, keys_of(leases, id), |grants| &grants.write)?
            }
            AuthAction::LeaseTimeToLive { id, keys: true } => {
                self.user_of(caller)?.is_root()
                    || self.covers_attached_keys(caller, keys_of(leases, id), |grants| &grants.read)?
            }
            AuthAction::LeaseLeases => {
                let keys = leases.iter().map(|(_, lease)| &lease.keys);
                self.user_of(caller)?.is_root() || self.covers_attached_keys(caller, keys, |grants| &grants.read)?
            }
            AuthAction::Range(_)
            | AuthAction::Put(_)
            | AuthAction::DeleteRange(_)
            | AuthAction::Txn(_)
            | AuthAction::Watch { .. }
            | AuthAction::Inspect { .. }
            | AuthAction::LockOrCampaign { .. }
            | AuthAction::Unlock(_)
            | AuthAction::Proclaim { .. }
            | AuthAction::Resign(_)
            | AuthAction::Observe(_) => {
                let user = self.user_for_keys(caller)?;
                user.is_root() || user.grants(&self.roles).permits(action, leases)
            }
        };

        if permitted { Ok(()) } else { Err(AuthError::PermissionDenied) }
    }

    /// Returns the caller's user for an administrative action. A missing user gives the error `UserNotFound`.
    fn user_for_admin(&self, caller: Option<&Caller>) -> Result<&User, AuthError> {
        let caller = authenticated(caller)?;
        let user = self.user(&caller.user).ok_or(AuthError::UserNotFound)?;
        check_identity(user, caller)
    }

    /// Returns the caller's user. If the user does not exist, credentials from an older auth revision are refused as
    /// outdated, because deleting a user invalidates its tokens.
    fn user_of(&self, caller: Option<&Caller>) -> Result<&User, AuthError> {
        let caller = authenticated(caller)?;
        match self.user(&caller.user) {
            Some(user) => check_identity(user, caller),
            None if caller.auth_revision < self.revision() => Err(AuthError::AuthOldRevision),
            None => Err(AuthError::PermissionDenied),
        }
    }

    /// Returns true if the caller has authenticated and its credentials are not outdated, and an error otherwise. The
    /// name does not have to belong to a user.
    fn is_authenticated(&self, caller: Option<&Caller>) -> Result<bool, AuthError> {
        match self.user_of(caller) {
            Ok(_) | Err(AuthError::PermissionDenied) => Ok(true),
            Err(error) => Err(error),
        }
    }

    /// Returns the caller's user, unless the user's permissions have changed since the caller's auth revision.
    fn user_for_keys(&self, caller: Option<&Caller>) -> Result<&User, AuthError> {
        let user = self.user_of(caller)?;
        if authenticated(caller)?.auth_revision < user.grants_revision() {
            return Err(AuthError::AuthOldRevision);
        }
        Ok(user)
    }

    /// Returns whether the user's ranges that `spans` selects cover all keys attached to the given leases. A lease
    /// without keys needs no permission.
    fn covers_attached_keys<'a>(
        &self,
        caller: Option<&Caller>,
        keys: impl Iterator<Item = &'a BTreeSet<Bytes>>,
        spans: fn(&Grants) -> &KeyUnion,
    ) -> Result<bool, AuthError> {
        for keys in keys.filter(|keys| !keys.is_empty()) {
            if !spans(self.user_for_keys(caller)?.grants(&self.roles)).covers_all(keys) {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// Returns the user, unless the caller's credentials are older than the creation of the user, its last change of
/// password, or the last time that auth was disabled, or unless a logout has ended the caller's session.
fn check_identity<'a>(user: &'a User, caller: &Caller) -> Result<&'a User, AuthError> {
    let has_ended = caller.session != 0 && user.logouts().may_have_ended(caller.session, caller.auth_revision);
    if has_ended || caller.auth_revision < user.identity_revision() {
        Err(AuthError::AuthOldRevision)
    } else {
        Ok(user)
    }
}

/// Yields the set of keys that are attached to a lease, or nothing if the lease does not exist.
fn keys_of(leases: &Leases, id: i64) -> impl Iterator<Item = &BTreeSet<Bytes>> {
    leases.get(id).map(|lease| &lease.keys).into_iter()
}

impl Grants {
    /// Returns whether the user's key permissions allow the action. The role root is not considered here.
    fn permits(&self, action: AuthAction<'_>, leases: &Leases) -> bool {
        match action {
            AuthAction::Range(request) => self.can_read(&request.key, &request.range_end),
            AuthAction::Put(request) => self.can_put(request, leases),
            AuthAction::DeleteRange(request) => self.can_delete(request),
            AuthAction::Txn(request) => self.can_run_txn(request, leases),
            AuthAction::Watch { key, range_end } | AuthAction::Inspect { key, range_end } => {
                self.can_read(if key.is_empty() { &[0] } else { key }, range_end)
            }
            AuthAction::LockOrCampaign { name, lease } => {
                let queue = Queue::new(name);
                self.can_read_queue(&queue) && self.can_write(&queue.key(lease), &[]) && self.can_attach(lease, leases)
            }
            AuthAction::Unlock(key) => self.can_write(key, &[]),
            AuthAction::Proclaim { key, lease } => {
                self.can_read(key, &[]) && self.can_write(key, &[]) && self.can_attach(lease, leases)
            }
            AuthAction::Resign(key) => self.can_read(key, &[]) && self.can_write(key, &[]),
            AuthAction::Observe(name) => self.can_read_queue(&Queue::new(name)),
            _ => false,
        }
    }

    fn can_read(&self, key: &[u8], range_end: &[u8]) -> bool {
        self.read.covers(key, range_end)
    }

    fn can_read_queue(&self, queue: &Queue) -> bool {
        self.can_read(queue.prefix(), &prefix_end(queue.prefix()))
    }

    fn can_write(&self, key: &[u8], range_end: &[u8]) -> bool {
        self.write.covers(key, range_end)
    }

    /// Returns whether the user may attach a key to a lease. The end of a lease deletes all its keys, so the user must
    /// be allowed to write all of them.
    fn can_attach(&self, lease: i64, leases: &Leases) -> bool {
        leases.get(lease).is_none_or(|lease| self.write.covers_all(&lease.keys))
    }

    fn can_put(&self, request: &PutRequest, leases: &Leases) -> bool {
        self.can_write(&request.key, &[])
            && self.can_attach(request.lease, leases)
            && (!request.prev_kv || self.can_read(&request.key, &[]))
    }

    fn can_delete(&self, request: &DeleteRangeRequest) -> bool {
        self.can_write(&request.key, &request.range_end)
            && (!request.prev_kv || self.can_read(&request.key, &request.range_end))
    }

    /// Returns whether the user may run a transaction. Every comparison counts as a read, and both branches must be
    /// permitted. Nested transactions are visited with a work list instead of recursion, so deep nesting cannot
    /// overflow the stack.
    fn can_run_txn(&self, request: &TxnRequest, leases: &Leases) -> bool {
        let mut left = vec![request];
        while let Some(request) = left.pop() {
            if !request.compare.iter().all(|compare| self.can_read(&compare.key, &compare.range_end)) {
                return false;
            }

            for operation in request.success.iter().chain(&request.failure) {
                let permitted = match &operation.request {
                    Some(Request::RequestRange(range)) => self.can_read(&range.key, &range.range_end),
                    Some(Request::RequestPut(put)) => self.can_put(put, leases),
                    Some(Request::RequestDeleteRange(delete)) => self.can_delete(delete),
                    Some(Request::RequestTxn(nested)) => {
                        left.push(nested);
                        true
                    }
                    None => false,
                };
                if !permitted {
                    return false;
                }
            }
        }
        true
    }
}
