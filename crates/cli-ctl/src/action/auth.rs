//! `auth`: enable, disable, status.
//!
//! Invariant: root can still log in after authentication is enabled.

use quorate_proto::etcdserverpb as pb;

use crate::client::{Client, Deadline};
use crate::invocation::Invocation;
use quorate_cli_common::failure::{CallError, Failure};
use quorate_cli_common::print::{Printable, write_out};

const ROOT: &str = "root";
const ROOT_LACKS_ROLE: &str = "etcdserver: root user does not have root role";

/// `auth status`
pub(crate) async fn status(mut run: Invocation) -> Result<(), Failure> {
    let [] = run.exactly("auth status command does not accept any arguments")?;
    let (mut client, printer) = run.client().await?;
    let reply = client.ask(pb::AuthStatusRequest {}).await?;
    printer.print(Printable::AuthStatus(&reply))
}

/// `auth enable`
pub(crate) async fn enable(mut run: Invocation) -> Result<(), Failure> {
    let [] = run.exactly("auth enable command does not accept any arguments")?;
    let (mut client, _) = run.client().await?;
    let deadline = client.command_deadline();
    match client.call(pb::AuthEnableRequest {}, deadline).await {
        Err(error) if error.message == ROOT_LACKS_ROLE => {
            give_root_its_role(&mut client, deadline).await?;
            client.call(pb::AuthEnableRequest {}, deadline).await?;
        }
        result => drop(result?),
    }
    write_out(b"Authentication Enabled\n")
}

async fn give_root_its_role(client: &mut Client, deadline: Deadline) -> Result<(), CallError> {
    // A role of this name that somebody made is not to be handed out unasked.
    client.call(pb::AuthRoleAddRequest { name: ROOT.to_owned() }, deadline).await?;
    let grant = pb::AuthUserGrantRoleRequest { user: ROOT.to_owned(), role: ROOT.to_owned() };
    client.call(grant, deadline).await.map(drop)
}

/// `auth disable`
pub(crate) async fn disable(mut run: Invocation) -> Result<(), Failure> {
    let [] = run.exactly("auth disable command does not accept any arguments")?;
    let (mut client, _) = run.client().await?;
    client.ask(pb::AuthDisableRequest {}).await?;
    write_out(b"Authentication Disabled\n")
}
