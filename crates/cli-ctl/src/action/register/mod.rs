//! `register`: lists an instance of a service while this process runs and the instance's checks pass.
//!
//! The instance is a key on a lease, with JSON as Go's `naming/endpoints` writes it. A process that exits normally has
//! removed the key. The checks run here, beside the service, so no member ever connects to an address that a client
//! names.

mod check;
mod failing;
mod health;
mod value;

pub(super) use failing::FAILING_PREFIX;
pub(super) use value::tags;

use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use futures::future::LocalBoxFuture;
use quorate_go_compat::word;
use quorate_proto::code::Code;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::mvccpb::event::EventType;
use quorate_store::kv::lock_queue::{QueueEntry, created_at, put};
use quorate_store::meta::timeline::PAUSE_LEASE;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::lock::canceled;
use super::server_error;
use super::watch_cache::WatchCache;
use crate::action::service_login::withheld;
use crate::client::{Client, Deadline, Session};
use crate::invocation::Invocation;
use failing::Report;
use health::{Checks, Health};
use quorate_cli_common::child::{Environment, Stop};
use quorate_cli_common::failure::{CallError, Failure};
use quorate_cli_common::interrupt::Interrupt;
use quorate_cli_common::{child, notice};

/// The pause before another attempt to register.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// An instance, and the session that keeps it registered.
struct Registration {
    client: Client,
    key: String,
    value: String,
    ttl_seconds: i64,
    /// The session is stored here and not in a future, so that its lease is revoked at whichever point the work is
    /// cancelled.
    session: Option<Session>,
    closing: Option<LocalBoxFuture<'static, Result<(), CallError>>>,
    was_registered: bool,
    has_checks: bool,
    /// The time for which clients may still send requests after the instance is deregistered.
    drain: Option<Duration>,
}

/// `register`
pub(crate) async fn register(mut invocation: Invocation) -> Result<(), Failure> {
    let [service, instance, address, command @ ..] = invocation.words() else {
        return Err(Failure::arguments(
            "register takes a service, an instance and its address, and an optional command",
        ));
    };
    if service.is_empty() || service.ends_with('/') || instance.is_empty() || instance.contains('/') {
        return Err(Failure::arguments(
            "a service name must not end with a slash, and an instance name must not contain one",
        ));
    }
    let ttl_seconds = invocation.values.int("ttl");
    if ttl_seconds <= 0 {
        return Err(Failure::arguments("--ttl must be a number of seconds above zero"));
    }
    if invocation.values.text("drain").starts_with('-') {
        return Err(Failure::arguments("--drain must not be negative"));
    }

    let key = format!("{service}/{instance}");
    let value = value::read(&invocation.values, address)?;
    let checks = Checks::read(&invocation.values, address)?;
    let command = command.to_vec();
    let (client, _) = invocation.waiting_client(None).await?;
    let mut interrupt = Interrupt::listen_for_all()?;
    let mut report = Report::new(client.clone(), &key, value.clone(), ttl_seconds);

    // A command with checks must run before they can pass. Without checks, it starts only after the instance is
    // registered.
    let mut registration = Registration {
        client,
        key,
        value: value.to_string(),
        ttl_seconds,
        session: None,
        closing: None,
        was_registered: false,
        has_checks: checks.is_some(),
        drain: invocation.values.is_given("drain").then(|| invocation.values.duration("drain")),
    };
    if checks.is_none() {
        tokio::select! {
            registered = registration.register() => registered?,
            () = interrupt.wait() => {
                let _ = registration.deregister().await;
                return Err(canceled());
            }
        }
    }

    let mut health = Health::start(checks);
    let reporting = report.follow(health.subscribe());
    let running = async {
        match command.is_empty() {
            true => registration.run_until_signal(&mut health, &mut interrupt).await,
            false => {
                registration
                    .run_with_command(&command, withheld(&invocation.values, &command), &mut health, &mut interrupt)
                    .await
            }
        }
    };
    let ended = tokio::select! {
        ended = running => ended,
        never = reporting => match never {},
    };

    let (deregistered, (), ()) = tokio::join!(registration.deregister(), report.remove(), health.stop());
    match deregistered {
        Err(error) if command.is_empty() => return ended.and(Err(error.into())),
        // The exit code is the command's.
        Err(error) => registration.warn_deregistration_failed(&error),
        Ok(()) => {}
    }
    ended
}

impl Registration {
    /// Keeps the instance registered until the process gets a signal to exit.
    async fn run_until_signal(&mut self, health: &mut Health, interrupt: &mut Interrupt) -> Result<(), Failure> {
        tokio::select! {
            Err(failure) = self.follow_health(health) => return Err(failure),
            () = interrupt.wait() => {}
        }

        tokio::select! {
            () = self.drain() => {}
            () = interrupt.wait() => {}
        }
        Ok(())
    }

