//! `--quorate-users-file`: a member that finds authentication disabled creates the file's users and enables it, before it serves
//! its first client.
//!
//! All members of a new cluster do this at once. Each proposes every step, and a step that another member has taken changes nothing.
//! The proposals carry no user, so the cluster refuses them once authentication is enabled. A late member therefore cannot undo a
//! client's change.

use anyhow::anyhow;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use quorate_api_core::ApiState;
use quorate_api_core::auth::Passwords;
use quorate_go_compat::{io_text, user_file};
use quorate_member::{CallError, MemberHandle};
use quorate_proto::authpb::Permission;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::quoratepb::command::Operation;
use quorate_server_config::users_file::{self, Account};
use quorate_store::auth::{AuthError, ROOT};
use quorate_store::error::Error;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Keeps a member from serving clients while its cluster lacks the authentication that the flag asks for.
pub(super) struct AuthGate {
    pub(super) users_file: Option<PathBuf>,
    pub(super) handle: MemberHandle,
    pub(super) api: Arc<ApiState>,
}

impl AuthGate {
    /// Returns whether clients may be served.
    pub(super) fn is_open(&self) -> bool {
        self.users_file.is_none() || self.handle.reader().access().auth_enabled()
    }

    /// Returns when clients may be served. The file is read only if it is needed, so a mistake in it cannot stop the members of a
    /// cluster that has authentication.
    pub(super) async fn open(&self) {
        let Some(path) = &self.users_file else { return };
        while !self.is_open() {
            if let Err(error) = self.enable(path).await
                && !self.is_open()
            {
                tracing::warn!(
                    error = error.to_string(),
                    "cannot enable authentication with --quorate-users-file: no client is served until another attempt succeeds"
                );
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
    }

    async fn enable(&self, path: &Path) -> anyhow::Result<()> {
        for account in read(path)? {
            self.set_role(&account).await?;
            self.set_user(account).await?;
        }

        self.propose(Operation::AuthEnable(pb::AuthEnableRequest {})).await?;
        tracing::info!("enabled authentication");
        Ok(())
    }

    async fn set_role(&self, Account { name, permissions, .. }: &Account) -> Result<(), CallError> {
        self.propose(Operation::AuthRoleAdd(pb::AuthRoleAddRequest { name: name.clone() })).await?;

        // Restored data may have the role, with other permissions. A grant replaces a permission with the same range.
        let present = self.handle.reader().access().auth().role(name).map(|role| role.permissions().to_vec());
        for Permission { key, range_end, .. } in present.unwrap_or_default() {
            if !permissions.iter().any(|wanted| wanted.key == key && wanted.range_end == range_end) {
                let request = pb::AuthRoleRevokePermissionRequest { role: name.clone(), key, range_end };
                self.propose(Operation::AuthRoleRevokePermission(request)).await?;
            }
        }

        for permission in permissions {
            let request = pb::AuthRoleGrantPermissionRequest { name: name.clone(), perm: Some(permission.clone()) };
            self.propose(Operation::AuthRoleGrantPermission(request)).await?;
        }
        Ok(())
    }

    async fn set_user(&self, Account { name, password, .. }: Account) -> anyhow::Result<()> {
        let hashed_password = STANDARD.encode(self.api.passwords().hash(password).await?);

        // A user that was made without a password cannot get one, and such a root would lock everybody out.
        if name == ROOT && self.handle.reader().access().auth().user(ROOT).is_some_and(|root| root.no_password()) {
            self.propose(Operation::AuthUserDelete(pb::AuthUserDeleteRequest { name: name.clone() })).await?;
        }

        let add = pb::AuthUserAddRequest {
            name: name.clone(),
            hashed_password: hashed_password.clone(),
            ..Default::default()
        };
        let change = pb::AuthUserChangePasswordRequest { name: name.clone(), hashed_password, ..Default::default() };
        let grant = pb::AuthUserGrantRoleRequest { user: name.clone(), role: name };
        self.propose(Operation::AuthUserAdd(add)).await?;
        self.propose(Operation::AuthUserChangePassword(change)).await?;
        Ok(self.propose(Operation::AuthUserGrantRole(grant)).await?)
    }

    /// Proposes a step that may have been taken already.
    async fn propose(&self, operation: Operation) -> Result<(), CallError> {
        use AuthError::{PermissionNotGranted, RoleAlreadyExist, UserAlreadyExist};
        match self.handle.propose(None, operation).await {
            Err(CallError::Store(Error::Auth(UserAlreadyExist | RoleAlreadyExist | PermissionNotGranted))) => Ok(()),
            outcome => outcome.map(drop),
        }
    }
}

/// Reads the users and their passwords.
pub(super) fn read(path: &Path) -> anyhow::Result<Vec<Account>> {
    let read = |file: &str| user_file::read(file).map_err(|error| format!("open {file}: {}", io_text::reason(&error)));
    let path = path.to_string_lossy();
    let accounts = read(&path).and_then(|text| users_file::parse(&path, &text, read));
    let accounts = accounts.map_err(|reason| anyhow!("--quorate-users-file: {reason}"))?;

    for Account { name, password, .. } in &accounts {
        Passwords::check_length(password).map_err(|error| anyhow!("--quorate-users-file: user {name:?}: {error}"))?;
    }
    Ok(accounts)
}
