//! Reads YAML from the parser's events, since these keep the spelling of `010`, `1.10` and `no`.

use std::collections::HashMap;
use std::rc::Rc;

use bytes::Bytes;
use saphyr_parser::{Event, Parser, ScalarStyle, StrInput, Tag};

use super::tree::{Content, Fields, Flaw, Node, deeper, from_base64};
use crate::action::config::Budget;

/// The name whose value holds defaults for its map.
const MERGE: &str = "<<";

struct Reader<'a> {
    parser: Parser<'a, StrInput<'a>>,
    /// The line of the last event.
    line: usize,
    anchors: HashMap<usize, Node>,
    budget: Budget,
}

/// Returns the one document of a file that is not empty.
pub(super) fn read(text: &str) -> Result<Option<Node>, Flaw> {
    // A block at the end must have the same value whether or not an editor ends the last line.
    let text = format!("{}\n", text.strip_suffix('\n').unwrap_or(text));
    let mut reader =
        Reader { parser: Parser::new_from_str(&text), line: 1, anchors: HashMap::new(), budget: Budget::default() };

    let mut root = None;
    while let Some(event) = reader.next_until(&Event::StreamEnd)? {
        if matches!(event, Event::StreamStart | Event::DocumentStart(_) | Event::DocumentEnd) {
            continue;
        }

        let node = reader.node(event, 0)?;
        let line = node.line;
        if !node.scalar().is_some_and(Bytes::is_empty) && root.replace(node).is_some() {
            return Err(Flaw::new(line, "a second document begins; give each its own file"));
        }
    }
    Ok(root)
}

impl<'a> Reader<'a> {
    fn next(&mut self) -> Result<Event<'a>, Flaw> {
        let next = self.parser.next_event().ok_or_else(|| Flaw::new(self.line, "the file ends too early"))?;
        let (event, span) = next.map_err(|error| Flaw::new(error.marker().line(), error.info()))?;
        self.line = span.start.line();
        Ok(event)
    }

    fn next_until(&mut self, end: &Event<'_>) -> Result<Option<Event<'a>>, Flaw> {
        Ok(Some(self.next()?).filter(|event| event != end))
    }

    /// Reads the value that begins with `first`.
    fn node(&mut self, first: Event<'a>, depth: usize) -> Result<Node, Flaw> {
        let line = self.line;
        let (mut content, anchor, tag) = match first {
            Event::Scalar(text, _, anchor, tag) => (Content::Scalar(text.into_owned().into()), anchor, tag),
            Event::SequenceStart(anchor, tag) => (self.list(deeper(depth, line)?)?, anchor, tag),
            Event::MappingStart(anchor, tag) => (self.map(deeper(depth, line)?)?, anchor, tag),
            Event::Alias(anchor) => {
                return self
                    .anchors
                    .get(&anchor)
                    .cloned()
                    .ok_or_else(|| Flaw::new(line, "an alias is inside its own anchor"));
            }
            _ => return Err(Flaw::new(line, "a value is missing")),
        };
        if let Some(tag) = tag {
            content = tagged(content, &tag, line)?;
        }

        let node = Node::new(line, content)?;
        if anchor != 0 {
            self.anchors.insert(anchor, node.clone());
        }
        Ok(node)
    }

    fn list(&mut self, depth: usize) -> Result<Content, Flaw> {
        let mut items = Vec::new();
        while let Some(event) = self.next_until(&Event::SequenceEnd)? {
            self.count()?;
            items.push(self.node(event, depth)?);
        }
        Ok(Content::List(items.into()))
    }

    fn map(&mut self, depth: usize) -> Result<Content, Flaw> {
        let (mut fields, mut merge) = (Fields::default(), Fields::default());
        while let Some(event) = self.next_until(&Event::MappingEnd)? {
            self.count()?;
            let line = self.line;
            let is_merge = matches!(&event, Event::Scalar(text, ScalarStyle::Plain, ..) if text == MERGE);
            let name = self.name(event, depth)?;

            let event = self.next()?;
            let mut value = self.node(event, depth)?;
            value.line = line;
            if is_merge { merge.add(name, value)? } else { fields.add(name, value)? }
        }

        merge.0.values().try_for_each(|defaults| self.merge(&mut fields, defaults))?;
        Ok(Content::Map(Rc::new(fields)))
    }

    fn name(&mut self, event: Event<'a>, depth: usize) -> Result<Bytes, Flaw> {
        // Text from a web page may be indented with no-break spaces, which YAML takes for a part of the name.
        let is_unseen = |letter: char| letter.is_whitespace() || matches!(letter, '\u{feff}' | '\u{200b}');
        if matches!(&event, Event::Scalar(text, ScalarStyle::Plain, ..) if text.is_empty() || text.trim_matches(is_unseen) != text)
        {
            return Err(Flaw::new(
                self.line,
                "a name is empty, or has an invisible character such as a no-break space at one end",
            ));
        }

        let node = self.node(event, depth)?;
        node.scalar()
            .cloned()
            .ok_or_else(|| Flaw::new(node.line, "a name must be a text; put a value like {{ x }} in quotes"))
    }

    /// Adds the names that `fields` lacks. Of several maps, the first one counts.
    fn merge(&mut self, fields: &mut Fields, defaults: &Node) -> Result<(), Flaw> {
        self.count()?;
        match &defaults.content {
            Content::Scalar(_) | Content::Null => Err(Flaw::new(defaults.line, "<< needs a map, or a list of maps")),
            Content::List(maps) => maps.iter().try_for_each(|map| self.merge(fields, map)),
            Content::Map(map) => map.0.iter().try_for_each(|(name, value)| {
                fields.0.entry(name.clone()).or_insert_with(|| value.clone());
                self.count()
            }),
        }
    }

    fn count(&mut self) -> Result<(), Flaw> {
        self.budget.take(0).map_err(|reason| Flaw::new(self.line, reason))
    }
}

/// Refuses the tags of other tools, such as `!include` or `!vault`, whose text is not the value that was meant.
fn tagged(content: Content, tag: &Tag, line: usize) -> Result<Content, Flaw> {
    match (tag.is_yaml_core_schema().then_some(tag.suffix.as_str()), content) {
        (Some("binary"), Content::Scalar(text)) => from_base64(&text, line).map(Content::Scalar),
        (Some("str" | "int" | "float" | "bool" | "null" | "timestamp" | "seq" | "map"), content) => Ok(content),
        _ => Err(Flaw::new(
            line,
            format!("the tag {:?} is unknown; put a value that begins with ! in quotes", tag.suffix),
        )),
    }
}
