//! The entry point of `ctl`: parses the command line, runs the command and returns the exit code.
//!
//! Only this file prints `Error:` and chooses the exit code.

use super::action::config;
use super::advice::{CommandTraits, advice};
use super::invocation::{Action, Invocation, QUORATE_PROGRAM};
use super::{lookup, tree};
use quorate_cli_common::command_line::select::{Selection, command_names, select};
use quorate_cli_common::command_line::{Called, complete, manual};
use quorate_cli_common::failure::{self, Failure};
use quorate_cli_common::print::write_out;

/// Runs etcdctl's commands; `arguments` are the words behind the program's name. Returns the exit code.
pub fn main(arguments: Vec<String>, called: Called) -> i32 {
    let program = match called {
        Called::AsEtcd => "etcdctl",
        Called::AsQuorate => QUORATE_PROGRAM,
    };
    let completions = match called {
        Called::AsEtcd => complete::respond(tree::root(program), &arguments),
        Called::AsQuorate => complete::respond_with(tree::root(program), &arguments, lookup::words),
    };
    let selection = match completions {
        Some(answer) => Selection::Help(answer),
        None => select(tree::root(program), program, &arguments),
    };
    finish(selection, program, &arguments)
}

/// Returns whether a word is a command of `quorate ctl`, or a flag that all its commands take.
pub fn has_command(word: &str) -> bool {
    let root = tree::root(QUORATE_PROGRAM);
    root.has_child(word) || root.inherited.iter().any(|flag| word.strip_prefix("--") == Some(flag.name))
}

pub fn manual_pages() -> Vec<manual::Page> {
    manual::pages(tree::root(QUORATE_PROGRAM), QUORATE_PROGRAM)
}

/// Does what was selected; returns the exit code.
fn finish(selection: Selection<Action>, program: &'static str, arguments: &[String]) -> i32 {
    let command = match &selection {
        Selection::Run(_, values) => CommandTraits::of(&command_names(tree::root(program), program, arguments), values),
        Selection::Help(_) | Selection::Refuse(_) => CommandTraits::default(),
    };

    let result = match selection {
        Selection::Run(action, values) => run(
            action,
            Invocation {
                values,
                program,
                root: tree::root(program),
                etcdctl_root: &tree::ROOT,
                is_long_running: false,
            },
        ),
        Selection::Help(text) => write_out(text.as_bytes()),
        Selection::Refuse(refusal) => {
            eprint!("{refusal}");
            // For `config diff`, the usual code means that the keys differ.
            return if is_config_diff(program, arguments) { config::DIFF_EXIT_ERROR } else { failure::SERVER };
        }
    };
    match result {
        Ok(()) => 0,
        Err(failure) => {
            if !failure.message.is_empty() {
                eprintln!("Error: {}", failure.message);
            }
            if program == QUORATE_PROGRAM
                && let Some(advice) = advice(&failure.message, command)
            {
                eprintln!("What to do: {advice}");
            }
            failure.code
        }
    }
}

/// Returns whether refused words were meant as `config diff`. An unknown flag takes the next word for its value, so the
/// words may lead to no command.
fn is_config_diff(program: &'static str, arguments: &[String]) -> bool {
    let names = command_names(tree::root(program), program, arguments);
    let words: Vec<&str> = arguments.iter().map(String::as_str).filter(|word| !word.starts_with('-')).collect();
    let names = if matches!(names[..], [] | ["config"]) { &words[..] } else { &names[..] };
    names.windows(2).any(|pair| pair == ["config", "diff"])
}

fn run(action: &Action, invocation: Invocation) -> Result<(), Failure> {
    // Spawned tasks get their own thread, so that a blocked write to the output cannot delay lease renewals.
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .map_err(|error| Failure::failed(format!("cannot start: {error}")))?;
    let result = runtime.block_on(action.start(invocation));
    // A thread that still waits for a line of input must not delay the exit.
    runtime.shutdown_background();
    quorate_cli_common::notice::flush();
    result
}

#[cfg(test)]
mod tests {
    use super::{QUORATE_PROGRAM, tree};
    use quorate_cli_common::command_line::usage::help;

    #[test]
    fn summaries_name_the_tool_as_it_was_called() {
        let shown = |program: &str| help(&[tree::root(program)], program);
        assert!(shown("etcdctl").contains("Use `etcdctl lease --help`"));
        let ours = shown(QUORATE_PROGRAM);
        assert!(ours.contains("Use `quorate ctl lease --help`") && !ours.contains("`etcdctl "), "{ours}");
        assert!(shown("etcdctl").contains("version of etcdctl") && ours.contains("version of quorate ctl"), "{ours}");
    }
}
