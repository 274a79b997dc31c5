//! Strings in JSON, as Go's encoders write them.

/// The encoders differ in the characters that they escape.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Escapes {
    /// `protojson`: only those that JSON requires.
    Required,
    /// `encoding/json`: also those with a meaning in HTML or JavaScript.
    Html,
    /// The same before Go 1.22, which has no short forms for backspace and form feed.
    OldGo,
}

/// Whether a byte stands for itself.
const fn is_plain(byte: u8) -> bool {
    (byte >= 0x20) & (byte < 0x80) & (byte != b'"') & (byte != b'\\') & (byte != b'<') & (byte != b'>') & (byte != b'&')
}

/// Appends a string. Bytes that are no text become U+FFFD each.
pub fn put_string(out: &mut Vec<u8>, text: &[u8], escapes: Escapes) {
    out.push(b'"');
    // Most texts need no escapes, and this check is vectorized. Other texts are split into runs. That never splits a
    // character, because no byte of a multi-byte character is plain.
    if text.iter().fold(true, |all, &byte| all & is_plain(byte)) {
        out.extend_from_slice(text);
    } else {
        for run in text.chunk_by(|&left, &right| is_plain(left) == is_plain(right)) {
            if is_plain(run[0]) { out.extend_from_slice(run) } else { put_escaped(out, run, escapes) }
        }
    }
    out.push(b'"');
}

fn put_escaped(out: &mut Vec<u8>, text: &[u8], escapes: Escapes) {
    for chunk in text.utf8_chunks() {
        for character in chunk.valid().chars() {
            match character {
                '"' => out.extend_from_slice(b"\\\""),
                '\\' => out.extend_from_slice(b"\\\\"),
                '\n' => out.extend_from_slice(b"\\n"),
                '\r' => out.extend_from_slice(b"\\r"),
                '\t' => out.extend_from_slice(b"\\t"),
                '\u{8}' if escapes != Escapes::OldGo => out.extend_from_slice(b"\\b"),
                '\u{c}' if escapes != Escapes::OldGo => out.extend_from_slice(b"\\f"),
                '\0'..='\u{1f}' | '<' | '>' | '&' | '\u{2028}' | '\u{2029}'
                    if character < ' ' || escapes != Escapes::Required =>
                {
                    let digit = |shift: usize| b"0123456789abcdef"[(character as usize >> shift) & 15];
                    out.extend_from_slice(&[b'\\', b'u', digit(12), digit(8), digit(4), digit(0)]);
                }
                _ => out.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes()),
            }
        }
        for _ in chunk.invalid() {
            out.extend_from_slice(b"\\ufffd");
        }
    }
}

/// A string as `encoding/json` writes it.
pub fn go_string(text: &str) -> String {
    let mut quoted = Vec::new();
    put_string(&mut quoted, text.as_bytes(), Escapes::Html);
    String::from_utf8(quoted).expect("JSON is UTF-8")
}
