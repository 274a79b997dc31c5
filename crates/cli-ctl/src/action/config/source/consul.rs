//! Reads the output of `consul kv export`: a list of whole keys with values in base64.

use bytes::Bytes;
use quorate_go_compat::quote;
use quorate_yaml::{Content, Error as ParseError, Node, from_base64};

use super::flat::Fields;
use crate::action::config::{ConfigEntries, warn};

/// Keys that begin with `prefix` keep their place. If none does, all go below it, as with `consul kv import -prefix`.
pub(super) fn read(entries: &[Node], prefix: &[u8]) -> Result<ConfigEntries, ParseError> {
    let mut fields = Fields::default();
    let mut first_is_below = None;
    for entry in entries {
        // Consul's HTTP API writes the names with capitals, and its import takes both.
        let field = |wanted: &str| {
            let Content::Map(fields) = &entry.content else { return None };
            let (_, node) = fields.iter().find(|(name, _)| name.eq_ignore_ascii_case(wanted.as_bytes()))?;
            Some((node.scalar()?, node))
        };

        let (Some((key, &Node { line, .. })), Some((text, value))) = (field("key"), field("value")) else {
            return Err(ParseError::new(
                entry.line,
                "a list at the top must be the output of `consul kv export`, with key and value; give other lists a name",
            ));
        };
        // The text "null" in quotes is valid base64.
        let bytes = if value.value().is_null() { Bytes::new() } else { from_base64(text, value.line)? };

        match field("flags") {
            Some((flags, _)) if flags != "0" => {
                warn(&format!("The flags of {} are ignored, because keys have no flags.", quote(key)));
            }
            None if may_be_literal(text, &bytes) => {
                return Err(ParseError::new(
                    value.line,
                    "a list at the top must have values in base64, and this one looks like plain text. If it is base64, add \"flags\": 0 to its entry",
                ));
            }
            _ => {}
        }

        // Consul drops the slash with which the keys of confd begin.
        let below = key.strip_prefix(prefix).or_else(|| key.strip_prefix(prefix.strip_prefix(b"/")?));
        if *first_is_below.get_or_insert(below.is_some()) != below.is_some() {
            return Err(ParseError::new(
                line,
                format!(
                    "some keys begin with {} and others do not. Export only that prefix, or add --strip='' to put all below it",
                    quote(prefix)
                ),
            ));
        }

        fields.add(below.unwrap_or(key), line, bytes)?;
    }
    Ok(fields.into_settings())
}

/// Returns whether a value may be base64 only by chance, as `true` and `8080` are in another tool's list.
fn may_be_literal(spelling: &[u8], decoded: &[u8]) -> bool {
    let is_readable = |letter: char| !letter.is_control() || letter.is_ascii_whitespace();
    let is_text = str::from_utf8(decoded).is_ok_and(|text| text.chars().all(is_readable));
    !is_text && !spelling.ends_with(b"=")
}
