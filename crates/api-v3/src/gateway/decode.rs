//! Converts JSON into an encoded protobuf message, as Go's `protojson` does with unknown fields discarded.
//!
//! [`super::scan`] has checked the syntax, so the remaining errors are wrong types, conflicting alternatives and invalid
//! Unicode. The decoder has an explicit stack, so deep input cannot overflow the thread's stack.
//!
//! It also takes what only etcd 3.4 and 3.5 took: bytes as an array of numbers, a field that is given twice, and a comparison with
//! several targets. A pass finds the fields that others override, and in that rare case a second pass leaves them out.

use super::{base64, integer};
use prost::encoding::{encode_varint, encoded_len_varint};
use quorate_go_compat::quote;
use quorate_proto::descriptor::{FieldDescriptor, FieldKind, MessageDescriptor};
use std::borrow::Cow;

const WIRE_VARINT: u32 = 0;
const WIRE_BYTES: u32 = 2;

/// Converts a JSON value into an encoded message. The error is the text that Go would return.
pub(super) fn decode(json: &[u8], message: &'static MessageDescriptor) -> Result<Vec<u8>, String> {
    let mut overridden = Vec::new();
    let encoded = decode_without(json, message, &[], &mut overridden)?;
    if overridden.is_empty() {
        return Ok(encoded);
    }

    drop(encoded);
    overridden.sort_unstable();
    decode_without(json, message, &overridden, &mut Vec::new())
}

/// Makes one pass. `skipped` and `overridden` have the offsets of fields' names.
fn decode_without(
    json: &[u8],
    message: &'static MessageDescriptor,
    skipped: &[usize],
    overridden: &mut Vec<usize>,
) -> Result<Vec<u8>, String> {
    let mut reader = Reader { text: json, at: 0 };
    let mut writer = Writer::default();
    reader.take(Kind::ObjectOpen)?;
    let mut levels = vec![Level::new(message)];
    while let Some(level) = levels.last_mut() {
        if let Some(field) = level.list {
            if reader.peek() == Some(b']') {
                reader.token()?;
                level.list = None;
                continue;
            }
            levels.extend(begin_value(&mut reader, &mut writer, field)?);
            continue;
        }
        let token = reader.token()?;
        if token.kind == Kind::ObjectClose {
            overridden.extend(level.unused_targets());
            levels.pop();
            writer.close();
            continue;
        }
        let name = token.text.as_deref().expect("an object that was let through holds names");
        let field = level.message.fields.iter().find(|field| field.json_name == name || field.name == name);
        let Some(field) = field.filter(|_| skipped.binary_search(&token.start).is_err()) else {
            reader.skip_value()?;
            continue;
        };

        let is_null = reader.peek() == Some(b'n');
        let given = Given { field, start: token.start, has_json_name: name == field.json_name, is_null };
        if let Some(oneof) = level.conflict(&given) {
            let text = format!("error parsing {}, oneof {oneof} is already set", reader.raw(&token));
            return Err(reader.error(token.start, &text));
        }
        overridden.extend(level.add(given));

        if is_null {
            reader.token()?;
        } else if field.repeated {
            reader.take(Kind::ArrayOpen)?;
            level.list = Some(field);
        } else {
            if field.name == "target" {
                level.target = enum_value(&reader.clone().token()?, &reader, field).unwrap_or(0);
            }
            levels.extend(begin_value(&mut reader, &mut writer, field)?);
        }
    }
    Ok(writer.finish())
}

/// The alternatives of a comparison. Their field numbers follow the order of `Compare.target`, from [`FIRST_TARGET_FIELD`] on.
const TARGETS: &str = "etcdserverpb.Compare.target_union";
const FIRST_TARGET_FIELD: i64 = 4;

/// A field that occurred in an object.
struct Given {
    field: &'static FieldDescriptor,
    /// The offset of its name.
    start: usize,
    has_json_name: bool,
    is_null: bool,
}

/// A message that is being read.
struct Level {
    message: &'static MessageDescriptor,
    /// The occurrence that counts, for each field that occurred.
    given: Vec<Given>,
    /// The value of `Compare.target`.
    target: i32,
    /// The repeated field whose items come.
    list: Option<&'static FieldDescriptor>,
}

impl Level {
    fn new(message: &'static MessageDescriptor) -> Self {
        Self { message, given: Vec::new(), target: 0, list: None }
    }

