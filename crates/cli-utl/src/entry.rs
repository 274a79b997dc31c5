//! The entry points of `utl` and `backup`.

use super::tree::ROOT;
use super::{OWN_PROGRAM, backup};
use quorate_cli_common::command_line::execute::execute;
use quorate_cli_common::command_line::{Called, manual};

/// Returns whether a word is a command of `quorate utl`.
pub fn has_command(word: &str) -> bool {
    ROOT.has_child(word)
}

pub fn manual_pages() -> Vec<manual::Page> {
    manual::pages(&ROOT, OWN_PROGRAM)
}

pub fn backup_manual_pages() -> Vec<manual::Page> {
    manual::pages(&backup::ROOT, backup::PROGRAM)
}

/// Runs the commands of `quorate backup`; as [`main`].
pub fn backup_main(arguments: Vec<String>) -> i32 {
    execute(&backup::ROOT, backup::PROGRAM, &arguments)
}

/// Runs etcdutl's commands; `arguments` are the words after the program's name. Returns the exit code.
pub fn main(arguments: Vec<String>, called: Called) -> i32 {
    let program = match called {
        Called::AsEtcd => "etcdutl",
        Called::AsQuorate => OWN_PROGRAM,
    };
    execute(&ROOT, program, &arguments)
}
