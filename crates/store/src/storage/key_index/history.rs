//! The versions of one key, and the rule that decides which of them a compaction drops.
//!
//! Most keys have a single version, which is stored inline without an allocation. A history in the tree is never empty,
//! and its versions are in strictly increasing (main, sub) order.

use super::keys::make_room;
use super::version::Version;
use std::{mem, slice};

/// A compaction always copies a history of up to this many versions, so that short histories waste no space.
const FEW: usize = 64;

/// A key's versions, oldest first.
pub(super) enum History {
    One(Version),
    /// The first `forgotten` elements of `versions` are compacted but not yet removed. They are always fewer than half.
    /// Removing them lazily keeps compaction cheap for a key with millions of versions.
    Many {
        versions: Vec<Version>,
        forgotten: usize,
    },
}

/// The part of a history that remains after a compaction.
pub(super) enum Remains {
    /// The existing history stays in use.
    Everything,
    /// This shorter copy replaces the history.
    Something(History),
    /// No version remains, so the key leaves the index.
    Nothing,
}

impl History {
    pub(super) fn versions(&self) -> &[Version] {
        match self {
            Self::One(version) => slice::from_ref(version),
            Self::Many { versions, forgotten } => &versions[*forgotten..],
        }
    }

    pub(super) fn versions_mut(&mut self) -> &mut [Version] {
        match self {
            Self::One(version) => slice::from_mut(version),
            Self::Many { versions, forgotten } => &mut versions[*forgotten..],
        }
    }

    pub(super) fn newest(&self) -> &Version {
        match self {
            Self::One(version) => version,
            Self::Many { versions, .. } => versions.last().expect("a history is never empty"),
        }
    }

    pub(super) fn is_live(&self) -> bool {
        !self.newest().is_deletion()
    }

    /// Appends a version. Panics unless it is newer than all others, since the log is in revision order.
    pub(super) fn push(&mut self, version: Version) {
        let newest = *self.newest();
        assert!(
            (version.main, version.sub) > (newest.main, newest.sub),
            "versions of a key come in revision order: {}.{} after {}.{}",
            { version.main },
            version.sub,
            { newest.main },
            newest.sub,
        );

        match self {
            Self::One(only) => *self = Self::Many { versions: vec![*only, version], forgotten: 0 },
            Self::Many { versions, forgotten } => {
                // Reuse the space of forgotten versions instead of growing, if there is enough of it.
                if versions.len() == versions.capacity() && *forgotten > versions.len() / 8 {
                    versions.drain(..mem::take(forgotten));
                }
                make_room(versions, 1);
                versions.push(version);
            }
        }
    }

    /// Returns how many of the oldest versions a compaction drops. It keeps the newest version at or below
    /// `compact_revision` and drops all older ones. It drops that version, too, if it is a deletion below
    /// `compact_revision`.
    pub(super) fn forgotten(&self, compact_revision: i64) -> usize {
        let versions = self.versions();
        let reached = versions.partition_point(|version| version.main <= compact_revision);
        let Some(newest) = versions[..reached].last() else { return 0 };
        if newest.is_deletion() && newest.main < compact_revision { reached } else { reached - 1 }
    }

    /// Returns what remains without the `forgotten` oldest versions. Usually the remaining versions are copied and
    /// `self` is unchanged. If the history is long and more than half of it remains, the old versions are only marked
    /// as forgotten in `self`, and the result is `Remains::Everything`.
    pub(super) fn without(&mut self, forgotten: usize) -> Remains {
        if let Self::Many { versions, forgotten: before } = self
            && versions.len() > FEW
            && *before + forgotten < versions.len() / 2
        {
            *before += forgotten;
            return Remains::Everything;
        }

        match &self.versions()[forgotten..] {
            _ if forgotten == 0 => Remains::Everything,
            [] => Remains::Nothing,
            [only] => Remains::Something(Self::One(*only)),
            rest => Remains::Something(Self::Many { versions: rest.to_vec(), forgotten: 0 }),
        }
    }

    /// Moves the history out, and leaves only its newest version in `self`.
    pub(super) fn take(&mut self) -> Self {
        let newest = *self.newest();
        mem::replace(self, Self::One(newest))
    }

    /// Returns the heap memory of the history, in bytes.
    pub(super) fn heap_bytes(&self) -> usize {
        match self {
            Self::One(_) => 0,
            Self::Many { versions, .. } => versions.capacity() * size_of::<Version>(),
        }
    }
}
