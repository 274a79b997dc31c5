//! A path that shares its beginning with others. The quota counts a directory's name once, however many keys lie below it.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::sync::Arc;

/// Paths compare by their bytes, wherever they are split. Keys expire in that order, so it is a stored format.
#[derive(Debug)]
pub(super) struct SharedPath {
    pub(super) start: Option<Arc<Self>>,
    pub(super) rest: Box<[u8]>,
}

impl SharedPath {
    pub(super) fn whole(path: &[u8]) -> Self {
        Self { start: None, rest: path.into() }
    }

    pub(super) fn bytes(&self) -> Cow<'_, [u8]> {
        if self.start.is_none() {
            return Cow::Borrowed(&self.rest);
        }
        let parts = std::iter::successors(Some(self), |path| path.start.as_deref());
        let mut parts = Vec::from_iter(parts.map(|path| &path.rest[..]));
        parts.reverse();
        Cow::Owned(parts.concat())
    }
}

impl Ord for SharedPath {
    fn cmp(&self, other: &Self) -> Ordering {
        self.bytes().cmp(&other.bytes())
    }
}

impl PartialOrd for SharedPath {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for SharedPath {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for SharedPath {}
