//! An authorized request, which is a handler's only access to the member. Its methods for writes are in
//! [`super::write`].

use super::{ApiState, Request};
use crate::auth::{Authenticator, Identity};
use quorate_member::MemberHandle;
use quorate_member::peer::Transport;
use quorate_net::grpc::failure::INVALID_AUTH_TOKEN;
use quorate_net::grpc::status::Status;
use quorate_net::memory::ConnectionHandle;
use quorate_proto::etcdserverpb::ResponseHeader;
use quorate_proto::quoratepb::limit::Scope;
use quorate_proto::quoratepb::{Caller, Limit, LimitStatus};
use quorate_store::auth::{AuthAction, AuthError};
use quorate_store::error::Error;
use quorate_store::kv::range::prefix_end;
use quorate_store::mvcc::scan::SHORT_WORK_MAX;
use quorate_store::reader::StoreReader;
use std::sync::Arc;

/// Prefix of v2 user names in password checks and in commands. It keeps them distinct from v3 users of the same name.
pub(super) const V2_USER_PREFIX: &str = "v2/";

/// The identity of the client that sent a request.
#[derive(Clone, Debug)]
pub(super) enum Principal {
    /// The client was not identified, because authentication was off or the method is public.
    Unidentified,
    /// The client sent no credentials.
    Anonymous,
    User(Identity),
    V2User(Arc<str>),
}

impl Principal {
    /// Returns the user as a `Caller`, or `None` if there is no user. The store's permission checks take a `Caller`,
    /// and proposed commands carry one.
    pub(super) fn caller(&self, reader: &StoreReader) -> Option<Caller> {
        match self {
            Self::Unidentified | Self::Anonymous => None,
            Self::User(identity) => Some(identity.caller(&reader.access().auth())),
            Self::V2User(name) => Some(Caller { user: format!("{V2_USER_PREFIX}{name}"), ..Caller::default() }),
        }
    }
}

/// An authorized request with the identity of its client. Only the request layer can create this type.
#[derive(Clone)]
pub struct Authorized {
    pub(super) request: Arc<Request>,
    pub(super) principal: Principal,
    /// The value of `AccessReader::auth_generation` when the request was authorized. A different value later means that
    /// users or roles have changed since then.
    auth_generation: u64,
    /// The term of the store when the request was authorized.
    term: u64,
}

impl Authorized {
    pub(super) fn new(request: &Arc<Request>, principal: Principal, auth_generation: u64) -> Self {
        Self { request: request.clone(), principal, auth_generation, term: request.api.handle.reader().applied_term() }
    }

    pub fn request(&self) -> &Arc<Request> {
        &self.request
    }

    pub fn api(&self) -> &ApiState {
        &self.request.api
    }

    pub fn connection(&self) -> &ConnectionHandle {
        self.request.connection()
    }

    /// Returns the handle of this member. To propose a client's command, use [`Self::propose`] instead of the handle,
    /// because that method attaches the user and enforces the quota.
    pub fn member(&self) -> &MemberHandle {
        &self.request.api.handle
    }

    pub fn reader(&self) -> &StoreReader {
        self.member().reader()
    }

    pub fn peers(&self) -> &Transport {
        &self.request.api.peers
    }

    pub fn backup(&self) -> &dyn crate::BackupControl {
        &*self.api().backup
    }

    pub fn authenticator(&self) -> &Authenticator {
        &self.request.api.authenticator
    }

    /// Returns the operator's limits that are in force. The `hits` of a limit count the calls that it has delayed or
    /// refused at this member. For a dry-run limit, they count the calls that it would have delayed or refused.
    ///
    /// Root sees all limits, and another user those of the prefixes that it may read as a whole.
    pub fn limit_statuses(&self) -> Vec<LimitStatus> {
        let may_see = |limit: &Limit| {
            let keys = AuthAction::Inspect { key: &limit.name, range_end: &prefix_end(&limit.name) };
            self.check(if limit.scope() == Scope::Prefix { keys } else { AuthAction::AuthChange }).is_ok()
        };
        self.api().limit_statuses().into_iter().filter(|status| status.limit.as_ref().is_some_and(may_see)).collect()
    }

