//! `config run`: runs a command with the keys below a prefix as its environment variables. With `--restart`, it
//! restarts the command after a change.

use std::cell::Cell;
use std::time::Duration;

use futures::FutureExt;
use quorate_go_compat::{counted, duration_text, word};
use tokio::sync::Notify;
use tokio::time::timeout;

use super::is_configuration;
use super::variables::{Rules, Variables};
use crate::action::debounce::Debounce;
use crate::action::pages::with_slash;
use crate::action::service_login::withheld;
use crate::action::watch_cache::WatchCache;
use crate::invocation::Invocation;
use quorate_cli_common::child::{self, ChildError, Environment, Stop};
use quorate_cli_common::failure::Failure;
use quorate_cli_common::interrupt::Interrupt;
use quorate_cli_common::notice;

/// Follows the keys, and keeps the last valid variables that were built from them.
struct Supervisor {
    cache: WatchCache,
    prefix: String,
    rules: Rules,
    debounce: Debounce,
    withheld: &'static [&'static str],
    variables: Variables,
    /// The last error from building the variables. It is kept so that it is printed only once.
    last_error: Option<String>,
}

/// `config run`
pub(crate) async fn run(mut invocation: Invocation) -> Result<(), Failure> {
    let (prefix, command) = match invocation.words() {
        [prefix, command @ ..]
            if !prefix.is_empty() && !command.is_empty() && invocation.values.words_before_dashes == Some(1) =>
        {
            (with_slash(prefix), command.to_vec())
        }
        _ => return Err(Failure::arguments("config run takes a prefix of keys, and a command after --")),
    };
    let restarts = invocation.values.is_set("restart");
    if let Some(name) = ["wait", "stop-timeout"].iter().find(|name| invocation.values.is_given(name) && !restarts) {
        return Err(Failure::arguments(format!("--{name} needs --restart")));
    }
    let (rules, debounce) = (Rules::read(&invocation.values), Debounce::read(&invocation.values)?);

    // A long-running process may start before its cluster.
    let (client, _) = if restarts { invocation.waiting_client(None).await? } else { invocation.client().await? };
    let deadline = client.command_deadline().filter(|_| !restarts);
    let (cache, _) = WatchCache::start_with_deadline(client, &prefix, deadline).await?;
    let leased = cache.keys().values().filter(|kv| !is_configuration(kv)).count();
    if leased > 0 {
        notice::warn(format!("skipped because they have leases: {}", counted(leased as u64, "key")));
    }

    // A busy lock must neither begin a quiet period nor extend it.
    let cache = cache.reporting_only(is_configuration);
    let withheld = withheld(&invocation.values, &command);
    let mut supervisor =
        Supervisor { cache, prefix, rules, debounce, withheld, variables: Variables::default(), last_error: None };
    supervisor.update().map_err(Failure::failed)?;

    if !restarts {
        notice::flush();
        let environment = Environment { variables: &supervisor.variables.pairs(), withheld };
        return Err(child_failure(child::replace_process(&command, environment)));
    }

    let mut interrupt = Interrupt::listen_for_all()?;
    while supervisor.supervise(&command, &mut interrupt, invocation.values.duration("stop-timeout")).await? {}
    Ok(())
}

impl Supervisor {
    /// Runs the command until it exits, or its variables change. Returns whether it is to start again.
    async fn supervise(
        &mut self,
        command: &[String],
        interrupt: &mut Interrupt,
        stop_timeout: Duration,
    ) -> Result<bool, Failure> {
        let (outdated, is_exiting) = (Notify::new(), Cell::new(false));
        let stops = async || {
            tokio::select! {
                () = outdated.notified() => Stop::Terminate,
                stop = interrupt.next() => match stop {
                    Stop::Terminate | Stop::Interrupt => {
                        is_exiting.set(true);
                        Stop::Terminate
                    }
                    Stop::Quit | Stop::Forward(_) => stop,
                },
            }
        };

        let (given, withheld) = (self.variables.clone(), self.withheld);
        let mut change = None;
        let kill_signal = async {
            let changed = self.changed().await;
            if is_exiting.get() {
                return std::future::pending().await;
            }
            if changed.is_ok() {
                notice::warn("the configuration has changed, restarting the command".to_owned());
            }
            change = Some(changed);
            outdated.notify_one();

            // Changes that arrive while the command exits need no second restart.
            let follow = async {
                while let Some(Ok(())) = change {
                    change = Some(self.changed().await);
                }
                std::future::pending::<()>().await;
            };
            let _ = timeout(stop_timeout, follow).await;
            notice::warn(format!("the command has not exited within {}, and is killed", duration_text(stop_timeout)));
        };
        let ran =
            child::supervise(command, Environment { variables: &given.pairs(), withheld }, stops, kill_signal).await;

        // A signal that arrived while the command exited is still pending.
        let is_exiting = is_exiting.get() || interrupt.wait().now_or_never().is_some();
        if change.transpose()?.is_none() || is_exiting {
            return ran.map(|_| false).map_err(child_failure);
        }
        self.update_or_warn();
        Ok(true)
    }

    /// Waits until a change of the keys changes the variables.
    async fn changed(&mut self) -> Result<(), Failure> {
        loop {
            self.cache.next().await?;
            self.debounce.wait(&mut self.cache).await?;
            if self.update_or_warn() {
                return Ok(());
            }
        }
    }

    /// Works like [`Self::update`], but only warns of an error. A mistake in the keys must not stop a running service.
    fn update_or_warn(&mut self) -> bool {
        let updated = self.update();
        if let Err(reason) = &updated
            && self.last_error.as_ref() != Some(reason)
        {
            notice::warn(format!("the command keeps its variables: {reason}"));
        }

        self.last_error = updated.clone().err();
        updated.unwrap_or(false)
    }

    /// Builds the variables from the cached keys, and returns whether they have changed.
    fn update(&mut self) -> Result<bool, String> {
        let start = word::bytes(&self.prefix).len();
        let settings = self.cache.keys().values().filter(|kv| is_configuration(kv));
        let settings: Vec<_> = settings.map(|kv| (&kv.key[start..], &kv.value[..])).collect();
        let mut variables = self.rules.variables(&settings)?;

        // A prefix that has lost all its settings was probably deleted by mistake, or is about to be filled again.
        if variables.values.is_empty() && !self.variables.values.is_empty() {
            return Err(format!("no key below {:?} makes a variable", self.prefix));
        }
        if settings.is_empty() {
            variables.warnings.insert(format!("there are no keys below {:?}", self.prefix));
        }
        variables.warnings.difference(&self.variables.warnings).cloned().for_each(notice::warn);

        let has_changed = variables.values != self.variables.values;
        self.variables = variables;
        Ok(has_changed)
    }
}

fn child_failure(error: ChildError) -> Failure {
    Failure::new(error.code, error.message)
}
