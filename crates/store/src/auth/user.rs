//! A user: a password hash, roles, and, compiled from the roles, what it may read and write.
//!
//! Invariants: role names are sorted, each once; `read` and `write` are what the roles permit at this auth revision.

use super::ROOT;
use super::role::{Role, reads, writes};
use crate::kv::range::KeyRange;
use crate::kv::union::KeyUnion;
use bytes::Bytes;
use quorate_proto::authpb;
use quorate_proto::quoratepb::UserRecord;
use std::collections::BTreeMap;
use std::sync::Arc;

/// One user.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct User {
    pub(super) password_hash: Bytes,
    pub(super) no_password: bool,
    pub(super) roles: Vec<String>,
    pub(super) identity_revision: u64,
    pub(super) grants_revision: u64,
    pub(super) read: KeyUnion,
    pub(super) write: KeyUnion,
}

impl User {
    /// Loads a user from a checkpoint's record. The caller must then call `compile`.
    pub(super) fn load(record: &UserRecord) -> Self {
        let user = record.user.clone().unwrap_or_default();
        Self {
            password_hash: user.password,
            no_password: user.options.is_some_and(|options| options.no_password),
            roles: user.roles,
            identity_revision: record.identity_revision,
            grants_revision: record.grants_revision,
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

    /// Returns the auth revision of the last change to the user's roles or their permissions. An older token must be renewed
    /// before it reads or writes keys.
    pub fn grants_revision(&self) -> u64 {
        self.grants_revision
    }

    pub(super) fn compile(&mut self, roles: &BTreeMap<String, Arc<Role>>) {
        let union = |permits: fn(&authpb::Permission) -> bool| {
            let permissions = self.roles.iter().filter_map(|role| roles.get(role)).flat_map(|role| &role.permissions);
            let permitting = permissions.filter(|permission| permits(permission));
            permitting.map(|permission| KeyRange::new(permission.key.clone(), permission.range_end.clone())).collect()
        };
        (self.read, self.write) = (union(reads), union(writes));
    }
}
