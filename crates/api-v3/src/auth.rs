//! The auth service: logins, users and roles (RBAC).
//!
//! A password is hashed here, and only its hash is replicated. The store decides who may make a change, and applies it.

use crate::kv::header_only_reply;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use quorate_api_core::Authorized;
use quorate_api_core::auth::{ClockReading, Session, TOKEN_KEY_BYTES};
use quorate_consensus::api::NodeStatus;
use quorate_net::grpc::request::framed;
use quorate_net::grpc::status::Status;
use quorate_proto::etcdserverpb::{
    AuthEnableRequest, AuthRoleGetRequest, AuthRoleGetResponse, AuthRoleListRequest, AuthRoleListResponse,
    AuthStatusRequest, AuthStatusResponse, AuthUserAddRequest, AuthUserChangePasswordRequest, AuthUserGetRequest,
    AuthUserGetResponse, AuthUserListRequest, AuthUserListResponse, AuthenticateRequest, AuthenticateResponse,
};
use quorate_proto::method::Method;
use quorate_proto::quoratepb::AuthTokenKeySet;
use quorate_proto::quoratepb::command::Operation;
use quorate_store::auth::{AuthAction, AuthError, AuthView};
use quorate_store::error::Error;
use tokio::time::timeout;

/// The most attempts at a login, if the user's password keeps changing during it.
const LOGIN_ATTEMPTS_MAX: usize = 8;

/// Reads users and roles for the action that was authorized.
fn read<T>(
    call: &Authorized,
    action: AuthAction<'_>,
    read: impl FnOnce(&AuthView) -> Result<T, AuthError>,
) -> Result<T, Status> {
    call.reauthorize_read(action, read(&call.reader().access().auth()).map_err(Error::Auth))
}

fn header(call: &Authorized) -> Option<quorate_proto::etcdserverpb::ResponseHeader> {
    Some(call.header(call.reader().revision()))
}

pub(super) fn status(call: &Authorized, _: AuthStatusRequest) -> Result<Bytes, Status> {
    let query = |view: &AuthView| Ok((view.enabled(), view.revision()));
    let (enabled, auth_revision) = read(call, AuthAction::Call(Method::AuthStatus), query)?;
    Ok(framed(&AuthStatusResponse { header: header(call), enabled, auth_revision }))
}

/// Checks a password and issues a token.
pub(super) async fn authenticate(call: &Authorized, mut request: AuthenticateRequest) -> Result<Bytes, Status> {
    // An operator must be able to log in while the cluster has no leader, so stop waiting for the read barrier in that case. A
    // token carries the auth revision at which its password was checked. So an outdated password gives access only to this
    // member, and only until the member applies the change.
    tokio::select! {
        biased;
        // The rescue of a displaced member's data needs a login, too.
        _ = call.member().displaced() => {}
        confirmed = call.member().read_barrier() => confirmed?,
        () = wait_until_leaderless(call) => {}
    }

    for _ in 0..LOGIN_ATTEMPTS_MAX {
        let checked = check_password(call, &request).await?;
        if call.authenticator().tokens.needs_key() {
            ensure_token_key(call).await?;
        }

        let view = call.reader().access().auth();
        let current = view.user(&request.name).is_some_and(|user| user.identity_revision() == checked);
        if !view.enabled() || !current {
            tracing::info!("revision when password checked became stale; retrying");
            continue;
        }

        let session = Session::new(std::mem::take(&mut request.name), view.revision());
        let token = call.authenticator().tokens.issue(view.token_key(), &session, ClockReading::now(call.member()))?;
        return Ok(framed(&AuthenticateResponse { header: header(call), token }));
    }
    Err(AuthError::AuthOldRevision.into())
}

/// Returns when this member has known no leader for an election timeout.
async fn wait_until_leaderless(call: &Authorized) {
    let mut status_changes = call.member().subscribe_status();
    let has_leader = |status: &NodeStatus| status.leader != 0;
    loop {
        // The sender lives as long as the process.
        let _ = status_changes.wait_for(|status| !has_leader(status)).await;
        if timeout(call.api().settings.election_timeout, status_changes.wait_for(has_leader)).await.is_err() {
            return;
        }
    }
}

/// Checks the user's password, and returns the user's identity revision.
async fn check_password(call: &Authorized, request: &AuthenticateRequest) -> Result<u64, Status> {
    let view = call.reader().access().auth();
    if !view.enabled() {
        return Err(AuthError::AuthNotEnabled.into());
    }

    let user = view.user(&request.name);
    let failed = |error: AuthError| {
        tracing::warn!(user = request.name.as_str(), error = %error, "invalid authentication was requested");
        Status::from(error)
    };
    if user.is_some_and(|user| user.no_password()) {
        return Err(failed(AuthError::NoPasswordUser));
    }

    let hash = user.map(|user| &user.password_hash()[..]);
    let passwords = &call.authenticator().passwords;
    let matches = passwords.verify(call.connection().number(), &request.name, hash, request.password.clone()).await?;
    match user {
        Some(user) if matches => Ok(user.identity_revision()),
        _ => Err(failed(AuthError::AuthFailed)),
    }
}

