//! `auth apply`: creates the users and permissions (RBAC) that a file describes, and enables authentication. The
//! command is idempotent, and changes only what differs.

use std::sync::Arc;
use std::time::Duration;

use quorate_go_compat::{io_text, user_file, word};
use quorate_proto::authpb::Permission;
use quorate_proto::etcdserverpb as pb;
use quorate_server_config::users_file::{self, Account, without_line_end};

use super::config::check_json;
use super::server_error;
use crate::client::Client;
use crate::invocation::Invocation;
use crate::settings::{Identity, Settings};
use quorate_cli_common::failure::Failure;
use quorate_cli_common::print::write_out;

const ROOT: &str = "root";
/// How often `--unless-enabled` begins again after another command has changed the same users.
const COLLISIONS_MAX: u32 = 20;
const COLLISION_PAUSE_MAX: Duration = Duration::from_secs(2);

/// `auth apply`
pub(crate) async fn apply(mut invocation: Invocation) -> Result<(), Failure> {
    let [path] = invocation.exact_arguments("auth apply needs the file with the users")?;
    let settings = invocation.settings()?;
    let applied = match invocation.values.is_set("unless-enabled") {
        true => apply_unless_enabled(&settings, &path).await?,
        false => Some(apply_file(&settings, &path).await?),
    };

    match applied {
        Some(names) => write_out(format!("Authentication is on, with the users {}\n", names.join(", ")).as_bytes()),
        None => write_out(b"Authentication is on already\n"),
    }
}

/// Returns the names of the file's users, or `None` if authentication is enabled already.
///
/// All members of a new cluster may run this at once. A command that collides with another one waits for a random time, so that one of
/// them finishes.
async fn apply_unless_enabled(settings: &Arc<Settings>, path: &str) -> Result<Option<Vec<String>>, Failure> {
    let mut collisions = 0;
    while !is_enabled(settings).await? {
        match apply_file(settings, path).await {
            Err(failure) if collisions < COLLISIONS_MAX && server_error::is_auth_collision(&failure.message) => {
                collisions += 1;
                tokio::time::sleep(COLLISION_PAUSE_MAX.mul_f64(rand::random())).await;
            }
            outcome => return outcome.map(Some),
        }
    }
    Ok(None)
}

/// Returns the names of the file's users.
pub(super) async fn apply_file(settings: &Arc<Settings>, path: &str) -> Result<Vec<String>, Failure> {
    let accounts = read_text(path).and_then(|text| parse(path, &text, read_text));
    let accounts = accounts.map_err(|reason| Failure::input(format!("{path}: {reason}")))?;
    if let Identity::Login { name, password } = &settings.identity
        && accounts.iter().any(|account| account.name == *name && account.password == without_line_end(password))
        && password != without_line_end(password)
    {
        return Err(Failure::input(format!(
            "the password given for {name} ends in a line break, which would prevent logging in: remove the line break"
        )));
    }

    for Account { name, password, .. } in &accounts {
        if password.trim() != password || password.contains(['\r', '\n']) {
            eprintln!(
                "Warning: the password of {name:?} has several lines, or white space at one end. These count as a part of it."
            );
        }
    }

    let mut client = Client::new(settings).await?;
    let is_enabled = client.call_with_timeout(pb::AuthStatusRequest {}).await?.enabled;
    let roles = client.call_with_timeout(pb::AuthRoleListRequest {}).await?.roles;
    let mut users = client.call_with_timeout(pb::AuthUserListRequest {}).await?.users;

    // The API does not show whether root has a password. A root without one locks everybody out, so the command recreates it.
    if !is_enabled && users.iter().any(|name| name == ROOT) {
        client.call_with_timeout(pb::AuthUserDeleteRequest { name: ROOT.to_owned() }).await?;
        users.retain(|name| name != ROOT);
    }

    for account in &accounts {
        let name = || account.name.clone();
        if !roles.contains(&account.name) {
            client.call_with_timeout(pb::AuthRoleAddRequest { name: name() }).await?;
        }
        if account.name != ROOT {
            set_permissions(&mut client, account).await?;
        }

        let (password, is_new) = (account.password.clone(), !users.contains(&account.name));
        if is_new {
            client
                .call_with_timeout(pb::AuthUserAddRequest {
                    name: name(),
                    password: password.clone(),
                    ..Default::default()
                })
                .await?;
        }
        if !client.call_with_timeout(pb::AuthUserGetRequest { name: name() }).await?.roles.contains(&account.name) {
            client.call_with_timeout(pb::AuthUserGrantRoleRequest { user: name(), role: name() }).await?;
        }
        if !is_new && (!is_enabled || !has_password(&mut client, account).await?) {
            client
                .call_with_timeout(pb::AuthUserChangePasswordRequest { name: name(), password, ..Default::default() })
                .await?;
        }
    }

    if !is_enabled {
        client.call_with_timeout(pb::AuthEnableRequest {}).await?;
    }
    // A user that was made with --no-password takes a new password, but cannot log in with it.
    for account in accounts.iter().filter(|account| users.contains(&account.name)) {
        if !has_password(&mut client, account).await? {
            return Err(Failure::failed(format!(
                "the user {:?} cannot log in with its password. If it was made with --no-password, delete it, and apply the file again",
                account.name
            )));
        }
    }

    Ok(accounts.into_iter().map(|account| account.name).collect())
}

