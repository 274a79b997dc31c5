//! Reads the files that users write, with one bound on their size.
//!
//! Text is taken as editors and shells save it: UTF-8 with or without a byte order mark, or UTF-16 with one.

use std::fmt;
use std::fs::File;
use std::io::{self, BufRead, Read};
use std::path::Path;

/// The most bytes of a file.
pub const BYTES_MAX: usize = 64 << 20;

/// The bytes of a file are no text.
#[derive(Debug, PartialEq, Eq)]
pub struct NotText {
    /// The first line that cannot be read, counted from 1.
    pub line: usize,
}

impl fmt::Display for NotText {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("it is neither UTF-8, nor UTF-16 with a byte order mark")
    }
}

/// Reads the text of a file.
///
/// # Errors
/// As [`read_bytes`], or the file has another encoding.
pub fn read(path: impl AsRef<Path>) -> io::Result<String> {
    text(&read_bytes(path)?).map_err(|error| io::Error::other(format!("line {}: {error}", error.line)))
}

/// Reads a file that need not be text.
///
/// # Errors
/// The file cannot be opened, or as [`read_stream`].
pub fn read_bytes(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    read_stream(File::open(path)?)
}

/// Reads an input to its end. The bound also holds for a pipe or a device, which has no known size.
///
/// # Errors
/// The input cannot be read, or has more than [`BYTES_MAX`].
pub fn read_stream(input: impl Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    input.take(BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
    check_size(bytes.len()).map(|()| bytes)
}

/// Reads an input up to and including the next line feed, or else to its end.
///
/// # Errors
/// The input cannot be read, or the line has more than [`BYTES_MAX`].
pub fn read_line(input: impl BufRead) -> io::Result<Vec<u8>> {
    let mut line = Vec::new();
    input.take(BYTES_MAX as u64 + 1).read_until(b'\n', &mut line)?;
    check_size(line.len()).map(|()| line)
}

fn check_size(bytes: usize) -> io::Result<()> {
    if bytes > BYTES_MAX { Err(io::Error::other(format!("it has more than {} MiB", BYTES_MAX >> 20))) } else { Ok(()) }
}

/// Returns the text of a file without its byte order mark.
///
/// # Errors
/// The file has another encoding.
pub fn text(bytes: &[u8]) -> Result<String, NotText> {
    let (text, is_whole) = match bytes {
        [0xff, 0xfe, ..] => utf_16(bytes, u16::from_le_bytes),
        [0xfe, 0xff, ..] => utf_16(bytes, u16::from_be_bytes),
        _ => {
            let valid = bytes.utf8_chunks().next().map_or("", |chunk| chunk.valid());
            (valid.to_owned(), valid.len() == bytes.len())
        }
    };

    if !is_whole {
        return Err(NotText { line: text.split('\n').count() });
    }
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

/// Returns a PEM file in UTF-8, without the byte order marks that would hide blocks from a parser. A bundle that was joined from
/// several files may have a mark before each block. Other contents, such as DER, stay as they are.
pub fn pem(bytes: &[u8]) -> Vec<u8> {
    let text = text(bytes);
    let lines = text.as_ref().map_or(bytes, String::as_bytes).split_inclusive(|&byte| byte == b'\n');
    lines
        .flat_map(|line| {
            line.strip_prefix("\u{feff}".as_bytes()).filter(|rest| rest.starts_with(b"-----BEGIN")).unwrap_or(line)
        })
        .copied()
        .collect()
}

/// Returns the text up to the first fault, and whether that is all.
fn utf_16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> (String, bool) {
    let units = bytes.as_chunks().0.iter().copied().map(unit);
    let text: String = char::decode_utf16(units).map_while(Result::ok).collect();
    let is_whole = text.encode_utf16().count() * 2 == bytes.len();
    (text, is_whole)
}
