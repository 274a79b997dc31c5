//! Lists in flags.

/// A list as Go's flags read it: one line of CSV, so that an item may stand in double quotes.
///
/// # Errors
/// The text of Go's error.
pub fn parse_list(text: &str) -> Result<Vec<String>, String> {
    let syntax_error =
        |offset: usize, what: &str| Err(format!("parse error on line 1, column {}: {what}-field", offset + 1));
    let (mut items, mut offset) = (Vec::new(), 0);
    loop {
        let rest = &text[offset..];
        let Some(quoted) = rest.strip_prefix('"') else {
            let length = rest.find(',').unwrap_or(rest.len());
            if let Some(quote) = rest[..length].find('"') {
                return syntax_error(offset + quote, "bare \" in non-quoted");
            }
            items.push(rest[..length].to_owned());
            offset += length + 1;
            if offset > text.len() {
                return Ok(items);
            }
            continue;
        };
        // Two quotes inside stand for one.
        let mut end = 0;
        while let Some(quote) = quoted[end..].find('"') {
            end += quote;
            if !quoted[end + 1..].starts_with('"') {
                break;
            }
            end += 2;
        }
        let after = quoted.get(end..).and_then(|closed| closed.strip_prefix('"'));
        match after.map(|after| after.is_empty() || after.starts_with(',')) {
            None => return syntax_error(text.len(), "extraneous or missing \" in quoted"),
            Some(false) => return syntax_error(offset + 1 + end, "extraneous or missing \" in quoted"),
            Some(true) => items.push(quoted[..end].replace("\"\"", "\"")),
        }
        offset += end + 3;
        if offset > text.len() {
            return Ok(items);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_may_be_quoted() {
        for (text, items) in [
            ("a,b", &["a", "b"][..]),
            ("\"a\",b", &["a", "b"]),
            ("\"a,\"\"b\"", &["a,\"b"]),
            ("a,", &["a", ""]),
            ("\"a\",", &["a", ""]),
            (",", &["", ""]),
        ] {
            assert_eq!(
                parse_list(text).as_deref(),
                Ok(&items.iter().map(|item| (*item).to_owned()).collect::<Vec<_>>()[..])
            );
        }
        for (text, message) in [
            ("a\"b", "parse error on line 1, column 2: bare \" in non-quoted-field"),
            ("a,b\"", "parse error on line 1, column 4: bare \" in non-quoted-field"),
            ("\"a", "parse error on line 1, column 3: extraneous or missing \" in quoted-field"),
            ("x,\"y\"z,w", "parse error on line 1, column 5: extraneous or missing \" in quoted-field"),
        ] {
            assert_eq!(parse_list(text), Err(message.to_owned()));
        }
    }
}
