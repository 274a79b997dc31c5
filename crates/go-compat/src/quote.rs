//! Go's quoted strings. The invariant: `unquote(quote(bytes)) == bytes` for every byte string.

use crate::word;
use unicode_properties::{GeneralCategoryGroup, UnicodeGeneralCategory};

/// Go's `%q` of a byte string: double quotes, escapes for what cannot be printed, `\xNN` for bytes that are not UTF-8.
pub fn quote(bytes: &[u8]) -> String {
    let mut quoted = String::with_capacity(bytes.len() + 2);
    quoted.push('"');
    for chunk in bytes.utf8_chunks() {
        quote_text(chunk.valid(), &mut quoted);
        quoted.extend(hex_escapes(chunk.invalid()).map(char::from));
    }
    quoted.push('"');
    quoted
}

/// Copies the runs that need no escape at once, because most values are one such run.
fn quote_text(mut text: &str, quoted: &mut String) {
    loop {
        let plain = text.bytes().take_while(|byte| matches!(byte, b' '..=b'~') && !b"\"\\".contains(byte)).count();
        quoted.push_str(&text[..plain]);

        let mut rest = text[plain..].chars();
        let Some(character) = rest.next() else { return };
        quote_character(character, quoted);
        text = rest.as_str();
    }
}

/// Returns [`quote`] without its outer quotes. A name in this form cannot break a line or a terminal.
pub fn escape(bytes: &[u8]) -> String {
    let mut text = quote(bytes);
    text.pop();
    text.remove(0);
    text
}

/// Go's `%#q` of a word: in backquotes as it is, or as [`quote`] writes it where that would not be plain to see.
pub fn backquote(text: &str) -> String {
    let is_hidden = |character: char| matches!(character, '`' | '\x7f' | '\u{feff}' | '\0'..' ') && character != '\t';
    if word::is_text(text) && !text.contains(is_hidden) { format!("`{text}`") } else { quote(&word::bytes(text)) }
}

/// Returns a word as a shell reads it back. An unprintable word gets the form `$'...'`.
pub fn shell_word(text: &str) -> String {
    if !text.is_empty() && text.chars().all(|letter| letter.is_alphanumeric() || "/._-:,".contains(letter)) {
        text.to_owned()
    } else if word::is_text(text) && !text.contains(char::is_control) {
        format!("'{}'", text.replace('\'', r"'\''"))
    } else {
        format!("$'{}'", word::bytes(text).escape_ascii())
    }
}

fn quote_character(character: char, quoted: &mut String) {
    match character {
        '"' => quoted.push_str("\\\""),
        '\\' => quoted.push_str("\\\\"),
        '\x07' => quoted.push_str("\\a"),
        '\x08' => quoted.push_str("\\b"),
        '\x0c' => quoted.push_str("\\f"),
        '\n' => quoted.push_str("\\n"),
        '\r' => quoted.push_str("\\r"),
        '\t' => quoted.push_str("\\t"),
        '\x0b' => quoted.push_str("\\v"),
        '\0'..' ' | '\x7f' => quoted.extend(hex_escapes(&[character as u8]).map(char::from)),
        printable if is_printable(printable) => quoted.push(printable),
        other if u32::from(other) < 0x10000 => quoted.push_str(&format!("\\u{:04x}", u32::from(other))),
        other => quoted.push_str(&format!("\\U{:08x}", u32::from(other))),
    }
}

/// Whether Go would print the character as it is.
pub fn is_printable(character: char) -> bool {
    if character.is_ascii() {
        return !character.is_ascii_control();
    }
    !matches!(character.general_category_group(), GeneralCategoryGroup::Separator | GeneralCategoryGroup::Other)
}

/// Reads a quoted string (`"…"` with escapes, or `` `…` `` without) from the start of `text`.
///
/// Returns the bytes and the text after the closing quote, or `None` if the string is malformed.
pub fn unquote_prefix(text: &str) -> Option<(Vec<u8>, &str)> {
    if let Some(raw) = text.strip_prefix('`') {
        let (inside, rest) = raw.split_once('`')?;
        return Some((word::bytes(inside), rest));
    }
    let mut rest = text.strip_prefix('"')?;
    let mut bytes = Vec::new();
    loop {
        let character = rest.chars().next()?;
        rest = &rest[character.len_utf8()..];
        match character {
            '"' => return Some((bytes, rest)),
            '\n' => return None,
            '\\' => rest = unescape(rest, &mut bytes)?,
            other => bytes.extend(word::bytes(other.encode_utf8(&mut [0; 4]))),
        }
    }
}

