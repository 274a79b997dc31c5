//! Turns the nested names of a document into keys.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_go_compat::quote;
use quorate_yaml::{Content, Error as ParseError, Node};

use crate::action::config::{Budget, ConfigEntries};

/// Collects settings with their lines. Their names must be unique.
#[derive(Default)]
pub(super) struct Fields(BTreeMap<Vec<u8>, (usize, Bytes)>);

impl Fields {
    pub(super) fn add(&mut self, name: &[u8], line: usize, value: Bytes) -> Result<(), ParseError> {
        self.0.insert(name.to_vec(), (line, value)).map_or(Ok(()), |(other, _)| Err(set_twice(name, [other, line])))
    }

    pub(super) fn into_settings(self) -> ConfigEntries {
        self.0.into_iter().map(|(name, (_, value))| (name, value)).collect()
    }
}

pub(super) fn set_twice(name: &[u8], [one, other]: [usize; 2]) -> ParseError {
    let reason = format!("{} is also set in line {}; remove one of them", quote(name), one.min(other));
    ParseError::new(one.max(other), reason)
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
        Content::Plain(value) | Content::Text(value) => flat.add(&path[..path.len() - 1], node.line, value.clone()),
        Content::List(items) => {
            items.iter().enumerate().try_for_each(|(index, item)| descend(index.to_string().as_bytes(), item))
        }
        Content::Map(fields) => fields.iter().try_for_each(|(name, field)| descend(name, field)),
    }
}
