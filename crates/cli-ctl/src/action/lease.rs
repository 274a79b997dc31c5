//! `lease`: grant, revoke, timetolive, list, keep-alive.
//!
//! Lease IDs are typed and shown in hexadecimal.

use std::time::Duration;

use quorate_proto::etcdserverpb as pb;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::action::activity;
use crate::client::{Client, KeepAlive, NO_LEASE};
use crate::invocation::{Invocation, QUORATE_PROGRAM};
use quorate_cli_common::failure::{self, CallError, Failure};
use quorate_cli_common::print::{Format, Printable, write_out};
use quorate_go_compat::{lease_text, parse_int};

/// The most replies that are queued for printing.
const REPLIES_MAX: usize = 1_000;

/// `lease grant`
pub(crate) async fn grant(mut invocation: Invocation) -> Result<(), Failure> {
    let [ttl] = invocation.words() else { return Err(Failure::arguments("lease grant command needs TTL argument")) };
    let ttl = parse_int(ttl, 10).map_err(|reason| Failure::arguments(format!("bad TTL ({reason})")))?;
    let (mut client, printer) = invocation.client().await?;
    let reply = client.call_with_timeout(pb::LeaseGrantRequest { ttl, id: 0 }).await;
    let reply = reply.map_err(|error| Failure::failed(format!("failed to grant lease ({error})")))?;
    printer.print(Printable::LeaseGrant(&reply))
}

/// `lease revoke`
pub(crate) async fn revoke(mut invocation: Invocation) -> Result<(), Failure> {
    let lease = lease_argument(&invocation, "lease revoke command needs 1 argument")?;
    let (mut client, printer) = invocation.client().await?;
    let reply = client.call_with_timeout(pb::LeaseRevokeRequest { id: lease }).await;
    let reply = reply.map_err(|error| Failure::failed(format!("failed to revoke lease ({error})")))?;
    printer.print(Printable::Done(reply.header, &format!("lease {} revoked", lease_text(lease))))
}

/// `lease timetolive`
pub(crate) async fn time_to_live(mut invocation: Invocation) -> Result<(), Failure> {
    let needs = "lease timetolive command needs lease ID as argument";
    if invocation.words().len() != 1 {
        return Err(Failure::arguments(needs));
    }
    let (mut client, printer) = invocation.client().await?;
    let lease = lease_argument(&invocation, needs)?;
    let with_keys = invocation.values.is_set("keys");
    let reply = client
        .call_without_deadline(pb::LeaseTimeToLiveRequest { id: lease, keys: with_keys })
        .await
        .map_err(connection_failure)?;
    printer.print(Printable::LeaseTimeToLive { with_keys, reply: &reply })
}

/// `lease timetolive` of `quorate ctl`
pub(crate) async fn time_to_live_or_explain(invocation: Invocation) -> Result<(), Failure> {
    if !invocation.values.is_set("explain") {
        return time_to_live(invocation).await;
    }
    match lease_argument(&invocation, "lease timetolive command needs lease ID as argument")? {
        0 => Err(Failure::arguments("0 is not the ID of a lease")),
        _ if invocation.values.is_set("keys") => Err(Failure::arguments("--explain cannot be combined with --keys")),
        lease => activity::lease::explain(lease, invocation).await,
    }
}

/// `lease list`
pub(crate) async fn list(mut invocation: Invocation) -> Result<(), Failure> {
    let (mut client, printer) = invocation.client().await?;
    let reply = client.call_without_deadline(pb::LeaseLeasesRequest {}).await.map_err(connection_failure)?;
    printer.print(Printable::LeaseList(&reply))
}

/// `lease keep-alive`
pub(crate) async fn keep_alive(mut invocation: Invocation) -> Result<(), Failure> {
    let lease = lease_argument(&invocation, "lease keep-alive command needs lease ID as argument")?;
    invocation.is_long_running = !invocation.values.is_set("once");
    let (client, printer) = invocation.client().await?;
    if !invocation.is_long_running {
        let deadline = client.command_deadline();
        let reply = KeepAlive::new(client, lease).renew(deadline).await.map_err(connection_failure)?;
        if reply.ttl > 0 {
            return printer.print(Printable::LeaseKeepAlive(&reply));
        }
        return Err(Failure::new(failure::CONNECTION, NO_LEASE));
    }
    let (renewed, mut replies) = mpsc::channel(REPLIES_MAX);
    // Renewals run in their own task. Otherwise a stalled reader of the output would block them, and the lease would
    // expire.
    let renewing = tokio::spawn(renew(client, lease, renewed, invocation.program != QUORATE_PROGRAM));
    while let Some(reply) = replies.recv().await {
        printer.print(Printable::LeaseKeepAlive(&reply))?;
    }
    renewing.await.unwrap_or_else(|_| Err(Failure::new(failure::INTERRUPTED, "the renewals broke off")))?;
    match printer.format {
        Format::Simple => write_out(format!("lease {} expired or revoked.\n", lease_text(lease)).as_bytes()),
        _ => Ok(()),
    }
}

/// Renews a lease until it is gone. Before the first reply the TTL is unknown, so a timeout does not prove that the
/// lease has expired. Only etcdctl assumes that it has, which `timeout_means_expired` selects.
async fn renew(
    client: Client,
    lease: i64,
    renewed: mpsc::Sender<pb::LeaseKeepAliveResponse>,
    mut timeout_means_expired: bool,
) -> Result<(), Failure> {
    let mut ttl = first_renewal_timeout(client.settings().dial_timeout);
    let mut expires_at = Instant::now() + ttl;
    let mut renewals = KeepAlive::new(client, lease);
    loop {
        let reply = match renewals.renew_anywhere(ttl, expires_at).await {
            Ok(reply) => reply,
            // No renewal has succeeded for a whole TTL.
            Err(_) if timeout_means_expired && Instant::now() >= expires_at => return Ok(()),
            Err(error) => return Err(connection_failure(error)),
        };
        if reply.ttl <= 0 {
            return Ok(());
        }
        ttl = Duration::from_secs(reply.ttl.unsigned_abs());
        expires_at = Instant::now() + ttl;
        timeout_means_expired = true;
        // If the queue is full, the reply is dropped.
        let _ = renewed.try_send(reply);
        tokio::time::sleep(ttl / 3).await;
    }
}

/// etcdctl exits with the code for a connection error when a lease lookup or a renewal fails.
fn connection_failure(error: CallError) -> Failure {
    Failure::new(failure::CONNECTION, error.to_string())
}

/// Returns the TTL that is assumed until the first reply.
fn first_renewal_timeout(dial_timeout: Duration) -> Duration {
    if dial_timeout.is_zero() { Duration::from_secs(5) } else { dial_timeout + Duration::from_secs(1) }
}

fn lease_argument(invocation: &Invocation, missing: &str) -> Result<i64, Failure> {
    let [lease] = invocation.words() else { return Err(Failure::arguments(missing)) };
    parse_int(lease, 16)
        .map_err(|reason| Failure::arguments(format!("bad lease ID arg ({reason}), expecting ID in Hex")))
}