    /// Returns a response header with the given revision.
    pub fn header(&self, revision: i64) -> ResponseHeader {
        self.api().header(revision)
    }

    /// Returns the header for data that the call has read. The store may have reached a later term since, which the data lacks.
    pub fn header_of_read(&self, revision: i64) -> ResponseHeader {
        ResponseHeader { raft_term: self.term, ..self.header(revision) }
    }

    /// Returns whether authorization looked for the client's credentials, even if it found none. It does not look for
    /// them if authentication is off or the method is public.
    pub fn is_identified(&self) -> bool {
        !matches!(self.principal, Principal::Unidentified)
    }

    /// Checks whether the current users and roles allow the client to perform `action`. `action` may differ from the action
    /// for which the request was first authorized.
    pub fn check(&self, action: AuthAction<'_>) -> Result<(), Status> {
        if !self.is_identified() {
            return self.request.authorize_applied(action).map(drop);
        }
        Ok(self.reader().access().authorize(self.principal.caller(self.reader()).as_ref(), action)?)
    }

    /// Checks a watcher's permission like [`Self::check`], but accepts the credentials even if the user's account has
    /// changed since they were issued. So a watcher survives a change of the password, but ends if its user is deleted,
    /// loses the permission or logs out.
    pub fn check_user(&self, action: AuthAction<'_>) -> Result<(), Status> {
        if matches!(&self.principal, Principal::User(user) if user.has_logged_out(&self.reader().access().auth())) {
            return Err(INVALID_AUTH_TOKEN);
        }

        let caller = self.principal.caller(self.reader()).map(|caller| Caller { auth_revision: u64::MAX, ..caller });
        self.reader().access().authorize(caller.as_ref(), action)?;

        // The permission may be that of a new user with the same name. This is checked last, so that it sees no older users.
        let view = self.reader().access().auth();
        let is_replaced =
            |login: &Identity| view.user(&login.name).is_none_or(|user| user.is_created_after(login.auth_revision));
        match &self.principal {
            Principal::User(login) if view.enabled() && is_replaced(login) => Err(AuthError::PermissionDenied.into()),
            _ => Ok(()),
        }
    }

    /// Returns the result of a read if the user still has the permission for `action`, and the permission error otherwise.
    /// So a client never sees data that was written after its permission was revoked. The check is skipped if users and
    /// roles have not changed since the request was authorized.
    pub fn reauthorize_read<T>(&self, action: AuthAction<'_>, read: Result<T, Error>) -> Result<T, Status> {
        if self.reader().access().auth_generation() != self.auth_generation {
            self.check(action)?;
        }
        Ok(read?)
    }

    /// Runs a long read on a blocking thread, after waiting in the fair queue of long reads. `is_large` marks a read
    /// that needs so much memory that no other long read may run beside it.
    pub async fn read_on_blocking_thread<T: Send + 'static>(
        &self,
        is_large: bool,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let threads = if is_large { self.api().settings.client_threads as u64 } else { 1 };
        let entering = self.api().long_reads.enter(self.connection().number().into(), threads * SHORT_WORK_MAX);
        // If the call gets no permit in time, it waits here until its deadline cancels it.
        let Some(permit) = self.request.before_deadline(entering).await else { return std::future::pending().await };

        // Move the permit to the blocking thread. If the client cancels the call, the read keeps running there, and
        // must still count against the limit on long reads.
        let reading = tokio::task::spawn_blocking(move || (read(), permit));
        match reading.await {
            Ok((result, _permit)) => result,
            // The blocking task cannot have panicked, because a panic ends the process. So it was cancelled by the
            // shutdown of the runtime, which will also drop this future.
            Err(_) => std::future::pending().await,
        }
    }
}
