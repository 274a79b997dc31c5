//! etcd's v2 tree: directories and files with an index of their own, the newest events, and the watchers.
//!
//! The HTTP API is in `server`. This module has no clock: every change carries the times that it needs, and the leader decides
//! when keys expire (`Tree::expire`). Invariant: each successful change raises the index by one and leaves exactly one event in
//! the history.
//!
//! Paths are the same as in etcd: "/1/…" for the keys of clients, "/2/…" for users and roles. Members' records ("/0/…") are kept
//! elsewhere, but count in the index.

mod children;
mod event;
mod fault;
mod history;
mod hub;
mod node;
mod path;
mod record;
mod replay;
mod shared_path;
mod stats;
mod tree;

pub use event::{Action, Event, Image};
pub use fault::{Code, Fault};
pub use hub::{STREAM_BYTES_MAX, STREAM_EVENTS_MAX, SWEEP_BYTES, WATCHERS_MAX, Wake, WatchPoll, WatchSpec, Watcher};
pub use path::{DEPTH_MAX, clean, clean_url, is_clean};
pub use record::{count_nodes, level_of};
pub use replay::Replay;
pub use stats::StatsCounts;

pub(crate) use hub::Hub;
pub(crate) use record::first_record;
pub(crate) use stats::Stats;
pub(crate) use tree::Tree;

use std::sync::Arc;

/// The top-level directory for the keys of clients.
pub const KEYS: &[u8] = b"/1";
/// The top-level directory for users and roles. As in etcd, it is created with the first of them.
pub const SECURITY: &[u8] = b"/2";

/// The result of a change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeOutcome {
    /// The tree's index after the change.
    pub index: u64,
    /// The event, or why there is none.
    pub outcome: Result<Arc<Event>, Fault>,
}
