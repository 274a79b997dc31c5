//! The content of a YAML file, and the types of its values.

use std::rc::Rc;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use serde_json::Value;

/// The reason why a file is refused.
#[derive(Debug, thiserror::Error)]
#[error("line {line}: {reason}")]
pub struct Error {
    pub line: usize,
    pub reason: String,
}

/// The first document of a file. The caller decides whether repeated keys and further documents are mistakes.
pub struct Document {
    /// It is `None` if the file has no document.
    pub root: Option<Node>,
    pub repeats: Vec<Repeat>,
    /// The line in which the file goes on behind this document.
    pub rest_line: Option<usize>,
}

/// A key whose value has replaced an earlier one in the same map.
pub struct Repeat {
    pub key: Bytes,
    pub line: usize,
    pub earlier_line: usize,
}

/// A value, with the line of its key. A copy shares its content, so that an alias takes no memory.
#[derive(Clone)]
pub struct Node {
    pub line: usize,
    pub content: Content,
}

#[derive(Clone)]
pub enum Content {
    /// A scalar without quotes, whose spelling decides its type. An omitted value is empty.
    Plain(Bytes),
    /// Any other scalar. Only `!!binary` can give it bytes that are not UTF-8.
    Text(Bytes),
    List(Rc<[Node]>),
    /// The entries in the order of the file, with those of merge keys. Each key occurs once.
    Map(Rc<[(Bytes, Node)]>),
}

impl Error {
    pub fn new(line: usize, reason: impl Into<String>) -> Self {
        Self { line, reason: reason.into() }
    }
}

impl Document {
    /// Returns the entries of a file that must be a map, or be empty.
    ///
    /// # Errors
    /// The file is a list or a scalar.
    pub fn entries(&self) -> Result<&[(Bytes, Node)], Error> {
        match &self.root {
            Some(Node { content: Content::Map(entries), .. }) => Ok(entries),
            Some(root) if !root.value().is_null() => {
                Err(Error::new(root.line, "expected keys and values, such as `name: value`"))
            }
            _ => Ok(&[]),
        }
    }

    /// # Errors
    /// The file goes on behind this document.
    pub fn ensure_is_alone(&self) -> Result<(), Error> {
        self.rest_line.map_or(Ok(()), |line| Err(Error::new(line, "a second document begins; give each its own file")))
    }
}

impl Node {
    /// Returns the spelling of a scalar.
    pub fn scalar(&self) -> Option<&Bytes> {
        match &self.content {
            Content::Plain(bytes) | Content::Text(bytes) => Some(bytes),
            Content::List(_) | Content::Map(_) => None,
        }
    }

    /// Returns the value with the types of YAML 1.2. A number that starts with a zero, or does not fit 64 bits, stays a text.
    pub fn value(&self) -> Value {
        let text = |bytes| String::from_utf8_lossy(bytes);
        match &self.content {
            Content::Plain(spelling) => plain_value(&text(spelling)),
            Content::Text(bytes) => text(bytes).into(),
            Content::List(items) => items.iter().map(Self::value).collect(),
            Content::Map(entries) => entries.iter().map(|(key, node)| (text(key), node.value())).collect(),
        }
    }
}

fn plain_value(spelling: &str) -> Value {
    match spelling {
        "" | "~" | "null" | "Null" | "NULL" => Value::Null,
        "true" | "True" | "TRUE" => true.into(),
        "false" | "False" | "FALSE" => false.into(),
        _ => number(spelling).map_or_else(|| spelling.into(), Value::Number),
    }
}

fn number(spelling: &str) -> Option<serde_json::Number> {
    let unsigned = spelling.strip_prefix(['+', '-']).unwrap_or(spelling);
    let (digits, radix) = match unsigned.as_bytes() {
        [b'0', b'x', ..] => (&unsigned[2..], 16),
        [b'0', b'o', ..] => (&unsigned[2..], 8),
        [b'0', b'b', ..] => (&unsigned[2..], 2),
        bytes if !bytes.iter().all(u8::is_ascii_digit) => return serde_json::Number::from_f64(spelling.parse().ok()?),
        [b'0', _, ..] => return None,
        _ => (unsigned, 10),
    };
    let magnitude = i128::from(u64::from_str_radix(digits, radix).ok()?);
    serde_json::Number::from_i128(if spelling.starts_with('-') { -magnitude } else { magnitude })
}

/// Decodes base64 that may be spread over several lines.
///
/// # Errors
/// The text is not base64.
pub fn from_base64(text: &[u8], line: usize) -> Result<Bytes, Error> {
    let joined: Vec<u8> = text.iter().copied().filter(|byte| !byte.is_ascii_whitespace()).collect();
    BASE64_STANDARD.decode(joined).map(Bytes::from).map_err(|_| Error::new(line, "the value is not base64"))
}