    /// Runs a command, and keeps the instance registered until the command exits. If the registration is refused, the
    /// command is stopped.
    async fn run_with_command(
        &mut self,
        command: &[String],
        withheld: &[&str],
        health: &mut Health,
        interrupt: &mut Interrupt,
    ) -> Result<(), Failure> {
        let (refused, leaving, drained) = (Notify::new(), Notify::new(), Notify::new());

        // With `--drain`, the first signal to exit is held back from the command. A second one is not.
        let drains = self.drain.is_some();
        let mut is_leaving = false;
        let stops = async || loop {
            let stop = tokio::select! {
                stop = interrupt.next() => stop,
                () = drained.notified() => return Stop::Terminate,
            };
            if !(drains && matches!(stop, Stop::Terminate | Stop::Interrupt)) {
                return stop;
            }
            if std::mem::replace(&mut is_leaving, true) {
                return Stop::Terminate;
            }
            leaving.notify_one();
        };

        let refusal = async {
            tokio::select! {
                Err(failure) = self.follow_health(health) => return failure,
                () = leaving.notified() => {}
            }
            self.drain().await;
            drained.notify_one();
            std::future::pending().await
        };

        let child = child::supervise(command, Environment { variables: &[], withheld }, stops, refused.notified());
        tokio::pin!(child);

        tokio::select! {
            ran = &mut child => ran.map(drop).map_err(|error| Failure::new(error.code, error.message)),
            failure = refusal => {
                refused.notify_one();
                let _ = child.await;
                Err(failure)
            }
        }
    }

    /// Deregisters the instance, and gives clients the time of `--drain` to notice.
    async fn drain(&mut self) {
        let Some(time) = self.drain else { return };
        self.deregister_and_report().await;
        sleep(time).await;
    }

    /// Keeps the instance registered exactly while it is healthy. Fails only if the first registration is refused.
    async fn follow_health(&mut self, health: &mut Health) -> Result<Infallible, Failure> {
        loop {
            health.passing().await;
            tokio::select! {
                Err(failure) = self.stay_registered() => return Err(failure),
                () = health.failing() => {}
            }

            self.deregister_and_report().await;
        }
    }

    async fn stay_registered(&mut self) -> Result<Infallible, Failure> {
        loop {
            let Some(session) = &mut self.session else {
                self.register().await?;
                continue;
            };

            let (key, value, lease) = (&self.key, &self.value, session.lease);
            tokio::select! {
                never = session.following(|client| restore(client, key, value, lease)) => match never {},
                () = session.lost() => notice::warn(format!("lost {}, registering again", self.key)),
            }
            self.session = None;
        }
    }

    /// Writes the key on a new lease. An error at the first registration is probably a mistake of the user, so it is
    /// fatal. With checks the service may already run, so a transient error is retried even then.
    async fn register(&mut self) -> Result<(), Failure> {
        let takeover = if self.was_registered { Takeover::OwnValue } else { Takeover::Always };
        while let Err(error) =
            put_on_lease(&mut self.session, &self.client, self.ttl_seconds, &self.key, &self.value, takeover).await
        {
            // The lease expires by itself if this fails.
            let _ = self.deregister().await;
            let is_transient =
                matches!(error.code, Code::Unavailable | Code::DeadlineExceeded | Code::ResourceExhausted);
            if !(self.was_registered || (is_transient && self.has_checks)) {
                return Err(error.into());
            }

            notice::warn(format!("not registered: {error}"));
            sleep(RETRY_PAUSE).await;
        }

        self.was_registered = true;
        notice::report(format!("registered {}", self.key));
        Ok(())
    }

    /// Revokes the lease, which removes the key unless another process has taken it over. If the future is dropped, the
    /// next call completes its work.
    async fn deregister(&mut self) -> Result<(), CallError> {
        if let Some(session) = self.session.take() {
            self.closing = Some(Box::pin(session.close()));
        }

        let Some(closing) = &mut self.closing else { return Ok(()) };
        let closed = closing.await;
        self.closing = None;
        closed
    }

    async fn deregister_and_report(&mut self) {
        match self.deregister().await {
            Ok(()) => notice::report(format!("withdrawn {}", self.key)),
            Err(error) => self.warn_deregistration_failed(&error),
        }
    }

    fn warn_deregistration_failed(&self, error: &CallError) {
        notice::warn(format!("{} stays until its lease expires: {}", self.key, error.message));
    }
}

