//! Prints the lines of `quorate recover`, and asks the operator.

use super::error::CommandError;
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
pub(super) fn ensure_can_confirm(assumes_yes: bool) -> Result<(), CommandError> {
    if assumes_yes || std::io::stdin().is_terminal() { Ok(()) } else { Err(CommandError::NoTerminal) }
}

/// Fails unless the operator agrees.
pub(super) fn confirm(assumes_yes: bool, question: &str) -> Result<(), CommandError> {
    ensure_can_confirm(assumes_yes)?;
    if assumes_yes {
        return Ok(());
    }

    write!(std::io::stdout(), "{question} [y/N] ")
        .and_then(|()| std::io::stdout().flush())
        .map_err(CommandError::Terminal)?;
    let answer = quorate_go_compat::user_file::read_line(std::io::stdin().lock()).map_err(CommandError::Terminal)?;
    if matches!(answer.trim_ascii(), b"y" | b"Y" | b"yes") { Ok(()) } else { Err(CommandError::Declined) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_from_another_machine_cannot_control_the_terminal() {
        assert_eq!(printable("m\u{1b}[2J\r\nnäme"), "m?[2J?\nnäme");
    }
}