/// Decodes the escape after a backslash into `bytes`, and returns the rest of the text.
fn unescape<'text>(text: &'text str, bytes: &mut Vec<u8>) -> Option<&'text str> {
    let kind = text.chars().next()?;
    let rest = &text[kind.len_utf8()..];
    let plain = match kind {
        'a' => 0x07,
        'b' => 0x08,
        'f' => 0x0c,
        'n' => b'\n',
        'r' => b'\r',
        't' => b'\t',
        'v' => 0x0b,
        '\\' => b'\\',
        '"' => b'"',
        'x' => {
            bytes.push(u8::try_from(digits(rest, 2, 16)?).ok()?);
            return Some(&rest[2..]);
        }
        '0'..='7' => {
            bytes.push(u8::try_from(digits(text, 3, 8)?).ok()?);
            return Some(&text[3..]);
        }
        'u' | 'U' => {
            let length = if kind == 'u' { 4 } else { 8 };
            let character = char::from_u32(digits(rest, length, 16)?)?;
            bytes.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
            return Some(&rest[length..]);
        }
        _ => return None,
    };
    bytes.push(plain);
    Some(rest)
}

fn digits(text: &str, length: usize, base: u32) -> Option<u32> {
    let digits = text.get(..length)?;
    digits.chars().all(|digit| digit.is_digit(base)).then(|| u32::from_str_radix(digits, base).ok())?
}

/// Go's `%x` of a byte string.
pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().flat_map(|byte| hex_digits(*byte)).map(char::from).collect()
}

/// Returns `\xNN` for each byte.
pub fn hex_escapes(bytes: &[u8]) -> impl Iterator<Item = u8> {
    bytes.iter().map(|byte| hex_digits(*byte)).flat_map(|[high, low]| [b'\\', b'x', high, low])
}

fn hex_digits(byte: u8) -> [u8; 2] {
    [byte >> 4, byte & 15].map(|digit| b"0123456789abcdef"[usize::from(digit)])
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::{Rng, SeedableRng, rngs::StdRng};

    #[test]
    fn quotes_as_go_does() {
        assert_eq!(quote(b"a \"b\" \\ \n\t\x01\x7f\xff"), r#""a \"b\" \\ \n\t\x01\x7f\xff""#);
        assert_eq!(quote("€\u{2028}\u{301}😀\u{e000}".as_bytes()), "\"€\\u2028\u{301}😀\\ue000\"");
        assert_eq!(quote("\u{10ffff}".as_bytes()), "\"\\U0010ffff\"");
        assert_eq!(quote(b"a\xe2\x82"), r#""a\xe2\x82""#);
        let printable: String = (' '..='~').filter(|character| !"\"\\".contains(*character)).collect();
        assert_eq!(quote(printable.as_bytes()), format!("\"{printable}\""));
    }

    #[test]
    fn marks_are_printed_and_invisible_characters_are_not() {
        for text in ["cafe\u{301}", "हिंदी", "ที่", "❤\u{fe0f}"] {
            assert_eq!(escape(text.as_bytes()), text);
        }
        assert_eq!(escape("\u{85}\u{a0}\u{200b}\u{202e}\u{feff}".as_bytes()), r"\u0085\u00a0\u200b\u202e\ufeff");
    }

    #[test]
    fn words_in_backquotes() {
        assert_eq!(backquote("a \"b\"\t"), "`a \"b\"\t`");
        assert_eq!(backquote("a`b\n"), r#""a`b\n""#);
        assert_eq!(backquote(&word::from_bytes(b"a\xff")), r#""a\xff""#);
    }

    #[test]
    fn unquotes_what_it_quoted() {
        let seed = 0x51;
        let mut random = StdRng::seed_from_u64(seed);
        for round in 0..500 {
            let mut bytes = vec![0; (random.next_u32() % 24) as usize];
            random.fill_bytes(&mut bytes);
            let quoted = quote(&bytes);
            assert_eq!(unquote_prefix(&quoted), Some((bytes, "")), "seed {seed} round {round}: {quoted}");
        }
    }

    #[test]
    fn unquotes_escapes_and_refuses_others() {
        let ok = |text| unquote_prefix(text).map(|(bytes, rest)| (String::from_utf8(bytes).expect("utf-8"), rest));
        assert_eq!(ok(r#""c\n d\x23\\" rest"#), Some(("c\n d#\\".to_owned(), " rest")));
        assert_eq!(ok(r#""\101\u20ac\U0001f600""#), Some(("A€😀".to_owned(), "")));
        assert_eq!(ok("`a\\n`)"), Some(("a\\n".to_owned(), ")")));
        for broken in ["", "a", "\"", "\"a", "`a", r#""\q""#, r#""\xzz""#, r#""\x+1""#, r#""\400""#, r#""\ud800""#] {
            assert_eq!(unquote_prefix(broken), None, "{broken}");
        }
    }
}
