//! Runs a command from a tree whose commands are plain functions, as those of `utl`, `backup`, `init` and `cert` are.

use super::select::{Refusal, Selection, UnknownTopic, help_topic, select, usage_for};
use super::tree::Command;
use super::{complete, shell};
use crate::failure::Failure;
use quorate_go_compat::flags::Values;

/// The work that a command performs.
#[derive(Clone, Copy)]
pub enum Action {
    Help,
    /// Prints the version. The function gets the name by which the program was called.
    Version(fn(&str)),
    /// Writes the script by which a shell completes commands and flags.
    Completion,
    /// A command whose flags and words are checked first.
    Run {
        /// Flags that must be given.
        required: &'static [&'static str],
        /// How many words it takes, if that is fixed.
        words: Option<usize>,
        run: fn(&Values) -> Result<(), Failure>,
    },
}

pub const fn run(run: fn(&Values) -> Result<(), Failure>) -> Action {
    Action::Run { required: &[], words: None, run }
}

/// Parses the words after the name `program`, runs the command that they select, and returns the exit code.
pub fn execute(root: &'static Command<Action>, program: &'static str, arguments: &[String]) -> i32 {
    if let Some(answer) = complete::respond(root, arguments) {
        print!("{answer}");
        return 0;
    }
    let (action, values) = match select(root, program, arguments) {
        Selection::Run(action, values) => (*action, values),
        selection => return show(selection, program),
    };
    let usage_error = |message| refuse(&Refusal { message, advice: usage_for(root, program, arguments) }, program);
    match action {
        Action::Help => {
            match help_topic(root, program, &values.words) {
                Ok(text) => print!("{text}"),
                Err(UnknownTopic(text)) => eprint!("{text}"),
            }
            0
        }
        Action::Version(print_version) => {
            print_version(program);
            0
        }
        Action::Completion => match shell::write(&values.words, program) {
            Ok(script) => {
                print!("{script}");
                0
            }
            Err(message) => usage_error(message),
        },
        Action::Run { required, words, run } => {
            if let Some(message) = check_arguments(&values, required, words) {
                return usage_error(message);
            }
            match run(&values) {
                Ok(()) => 0,
                Err(Failure { code, message }) => {
                    if !message.is_empty() {
                        eprintln!("Error: {message}");
                    }
                    code
                }
            }
        }
    }
}

/// An error in the arguments or flags of a command, with cobra's message.
fn check_arguments(values: &Values, required: &[&str], words: Option<usize>) -> Option<String> {
    if let Some(count) = words.filter(|count| *count != values.words.len()) {
        return Some(format!("accepts {count} arg(s), received {}", values.words.len()));
    }
    let missing: Vec<String> =
        required.iter().filter(|name| !values.is_given(name)).map(|name| format!("\"{name}\"")).collect();
    (!missing.is_empty()).then(|| format!("required flag(s) {} not set", missing.join(", ")))
}

fn show(selection: Selection<Action>, program: &str) -> i32 {
    match selection {
        Selection::Run(..) => 0,
        Selection::Help(text) => {
            print!("{text}");
            0
        }
        Selection::Refuse(refusal) => refuse(&refusal, program),
    }
}

/// Prints why the command line is invalid. etcdutl prints the reason twice.
fn refuse(refusal: &Refusal, program: &str) -> i32 {
    eprint!("{refusal}");
    if program == "etcdutl" {
        eprintln!("Error: {}", refusal.message);
    }
    1
}
