//! Prints the lines of `quorate recover`, and asks the operator.

use anyhow::ensure;
use std::io::{IsTerminal, Write};

/// Prints a line. A terminal that is gone must not end the recovery half-way.
pub(super) fn say(line: &str) {
    let _ = writeln!(std::io::stdout(), "{}", printable(line));
}

pub(super) fn say_all(lines: impl IntoIterator<Item = String>) {
    lines.into_iter().for_each(|line| say(&line));
}

/// Names and reasons come from other machines.
pub(super) fn printable(text: &str) -> String {
    text.replace(|character: char| character.is_control() && character != '\n', "?")
}

/// `is_agreed`: the operator has said `--yes`.
pub(super) fn ensure_askable(is_agreed: bool) -> anyhow::Result<()> {
    ensure!(
        is_agreed || std::io::stdin().is_terminal(),
        "cannot ask for confirmation, because standard input is not a terminal: give --yes to continue. Nothing was changed"
    );
    Ok(())
}

/// Fails unless the operator agrees.
pub(super) fn agree(is_agreed: bool, question: &str) -> anyhow::Result<()> {
    ensure_askable(is_agreed)?;
    if is_agreed {
        return Ok(());
    }

    let mut answer = String::new();
    write!(std::io::stdout(), "{question} [y/N] ").and_then(|()| std::io::stdout().flush())?;
    std::io::stdin().read_line(&mut answer)?;
    ensure!(matches!(answer.trim(), "y" | "Y" | "yes"), "nothing was changed");
    Ok(())
}
