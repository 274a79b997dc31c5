//! The authorization function, which guards every access to the data.
//!
//! An act is allowed only if the user may read every key that it reads and write every key that it writes, including
//! the keys of nested transactions. An unknown act is denied.

use super::act::Act;
use super::user::User;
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
fn named(caller: Option<&Caller>) -> Result<&Caller, AuthError> {
    caller.filter(|caller| caller.auth_revision != 0).ok_or(AuthError::UserEmpty)
}

impl AuthView {
    /// Checks that the caller may perform the act, according to this view.
    ///
    /// `None` is a client without credentials, which may do almost nothing while auth is on. A caller carries the auth
    /// revision at which its credentials were valid. It is refused as outdated if its own user has since been deleted,
    /// recreated, or given another password or other permissions, or if auth was disabled in between. Changes of other
    /// users do not affect it.
    pub fn authorize(&self, caller: Option<&Caller>, act: Act<'_>, leases: &Leases) -> Result<(), AuthError> {
        if !self.enabled || caller.is_some_and(|caller| caller.cluster) {
            return Ok(());
        }

        let permitted = match act {
            Act::Members => true,
            Act::Unknown => false,
            Act::Call(method) => match method.access() {
                Access::Public | Access::Anonymous => true,
                Access::Named => self.is_named(caller)?,
                Access::Root => self.administrator(caller)?.is_root(),
                Access::ByRequest => false,
            },
            Act::Alarm(action) if action == AlarmAction::Get as i32 => self.is_named(caller)?,
            Act::Alarm(_) | Act::Compact | Act::AuthChange => self.administrator(caller)?.is_root(),
            Act::UserGet(name) => {
                let user = self.administrator(caller)?;
                user.is_root() || caller.is_some_and(|caller| caller.user == name)
            }
            Act::RoleGet(role) => {
                let user = self.administrator(caller)?;
                user.is_root() || user.holds(role)
            }
            Act::LeaseGrant | Act::LeaseTimeToLive { keys: false, .. } => self.user_of(caller).map(|_| true)?,
            Act::LeaseRevoke(id) | Act::LeaseRenew(id) => {
                self.user_of(caller)?.is_root() || self.attached(caller, keys_of(leases, id), |user| &user.write)?
            }
            Act::LeaseTimeToLive { id, keys: true } => {
                self.user_of(caller)?.is_root() || self.attached(caller, keys_of(leases, id), |user| &user.read)?
            }
            Act::LeaseLeases => {
                let keys = leases.iter().map(|(_, lease)| &lease.keys);
                self.user_of(caller)?.is_root() || self.attached(caller, keys, |user| &user.read)?
            }
            Act::Range(_)
            | Act::Put(_)
            | Act::DeleteRange(_)
            | Act::Txn(_)
            | Act::Watch { .. }
            | Act::Inspect { .. }
            | Act::Contend { .. }
            | Act::Unlock(_)
            | Act::Proclaim { .. }
            | Act::Resign(_)
            | Act::Observe(_) => {
                let user = self.holder(caller)?;
                user.is_root() || user.may(act, leases)
            }
        };

        if permitted { Ok(()) } else { Err(AuthError::PermissionDenied) }
    }

    /// Returns the caller's user for an administrative act. A missing user gives the error `UserNotFound`.
    fn administrator(&self, caller: Option<&Caller>) -> Result<&User, AuthError> {
        let caller = named(caller)?;
        let user = self.user(&caller.user).ok_or(AuthError::UserNotFound)?;
        same_identity(user, caller)
    }

    /// Returns the caller's user. If the user does not exist, credentials from an older auth revision are refused as
    /// outdated, because deleting a user invalidates its tokens.
    fn user_of(&self, caller: Option<&Caller>) -> Result<&User, AuthError> {
        let caller = named(caller)?;
        match self.user(&caller.user) {
            Some(user) => same_identity(user, caller),
            None if caller.auth_revision < self.revision() => Err(AuthError::AuthOldRevision),
            None => Err(AuthError::PermissionDenied),
        }
    }

    /// Returns true if the caller has authenticated and its credentials are not outdated, and an error otherwise. The
    /// name does not have to belong to a user.
    fn is_named(&self, caller: Option<&Caller>) -> Result<bool, AuthError> {
        match self.user_of(caller) {
            Ok(_) | Err(AuthError::PermissionDenied) => Ok(true),
            Err(error) => Err(error),
        }
    }

