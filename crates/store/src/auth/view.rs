//! The auth state at one auth revision. A view is immutable once it is shared, and each change creates a new view.

use super::role::Role;
use super::user::User;
use bytes::Bytes;
use quorate_proto::quoratepb::AuthRecord;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The auth revision of a cluster whose users and roles were never changed, as in etcd.
const FIRST_REVISION: u64 = 1;

/// The users and roles, and whether auth is enabled.
#[derive(Clone, Debug, PartialEq)]
pub struct AuthView {
    pub(super) enabled: bool,
    pub(super) revision: u64,
    pub(super) users: BTreeMap<String, Arc<User>>,
    pub(super) roles: BTreeMap<String, Arc<Role>>,
    /// The names of the users that hold each role. No set is empty.
    pub(super) holders: BTreeMap<String, BTreeSet<Arc<str>>>,
    pub(super) token_key: Bytes,
}

impl Default for AuthView {
    fn default() -> Self {
        Self {
            enabled: false,
            revision: FIRST_REVISION,
            users: BTreeMap::new(),
            roles: BTreeMap::new(),
            holders: BTreeMap::new(),
            token_key: Bytes::new(),
        }
    }
}

impl AuthView {
    /// Loads the view from a checkpoint's record. Without a record, the auth state was never changed.
    pub(crate) fn load(record: Option<&AuthRecord>) -> Self {
        let Some(record) = record else {
            return Self::default();
        };

        let name = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let roles: BTreeMap<_, _> =
            record.roles.iter().map(|role| (name(&role.name), Arc::new(Role::load(role)))).collect();
        let users: BTreeMap<_, _> =
            record.users.iter().map(User::load).map(|user| (user.name.to_string(), Arc::new(user))).collect();

        let mut holders = BTreeMap::<_, BTreeSet<_>>::new();
        for user in users.values() {
            for role in &user.roles {
                holders.entry(role.clone()).or_default().insert(user.name.clone());
            }
        }
        Self {
            enabled: record.enabled,
            revision: record.revision.max(FIRST_REVISION),
            users,
            roles,
            holders,
            token_key: Bytes::copy_from_slice(&record.token_key),
        }
    }

    /// Returns the record for a checkpoint, or `None` if the auth state was never changed.
    pub(crate) fn record(&self) -> Option<AuthRecord> {
        if *self == Self::default() {
            return None;
        }
        Some(AuthRecord {
            enabled: self.enabled,
            revision: self.revision,
            users: self.users.iter().map(|(name, user)| user.record(name)).collect(),
            roles: self.roles.iter().map(|(name, role)| role.record(name)).collect(),
            token_key: self.token_key.clone(),
        })
    }

    /// Returns whether auth is enabled.
    pub fn enabled(&self) -> bool {
        self.enabled
    }

    /// Returns the auth revision. It increases with each change of users, roles or permissions, and when auth is
    /// disabled.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns the key that seals simple tokens, or `None` if no key has been set since auth was enabled.
    pub fn token_key(&self) -> Option<&Bytes> {
        Some(&self.token_key).filter(|key| !key.is_empty())
    }

    /// Returns the user with this name.
    pub fn user(&self, name: &str) -> Option<&User> {
        self.users.get(name).map(|user| &**user)
    }

    /// Returns the role with this name.
    pub fn role(&self, name: &str) -> Option<&Role> {
        self.roles.get(name).map(|role| &**role)
    }

    /// Returns all users, sorted by name.
    pub fn users(&self) -> impl ExactSizeIterator<Item = (&str, &User)> {
        self.users.iter().map(|(name, user)| (name.as_str(), &**user))
    }

    /// Returns all roles, sorted by name.
    pub fn roles(&self) -> impl ExactSizeIterator<Item = (&str, &Role)> {
        self.roles.iter().map(|(name, role)| (name.as_str(), &**role))
    }
}
