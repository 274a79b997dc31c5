//! `user`, `role` and `auth`: authentication and role-based access control (RBAC) in the v2 API.

use super::CommandError;
use super::context::{Context, name_and_password};
use super::http::{Client, HttpRequest, HttpResponse};
use super::listing::expect_json;
use super::show::{print, text};
use quorate_go_compat::percent::escaped;
use quorate_go_compat::word;
use quorate_store::v2::clean_url;
use serde_json::{Value, json};

fn auth_path(kind: &str, name: &str) -> String {
    format!("/v2/auth/{kind}/{}", escaped(name.as_bytes()).replace('+', "%20"))
}

/// Returns the JSON body if the response has one of `statuses`, and otherwise fails with the server's message.
fn check_response(response: &HttpResponse, statuses: &[u16]) -> Result<Value, CommandError> {
    let document = match response.document() {
        Ok(document) => document,
        Err(_) if response.body.is_empty() => Value::Null,
        Err(error) => return Err(CommandError::usage(error)),
    };
    if statuses.contains(&response.status) {
        Ok(document)
    } else {
        Err(CommandError::usage(text(&document, "message")))
    }
}

async fn send_request(
    context: &Context,
    client: &Client,
    request: HttpRequest,
    statuses: &[u16],
) -> Result<Value, CommandError> {
    let response = client.send(&request, context.deadline()).await.map_err(CommandError::usage)?;
    check_response(&response, statuses)
}

/// Creates the client. With `--debug`, these commands print the endpoints a second time.
async fn client(context: &Context) -> Result<Client, CommandError> {
    let client = context.client().await?;
    if client.debug {
        eprintln!("Cluster-Endpoints: {}", client.endpoints.join(", "));
    }
    Ok(client)
}

async fn client_and_name(context: &Context, missing: &str) -> Result<(Client, String), CommandError> {
    let [name] = context.words() else { return Err(CommandError::usage(missing)) };
    Ok((client(context).await?, name.clone()))
}

async fn user(context: &Context) -> Result<(Client, String), CommandError> {
    client_and_name(context, "Please provide a username").await
}

async fn role(context: &Context) -> Result<(Client, String), CommandError> {
    client_and_name(context, "Please provide a role name").await
}

async fn list_names(context: Context, kind: &str, name: &str) -> Result<(), CommandError> {
    if !context.words().is_empty() {
        return Err(CommandError::usage("No arguments accepted"));
    }
    let client = client(&context).await?;
    let request = HttpRequest::new("GET", format!("/v2/auth/{kind}"));
    let response = client.send(&request, context.deadline()).await.map_err(CommandError::usage)?;
    // As in etcdctl, a failed list of users shows the server's message, and a failed list of roles shows only the status code.
    let listed = match kind {
        "roles" => expect_json(&response, &[200]).map_err(CommandError::usage)?,
        _ => check_response(&response, &[200])?,
    };
    let entries = listed[kind].as_array().into_iter().flatten();
    print(&entries.map(|entry| format!("{}\n", text(entry, name))).collect::<String>())
}

pub(super) async fn user_list(context: Context) -> Result<(), CommandError> {
    list_names(context, "users", "user").await
}

pub(super) async fn user_add(context: Context) -> Result<(), CommandError> {
    let (client, argument) = user(&context).await?;
    let (name, password) = name_and_password(&argument, "New password: ")?;
    let body = json!({"user": name, "password": password, "roles": null});
    send_request(&context, &client, HttpRequest::new("PUT", auth_path("users", &name)).json(&body), &[200, 201])
        .await?;
    print(&format!("User {name} created\n"))
}

pub(super) async fn user_remove(context: Context) -> Result<(), CommandError> {
    let (client, name) = user(&context).await?;
    send_request(&context, &client, HttpRequest::new("DELETE", auth_path("users", &name)), &[200, 201]).await?;
    print(&format!("User {name} removed\n"))
}

pub(super) async fn user_passwd(context: Context) -> Result<(), CommandError> {
    let (client, name) = user(&context).await?;
    let (_, password) = name_and_password("", "New password: ")?;
    let body = json!({"user": name, "password": password, "roles": null});
    send_request(&context, &client, HttpRequest::new("PUT", auth_path("users", &name)).json(&body), &[200]).await?;
    print("Password updated\n")
}

async fn user_change(context: Context, kind: &str) -> Result<(), CommandError> {
    let roles = context.args.texts("roles");
    if roles.is_empty() {
        return Err(CommandError::usage("No roles specified; please use `--roles`"));
    }
    let (client, name) = user(&context).await?;
    let body = json!({"user": name, "roles": null, kind: roles});
    send_request(&context, &client, HttpRequest::new("PUT", auth_path("users", &name)).json(&body), &[200]).await?;
    print(&format!("User {name} updated\n"))
}

pub(super) async fn user_grant(context: Context) -> Result<(), CommandError> {
    user_change(context, "grant").await
}

pub(super) async fn user_revoke(context: Context) -> Result<(), CommandError> {
    user_change(context, "revoke").await
}

