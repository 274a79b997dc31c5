//! Builds the tree from the parser's events, which have the line and the spelling of each value.

use std::collections::HashMap;
use std::ops::Range;

use bytes::Bytes;
use granit_parser::{ErrorKind, Event, Parser, ScalarStyle, ScanError, Span, StrInput, StructureStyle, Tag};
use indexmap::IndexMap;
use quorate_go_compat::user_file::BYTES_MAX;

use crate::ambiguity::{self, AMPERSAND, COMMENT, NO_SPACE, OPEN_QUOTE, TAB};
use crate::tree::{Content, Document, Error, Node, Repeat, from_base64};

/// The deepest nesting, also through aliases. It bounds the stack of all code that walks the tree.
const DEPTH_MAX: usize = 64;
/// The most lines of a file. Empty ones cost time, but do not count as values.
const LINES_MAX: usize = 4_000_000;
/// The longest key. YAML stops at 1,024 characters, but JSON does not. The parser holds the tokens of this many characters.
const KEY_CHARS_MAX: usize = 1 << 17;
/// The most places at which a file gets the space that only etcd can do without. The file is parsed once more for each.
const MISSING_SPACES_MAX: usize = 100;

/// The rules for the cases in which etcd's library differs from the specification.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Dialect {
    /// YAML 1.2. Empty documents are skipped.
    Standard,
    /// A merge key overrides the keys above it, a text in quotes needs no indentation, and three more characters end a line.
    Etcd,
}

/// Where a value stands.
#[derive(Clone, Copy, Default)]
struct Place {
    depth: usize,
    /// The column of the innermost map or list without brackets.
    block_column: Option<usize>,
}

/// The cost of a value with all of its aliases written out.
#[derive(Clone, Copy, Default)]
struct Extent {
    bytes: usize,
    levels: usize,
}

struct Reader<'a> {
    text: &'a str,
    dialect: Dialect,
    parser: Parser<'a, StrInput<'a>>,
    /// The place of the last event in the file.
    span: Span,
    anchors: HashMap<usize, (Node, Extent)>,
    /// The lines of the anchors that have neither a value nor an alias yet. A password like `&a` is read as one.
    idle_anchors: HashMap<usize, usize>,
    /// The bytes of all values so far, and the deepest level in the present value.
    extent: Extent,
    repeats: Vec<Repeat>,
    open_brackets: usize,
    /// The bytes at which the parser has stopped because they are not a space.
    missing_space: Option<Range<usize>>,
}

/// Reads the first document of a file.
///
/// # Errors
/// The document is not YAML, is ambiguous, has another tool's tag, or exceeds the bounds on depth and size.
pub fn read(text: &str, dialect: Dialect) -> Result<Document, Error> {
    let line_ends: &[char] = if dialect == Dialect::Etcd { &['\r', '\u{85}', '\u{2028}', '\u{2029}'] } else { &['\r'] };
    let mut text = text.replace("\r\n", "\n").replace(line_ends, "\n");
    if text.lines().nth(LINES_MAX).is_some() {
        return Err(Error::new(LINES_MAX + 1, "the file has more than 4 million lines"));
    }
    ambiguity::check_characters(&text)?;

    // etcd takes the `#` of `"a"# note` for the start of a comment, and allows tabs as indentation between brackets.
    let mut spaces = 0..MISSING_SPACES_MAX;
    loop {
        let mut reader = Reader::new(&text, dialect);
        let document = reader.document();
        match reader.missing_space {
            Some(bytes) if dialect == Dialect::Etcd && spaces.next().is_some() => text.replace_range(bytes, " "),
            _ => return document,
        }
    }
}

impl<'a> Reader<'a> {
    fn new(text: &'a str, dialect: Dialect) -> Self {
        let is_etcd = dialect == Dialect::Etcd;
        let options = granit_parser::options! {
            block_scalar_eof_without_line_feed: is_etcd,
            emit_anchor_events: is_etcd,
            simple_key_max_lookahead: KEY_CHARS_MAX,
        };
        Self {
            text,
            dialect,
            parser: Parser::new_from_str_with_options(text, options),
            span: Span::default(),
            anchors: HashMap::new(),
            idle_anchors: HashMap::new(),
            extent: Extent::default(),
            repeats: Vec::new(),
            open_brackets: 0,
            missing_space: None,
        }
    }

