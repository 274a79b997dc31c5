//! Identifies the user of a request, checks the user's permissions, and creates the [`Authorized`].
//!
//! The store's [`authorize`](quorate_store::auth::AuthView::authorize) makes the decision. While authentication is off,
//! this step only reads one atomic value.

use super::Request;
use super::authorized::{Authorized, Principal, V2_USER_PREFIX};
use crate::auth::{ClockReading, Credentials, Identity, RevisionPolicy, TokenError, fingerprint};
use quorate_member::CallError;
use quorate_net::grpc::failure::INVALID_AUTH_TOKEN;
use quorate_net::grpc::status::Status;
use quorate_net::scheduler;
use quorate_proto::method::Access;
use quorate_store::auth::{AuthAction, AuthError};
use std::sync::Arc;

/// The estimated CPU cost of checking the permissions for one lease. The unit is that of the thread's scheduler
/// (`scheduler`): the time to encode one byte of a reply.
const LEASE_WORK: u64 = 128;

/// How up to date the users and roles must be when a request is authorized.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freshness {
    /// Uses the users and roles as this member has them now, although they may be stale. This works without a leader.
    Applied,
    /// First waits until this member has applied all acknowledged writes (a read barrier), and then checks the
    /// permission. The wait also makes the handler's reads linearizable.
    Linearizable,
    /// Uses the users and roles as this member has them now. If the check fails, the member catches up with the leader
    /// and checks again, because the permission may have been granted a moment ago.
    ///
    /// The check can also pass although the permission has just been revoked. So a write is checked again by the apply
    /// loop, and a read is checked again by its handler after reading. Lease renewals that bypass the Raft log get no
    /// second check.
    Provisional,
}

/// The reason why a request is refused: its auth token was not accepted, or its user lacks the permission.
enum Refusal {
    Token(TokenError),
    Permission(AuthError),
}

impl Request {
    /// Identifies the user and checks that the user may perform the action.
    pub async fn authorize(
        self: &Arc<Self>,
        action: AuthAction<'_>,
        freshness: Freshness,
    ) -> Result<Authorized, Status> {
        if freshness == Freshness::Linearizable {
            self.api.handle.read_barrier().await?;
        }
        if matches!(action, AuthAction::LeaseLeases) && self.api.handle.reader().access().auth_enabled() {
            // Authorizing a request to list the leases checks the keys of every lease. That can take long, even if the
            // request is refused. So first wait in `scheduler::acquire_slot`, which lets the connections of this thread take turns
            // at expensive work. `scheduler::record_work` reports the amount of work to that scheduler.
            Box::pin(scheduler::acquire_slot(self.connection())).await;
            scheduler::record_work(LEASE_WORK * self.api.handle.reader().stats().leases);
        }
        match self.try_authorize(action) {
            Ok(authorized) => Ok(authorized),
            // Boxing this rare path keeps the future of a permitted call small.
            Err(refusal) => Box::pin(self.authorize_again(action, freshness, refusal)).await,
        }
    }

    /// The synchronous fast path of [`Self::authorize`]. It avoids creating a future in the common case.
    ///
    /// Returns `None` if authentication is on, or if this member must first catch up with the leader. The caller must
    /// then use `authorize`.
    pub fn try_authorize_fast(self: &Arc<Self>, action: AuthAction<'_>, freshness: Freshness) -> Option<Authorized> {
        let handle = &self.api.handle;
        let is_fresh = freshness != Freshness::Linearizable || handle.is_up_to_date();
        if is_fresh && !handle.reader().access().auth_enabled() { self.try_authorize(action).ok() } else { None }
    }

    /// Handles a failed authorization. If stale users or roles on this member may have caused the refusal, waits until
    /// the member has caught up with the leader, and checks again. Otherwise returns the refusal as an error.
    async fn authorize_again(
        self: &Arc<Self>,
        action: AuthAction<'_>,
        freshness: Freshness,
        refusal: Refusal,
    ) -> Result<Authorized, Status> {
        let may_be_stale = match refusal {
            Refusal::Token(reason) => reason == TokenError::FutureRevision,
            Refusal::Permission(_) => freshness == Freshness::Provisional,
        };
        if !may_be_stale {
            return Err(self.refusal_status(refusal));
        }

        self.catch_up().await?;
        self.authorize_applied(action)
    }

