//! The errors of v2 requests: etcd's codes, and the details that clients get with them.

/// The codes that the tree gives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Code {
    /// No node of that path.
    KeyNotFound = 100,
    /// A previous value or index is another.
    TestFailed = 101,
    /// A directory where a file is needed.
    NotFile = 102,
    /// A file where a directory is needed.
    NotDirectory = 104,
    /// Something of that path exists.
    NodeExists = 105,
    /// The root, or a first part of the tree, cannot be changed.
    RootReadOnly = 107,
    /// Only empty directories go without `recursive`.
    DirectoryNotEmpty = 108,
    /// The history no longer reaches back to the index.
    EventIndexCleared = 401,
    /// A path with more names than [`super::DEPTH_MAX`].
    TooDeep = 209,
    /// More watchers than [`super::WATCHERS_MAX`].
    TooManyWatchers = 300,
}

impl Code {
    /// The API's number.
    pub fn number(self) -> u16 {
        self as u16
    }
}

/// A request that nothing came of; the tree is as it was.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    /// What kind.
    pub code: Code,
    /// A path (with the tree's first part) or what was compared.
    pub cause: Vec<u8>,
    /// The tree's index.
    pub index: u64,
}
