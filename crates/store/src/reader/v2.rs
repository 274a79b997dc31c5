//! Read access to the tree of the v2 API.

use crate::mvcc::state::Core;
use crate::v2::{Action, Fault, Image, StatsCounts, Tree, Wake, WatchSpec, Watcher};
use bytes::Bytes;
use std::sync::atomic::Ordering::Acquire;

/// Reads the tree of the v2 API. Each call sees the newest applied state.
#[derive(Clone, Copy)]
pub struct V2Reader<'a> {
    pub(super) core: &'a Core,
}

impl V2Reader<'_> {
    /// Reads a node of the v2 tree from the applied state. Returns the tree's index, and the node or an error.
    /// Remaining TTLs are computed relative to `now_ns`.
    pub fn get(&self, path: &[u8], recursive: bool, now_ns: i64) -> (u64, Result<Image, Fault>) {
        self.get_from(&self.core.state.read().v2, path, recursive, now_ns)
    }

    /// Like [`Self::get`], but returns `None` if the node with its paths, values and children exceeds `bytes_max`.
    pub fn get_within(
        &self,
        path: &[u8],
        recursive: bool,
        now_ns: i64,
        bytes_max: usize,
    ) -> Option<(u64, Result<Image, Fault>)> {
        let state = self.core.state.read();
        state.v2.get_fits(path, recursive, bytes_max).then(|| self.get_from(&state.v2, path, recursive, now_ns))
    }

    fn get_from(&self, tree: &Tree, path: &[u8], recursive: bool, now_ns: i64) -> (u64, Result<Image, Fault>) {
        let (index, found) = (tree.index(), tree.get(path, recursive, now_ns));
        self.core.v2_stats.count(Action::Get, found.is_ok());
        if recursive {
            self.core.v2_stats.count_recursive_get();
        }
        (index, found)
    }

    /// Returns the value of a key in the v2 tree, given its normalized path. As in etcd, this counts as a read in the
    /// v2 statistics.
    pub fn value(&self, path: &[u8]) -> Option<Bytes> {
        let value = self.core.state.read().v2.value(path).cloned();
        self.core.v2_stats.count(Action::Get, value.is_some());
        value
    }

    /// Starts a watch on the v2 tree. `wake` is called, from any thread, when the watcher may have new events.
    pub fn watch(&self, spec: &WatchSpec, wake: Wake) -> Result<Watcher, Fault> {
        self.core.v2_stats.count_watch();
        self.core.v2_hub.watch(&self.core.state.read().v2, spec, wake)
    }

    /// Returns a value that changes whenever the users or roles of the v2 or v3 API change. A long-running v2 request,
    /// such as a watch, must then be authorized again.
    pub fn permissions_generation(&self) -> (u64, u64) {
        (self.core.v2_hub.accounts_index(), self.core.auth_generation.load(Acquire))
    }

    /// Returns the current index of the v2 API, a counter that every change to the v2 keys increments.
    pub fn index(&self) -> u64 {
        self.core.state.read().v2.index()
    }

    /// Returns the time at which the next node of the v2 tree expires, in ns since 1970.
    pub fn next_deadline_ns(&self) -> Option<i64> {
        self.core.state.read().v2.next_deadline_ns()
    }

    /// Returns the counts of v2 requests since the process started.
    pub fn stats(&self) -> StatsCounts {
        self.core.v2_stats.counts(self.core.v2_hub.watchers())
    }
}
