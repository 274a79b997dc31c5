//! Reads JSON one level at a time as raw values, since these keep the spelling of numbers and their position in the file.

use std::fmt;

use serde::de::{Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

use super::tree::{Content, Fields, Node, ParseError, next_depth};
use crate::action::config::Budget;

struct Reader<'a> {
    /// The text from the last value on, and the line of that value.
    rest: &'a str,
    line: usize,
    budget: Budget,
}

pub(super) fn read(text: &str) -> Result<Node, ParseError> {
    let root = serde_json::from_str(text).map_err(|error| parse_error(&error, 1))?;
    Reader { rest: text, line: 1, budget: Budget::default() }.node(root, 0)
}

impl<'a> Reader<'a> {
    fn node(&mut self, raw: &'a RawValue, depth: usize) -> Result<Node, ParseError> {
        let text = raw.get();
        let line = self.advance_to(text);
        let mut parts = || {
            serde_json::Deserializer::from_str(text)
                .deserialize_any(Parts(&mut self.budget))
                .map_err(|error| parse_error(&error, line))
        };

        let content = match text.as_bytes() {
            [b'{', ..] => {
                let mut fields = Fields::default();
                for (name, value) in parts()? {
                    fields.add(name.into(), self.node(value, next_depth(depth, line)?)?)?;
                }
                fields.into_map()
            }
            [b'[', ..] => {
                let items = parts()?.into_iter().map(|(_, item)| self.node(item, next_depth(depth, line)?));
                Content::List(items.collect::<Result<_, _>>()?)
            }
            [b'"', ..] => {
                Content::Scalar(serde_json::from_str::<String>(text).map_err(|error| parse_error(&error, line))?.into())
            }
            b"null" => Content::Null,
            spelling => Content::Scalar(spelling.to_vec().into()),
        };
        Node::new(line, content)
    }

    /// Returns the line of a slice of the file. Values are visited in the order of the file.
    fn advance_to(&mut self, value: &str) -> usize {
        let (passed, rest) = self.rest.split_at(value.as_ptr().addr() - self.rest.as_ptr().addr());
        self.rest = rest;
        self.line += passed.matches('\n').count();
        self.line
    }
}

/// Lists the fields of an object, also repeated ones, or the items of an array with empty names.
struct Parts<'a>(&'a mut Budget);

impl<'de> Visitor<'de> for Parts<'_> {
    type Value = Vec<(String, &'de RawValue)>;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("an object or an array")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        self.collect(|| map.next_entry())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Self::Value, A::Error> {
        self.collect(|| Ok(items.next_element()?.map(|item| (String::new(), item))))
    }
}

impl Parts<'_> {
    fn collect<T, E: Error>(self, mut next: impl FnMut() -> Result<Option<T>, E>) -> Result<Vec<T>, E> {
        let mut parts = Vec::new();
        while let Some(part) = next()? {
            self.0.take(0).map_err(E::custom)?;
            parts.push(part);
        }
        Ok(parts)
    }
}

/// Converts the error of a value that begins at `first_line` into one with the line in the file.
fn parse_error(error: &serde_json::Error, first_line: usize) -> ParseError {
    let text = error.to_string();
    let reason = text.rsplit_once(" at line ").map_or(&*text, |(reason, _)| reason);
    let hint = if matches!(reason, "key must be a string" | "expected value") {
        " (JSON needs texts in double quotes, and has no comments and no comma before } or ])"
    } else {
        ""
    };
    ParseError::new(first_line + error.line().saturating_sub(1), format!("{reason}{hint}"))
}