    /// Returns the caller's user, unless the user's permissions have changed since the caller's auth revision.
    fn holder(&self, caller: Option<&Caller>) -> Result<&User, AuthError> {
        let user = self.user_of(caller)?;
        if named(caller)?.auth_revision < user.grants_revision() {
            return Err(AuthError::AuthOldRevision);
        }
        Ok(user)
    }

    /// Returns whether the user's ranges that `spans` selects cover all keys attached to the given leases. A lease
    /// without keys needs no permission.
    fn attached<'a>(
        &self,
        caller: Option<&Caller>,
        keys: impl Iterator<Item = &'a BTreeSet<Bytes>>,
        spans: fn(&User) -> &KeyUnion,
    ) -> Result<bool, AuthError> {
        for keys in keys.filter(|keys| !keys.is_empty()) {
            if !spans(self.holder(caller)?).covers_all(keys) {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// Returns the user, unless the caller's credentials are older than the creation of the user, its last change of
/// password, or the last time that auth was disabled.
fn same_identity<'a>(user: &'a User, caller: &Caller) -> Result<&'a User, AuthError> {
    if caller.auth_revision < user.identity_revision() { Err(AuthError::AuthOldRevision) } else { Ok(user) }
}

/// Yields the set of keys that are attached to a lease, or nothing if the lease does not exist.
fn keys_of(leases: &Leases, id: i64) -> impl Iterator<Item = &BTreeSet<Bytes>> {
    leases.get(id).map(|lease| &lease.keys).into_iter()
}

impl User {
    /// Returns whether the user's key permissions allow the act. The role root is not considered here.
    fn may(&self, act: Act<'_>, leases: &Leases) -> bool {
        match act {
            Act::Range(request) => self.reads(&request.key, &request.range_end),
            Act::Put(request) => self.puts(request, leases),
            Act::DeleteRange(request) => self.deletes(request),
            Act::Txn(request) => self.transacts(request, leases),
            Act::Watch { key, range_end } | Act::Inspect { key, range_end } => {
                self.reads(if key.is_empty() { &[0] } else { key }, range_end)
            }
            Act::Contend { name, lease } => {
                let queue = Queue::new(name);
                self.reads_queue(&queue) && self.writes(&queue.key(lease), &[]) && self.attaches(lease, leases)
            }
            Act::Unlock(key) => self.writes(key, &[]),
            Act::Proclaim { key, lease } => {
                self.reads(key, &[]) && self.writes(key, &[]) && self.attaches(lease, leases)
            }
            Act::Resign(key) => self.reads(key, &[]) && self.writes(key, &[]),
            Act::Observe(name) => self.reads_queue(&Queue::new(name)),
            _ => false,
        }
    }

    fn reads(&self, key: &[u8], range_end: &[u8]) -> bool {
        self.read.covers(key, range_end)
    }

    fn reads_queue(&self, queue: &Queue) -> bool {
        self.reads(queue.prefix(), &prefix_end(queue.prefix()))
    }

    fn writes(&self, key: &[u8], range_end: &[u8]) -> bool {
        self.write.covers(key, range_end)
    }

    /// Returns whether the user may attach a key to a lease. The end of a lease deletes all its keys, so the user must
    /// be allowed to write all of them.
    fn attaches(&self, lease: i64, leases: &Leases) -> bool {
        leases.get(lease).is_none_or(|lease| self.write.covers_all(&lease.keys))
    }

    fn puts(&self, request: &PutRequest, leases: &Leases) -> bool {
        self.writes(&request.key, &[])
            && self.attaches(request.lease, leases)
            && (!request.prev_kv || self.reads(&request.key, &[]))
    }

    fn deletes(&self, request: &DeleteRangeRequest) -> bool {
        self.writes(&request.key, &request.range_end)
            && (!request.prev_kv || self.reads(&request.key, &request.range_end))
    }

    /// Returns whether the user may run a transaction. Every comparison counts as a read, and both branches must be
    /// permitted. Nested transactions are visited with a work list instead of recursion, so deep nesting cannot
    /// overflow the stack.
    fn transacts(&self, request: &TxnRequest, leases: &Leases) -> bool {
        let mut left = vec![request];
        while let Some(request) = left.pop() {
            if !request.compare.iter().all(|compare| self.reads(&compare.key, &compare.range_end)) {
                return false;
            }

            for operation in request.success.iter().chain(&request.failure) {
                let permitted = match &operation.request {
                    Some(Request::RequestRange(range)) => self.reads(&range.key, &range.range_end),
                    Some(Request::RequestPut(put)) => self.puts(put, leases),
                    Some(Request::RequestDeleteRange(delete)) => self.deletes(delete),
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
