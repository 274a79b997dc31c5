//! An instance that is registered only while its check passes.
//!
//! The check runs in a loop of its own, so that a store that does not answer delays no check. A second loop starts a
//! presence when the instance becomes healthy, and stops it when the instance becomes unhealthy.

use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::check::Check;
use crate::ephemeral::{Presence, Standing};
use crate::error::{Error, Result};
use crate::namespace::{Namespace, check_part};
use crate::registry::Instance;
use crate::session::SessionOptions;
use crate::task::Task;

/// The state of an instance with a check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Listing {
    /// The check has not failed, but the key is not there: the first check runs, the store does not answer, or another
    /// process has the name.
    Pending,
    /// Clients can discover the instance.
    Listed,
    /// The check fails, for this reason. The key is gone, or ends with its lease if the store does not answer.
    Unhealthy(String),
}

/// An instance that is listed while its check passes. Dropping it takes it out in the background.
///
/// ```no_run
/// # use quorate_client::*;
/// # async fn example(namespace: Namespace) -> Result<()> {
/// let check = Check::http("http://10.0.0.7/health")?;
/// let instance = Instance::at("10.0.0.7:80");
/// let mut registration = namespace.register_checked("web", "host-7", &instance, check, SessionOptions::default())?;
/// loop {
///     println!("{:?}", registration.changed().await?);
/// }
/// # }
/// ```
pub struct CheckedRegistration {
    listing: watch::Receiver<Result<Listing>>,
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

/// The newest verdict of the check. It is `None` before the first one.
type Health = watch::Receiver<Option<std::result::Result<(), String>>>;

/// The task that makes the key follow the check.
struct Lister {
    namespace: Namespace,
    path: String,
    value: Vec<u8>,
    options: SessionOptions,
    health: Health,
    listing: watch::Sender<Result<Listing>>,
    /// It is kept here, so that it can be stopped wherever the work is interrupted.
    presence: Option<Presence>,
}

impl Namespace {
    /// Registers an instance whenever its check passes, and withdraws it whenever the check fails. Returns at once.
    ///
    /// # Errors
    /// A name is invalid, or a time or the number of failures is zero.
    pub fn register_checked(
        &self,
        service: &str,
        name: &str,
        instance: &Instance,
        check: Check,
        options: SessionOptions,
    ) -> Result<CheckedRegistration> {
        check_part(name)?;
        let path = format!("{service}/{name}");
        self.key(&path)?;
        if options.ttl.is_zero() || check.interval.is_zero() || check.timeout.is_zero() || check.failures == 0 {
            return Err(Error::InvalidSetting("a time or the number of failures of a checked instance is zero"));
        }

        let (verdicts, health) = watch::channel(None);
        let checking = Task::spawn(repeat(check, verdicts));
        let (reports, listing) = watch::channel(Ok(Listing::Pending));
        let value = instance.stored();
        let mut lister =
            Lister { namespace: self.clone(), path, value, options, health, listing: reports, presence: None };

        let (stop, stopped) = oneshot::channel();
        let task = tokio::spawn(async move {
            tokio::select! {
                _ = stopped => {}
                Err(error) = lister.run() => drop(lister.listing.send_replace(Err(error))),
            }
            drop(checking);
            lister.withdraw().await;
        });
        Ok(CheckedRegistration { listing, stop, task })
    }
}

impl CheckedRegistration {
    /// Returns the state at this moment.
    ///
    /// # Errors
    /// The registration has ended, because the store refused it or the check panicked.
    pub fn listing(&self) -> Result<Listing> {
        self.listing.borrow().clone()
    }

    /// Waits for a change, and returns the newest state.
    ///
    /// # Errors
    /// As [`Self::listing`].
    pub async fn changed(&mut self) -> Result<Listing> {
        let has_ended = self.listing.changed().await.is_err();
        let listing = self.listing.borrow_and_update().clone()?;
        if has_ended { Err(Error::Stopped) } else { Ok(listing) }
    }

    /// Takes the instance out, and waits until that is done.
    pub async fn deregister(self) {
        drop(self.stop);
        let _ = self.task.await;
    }
}

impl Lister {
    async fn run(&mut self) -> Result<()> {
        loop {
            let verdict = self.health.borrow_and_update().clone();
            match verdict {
                None => {}
                Some(Ok(())) if self.presence.is_some() => {}
                Some(Ok(())) => {
                    self.presence =
                        Some(self.namespace.presence(&self.path, self.value.clone(), self.options.clone())?);
                    self.report(Listing::Pending);
                }
                Some(Err(reason)) => {
                    self.withdraw().await;
                    self.report(Listing::Unhealthy(reason));
                }
            }

            let standing = tokio::select! {
                changed = self.health.changed() => changed.map(|()| None).map_err(|_| Error::Stopped)?,
                Some(standing) = async { Some(self.presence.as_mut()?.changed().await) } => Some(standing?),
            };
            match standing {
                Some(Standing::Present { .. }) => self.report(Listing::Listed),
                Some(Standing::Absent | Standing::Taken { .. }) => self.report(Listing::Pending),
                None => {}
            }
        }
    }

    async fn withdraw(&mut self) {
        if let Some(presence) = self.presence.take() {
            presence.stop().await;
        }
    }

    fn report(&self, listing: Listing) {
        let is_new = self.listing.borrow().as_ref().is_ok_and(|old| *old != listing);
        if is_new {
            drop(self.listing.send_replace(Ok(listing)));
        }
    }
}

/// Runs the check again and again. An instance that has never passed is unhealthy at its first failure.
async fn repeat(mut check: Check, verdicts: watch::Sender<Option<std::result::Result<(), String>>>) {
    let mut failures = check.failures;
    loop {
        let began = Instant::now();
        let verdict = check.run().await;

        failures = if verdict.is_ok() { 0 } else { failures.saturating_add(1) };
        if failures == 0 || failures >= check.failures {
            verdicts.send_replace(Some(verdict));
        }
        sleep(check.interval.saturating_sub(began.elapsed())).await;
    }
}
