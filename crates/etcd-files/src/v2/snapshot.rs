//! etcd's snapshot files: the v2 tree as JSON, in two envelopes, the outer one with a checksum.

use crate::messages::{RaftSnapshot, SnapshotFile, SnapshotMetadata};
use prost::Message;
use quorate_go_compat::parse_time;
use quorate_proto::etcdserverpb::Member;
use quorate_proto::quoratepb::{ConfState, V2Event, V2Node, V2Record};
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use thiserror::Error;

/// Why a file gives no tree.
#[derive(Debug, Error)]
pub enum SnapshotError {
    /// The file is corrupt. etcd skips such a file, too.
    #[error("the checksum is wrong, or the file is torn")]
    Damaged,
    /// The checksum is right, but the content has an unknown format.
    #[error("not understood: {0}")]
    Unknown(String),
}

/// The tree at an entry of the log.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Snapshot {
    /// Index of the last entry that the snapshot contains; 0 for the empty tree.
    pub index: u64,
    /// Keys, users and roles; not the records of members.
    pub record: V2Record,
    /// The members by id, without their names and client URLs.
    pub(crate) members: BTreeMap<u64, Member>,
    /// Ids of those that were removed.
    pub(crate) removed: BTreeSet<u64>,
    /// Raft's voters and learners.
    pub(crate) conf_state: ConfState,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Tree {
    root: Node,
    #[serde(default)]
    watcher_hub: Hub,
    current_index: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Node {
    created_index: u64,
    modified_index: u64,
    expire_time: String,
    value: String,
    /// Of a directory.
    children: Option<BTreeMap<String, Self>>,
}

/// The value of a member's record.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct RaftAttributes {
    #[serde(rename = "peerURLs")]
    peer_urls: Vec<String>,
    is_learner: bool,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Hub {
    event_history: History,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct History {
    queue: Queue,
}

/// A ring.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Queue {
    events: Vec<Option<Event>>,
    size: usize,
    front: usize,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Event {
    action: String,
    node: EventNode,
    prev_node: Option<EventNode>,
    #[serde(default)]
    refresh: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct EventNode {
    #[serde(default)]
    key: String,
    value: Option<String>,
    #[serde(default)]
    dir: bool,
    expiration: Option<String>,
    #[serde(default)]
    ttl: i64,
    #[serde(default)]
    modified_index: u64,
    #[serde(default)]
    created_index: u64,
}

impl Snapshot {
    /// Reads a `.snap` file.
    pub fn read(file: &[u8]) -> Result<Self, SnapshotError> {
        let damaged = |_| SnapshotError::Damaged;
        let SnapshotFile { crc, data } = SnapshotFile::decode(file).map_err(damaged)?;
        if data.is_empty() || crc32c::crc32c(&data) != crc {
            return Err(SnapshotError::Damaged);
        }
        let RaftSnapshot { data, metadata } = RaftSnapshot::decode(data).map_err(damaged)?;
        let SnapshotMetadata { index, conf_state } = metadata.unwrap_or_default();
        let tree = if data.is_empty() { Ok(Self::default()) } else { Self::read_tree(&data) };
        Ok(Self { index, conf_state: conf_state.unwrap_or_default(), ..tree.map_err(SnapshotError::Unknown)? })
    }

    fn read_tree(json: &[u8]) -> Result<Self, String> {
        let Tree { root, watcher_hub, current_index } = serde_json::from_slice(json).map_err(|error| {
            let text = error.to_string();
            // Each directory level nests JSON objects, and the parser's recursion limit allows about sixty levels.
            let is_deep = text.starts_with("recursion limit");
            if is_deep { "keys in more than 60 directories: use `quorate ctl --v2 copy`".to_owned() } else { text }
        })?;
        let mut snapshot = Self::default();
        snapshot.record.index = current_index;
        for (name, node) in root.children.into_iter().flatten() {
            match name.as_str() {
                "0" => snapshot.take_members(&node),
                _ => take_node(format!("/{name}"), node, &mut snapshot.record.nodes)?,
            }
        }
        let Queue { mut events, size, front } = watcher_hub.event_history.queue;
        if front < events.len() {
            events.rotate_left(front);
        }
        let events = events.into_iter().take(size).flatten();
        snapshot.record.events = events.map(event_of).collect::<Result<_, _>>()?;
        Ok(snapshot)
    }

    fn take_members(&mut self, cluster: &Node) {
        let by_id = |directory: &str| {
            let records = cluster.child(directory).and_then(|directory| directory.children.as_ref());
            records.into_iter().flatten().filter_map(|(name, node)| Some((u64::from_str_radix(name, 16).ok()?, node)))
        };
        let member = |id: u64, node: &Node| {
            let attributes = node.child("raftAttributes").and_then(|node| serde_json::from_str(&node.value).ok());
            let RaftAttributes { peer_urls, is_learner } = attributes.unwrap_or_default();
            Member { id, peer_urls, is_learner, ..Member::default() }
        };

        self.members = by_id("members").map(|(id, node)| (id, member(id, node))).collect();
        self.removed = by_id("removed_members").map(|(id, _)| id).collect();
    }
}

impl Node {
    fn child(&self, name: &str) -> Option<&Self> {
        self.children.as_ref()?.get(name)
    }
}

fn time(text: &str) -> Result<i64, String> {
    parse_time(text).ok_or_else(|| format!("{text:?} is no time"))
}

/// Appends a node and everything below it, parents first.
fn take_node(path: String, node: Node, into: &mut Vec<V2Node>) -> Result<(), String> {
    let (dir, children) = (node.children.is_some(), node.children.unwrap_or_default());
    into.push(V2Node {
        path: path.clone().into(),
        dir,
        value: node.value.into(),
        modified_index: node.modified_index,
        created_index: node.created_index,
        expiration_ns: time(&node.expire_time)?,
        ..V2Node::default()
    });
    children.into_iter().try_for_each(|(name, child)| take_node(format!("{path}/{name}"), child, into))
}

fn event_of(event: Event) -> Result<V2Event, String> {
    let node = |node: EventNode| {
        Ok::<_, String>(V2Node {
            path: node.key.into(),
            dir: node.dir,
            value: node.value.unwrap_or_default().into(),
            modified_index: node.modified_index,
            created_index: node.created_index,
            expiration_ns: node.expiration.as_deref().map_or(Ok(0), time)?,
            ttl_s: node.ttl,
            shared_bytes: 0,
        })
    };
    let no_value = event.node.value.is_none() && !event.node.dir;
    let prev_node = event.prev_node.map(node).transpose()?;
    Ok(V2Event { action: event.action, node: Some(node(event.node)?), prev_node, refresh: event.refresh, no_value })
}
