//! An authenticated identity, and whether it stays valid when users change.

use quorate_proto::quoratepb::Caller;
use quorate_store::auth::AuthView;
use std::sync::Arc;

/// The identity of a caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The user; nobody may be called so.
    pub name: Arc<str>,
    /// The auth revision at which it was proven.
    pub(crate) proven: u64,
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
    /// Whether the user still exists, with the password by which this identity was proven.
    pub fn is_current(&self, view: &AuthView) -> bool {
        view.user(&self.name).is_some_and(|user| user.identity_revision() <= self.proven)
    }

    /// Whom the store is to judge, as of a view. Another password, or another user of the same name, ends it.
    pub fn caller(&self, view: &AuthView) -> Caller {
        let holds = || view.user(&self.name).is_none_or(|user| user.identity_revision() <= self.proven);
        let auth_revision = match self.revision_policy {
            RevisionPolicy::Follows if holds() => view.revision().max(self.proven),
            RevisionPolicy::Follows | RevisionPolicy::Pinned => self.proven,
        };
        Caller { user: self.name.as_ref().to_owned(), auth_revision, cluster: false }
    }
}
