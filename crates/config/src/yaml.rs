//! A YAML document as etcd's library reads it, with the line of each value.
//!
//! Unlike the YAML specification, etcd takes the last value of a repeated key, and lets a merge key override the keys
//! above it.

use granit_parser::{Event, Parser, ScalarStyle, StrInput, Tag, options};
use quorate_go_compat::saved;
use serde_yaml_ng::Number;
use std::collections::{BTreeMap, HashMap};

const MERGE_KEY: &str = "<<";
/// The deepest nesting, which bounds the stack.
const DEPTH_MAX: usize = 64;
/// The memory that each value counts beside its text.
const VALUE_BYTES: usize = 256;

/// The reason why a file is refused.
#[derive(Debug)]
pub(super) struct Flaw {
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

/// A value. In a map, its line is that of its key.
#[derive(Clone)]
pub(super) struct Node {
    pub(super) line: usize,
    pub(super) value: Value,
}

#[derive(Clone)]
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
    parser: Parser<'a, StrInput<'a>>,
    /// The line of the last event.
    line: usize,
    /// The values that have an anchor, and the memory that a copy takes.
    anchors: HashMap<usize, (Node, usize)>,
    /// The memory of all values and their copies.
    bytes: usize,
    repeats: Vec<Repeat>,
}

/// Reads the first document of a file.
pub(super) fn read(bytes: &[u8]) -> Result<Document, Flaw> {
    let text = saved::text(bytes).map_err(|error| Flaw::new(error.line, error.to_string()))?;
    let like_etcd = options! { bom_inside_document_as_content: true, block_scalar_eof_without_line_feed: true };
    let parser = Parser::new_from_str_with_options(&text, like_etcd);
    let mut reader = Reader { parser, line: 1, anchors: HashMap::new(), bytes: 0, repeats: Vec::new() };

    let root = loop {
        match reader.next()? {
            Event::StreamStart { .. } | Event::DocumentStart { .. } => {}
            Event::StreamEnd { .. } => break Node { line: 1, value: Value::Null },
            first => {
                let root = reader.node(first, 0)?;
                // The parser reports stray text behind the root in place of the document's end.
                reader.next()?;
                break root;
            }
        }
    };
    Ok(Document { root, repeats: reader.repeats })
}

impl Flaw {
    pub(super) fn new(line: usize, reason: impl Into<String>) -> Self {
        Self { line, reason: reason.into() }
    }
}

impl Node {
    pub(super) fn text(&self) -> Option<&str> {
        if let Value::Text(text) = &self.value { Some(text) } else { None }
    }

    /// Returns the number of levels below this value.
    fn height(&self) -> usize {
        let below = match &self.value {
            Value::List(items) => items.iter().map(Self::height).max(),
            Value::Map(map) => map.values().map(Self::height).max(),
            _ => None,
        };
        below.map_or(0, |height| height + 1)
    }
}