/// Which existing key a write replaces.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Takeover {
    Always,
    /// Only one with the same value. While this process was cut off or unhealthy, a successor may have taken its name.
    OwnValue,
}

/// Writes a key on the lease of a session, which is started if there is none.
async fn put_on_lease<'a>(
    session: &'a mut Option<Session>,
    client: &Client,
    ttl_seconds: i64,
    key: &str,
    value: &str,
    takeover: Takeover,
) -> Result<&'a mut Session, CallError> {
    let session = match session {
        Some(session) => session,
        None => session.insert(Session::start(client.clone(), ttl_seconds).await?),
    };
    let mut client = session.client();

    let (key, value): (Bytes, Bytes) = (word::bytes(key).into(), word::bytes(value).into());
    let put = pb::PutRequest { key, value, lease: session.lease, ..Default::default() };
    if takeover == Takeover::OwnValue {
        match put_unless_taken(&mut client, put.clone()).await {
            // A user who may only write the key cannot compare it.
            Err(error) if error.code == Code::PermissionDenied => {}
            written => return written.map(|()| session),
        }
    }
    client.call_idempotent(put, client.command_deadline()).await.map(|_| session)
}

/// Writes a key, unless it exists with another value.
async fn put_unless_taken(client: &mut Client, put: pb::PutRequest) -> Result<(), CallError> {
    let deadline = client.command_deadline();
    if !are_locks_paused(client, deadline).await? {
        return client.call_idempotent(unless_taken(&put.key, put.value, put.lease), deadline).await.map(drop);
    }

    let found = client.call(pb::RangeRequest { key: put.key.clone(), ..Default::default() }, deadline).await?;
    if found.kvs.iter().all(|kv| kv.value == put.value) {
        client.call_idempotent(put, deadline).await?;
    }
    Ok(())
}

/// Returns whether a recovered cluster holds back the transactions that attach a key to a lease. It lets plain puts pass, and a
/// registration is no lock, so it then compares and writes in two steps.
async fn are_locks_paused(client: &mut Client, deadline: Deadline) -> Result<bool, CallError> {
    let lease = client.call(pb::LeaseTimeToLiveRequest { id: PAUSE_LEASE, keys: false }, deadline).await?;
    Ok(lease.ttl >= 0)
}

/// Returns the transaction that writes a key, unless it exists with another value.
fn unless_taken(key: &Bytes, value: Bytes, lease: i64) -> pb::TxnRequest {
    let is_own = pb::Compare {
        target: CompareTarget::Value as i32,
        target_union: Some(TargetUnion::Value(value.clone())),
        ..created_at(key, 0)
    };
    let create = pb::RequestOp { request: Some(Request::RequestTxn(QueueEntry::create(key, value.clone(), lease))) };
    pb::TxnRequest { compare: vec![is_own], success: vec![put(key, value, lease)], failure: vec![create] }
}

/// Writes the key again whenever it is missing: a client may delete it, or another process of the same name may replace
/// it and leave.
async fn restore(mut client: Client, key: &str, value: &str, lease: i64) -> Infallible {
    loop {
        // The session reports a lease that has expired.
        let Err(failure) = restore_until_error(&mut client, key, value, lease).await;
        if !server_error::is_lease_not_found(&failure.message) {
            notice::warn(format!("cannot watch {key}: {}", failure.message));
        }
        sleep(RETRY_PAUSE).await;
    }
}

async fn restore_until_error(client: &mut Client, key: &str, value: &str, lease: i64) -> Result<Infallible, Failure> {
    let range = pb::RangeRequest { key: word::bytes(key).into(), ..Default::default() };
    let (mut cache, read) = WatchCache::of_range(client.clone(), range, None).await?;
    let mut holder = read.kvs.first().map(|kv| kv.lease);
    loop {
        match holder {
            Some(holder) if holder == lease => {}
            Some(_) => {
                notice::warn(format!("{key} was registered by another process; waiting until that registration ends"))
            }
            // If another process is faster, the watch reports its key.
            None => {
                let (key, value): (Bytes, Bytes) = (word::bytes(key).into(), word::bytes(value).into());
                if are_locks_paused(client, None).await? {
                    client.call_idempotent(pb::PutRequest { key, value, lease, ..Default::default() }, None).await?;
                } else {
                    client.call_idempotent(QueueEntry::create(&key, value, lease), None).await?;
                }
            }
        }

        let before = holder;
        while holder == before {
            for event in cache.next().await?.events {
                let Some(kv) = &event.kv else { continue };
                holder = (event.r#type() == EventType::Put).then_some(kv.lease);
            }
        }
    }
}
