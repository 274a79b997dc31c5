//! A request that has passed authorization: a handler's only way to the member. Writes are in [`super::write`].

use super::{Gate, Request};
use crate::auth::{Authenticator, Identity};
use quorate_member::backend::Backend;
use quorate_member::peer::Transport;
use quorate_net::grpc::status::Status;
use quorate_net::load::Opened;
use quorate_proto::etcdserverpb::ResponseHeader;
use quorate_proto::quoratepb::Caller;
use quorate_store::auth::Act;
use quorate_store::error::Error;
use quorate_store::reader::StoreReader;
use std::sync::Arc;

/// The prefix that keeps users of the v2 API apart from those of v3, in log-ins and in commands.
pub(super) const V2_USER_PREFIX: &str = "v2/";

/// The caller.
#[derive(Clone, Debug)]
pub(super) enum Who {
    /// It was not identified: authentication was off, or the method is public.
    Unasked,
    /// It has no credentials.
    Nobody,
    User(Identity),
    V2User(Arc<str>),
}

impl Who {
    /// The caller as the store authorizes it now, and as a command names it.
    pub(super) fn caller(&self, reader: &StoreReader) -> Option<Caller> {
        match self {
            Self::Unasked | Self::Nobody => None,
            Self::User(identity) => Some(identity.caller(&reader.auth())),
            Self::V2User(name) => Some(Caller { user: format!("{V2_USER_PREFIX}{name}"), ..Caller::default() }),
        }
    }
}

/// A request with its caller, for as long as it goes on. Only the request layer can make one.
#[derive(Clone)]
pub(crate) struct Authorized {
    pub(super) request: Arc<Request>,
    pub(super) who: Who,
    /// [`StoreReader::auth_mark`] at the time of the authorization.
    mark: u64,
}

impl Authorized {
    pub(super) fn new(request: &Arc<Request>, who: Who, mark: u64) -> Self {
        Self { request: request.clone(), who, mark }
    }

    pub(crate) fn request(&self) -> &Arc<Request> {
        &self.request
    }

    pub(crate) fn gate(&self) -> &Gate {
        &self.request.gate
    }

    pub(crate) fn connection(&self) -> &Opened {
        self.request.connection()
    }

    /// The member. A command on the caller's behalf goes through [`Self::propose`].
    pub(crate) fn member(&self) -> &Backend {
        &self.request.gate.backend
    }

    pub(crate) fn reader(&self) -> &StoreReader {
        self.member().reader()
    }

    pub(crate) fn peers(&self) -> &Transport {
        &self.request.gate.peers
    }

    pub(crate) fn backup(&self) -> &crate::backup::Backup {
        &self.gate().backup
    }

    pub(crate) fn authenticator(&self) -> &Authenticator {
        &self.request.gate.authenticator
    }

    /// The header of an answer as of `revision`.
    pub(crate) fn header(&self, revision: i64) -> ResponseHeader {
        self.gate().header(revision)
    }

    /// Whether authentication was on when the request was authorized.
    pub(crate) fn is_identified(&self) -> bool {
        !matches!(self.who, Who::Unasked)
    }

    /// Checks the right to a further act, as of now.
    pub(crate) fn check(&self, act: Act<'_>) -> Result<(), Status> {
        if !self.is_identified() {
            return self.request.authorize_applied(act).map(drop);
        }
        Ok(self.reader().authorize(self.who.caller(self.reader()).as_ref(), act)?)
    }

    /// As [`Self::check`], for a watcher. Another password does not end it; the loss of its user or its right does.
    pub(crate) fn check_user(&self, act: Act<'_>) -> Result<(), Status> {
        let caller = self.who.caller(self.reader()).map(|caller| Caller { auth_revision: u64::MAX, ..caller });
        Ok(self.reader().authorize(caller.as_ref(), act)?)
    }

    /// Passes on what was read for the authorized act, also its error, unless the caller has lost its right since. So nothing is shown
    /// that was written after the right was taken away.
    pub(crate) fn confirmed<T>(&self, act: Act<'_>, read: Result<T, Error>) -> Result<T, Status> {
        if self.reader().auth_mark() != self.mark {
            self.check(act)?;
        }
        Ok(read?)
    }

    /// Runs a long read on another thread, when it is this connection's turn. `is_large`: it holds so much memory that it runs alone.
    pub(crate) async fn read_aside<T: Send + 'static>(
        &self,
        is_large: bool,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let threads = if is_large { self.gate().settings.client_threads as u64 } else { 1 };
        let permit = self.gate().long_reads.acquire(self.connection().number(), threads).await;

        // The thread keeps the permit, since it goes on when the caller gives up.
        let reading = tokio::task::spawn_blocking(move || (read(), permit));
        match reading.await {
            Ok((result, _permit)) => result,
            // A panic ends the process, so the runtime is shutting down and will drop this task.
            Err(_) => std::future::pending().await,
        }
    }
}
