//! Reads YAML from the parser's events, since these keep the spelling of `010`, `1.10` and `no`.

use std::borrow::Cow;
use std::collections::HashMap;

use bytes::Bytes;
use granit_parser::{Event, Parser, ScalarStyle, Span, StrInput, StructureStyle, Tag};

use super::mistakes::{has_block_comment, has_line_comment, swallows_an_entry};
use super::tree::{Content, Fields, Node, ParseError, from_base64, next_depth};
use crate::action::config::Budget;

/// The name whose value holds defaults for its map.
const MERGE: &str = "<<";
const NOT_YAML: &str = "this looks like JSON5, which YAML would misread. Remove the comments with // or /*, put a space \
    after each colon, and put strings with these characters or a backslash in double quotes";
/// The last 256 code points, which are for private use. They stand in for characters that the parser refuses.
const PLACEHOLDERS: u32 = 0x10_ff00;

struct Reader<'a> {
    text: &'a str,
    parser: Parser<'a, StrInput<'a>>,
    /// The line of the last event.
    line: usize,
    /// Whether the file's name says that it is JSON5.
    is_json5: bool,
    has_placeholders: bool,
    /// The number of open lists and maps.
    depth: usize,
    /// The depth and the offset of the outermost open bracket or brace.
    bracket: Option<(usize, usize)>,
    /// The line of a `//` in brackets. It is a comment, unless a bracket closes in the same line.
    comment_line: Option<usize>,
    anchors: HashMap<usize, Node>,
    budget: Budget,
}

/// Returns the one document of a file that is not empty.
pub(super) fn read(text: &str, is_json5: bool) -> Result<Option<Node>, ParseError> {
    let text = with_placeholders(text);
    let mut reader = Reader {
        text: &text,
        parser: Parser::new_from_str(&text),
        line: 1,
        is_json5,
        has_placeholders: matches!(text, Cow::Owned(_)),
        depth: 0,
        bracket: None,
        comment_line: None,
        anchors: HashMap::new(),
        budget: Budget::default(),
    };

    let mut root = None;
    loop {
        let event = match reader.next()? {
            Event::StreamEnd { .. } => return Ok(root),
            event if event.is_node() => event,
            _ => continue,
        };

        let node = reader.node(event, 0)?;
        let line = node.line;
        if !node.scalar().is_some_and(Bytes::is_empty) && root.replace(node).is_some() {
            return Err(ParseError::new(line, "a second document begins; give each its own file"));
        }
    }
}

