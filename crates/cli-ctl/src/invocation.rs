//! The input of every command: its flags and arguments, and the client and printer that the global flags describe.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::client::{Call, Client, check_names};
use super::settings::{self, Environment, Settings};
use quorate_cli_common::command_line::tree::{AsyncAction, Command};
use quorate_cli_common::failure::Failure;
use quorate_cli_common::password;
use quorate_cli_common::print::Printer;
use quorate_dns::look_up;
use quorate_go_compat::flags::Values;
use quorate_go_compat::secrets::HIDDEN;

/// The command path under this program's own name.
pub(crate) const QUORATE_PROGRAM: &str = "quorate ctl";

/// The function that runs for a command.
pub(crate) type Action = &'static dyn AsyncAction<Invocation, Failure>;

/// One run of a command: its flags and arguments, and the name by which the program was called.
pub(crate) struct Invocation {
    pub values: Values,
    /// The command path that help and hints name.
    pub program: &'static str,
    /// The tree of this program's commands, for those that describe other commands.
    pub root: &'static Command<Action>,
    /// The tree of etcdctl's commands. Lines that are typed into `txn` and `watch` have its syntax.
    pub(crate) etcdctl_root: &'static Command<Action>,
    /// A command that runs until it is stopped sets this before it reads its settings. All others give up in an outage.
    pub(crate) is_long_running: bool,
}

impl Invocation {
    /// Returns the positional arguments.
    pub(crate) fn words(&self) -> &[String] {
        &self.values.words
    }

    /// Fails if there are more than `count` positional arguments. Under its own name, etcdctl drops them without a word.
    pub(crate) fn refuse_words_after(&self, count: usize, advice: &str) -> Result<(), Failure> {
        self.refuse_extra(self.words(), count, advice)
    }

    /// The same for the words of another line than the command's.
    pub(crate) fn refuse_extra(&self, words: &[String], count: usize, advice: &str) -> Result<(), Failure> {
        match self.program == QUORATE_PROGRAM && words.len() > count {
            true => Err(Failure::arguments(format!("too many arguments: {advice}"))),
            false => Ok(()),
        }
    }

    /// Returns the positional arguments if there are exactly `N`, and otherwise fails with `usage_error`.
    pub(crate) fn exact_arguments<const N: usize>(&self, usage_error: &str) -> Result<[String; N], Failure> {
        self.words().to_vec().try_into().map_err(|_| Failure::arguments(usage_error))
    }

    /// Reads the global flags.
    ///
    /// # Errors
    /// As [`Settings::read`].
    pub(crate) fn settings(&mut self) -> Result<Arc<Settings>, Failure> {
        let environment = Environment {
            variable: &|variable| std::env::var(variable).ok(),
            prompt: &password::prompt,
            discover: &|discovery| discovery.endpoints(look_up),
        };
        let mut settings = Settings::read(&mut self.values, &environment)?;
        settings.is_quorate_ctl = self.program == QUORATE_PROGRAM;
        settings.fails_fast = settings.is_quorate_ctl && !self.values.is_given("command-timeout");
        settings.is_long_running = self.is_long_running;
        warn_of_unknown_variables(&self.values);
        Ok(Arc::new(settings))
    }

    /// Reads the global flags and makes a client and a printer by them.
    ///
    /// # Errors
    /// As [`Invocation::settings`] and [`Client::new`].
    pub(crate) async fn client(&mut self) -> Result<(Client, Printer), Failure> {
        let settings = self.settings()?;
        let client = Client::new(&settings).await?;
        Ok((client, printer(&settings)))
    }

    /// Works like [`Invocation::client`], for a long-running command, which may start before its cluster: its login waits, too, for at
    /// most `limit`. Under etcd's name it does not, since etcdctl's does not.
    ///
    /// # Errors
    /// As [`Invocation::client`].
    pub(crate) async fn waiting_client(&mut self, limit: Option<Duration>) -> Result<(Client, Printer), Failure> {
        self.is_long_running = true;
        if self.program != QUORATE_PROGRAM {
            return self.client().await;
        }

        let settings = self.settings()?;
        let deadline =
            limit.and_then(|limit| Instant::now().checked_add(limit.saturating_add(settings.command_timeout)));
        Ok((Client::waiting(&settings, deadline).await?, printer(&settings)))
    }

    /// Checks that `names` are valid UTF-8, and sends the only request of a command about users or roles. Returns the
    /// reply and a printer for it.
    pub(crate) async fn send_auth_request<R: Call>(
        &mut self,
        names: &[&str],
        request: R,
    ) -> Result<(R::Reply, Printer), Failure> {
        let (mut client, printer) = self.client().await?;
        check_names(names)?;
        Ok((client.call_without_deadline(request).await?, printer))
    }
}

/// Warns of `ETCDCTL_` variables that match no flag, in the log format of etcd's client.
fn warn_of_unknown_variables(values: &Values) {
    // The value is not shown, because the name may be a misspelling of `ETCDCTL_PASSWORD`.
    for (name, _) in std::env::vars_os() {
        let name = name.to_string_lossy();
        if settings::is_unknown_variable(&name, &values.inherited) {
            let text = serde_json::Value::from(format!("{name}={HIDDEN}"));
            eprintln!(
                "{{\"level\":\"warn\",\"msg\":\"unrecognized environment variable\",\"environment-variable\":{text}}}"
            );
        }
    }
}

/// The printer that the settings ask for.
pub(crate) fn printer(settings: &Settings) -> Printer {
    Printer { format: settings.format, hex: settings.hex, values_only: false, release: settings.release }
}