/// Proposes a token key if the cluster has none. If several members propose one, the first one wins.
async fn ensure_token_key(call: &Authorized) -> Result<(), Status> {
    if call.reader().access().auth().token_key().is_some() {
        return Ok(());
    }
    let key: [u8; TOKEN_KEY_BYTES] = rand::random();
    let command = Operation::AuthTokenKeySet(AuthTokenKeySet { key: key.to_vec().into() });
    call.propose(command).await?;
    Ok(())
}

/// Takes the password out of a request, and returns its hash in the form that is replicated.
async fn hash_password(call: &Authorized, password: &mut String) -> Result<String, Status> {
    let hash = call.authenticator().passwords.hash(std::mem::take(password)).await?;
    Ok(STANDARD.encode(hash))
}

pub(super) async fn user_add(call: &Authorized, mut request: AuthUserAddRequest) -> Result<Bytes, Status> {
    if request.options.is_some_and(|options| options.no_password) {
        request.password.clear();
    } else {
        request.hashed_password = hash_password(call, &mut request.password).await?;
    }
    change(call, Operation::AuthUserAdd(request)).await
}

pub(super) async fn user_change_password(
    call: &Authorized,
    mut request: AuthUserChangePasswordRequest,
) -> Result<Bytes, Status> {
    // As in etcd, an empty password is not hashed, and cannot be used to log in.
    if !request.password.is_empty() {
        request.hashed_password = hash_password(call, &mut request.password).await?;
    }
    change(call, Operation::AuthUserChangePassword(request)).await
}

/// Returns the message, the user and the role for the log line of a change. They are the same as in etcd's log.
fn log_fields(operation: &Operation) -> (&'static str, &str, &str) {
    match operation {
        Operation::AuthEnable(_) => ("enabled authentication", "", ""),
        Operation::AuthDisable(_) => ("disabled authentication", "", ""),
        Operation::AuthUserAdd(request) => ("added a user", &request.name, ""),
        Operation::AuthUserDelete(request) => ("deleted a user", &request.name, ""),
        Operation::AuthUserChangePassword(request) => ("changed a password of a user", &request.name, ""),
        Operation::AuthUserGrantRole(request) => ("granted a role to a user", &request.user, &request.role),
        Operation::AuthUserRevokeRole(request) => ("revoked a role from a user", &request.name, &request.role),
        Operation::AuthRoleAdd(request) => ("created a role", "", &request.name),
        Operation::AuthRoleDelete(request) => ("deleted a role", "", &request.role),
        Operation::AuthRoleGrantPermission(request) => ("granted/updated a permission to a user", "", &request.name),
        Operation::AuthRoleRevokePermission(request) => ("revoked a permission on range", "", &request.role),
        _ => ("changed authentication", "", ""),
    }
}

/// Proposes and logs a change whose response has only a header.
pub(super) async fn change(call: &Authorized, operation: Operation) -> Result<Bytes, Status> {
    let (text, user, role) = log_fields(&operation);
    let (user, role) = (user.to_owned(), role.to_owned());
    let applied = call.propose(operation).await?;
    tracing::info!("user-name" = user, "role-name" = role, "{text}");
    Ok(header_only_reply(call, &applied))
}

pub(super) async fn enable(call: &Authorized, request: AuthEnableRequest) -> Result<Bytes, Status> {
    let reply = change(call, Operation::AuthEnable(request)).await?;

    // With the key in place, even the first login needs no quorum. If this fails, that login proposes one.
    if call.authenticator().tokens.needs_key() {
        let _ = ensure_token_key(call).await;
    }
    Ok(reply)
}

pub(super) fn user_get(call: &Authorized, request: &AuthUserGetRequest) -> Result<Bytes, Status> {
    let query =
        |view: &AuthView| view.user(&request.name).map(|user| user.roles().to_vec()).ok_or(AuthError::UserNotFound);
    let roles = read(call, AuthAction::UserGet(&request.name), query)?;
    Ok(framed(&AuthUserGetResponse { header: header(call), roles }))
}

pub(super) fn user_list(call: &Authorized, _: AuthUserListRequest) -> Result<Bytes, Status> {
    let query = |view: &AuthView| Ok(view.users().map(|(name, _)| name.to_owned()).collect());
    let users = read(call, AuthAction::Call(Method::UserList), query)?;
    Ok(framed(&AuthUserListResponse { header: header(call), users }))
}

pub(super) fn role_get(call: &Authorized, request: &AuthRoleGetRequest) -> Result<Bytes, Status> {
    let query = |view: &AuthView| {
        view.role(&request.role).map(|role| role.effective_permissions(&request.role)).ok_or(AuthError::RoleNotFound)
    };
    let perm = read(call, AuthAction::RoleGet(&request.role), query)?;
    Ok(framed(&AuthRoleGetResponse { header: header(call), perm }))
}

pub(super) fn role_list(call: &Authorized, _: AuthRoleListRequest) -> Result<Bytes, Status> {
    let query = |view: &AuthView| Ok(view.roles().map(|(name, _)| name.to_owned()).collect());
    let roles = read(call, AuthAction::Call(Method::RoleList), query)?;
    Ok(framed(&AuthRoleListResponse { header: header(call), roles }))
}