pub(super) async fn user_get(context: Context) -> Result<(), CommandError> {
    let (client, name) = user(&context).await?;
    let user = send_request(&context, &client, HttpRequest::new("GET", auth_path("users", &name)), &[200]).await?;
    let roles: Vec<&str> = user["roles"].as_array().into_iter().flatten().map(|role| text(role, "role")).collect();
    // etcdctl shows an empty name in front for each role.
    let empty = " ".repeat(roles.len());
    print(&format!("User: {}\nRoles: {empty}{}\n", text(&user, "user"), roles.join(" ")))
}

pub(super) async fn role_list(context: Context) -> Result<(), CommandError> {
    list_names(context, "roles", "role").await
}

pub(super) async fn role_add(context: Context) -> Result<(), CommandError> {
    let (client, name) = role(&context).await?;
    if send_request(&context, &client, HttpRequest::new("GET", auth_path("roles", &name)), &[200]).await.is_ok() {
        return Err(CommandError::usage(format!("Role {name} already exists")));
    }
    let body = json!({"role": name, "permissions": {"kv": {"read": null, "write": null}}});
    send_request(&context, &client, HttpRequest::new("PUT", auth_path("roles", &name)).json(&body), &[200, 201])
        .await?;
    print(&format!("Role {name} created\n"))
}

pub(super) async fn role_remove(context: Context) -> Result<(), CommandError> {
    let (client, name) = role(&context).await?;
    send_request(&context, &client, HttpRequest::new("DELETE", auth_path("roles", &name)), &[200, 201]).await?;
    print(&format!("Role {name} removed\n"))
}

pub(super) async fn role_get(context: Context) -> Result<(), CommandError> {
    let (client, name) = role(&context).await?;
    let role = send_request(&context, &client, HttpRequest::new("GET", auth_path("roles", &name)), &[200]).await?;
    let mut out = format!("Role: {}\n", text(&role, "role"));
    for (title, kind) in [("KV Read", "read"), ("KV Write", "write")] {
        out += &format!("{title}:\n");
        let patterns = role["permissions"]["kv"][kind].as_array().into_iter().flatten();
        patterns.for_each(|pattern| out += &format!("\t{}\n", pattern.as_str().unwrap_or_default()));
    }
    print(&out)
}

/// Cleans a path as Go does: the result is absolute, and keeps a trailing slash.
fn canonical(path: &str) -> String {
    word::from_bytes(&clean_url(&word::bytes(path)))
}

async fn role_change(context: Context, kind: &str, unchanged: &str) -> Result<(), CommandError> {
    let path = context.args.text("path").to_owned();
    if path.is_empty() {
        return Err(CommandError::usage("No path specified; please use `--path`"));
    }
    if canonical(&path) != path {
        return Err(CommandError::usage(format!("Not canonical path; please use `--path={}`", canonical(&path))));
    }
    let [read, write, both] = ["read", "write", "readwrite"].map(|flag| context.args.is_set(flag));
    if [read, write, both].into_iter().filter(|&is_set| is_set).count() != 1 {
        return Err(CommandError::usage("Please specify exactly one of --read, --write or --readwrite"));
    }
    let (client, name) = role(&context).await?;
    let before = send_request(&context, &client, HttpRequest::new("GET", auth_path("roles", &name)), &[200]).await?;
    let list = |is_meant: bool| if is_meant { vec![path.clone()] } else { Vec::new() };
    let body = json!({
        "role": name,
        "permissions": {"kv": {"read": null, "write": null}},
        kind: {"kv": {"read": list(read || both), "write": list(write || both)}},
    });
    let after =
        send_request(&context, &client, HttpRequest::new("PUT", auth_path("roles", &name)).json(&body), &[200]).await?;
    let message = if before == after { unchanged } else { "" };
    print(&format!("{message}Role {name} updated\n"))
}

pub(super) async fn role_grant(context: Context) -> Result<(), CommandError> {
    role_change(context, "grant", "Role unchanged; already granted").await
}

pub(super) async fn role_revoke(context: Context) -> Result<(), CommandError> {
    role_change(context, "revoke", "Role unchanged; already revoked").await
}

async fn auth(context: Context, method: &'static str, message: &str) -> Result<(), CommandError> {
    if !context.words().is_empty() {
        return Err(CommandError::usage("No arguments accepted"));
    }
    let client = client(&context).await?;
    send_request(&context, &client, HttpRequest::new(method, "/v2/auth/enable"), &[200, 201]).await?;
    print(message)
}

pub(super) async fn auth_enable(context: Context) -> Result<(), CommandError> {
    auth(context, "PUT", "Authentication Enabled\n").await
}

pub(super) async fn auth_disable(context: Context) -> Result<(), CommandError> {
    auth(context, "DELETE", "Authentication Disabled\n").await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_canonical() {
        for (path, want) in [("/a", "/a"), ("a", "/a"), ("/a//b/", "/a/b/"), ("/", "/"), ("/a/..", "/"), ("/a*", "/a*")]
        {
            assert_eq!(canonical(path), want);
        }
        assert_eq!(auth_path("users", "a b/c"), "/v2/auth/users/a%20b%2Fc");
    }
}
