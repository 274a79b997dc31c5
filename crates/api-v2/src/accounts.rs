//! Changes the users and roles of the v2 API.
//!
//! A document is replaced by compare-and-swap, so that no concurrent grant or revocation is lost.

use bytes::Bytes;
use quorate_api_core::Authorized;
use quorate_api_core::v2_accounts::documents::{GUEST, ROOT, Refused, Role, User};
use quorate_api_core::v2_accounts::{AccountError, AccountReader, Document, now_ns, refused};
use quorate_member::CallError;
use quorate_proto::quoratepb::V2Change;
use quorate_proto::quoratepb::v2_change::Method;
use quorate_store::v2::{Code, Fault, SECURITY};

/// The most attempts at a change, if other clients keep changing the same document.
const UPDATE_ATTEMPTS_MAX: usize = 8;

/// Changes users and roles for a caller.
#[derive(Clone, Copy)]
pub(super) struct Accounts<'a>(pub(super) &'a Authorized);

impl<'a> Accounts<'a> {
    pub(super) fn reader(self) -> AccountReader<'a> {
        AccountReader(self.0.member())
    }

    async fn propose(self, change: V2Change, method: Method) -> Result<(), AccountError> {
        let mut change = V2Change { time_ns: now_ns(self.0.member()), ..change };
        change.set_method(method);
        super::propose(self.0, Box::new(change)).await?.outcome.map(drop).map_err(AccountError::Fault)
    }

    /// Creates the three directories and the `enabled` key, unless they exist. As in etcd, these are four changes, and each
    /// advances the tree's index.
    async fn ensure_directories(self) -> Result<(), AccountError> {
        if self.reader().file(b"/2/enabled").is_some() {
            return Ok(());
        }
        for path in [SECURITY, User::DIRECTORY, Role::DIRECTORY, b"/2/enabled"] {
            let dir = path != b"/2/enabled";
            let value = if dir { Bytes::new() } else { Bytes::from_static(b"false") };
            let path = Bytes::copy_from_slice(path);
            let change = V2Change { path, value, dir, prev_exist: Some(false), ..V2Change::default() };
            match self.propose(change, Method::Put).await {
                Err(AccountError::Fault(Fault { code: Code::NodeExists, .. })) | Ok(()) => {}
                failed => return failed,
            }
        }
        Ok(())
    }

    /// Creates a document. Fails if it exists.
    async fn create<T: Document>(self, name: &str, document: &T) -> Result<(), AccountError> {
        let path = T::path(name).ok_or_else(|| refused(400, "Invalid path".to_owned()))?;
        self.ensure_directories().await?;
        let value = document.to_stored().into();
        let change = V2Change { path, value, prev_exist: Some(false), ..V2Change::default() };
        match self.propose(change, Method::Put).await {
            Err(AccountError::Fault(Fault { code: Code::NodeExists, .. })) => {
                Err(refused(409, format!("{} {name} already exists.", T::NOUN)))
            }
            outcome => outcome,
        }
    }

    /// Replaces a document with what `merge` makes of it, and begins again if the document changed meanwhile.
    async fn update<T: Document>(
        self,
        name: &str,
        merge: impl Fn(&T) -> Result<T, Refused>,
    ) -> Result<T, AccountError> {
        for _ in 0..UPDATE_ATTEMPTS_MAX {
            let (old, prev_index) = self.reader().read(name)?;
            let new = merge(&old)?;
            self.ensure_directories().await?;
            let (path, value) = (T::path(name).unwrap_or_default(), new.to_stored().into());
            let change = V2Change { path, value, prev_exist: Some(true), prev_index, ..V2Change::default() };
            match self.propose(change, Method::Put).await {
                Err(AccountError::Fault(Fault { code: Code::TestFailed, .. })) => {}
                outcome => return outcome.map(|()| new),
            }
        }
        Err(CallError::TimedOut.into())
    }

    /// Removes a document. `unknown` is etcd's error text for a missing document, which differs between users and roles.
    async fn delete<T: Document>(self, name: &str, unknown: &str) -> Result<(), AccountError> {
        let unknown = || refused(404, format!("{} {name} {unknown}", T::NOUN));
        let path = T::path(name).ok_or_else(unknown)?;
        self.ensure_directories().await?;
        match self.propose(V2Change { path, prev_exist: Some(true), ..V2Change::default() }, Method::Delete).await {
            Err(AccountError::Fault(Fault { code: Code::KeyNotFound, .. })) => Err(unknown()),
            outcome => outcome,
        }
    }

    /// Makes a user; the password is hashed.
    pub(super) async fn create_user(self, user: User) -> Result<User, AccountError> {
        let mut user = user.with_root_role();
        if user.password.is_empty() {
            return Err(refused(400, format!("Cannot create user {} with an empty password", user.name)));
        }
        user.password = self.0.authenticator().passwords.hash(user.password).await?;
        self.create(&user.name, &user).await?;
        tracing::info!("user-name" = user.name, "created a user");
        Ok(user)
    }

    /// Creates a user, or updates it if it exists. Returns the user, and whether it was created.
    pub(super) async fn create_or_update_user(self, user: User) -> Result<(User, bool), AccountError> {
        self.0.member().read_barrier().await?;
        match self.reader().user(&user.name) {
            Ok(_) => Ok((self.update_user(user).await?, false)),
            Err(_) => Ok((self.create_user(user).await?, true)),
        }
    }

    /// Applies the request's grants and revocations of roles, and its new password.
    pub(super) async fn update_user(self, request: User) -> Result<User, AccountError> {
        self.0.member().read_barrier().await?;
        self.reader().user(&request.name)?;
        let hash = match request.password.is_empty() {
            true => None,
            false => Some(self.0.authenticator().passwords.hash(request.password.clone()).await?),
        };
        let user = self.update(&request.name, |old: &User| old.merged(&request, hash.as_deref())).await?;
        tracing::info!("user-name" = user.name, "updated a user");
        Ok(user)
    }

    /// Removes a user.
    pub(super) async fn delete_user(self, name: &str) -> Result<(), AccountError> {
        if name == ROOT && self.reader().enabled() {
            return Err(refused(403, "Cannot delete root user while auth is enabled.".to_owned()));
        }
        self.delete::<User>(name, "does not exist").await?;
        tracing::info!("user-name" = name, "deleted a user");
        Ok(())
    }

    fn refuse_root_role(name: &str) -> Result<(), AccountError> {
        if name == ROOT {
            return Err(refused(403, format!("Cannot modify role {name}: is root role.")));
        }
        Ok(())
    }

    /// Makes a role.
    pub(super) async fn create_role(self, role: &Role) -> Result<(), AccountError> {
        Self::refuse_root_role(&role.name)?;
        self.create(&role.name, role).await?;
        tracing::info!("role-name" = role.name, "created a new role");
        Ok(())
    }

    /// Applies the request's grants and revocations of permissions.
    pub(super) async fn update_role(self, request: &Role) -> Result<Role, AccountError> {
        Self::refuse_root_role(&request.name)?;
        self.0.member().read_barrier().await?;
        let role = self.update(&request.name, |old: &Role| old.merged(request)).await?;
        tracing::info!("role-name" = role.name, "updated a new role");
        Ok(role)
    }

    /// Removes a role.
    pub(super) async fn delete_role(self, name: &str) -> Result<(), AccountError> {
        Self::refuse_root_role(name)?;
        self.delete::<Role>(name, "doesn't exist.").await?;
        tracing::info!("role-name" = name, "delete a new role");
        Ok(())
    }

    async fn set_enabled(self, enabled: bool) -> Result<(), AccountError> {
        self.ensure_directories().await?;
        let (path, value) = (Bytes::from_static(b"/2/enabled"), enabled.to_string().into());
        self.propose(V2Change { path, value, prev_exist: Some(true), ..V2Change::default() }, Method::Put).await
    }

    /// Turns auth on, and creates the guest role if it is missing. Fails if there is no user root.
    pub(super) async fn enable(self) -> Result<(), AccountError> {
        if self.reader().enabled() {
            return Err(refused(409, "already enabled".to_owned()));
        }
        self.0.member().read_barrier().await?;
        if self.reader().user(ROOT).is_err() {
            return Err(refused(409, "No root user available, please create one".to_owned()));
        }
        if self.reader().role(GUEST).is_err() {
            tracing::info!("role-name" = GUEST, "no guest role access found; creating default");
            self.create_role(&Role::guest()).await?;
        }
        self.set_enabled(true).await?;
        tracing::info!("enabled auth");
        Ok(())
    }

    /// Turns auth off.
    pub(super) async fn disable(self) -> Result<(), AccountError> {
        if !self.reader().enabled() {
            return Err(refused(409, "already disabled".to_owned()));
        }
        self.set_enabled(false).await?;
        tracing::info!("disabled auth");
        Ok(())
    }
}
