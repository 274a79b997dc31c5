//! The text of a file as editors and shells save it: UTF-8 with or without a byte order mark, or UTF-16 with one.

use std::fmt;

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

/// Returns the text up to the first fault, and whether that is all.
fn utf_16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> (String, bool) {
    let units = bytes.as_chunks().0.iter().copied().map(unit);
    let text: String = char::decode_utf16(units).map_while(Result::ok).collect();
    let is_whole = text.encode_utf16().count() * 2 == bytes.len();
    (text, is_whole)
}
