//! `downgrade`: enable, validate, cancel.
//!
//! Each command is a single call.

use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::downgrade_request::DowngradeAction;

use crate::client::check_names;
use crate::invocation::Invocation;
use quorate_cli_common::failure::Failure;

/// `downgrade validate`
pub(crate) async fn validate(invocation: Invocation) -> Result<(), Failure> {
    let version = version(&invocation)?;
    send(invocation, DowngradeAction::Validate, "validate", version).await
}

/// `downgrade enable`
pub(crate) async fn enable(invocation: Invocation) -> Result<(), Failure> {
    let version = version(&invocation)?;
    send(invocation, DowngradeAction::Enable, "enable", version).await
}

/// `downgrade cancel`
pub(crate) async fn cancel(invocation: Invocation) -> Result<(), Failure> {
    send(invocation, DowngradeAction::Cancel, "cancel", String::new()).await
}

fn version(invocation: &Invocation) -> Result<String, Failure> {
    match invocation.words() {
        [] => Err(Failure::arguments("TARGET_VERSION not provided")),
        [version] if version.is_empty() => Err(Failure::arguments("target version not provided")),
        [version] => Ok(version.clone()),
        _ => Err(Failure::arguments("too many arguments")),
    }
}

async fn send(mut invocation: Invocation, action: DowngradeAction, name: &str, version: String) -> Result<(), Failure> {
    let (mut client, printer) = invocation.client().await?;
    check_names(&[&version])?;
    let reply = client.call_with_timeout(pb::DowngradeRequest { action: action.into(), version }).await?;
    printer.print_with_text(&reply, &format!("Downgrade {name} success, cluster version {}", reply.version))
}
