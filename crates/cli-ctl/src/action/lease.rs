//! `lease`: grant, revoke, timetolive, list, keep-alive.
//!
//! Lease IDs are typed and shown in hexadecimal.

use std::time::Duration;

use quorate_proto::etcdserverpb as pb;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::client::{Client, KeepAlive, NO_LEASE};
use crate::invocation::{Invocation, OWN_PROGRAM};
use quorate_cli_common::failure::{self, CallError, Failure};
use quorate_cli_common::print::{Format, Printable, write_out};
use quorate_go_compat::{lease_text, parse_int};

/// Replies that wait to be printed at the most.
const REPLIES_MAX: usize = 1_000;

/// `lease grant`
pub(crate) async fn grant(mut run: Invocation) -> Result<(), Failure> {
    let [ttl] = run.words() else { return Err(Failure::arguments("lease grant command needs TTL argument")) };
    let ttl = parse_int(ttl, 10).map_err(|reason| Failure::arguments(format!("bad TTL ({reason})")))?;
    let (mut client, printer) = run.client().await?;
    let reply = client.ask(pb::LeaseGrantRequest { ttl, id: 0 }).await;
    let reply = reply.map_err(|error| Failure::failed(format!("failed to grant lease ({error})")))?;
    printer.print(Printable::LeaseGrant(&reply))
}

/// `lease revoke`
pub(crate) async fn revoke(mut run: Invocation) -> Result<(), Failure> {
    let lease = lease_word(&run, "lease revoke command needs 1 argument")?;
    let (mut client, printer) = run.client().await?;
    let reply = client.ask(pb::LeaseRevokeRequest { id: lease }).await;
    let reply = reply.map_err(|error| Failure::failed(format!("failed to revoke lease ({error})")))?;
    printer.print(Printable::Done(reply.header, &format!("lease {} revoked", lease_text(lease))))
}

/// `lease timetolive`
pub(crate) async fn time_to_live(mut run: Invocation) -> Result<(), Failure> {
    let needs = "lease timetolive command needs lease ID as argument";
    if run.words().len() != 1 {
        return Err(Failure::arguments(needs));
    }
    let (mut client, printer) = run.client().await?;
    let lease = lease_word(&run, needs)?;
    let with_keys = run.values.is_set("keys");
    let reply = client
        .call_without_deadline(pb::LeaseTimeToLiveRequest { id: lease, keys: with_keys })
        .await
        .map_err(unanswered)?;
    printer.print(Printable::LeaseTimeToLive { with_keys, reply: &reply })
}

/// `lease list`
pub(crate) async fn list(mut run: Invocation) -> Result<(), Failure> {
    let (mut client, printer) = run.client().await?;
    let reply = client.call_without_deadline(pb::LeaseLeasesRequest {}).await.map_err(unanswered)?;
    printer.print(Printable::LeaseList(&reply))
}

/// `lease keep-alive`
pub(crate) async fn keep_alive(mut run: Invocation) -> Result<(), Failure> {
    let lease = lease_word(&run, "lease keep-alive command needs lease ID as argument")?;
    let (client, printer) = run.client().await?;
    if run.values.is_set("once") {
        let mut renewals = KeepAlive::new(client, lease);
        let reply = renewals.renew(None).await.map_err(unanswered)?;
        if reply.ttl > 0 {
            return printer.print(Printable::LeaseKeepAlive(&reply));
        }
        return Err(Failure::new(failure::CONNECTION, NO_LEASE));
    }
    let (renewed, mut replies) = mpsc::channel(REPLIES_MAX);
    // Apart from what prints: it would wait for a reader that stands still, and the lease would end.
    let renewing = tokio::spawn(renew(client, lease, renewed, run.program != OWN_PROGRAM));
    while let Some(reply) = replies.recv().await {
        printer.print(Printable::LeaseKeepAlive(&reply))?;
    }
    renewing.await.unwrap_or_else(|_| Err(Failure::new(failure::INTERRUPTED, "the renewals broke off")))?;
    match printer.format {
        Format::Simple => write_out(format!("lease {} expired or revoked.\n", lease_text(lease)).as_bytes()),
        _ => Ok(()),
    }
}

/// Renews a lease until it is gone. Before the first reply its TTL is unknown, so silence proves nothing. Only etcdctl
/// takes it for the end of the lease, which `silence_ends_it` asks for.
async fn renew(
    client: Client,
    lease: i64,
    renewed: mpsc::Sender<pb::LeaseKeepAliveResponse>,
    mut silence_ends_it: bool,
) -> Result<(), Failure> {
    let mut ttl = first_renewal_limit(client.settings().dial_timeout);
    let mut ends = Instant::now() + ttl;
    let mut renewals = KeepAlive::new(client, lease);
    loop {
        let reply = match renewals.renew_anywhere(ttl, ends).await {
            Ok(reply) => reply,
            // Nobody renewed it for as long as it lives.
            Err(_) if silence_ends_it && Instant::now() >= ends => return Ok(()),
            Err(error) => return Err(unanswered(error)),
        };
        if reply.ttl <= 0 {
            return Ok(());
        }
        ttl = Duration::from_secs(reply.ttl.unsigned_abs());
        ends = Instant::now() + ttl;
        silence_ends_it = true;
        // A reply that nobody has read for so long is not missed.
        let _ = renewed.try_send(reply);
        tokio::time::sleep(ttl / 3).await;
    }
}

/// etcdctl ends with the code for no connection when a question about leases or a renewal fails.
fn unanswered(error: CallError) -> Failure {
    Failure::new(failure::CONNECTION, error.to_string())
}

/// How long a lease of unknown TTL is taken to live.
fn first_renewal_limit(dial_timeout: Duration) -> Duration {
    if dial_timeout.is_zero() { Duration::from_secs(5) } else { dial_timeout + Duration::from_secs(1) }
}

fn lease_word(run: &Invocation, missing: &str) -> Result<i64, Failure> {
    let [lease] = run.words() else { return Err(Failure::arguments(missing)) };
    parse_int(lease, 16)
        .map_err(|reason| Failure::arguments(format!("bad lease ID arg ({reason}), expecting ID in Hex")))
}
