//! The entry points of `utl`, `backup`, `init` and `cert`.
//!
//! Each parses the command line against its tree of commands, runs the command and returns the exit code.

use super::action::{Action, OWN_PROGRAM};
use super::tree::ROOT;
use super::{backup, setup};
use quorate_cli_common::API_VERSION;
use quorate_cli_common::command_line::select::{Refusal, Selection, UnknownTopic, help_topic, select, usage_for};
use quorate_cli_common::command_line::tree::Command;
use quorate_cli_common::command_line::{Called, complete, manual, shell};
use quorate_cli_common::failure::Failure;
use quorate_go_compat::flags::Values;

/// Returns whether a word is a command of `quorate utl`.
pub fn knows(word: &str) -> bool {
    ROOT.has_child(word)
}

pub fn manual_pages() -> Vec<manual::Page> {
    manual::pages(&ROOT, OWN_PROGRAM)
}

pub fn backup_manual_pages() -> Vec<manual::Page> {
    manual::pages(&backup::ROOT, backup::PROGRAM)
}

pub fn setup_manual_pages() -> Vec<manual::Page> {
    [manual::pages(&setup::INIT, setup::INIT_PROGRAM), manual::pages(&setup::CERT, setup::CERT_PROGRAM)].concat()
}

/// Runs `quorate init`; as [`main`].
pub fn init_main(arguments: &[String]) -> i32 {
    choose(&setup::INIT, setup::INIT_PROGRAM, arguments)
}

/// Runs the commands of `quorate cert`; as [`main`].
pub fn cert_main(arguments: &[String]) -> i32 {
    choose(&setup::CERT, setup::CERT_PROGRAM, arguments)
}

/// Runs the commands of `quorate backup`; as [`main`].
pub fn backup_main(arguments: Vec<String>) -> i32 {
    choose(&backup::ROOT, backup::PROGRAM, &arguments)
}

/// Runs etcdutl's commands; `arguments` are the words after the program's name. Returns the exit code.
pub fn main(arguments: Vec<String>, called: Called) -> i32 {
    let program = match called {
        Called::AsEtcd => "etcdutl",
        Called::AsQuorate => OWN_PROGRAM,
    };
    choose(&ROOT, program, &arguments)
}

fn choose(root: &'static Command<Action>, program: &'static str, arguments: &[String]) -> i32 {
    if let Some(answer) = complete::answer(root, arguments) {
        print!("{answer}");
        return 0;
    }
    let (action, values) = match select(root, program, arguments) {
        Selection::Run(action, values) => (*action, values),
        selection => return show(selection, program),
    };
    let misused = |message| refuse(&Refusal { message, advice: usage_for(root, program, arguments) }, program);
    match action {
        Action::Help => {
            match help_topic(root, program, &values.words) {
                Ok(text) => print!("{text}"),
                Err(UnknownTopic(text)) => eprint!("{text}"),
            }
            0
        }
        Action::Version => {
            if program == OWN_PROGRAM {
                println!("quorate version: {}", env!("CARGO_PKG_VERSION"));
            }
            println!("etcdutl version: {}\nAPI version: {API_VERSION}", quorate_net::version::ETCD);
            0
        }
        Action::Completion => match shell::write(&values.words, program) {
            Ok(script) => {
                print!("{script}");
                0
            }
            Err(message) => misused(message),
        },
        Action::Run { required, words, run } => {
            if let Some(message) = misuse(&values, required, words) {
                return misused(message);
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

/// What is wrong with the words and flags of a command, in cobra's words.
fn misuse(values: &Values, required: &[&str], words: Option<usize>) -> Option<String> {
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
    if program == ROOT.name() {
        eprintln!("Error: {}", refusal.message);
    }
    1
}
