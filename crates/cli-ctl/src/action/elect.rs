//! `elect`: campaigns in a leader election, or observes its leader.
//!
//! Candidates wait in a `queue`. A leader resigns before its process exits normally.

use quorate_go_compat::word;
use quorate_proto::etcdserverpb::RangeResponse;
use quorate_store::kv::lock_queue::{Observer, Queue};

use super::lock::{SESSION_TTL_SECONDS, canceled, hold, run_command};
use super::queue::acquire;
use crate::client::{Client, Session};
use crate::invocation::{Invocation, QUORATE_PROGRAM};
use quorate_cli_common::failure::Failure;
use quorate_cli_common::interrupt::Interrupt;
use quorate_cli_common::print::{Printable, Printer};

/// The session TTL of a leader that runs a command, in seconds. It bounds the failover time after the leader dies.
const COMMAND_TTL_SECONDS: i64 = 10;

/// `elect`
pub(crate) async fn elect(mut invocation: Invocation) -> Result<(), Failure> {
    let listen = invocation.values.is_set("listen");
    let is_quorate_ctl = invocation.program == QUORATE_PROGRAM;
    let (name, proposal, command) = match invocation.words() {
        // The dashes keep the first word of a command from being taken for a proposal. A proposal that looks like a flag needs them, too.
        [_, first, rest @ ..]
            if is_quorate_ctl
                && invocation.values.words_before_dashes == Some(1)
                && !(rest.is_empty() && first.starts_with('-')) =>
        {
            return Err(Failure::arguments(
                "elect takes a name and a proposal before -- and its command, as in: elect boss host-7 -- ./scheduler",
            ));
        }
        [name] => (name.clone(), None, Vec::new()),
        [name, proposal] => (name.clone(), Some(proposal.clone()), Vec::new()),
        [name, proposal, command @ ..] if is_quorate_ctl && invocation.values.words_before_dashes == Some(2) => {
            (name.clone(), Some(proposal.clone()), command.to_vec())
        }
        _ => {
            let message = "elect takes one election name argument and an optional proposal argument";
            return Err(Failure::arguments(message));
        }
    };
    let ttl_seconds = match invocation.values.is_given("ttl").then(|| invocation.values.int("ttl")) {
        Some(..=0) => return Err(Failure::arguments("--ttl must be a number of seconds above zero")),
        Some(given) => given,
        None if command.is_empty() => SESSION_TTL_SECONDS,
        None => COMMAND_TTL_SECONDS,
    };

    let (client, printer) = invocation.waiting_client(None).await?;
    match proposal {
        None if !listen => Err(Failure::arguments("no proposal argument but -l not set")),
        Some(_) if listen => Err(Failure::arguments("proposal given but -l is set")),
        Some(proposal) => campaign(client, printer, &name, &proposal, ttl_seconds, &command, is_quorate_ctl).await,
        None => {
            let mut interrupt = Interrupt::listen()?;
            tokio::select! {
                result = observe(client, printer, &name) => result,
                () = interrupt.wait() => Ok(()),
            }
        }
    }
}

async fn campaign(
    client: Client,
    printer: Printer,
    name: &str,
    proposal: &str,
    ttl_seconds: i64,
    command: &[String],
    is_quorate_ctl: bool,
) -> Result<(), Failure> {
    let mut session = Session::start(client, ttl_seconds).await?;
    let mut interrupt = Interrupt::listen_for_all()?;
    let acquired = tokio::select! {
        acquired = acquire(name, &mut session, proposal, None) => acquired,
        () = interrupt.wait() => Err(canceled()),
    };

    let result = match acquired {
        Ok(Some((place, _))) if !command.is_empty() => {
            run_command(&mut session, &place, command, Some((&mut interrupt, expired()))).await
        }
        Ok(Some((place, own))) => match printer.print(Printable::Get(&own)) {
            Ok(()) => hold(&mut session, &mut interrupt, &place, is_quorate_ctl, expired()).await,
            print_error => print_error,
        },
        Ok(None) => Err(expired()),
        Err(failure) => Err(failure),
    };
    // The lease expires by itself if this fails.
    let _ = session.close().await;
    result
}

fn expired() -> Failure {
    Failure::failed("elect: session expired")
}

/// Prints each new leader, and each change of the leader's proposal.
async fn observe(client: Client, printer: Printer, name: &str) -> Result<(), Failure> {
    let mut observer = Observer::new(client, Queue::new(&word::bytes(name)));
    loop {
        let (header, leader) = observer.next().await?;
        printer.print(Printable::Get(&RangeResponse {
            header: Some(header),
            kvs: vec![leader],
            ..Default::default()
        }))?;
    }
}
