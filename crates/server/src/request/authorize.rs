//! From a request to its caller, and from the caller's rights to an [`Authorized`].
//!
//! The store's [`authorize`](quorate_store::auth::AuthView::authorize) decides. With authentication off, a request costs one atomic
//! load here.

use super::Request;
use super::authorized::{Authorized, Who};
use crate::auth::{Credentials, Identity, Moment, Standing, Unidentified, fingerprint};
use quorate_member::board::CallError;
use quorate_net::grpc::failure::INVALID_AUTH_TOKEN;
use quorate_net::grpc::status::Status;
use quorate_net::turns;
use quorate_proto::method::Access;
use quorate_store::auth::{Act, AuthError};
use std::sync::Arc;

/// Checking a lease takes as long as making so many bytes of an answer.
const LEASE_WORK: u64 = 128;

/// The state of users and roles by which a request is authorized.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Freshness {
    /// The state that this member has applied. It needs no leader.
    Applied,
    /// The state after a read barrier, which also makes the handler's reads linearizable.
    Linearizable,
    /// The applied state may let the request through, because the log or a later read decides again. A refusal waits for a barrier,
    /// since the right may have been granted a moment ago.
    Provisional,
}

/// Why the applied state does not authorize a request.
enum Refusal {
    Token(Unidentified),
    Rights(AuthError),
}

impl Request {
    /// Identifies the caller and checks its right to the act.
    pub(crate) async fn authorize(self: &Arc<Self>, act: Act<'_>, freshness: Freshness) -> Result<Authorized, Status> {
        if freshness == Freshness::Linearizable {
            self.gate.backend.read_barrier().await?;
        }
        if matches!(act, Act::LeaseLeases) && self.gate.backend.reader().auth_enabled() {
            // The check visits every lease, also for a caller that it refuses.
            Box::pin(turns::next(self.connection().number())).await;
            turns::made(LEASE_WORK * self.gate.backend.reader().stats().leases);
        }
        match self.try_authorize(act) {
            Ok(authorized) => Ok(authorized),
            // The box keeps the future of a permitted call small.
            Err(refusal) => Box::pin(self.authorize_again(act, freshness, refusal)).await,
        }
    }

    async fn authorize_again(
        self: &Arc<Self>,
        act: Act<'_>,
        freshness: Freshness,
        refusal: Refusal,
    ) -> Result<Authorized, Status> {
        let may_be_stale = match refusal {
            Refusal::Token(reason) => reason == Unidentified::Ahead,
            Refusal::Rights(_) => freshness == Freshness::Provisional,
        };
        if !may_be_stale {
            return Err(self.status_of(refusal));
        }

        self.catch_up().await?;
        self.authorize_applied(act)
    }

    /// Authorizes by the applied state, without waiting. A token that this member has not heard of is invalid.
    pub(crate) fn authorize_applied(self: &Arc<Self>, act: Act<'_>) -> Result<Authorized, Status> {
        self.try_authorize(act).map_err(|refusal| self.status_of(refusal))
    }

    /// As [`Self::authorize_applied`]. `None`: the token is of a log-in that this member has not applied, and it must
    /// [catch up](Self::catch_up) first.
    pub(crate) fn authorize_unless_behind(self: &Arc<Self>, act: Act<'_>) -> Option<Result<Authorized, Status>> {
        match self.try_authorize(act) {
            Err(Refusal::Token(Unidentified::Ahead)) => None,
            outcome => Some(outcome.map_err(|refusal| self.status_of(refusal))),
        }
    }

    /// Returns when this member has applied every change of users and roles that was acknowledged before.
    pub(crate) async fn catch_up(&self) -> Result<(), CallError> {
        self.gate.backend.read_barrier().await
    }

    fn try_authorize(self: &Arc<Self>, act: Act<'_>) -> Result<Authorized, Refusal> {
        let reader = self.gate.backend.reader();
        // The mark is read first, so that a change in between counts as one that came after.
        let mark = reader.auth_mark();
        if !reader.auth_enabled() || matches!(act, Act::Call(method) if method.access() == Access::Public) {
            return Ok(Authorized::new(self, Who::Unasked, mark));
        }

        let who = self.identify().map_err(Refusal::Token)?;
        reader.authorize(who.caller(reader).as_ref(), act).map_err(Refusal::Rights)?;
        Ok(Authorized::new(self, who, mark))
    }

    fn identify(&self) -> Result<Who, Unidentified> {
        let Some(credentials) = &self.credentials else {
            return Ok(Who::Nobody);
        };
        let view = self.gate.backend.reader().auth();
        if let Some(token) = credentials.token() {
            return self
                .gate
                .authenticator
                .tokens
                .identify(token, &view, Moment::now(&self.gate.backend))
                .map(Who::User);
        }
        Ok(match credentials.common_name() {
            Some(name) => {
                Who::User(Identity { name: name.clone(), proven: view.revision(), standing: Standing::Follows })
            }
            None => Who::Nobody,
        })
    }

    fn status_of(&self, refusal: Refusal) -> Status {
        match refusal {
            Refusal::Rights(error) => error.into(),
            Refusal::Token(_) => {
                let token = self.credentials.as_deref().and_then(Credentials::token).unwrap_or_default();
                tracing::warn!("token-fingerprint" = fingerprint(token), "invalid auth token");
                INVALID_AUTH_TOKEN
            }
        }
    }
}
