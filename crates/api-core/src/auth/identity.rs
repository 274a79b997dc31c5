//! An authenticated identity, and whether it stays valid when users change.

use quorate_proto::quoratepb::Caller;
use quorate_store::auth::AuthView;
use std::sync::Arc;

/// The identity of a caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The user's name. Such a user need not exist.
    pub name: Arc<str>,
    /// The auth revision at which the user was authenticated.
    pub(crate) auth_revision: u64,
    /// Whether the identity stays valid when the user's permissions change.
    pub revision_policy: RevisionPolicy,
}

/// The auth revision with which an identity's requests are checked after the user's permissions have changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RevisionPolicy {
    /// The current revision, so the new permissions apply. Simple tokens and certificates work this way, as in etcd.
    Follows,
    /// The revision at which the token was issued, so the client must fetch a new one. JSON Web Tokens work this way, as in
    /// etcd.
    Pinned,
}

impl Identity {
    /// Returns whether the user still exists, and still has the password with which it was authenticated.
    pub fn is_current(&self, view: &AuthView) -> bool {
        view.user(&self.name).is_some_and(|user| user.identity_revision() <= self.auth_revision)
    }

    /// Returns the `Caller` for the store's permission checks. If the password has changed or the user was recreated, the caller
    /// keeps its old auth revision, so the store refuses it.
    pub fn caller(&self, view: &AuthView) -> Caller {
        let is_unchanged = || view.user(&self.name).is_none_or(|user| user.identity_revision() <= self.auth_revision);
        let auth_revision = match self.revision_policy {
            RevisionPolicy::Follows if is_unchanged() => view.revision().max(self.auth_revision),
            RevisionPolicy::Follows | RevisionPolicy::Pinned => self.auth_revision,
        };
        Caller { user: self.name.as_ref().to_owned(), auth_revision, cluster: false }
    }
}
