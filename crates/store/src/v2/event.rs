//! The events of the v2 tree, and the state of a node at an event.

use bytes::Bytes;

const NS_PER_S: i64 = 1_000_000_000;

/// The kind of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// The node was read. Such events are never in the history.
    Get,
    /// The node was created or replaced.
    Set,
    /// The node was created, and did not exist before.
    Create,
    /// Changed in place.
    Update,
    /// Removed.
    Delete,
    /// The node's TTL expired.
    Expire,
    /// Changed in place under a condition.
    CompareAndSwap,
    /// Removed under a condition.
    CompareAndDelete,
}

impl Action {
    const ALL: [Self; 8] = [
        Self::Get,
        Self::Set,
        Self::Create,
        Self::Update,
        Self::Delete,
        Self::Expire,
        Self::CompareAndSwap,
        Self::CompareAndDelete,
    ];

    /// Returns the action's name in the v2 API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Get => "get",
            Self::Set => "set",
            Self::Create => "create",
            Self::Update => "update",
            Self::Delete => "delete",
            Self::Expire => "expire",
            Self::CompareAndSwap => "compareAndSwap",
            Self::CompareAndDelete => "compareAndDelete",
        }
    }

    pub(super) fn of_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|action| action.name() == name)
    }

    /// Whether the node is gone.
    pub(super) fn removes(self) -> bool {
        matches!(self, Self::Delete | Self::Expire | Self::CompareAndDelete)
    }
}

/// A copy of a node, as a response shows it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Image {
    /// The full path, including the top-level directory such as `/1`.
    pub path: Bytes,
    /// The value of an existing file, even if it is empty.
    pub value: Option<Bytes>,
    /// Whether it is a directory.
    pub dir: bool,
    /// The expiration time, in ns since 1970.
    pub expiration_ns: Option<i64>,
    /// The remaining TTL in seconds, rounded up. It is 0 or less if the expiry is overdue.
    pub ttl_s: i64,
    /// The index of its newest change.
    pub modified_index: u64,
    /// The index at which the node was created.
    pub created_index: u64,
    /// The children, if the node is a directory that was read.
    pub children: Vec<Self>,
}

/// The result of one change or read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The kind of the event.
    pub action: Action,
    /// The node after the event.
    pub node: Image,
    /// The node before the event.
    pub prev_node: Option<Image>,
    /// Whether only the TTL was renewed. Watchers are not notified of such an event.
    pub refresh: bool,
}

impl Event {
    /// The event's index.
    pub fn index(&self) -> u64 {
        self.node.modified_index
    }

    /// Returns whether the event created a node that did not exist.
    pub fn is_creation(&self) -> bool {
        self.action == Action::Create || (self.action == Action::Set && self.prev_node.is_none())
    }

    /// Returns an upper bound on the memory that a queued copy of the event holds.
    pub(super) fn bytes(&self) -> usize {
        let of = |image: &Image| image.path.len() + image.value.as_ref().map_or(0, Bytes::len);
        size_of::<Self>() + of(&self.node) + self.prev_node.as_ref().map_or(0, of)
    }
}

/// Returns the seconds until `expiration_ns`, rounded up.
pub(super) fn seconds_left(expiration_ns: i64, now_ns: i64) -> i64 {
    let left = expiration_ns.saturating_sub(now_ns);
    left / NS_PER_S + i64::from(left % NS_PER_S > 0)
}