    fn document(&mut self) -> Result<Document, Error> {
        let first = self.next_document(self.dialect == Dialect::Standard)?;
        let root = first.map(|event| self.node(event, Place::default())).transpose()?;
        if let Some(line) = self.idle_anchors.values().min() {
            return Err(Error::new(*line, AMPERSAND));
        }

        // etcd reads no further than the start of a second document, so an error behind that does not count.
        let mut rest_line = None;
        if root.is_some() && self.has_second_document()? {
            rest_line = match self.next_document(true) {
                Ok(first) => first.map(|_| self.line()),
                Err(error) => Some(error.line),
            };
        }
        Ok(Document { root, repeats: std::mem::take(&mut self.repeats), rest_line })
    }

    fn has_second_document(&mut self) -> Result<bool, Error> {
        let [_end, next] = [self.next()?, self.next()?];
        Ok(matches!(next, Event::DocumentStart { .. }))
    }

    /// Returns the first event of the next document's value.
    fn next_document(&mut self, skips_empty: bool) -> Result<Option<Event<'a>>, Error> {
        loop {
            match self.next()? {
                Event::StreamEnd { .. } => return Ok(None),
                event if event.is_node() && !(skips_empty && plain(&event) == Some("")) => return Ok(Some(event)),
                _ => {}
            }
        }
    }

    fn next(&mut self) -> Result<Event<'a>, Error> {
        let next = self.parser.next_event().ok_or_else(|| self.refusal("the file ends too early"))?;
        let (event, span) = next.map_err(|error| self.syntax_error(&error))?;

        // The parser would take all of a password like `&a/b` for the name of an anchor, where etcd ends that name earlier.
        if let Event::Anchor { name, .. } = &event {
            let is_name = name.chars().all(|letter| letter.is_ascii_alphanumeric() || matches!(letter, '-' | '_'));
            let refusal = || Error::new(span.start.line(), AMPERSAND);
            return if is_name { self.next() } else { Err(refusal()) };
        }

        self.span = span;
        match event {
            Event::MappingStart { style, .. } | Event::SequenceStart { style, .. }
                if style == StructureStyle::Flow || self.is_in_brackets() =>
            {
                self.open_brackets += 1
            }
            Event::MappingEnd { .. } | Event::SequenceEnd { .. } if self.is_in_brackets() => self.open_brackets -= 1,
            _ => {}
        }
        Ok(event)
    }

    /// Returns the first event of the next entry of a list or map, or `None` at its end.
    fn next_entry(&mut self) -> Result<Option<Event<'a>>, Error> {
        Ok(Some(self.next()?).filter(Event::is_node))
    }

    fn line(&self) -> usize {
        self.span.start.line().max(1)
    }

    fn is_in_brackets(&self) -> bool {
        self.open_brackets > 0
    }

    fn refusal(&self, reason: impl Into<String>) -> Error {
        Error::new(self.line(), reason)
    }

    /// The parser can stop some lines behind the cause, so all lines since the last event are searched for it.
    fn syntax_error(&mut self, error: &ScanError) -> Error {
        let line = error.marker().line();
        let reason = match error.kind() {
            ErrorKind::CommentNotSeparated => {
                self.missing_space = error.marker().byte_offset().map(|at| at..at);
                return Error::new(line, "a comment needs a space before its #");
            }
            ErrorKind::TabInPlainScalar
            | ErrorKind::TabInBlockIndentation
            | ErrorKind::TabInIndentation
            | ErrorKind::TabNotAllowed => return self.tab_error(line),
            ErrorKind::ExpectedDocumentStart => {
                "it lies outside the keys above it. Check their indentation and brackets".to_owned()
            }
            ErrorKind::RecursionLimitExceeded => too_deep(),
            ErrorKind::SimpleKeyExpected => "a key needs a colon and a space behind it".to_owned(),
            _ => error.info(),
        };

        // The inner lines of the last value are its text, which may hold anything.
        let is_suspect = |at: usize| at == 1 || at == self.span.start.line() || at >= self.span.end.line();
        let lines = self.text.lines().zip(1..).take(line).filter(|(_, at)| is_suspect(*at));
        let mut causes =
            lines.filter_map(|(text, line)| Some(Error::new(line, ambiguity::cause_in(text, self.is_in_brackets())?)));
        causes.next().unwrap_or_else(|| Error::new(line, reason))
    }

    /// The parser names the line in which the value before the tab begins.
    fn tab_error(&mut self, first_line: usize) -> Error {
        let mut start = 0;
        for (text, line) in self.text.split_inclusive('\n').zip(1..) {
            let rest = text.trim_start_matches(' ');
            if line >= first_line && rest.starts_with('\t') {
                let tab = start + text.len() - rest.len();
                self.missing_space = self.is_in_brackets().then_some(tab..tab + 1);
                return Error::new(line, TAB);
            }
            start += text.len();
        }
        Error::new(first_line, "it has a tab where YAML needs a space")
    }

    /// Counts a value that stands at `depth` against the bounds.
    fn count(&mut self, depth: usize, Extent { bytes, levels }: Extent) -> Result<(), Error> {
        self.extent = Extent { bytes: self.extent.bytes + bytes, levels: self.extent.levels.max(depth + levels) };
        if self.extent.levels > DEPTH_MAX {
            Err(self.refusal(too_deep()))
        } else if self.extent.bytes > BYTES_MAX {
            Err(self.refusal(format!("its values take more than {} MiB", BYTES_MAX >> 20)))
        } else {
            Ok(())
        }
    }

    /// Reads the value that begins with `first`.
    fn node(&mut self, first: Event<'a>, place: Place) -> Result<Node, Error> {
        if let Some(id) = first.alias_id() {
            self.idle_anchors.remove(&id);
            let (node, extent) =
                self.anchors.get(&id).cloned().ok_or_else(|| self.refusal("an alias is inside its own anchor"))?;
            return self.count(place.depth, extent).map(|()| node);
        }

        // A member's settings are also held with their types, which takes more memory.
        let overhead = if self.dialect == Dialect::Etcd { 128 } else { 32 };
        let (line, before) = (self.line(), self.extent);
        self.extent.levels = 0;
        let bytes = overhead + first.scalar().map_or(0, |(text, _)| text.len());
        self.count(place.depth, Extent { bytes, levels: 0 })?;

        let mut content = match &first {
            Event::SequenceStart { .. } => self.list(self.inside(place, Self::indentation))?,
            Event::MappingStart { .. } => self.map(self.inside(place, |reader| reader.span.start.col()))?,
            scalar => self.scalar(scalar, place)?,
        };
        if let Some(tag) = first.tag() {
            content = tagged(content, tag, line)?;
        }

        let node = Node { line, content };
        if let Some(id) = first.anchor_id() {
            let extent = Extent { bytes: self.extent.bytes - before.bytes, levels: self.extent.levels - place.depth };
            self.anchors.insert(id, (node.clone(), extent));
            self.idle_anchors.extend((plain(&first) == Some("")).then_some((id, line)));
        }
        self.extent.levels = self.extent.levels.max(before.levels);
        Ok(node)
    }

    /// Returns the place of the entries of the list or map that has just begun.
    fn inside(&self, place: Place, column: fn(&Self) -> usize) -> Place {
        let block_column = if self.is_in_brackets() { place.block_column } else { Some(column(self)) };
        Place { depth: place.depth + 1, block_column }
    }

    /// Returns the indentation of the last event's line. The event of a list can begin behind its first dash.
    fn indentation(&self) -> usize {
        let line = self.text[..self.span.start.byte_offset().unwrap_or(0)].rsplit('\n').next().unwrap_or_default();
        line.len() - line.trim_start_matches(' ').len()
    }

    fn scalar(&self, event: &Event<'a>, place: Place) -> Result<Content, Error> {
        if let Some(text) = plain(event) {
            if self.is_in_brackets() && ambiguity::has_comment(text) {
                return Err(self.refusal(COMMENT));
            }
            let content = || Content::Plain(Bytes::copy_from_slice(text.as_bytes()));
            return ambiguity::invisible_character(text).map_or_else(|| Ok(content()), |why| Err(self.refusal(why)));
        }

        let (text, style) = event.scalar().ok_or_else(|| self.refusal("a value is missing"))?;
        if matches!(style, ScalarStyle::SingleQuoted { .. } | ScalarStyle::DoubleQuoted { .. })
            && let (Dialect::Standard, Some(column)) = (self.dialect, place.block_column)
            && ambiguity::leaves_its_block(self.span.slice(self.text).unwrap_or_default(), column)
        {
            return Err(self.refusal(OPEN_QUOTE));
        }
        Ok(Content::Text(Bytes::copy_from_slice(text.as_bytes())))
    }

    fn list(&mut self, place: Place) -> Result<Content, Error> {
        let mut items = Vec::new();
        while let Some(event) = self.next_entry()? {
            items.push(self.node(event, place)?);
        }
        Ok(Content::List(items.into()))
    }

    fn map(&mut self, place: Place) -> Result<Content, Error> {
        let (mut entries, mut own_lines, mut has_merged) = (IndexMap::new(), HashMap::new(), false);
        while let Some(event) = self.next_entry()? {
            let line = self.line();
            let is_merge = plain(&event) == Some("<<");
            let has_bare_colon = self.is_in_brackets() && plain(&event).is_some_and(|key| key.contains(':'));
            let key = self.key(event, place)?;

            // YAML takes all of `{port:1}` for a key without a value.
            let event = self.next()?;
            if has_bare_colon && plain(&event) == Some("") {
                return Err(Error::new(line, NO_SPACE));
            }

            let value = Node { line, ..self.node(event, place)? };
            if is_merge {
                // Other readers disagree on which of two merges wins.
                if self.dialect == Dialect::Standard && std::mem::replace(&mut has_merged, true) {
                    return Err(Error::new(
                        line,
                        "<< is repeated. Give it a list of maps, of which the first one wins",
                    ));
                }
                self.merge(&mut entries, &value)?;
                continue;
            }
            if let Some(earlier_line) = own_lines.insert(key.clone(), line) {
                self.repeats.push(Repeat { key: key.clone(), line, earlier_line });
            }
            entries.insert(key, value);
        }
        Ok(Content::Map(entries.into_iter().collect()))
    }

    fn key(&mut self, event: Event<'a>, place: Place) -> Result<Bytes, Error> {
        match plain(&event) {
            Some("") => return Err(self.refusal("a key is empty")),
            // To a member, the line `// name: old` is an unknown key, which has as little effect as a comment.
            Some(key) if self.dialect == Dialect::Etcd && key.starts_with("//") => {}
            // A key like `/*` or `//cdn/x` is a path.
            Some(key) if key.contains([' ', '{']) && ambiguity::has_comment(key) => return Err(self.refusal(COMMENT)),
            _ => {}
        }

        let node = self.node(event, place)?;
        let refusal = || Error::new(node.line, "a key must be a text; put a value like {{ x }} in quotes");
        node.scalar().cloned().ok_or_else(refusal)
    }

    /// Adds the entries of a merge key's value. Of several maps, the first one wins.
    fn merge(&self, entries: &mut IndexMap<Bytes, Node>, value: &Node) -> Result<(), Error> {
        let sources = if let Content::List(maps) = &value.content { maps } else { std::slice::from_ref(value) };
        let mut merged = IndexMap::new();
        for source in sources.iter().rev() {
            let Content::Map(map) = &source.content else {
                return Err(Error::new(value.line, "<< needs a map, or a list of maps"));
            };
            merged.extend(map.iter().cloned());
        }

        merged.retain(|key, _| self.dialect == Dialect::Etcd || !entries.contains_key(key));
        entries.extend(merged);
        Ok(())
    }
}