/// Returns whether authentication is enabled. The caller need not be logged in.
pub(super) async fn is_enabled(settings: &Arc<Settings>) -> Result<bool, Failure> {
    match Client::new(settings).await?.call_with_timeout(pb::AuthStatusRequest {}).await {
        Ok(status) => Ok(status.enabled),
        Err(error) if server_error::implies_auth_is_enabled(&error) => Ok(true),
        Err(error) => Err(error.into()),
    }
}

/// Tests the password with a login. Setting a password revokes the user's tokens, even if the password is unchanged.
async fn has_password(client: &mut Client, account: &Account) -> Result<bool, Failure> {
    match client
        .call_with_timeout(pb::AuthenticateRequest { name: account.name.clone(), password: account.password.clone() })
        .await
    {
        Ok(_) => Ok(true),
        Err(error) if server_error::is_wrong_password(&error) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Grants before it revokes, so that a client never loses a permission that both the old and the new set contain.
async fn set_permissions(client: &mut Client, account: &Account) -> Result<(), Failure> {
    let role = || account.name.clone();
    let present = client.call_with_timeout(pb::AuthRoleGetRequest { role: role() }).await?.perm;
    for wanted in account.permissions.iter().filter(|wanted| !present.contains(wanted)) {
        client
            .call_with_timeout(pb::AuthRoleGrantPermissionRequest { name: role(), perm: Some(wanted.clone()) })
            .await?;
    }

    // A grant has replaced a permission with the same range.
    let is_wanted =
        |old: &Permission| account.permissions.iter().any(|new| new.key == old.key && new.range_end == old.range_end);
    for Permission { key, range_end, .. } in present.into_iter().filter(|old| !is_wanted(old)) {
        client.call_with_timeout(pb::AuthRoleRevokePermissionRequest { role: role(), key, range_end }).await?;
    }
    Ok(())
}

fn read_text(path: &str) -> Result<String, String> {
    user_file::read(word::os_string(path)).map_err(|error| format!("open {path}: {}", io_text::reason(&error)))
}

fn parse(path: &str, text: &str, read: impl Fn(&str) -> Result<String, String>) -> Result<Vec<Account>, String> {
    // The parser keeps only the last of a repeated user or field, which would drop permissions.
    check_json(text)?;
    users_file::parse(path, text, read)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::authpb::permission::Type;

    fn parsed(users: &str) -> Result<Vec<Account>, String> {
        parse("", &format!(r#"{{"root": {{"password-file": "r"}}{users}}}"#), |file| Ok(format!("{file}\r\n")))
    }

    #[test]
    fn a_prefix_that_is_read_and_written_is_one_permission() {
        let accounts = parsed(r#", "web": {"password-file": "w", "read": ["a/"], "write": ["a/"]}"#).unwrap();
        let permission = Permission { perm_type: Type::Readwrite.into(), key: "a/".into(), range_end: "a0".into() };
        assert_eq!(
            accounts[0],
            Account { name: "web".to_owned(), password: "w".to_owned(), permissions: vec![permission] }
        );
        assert_eq!(accounts[1].name, ROOT);
    }

    #[test]
    fn mistakes_are_named() {
        for (user, reason) in [
            (r#"{"read": ["a"]}"#, "password-file is missing"),
            (r#"{"password-file": ""}"#, "password is empty"),
            (r#"{"password-file": "w", "raed": []}"#, "unknown field"),
            (r#"{"password-file": "w", "read": "a"}"#, "list of prefixes"),
            (r#"{"password-file": "w", "read": ["a/*"]}"#, r#"write "a/" instead of "a/*""#),
            (r#"{"password-file": "w\u0000"}"#, "zero byte"),
            (r#"{"password-file": "w", "read": ["a"], "read": ["b"]}"#, r#""read" is also set"#),
            ("{\"password-file\": \"w\"},\n\"web\": {}", r#"line 2: "web" is also set in line 1"#),
        ] {
            assert!(parsed(&format!(r#", "web": {user}"#)).unwrap_err().contains(reason), "{user}");
        }
        assert!(parse("", "{}", |_| unreachable!()).unwrap_err().contains("root"));
    }
}
