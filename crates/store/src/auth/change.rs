//! Changes users and roles, with etcd's order of checks and etcd's responses.
//!
//! Invariant: a change that is refused or has no effect leaves the view as it was. Every other change, except enabling
//! authentication and setting the key of tokens, raises the auth revision by one, and gives that revision to the affected users.

use super::ROOT;
use super::role::{Role, is_grantable};
use super::user::User;
use super::view::AuthView;
use crate::error::auth::AuthError;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use quorate_proto::etcdserverpb::{
    AuthRoleGrantPermissionRequest, AuthRoleRevokePermissionRequest, AuthUserAddRequest, AuthUserChangePasswordRequest,
};
use quorate_proto::quoratepb::command::Operation;
use std::sync::Arc;

/// Whether an accepted change has modified the view.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Changed {
    /// The view was modified.
    Yes,
    /// The change had no effect.
    No,
}

/// Decodes the password hash of a request. The password is never hashed here, because each member would choose a different
/// salt.
fn password_hash(hashed_password: &str) -> Result<Bytes, AuthError> {
    STANDARD.decode(hashed_password).map(Bytes::from).map_err(|_| AuthError::NoPasswordUser)
}

impl AuthView {
    /// Applies a change that is already authorized. Operations that do not concern auth have no effect.
    pub(crate) fn change(&mut self, operation: &Operation) -> Result<Changed, AuthError> {
        match operation {
            Operation::AuthEnable(_) => self.enable(),
            Operation::AuthDisable(_) => Ok(self.disable()),
            Operation::AuthUserAdd(request) => self.add_user(request),
            Operation::AuthUserDelete(request) => self.delete_user(&request.name),
            Operation::AuthUserChangePassword(request) => self.change_password(request),
            Operation::AuthUserGrantRole(request) => self.grant_role(&request.user, &request.role),
            Operation::AuthUserRevokeRole(request) => self.revoke_role(&request.name, &request.role),
            Operation::AuthRoleAdd(request) => self.add_role(&request.name),
            Operation::AuthRoleDelete(request) => self.delete_role(&request.role),
            Operation::AuthRoleGrantPermission(request) => self.grant_permission(request),
            Operation::AuthRoleRevokePermission(request) => self.revoke_permission(request),
            Operation::AuthTokenKeySet(request) => Ok(self.set_token_key(&request.key)),
            Operation::AuthLogout(request) => Ok(self.log_out(&request.user, request.session)),
            _ => Ok(Changed::No),
        }
    }

    fn enable(&mut self) -> Result<Changed, AuthError> {
        if self.enabled {
            return Ok(Changed::No);
        }
        let root = self.users.get(ROOT).ok_or(AuthError::RootUserNotExist)?;
        if !root.is_root() {
            return Err(AuthError::RootRoleNotExist);
        }
        self.enabled = true;
        Ok(Changed::Yes)
    }

    /// Disables auth. As in etcd, existing tokens stay invalid when auth is enabled again.
    fn disable(&mut self) -> Changed {
        if !self.enabled {
            return Changed::No;
        }
        self.enabled = false;
        self.token_key = Bytes::new();
        self.revision += 1;
        for user in self.users.values_mut() {
            Arc::make_mut(user).identity_revision = self.revision;
        }
        Changed::Yes
    }

    /// Sets the token key, unless one is set. No user and no role changes, so the auth revision stays the same.
    fn set_token_key(&mut self, key: &Bytes) -> Changed {
        if !self.enabled || !self.token_key.is_empty() || key.is_empty() {
            return Changed::No;
        }
        self.token_key = Bytes::copy_from_slice(key);
        Changed::Yes
    }

    /// Ends a session. The new auth revision makes the open watches check their permission again.
    fn log_out(&mut self, name: &str, session: u64) -> Changed {
        let Some(user) = self.users.get_mut(name).filter(|user| !user.logouts.contains(session)) else {
            return Changed::No;
        };
        self.revision += 1;
        Arc::make_mut(user).logouts.add(session, self.revision);
        Changed::Yes
    }

    fn add_user(&mut self, request: &AuthUserAddRequest) -> Result<Changed, AuthError> {
        if request.name.is_empty() {
            return Err(AuthError::UserEmpty);
        }
        if self.users.contains_key(&request.name) {
            return Err(AuthError::UserAlreadyExist);
        }
        let no_password = request.options.as_ref().is_some_and(|options| options.no_password);
        let password_hash = if no_password { Bytes::new() } else { password_hash(&request.hashed_password)? };
        self.revision += 1;
        let (identity_revision, grants_revision) = (self.revision, self.revision);
        let name = request.name.as_str().into();
        let user = User { name, password_hash, no_password, identity_revision, grants_revision, ..User::default() };
        user.created_revision.0.get_or_init(|| self.revision);
        self.users.insert(request.name.clone(), Arc::new(user));
        Ok(Changed::Yes)
    }

