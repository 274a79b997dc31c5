//! `register`: lists an instance of a service while this process runs and the instance's checks pass.
//!
//! The instance is a key on a lease, with JSON as Go's `naming/endpoints` writes it. A process that ends by itself has removed the key.
//! The checks run here, beside the service, so no member ever connects to an address that a client names.

mod check;
mod health;

use std::convert::Infallible;
use std::time::Duration;

use quorate_dns::instance::parse_address;
use quorate_go_compat::word;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::event::EventType;
use tokio::sync::Notify;
use tokio::time::sleep;
use tonic::Code;

use super::interrupt::Interrupt;
use super::live::Live;
use super::lock::canceled;
use super::queue::take;
use crate::ctl::client::{Client, NO_LEASE, Session};
use crate::ctl::failure::{CallError, Failure};
use crate::ctl::invocation::Invocation;
use crate::{child, notice};
use health::{Checks, Health};

/// The pause before another attempt to register.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// An instance, and the session that keeps it listed.
struct Registration {
    client: Client,
    key: String,
    value: String,
    ttl_seconds: i64,
    /// It is kept here, not in a future, so that its lease is revoked wherever the work is interrupted.
    session: Option<Session>,
    was_listed: bool,
    has_checks: bool,
}

/// `register`
pub(crate) async fn register(mut run: Invocation) -> Result<(), Failure> {
    let [service, instance, address, command @ ..] = run.words() else {
        return Err(Failure::arguments(
            "register takes a service, an instance and its address, and an optional command",
        ));
    };
    if service.is_empty() || service.ends_with('/') || instance.is_empty() || instance.contains('/') {
        return Err(Failure::arguments("a service does not end with a slash, and an instance has none"));
    }
    let ttl_seconds = run.values.int("ttl");
    if ttl_seconds <= 0 {
        return Err(Failure::arguments("--ttl is not a number of seconds above zero"));
    }

    let key = format!("{service}/{instance}");
    let value = serde_json::json!({ "Op": 0, "Addr": address, "Metadata": null }).to_string();
    let checks = Checks::read(&run.values, address)?;
    if parse_address(address).is_none() {
        notice::warn(format!(
            "{address:?} is not HOST or HOST:PORT, so DNS and templates will leave this instance out"
        ));
    }
    let command = command.to_vec();
    let (client, _) = run.waiting_client(None).await?;
    let mut interrupt = Interrupt::listen_for_all()?;

    // A command with checks must run before they can pass. Any other starts only when its instance is listed.
    let mut registration = Registration {
        client,
        key,
        value,
        ttl_seconds,
        session: None,
        was_listed: false,
        has_checks: checks.is_some(),
    };
    if checks.is_none() {
        tokio::select! {
            listed = registration.list() => listed?,
            () = interrupt.wait() => {
                let _ = registration.withdraw().await;
                return Err(canceled());
            }
        }
    }

    let mut health = Health::start(checks);
    let ended = if command.is_empty() {
        tokio::select! {
            Err(failure) = registration.keep(&mut health) => Err(failure),
            () = interrupt.wait() => Ok(()),
        }
    } else {
        registration.keep_beside(&command, &mut health, &mut interrupt).await
    };

    let (withdrawn, ()) = tokio::join!(registration.withdraw(), health.stop());
    match withdrawn {
        Err(error) if command.is_empty() => return ended.and(Err(error.into())),
        // The exit code is the command's.
        Err(error) => registration.warn_of_remaining(&error),
        Ok(()) => {}
    }
    ended
}

impl Registration {
    /// Runs a command, and keeps the instance listed until that has ended. If the instance cannot be listed, the command is ended.
    async fn keep_beside(
        &mut self,
        command: &[String],
        health: &mut Health,
        interrupt: &mut Interrupt,
    ) -> Result<(), Failure> {
        let refused = Notify::new();
        let child = child::supervise(command, &[], async || interrupt.next().await, refused.notified());
        tokio::pin!(child);

        tokio::select! {
            ran = &mut child => ran.map(drop).map_err(|fault| Failure::new(fault.code, fault.message)),
            Err(failure) = self.keep(health) => {
                refused.notify_one();
                let _ = child.await;
                Err(failure)
            }
        }
    }

