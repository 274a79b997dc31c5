//! A user: a password hash, roles, and, compiled from the roles, what it may read and write.
//!
//! Invariants: role names are sorted, each once; `grants` is unset, or what the roles permit at this auth revision.

use super::ROOT;
use super::logouts::Logouts;
use super::role::{Role, reads, writes};
use crate::kv::range::KeyRange;
use crate::kv::union::KeyUnion;
use bytes::Bytes;
use quorate_proto::authpb;
use quorate_proto::quoratepb::UserRecord;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

/// One user.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct User {
    pub(super) password_hash: Bytes,
    pub(super) no_password: bool,
    pub(super) roles: Vec<String>,
    pub(super) identity_revision: u64,
    pub(super) grants_revision: u64,
    /// See [`Self::is_created_after`]. A checkpoint does not hold it.
    pub(super) created_revision: Derived<u64>,
    pub(super) logouts: Logouts,
    pub(super) name: Arc<str>,
    /// They are compiled at their first use, so that a series of changes to a role does not compile it each time.
    pub(super) grants: Derived<Grants>,
}

/// The keys that a user's roles permit.
#[derive(Clone, Debug, Default)]
pub(super) struct Grants {
    pub(super) read: KeyUnion,
    pub(super) write: KeyUnion,
}

/// A value that is computed from other fields when it is needed. It plays no part in comparisons.
#[derive(Clone, Debug, Default)]
pub(super) struct Derived<T>(pub(super) OnceLock<T>);

impl<T> PartialEq for Derived<T> {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl User {
    /// Loads a user from a checkpoint's record.
    pub(super) fn load(record: &UserRecord) -> Self {
        let user = record.user.clone().unwrap_or_default();
        Self {
            name: String::from_utf8_lossy(&user.name).into(),
            password_hash: Bytes::copy_from_slice(&user.password),
            no_password: user.options.is_some_and(|options| options.no_password),
            roles: user.roles,
            identity_revision: record.identity_revision,
            grants_revision: record.grants_revision,
            created_revision: Derived(record.identity_revision.into()),
            logouts: Logouts::load(record),
            ..Self::default()
        }
    }

    pub(super) fn record(&self, name: &str) -> UserRecord {
        UserRecord {
            user: Some(authpb::User {
                name: Bytes::copy_from_slice(name.as_bytes()),
                password: self.password_hash.clone(),
                roles: self.roles.clone(),
                options: Some(authpb::UserAddOptions { no_password: self.no_password }),
            }),
            identity_revision: self.identity_revision,
            grants_revision: self.grants_revision,
            logouts: self.logouts.kept.iter().copied().collect(),
            forgotten_logout_revision: self.logouts.forgotten_revision,
        }
    }

    /// The bcrypt hash; empty for a user without a password.
    pub fn password_hash(&self) -> &Bytes {
        &self.password_hash
    }

    /// Whether the user can log in by certificate only.
    pub fn no_password(&self) -> bool {
        self.no_password
    }

    /// Its roles, sorted.
    pub fn roles(&self) -> &[String] {
        &self.roles
    }

    /// Whether it holds the role root, and so may do everything.
    pub fn is_root(&self) -> bool {
        self.holds(ROOT)
    }

    /// Whether it holds a role.
    pub fn holds(&self, role: &str) -> bool {
        self.roles.binary_search_by(|held| held.as_str().cmp(role)).is_ok()
    }

    /// Returns the auth revision at which the user was created, its password changed, or auth was disabled. Older tokens and
    /// logins of this user are invalid for every request.
    pub fn identity_revision(&self) -> u64 {
        self.identity_revision
    }

    /// Returns whether the user was created after this auth revision. For a user from a checkpoint, the last change of its identity
    /// counts as its creation. So members may differ, and no command may depend on this.
    pub fn is_created_after(&self, revision: u64) -> bool {
        self.created_revision.0.get().is_some_and(|&created| created > revision)
    }

    /// Returns the auth revision of the last change to the user's roles or their permissions. An older token must be renewed
    /// before it reads or writes keys.
    pub fn grants_revision(&self) -> u64 {
        self.grants_revision
    }

    /// Returns the sessions that the user has ended.
    pub fn logouts(&self) -> &Logouts {
        &self.logouts
    }

    /// Notes that the user's roles or their permissions have changed at this auth revision.
    pub(super) fn outdate_grants(&mut self, revision: u64) {
        (self.grants_revision, self.grants) = (revision, Derived::default());
    }

    /// Returns what the user's roles permit. `roles` are those of the view that holds the user.
    pub(super) fn grants(&self, roles: &BTreeMap<String, Arc<Role>>) -> &Grants {
        let union = |permits: fn(&authpb::Permission) -> bool| {
            let permissions = self.roles.iter().filter_map(|role| roles.get(role)).flat_map(|role| &role.permissions);
            let permitting = permissions.filter(|permission| permits(permission));
            permitting.map(|permission| KeyRange::new(permission.key.clone(), permission.range_end.clone())).collect()
        };
        self.grants.0.get_or_init(|| Grants { read: union(reads), write: union(writes) })
    }
}