fn too_deep() -> String {
    format!("it is nested more than {DEPTH_MAX} deep")
}

/// Returns the text of a value that has no quotes. The parser spells an omitted value as `~`.
fn plain<'e>(event: &'e Event<'_>) -> Option<&'e str> {
    match event.scalar()? {
        (text, ScalarStyle::Plain { implicit, .. }) => Some(if implicit { "" } else { text }),
        _ => None,
    }
}

/// Refuses the tags of other tools, such as `!include` or `!vault`, whose text is not the value that was meant.
fn tagged(content: Content, tag: &Tag, line: usize) -> Result<Content, Error> {
    match (tag.suffix_in_namespace("tag:yaml.org,2002:").as_deref(), content) {
        (Some("binary"), Content::Plain(text) | Content::Text(text)) => from_base64(&text, line).map(Content::Text),
        (Some("str" | "timestamp"), Content::Plain(text)) => Ok(Content::Text(text)),
        (Some("int" | "float" | "bool" | "null"), Content::Text(text)) => Ok(Content::Plain(text)),
        (Some("str" | "int" | "float" | "bool" | "null" | "timestamp" | "seq" | "map" | "merge"), content) => {
            Ok(content)
        }
        // The tag is not shown, because it may be a password.
        _ => Err(Error::new(line, "the tag is unknown; put a value that begins with ! in quotes")),
    }
}
