//! The v2 tree in a backup of ours: one pair for its index, for each node and for each event.

use prost::Message;
use quorate_proto::quoratepb::{V2Event, V2Node, V2Record};
use quorate_store::meta::feature_level::FeatureLevel;
use quorate_store::v2::{KEYS, level_of};

const INDEX: &[u8] = b"index";
const NODE: &[u8] = b"node";
const EVENT: &[u8] = b"event";
/// Earlier releases would misplace the nodes whose paths are shortened. They refuse a file with this key.
const SHORTENED: &[u8] = b"shortened";

/// Returns whether a tree has any node that an empty tree lacks.
pub(crate) fn is_used(tree: &V2Record) -> bool {
    tree.nodes.iter().any(|node| node.path != KEYS)
}

/// A tree's pairs. Numbers in their keys keep the order.
pub(crate) fn pairs(tree: &V2Record) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> + '_ {
    let key = |kind: &[u8], at: usize| [kind, &(at as u64).to_be_bytes()].concat();
    let nodes = tree.nodes.iter().enumerate().map(move |(at, node)| (key(NODE, at), node.encode_to_vec()));
    let events = tree.events.iter().enumerate().map(move |(at, event)| (key(EVENT, at), event.encode_to_vec()));
    let shortened = (level_of(tree) >= FeatureLevel::V0_8).then(|| (SHORTENED.to_vec(), vec![1]));
    std::iter::once((INDEX.to_vec(), tree.index.to_be_bytes().to_vec())).chain(nodes).chain(events).chain(shortened)
}

/// Adds a stored pair to `tree`. Returns `None` if the pair cannot be decoded.
pub(crate) fn take(tree: &mut V2Record, key: &[u8], value: &[u8]) -> Option<()> {
    if key == INDEX {
        return value.try_into().map(|index| tree.index = u64::from_be_bytes(index)).ok();
    }
    if key == SHORTENED {
        return Some(());
    }
    if key.starts_with(NODE) {
        return V2Node::decode(value).map(|node| tree.nodes.push(node)).ok();
    }
    key.strip_prefix(EVENT).and_then(|_| V2Event::decode(value).ok()).map(|event| tree.events.push(event))
}