impl<'a> Reader<'a> {
    fn next(&mut self) -> Result<Event<'a>, Flaw> {
        let next = self.parser.next_event().ok_or_else(|| Flaw::new(self.line, "the file ends too early"))?;
        let (event, span) = next.map_err(|error| Flaw::new(error.marker().line(), error.info()))?;
        self.line = span.start.line();
        Ok(event)
    }

    /// Returns the first event of the next entry of a list or map, or `None` at its end.
    fn next_entry(&mut self) -> Result<Option<Event<'a>>, Flaw> {
        Ok(Some(self.next()?).filter(Event::is_node))
    }

    /// Reads the value that begins with `first`.
    fn node(&mut self, first: Event<'a>, depth: usize) -> Result<Node, Flaw> {
        let (line, bytes_before, anchor) = (self.line, self.bytes, first.anchor_id());
        self.ensure_room(VALUE_BYTES + first.scalar().map_or(0, |(text, _)| text.len()), depth)?;
        let tag = first.tag().map(|tag| tag_name(tag, line)).transpose()?;

        let value = match first {
            Event::Scalar { value, style, .. } => {
                let is_typed = tag.map_or(matches!(style, ScalarStyle::Plain { .. }), |name| name != "str");
                if is_typed { typed(&value) } else { Value::Text(value.into_owned()) }
            }
            Event::SequenceStart { .. } => self.list(depth + 1)?,
            Event::MappingStart { .. } => self.map(depth + 1)?,
            Event::Alias { anchor_id, .. } => {
                let found = self.anchors.get(&anchor_id).cloned();
                let (node, bytes) = found.ok_or_else(|| Flaw::new(line, "an alias is inside its own anchor"))?;
                self.ensure_room(bytes, depth + node.height())?;
                node.value
            }
            _ => return Err(Flaw::new(line, "a value is missing")),
        };

        let node = Node { line, value };
        if let Some(anchor) = anchor {
            let bytes = self.bytes - bytes_before;
            self.ensure_room(bytes, depth)?;
            self.anchors.insert(anchor, (node.clone(), bytes));
        }
        Ok(node)
    }

    fn list(&mut self, depth: usize) -> Result<Value, Flaw> {
        let mut items = Vec::new();
        while let Some(event) = self.next_entry()? {
            items.push(self.node(event, depth)?);
        }
        Ok(Value::List(items))
    }

    fn map(&mut self, depth: usize) -> Result<Value, Flaw> {
        let (mut map, mut own_lines) = (Map::new(), HashMap::new());
        while let Some(event) = self.next_entry()? {
            let line = self.line;
            let spelling = event.scalar().map(|(text, _)| text.to_owned());
            let node = self.node(event, depth)?;
            let key = spelling.or_else(|| node.text().map(str::to_owned));
            let key = key.ok_or_else(|| Flaw::new(line, "a key must be a text; put a value like {{ x }} in quotes"))?;

            let event = self.next()?;
            let node = Node { line, value: self.node(event, depth)?.value };
            if key == MERGE_KEY {
                merge(&mut map, node)?;
                continue;
            }

            if let Some(earlier_line) = own_lines.insert(key.clone(), line) {
                self.repeats.push(Repeat { key: key.clone(), line, earlier_line });
            }
            map.insert(key, node);
        }
        Ok(Value::Map(map))
    }

    /// Counts the memory of a value that reaches down to `depth`. Aliases can multiply both.
    fn ensure_room(&mut self, bytes: usize, depth: usize) -> Result<(), Flaw> {
        self.bytes += bytes;
        if depth > DEPTH_MAX {
            Err(Flaw::new(self.line, format!("it is nested more than {DEPTH_MAX} deep")))
        } else if self.bytes > saved::BYTES_MAX {
            Err(Flaw::new(self.line, format!("its values take more than {} MiB", saved::BYTES_MAX >> 20)))
        } else {
            Ok(())
        }
    }
}

/// Adds the keys of a merge. Of several maps, the first one wins.
fn merge(map: &mut Map, node: Node) -> Result<(), Flaw> {
    let line = node.line;
    let sources = if let Value::List(sources) = node.value { sources } else { vec![node] };
    for source in sources.into_iter().rev() {
        let Value::Map(source) = source.value else {
            return Err(Flaw::new(line, "map merge requires map or sequence of maps as the value"));
        };
        map.extend(source);
    }
    Ok(())
}

/// Returns the name of one of YAML's own tags. The text behind another tool's tag is not the value that was meant.
fn tag_name(tag: &Tag, line: usize) -> Result<String, Flaw> {
    let name = tag.suffix_in_namespace("tag:yaml.org,2002:").filter(|name| name != "binary");
    name.map(String::from).ok_or_else(|| {
        Flaw::new(
            line,
            format!("the tag {:?} is not supported; put a value that begins with ! in quotes", tag.suffix()),
        )
    })
}

/// Returns the value that a text without quotes stands for.
fn typed(text: &str) -> Value {
    match text {
        "" | "~" | "null" | "Null" | "NULL" => Value::Null,
        "true" | "True" | "TRUE" => Value::Bool(true),
        "false" | "False" | "FALSE" => Value::Bool(false),
        _ => text.parse().map_or_else(|_| Value::Text(text.to_owned()), Value::Number),
    }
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
    fn an_alias_has_the_value_of_the_last_anchor_of_its_name() {
        assert_eq!(text("a: &x one\nb: &x two\nc: &y three\nd: *x", "d"), "two");
    }

    #[test]
    fn nesting_and_aliases_are_bounded() {
        assert!(reason("[".repeat(100_000)).contains("recursion limit"));
        assert!(reason("- ".repeat(100_000)).contains("nested more than 64"));

        let chain = |aliases: usize, levels: usize| -> String {
            let level = |n: usize| format!("a{0}: &a{0} [{1}]\n", n + 1, format!("*a{n},").repeat(aliases));
            format!("a0: &a0 {}\n{}", "x".repeat(10_000), String::from_iter((0..levels).map(level)))
        };
        assert!(reason(chain(1, 100)).contains("nested more than 64"));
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
