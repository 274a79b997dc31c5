//! Reads YAML from the parser's events, since these keep the spelling of `010`, `1.10` and `no`.

use std::collections::HashMap;

use bytes::Bytes;
use granit_parser::{Event, Parser, ScalarStyle, StrInput, StructureStyle, Tag};

use super::tree::{Content, Fields, Flaw, Node, deeper, from_base64};
use crate::action::config::Budget;

/// The name whose value holds defaults for its map.
const MERGE: &str = "<<";
const NOT_YAML: &str = "this looks like JSON5, which YAML would misread. Remove the comments with // or /*, put a space \
    after each colon, and put texts with these characters or a backslash in double quotes";

struct Reader<'a> {
    parser: Parser<'a, StrInput<'a>>,
    /// The line of the last event.
    line: usize,
    /// Whether the whole document stands in braces or brackets, so that it may be meant as JSON5.
    resembles_json: bool,
    anchors: HashMap<usize, Node>,
    budget: Budget,
}

/// Returns the one document of a file that is not empty.
pub(super) fn read(text: &str) -> Result<Option<Node>, Flaw> {
    let parser = Parser::new_from_str(text);
    let mut reader =
        Reader { parser, line: 1, resembles_json: false, anchors: HashMap::new(), budget: Budget::default() };

    let mut root = None;
    loop {
        let event = reader.next()?;
        reader.resembles_json = match event {
            Event::StreamEnd { .. } => return Ok(root),
            Event::MappingStart { style, .. } | Event::SequenceStart { style, .. } => style == StructureStyle::Flow,
            _ if event.is_node() => false,
            _ => continue,
        };

        let node = reader.node(event, 0)?;
        let line = node.line;
        if !node.scalar().is_some_and(Bytes::is_empty) && root.replace(node).is_some() {
            return Err(Flaw::new(line, "a second document begins; give each its own file"));
        }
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
        let line = self.line;
        let (mut content, anchor, tag) = match first {
            // The parser spells an omitted value as `~`.
            Event::Scalar { style: ScalarStyle::Plain { implicit: true, .. }, anchor_id, tag, .. } => {
                (Content::Scalar(Bytes::new()), anchor_id, tag)
            }
            Event::Scalar { value, style, .. } if self.resembles_json && differs_in_json5(&value, style) => {
                return Err(Flaw::new(line, NOT_YAML));
            }
            Event::Scalar { value, anchor_id, tag, .. } => (Content::Scalar(value.into_owned().into()), anchor_id, tag),
            Event::SequenceStart { anchor_id, tag, .. } => (self.list(deeper(depth, line)?)?, anchor_id, tag),
            Event::MappingStart { anchor_id, tag, .. } => (self.map(deeper(depth, line)?)?, anchor_id, tag),
            Event::Alias { anchor_id, .. } => {
                return self
                    .anchors
                    .get(&anchor_id)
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
        while let Some(event) = self.next_entry()? {
            self.count()?;
            items.push(self.node(event, depth)?);
        }
        Ok(Content::List(items.into()))
    }

    fn map(&mut self, depth: usize) -> Result<Content, Flaw> {
        let (mut fields, mut merge) = (Fields::default(), Fields::default());
        while let Some(event) = self.next_entry()? {
            self.count()?;
            let line = self.line;
            let is_merge = plain(&event) == Some(MERGE);
            let name = self.name(event, depth)?;

            let event = self.next()?;
            let mut value = self.node(event, depth)?;
            value.line = line;
            if is_merge { merge.add(name, value)? } else { fields.add(name, value)? }
        }

        merge.0.values().try_for_each(|defaults| self.merge(&mut fields, defaults))?;
        Ok(fields.into_map())
    }

    fn name(&mut self, event: Event<'a>, depth: usize) -> Result<Bytes, Flaw> {
        // Text from a web page may be indented with no-break spaces, which YAML takes for a part of the name.
        let is_unseen = |letter: char| letter.is_whitespace() || matches!(letter, '\u{feff}' | '\u{200b}');
        if plain(&event).is_some_and(|text| text.is_empty() || text.trim_matches(is_unseen) != text) {
            return Err(Flaw::new(
                self.line,
                "a name is empty, or has an invisible character such as a no-break space at one end",
            ));
        }

        // YAML takes a comment like `// note: x`, and all of the JSON5 `{port:1}`, for a name.
        if plain(&event).is_some_and(|text| text.starts_with("// ") || self.resembles_json && text.contains(':')) {
            return Err(Flaw::new(self.line, NOT_YAML));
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
            Content::Map(map) => map.iter().try_for_each(|(name, value)| {
                fields.0.entry(name.clone()).or_insert_with(|| value.clone());
                self.count()
            }),
        }
    }

    fn count(&mut self) -> Result<(), Flaw> {
        self.budget.take(0).map_err(|reason| Flaw::new(self.line, reason))
    }
}

/// Returns the text of a value that has no quotes.
fn plain<'e>(event: &'e Event<'_>) -> Option<&'e str> {
    match event.scalar()? {
        (text, ScalarStyle::Plain { implicit, .. }) => Some(if implicit { "" } else { text }),
        _ => None,
    }
}

/// Returns whether JSON5 sees a comment or an escape in a text that YAML takes literally.
fn differs_in_json5(text: &str, style: ScalarStyle) -> bool {
    match style {
        ScalarStyle::Plain { .. } => {
            let is_in_url = |at: usize| text[..at].ends_with(':');
            text.contains("/*") || text.match_indices("//").any(|(at, _)| !is_in_url(at))
        }
        ScalarStyle::SingleQuoted { .. } => text.contains('\\'),
        _ => false,
    }
}

/// Refuses the tags of other tools, such as `!include` or `!vault`, whose text is not the value that was meant.
fn tagged(content: Content, tag: &Tag, line: usize) -> Result<Content, Flaw> {
    match (tag.suffix_in_namespace("tag:yaml.org,2002:").as_deref(), content) {
        (Some("binary"), Content::Scalar(text)) => from_base64(&text, line).map(Content::Scalar),
        (Some("str" | "int" | "float" | "bool" | "null" | "timestamp" | "seq" | "map" | "merge"), content) => {
            Ok(content)
        }
        _ => Err(Flaw::new(
            line,
            format!("the tag {:?} is unknown; put a value that begins with ! in quotes", tag.suffix()),
        )),
    }
}