    fn delete_user(&mut self, name: &str) -> Result<Changed, AuthError> {
        if self.enabled && name == ROOT {
            return Err(AuthError::InvalidAuthManagement);
        }
        let user = self.users.remove(name).ok_or(AuthError::UserNotFound)?;
        user.roles.iter().for_each(|role| self.remove_holder(role, name));
        self.revision += 1;
        Ok(Changed::Yes)
    }

    /// As in etcd, a user that was created without a password cannot get one.
    fn change_password(&mut self, request: &AuthUserChangePasswordRequest) -> Result<Changed, AuthError> {
        let user = self.users.get_mut(&request.name).ok_or(AuthError::UserNotFound)?;
        let hash = if user.no_password { Bytes::new() } else { password_hash(&request.hashed_password)? };
        self.revision += 1;
        let user = Arc::make_mut(user);
        user.password_hash = hash;
        user.identity_revision = self.revision;
        Ok(Changed::Yes)
    }

    /// The role root can be granted even if it does not exist.
    fn grant_role(&mut self, name: &str, role: &str) -> Result<Changed, AuthError> {
        let user = self.users.get_mut(name).ok_or(AuthError::UserNotFound)?;
        if role != ROOT && !self.roles.contains_key(role) {
            return Err(AuthError::RoleNotFound);
        }
        let Err(place) = user.roles.binary_search_by(|held| held.as_str().cmp(role)) else {
            return Ok(Changed::No);
        };
        self.revision += 1;
        let user = Arc::make_mut(user);
        user.roles.insert(place, role.to_owned());
        user.outdate_grants(self.revision);
        self.holders.entry(role.to_owned()).or_default().insert(user.name.clone());
        Ok(Changed::Yes)
    }

    fn revoke_role(&mut self, name: &str, role: &str) -> Result<Changed, AuthError> {
        if self.enabled && name == ROOT && role == ROOT {
            return Err(AuthError::InvalidAuthManagement);
        }
        let user = self.users.get_mut(name).ok_or(AuthError::UserNotFound)?;
        if !user.holds(role) {
            return Err(AuthError::RoleNotGranted);
        }
        self.revision += 1;
        let user = Arc::make_mut(user);
        user.roles.retain(|held| held != role);
        user.outdate_grants(self.revision);
        self.remove_holder(role, name);
        Ok(Changed::Yes)
    }

    fn add_role(&mut self, name: &str) -> Result<Changed, AuthError> {
        if name.is_empty() {
            return Err(AuthError::RoleEmpty);
        }
        if self.roles.contains_key(name) {
            return Err(AuthError::RoleAlreadyExist);
        }
        self.roles.insert(name.to_owned(), Arc::new(Role::default()));
        self.revision += 1;
        // Only the role root can have been granted before it existed.
        if name == ROOT {
            self.outdate_holders(name);
        }
        Ok(Changed::Yes)
    }

    fn delete_role(&mut self, name: &str) -> Result<Changed, AuthError> {
        if self.enabled && name == ROOT {
            return Err(AuthError::InvalidAuthManagement);
        }
        self.roles.remove(name).ok_or(AuthError::RoleNotFound)?;
        self.revision += 1;
        for holder in self.holders.remove(name).unwrap_or_default() {
            let user = Arc::make_mut(self.users.get_mut(&*holder).expect("a holder exists"));
            user.roles.retain(|held| held != name);
            user.outdate_grants(self.revision);
        }
        Ok(Changed::Yes)
    }

    fn grant_permission(&mut self, request: &AuthRoleGrantPermissionRequest) -> Result<Changed, AuthError> {
        let permission = request.perm.as_ref().ok_or(AuthError::PermissionNotGiven)?;
        if !is_grantable(&permission.key, &permission.range_end) {
            return Err(AuthError::InvalidAuthManagement);
        }
        let role = self.roles.get_mut(&request.name).ok_or(AuthError::RoleNotFound)?;
        Arc::make_mut(role).grant(permission);
        self.revision += 1;
        self.outdate_holders(&request.name);
        Ok(Changed::Yes)
    }

    fn revoke_permission(&mut self, request: &AuthRoleRevokePermissionRequest) -> Result<Changed, AuthError> {
        let role = self.roles.get_mut(&request.role).ok_or(AuthError::RoleNotFound)?;
        if !Arc::make_mut(role).revoke(&request.key, &request.range_end) {
            return Err(AuthError::PermissionNotGranted);
        }
        self.revision += 1;
        self.outdate_holders(&request.role);
        Ok(Changed::Yes)
    }

    /// Outdates the permissions of all users that hold a role, after the role has changed.
    fn outdate_holders(&mut self, role: &str) {
        for holder in self.holders.get(role).into_iter().flatten() {
            Arc::make_mut(self.users.get_mut(&**holder).expect("a holder exists")).outdate_grants(self.revision);
        }
    }

    fn remove_holder(&mut self, role: &str, name: &str) {
        if self.holders.get_mut(role).is_some_and(|holders| holders.remove(name) && holders.is_empty()) {
            self.holders.remove(role);
        }
    }
}