    /// Authorizes against the state that this member has applied, without waiting. If the token was issued after a
    /// change of users or roles that this member has not applied yet, the token is refused as invalid.
    pub fn authorize_applied(self: &Arc<Self>, action: AuthAction<'_>) -> Result<Authorized, Status> {
        self.try_authorize(action).map_err(|refusal| self.refusal_status(refusal))
    }

    /// Authorizes like [`Self::authorize_applied`], but returns `None` if the token was issued after a change of users
    /// or roles that this member has not applied yet. The caller must then [catch up](Self::catch_up) and try again.
    pub fn authorize_unless_behind(self: &Arc<Self>, action: AuthAction<'_>) -> Option<Result<Authorized, Status>> {
        match self.try_authorize(action) {
            Err(Refusal::Token(TokenError::FutureRevision)) => None,
            outcome => Some(outcome.map_err(|refusal| self.refusal_status(refusal))),
        }
    }

    /// Waits until this member has applied every change of users and roles that was acknowledged before this call.
    pub async fn catch_up(&self) -> Result<(), CallError> {
        self.api.handle.read_barrier().await
    }

    fn try_authorize(self: &Arc<Self>, action: AuthAction<'_>) -> Result<Authorized, Refusal> {
        let reader = self.api.handle.reader();
        // `auth_generation` changes with every change of users or roles. Read it before the permission check: if users or
        // roles change during the check, `Authorized::reauthorize_read` then sees a different value and checks again.
        let auth_generation = reader.access().auth_generation();
        if !reader.access().auth_enabled()
            || matches!(action, AuthAction::Call(method) if method.access() == Access::Public)
        {
            return Ok(Authorized::new(self, Principal::Unidentified, auth_generation));
        }

        let principal = self.identify().map_err(Refusal::Token)?;
        self.note_principal(&principal);
        reader.access().authorize(principal.caller(reader).as_ref(), action).map_err(Refusal::Permission)?;
        Ok(Authorized::new(self, principal, auth_generation))
    }

    /// Keeps the user of a simple token authenticated until this request ends, the password changes or the user logs out,
    /// because a client cannot send a new token on an open stream. A JSON Web Token still expires at its own expiry time.
    pub fn keep_identity(&self) {
        if self.stream_identity.get().is_none()
            && self.api.handle.reader().access().auth_enabled()
            && let Ok(Principal::User(identity @ Identity { revision_policy: RevisionPolicy::Follows, .. })) =
                self.identify()
        {
            let _ = self.stream_identity.set(Box::new(identity));
        }
    }

    /// Identifies the user of a call that failed before it was authorized, so that operators can see who sent the call.
    pub(super) fn identify_late(&self) {
        if self.api.handle.reader().access().auth_enabled()
            && self.user().is_none()
            && let Ok(principal) = self.identify()
        {
            self.note_principal(&principal);
        }
    }

    pub(super) fn note_principal(&self, principal: &Principal) {
        match principal {
            Principal::User(identity) => self.note_user(&identity.name),
            Principal::V2User(name) => self.note_user(&format!("{V2_USER_PREFIX}{name}").into()),
            Principal::Unidentified | Principal::Anonymous => {}
        }
    }

    /// Identifies the user by the request's token or, without a token, by the client's certificate.
    fn identify(&self) -> Result<Principal, TokenError> {
        let Some(credentials) = &self.credentials else {
            return Ok(Principal::Anonymous);
        };

        let view = self.api.handle.reader().access().auth();
        if let Some(token) = credentials.token() {
            let identity = self.api.authenticator.tokens.identify(token, &view, ClockReading::now(&self.api.handle));
            let kept =
                || self.stream_identity.get().filter(|kept| kept.is_current(&view)).map(|kept| Identity::clone(kept));
            return identity.or_else(|reason| kept().ok_or(reason)).map(Principal::User);
        }
        Ok(match credentials.common_name() {
            Some(name) => Principal::User(Identity {
                name: name.clone(),
                auth_revision: view.revision(),
                revision_policy: RevisionPolicy::Follows,
                login: None,
            }),
            None => Principal::Anonymous,
        })
    }

    /// Converts a refusal into the error for the client, and logs an invalid token.
    fn refusal_status(&self, refusal: Refusal) -> Status {
        match refusal {
            Refusal::Permission(error) => error.into(),
            Refusal::Token(_) => {
                let token = self.credentials.as_deref().and_then(Credentials::token).unwrap_or_default();
                tracing::warn!("token-fingerprint" = fingerprint(token), "invalid auth token");
                INVALID_AUTH_TOKEN
            }
        }
    }
}
