//! From the words of the command line to the exit code.
//!
//! Not here: what commands do. The invariant: this is the only place that prints `Error:` and chooses the exit code.

use std::sync::Arc;

use super::action::password;
use super::advice::advice;
use super::client::{Call, Client, check_names, look_up};
use super::failure::{self, Failure};
use super::print::{Printer, write_out};
use super::settings::{self, Settings, World};
use super::tree::{self, Action};
use crate::command_line::select::{Selection, select};
use crate::command_line::{Called, complete, manual};
use quorate_text::flags::Values;

/// One run of a command: what its words said, and what it is called.
pub(crate) struct Invocation {
    pub(crate) values: Values,
    /// The command path that help and hints name.
    pub(crate) program: &'static str,
}

impl Invocation {
    /// The words that are no flags.
    pub(crate) fn words(&self) -> &[String] {
        &self.values.words
    }

    /// The words of a command that takes a fixed number of them; `refusal` is the error for another number.
    pub(crate) fn exactly<const N: usize>(&self, refusal: &str) -> Result<[String; N], Failure> {
        self.words().to_vec().try_into().map_err(|_| Failure::arguments(refusal))
    }

    /// Reads the global flags.
    ///
    /// # Errors
    /// As [`Settings::read`].
    pub(crate) fn settings(&mut self) -> Result<Arc<Settings>, Failure> {
        let world = World {
            variable: &|variable| std::env::var(variable).ok(),
            ask: &password::ask,
            discover: &|discovery| discovery.endpoints(look_up),
        };
        let mut settings = Settings::read(&mut self.values, &world)?;
        settings.speaks_plainly = self.program == tree::OWN_PROGRAM;
        settings.gives_up_early = settings.speaks_plainly && !self.values.is_given("command-timeout");
        tell_unknown_variables(&self.values);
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

    /// Sends the one request of a command about users or roles, if its `names` are text; gives the reply and a printer for it.
    pub(crate) async fn ask_about<R: Call>(
        &mut self,
        names: &[&str],
        request: R,
    ) -> Result<(R::Reply, Printer), Failure> {
        let (mut client, printer) = self.client().await?;
        check_names(names)?;
        Ok((client.call_patiently(request).await?, printer))
    }
}

/// Says which variables look like flags and are none, in the form of the log lines of etcd's client.
fn tell_unknown_variables(values: &Values) {
    for (name, value) in std::env::vars_os() {
        let (name, value) = (name.to_string_lossy(), value.to_string_lossy());
        if settings::is_unknown_variable(&name, &values.inherited) {
            let text = serde_json::Value::from(format!("{name}={value}"));
            eprintln!(
                "{{\"level\":\"warn\",\"msg\":\"unrecognized environment variable\",\"environment-variable\":{text}}}"
            );
        }
    }
}

/// The printer that the settings ask for.
pub(crate) fn printer(settings: &Settings) -> Printer {
    Printer { format: settings.format, hex: settings.hex, values_only: false }
}

/// Runs etcdctl's commands; `arguments` are the words behind the program's name. Answers the exit code.
pub fn main(arguments: Vec<String>, called: Called) -> i32 {
    let program = match called {
        Called::AsEtcd => "etcdctl",
        Called::AsQuorate => tree::OWN_PROGRAM,
    };
    let selection = match complete::answer(tree::root(program), &arguments) {
        Some(answer) => Selection::Help(answer),
        None => select(tree::root(program), program, &arguments),
    };
    finish(selection, program)
}

pub(crate) fn manual_pages() -> Vec<manual::Page> {
    manual::pages(tree::root(tree::OWN_PROGRAM), tree::OWN_PROGRAM)
}

/// Does what was selected; answers the exit code.
pub(crate) fn finish(selection: Selection<Action>, program: &'static str) -> i32 {
    let names_revision =
        matches!(&selection, Selection::Run(_, values) if ["rev", "at"].iter().any(|name| values.is_given(name)));
    let result = match selection {
        Selection::Run(action, values) => run(action, Invocation { values, program }),
        Selection::Help(text) => write_out(text.as_bytes()),
        Selection::UnknownTopic(text) => {
            eprint!("{text}");
            return 0;
        }
        Selection::Refuse(refusal) => {
            eprint!("{refusal}");
            return failure::SERVER;
        }
    };
    match result {
        Ok(()) => 0,
        Err(failure) => {
            if !failure.message.is_empty() {
                eprintln!("Error: {}", failure.message);
            }
            if program == tree::OWN_PROGRAM
                && let Some(advice) = advice(&failure.message, names_revision)
            {
                eprintln!("What to do: {advice}");
            }
            failure.code
        }
    }
}

fn run(action: &Action, invocation: Invocation) -> Result<(), Failure> {
    // What is renewed must not wait for somebody to read what is printed: tasks have a thread of their own.
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .map_err(|error| Failure::failed(format!("cannot start: {error}")))?;
    let result = runtime.block_on(action.start(invocation));
    // A thread that still waits for a line of input must not hold up the end.
    runtime.shutdown_background();
    result
}

#[cfg(test)]
mod tests {
    use super::tree;
    use crate::command_line::usage::help;

    #[test]
    fn summaries_name_the_tool_as_it_was_called() {
        let shown = |program: &str| help(&[tree::root(program)], program);
        assert!(shown("etcdctl").contains("Use `etcdctl lease --help`"));
        let ours = shown(tree::OWN_PROGRAM);
        assert!(ours.contains("Use `quorate ctl lease --help`") && !ours.contains("`etcdctl "), "{ours}");
    }
}
