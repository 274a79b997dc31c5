//! Makes the values of a history readable: passes them through a decoder, and shows how each differs from the previous one.

use std::io;
use std::process::Stdio;
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_go_compat::{counted, escape, quote, word};
use similar::{Algorithm, DiffTag, capture_diff_slices_deadline, group_diff_ops};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::Command;

use crate::action::service_login::LOGIN_VARIABLES;

/// The most bytes of a value that are shown in one line.
const LINE_BYTES_MAX: usize = 120;
/// The number of unchanged lines around a difference.
const CONTEXT_LINES: usize = 2;
/// After this time, the search settles for a difference that is correct, but not the shortest.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(1);
/// The most bytes that a decoder may print for one value.
const DECODED_BYTES_MAX: u64 = 64 << 20;

/// Returns what a shell command prints for a value. The value goes to its input, because other users can read its arguments.
pub(super) async fn decode(line: &str, value: &[u8]) -> io::Result<Vec<u8>> {
    let mut command = Command::new("sh");
    command.arg("-c").arg(word::os_string(line));
    for name in LOGIN_VARIABLES {
        command.env_remove(name);
    }
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
    let (mut input, output) = child.stdin.take().zip(child.stdout.take()).expect("both are pipes");

    let write = async move {
        // A decoder need not read all of its input. Its exit code tells whether it has succeeded.
        let _ = input.write_all(value).await;
        Ok(())
    };
    let read = async move {
        let mut decoded = Vec::new();
        match output.take(DECODED_BYTES_MAX + 1).read_to_end(&mut decoded).await? as u64 {
            0..=DECODED_BYTES_MAX => Ok(decoded),
            _ => Err(io::Error::other(format!("it printed more than {} MiB", DECODED_BYTES_MAX >> 20))),
        }
    };
    let ((), decoded) = tokio::try_join!(write, read)?;

    let status = child.wait().await?;
    if status.success() { Ok(decoded) } else { Err(io::Error::other(status.to_string())) }
}

/// Describes the successive values of a key.
#[derive(Default)]
pub(super) struct Differences {
    previous: Bytes,
}

impl Differences {
    /// Quotes a short value. A long one gets its size, and then the lines in which it differs from the previous value.
    pub(super) fn describe(&mut self, value: &Bytes) -> String {
        let previous = std::mem::replace(&mut self.previous, value.clone());
        if value.len() <= LINE_BYTES_MAX {
            return quote(value);
        }
        let mut text = counted(value.len() as u64, "byte");
        if previous == *value {
            return text + ", unchanged";
        }

        let (old, new) = (lines(&previous), lines(value));
        let steps = capture_diff_slices_deadline(Algorithm::Myers, &old, &new, Some(Instant::now() + SEARCH_TIMEOUT));
        for (number, hunk) in group_diff_ops(steps, CONTEXT_LINES).iter().enumerate() {
            if number > 0 {
                text += "\n    ...";
            }
            for (tag, in_old, in_new) in hunk.iter().map(similar::DiffOp::as_tag_tuple) {
                if tag == DiffTag::Equal {
                    append(&mut text, ' ', &new[in_new]);
                } else {
                    append(&mut text, '-', &old[in_old]);
                    append(&mut text, '+', &new[in_new]);
                }
            }
        }
        text
    }
}

/// Appends lines with a sign. Control characters are escaped, but quotes are not, since no quotes surround a line.
fn append(text: &mut String, sign: char, lines: &[&[u8]]) {
    for line in lines {
        let line = escape(line.strip_suffix(b"\n").unwrap_or(line)).replace("\\\"", "\"");
        *text += &format!("\n  {sign} {line}");
    }
}

/// Splits a value into lines. A long line, as in compact JSON, is split after each comma, and wherever it is still too long.
fn lines(value: &[u8]) -> Vec<&[u8]> {
    let mut lines = Vec::new();
    for line in value.split_inclusive(|&byte| byte == b'\n') {
        for mut piece in line.split_inclusive(|&byte| byte == b',' && line.len() > LINE_BYTES_MAX) {
            while !piece.is_empty() {
                // A character of UTF-8 has up to three continuation bytes, which stay with it.
                let rest = piece.iter().skip(LINE_BYTES_MAX).take(3).take_while(|&&byte| byte & 0xc0 == 0x80).count();
                let (first, others) = piece.split_at(piece.len().min(LINE_BYTES_MAX + rest));
                lines.push(first);
                piece = others;
            }
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_value_shows_only_what_changed() {
        let json = |changed: &str| {
            let fields = (0..20).map(|number| format!("\"f{number}\":\"{}\"", if number == 9 { changed } else { "x" }));
            Bytes::from(format!("{{{}}}", fields.collect::<Vec<_>>().join(",")))
        };
        let mut differences = Differences::default();
        assert_eq!(differences.describe(&json("x")).matches("\n  + ").count(), 20);
        let expected = r#"192 bytes
    "f7":"x",
    "f8":"x",
  - "f9":"x",
  + "f9":"\x1bc",
    "f10":"x",
    "f11":"x","#;
        assert_eq!(differences.describe(&json("\x1bc")), expected);
        assert_eq!(differences.describe(&json("\x1bc")), "192 bytes, unchanged");
        assert_eq!(differences.describe(&"a\nb".into()), r#""a\nb""#);
    }
}
