//! A YAML document as etcd's library reads it, with the line of each key.
//!
//! The parser descends from libyaml, as etcd's does, so both accept and refuse the same syntax. Unlike the YAML
//! specification, etcd takes the last value of a repeated key, and lets a merge key override the keys above it.

use quorate_go_compat::user_file;
use serde::de::{DeserializeSeed, Deserializer, EnumAccess, Error, MapAccess, SeqAccess, Visitor};
use serde_yaml_ng::Number;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt;

const MERGE_KEY: &str = "<<";

/// The reason why a file is refused.
#[derive(Debug)]
pub(super) struct FileError {
    pub(super) line: usize,
    pub(super) reason: String,
}

pub(super) struct Document {
    pub(super) root: Node,
    pub(super) repeats: Vec<Repeat>,
}

/// A key whose value has replaced an earlier one in the same map.
pub(super) struct Repeat {
    pub(super) key: String,
    pub(super) line: usize,
    pub(super) earlier_line: usize,
}

/// A value, with the line of its key.
pub(super) struct Node {
    pub(super) line: usize,
    /// Whether the key looks like a comment that YAML has joined with the setting behind it.
    pub(super) is_garbled: bool,
    pub(super) value: Value,
}

pub(super) enum Value {
    Null,
    Bool(bool),
    Number(Number),
    Text(String),
    List(Vec<Node>),
    Map(Map),
}

pub(super) type Map = BTreeMap<String, Node>;

struct Reader<'a> {
    text: &'a str,
    /// The offsets of the line ends.
    line_ends: Vec<usize>,
    /// The line of the last key.
    line: usize,
    /// The memory of all values, and of their copies through aliases.
    bytes: usize,
    repeats: Vec<Repeat>,
    /// The reader's own reason to stop, which the parser would reword.
    error: Option<FileError>,
}

/// Reads a key, and its offset in the file if the file spells it in one piece.
struct Key<'a>(&'a str);

/// Reads the first document of a file.
pub(super) fn read(bytes: &[u8]) -> Result<Document, FileError> {
    let text = user_file::text(bytes).map_err(|error| FileError::new(error.line, error.to_string()))?;
    let mut reader = Reader::new(&text);
    user_file::check_yaml_size(&text)
        .map_err(|error| FileError::new(reader.line_at(error.offset), error.to_string()))?;
    reader.check_properties()?;

    let document = serde_yaml_ng::Deserializer::from_str(&text).next();
    match document.map_or(Ok(Value::Null), |document| DeserializeSeed::deserialize(&mut reader, document)) {
        Ok(value) => Ok(Document { root: Node::new(1, value), repeats: reader.repeats }),
        Err(error) => Err(reader.error.take().unwrap_or_else(|| reader.parser_error(&error))),
    }
}

impl FileError {
    pub(super) fn new(line: usize, reason: impl Into<String>) -> Self {
        Self { line, reason: reason.into() }
    }
}

impl Node {
    fn new(line: usize, value: Value) -> Self {
        Self { line, is_garbled: false, value }
    }

    pub(super) fn text(&self) -> Option<&str> {
        if let Value::Text(text) = &self.value { Some(text) } else { None }
    }
}

impl<'a> Reader<'a> {
    fn new(text: &'a str) -> Self {
        let ends = text.match_indices(['\n', '\r']).map(|(offset, _)| offset);
        Self {
            text,
            line_ends: ends.filter(|offset| !text[*offset..].starts_with("\r\n")).collect(),
            line: 1,
            bytes: 0,
            repeats: Vec::new(),
            error: None,
        }
    }

    fn line_at(&self, offset: usize) -> usize {
        self.line_ends.partition_point(|end| *end < offset) + 1
    }

    /// Finds a key that spans lines, by the first line from the last key on that ends with its beginning.
    fn first_line_of(&self, key: &str) -> Option<usize> {
        let start = self.line.checked_sub(2).map_or(0, |index| self.line_ends[index]);
        let word = key.split(' ').next()?;
        let ends_with_key =
            |line: &&str| line.match_indices(word).any(|(at, _)| key.starts_with(line[at..].trim_end()));
        let line = self.text[start..].split(['\n', '\r']).find(ends_with_key)?;
        offset_in(self.text, line).map(|offset| self.line_at(offset))
    }