    /// Returns the oneof in which another alternative is set. Nothing says which of the two was meant, except in a comparison.
    fn conflict(&self, new: &Given) -> Option<&'static str> {
        let oneof = new.field.oneof.filter(|oneof| *oneof != TARGETS && !new.is_null)?;
        self.alternatives(oneof).any(|other| other.field.number != new.field.number).then_some(oneof)
    }

    fn alternatives(&self, oneof: &'static str) -> impl Iterator<Item = &Given> {
        self.given.iter().filter(move |given| given.field.oneof == Some(oneof) && !given.is_null)
    }

    /// Notes a field. If it has occurred before, this returns the occurrence that does not count: the one in snake case, or else the
    /// earlier one.
    fn add(&mut self, new: Given) -> Option<usize> {
        let Some(earlier) = self.given.iter_mut().find(|earlier| earlier.field.number == new.field.number) else {
            self.given.push(new);
            return None;
        };
        Some(if earlier.has_json_name && !new.has_json_name {
            new.start
        } else {
            std::mem::replace(earlier, new).start
        })
    }

    /// Returns the targets of a comparison that has several, except for the one that it names.
    fn unused_targets(&self) -> impl Iterator<Item = usize> {
        let has_several = self.alternatives(TARGETS).nth(1).is_some();
        let is_unused =
            move |given: &&Given| i64::from(given.field.number) != FIRST_TARGET_FIELD + i64::from(self.target);
        self.alternatives(TARGETS).filter(move |_| has_several).filter(is_unused).map(|given| given.start)
    }
}

/// Returns the number that a token gives an enum field, or `None` if it gives none.
fn enum_value(token: &Token<'_>, reader: &Reader<'_>, field: &FieldDescriptor) -> Option<i32> {
    let FieldKind::Enum(names) = field.kind else { return None };
    match token.kind {
        Kind::String => {
            names.values.iter().find(|(_, name)| Some(*name) == token.text.as_deref()).map(|(value, _)| *value)
        }
        Kind::Number => i32::try_from(integer::of_literal(reader.raw(token))?).ok(),
        _ => None,
    }
}

/// Reads the rest of an array of numbers from 0 to 255.
fn read_byte_array(reader: &mut Reader<'_>, bytes: &mut Vec<u8>) -> Option<()> {
    loop {
        let token = reader.token().ok()?;
        match token.kind {
            Kind::ArrayClose => return Some(()),
            Kind::Number => bytes.push(reader.raw(&token).parse().ok()?),
            _ => return None,
        }
    }
}

/// Reads a field's value. Of a message it reads the opening brace only, and returns the level for the rest.
fn begin_value(reader: &mut Reader<'_>, writer: &mut Writer, field: &FieldDescriptor) -> Result<Option<Level>, String> {
    let FieldKind::Message(inner) = field.kind else {
        return put_scalar(reader, writer, field).map(|()| None);
    };
    reader.take(Kind::ObjectOpen)?;
    writer.open(field.number);
    Ok(Some(Level::new(inner)))
}

fn put_scalar(reader: &mut Reader<'_>, writer: &mut Writer, field: &FieldDescriptor) -> Result<(), String> {
    let token = reader.token()?;
    let whole = match token.kind {
        Kind::Number => integer::of_literal(reader.raw(&token)),
        Kind::String => token.text.as_deref().and_then(integer::of_string),
        _ => None,
    };
    // A field without explicit presence is omitted if it has its default value.
    let keep_empty = field.repeated || field.oneof.is_some();
    let mut number = |value: u64| {
        if value != 0 || keep_empty {
            writer.put_number(field.number, value);
        }
    };
    let (kind, done) = match field.kind {
        FieldKind::Bool => {
            let value = match token.kind {
                Kind::Bool => Some(u64::from(reader.raw(&token) == "true")),
                _ => None,
            };
            ("bool", value.map(&mut number))
        }
        FieldKind::Int32 => ("int32", whole.and_then(|n| i32::try_from(n).ok()).map(|n| number(n as i64 as u64))),
        FieldKind::Int64 => ("int64", whole.and_then(|n| i64::try_from(n).ok()).map(|n| number(n as u64))),
        FieldKind::Uint32 => ("uint32", whole.and_then(|n| u32::try_from(n).ok()).map(|n| number(n.into()))),
        FieldKind::Uint64 => ("uint64", whole.and_then(|n| u64::try_from(n).ok()).map(number)),
        FieldKind::Enum(_) => {
            let done = enum_value(&token, reader, field).map(|value| number(i64::from(value) as u64));
            // An unknown name is discarded like an unknown field.
            ("enum", done.or((token.kind == Kind::String).then_some(())))
        }
        FieldKind::String => {
            let text = token.text.as_deref().filter(|_| token.kind == Kind::String);
            ("string", text.map(|text| writer.put_bytes(field.number, text.as_bytes(), keep_empty)))
        }
        FieldKind::Bytes => {
            let mut bytes = Vec::new();
            let done = match (token.kind, &token.text) {
                (Kind::String, Some(text)) => base64::decode(text.as_bytes(), &mut bytes),
                (Kind::ArrayOpen, _) => read_byte_array(reader, &mut bytes),
                _ => None,
            };
            ("bytes", done.map(|()| writer.put_bytes(field.number, &bytes, keep_empty)))
        }
        FieldKind::Message(_) => unreachable!("opened by its caller"),
    };
    done.ok_or_else(|| {
        let text = format!("invalid value for {kind} field {}: {}", field.json_name, reader.raw(&token));
        reader.error(token.start, &text)
    })
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    ObjectOpen,
    ObjectClose,
    ArrayOpen,
    ArrayClose,
    /// A string, or a name, which is one.
    String,
    Number,
    Bool,
    Null,
}

