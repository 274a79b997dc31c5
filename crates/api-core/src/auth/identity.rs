//! An authenticated identity, and whether it stays valid when users change.

use crate::auth::login::Login;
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
    /// The session of a simple token.
    pub(crate) login: Option<Arc<Login>>,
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
    /// Returns whether the user still exists, still has the password with which it was authenticated, and has not logged out.
    pub fn is_current(&self, view: &AuthView) -> bool {
        view.user(&self.name).is_some_and(|user| user.identity_revision() <= self.auth_revision)
            && !self.has_logged_out(view)
    }

    /// Returns whether a logout has ended this session.
    pub(crate) fn has_logged_out(&self, view: &AuthView) -> bool {
        let is_ended =
            |login: &Arc<Login>| view.user(&self.name).is_some_and(|user| !login.is_open(user, view.revision()));
        self.login.as_ref().is_some_and(is_ended)
    }

    /// Returns the `Caller` for the store's permission checks. If the password has changed, the user was recreated or the session
    /// has ended, the caller keeps its old auth revision, so the store refuses it.
    pub fn caller(&self, view: &AuthView) -> Caller {
        let is_unchanged = || self.is_current(view) || view.user(&self.name).is_none();
        let auth_revision = match self.revision_policy {
            RevisionPolicy::Follows if is_unchanged() => view.revision().max(self.auth_revision),
            RevisionPolicy::Follows | RevisionPolicy::Pinned => self.auth_revision,
        };
        let session = self.login.as_ref().map_or(0, |login| login.id);
        Caller { user: self.name.as_ref().to_owned(), auth_revision, cluster: false, session }
    }
}