    /// Refuses the tag and the anchors for which the parser would return a wrong value.
    fn check_properties(&self) -> Result<(), FileError> {
        let lines = self.text.split(['\n', '\r']);
        let words =
            lines.flat_map(|line| line.split([' ', '\t', '[', '{', ',']).take_while(|word| !word.starts_with('#')));
        let refuse = |word: &str, reason: String| {
            Err(FileError::new(self.line_at(offset_in(self.text, word).unwrap_or_default()), reason))
        };

        let ends_name = |letter: char| !letter.is_ascii_alphanumeric() && !matches!(letter, '_' | '-');
        let aliases: HashSet<&str> =
            self.text.split('*').skip(1).filter_map(|rest| rest.split(ends_name).next()).collect();

        // If another definition follows a repeated anchor, the aliases of the repeated one get that later value.
        let (mut seen, mut repeated) = (HashSet::new(), None);
        for word in words {
            if word == "!!binary" {
                return refuse(word, "the tag !!binary is not supported".to_owned());
            }
            let Some(name) = word.strip_prefix('&') else { continue };
            if let Some(name) = repeated {
                return refuse(
                    name,
                    format!("the anchor &{name} is defined twice: give each anchor a name of its own"),
                );
            }
            if !seen.insert(name) && !name.is_empty() && aliases.contains(name) {
                repeated = Some(name);
            }
        }
        Ok(())
    }

    /// Finds the line of an error. For a token that does not end, and for a control character, only the message has it.
    fn parser_error(&self, error: &serde_yaml_ng::Error) -> FileError {
        let reason = error.to_string();
        let number = |text: &str, label: &str| text.split_once(label)?.1.split(' ').next()?.parse::<usize>().ok();

        let line = reason
            .split_once(", while scanning ")
            .and_then(|(_, token)| number(token, " at line "))
            .or_else(|| number(&reason, " at position ").map(|offset| self.line_at(offset)))
            .or_else(|| error.location().map(|location| location.line()));
        FileError::new(line.unwrap_or(self.line), reason)
    }

    fn refuse<E: Error>(&mut self, line: usize, reason: &str) -> E {
        self.error = Some(FileError::new(line, reason));
        E::custom(reason)
    }

    /// Counts the memory of a key or value, which aliases can multiply.
    fn count<E: Error>(&mut self, bytes: usize) -> Result<(), E> {
        self.bytes += bytes;
        if self.bytes > user_file::BYTES_MAX {
            return Err(
                self.refuse(self.line, &format!("its values take more than {} MiB", user_file::BYTES_MAX >> 20))
            );
        }
        Ok(())
    }

    /// Returns whether a key without quotes joins a comment and a setting. A quoted key such as `"//"` is meant as it is,
    /// and a comment that fills its line, such as `// name: old`, hides no other line.
    fn is_garbled(&self, key: &str, offset: Option<usize>, value: &Value) -> bool {
        let is_suspect = key.contains(['"', '\'']) || key.contains("//") || key.contains("/*");
        is_suspect
            && match offset {
                Some(offset) if self.text[..offset].ends_with(['"', '\'']) => false,
                Some(_) => key.split_once("*/").is_some_and(|(_, rest)| !rest.trim().is_empty()),
                // The key has escapes, or it spans lines. In the second case it has no value.
                None => matches!(value, Value::Null),
            }
    }
}

