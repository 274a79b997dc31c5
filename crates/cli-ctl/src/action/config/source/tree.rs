//! A document of YAML or JSON with the spelling and the line of each value, and the keys that its nested names make.

use std::collections::BTreeMap;
use std::rc::Rc;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use quorate_go_compat::quote;

use crate::action::config::{Budget, ConfigEntries};

/// The deepest nesting, which bounds the stack.
const DEPTH_MAX: usize = 64;

/// The reason why a file is refused.
#[derive(Debug)]
pub(super) struct ParseError {
    pub(super) line: usize,
    pub(super) reason: String,
}

/// A value. A copy shares its content, so that an alias takes no memory.
#[derive(Clone)]
pub(super) struct Node {
    pub(super) line: usize,
    pub(super) content: Content,
    /// The levels below it.
    height: usize,
}

#[derive(Clone)]
pub(super) enum Content {
    Scalar(Bytes),
    /// JSON's `null`. It is kept apart, since the text `null` is valid base64.
    Null,
    List(Rc<[Node]>),
    /// The entries in the order of their names. A slice takes a tenth of the memory of a small `BTreeMap`.
    Map(Rc<[(Bytes, Node)]>),
}

/// Collects the entries of a map, whose names must be unique.
#[derive(Default)]
pub(super) struct Fields(pub(super) BTreeMap<Bytes, Node>);

impl ParseError {
    pub(super) fn new(line: usize, reason: impl Into<String>) -> Self {
        Self { line, reason: reason.into() }
    }
}

impl Node {
    pub(super) fn new(line: usize, content: Content) -> Result<Self, ParseError> {
        let below = match &content {
            Content::Scalar(_) | Content::Null => None,
            Content::List(items) => items.iter().map(|item| item.height).max(),
            Content::Map(fields) => fields.iter().map(|(_, field)| field.height).max(),
        };
        Ok(Self { line, content, height: below.map_or(Ok(0), |height| next_depth(height, line))? })
    }

    pub(super) fn scalar(&self) -> Option<&Bytes> {
        static NULL: Bytes = Bytes::from_static(b"null");
        match &self.content {
            Content::Scalar(bytes) => Some(bytes),
            Content::Null => Some(&NULL),
            Content::List(_) | Content::Map(_) => None,
        }
    }
}

impl Fields {
    pub(super) fn add(&mut self, name: Bytes, node: Node) -> Result<(), ParseError> {
        let line = node.line;
        let Some(other) = self.0.insert(name.clone(), node) else { return Ok(()) };
        let reason = format!("{} is also set in line {}; remove one of them", quote(&name), line.min(other.line));
        Err(ParseError::new(line.max(other.line), reason))
    }

    pub(super) fn into_map(self) -> Content {
        Content::Map(self.0.into_iter().collect())
    }

    pub(super) fn into_settings(self) -> ConfigEntries {
        self.0.into_iter().filter_map(|(name, node)| Some((name.into(), node.scalar()?.clone()))).collect()
    }
}

/// Returns the next level of nesting, if that is allowed.
pub(super) fn next_depth(depth: usize, line: usize) -> Result<usize, ParseError> {
    if depth < DEPTH_MAX {
        Ok(depth + 1)
    } else {
        Err(ParseError::new(line, format!("it is nested more than {DEPTH_MAX} deep")))
    }
}

pub(super) fn from_base64(text: &[u8], line: usize) -> Result<Bytes, ParseError> {
    let joined: Vec<u8> = text.iter().copied().filter(|byte| !byte.is_ascii_whitespace()).collect();
    BASE64_STANDARD.decode(joined).map(Bytes::from).map_err(|_| ParseError::new(line, "the value is not base64"))
}

/// Returns a setting for each scalar of a map. The items of a list are named by their positions, from 0.
///
/// `follows_slash` says that the names go below a prefix that ends in a slash. That slash then stands for the one with
/// which confd's names begin.
pub(super) fn flatten(root: &[(Bytes, Node)], follows_slash: bool) -> Result<ConfigEntries, ParseError> {
    // An export has such a name only beside the empty one, and means it literally.
    let shares_slash = follows_slash && !root.iter().any(|(name, _)| name.is_empty());

    let (mut flat, mut budget) = (Fields::default(), Budget::default());
    for (name, node) in root {
        let name = name.strip_prefix(b"/").filter(|_| shares_slash).unwrap_or(name);
        collect(node, &join(b"", name, node), &mut flat, &mut budget)?;
    }
    Ok(flat.into_settings())
}

fn join(path: &[u8], name: &[u8], node: &Node) -> Vec<u8> {
    let name = name.strip_suffix(b"/").filter(|_| node.scalar().is_none()).unwrap_or(name);
    [path, name, b"/"].concat()
}

/// `path` has a slash after each name.
fn collect(node: &Node, path: &[u8], flat: &mut Fields, budget: &mut Budget) -> Result<(), ParseError> {
    budget
        .take(path.len() + node.scalar().map_or(0, Bytes::len))
        .map_err(|reason| ParseError::new(node.line, reason))?;

    let mut descend = |name: &[u8], below| collect(below, &join(path, name, below), flat, budget);
    match &node.content {
        Content::Scalar(_) | Content::Null => flat.add(Bytes::copy_from_slice(&path[..path.len() - 1]), node.clone()),
        Content::List(items) => {
            items.iter().enumerate().try_for_each(|(index, item)| descend(index.to_string().as_bytes(), item))
        }
        Content::Map(fields) => fields.iter().try_for_each(|(name, field)| descend(name, field)),
    }
}
