//! The errors of v2 requests: etcd's codes, and the details that clients get with them.

/// The error codes of operations on the tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Code {
    /// No node has this path.
    KeyNotFound = 100,
    /// The previous value or index does not match.
    TestFailed = 101,
    /// A directory where a file is needed.
    NotFile = 102,
    /// A file where a directory is needed.
    NotDirectory = 104,
    /// A node with this path already exists.
    NodeExists = 105,
    /// The root and `/1` cannot be changed.
    RootReadOnly = 107,
    /// Deleting a directory that is not empty needs `recursive`.
    DirectoryNotEmpty = 108,
    /// The history no longer reaches back to the index.
    EventIndexCleared = 401,
    /// A path with more names than [`super::DEPTH_MAX`].
    TooDeep = 209,
    /// More watchers than [`super::WATCHERS_MAX`].
    TooManyWatchers = 300,
}

impl Code {
    /// Returns the code's number in the v2 API.
    pub fn number(self) -> u16 {
        self as u16
    }
}

/// The error of a v2 request. The tree is unchanged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    /// The error code.
    pub code: Code,
    /// A full path (including the top-level directory), or the values that were compared.
    pub cause: Vec<u8>,
    /// The tree's index.
    pub index: u64,
}