impl<'a> Reader<'a> {
    fn next(&mut self) -> Result<Event<'a>, ParseError> {
        let next = self.parser.next_event().ok_or_else(|| ParseError::new(self.line, "the file ends too early"))?;
        let (event, span) = next.map_err(|error| ParseError::new(error.marker().line(), error.info()))?;
        self.line = span.start.line();
        self.check_for_mistakes(&event, &span).map(|()| event)
    }

    /// Follows the brackets, and refuses comments of JSON5 in them, and quotes that close too late.
    fn check_for_mistakes(&mut self, event: &Event<'a>, span: &Span) -> Result<(), ParseError> {
        if let Some(line) = self.comment_line.filter(|line| *line < self.line) {
            return Err(ParseError::new(line, NOT_YAML));
        }

        let (start, end) = (span.start.byte_offset().unwrap_or(0), span.end.byte_offset().unwrap_or(0));
        match event {
            Event::MappingStart { style, .. } | Event::SequenceStart { style, .. } => {
                self.bracket = self.bracket.or((*style == StructureStyle::Flow).then_some((self.depth, start)));
                self.depth += 1;
            }
            Event::MappingEnd { .. } | Event::SequenceEnd { .. } => {
                self.depth -= 1;
                self.bracket = self.bracket.filter(|(depth, _)| *depth < self.depth);
                self.comment_line = None;
            }
            Event::Scalar { value, style: ScalarStyle::Plain { .. }, .. } if self.bracket.is_some() => {
                if has_block_comment(value) {
                    return Err(ParseError::new(self.line, NOT_YAML));
                }
                self.comment_line = self.comment_line.or(has_line_comment(value).then_some(self.line));
            }
            Event::Scalar { style: ScalarStyle::SingleQuoted { .. } | ScalarStyle::DoubleQuoted { .. }, .. } => {
                let (depth, outer_start) = self.bracket.unwrap_or((self.depth, start));
                let is_indented_by_block = depth > 0 && span.end.line() > self.line;
                if is_indented_by_block && swallows_an_entry(&self.text[..outer_start], &self.text[start..end]) {
                    return Err(ParseError::new(
                        self.line,
                        "a quote is not closed. Close it, or indent the lines of its text",
                    ));
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Returns the first event of the next entry of a list or map, or `None` at its end.
    fn next_entry(&mut self) -> Result<Option<Event<'a>>, ParseError> {
        Ok(Some(self.next()?).filter(Event::is_node))
    }

    /// Reads the value that begins with `first`.
    fn node(&mut self, first: Event<'a>, depth: usize) -> Result<Node, ParseError> {
        let line = self.line;
        let (mut content, anchor, tag) = match first {
            // The parser spells an omitted value as `~`.
            Event::Scalar { style: ScalarStyle::Plain { implicit: true, .. }, anchor_id, tag, .. } => {
                (Content::Scalar(Bytes::new()), anchor_id, tag)
            }
            Event::Scalar { value, style, .. } if self.is_json5 && differs_in_json5(&value, style) => {
                return Err(ParseError::new(line, NOT_YAML));
            }
            Event::Scalar { value, anchor_id, tag, .. } => {
                let text: String =
                    if self.has_placeholders { value.chars().map(original).collect() } else { value.into_owned() };
                (Content::Scalar(text.into()), anchor_id, tag)
            }
            Event::SequenceStart { anchor_id, tag, .. } => (self.list(next_depth(depth, line)?)?, anchor_id, tag),
            Event::MappingStart { anchor_id, tag, .. } => (self.map(next_depth(depth, line)?)?, anchor_id, tag),
            Event::Alias { anchor_id, .. } => {
                return self
                    .anchors
                    .get(&anchor_id)
                    .cloned()
                    .ok_or_else(|| ParseError::new(line, "an alias is inside its own anchor"));
            }
            _ => return Err(ParseError::new(line, "a value is missing")),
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

    fn list(&mut self, depth: usize) -> Result<Content, ParseError> {
        let mut items = Vec::new();
        while let Some(event) = self.next_entry()? {
            self.count()?;
            items.push(self.node(event, depth)?);
        }
        Ok(Content::List(items.into()))
    }

    fn map(&mut self, depth: usize) -> Result<Content, ParseError> {
        let (mut fields, mut merge) = (Fields::default(), Fields::default());
        while let Some(event) = self.next_entry()? {
            self.count()?;
            let line = self.line;
            let is_merge = plain(&event) == Some(MERGE);
            let is_bare_in_brackets = self.bracket.is_some() && plain(&event).is_some();
            let name = self.name(event, depth)?;

            // YAML takes all of the JSON5 `{port:1}`, and the start of a comment with a comma, for a name without a value.
            let event = self.next()?;
            let lacks_space = matches!(self.bracket, Some((0, _))) && name.contains(&b':');
            let may_be_json5 = lacks_space || name.starts_with(b"/*") || name.starts_with(b"//");
            if is_bare_in_brackets && may_be_json5 && plain(&event) == Some("") {
                return Err(ParseError::new(line, NOT_YAML));
            }

            let mut value = self.node(event, depth)?;
            value.line = line;
            if is_merge { merge.add(name, value)? } else { fields.add(name, value)? }
        }

        merge.0.values().try_for_each(|defaults| self.merge(&mut fields, defaults))?;
        Ok(fields.into_map())
    }

    fn name(&mut self, event: Event<'a>, depth: usize) -> Result<Bytes, ParseError> {
        // Text from a web page may be indented with no-break spaces, which YAML takes for a part of the name.
        let is_invisible = |letter: char| letter.is_whitespace() || matches!(letter, '\u{feff}' | '\u{200b}');
        if plain(&event).is_some_and(|text| text.is_empty() || text.trim_matches(is_invisible) != text) {
            return Err(ParseError::new(
                self.line,
                "a name is empty, or has an invisible character such as a no-break space at one end",
            ));
        }

        // YAML takes a comment like `// note: x` for a name.
        let is_comment = |text: &str| text.starts_with("// ") || self.bracket.is_some() && has_line_comment(text);
        if plain(&event).is_some_and(is_comment) {
            return Err(ParseError::new(self.line, NOT_YAML));
        }

        let node = self.node(event, depth)?;
        node.scalar()
            .cloned()
            .ok_or_else(|| ParseError::new(node.line, "a name must be a string; put a value like {{ x }} in quotes"))
    }

    /// Adds the names that `fields` lacks. Of several maps, the first one counts.
    fn merge(&mut self, fields: &mut Fields, defaults: &Node) -> Result<(), ParseError> {
        self.count()?;
        match &defaults.content {
            Content::Scalar(_) | Content::Null => {
                Err(ParseError::new(defaults.line, "<< needs a map, or a list of maps"))
            }
            Content::List(maps) => maps.iter().try_for_each(|map| self.merge(fields, map)),
            Content::Map(map) => map.iter().try_for_each(|(name, value)| {
                fields.0.entry(name.clone()).or_insert_with(|| value.clone());
                self.count()
            }),
        }
    }

    fn count(&mut self) -> Result<(), ParseError> {
        self.budget.take(0).map_err(|reason| ParseError::new(self.line, reason))
    }
}

/// Replaces DEL, the C1 controls and two noncharacters, which text that was converted from Windows-1252 or pasted from a
/// terminal can hold. A file that may hold a placeholder already stays as it is.
fn with_placeholders(text: &str) -> Cow<'_, str> {
    let is_refused =
        |letter: char| matches!(letter, '\u{7f}'..='\u{84}' | '\u{86}'..='\u{9f}' | '\u{fffe}' | '\u{ffff}');
    if !text.contains(is_refused)
        || text.contains(|letter: char| u32::from(letter) >= PLACEHOLDERS)
        || text.contains("\\U0010")
    {
        return Cow::Borrowed(text);
    }

    let placeholder = |letter: char| char::from_u32(PLACEHOLDERS | u32::from(letter)).filter(|_| is_refused(letter));
    Cow::Owned(text.chars().map(|letter| placeholder(letter).unwrap_or(letter)).collect())
}

/// Undoes [`with_placeholders`] for one character.
fn original(letter: char) -> char {
    let code = u32::from(letter).checked_sub(PLACEHOLDERS).map(|code| if code >= 0xfe { code | 0xff00 } else { code });
    code.and_then(char::from_u32).unwrap_or(letter)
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
fn tagged(content: Content, tag: &Tag, line: usize) -> Result<Content, ParseError> {
    match (tag.suffix_in_namespace("tag:yaml.org,2002:").as_deref(), content) {
        (Some("binary"), Content::Scalar(text)) => from_base64(&text, line).map(Content::Scalar),
        (Some("str" | "int" | "float" | "bool" | "null" | "timestamp" | "seq" | "map" | "merge"), content) => {
            Ok(content)
        }
        _ => Err(ParseError::new(
            line,
            format!("the tag {:?} is unknown; put a value that begins with ! in quotes", tag.suffix()),
        )),
    }
}
