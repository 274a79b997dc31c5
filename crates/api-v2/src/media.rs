//! Media types as Go reads them.

const INVALID_PARAMETER: &str = "mime: invalid media parameter";

/// A type in lower case, and what is wrong. A wrong parameter leaves the type good.
pub(super) fn read(text: &str) -> (String, Option<&'static str>) {
    let base = text.split(';').next().unwrap_or("");
    let media = base.trim().to_lowercase();
    let (main, rest) = token(&media);
    let (sub, behind) = token(rest.get(1..).unwrap_or(""));
    let failure = match rest.chars().next() {
        _ if main.is_empty() => Some("mime: no media type"),
        None => None,
        Some('/') if sub.is_empty() => Some("mime: expected token after slash"),
        Some('/') => (!behind.is_empty()).then_some("mime: unexpected content after media subtype"),
        Some(_) => Some("mime: expected slash after first token"),
    };
    if failure.is_some() {
        return (String::new(), failure);
    }
    let mut known: Vec<(String, String)> = Vec::new();
    let mut rest = text[base.len()..].trim_start();
    while !rest.is_empty() {
        let Some((name, value, behind)) = parameter(rest) else {
            return (media, (rest.trim() != ";").then_some(INVALID_PARAMETER));
        };
        if known.iter().any(|(known, other)| *known == name && *other != value) {
            return (String::new(), Some("mime: duplicate parameter name"));
        }
        known.push((name, value));
        rest = behind.trim_start();
    }
    (media, None)
}

/// The token that a text begins with, and what follows.
fn token(text: &str) -> (&str, &str) {
    let is_part = |byte: u8| byte.is_ascii_graphic() && !b"()<>@,;:\\\"/[]?=".contains(&byte);
    text.split_at(text.bytes().position(|byte| !is_part(byte)).unwrap_or(text.len()))
}

/// `; name=value`, and what follows.
fn parameter(text: &str) -> Option<(String, String, &str)> {
    let (name, rest) = token(text.strip_prefix(';')?.trim_start());
    let rest = rest.trim_start().strip_prefix('=')?.trim_start();
    let (value, rest) = match rest.strip_prefix('"') {
        Some(quoted) => quoted_value(quoted)?,
        None => {
            Some(token(rest)).filter(|(value, _)| !value.is_empty()).map(|(value, rest)| (value.to_owned(), rest))?
        }
    };
    (!name.is_empty()).then(|| (name.to_lowercase(), value, rest))
}

fn quoted_value(text: &str) -> Option<(String, &str)> {
    let mut value = String::new();
    let mut characters = text.char_indices();
    while let Some((at, character)) = characters.next() {
        match character {
            '"' => return Some((value, &text[at + 1..])),
            '\r' | '\n' => return None,
            // Only what needs it is escaped: browsers send paths of Windows as they are.
            '\\' if text[at + 1..].starts_with(['"', '\\']) => value.extend(characters.next().map(|(_, next)| next)),
            character => value.push(character),
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn types_are_judged_in_gos_words() {
        for (text, media, failure) in [
            ("Text/Plain ; Charset=\"a\\\"b;\" ;x=y;", "text/plain", None),
            ("form-data", "form-data", None),
            ("a/b;;;", "a/b", Some(INVALID_PARAMETER)),
            ("a/b; c", "a/b", Some(INVALID_PARAMETER)),
            ("a/b; c=", "a/b", Some(INVALID_PARAMETER)),
            ("a/b; c=1; C=1", "a/b", None),
            ("a/b; c=1; c=2", "", Some("mime: duplicate parameter name")),
            (" ", "", Some("mime: no media type")),
            ("a/", "", Some("mime: expected token after slash")),
            ("a b", "", Some("mime: expected slash after first token")),
            ("a/b c", "", Some("mime: unexpected content after media subtype")),
        ] {
            assert_eq!(read(text), (media.to_owned(), failure), "{text}");
        }
    }
}