    /// Keeps the instance listed exactly while it is healthy. Fails only if the first attempt to list it is refused.
    async fn keep(&mut self, health: &mut Health) -> Result<Infallible, Failure> {
        loop {
            health.passing().await;
            tokio::select! {
                Err(failure) = self.stay_listed() => return Err(failure),
                () = health.failing() => {}
            }

            match self.withdraw().await {
                Ok(()) => {
                    notice::report(format!("withdrawn {}", self.key));
                }
                Err(error) => self.warn_of_remaining(&error),
            }
        }
    }

    async fn stay_listed(&mut self) -> Result<Infallible, Failure> {
        loop {
            let Some(session) = &mut self.session else {
                self.list().await?;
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

    /// Writes the key on a new lease. A refusal at the first time is probably a mistake of the user, so it ends the command.
    /// With checks the service may already run, and a refusal that can pass is retried.
    async fn list(&mut self) -> Result<(), Failure> {
        while let Err(error) = self.put().await {
            // The lease ends by itself if this fails.
            let _ = self.withdraw().await;
            let may_pass = matches!(error.code, Code::Unavailable | Code::DeadlineExceeded | Code::ResourceExhausted);
            if !(self.was_listed || (may_pass && self.has_checks)) {
                return Err(error.into());
            }

            notice::warn(format!("not registered: {error}"));
            sleep(RETRY_PAUSE).await;
        }

        self.was_listed = true;
        notice::report(format!("registered {}", self.key));
        Ok(())
    }

    async fn put(&mut self) -> Result<(), CallError> {
        let session = self.session.insert(Session::start(self.client.clone(), self.ttl_seconds).await?);
        let mut client = session.client();

        let key = word::bytes(&self.key).into();
        let value = word::bytes(&self.value).into();
        let put = pb::PutRequest { key, value, lease: session.lease, ..Default::default() };
        client.insist(put, client.command_deadline()).await.map(drop)
    }

    /// Revokes the lease, which removes the key unless another process has taken it over.
    async fn withdraw(&mut self) -> Result<(), CallError> {
        match self.session.take() {
            Some(session) => session.close().await,
            None => Ok(()),
        }
    }

    fn warn_of_remaining(&self, error: &CallError) {
        notice::warn(format!("{} stays until its lease has ended: {}", self.key, error.message));
    }
}

/// Writes the key again whenever it is missing: a client may delete it, or another process of the same name may replace it and leave.
async fn restore(mut client: Client, key: &str, value: &str, lease: i64) -> Infallible {
    loop {
        // The session reports a lease that has ended.
        let Err(failure) = restore_until_error(&mut client, key, value, lease).await;
        if failure.message != NO_LEASE {
            notice::warn(format!("{key} is not looked after: {}", failure.message));
        }
        sleep(RETRY_PAUSE).await;
    }
}

async fn restore_until_error(client: &mut Client, key: &str, value: &str, lease: i64) -> Result<Infallible, Failure> {
    let range = pb::RangeRequest { key: word::bytes(key).into(), ..Default::default() };
    let (mut live, read) = Live::of_range(client.clone(), range, None).await?;
    let mut holder = read.kvs.first().map(|kv| kv.lease);
    loop {
        match holder {
            Some(holder) if holder == lease => {}
            Some(_) => notice::warn(format!("{key} was registered by another one; waiting for its end")),
            // If another process is faster, the watch reports its key.
            None => {
                take(client, word::bytes(key).into(), value, lease).await?;
            }
        }

        let before = holder;
        while holder == before {
            for event in live.next().await?.events {
                let Some(kv) = &event.kv else { continue };
                holder = (event.r#type() == EventType::Put).then_some(kv.lease);
            }
        }
    }
}
