//! The bytes that Go escapes in each part of a URL.

pub use percent_encoding::{AsciiSet, CONTROLS, percent_decode, percent_encode};

const QUERY: &AsciiSet = &percent_encoding::NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');
/// In a path.
pub const PATH: &AsciiSet = &QUERY
    .remove(b'$')
    .remove(b'&')
    .remove(b'+')
    .remove(b',')
    .remove(b'/')
    .remove(b':')
    .remove(b';')
    .remove(b'=')
    .remove(b'@');

/// Bytes as a part of a query or a form.
pub fn escaped(bytes: &[u8]) -> String {
    percent_encode(bytes, QUERY).map(|part| if part == "%20" { "+" } else { part }).collect()
}

/// The first `%` that two hexadecimal digits do not follow, with the bytes in their place.
pub fn wrong_escape(text: &[u8]) -> Option<&[u8]> {
    let mut escapes = (0..text.len()).filter(|&at| text[at] == b'%').map(|at| &text[at..text.len().min(at + 3)]);
    escapes.find(|escape| escape.len() < 3 || !escape[1..].iter().all(u8::is_ascii_hexdigit))
}
