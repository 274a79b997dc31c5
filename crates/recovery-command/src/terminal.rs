//! Prints the lines of `quorate recover`, and asks the operator.

use anyhow::ensure;
use std::io::{IsTerminal, Write};

/// Prints a line. A terminal that is gone must not end the recovery half-way.
pub(super) fn print_line(line: &str) {
    let _ = writeln!(std::io::stdout(), "{}", printable(line));
}

pub(super) fn print_lines(lines: impl IntoIterator<Item = String>) {
    lines.into_iter().for_each(|line| print_line(&line));
}

/// Replaces control characters, because names and error messages come from other machines.
pub(super) fn printable(text: &str) -> String {
    text.replace(|character: char| character.is_control() && character != '\n', "?")
}

/// Fails if a confirmation is needed, and there is no terminal to ask on. `assumes_yes` is `--yes`.
pub(super) fn ensure_can_confirm(assumes_yes: bool) -> anyhow::Result<()> {
    ensure!(
        assumes_yes || std::io::stdin().is_terminal(),
        "cannot ask for confirmation, because standard input is not a terminal: give --yes to continue. Nothing was changed"
    );
    Ok(())
}

/// Fails unless the operator agrees.
pub(super) fn confirm(assumes_yes: bool, question: &str) -> anyhow::Result<()> {
    ensure_can_confirm(assumes_yes)?;
    if assumes_yes {
        return Ok(());
    }

    let mut answer = String::new();
    write!(std::io::stdout(), "{question} [y/N] ").and_then(|()| std::io::stdout().flush())?;
    std::io::stdin().read_line(&mut answer)?;
    ensure!(matches!(answer.trim(), "y" | "Y" | "yes"), "nothing was changed");
    Ok(())
}
