//! Reads lines of commands from a terminal or a pipe, and splits them into words.
//!
//! A line counts only with its line feed, so that truncated input is never taken for complete.

use std::io::BufRead;

use quorate_go_compat::{unquote_prefix, user_file, word};

/// Why a line could not be read or split.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LineError {
    /// The input ended before a line feed.
    #[error("EOF")]
    End,
    /// A word in double quotes has a bad escape.
    #[error("invalid syntax")]
    Quoting,
    /// The input could not be read.
    #[error("cannot read the standard input: {0}")]
    Input(String),
}

/// Reads a line and takes the blanks off both ends.
///
/// # Errors
/// The input ended or failed.
pub(crate) fn read_line(input: &mut impl BufRead) -> Result<String, LineError> {
    let line = user_file::read_line(input).map_err(|error| LineError::Input(error.to_string()))?;
    if line.last() != Some(&b'\n') {
        return Err(LineError::End);
    }
    Ok(word::from_bytes(&line).trim().to_owned())
}

/// Splits a line into words. `"…"` is one word, with escapes; `'…'` is one word, as it stands; every other word ends at
/// a blank. A quote that is never closed is passed over.
///
/// # Errors
/// A bad escape between double quotes.
pub(crate) fn split(line: &str) -> Result<Vec<String>, LineError> {
    let mut words = Vec::new();
    let mut rest = line.trim_start();
    while let Some(first) = rest.chars().next() {
        let length = match first {
            '"' => quoted_length(rest),
            '\'' => rest[1..].find('\'').map(|inside| inside + 2),
            _ => Some(rest.find(char::is_whitespace).unwrap_or(rest.len())),
        };
        let Some(length) = length else {
            rest = rest[1..].trim_start();
            continue;
        };
        let (text, after) = rest.split_at(length);
        words.push(match first {
            '"' => unquote_prefix(text).map(|(bytes, _)| word::from_bytes(&bytes)).ok_or(LineError::Quoting)?,
            '\'' => text[1..length - 1].to_owned(),
            _ => text.to_owned(),
        });
        rest = after.trim_start();
    }
    Ok(words)
}

/// The length of the string in double quotes that the text starts with, quotes included; None if it is not closed.
fn quoted_length(text: &str) -> Option<usize> {
    let mut escaped = false;
    let closing = text[1..].char_indices().find(|(_, character)| {
        let closes = *character == '"' && !escaped;
        escaped = *character == '\\' && !escaped;
        closes
    });
    closing.map(|(inside, _)| inside + 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_need_their_end() {
        let mut input = b" get a \r\n\nput b".as_slice();
        assert_eq!(read_line(&mut input), Ok("get a".to_owned()));
        assert_eq!(read_line(&mut input), Ok(String::new()));
        assert_eq!(read_line(&mut input), Err(LineError::End));
    }

    #[test]
    fn words_and_quotes() {
        let check = |line: &str, words: &[&str]| assert_eq!(split(line).expect(line), words, "{line}");
        check(r#"put "a b" "c\n d\x23\\""#, &["put", "a b", "c\n d#\\"]);
        check(r#"put 'a q' '1"2'"#, &["put", "a q", "1\"2"]);
        check(r#"put a"b c"d 1"#, &["put", "a\"b", "c\"d", "1"]);
        check(r#"put "a 1"#, &["put", "a", "1"]);
        check(r#"put "" '' x"#, &["put", "", "", "x"]);
        check("put `a` --prev-kv", &["put", "`a`", "--prev-kv"]);
        check("  ", &[]);
        assert_eq!(split(r#"put "\q" 1"#), Err(LineError::Quoting));
    }
}
