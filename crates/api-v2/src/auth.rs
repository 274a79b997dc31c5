//! `/v2/auth`: manages users and roles, and turns authentication on and off. Requests are validated in etcd's order.

use super::accounts::Accounts;
use super::keys::failure as tree_failure;
use super::members::INTERNAL;
use super::{check_method, collected, json, message, not_found, set_cluster_id, unauthorized};
use bytes::Bytes;
use http::{Method, Request, Response, StatusCode};
use quorate_api_core::v2_accounts::Failure;
use quorate_api_core::v2_accounts::documents::{Malformed, Patterns, Role, User, is_empty};
use quorate_api_core::{Authorized, V2Request};
use quorate_net::connection::Sent;
use quorate_net::grpc::body::ReplyBody;
use quorate_net::reply;

/// Bytes of a document at the most.
const BODY_BYTES_MAX: usize = 1 << 20;

/// What a path asks for.
enum Page<'a> {
    Users,
    User(&'a str),
    Roles,
    Role(&'a str),
    Enable,
}

/// An answer that went well: its status and its line.
type Handled = Result<(StatusCode, String), Failure>;

/// Answers a page; `rest` is what follows `/v2/auth/`.
pub(super) async fn answer(asker: &V2Request, request: Request<Sent>, rest: &str) -> Response<ReplyBody> {
    let (kind, name) = rest.split_once('/').unwrap_or((rest, ""));
    let name = name.strip_suffix('/').unwrap_or(name);
    let page = match (kind, name) {
        ("enable", "") if rest == kind => Page::Enable,
        ("users", "") => Page::Users,
        ("roles", "") => Page::Roles,
        ("users" | "roles", name) if name.contains('/') => {
            return message(StatusCode::BAD_REQUEST, "Invalid path");
        }
        ("users", name) => Page::User(name),
        ("roles", name) => Page::Role(name),
        _ => return not_found(),
    };
    let allowed = if matches!(page, Page::Users | Page::Roles) { "GET" } else { "GET,PUT,DELETE" };
    if let Some(response) = check_method(request.method(), allowed) {
        return response;
    }
    let authorized = match page {
        Page::Enable => asker.authorize_change().await,
        _ => asker.authorize_root().await,
    };
    let Some(call) = &authorized else { return unauthorized() };
    let told = match page {
        Page::Enable => enable(call, request.method()).await,
        Page::Users => users(call),
        Page::Roles => roles(call),
        Page::User(name) => user(call, request, name).await,
        Page::Role(name) => role(call, request, name).await,
    };
    let mut response = told.map_or_else(refused, |(status, line)| reply::json(status, line));
    set_cluster_id(call.gate(), &mut response);
    response
}

fn refused(failure: Failure) -> Response<ReplyBody> {
    match failure {
        Failure::Request(text) => message(StatusCode::BAD_REQUEST, text),
        Failure::Refused(status, text) => {
            let status = StatusCode::from_u16(status).unwrap_or(StatusCode::BAD_REQUEST);
            message(status, &format!("auth: {text}"))
        }
        Failure::Fault(fault) => tree_failure(&fault),
        Failure::Internal(reason) => {
            tracing::warn!(reason, "unexpected v2 response error");
            message(StatusCode::INTERNAL_SERVER_ERROR, INTERNAL)
        }
    }
}

async fn enable(call: &Authorized, method: &Method) -> Handled {
    let accounts = Accounts(call);
    let line = match *method {
        Method::GET => format!("{{\"enabled\":{}}}\n", accounts.lookup().enabled()),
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
    for name in accounts.lookup().users() {
        let user = accounts.lookup().user(&name)?;
        let roles: Vec<Role> =
            user.roles.iter().flatten().filter_map(|role| accounts.lookup().role(role).ok()).collect();
        users.push(user_text(&user, &roles));
    }
    let users = if users.is_empty() { "null".to_owned() } else { json::list(users) };
    Ok((StatusCode::OK, format!("{{\"users\":{users}}}\n")))
}

fn roles(call: &Authorized) -> Handled {
    let accounts = Accounts(call);
    let roles: Vec<Role> =
        accounts.lookup().roles().iter().map(|name| accounts.lookup().role(name)).collect::<Result<_, _>>()?;
    Ok((StatusCode::OK, format!("{{\"roles\":{}}}\n", json::list(roles.iter().map(Role::text)))))
}

async fn body(call: &Authorized, request: Request<Sent>) -> Result<Bytes, Failure> {
    collected(call.connection(), request.into_body(), BODY_BYTES_MAX).await.map_err(|_| Failure::Request(NO_JSON))
}

const NO_JSON: &str = "Invalid JSON in request body.";

async fn user(call: &Authorized, request: Request<Sent>, name: &str) -> Handled {
    let accounts = Accounts(call);
    let method = request.method().clone();
    if method == Method::GET {
        let user = accounts.lookup().user(name)?;
        let roles: Vec<Role> =
            user.roles.iter().flatten().map(|role| accounts.lookup().role(role)).collect::<Result<_, _>>()?;
        return Ok((StatusCode::OK, user_text(&user, &roles) + "\n"));
    }
    if method == Method::DELETE {
        accounts.delete_user(name).await?;
        return Ok((StatusCode::OK, String::new()));
    }
    let asked = User::read(&body(call, request).await?).map_err(|Malformed| Failure::Request(NO_JSON))?;
    if asked.name != name {
        return Err(Failure::Request("User JSON name does not match the name in the URL"));
    }
    let (user, created) = if !is_empty(&asked.grant) || !is_empty(&asked.revoke) {
        if !is_empty(&asked.roles) {
            return Err(Failure::Request("User JSON contains both roles and grant/revoke"));
        }
        (accounts.update_user(asked).await?, false)
    } else if !is_empty(&asked.roles) {
        // As in etcd not told as made, though it was.
        (accounts.create_user(asked).await?, false)
    } else {
        accounts.create_or_update_user(asked).await?
    };
    Ok((if created { StatusCode::CREATED } else { StatusCode::OK }, user.text(false) + "\n"))
}

async fn role(call: &Authorized, request: Request<Sent>, name: &str) -> Handled {
    let accounts = Accounts(call);
    let method = request.method().clone();
    if method == Method::GET {
        return Ok((StatusCode::OK, accounts.lookup().role(name)?.text() + "\n"));
    }
    if method == Method::DELETE {
        accounts.delete_role(name).await?;
        return Ok((StatusCode::OK, String::new()));
    }
    let asked = Role::read(&body(call, request).await?).map_err(|Malformed| Failure::Request(NO_JSON))?;
    if asked.name != name {
        return Err(Failure::Request("Role JSON name does not match the name in the URL"));
    }
    let is_empty = |patterns: &Option<Patterns>| patterns.as_ref().is_none_or(Patterns::is_empty);
    if is_empty(&asked.grant) && is_empty(&asked.revoke) {
        accounts.create_role(&asked).await?;
        return Ok((StatusCode::CREATED, asked.text() + "\n"));
    }
    if !asked.held.is_empty() {
        return Err(Failure::Request("Role JSON contains both permissions and grant/revoke"));
    }
    Ok((StatusCode::OK, accounts.update_role(&asked).await?.text() + "\n"))
}