impl<'de> DeserializeSeed<'de> for &mut Reader<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        self.count::<D::Error>(user_file::YAML_VALUE_BYTES)?;
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for &mut Reader<'_> {
    type Value = Value;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a text, or a number of at most 64 bits")
    }

    fn visit_unit<E: Error>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_none<E: Error>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<Value, E> {
        Ok(Value::Bool(value))
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<Value, E> {
        Ok(Value::Number(value.into()))
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<Value, E> {
        Ok(Value::Number(value.into()))
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<Value, E> {
        Ok(Value::Number(value.into()))
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Value, E> {
        self.count(text.len()).map(|()| Value::Text(text.to_owned()))
    }

    /// Refuses another tool's tag, since the text behind it is not the value that was meant.
    fn visit_enum<A: EnumAccess<'de>>(self, tagged: A) -> Result<Value, A::Error> {
        let (tag, _) = tagged.variant::<String>()?;
        let reason = format!("the tag {tag:?} is not supported; put a value that begins with ! in quotes");
        Err(self.refuse(self.line, &reason))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        let mut list = Vec::new();
        while let Some(value) = items.next_element_seed(&mut *self)? {
            list.push(Node::new(self.line, value));
        }
        Ok(Value::List(list))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Value, A::Error> {
        let (mut map, mut own_lines) = (Map::new(), HashMap::new());
        while let Some((key, offset)) = entries.next_key_seed(Key(self.text))? {
            let line = offset.map_or(self.line, |offset| self.line_at(offset));
            self.line = line;
            self.count::<A::Error>(key.len())?;

            let value = entries.next_value_seed(&mut *self)?;
            if key == MERGE_KEY {
                merge(&mut map, value).map_err(|reason| self.refuse::<A::Error>(line, reason))?;
                continue;
            }

            if let Some(earlier_line) = own_lines.insert(key.clone(), line) {
                self.repeats.push(Repeat { key: key.clone(), line, earlier_line });
            }
            let is_garbled = self.is_garbled(&key, offset, &value);
            let line = if is_garbled && offset.is_none() { self.first_line_of(&key).unwrap_or(line) } else { line };
            map.insert(key, Node { line, is_garbled, value });
        }
        Ok(Value::Map(map))
    }
}

impl<'de> DeserializeSeed<'de> for Key<'_> {
    type Value = (String, Option<usize>);

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Self::Value, D::Error> {
        deserializer.deserialize_str(self)
    }
}

impl Visitor<'_> for Key<'_> {
    type Value = (String, Option<usize>);

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a text as key (put a value like {{ x }} in quotes)")
    }

    /// The parser tells no positions, but it passes a slice of the file where it can.
    fn visit_str<E: Error>(self, key: &str) -> Result<Self::Value, E> {
        Ok((key.to_owned(), offset_in(self.0, key)))
    }
}

/// Returns where `part` begins, if it is a slice of `text`.
fn offset_in(text: &str, part: &str) -> Option<usize> {
    part.as_ptr().addr().checked_sub(text.as_ptr().addr()).filter(|offset| *offset < text.len())
}

/// Adds the keys of a merge. Of several maps, the first one wins.
fn merge(map: &mut Map, value: Value) -> Result<(), &'static str> {
    let sources = match value {
        Value::List(sources) => sources.into_iter().map(|node| node.value).collect(),
        value => vec![value],
    };
    for source in sources.into_iter().rev() {
        let Value::Map(source) = source else { return Err("map merge requires map or sequence of maps as the value") };
        map.extend(source);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(file: impl AsRef<[u8]>, key: &str) -> String {
        let Value::Map(map) = read(file.as_ref()).unwrap().root.value else { panic!("the root is no map") };
        map[key].text().unwrap().to_owned()
    }

    fn reason(file: impl AsRef<[u8]>) -> String {
        read(file.as_ref()).map(drop).unwrap_err().reason
    }

    #[test]
    fn merged_keys_count_at_the_place_of_the_merge() {
        let shared = "a: &a {x: a, y: a}\nb: &b {<<: *a, x: b, z: b}\n";
        for (rest, key, expected) in [
            ("<<: *b", "y", "a"),
            ("!!merge <<: *b", "x", "b"),
            ("<<: [*a, *b]", "x", "a"),
            ("<<: *a\nx: own", "x", "own"),
            ("x: own\n<<: *a", "x", "a"),
            ("<<: *b\n<<: *a", "z", "b"),
        ] {
            let file = format!("{shared}{rest}");
            assert_eq!(text(&file, key), expected, "{rest}");
            assert!(read(file.as_bytes()).unwrap().repeats.is_empty(), "{rest}");
        }
        assert!(reason("<<: text").contains("map merge"));
    }

    #[test]
    fn an_alias_never_gets_the_value_of_another_anchor() {
        assert!(reason("a: &x one\nb: &x two\nc: &y three\nd: *x").contains("&x is defined twice"));
        assert_eq!(text("a: &x one\nb: &x two\nd: *x", "d"), "two");
        assert_eq!(text("# a: &x one\nb: &x two\nc: &y three\nd: *x", "d"), "two");
    }

    #[test]
    fn nesting_and_aliases_are_bounded() {
        assert!(reason("[".repeat(100_000)).contains("opening brackets"));
        assert!(reason("[\"]\",".repeat(100_000)).contains("opening brackets"));
        assert!(reason(format!("[{}]", "1,".repeat(300_000))).contains("commas"));
        assert!(reason("- ".repeat(1_000)).contains("recursion limit"));

        let chain = |aliases: usize, levels: usize| -> String {
            let level = |n: usize| format!("a{0}: &a{0} [{1}]\n", n + 1, format!("*a{n},").repeat(aliases));
            format!("a0: &a0 {}\n{}", "x".repeat(10_000), String::from_iter((0..levels).map(level)))
        };
        assert!(reason(chain(1, 200)).contains("recursion limit"));
        assert!(reason(chain(2, 40)).contains("more than 64 MiB"));
    }

    #[test]
    fn utf_16_is_read_in_both_orders() {
        for unit in [u16::to_le_bytes, u16::to_be_bytes] {
            let bytes: Vec<u8> = "\u{feff}name: b\u{fc}ro\r\n".encode_utf16().flat_map(unit).collect();
            assert_eq!(text(&bytes, "name"), "b\u{fc}ro");
            assert!(reason(&bytes[..bytes.len() - 1]).contains("neither UTF-8"));
        }
    }
}
