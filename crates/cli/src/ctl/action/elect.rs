//! `elect`: stands for an election, or watches who leads.
//!
//! Not here: how turns are kept (`queue`). The invariant: a leader that ends by itself has resigned.

use quorate_go_compat::word;
use quorate_proto::etcdserverpb::RangeResponse;
use quorate_store::kv::lock_queue::{Observer, Queue};

use super::interrupt::Interrupt;
use super::lock::{SESSION_TTL_SECONDS, canceled, hold};
use super::queue::await_turn;
use crate::ctl::client::{Client, Session};
use crate::ctl::failure::Failure;
use crate::ctl::invocation::Invocation;
use crate::ctl::print::{Printable, Printer};

/// `elect`
pub(crate) async fn elect(mut run: Invocation) -> Result<(), Failure> {
    let listen = run.values.is_set("listen");
    let (name, proposal) = match run.words() {
        [name] => (name.clone(), None),
        [name, proposal] => (name.clone(), Some(proposal.clone())),
        _ => {
            let message = "elect takes one election name argument and an optional proposal argument";
            return Err(Failure::arguments(message));
        }
    };
    let (client, printer) = run.client().await?;
    match proposal {
        None if !listen => Err(Failure::arguments("no proposal argument but -l not set")),
        Some(_) if listen => Err(Failure::arguments("proposal given but -l is set")),
        Some(proposal) => campaign(client, printer, &name, &proposal).await,
        None => {
            let mut interrupt = Interrupt::listen()?;
            tokio::select! {
                result = observe(client, printer, &name) => result,
                () = interrupt.wait() => Ok(()),
            }
        }
    }
}

async fn campaign(mut client: Client, printer: Printer, name: &str, proposal: &str) -> Result<(), Failure> {
    let mut session = Session::start(client.clone(), SESSION_TTL_SECONDS).await?;
    let mut interrupt = Interrupt::listen()?;
    let turn = tokio::select! {
        turn = await_turn(&mut client, name, &mut session, proposal) => turn,
        () = interrupt.wait() => Err(canceled()),
    };
    let result = match turn {
        Ok(Some((place, own))) => match printer.print(Printable::Get(&own)) {
            Ok(()) => hold(&mut client, &mut session, &mut interrupt, &place, expired()).await,
            unread => unread,
        },
        Ok(None) => Err(expired()),
        Err(failure) => Err(failure),
    };
    // The lease ends by itself if this fails.
    let _ = session.close().await;
    result
}

fn expired() -> Failure {
    Failure::failed("elect: session expired")
}

/// Prints every leader, and every change of what a leader proclaims.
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