struct Token<'a> {
    kind: Kind,
    start: usize,
    end: usize,
    /// What a string says.
    text: Option<Cow<'a, str>>,
}

#[derive(Clone)]
struct Reader<'a> {
    text: &'a [u8],
    at: usize,
}

impl<'a> Reader<'a> {
    /// The first byte of the next token.
    fn peek(&mut self) -> Option<u8> {
        // Commas and colons can be skipped, because the scanner has checked the syntax.
        while let Some(&byte) = self.text.get(self.at) {
            if !matches!(byte, b' ' | b'\t' | b'\r' | b'\n' | b',' | b':') {
                return Some(byte);
            }
            self.at += 1;
        }
        None
    }

    fn token(&mut self) -> Result<Token<'a>, String> {
        let Some(first) = self.peek() else {
            return Err("proto: unexpected EOF".to_owned());
        };
        let start = self.at;
        let mut text = None;
        let kind = match first {
            b'{' => Kind::ObjectOpen,
            b'}' => Kind::ObjectClose,
            b'[' => Kind::ArrayOpen,
            b']' => Kind::ArrayClose,
            b'"' => Kind::String,
            b't' | b'f' => Kind::Bool,
            b'n' => Kind::Null,
            _ => Kind::Number,
        };
        match kind {
            Kind::String => text = Some(self.string()?),
            Kind::Number | Kind::Bool | Kind::Null => {
                let rest = &self.text[start..];
                let end = rest.iter().position(|byte| !(byte.is_ascii_alphanumeric() || b"+-.".contains(byte)));
                self.at = end.map_or(self.text.len(), |end| start + end);
            }
            _ => self.at += 1,
        }
        Ok(Token { kind, start, end: self.at, text })
    }

    /// Reads past a token that must be of this kind.
    fn take(&mut self, kind: Kind) -> Result<(), String> {
        let token = self.token()?;
        if token.kind != kind {
            return Err(self.syntax_error(token.start, &format!("unexpected token {}", self.raw(&token))));
        }
        Ok(())
    }

    fn string(&mut self) -> Result<Cow<'a, str>, String> {
        let start = self.at;
        self.at += 1;
        let mut plain_from = self.at;
        let mut unescaped: Option<String> = None;
        loop {
            let rest = &self.text[self.at..];
            let length = rest.iter().position(|byte| matches!(byte, b'"' | b'\\')).ok_or("proto: unexpected EOF")?;
            self.at += length;
            let plain = std::str::from_utf8(&self.text[plain_from..self.at])
                .map_err(|_| self.syntax_error(start, "invalid UTF-8 in string"))?;
            if self.text[self.at] == b'"' {
                self.at += 1;
                return Ok(match unescaped {
                    None => Cow::Borrowed(plain),
                    Some(text) => Cow::Owned(text + plain),
                });
            }
            let out = unescaped.get_or_insert_default();
            out.push_str(plain);
            self.at += 1;
            let code = self.text[self.at];
            self.at += 1;
            let character = match code {
                b'b' => '\u{8}',
                b'f' => '\u{c}',
                b'n' => '\n',
                b'r' => '\r',
                b't' => '\t',
                b'u' => self.escaped_character(start)?,
                other => char::from(other),
            };
            unescaped.get_or_insert_default().push(character);
            plain_from = self.at;
        }
    }

    /// The character behind `\u`: four digits, or twice four for one beyond 16 bits.
    fn escaped_character(&mut self, string_start: usize) -> Result<char, String> {
        let first = hexadecimal(&self.text[self.at..self.at + 4]).expect("the digits were let through");
        self.at += 4;
        if !(0xd800..0xe000).contains(&first) {
            return Ok(char::from_u32(first).expect("no surrogate"));
        }
        let Some(second) = self.text.get(self.at..self.at + 6) else {
            return Err("proto: unexpected EOF".to_owned());
        };
        let low = if second.starts_with(b"\\u") { hexadecimal(&second[2..]) } else { None };
        let pair = low.filter(|low| first < 0xdc00 && (0xdc00..0xe000).contains(low));
        match pair {
            Some(low) => {
                self.at += 6;
                Ok(char::from_u32(0x10000 + ((first - 0xd800) << 10) + (low - 0xdc00)).expect("a pair of surrogates"))
            }
            None => {
                let text = format!("invalid escape code {} in string", quote(second));
                Err(self.syntax_error(string_start, &text))
            }
        }
    }

    /// Reads past a value of any kind, looking at its strings.
    fn skip_value(&mut self) -> Result<(), String> {
        let mut open = 0usize;
        loop {
            match self.token()?.kind {
                Kind::ObjectOpen | Kind::ArrayOpen => open += 1,
                Kind::ObjectClose | Kind::ArrayClose => open -= 1,
                Kind::String | Kind::Number | Kind::Bool | Kind::Null => {}
            }
            // A name in an open object is a string like others.
            if open == 0 {
                return Ok(());
            }
        }
    }

    fn raw(&self, token: &Token<'_>) -> &'a str {
        std::str::from_utf8(&self.text[token.start..token.end]).expect("strings were looked at, all else is ASCII")
    }

    fn syntax_error(&self, at: usize, text: &str) -> String {
        let (line, column) = self.position(at);
        format!("proto: syntax error (line {line}:{column}): {text}")
    }

    fn error(&self, at: usize, text: &str) -> String {
        let (line, column) = self.position(at);
        format!("proto: (line {line}:{column}): {text}")
    }

    /// Line and column, from one on; columns are characters.
    fn position(&self, at: usize) -> (usize, usize) {
        let before = &self.text[..at];
        let line = before.iter().filter(|&&byte| byte == b'\n').count() + 1;
        let line_start = before.iter().rposition(|&byte| byte == b'\n').map_or(0, |at| at + 1);
        (line, String::from_utf8_lossy(&before[line_start..]).chars().count() + 1)
    }
}

