//! `auth`: enable, disable, status.
//!
//! Invariant: root can still log in after authentication is enabled.

use quorate_proto::etcdserverpb as pb;

use super::server_error;
use crate::client::{Client, Deadline};
use crate::invocation::Invocation;
use quorate_cli_common::failure::{CallError, Failure};
use quorate_cli_common::print::{Printable, write_out};

const ROOT: &str = "root";

/// `auth status`
pub(crate) async fn status(mut invocation: Invocation) -> Result<(), Failure> {
    let [] = invocation.exact_arguments("auth status command does not accept any arguments")?;
    let (mut client, printer) = invocation.client().await?;
    let reply = client.call_with_timeout(pb::AuthStatusRequest {}).await?;
    printer.print(Printable::AuthStatus(&reply))
}

/// `auth enable`
pub(crate) async fn enable(mut invocation: Invocation) -> Result<(), Failure> {
    let [] = invocation.exact_arguments("auth enable command does not accept any arguments")?;
    let (mut client, _) = invocation.client().await?;
    let deadline = client.command_deadline();
    match client.call(pb::AuthEnableRequest {}, deadline).await {
        Err(error) if server_error::is_root_without_role(&error) => {
            grant_root_role(&mut client, deadline).await?;
            client.call(pb::AuthEnableRequest {}, deadline).await?;
        }
        result => drop(result?),
    }
    write_out(b"Authentication Enabled\n")
}

async fn grant_root_role(client: &mut Client, deadline: Deadline) -> Result<(), CallError> {
    // This fails if the role exists, so a role that another user created is never granted implicitly.
    client.call(pb::AuthRoleAddRequest { name: ROOT.to_owned() }, deadline).await?;
    let grant = pb::AuthUserGrantRoleRequest { user: ROOT.to_owned(), role: ROOT.to_owned() };
    client.call(grant, deadline).await.map(drop)
}

/// `auth disable`
pub(crate) async fn disable(mut invocation: Invocation) -> Result<(), Failure> {
    let [] = invocation.exact_arguments("auth disable command does not accept any arguments")?;
    let (mut client, _) = invocation.client().await?;
    client.call_with_timeout(pb::AuthDisableRequest {}).await?;
    write_out(b"Authentication Disabled\n")
}
