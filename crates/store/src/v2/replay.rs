//! Imports the v2 tree of another store: first its recorded state, then the changes that followed.

use super::hub::Hub;
use super::record::level_of;
use super::stats::Stats;
use super::tree::Tree;
use crate::meta::feature_level::FeatureLevel;
use quorate_proto::quoratepb::{V2Change, V2Record};

/// A tree without watchers. Replaying the same changes in the same order reproduces their indexes.
pub struct Replay {
    tree: Tree,
    hub: Hub,
    stats: Stats,
    level: FeatureLevel,
}

impl Replay {
    /// Starts from a record, which may be empty. Events are dropped unless they lead up to the record's index without a gap.
    pub fn begin(mut record: V2Record) -> Self {
        let index_of = |at: usize| record.events[at].node.as_ref().map_or(0, |node| node.modified_index);
        let count = record.events.len();
        let whole = (0..count).rev().zip((0..=record.index).rev()).take_while(|&(at, index)| index_of(at) == index);
        let kept = whole.count();
        record.events.drain(..count - kept);
        Self { tree: Tree::load(Some(&record)), hub: Hub::default(), stats: Stats::default(), level: level_of(&record) }
    }

    /// Applies a client's change. A change that was originally refused is refused again.
    pub fn change(&mut self, change: &V2Change) {
        self.tree.change(change, &self.hub, &self.stats);
    }

    /// Removes the nodes that expire by `time_ns`.
    pub fn expire(&mut self, time_ns: i64) {
        self.tree.expire(time_ns, &self.hub, &self.stats);
    }

    /// A change of a member's record, which only the index counts.
    pub fn note_member(&mut self, id: u64) {
        self.tree.note_member(id);
    }

    /// A change of the cluster's version, which only the index counts.
    pub fn note_version(&mut self) {
        self.tree.note_version();
    }

    /// Returns the resulting tree, in a record of the same feature level as the first one.
    pub fn record(&self) -> V2Record {
        self.tree.record(self.level)
    }
}
