//! `lock`: holds a named lock, until interrupted or while a command runs.
//!
//! Contenders wait in a `queue`. Invariants:
//!
//! - The process releases the lock before it exits normally.
//! - If it loses its session while it waits, it starts no command.
//! - If it loses the lock later, it reports that before another client can have the lock, and stops its command.
//!   etcdctl lets the command run on.

use super::queue::{acquire, await_deletion, leave};
use crate::client::{Session, before};
use crate::invocation::Invocation;
use crate::invocation::QUORATE_PROGRAM;
use quorate_cli_common::child;
use quorate_cli_common::failure::Failure;
use quorate_cli_common::interrupt::Interrupt;
use quorate_cli_common::print::Printable;
use quorate_go_compat::word;
use quorate_store::kv::lock_queue::QueueEntry;
use tokio::time::Instant;

/// The TTL of a session if the flag gives no usable one, in seconds.
pub(crate) const SESSION_TTL_SECONDS: i64 = 60;

/// `lock`
pub(crate) async fn lock(mut invocation: Invocation) -> Result<(), Failure> {
    let [name, command @ ..] = invocation.words() else {
        let message = "lock takes a lock name argument and an optional command to execute";
        return Err(Failure::arguments(message));
    };
    let (name, command) = (name.clone(), command.to_vec());
    let stops_command = invocation.program == QUORATE_PROGRAM;
    let ttl_seconds = Some(invocation.values.int("ttl")).filter(|ttl| *ttl > 0).unwrap_or(SESSION_TTL_SECONDS);
    let wait = invocation.values.is_given("wait").then(|| invocation.values.duration("wait"));

    // `--wait` also bounds the wait for the cluster.
    let deadline = wait.and_then(|wait| Instant::now().checked_add(wait));
    let (client, printer) = invocation.waiting_client(wait).await?;
    let final_deadline = deadline.and_then(|deadline| deadline.checked_add(client.settings().command_timeout));
    let mut session = before(final_deadline, Session::start(client, ttl_seconds)).await??;
    let mut interrupt = if stops_command { Interrupt::listen_for_all()? } else { Interrupt::listen()? };
    let acquired = tokio::select! {
        acquired = before(final_deadline, acquire(&name, &mut session, "", deadline)) => acquired.unwrap_or_else(|late| Err(late.into())),
        () = interrupt.wait() => Err(canceled()),
    };

    let result = match acquired {
        Ok(Some((place, own))) if command.is_empty() => match printer.print(Printable::Get(&own)) {
            Ok(()) => hold(&mut session, &mut interrupt, &place, stops_command, expired()).await,
            print_error => print_error,
        },
        Ok(Some((place, _))) => {
            run_command(&mut session, &place, &command, stops_command.then(|| (&mut interrupt, expired()))).await
        }
        Ok(None) => Err(Failure::failed("mutex: session is expired")),
        Err(failure) => Err(failure),
    };
    // The lease expires by itself if this fails.
    let _ = session.close().await;
    result
}

/// Returns the error for an interrupt during the wait.
pub(crate) fn canceled() -> Failure {
    Failure::failed("context canceled")
}

/// Waits until the lock is lost, and returns why. `expired` is the failure for the end of the session.
async fn wait_for_loss(session: &mut Session, place: &QueueEntry, watches_key: bool, expired: Failure) -> Failure {
    let deletion = await_deletion(session, place.clone());
    tokio::select! {
        () = session.lost() => expired,
        is_lease_gone = deletion, if watches_key => match is_lease_gone {
            Ok(true) => expired,
            Err(watch_failure) => watch_failure,
            Ok(false) => Failure::failed(format!("{} was deleted, so another client may have taken over", word::from_bytes(&place.key))),
        },
    }
}

/// Keeps the lock until interrupted. Without `watches_key`, the deletion of its key goes unnoticed, as under etcdctl.
pub(super) async fn hold(
    session: &mut Session,
    interrupt: &mut Interrupt,
    place: &QueueEntry,
    watches_key: bool,
    expired: Failure,
) -> Result<(), Failure> {
    tokio::select! {
        () = interrupt.wait() => Ok(leave(&mut session.client(), place).await?),
        lost = wait_for_loss(session, place, watches_key, expired) => Err(lost),
    }
}

/// Holds the lock until the command exits. With `stops`, its signals stop the command, and so does the loss of the
/// session or the key. Without it the command runs on, as under etcdctl.
pub(super) async fn run_command(
    session: &mut Session,
    place: &QueueEntry,
    command: &[String],
    stops: Option<(&mut Interrupt, Failure)>,
) -> Result<(), Failure> {
    let key = word::from_bytes(&place.key);
    let variables = [("ETCD_LOCK_KEY", key.clone()), ("ETCD_LOCK_REV", place.revision.to_string())];

    let ran = match stops {
        Some((interrupt, expired)) => {
            let mut lost = None;
            let lock_lost = async {
                lost = Some(wait_for_loss(session, place, true, expired).await);
                Some(session.kill_deadline())
            };
            let ran = child::supervise_with_deadline(
                command,
                child::Environment::with(&variables),
                async || interrupt.next().await,
                lock_lost,
            )
            .await;
            if let Some(lost) = lost {
                return Err(lost);
            }
            ran.map(drop)
        }
        None => child::run(command, &variables).await,
    };

    if let Err(error) = leave(&mut session.client(), place).await {
        // The command has already run, so a failed release does not change the exit code.
        eprintln!("{key} will be released when its lease expires: {}", error.message);
    }
    ran.map(drop).map_err(|error| Failure::new(error.code, error.message))
}

fn expired() -> Failure {
    Failure::failed("session expired")
}
