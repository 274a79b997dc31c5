//! One node: a file or a directory. Nodes do not store their paths; a traversal builds them.

use super::children::Children;
use super::event::{Image, seconds_left};
use super::path::{join, names};
use crate::meta::quota::CHANGE_BYTES;
use bytes::Bytes;

/// What a node holds.
#[derive(Debug)]
pub(super) enum Content {
    File(Bytes),
    Directory(Box<Children>),
}

#[derive(Debug)]
pub(super) struct Node {
    pub(super) content: Content,
    pub(super) modified_index: u64,
    pub(super) created_index: u64,
    /// The expiration time in ns since 1970, or 0 if the node never expires.
    pub(super) expiration_ns: i64,
}

/// How much of a directory is shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Depth {
    /// The node alone.
    Node,
    /// Its children, too.
    Children,
    /// Everything below.
    All,
}

impl Node {
    pub(super) fn directory(index: u64) -> Self {
        Self {
            content: Content::Directory(Box::default()),
            modified_index: index,
            created_index: index,
            expiration_ns: 0,
        }
    }

    /// Returns the bytes that the node, without its children, counts toward the quota under this name.
    pub(super) fn bytes(&self, name: &[u8]) -> u64 {
        CHANGE_BYTES + (name.len() + self.value().map_or(0, Bytes::len)) as u64
    }

    pub(super) fn children(&self) -> Option<&Children> {
        match &self.content {
            Content::Directory(children) => Some(children),
            Content::File(_) => None,
        }
    }

    pub(super) fn children_mut(&mut self) -> Option<&mut Children> {
        match &mut self.content {
            Content::Directory(children) => Some(children),
            Content::File(_) => None,
        }
    }

    pub(super) fn is_directory(&self) -> bool {
        self.children().is_some()
    }

    pub(super) fn value(&self) -> Option<&Bytes> {
        match &self.content {
            Content::File(value) => Some(value),
            Content::Directory(_) => None,
        }
    }

    /// Whether something lies at a path relative to this node.
    pub(super) fn holds(&self, relative: &[u8]) -> bool {
        let mut node = self;
        for name in names(relative) {
            match node.children().and_then(|children| children.get(name)) {
                Some(child) => node = child,
                None => return false,
            }
        }
        true
    }

    /// Returns the children that a response shows, and how much of each. Those whose names begin with `_` are left out.
    fn shown(&self, depth: Depth) -> impl Iterator<Item = (&[u8], &Self, Depth)> {
        let deeper = if depth == Depth::All { Depth::All } else { Depth::Node };
        let own = self.children().filter(|_| depth != Depth::Node).into_iter().flat_map(Children::iter);
        own.filter(|(name, _)| name.first() != Some(&b'_')).map(move |(name, child)| (name, child, deeper))
    }

    /// Subtracts the size of [`Self::image`] from `bytes`. Returns `None` as soon as nothing is left.
    pub(super) fn bytes_after_image(&self, path_bytes: usize, depth: Depth, bytes: usize) -> Option<usize> {
        let mut bytes = bytes.checked_sub(size_of::<Image>() + path_bytes + self.value().map_or(0, Bytes::len))?;
        for (name, child, deeper) in self.shown(depth) {
            bytes = child.bytes_after_image(path_bytes + 1 + name.len(), deeper, bytes)?;
        }
        Some(bytes)
    }

    /// Returns the node as a response shows it.
    pub(super) fn image(&self, path: &[u8], depth: Depth, now_ns: i64) -> Image {
        let mut children = Vec::new();
        for (name, child, deeper) in self.shown(depth) {
            children.push(child.image(&join(path, name), deeper, now_ns));
        }
        Image {
            path: Bytes::copy_from_slice(path),
            value: self.value().cloned(),
            dir: self.is_directory(),
            expiration_ns: (self.expiration_ns != 0).then_some(self.expiration_ns),
            ttl_s: if self.expiration_ns == 0 { 0 } else { seconds_left(self.expiration_ns, now_ns) },
            modified_index: self.modified_index,
            created_index: self.created_index,
            children,
        }
    }

    /// Visits the node, which is not the root, and all its descendants, parents first. `path` is the same afterwards.
    pub(super) fn walk(&self, path: &mut Vec<u8>, visit: &mut dyn FnMut(&[u8], &Self)) {
        visit(path, self);
        let own_bytes = path.len();
        for (name, child) in self.children().into_iter().flat_map(Children::iter) {
            path.push(b'/');
            path.extend_from_slice(name);
            child.walk(path, visit);
            path.truncate(own_bytes);
        }
    }
}
