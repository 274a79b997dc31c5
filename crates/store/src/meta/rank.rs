//! How far a write of each [`Rank`] may exceed a quota.
//!
//! Any room that several kinds of writes share is filled by the most frequent of them. So each kind that a client needs in order to
//! stay alive, or to free space, has room that the less important ones cannot reach.
//!
//! The apply loop enforces the quotas of prefixes, so their figures here are a stored format. Each member enforces the store's
//! quota before the log.

use crate::meta::quota::Quota;
use quorate_proto::quoratepb::Rank;

/// Returns by how many bytes a write may exceed a prefix's quota.
pub(crate) fn prefix_bytes(rank: Rank, quota: u64) -> u64 {
    // With the smallest reserve, one maintenance write fits above any quota.
    let reserve = (quota / 16).max((quota / 4).min(4 << 20)).max(4 << 10);
    // A deletion mark makes a small value about a fifth longer, and many values get theirs at once.
    let marks = (quota / 4).max(4 << 10);
    match rank {
        Rank::Growth => 0,
        Rank::SmallKey => reserve / 4 * 2,
        Rank::Update => reserve / 4 * 3,
        Rank::Renewal => reserve / 4 * 4,
        Rank::Bookkeeping => reserve + marks / 2,
        Rank::Deletion => reserve + marks,
        Rank::Vital => reserve + marks + (quota / 16).max(64 << 10),
    }
}

/// Returns by how many keys a write may exceed a prefix's quota.
pub(crate) fn prefix_keys(rank: Rank, quota: u64) -> u64 {
    if rank == Rank::Vital { (quota / 16).max(256) } else { 0 }
}

/// How far a write may fill the store. It needs fewer steps than a prefix, because a compaction frees its room again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Ceiling {
    Quota,
    Reserve,
    Vital,
    /// Unlike in a prefix, deletions rank above vital writes, whose history would fill any room.
    Deletion,
    /// The write leads to a compaction. Other writes can fill any reserve, and only a compaction frees it.
    Unlimited,
}

impl Ceiling {
    pub fn of(rank: Rank) -> Self {
        match rank {
            Rank::Growth => Self::Quota,
            Rank::SmallKey | Rank::Update | Rank::Renewal => Self::Reserve,
            Rank::Bookkeeping | Rank::Vital => Self::Vital,
            Rank::Deletion => Self::Deletion,
        }
    }

    /// Returns the size up to which the write may fill a store with this quota.
    pub fn above(self, quota: Quota) -> Quota {
        let reserve = quota.with_reserve().bytes - quota.bytes;
        let room = match self {
            Self::Quota => 0,
            Self::Reserve => reserve,
            Self::Vital => reserve + reserve / 2,
            Self::Deletion => reserve * 2,
            Self::Unlimited => return Quota { bytes: 0 },
        };
        Quota { bytes: quota.bytes.saturating_add(room) }
    }
}
