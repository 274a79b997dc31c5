//! The kinds of commands that the tree holds.

use quorate_cli_common::failure::Failure;
use quorate_go_compat::flags::Values;

/// The command path under this program's own name.
pub(super) const OWN_PROGRAM: &str = "quorate utl";

/// The work that a command performs.
#[derive(Clone, Copy)]
pub(super) enum Action {
    Help,
    Version,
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

pub(super) const fn run(run: fn(&Values) -> Result<(), Failure>) -> Action {
    Action::Run { required: &[], words: None, run }
}
