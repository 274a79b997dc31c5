//! The feature level: what every member of the cluster understands.
//!
//! Invariant: the cluster's level never falls, and no member is below it. A member serves clients only from
//! [`FeatureLevel::PREVIOUS`] on. The lower levels remain because stored logs replay through them.

/// A set of commands, messages and formats. Each level includes the lower ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct FeatureLevel(pub u32);

impl FeatureLevel {
    /// Releases 0.1.0 and 0.2.0, which publish no level.
    pub const BASE: Self = Self(0);
    /// Release 0.3.0: renewals without the log, the clock of the v2 tree, allowances of writes, members that rejoin,
    /// limits, records with authors, checkpoints of version 2, compressed segments, and index files.
    pub const V0_3: Self = Self(3);
    /// Release 0.4.0: the id of a timeline, the leases that a recovery has frozen, backup marks that follow the digest,
    /// a follower's reads without a round of heartbeats, and replicas.
    pub const V0_4: Self = Self(4);
    /// Releases 0.5.0 to 0.7.0: snapshots in which compressed segments travel as they are stored.
    pub const V0_5: Self = Self(5);
    /// Release 0.8.0: the names of removed members, the revision that a restored cluster raises at its first start,
    /// limits that suspend a permanent one, and the reserve of a prefix's quota.
    pub const V0_8: Self = Self(6);
    /// Release 0.9.0: writes that carry their verdict.
    pub const V0_9: Self = Self(7);
    /// The level of the previous release.
    pub const PREVIOUS: Self = Self::V0_8;
    /// The highest level that this release understands.
    pub const NEWEST: Self = Self::V0_9;

    /// What a user must do to get this level.
    pub fn requirement(self) -> String {
        let minor = if self >= Self::V0_8 { self.0.saturating_add(2) } else { self.0.max(1) };
        format!("all members must run Quorate 0.{minor} or later")
    }
}
