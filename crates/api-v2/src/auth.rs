//! `/v2/auth`: manages users and roles, and turns authentication on and off. Requests are validated in etcd's order.

use super::accounts::Accounts;
use super::keys::failure as tree_failure;
use super::members::INTERNAL;
use super::{check_method, error_response, json, not_found, read_body, set_cluster_id, unauthorized};
use bytes::Bytes;
use http::{Method, Request, Response, StatusCode};
use quorate_api_core::v2_accounts::AccountError;
use quorate_api_core::v2_accounts::documents::{Malformed, Patterns, Role, User, is_empty};
use quorate_api_core::{Authorized, V2Request};
use quorate_net::connection::DrainingBody;
use quorate_net::grpc::body::ReplyBody;
use quorate_net::reply;

/// Maximum size of a request body.
const BODY_BYTES_MAX: usize = 1 << 20;

/// The resource that a path names.
enum Route<'a> {
    Users,
    User(&'a str),
    Roles,
    Role(&'a str),
    Enable,
}

/// The HTTP status and the body of a successful response, or an error.
type Handled = Result<(StatusCode, String), AccountError>;

/// Handles a request. `rest` is the part of the path after `/v2/auth/`.
pub(super) async fn handle(caller: &V2Request, request: Request<DrainingBody>, rest: &str) -> Response<ReplyBody> {
    let (kind, name) = rest.split_once('/').unwrap_or((rest, ""));
    let name = name.strip_suffix('/').unwrap_or(name);
    let route = match (kind, name) {
        ("enable", "") if rest == kind => Route::Enable,
        ("users", "") => Route::Users,
        ("roles", "") => Route::Roles,
        ("users" | "roles", name) if name.contains('/') => {
            return error_response(StatusCode::BAD_REQUEST, "Invalid path");
        }
        ("users", name) => Route::User(name),
        ("roles", name) => Route::Role(name),
        _ => return not_found(),
    };

    let allowed = if matches!(route, Route::Users | Route::Roles) { "GET" } else { "GET,PUT,DELETE" };
    if let Some(response) = check_method(request.method(), allowed) {
        return response;
    }
    let authorized = match route {
        Route::Enable => caller.authorize_root_if_write().await,
        _ => caller.authorize_root().await,
    };
    let Some(call) = &authorized else { return unauthorized() };

    let outcome = match route {
        Route::Enable => enable(call, request.method()).await,
        Route::Users => users(call),
        Route::Roles => roles(call),
        Route::User(name) => user(call, request, name).await,
        Route::Role(name) => role(call, request, name).await,
    };
    let mut response = outcome.map_or_else(account_error_response, |(status, line)| reply::json(status, line));
    set_cluster_id(call.api(), &mut response);
    response
}

fn account_error_response(failure: AccountError) -> Response<ReplyBody> {
    match failure {
        AccountError::BadRequest(text) => error_response(StatusCode::BAD_REQUEST, text),
        AccountError::Refused(status, text) => {
            let status = StatusCode::from_u16(status).unwrap_or(StatusCode::BAD_REQUEST);
            error_response(status, &format!("auth: {text}"))
        }
        AccountError::Fault(fault) => tree_failure(&fault),
        AccountError::Internal(reason) => {
            tracing::warn!(reason, "unexpected v2 response error");
            error_response(StatusCode::INTERNAL_SERVER_ERROR, INTERNAL)
        }
    }
}

async fn enable(call: &Authorized, method: &Method) -> Handled {
    let accounts = Accounts(call);
    let line = match *method {
        Method::GET => format!("{{\"enabled\":{}}}\n", accounts.reader().enabled()),
        Method::PUT => accounts.enable().await.map(|()| String::new())?,
        _ => accounts.disable().await.map(|()| String::new())?,
    };
    Ok((StatusCode::OK, line))
}

/// A user with the documents of its roles.
fn user_text(user: &User, roles: &[Role]) -> String {
    let roles = (!roles.is_empty()).then(|| json::list(roles.iter().map(Role::text)));
    json::object([("user", Some(json::string(&user.name))), ("roles", roles)])
}

/// All users with their roles; as in etcd, roles that are not there are left out.
fn users(call: &Authorized) -> Handled {
    let accounts = Accounts(call);
    let mut users = Vec::new();
    for name in accounts.reader().users() {
        let user = accounts.reader().user(&name)?;
        let roles: Vec<Role> =
            user.roles.iter().flatten().filter_map(|role| accounts.reader().role(role).ok()).collect();
        users.push(user_text(&user, &roles));
    }
    let users = if users.is_empty() { "null".to_owned() } else { json::list(users) };
    Ok((StatusCode::OK, format!("{{\"users\":{users}}}\n")))
}

fn roles(call: &Authorized) -> Handled {
    let accounts = Accounts(call);
    let roles: Vec<Role> =
        accounts.reader().roles().iter().map(|name| accounts.reader().role(name)).collect::<Result<_, _>>()?;
    Ok((StatusCode::OK, format!("{{\"roles\":{}}}\n", json::list(roles.iter().map(Role::text)))))
}

async fn body(call: &Authorized, request: Request<DrainingBody>) -> Result<Bytes, AccountError> {
    read_body(call.connection(), request.into_body(), BODY_BYTES_MAX)
        .await
        .map_err(|_| AccountError::BadRequest(NO_JSON))
}

const NO_JSON: &str = "Invalid JSON in request body.";

async fn user(call: &Authorized, request: Request<DrainingBody>, name: &str) -> Handled {
    let accounts = Accounts(call);
    let method = request.method().clone();
    if method == Method::GET {
        let user = accounts.reader().user(name)?;
        let roles: Vec<Role> =
            user.roles.iter().flatten().map(|role| accounts.reader().role(role)).collect::<Result<_, _>>()?;
        return Ok((StatusCode::OK, user_text(&user, &roles) + "\n"));
    }
    if method == Method::DELETE {
        accounts.delete_user(name).await?;
        return Ok((StatusCode::OK, String::new()));
    }

    let requested = User::read(&body(call, request).await?).map_err(|Malformed| AccountError::BadRequest(NO_JSON))?;
    if requested.name != name {
        return Err(AccountError::BadRequest("User JSON name does not match the name in the URL"));
    }
    let (user, created) = if !is_empty(&requested.grant) || !is_empty(&requested.revoke) {
        if !is_empty(&requested.roles) {
            return Err(AccountError::BadRequest("User JSON contains both roles and grant/revoke"));
        }
        (accounts.update_user(requested).await?, false)
    } else if !is_empty(&requested.roles) {
        // As in etcd, the status is 200 and not 201, although the user was created.
        (accounts.create_user(requested).await?, false)
    } else {
        accounts.create_or_update_user(requested).await?
    };
    Ok((if created { StatusCode::CREATED } else { StatusCode::OK }, user.text(false) + "\n"))
}

async fn role(call: &Authorized, request: Request<DrainingBody>, name: &str) -> Handled {
    let accounts = Accounts(call);
    let method = request.method().clone();
    if method == Method::GET {
        return Ok((StatusCode::OK, accounts.reader().role(name)?.text() + "\n"));
    }
    if method == Method::DELETE {
        accounts.delete_role(name).await?;
        return Ok((StatusCode::OK, String::new()));
    }

    let requested = Role::read(&body(call, request).await?).map_err(|Malformed| AccountError::BadRequest(NO_JSON))?;
    if requested.name != name {
        return Err(AccountError::BadRequest("Role JSON name does not match the name in the URL"));
    }
    let is_empty = |patterns: &Option<Patterns>| patterns.as_ref().is_none_or(Patterns::is_empty);
    if is_empty(&requested.grant) && is_empty(&requested.revoke) {
        accounts.create_role(&requested).await?;
        return Ok((StatusCode::CREATED, requested.text() + "\n"));
    }
    if !requested.permissions.is_empty() {
        return Err(AccountError::BadRequest("Role JSON contains both permissions and grant/revoke"));
    }
    Ok((StatusCode::OK, accounts.update_role(&requested).await?.text() + "\n"))
}
