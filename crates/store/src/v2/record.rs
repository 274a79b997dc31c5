//! The tree in checkpoints and snapshots.
//!
//! A record lists each node with its path. Whole paths would take the square of a key's depth, so a node omits the path of its
//! directory if that is long (front coding). A tree without such directories has the same record at every feature level.

use super::children::Children;
use super::event::{Action, Event, Image};
use super::history::History;
use super::node::{Content, Node};
use super::path::{DEPTH_MAX, join, split};
use super::tree::Tree;
use crate::meta::feature_level::FeatureLevel;
use bytes::Bytes;
use quorate_proto::etcdserverpb::Member;
use quorate_proto::quoratepb::{V2Event, V2Node, V2Record};
use std::sync::Arc;

/// The longest path of a directory that the records of its children repeat.
const REPEATED_BYTES_MAX: usize = 256;

/// The tree of a new cluster: as in etcd, each first member counts as a change.
pub(crate) fn first_record(members: &[Member]) -> V2Record {
    let mut tree = Tree::load(None);
    for member in members {
        tree.note(member_path(member.id));
    }
    tree.record(FeatureLevel::BASE)
}

/// Where etcd keeps a member's record.
pub(super) fn member_path(id: u64) -> Bytes {
    join(b"/0/members", format!("{id:x}").as_bytes()).into()
}

/// Returns the feature level that a reader of this record needs.
pub fn level_of(record: &V2Record) -> FeatureLevel {
    if record.nodes.iter().any(|node| node.shared_bytes > 0) { FeatureLevel::V0_8 } else { FeatureLevel::BASE }
}

/// Counts the nodes of a record whose paths begin with `prefix`.
pub fn count_nodes(record: &V2Record, prefix: &[u8]) -> usize {
    let (mut cursor, mut count) = (Cursor::new(&record.nodes), 0);
    while cursor.node.is_some() {
        count += usize::from(cursor.path.starts_with(prefix));
        cursor.advance();
    }
    count
}

/// Reads the nodes of a record with their whole paths.
struct Cursor<'a> {
    rest: std::slice::Iter<'a, V2Node>,
    /// The current node; `None` at the end.
    node: Option<&'a V2Node>,
    path: Vec<u8>,
    /// The bytes with which both `path` and the path before it begin; 0 at the end.
    common_bytes: usize,
}

impl<'a> Cursor<'a> {
    fn new(nodes: &'a [V2Node]) -> Self {
        let mut cursor = Self { rest: nodes.iter(), node: None, path: Vec::new(), common_bytes: 0 };
        cursor.advance();
        cursor
    }

    fn advance(&mut self) {
        (self.node, self.common_bytes) = (self.rest.next(), 0);
        let Some(node) = self.node else { return };

        let shared = self.path.len().min(node.shared_bytes as usize);
        self.common_bytes = shared + self.path[shared..].iter().zip(&node.path).take_while(|(a, b)| a == b).count();
        self.path.truncate(shared);
        self.path.extend_from_slice(&node.path);
    }

    /// Loads nodes for as long as they lie below a directory, whose path has `depth` names and is followed by the slash at
    /// `slash`. This store never records a node twice or without its parent, but an imported record may do so.
    fn load_below(&mut self, children: &mut Children, slash: usize, depth: usize) {
        while let Some(node) = self.node {
            let rest = &self.path[slash + 1..];
            if let Some(name_bytes) = rest.iter().position(|&byte| byte == b'/') {
                match children.get_mut(&rest[..name_bytes]).and_then(Node::children_mut) {
                    Some(inner) if depth + 1 < DEPTH_MAX => self.load_below(inner, slash + 1 + name_bytes, depth + 1),
                    _ => self.advance(),
                }
            } else {
                children.get_or_insert_with(rest, || node_of(node));
                self.advance();
            }
            if self.common_bytes <= slash {
                return;
            }
        }
    }
}

fn node_of(node: &V2Node) -> Node {
    Node {
        content: if node.dir {
            Content::Directory(Box::default())
        } else {
            Content::File(Bytes::copy_from_slice(&node.value))
        },
        modified_index: node.modified_index,
        created_index: node.created_index,
        expiration_ns: node.expiration_ns,
    }
}

impl Tree {
    /// Loads the tree from a checkpoint's record.
    pub(crate) fn load(record: Option<&V2Record>) -> Self {
        let mut tree = Self::empty();
        let Some(record) = record else {
            return tree;
        };
        let mut cursor = Cursor::new(&record.nodes);
        while cursor.node.is_some() {
            if cursor.path.starts_with(b"/") {
                cursor.load_below(tree.top_level(), 0, 0);
            } else {
                cursor.advance();
            }
        }

        let mut history = History::default();
        for event in &record.events {
            history.add(Arc::new(event_of(event)));
        }
        tree.finish_load(record.index, history);
        tree.time_ns = record.time_ns;
        tree
    }

    /// Returns the record for a checkpoint of this feature level.
    pub(crate) fn record(&self, level: FeatureLevel) -> V2Record {
        let mut nodes = Vec::new();
        self.walk(&mut |path, node| {
            // The node before is the parent or lies below it, so its path begins with the parent's.
            let parent_bytes = split(path).0.len();
            let shared =
                if level >= FeatureLevel::V0_8 && parent_bytes > REPEATED_BYTES_MAX { parent_bytes } else { 0 };
            nodes.push(V2Node {
                path: Bytes::copy_from_slice(&path[shared..]),
                shared_bytes: u32::try_from(shared).expect("a path fits into a log entry"),
                dir: node.is_directory(),
                value: node.value().cloned().unwrap_or_default(),
                modified_index: node.modified_index,
                created_index: node.created_index,
                expiration_ns: node.expiration_ns,
                ttl_s: 0,
            });
        });
        let events = self.history().iter().map(|event| record_of(event)).collect();
        V2Record { index: self.index(), nodes, events, time_ns: self.time_ns }
    }
}

fn event_of(event: &V2Event) -> Event {
    let image = |node: &V2Node| Image {
        path: Bytes::copy_from_slice(&node.path),
        value: (!node.dir).then(|| Bytes::copy_from_slice(&node.value)),
        dir: node.dir,
        expiration_ns: (node.expiration_ns != 0).then_some(node.expiration_ns),
        ttl_s: node.ttl_s,
        modified_index: node.modified_index,
        created_index: node.created_index,
        children: Vec::new(),
    };
    let mut node = event.node.as_ref().map(image).unwrap_or_default();
    if event.no_value {
        node.value = None;
    }
    Event {
        // Treat an action that this release does not know as `Set`.
        action: Action::of_name(&event.action).unwrap_or(Action::Set),
        node,
        prev_node: event.prev_node.as_ref().map(image),
        refresh: event.refresh,
    }
}

fn record_of(event: &Event) -> V2Event {
    let node = |image: &Image| V2Node {
        path: image.path.clone(),
        dir: image.dir,
        value: image.value.clone().unwrap_or_default(),
        modified_index: image.modified_index,
        created_index: image.created_index,
        expiration_ns: image.expiration_ns.unwrap_or(0),
        ttl_s: image.ttl_s,
        shared_bytes: 0,
    };
    V2Event {
        action: event.action.name().to_owned(),
        node: Some(node(&event.node)),
        prev_node: event.prev_node.as_ref().map(node),
        refresh: event.refresh,
        no_value: event.node.value.is_none() && !event.node.dir,
    }
}