fn hexadecimal(digits: &[u8]) -> Option<u32> {
    // A sign is no digit, though the parser would take it.
    let text = std::str::from_utf8(digits).ok().filter(|text| text.bytes().all(|byte| byte.is_ascii_hexdigit()))?;
    u32::from_str_radix(text, 16).ok()
}

/// Encodes fields. The length of a nested message is unknown until it ends, so all lengths are inserted in a final pass.
#[derive(Default)]
struct Writer {
    /// The encoded message, without the lengths of nested messages.
    bytes: Vec<u8>,
    /// Inner messages in the order of their beginnings.
    inner: Vec<Inner>,
    /// The indexes in `inner` of the messages that have not ended yet.
    open: Vec<usize>,
}

struct Inner {
    /// Where in `bytes` the content begins.
    start: usize,
    /// The length of the content, including the length prefixes of nested messages.
    length: usize,
}

impl Writer {
    fn put_key(&mut self, number: u32, wire: u32) {
        encode_varint(u64::from(number << 3 | wire), &mut self.bytes);
    }

    fn put_number(&mut self, number: u32, value: u64) {
        self.put_key(number, WIRE_VARINT);
        encode_varint(value, &mut self.bytes);
    }

    fn put_bytes(&mut self, number: u32, bytes: &[u8], keep_empty: bool) {
        if !bytes.is_empty() || keep_empty {
            self.put_key(number, WIRE_BYTES);
            encode_varint(bytes.len() as u64, &mut self.bytes);
            self.bytes.extend_from_slice(bytes);
        }
    }

    fn open(&mut self, number: u32) {
        self.put_key(number, WIRE_BYTES);
        self.open.push(self.inner.len());
        self.inner.push(Inner { start: self.bytes.len(), length: 0 });
    }

    /// Ends a message. The outermost one has no length.
    fn close(&mut self) {
        let Some(at) = self.open.pop() else { return };
        self.inner[at].length += self.bytes.len() - self.inner[at].start;
        let length_bytes = encoded_len_varint(self.inner[at].length as u64);
        // The length prefixes of nested messages add to the length of every enclosing message.
        let grown = length_bytes + self.inner[at].length - (self.bytes.len() - self.inner[at].start);
        if let Some(&parent) = self.open.last() {
            self.inner[parent].length += grown;
        }
    }

    fn finish(self) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.bytes.len() + 5 * self.inner.len());
        let mut from = 0;
        for inner in &self.inner {
            out.extend_from_slice(&self.bytes[from..inner.start]);
            encode_varint(inner.length as u64, &mut out);
            from = inner.start;
        }
        out.extend_from_slice(&self.bytes[from..]);
        out
    }
}

#[cfg(test)]
mod tests;
