//! `user`: add, delete, get, list, passwd, grant-role, revoke-role.
//!
//! In `name:password`, the password is everything after the first colon.

use quorate_proto::authpb::UserAddOptions;
use quorate_proto::etcdserverpb as pb;

use crate::client::check_names;
use crate::invocation::Invocation;
use quorate_cli_common::failure::Failure;
use quorate_cli_common::password;
use quorate_cli_common::print::{Printable, write_out};

/// `user add`
pub(crate) async fn add(mut invocation: Invocation) -> Result<(), Failure> {
    let [word] = invocation.words() else {
        return Err(Failure::arguments("user add command requires user name as its argument"));
    };
    let no_password = invocation.values.is_set("no-password");
    let new_password = invocation.values.text("new-user-password");
    let (user, password) = match word.split_once(':') {
        _ if no_password => (word.clone(), Some(String::new())),
        _ if !new_password.is_empty() => (word.clone(), Some(new_password.to_owned())),
        Some(("", _)) => return Err(Failure::arguments("empty user name is not allowed")),
        Some((user, password)) => (user.to_owned(), Some(password.to_owned())),
        None => (word.clone(), None),
    };
    // The new user's password comes before that of the user who adds it.
    let password = match password {
        Some(password) => password,
        None if invocation.values.is_set("interactive") => password::prompt_new(&user)?,
        None => password::read()?,
    };
    let options = Some(UserAddOptions { no_password });
    let request =
        pb::AuthUserAddRequest { name: user.clone(), password: password.clone(), options, ..Default::default() };
    let (reply, printer) = invocation.send_auth_request(&[&user, &password], request).await?;
    printer.print(Printable::Done(reply.header, &format!("User {user} created")))
}

/// `user delete`
pub(crate) async fn delete(mut invocation: Invocation) -> Result<(), Failure> {
    let [user] = invocation.exact_arguments("user delete command requires user name as its argument")?;
    let (reply, printer) =
        invocation.send_auth_request(&[&user], pb::AuthUserDeleteRequest { name: user.clone() }).await?;
    printer.print(Printable::Done(reply.header, &format!("User {user} deleted")))
}

/// `user get`
pub(crate) async fn get(mut invocation: Invocation) -> Result<(), Failure> {
    let [user] = invocation.exact_arguments("user get command requires user name as its argument")?;
    let with_detail = invocation.values.is_set("detail");
    let (mut client, printer) = invocation.client().await?;
    check_names(&[&user])?;
    let reply = client.call_without_deadline(pb::AuthUserGetRequest { name: user.clone() }).await?;
    if !with_detail {
        let roles: String = reply.roles.iter().map(|role| format!(" {role}")).collect();
        return printer.print_with_text(&reply, &format!("User: {user}\nRoles:{roles}"));
    }
    write_out(format!("User: {user}\n").as_bytes())?;
    for role in &reply.roles {
        write_out(b"\n")?;
        let reply = client.call_without_deadline(pb::AuthRoleGetRequest { role: role.clone() }).await?;
        printer.print(Printable::RoleGet { role, reply: &reply })?;
    }
    Ok(())
}

/// `user list`
pub(crate) async fn list(mut invocation: Invocation) -> Result<(), Failure> {
    let [] = invocation.exact_arguments("user list command requires no arguments")?;
    let (reply, printer) = invocation.send_auth_request(&[], pb::AuthUserListRequest {}).await?;
    printer.print(Printable::UserList(&reply))
}

/// `user passwd`
pub(crate) async fn change_password(mut invocation: Invocation) -> Result<(), Failure> {
    let [user] = invocation.exact_arguments("user passwd command requires user name as its argument")?;
    let password =
        if invocation.values.is_set("interactive") { password::prompt_new(&user)? } else { password::read()? };
    let request =
        pb::AuthUserChangePasswordRequest { name: user.clone(), password: password.clone(), ..Default::default() };
    let (reply, printer) = invocation.send_auth_request(&[&user, &password], request).await?;
    printer.print(Printable::Done(reply.header, "Password updated"))
}

/// `user grant-role`
pub(crate) async fn grant_role(mut invocation: Invocation) -> Result<(), Failure> {
    let [user, role] =
        invocation.exact_arguments("user grant command requires user name and role name as its argument")?;
    let request = pb::AuthUserGrantRoleRequest { user: user.clone(), role: role.clone() };
    let (reply, printer) = invocation.send_auth_request(&[&user, &role], request).await?;
    printer.print(Printable::Done(reply.header, &format!("Role {role} is granted to user {user}")))
}

/// `user revoke-role`
pub(crate) async fn revoke_role(mut invocation: Invocation) -> Result<(), Failure> {
    let [user, role] =
        invocation.exact_arguments("user revoke-role requires user name and role name as its argument")?;
    let request = pb::AuthUserRevokeRoleRequest { name: user.clone(), role: role.clone() };
    let (reply, printer) = invocation.send_auth_request(&[&user, &role], request).await?;
    printer.print(Printable::Done(reply.header, &format!("Role {role} is revoked from user {user}")))
}
