//! Repeats the checks of an instance, and reports when it becomes healthy or unhealthy.

use std::time::Duration;

use quorate_go_compat::flags::Values;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::check::{Check, CheckError};
use quorate_cli_common::failure::Failure;
use quorate_cli_common::notice;

/// The checks that the flags ask for. All of them must pass.
pub(super) struct Checks {
    all: Vec<Check>,
    interval: Duration,
    timeout: Duration,
    /// The number of failures in a row after which a healthy instance is unhealthy.
    failures_max: u64,
}

/// The verdict of the checks.
pub(super) enum State {
    Unchecked,
    Passing,
    Failing(CheckError),
}

/// Whether an instance is healthy. One without checks always is.
pub(super) struct Health {
    state: watch::Receiver<State>,
    checking: Option<JoinHandle<()>>,
}

impl Checks {
    /// Returns `None` if the flags ask for no check.
    pub(super) fn read(values: &Values, address: &str) -> Result<Option<Self>, Failure> {
        let mut all = Vec::new();
        if values.is_set("check-tcp") {
            all.push(Check::tcp(address)?);
        }
        for url in values.each("check-http") {
            all.push(Check::http(url)?);
        }
        for line in values.each("check-command") {
            // An empty line would always pass.
            if line.trim().is_empty() {
                return Err(Failure::arguments("--check-command is empty"));
            }
            all.push(Check::Command(line.to_owned()));
        }

        if all.is_empty() {
            return match ["check-interval", "check-timeout", "check-failures"].iter().find(|name| values.is_given(name))
            {
                Some(name) => {
                    Err(Failure::arguments(format!("--{name} needs --check-tcp, --check-http or --check-command")))
                }
                None => Ok(None),
            };
        }

        let interval = values.duration("check-interval");
        let timeout = values.duration("check-timeout");
        let failures_max = values.uint("check-failures");
        if interval.is_zero() || timeout.is_zero() || failures_max == 0 {
            return Err(Failure::arguments(
                "--check-interval, --check-timeout and --check-failures must be above zero",
            ));
        }
        Ok(Some(Self { all, interval, timeout, failures_max }))
    }

    /// Runs the checks until the receiver is dropped.
    async fn repeat(self, state: watch::Sender<State>) {
        let mut failures = 0;
        let mut last_reason = String::new();
        loop {
            let began = Instant::now();
            let outcome = self.run(&state).await;
            if state.is_closed() {
                return;
            }

            let reason = outcome.as_ref().err().map(|error| error.text.clone()).unwrap_or_default();
            if !reason.is_empty() && reason != last_reason {
                notice::warn(format!("the check fails: {reason}"));
            }
            last_reason = reason;

            // A command's output alone is no news, since it may differ in each run.
            failures = if outcome.is_ok() { 0 } else { failures + 1 };
            let has_changed = match (&*state.borrow(), &outcome) {
                (State::Passing, _) => failures >= self.failures_max,
                (State::Failing(known), Err(error)) => known.text != error.text,
                _ => true,
            };
            if has_changed {
                state.send_replace(outcome.map_or_else(State::Failing, |()| State::Passing));
            }

            tokio::select! {
                () = sleep(self.interval.saturating_sub(began.elapsed())) => {}
                () = state.closed() => return,
            }
        }
    }

    async fn run(&self, state: &watch::Sender<State>) -> Result<(), CheckError> {
        for check in &self.all {
            check.run(self.timeout, state.closed()).await?;
        }
        Ok(())
    }
}

impl Health {
    /// Starts the checks. An instance with checks is unhealthy until they have passed.
    pub(super) fn start(checks: Option<Checks>) -> Self {
        let (sender, state) = watch::channel(if checks.is_none() { State::Passing } else { State::Unchecked });
        Self { state, checking: checks.map(|checks| tokio::spawn(checks.repeat(sender))) }
    }

    /// Returns a receiver of the verdicts. The checks go on until it is dropped.
    pub(super) fn subscribe(&self) -> watch::Receiver<State> {
        self.state.clone()
    }

    /// Returns when the instance is healthy.
    pub(super) async fn passing(&mut self) {
        self.wait_until(true).await;
    }

    /// Returns when the instance is unhealthy.
    pub(super) async fn failing(&mut self) {
        self.wait_until(false).await;
    }

    /// Ends the checks, and a command that one of them runs.
    pub(super) async fn stop(self) {
        drop(self.state);
        if let Some(checking) = self.checking {
            let _ = checking.await;
        }
    }

    async fn wait_until(&mut self, wanted: bool) {
        // Without checks there is no sender, and the state never changes.
        if self.state.wait_for(|state| matches!(state, State::Passing) == wanted).await.is_err() {
            std::future::pending().await
        }
    }
}
