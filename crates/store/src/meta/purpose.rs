//! The rule for writes above a quota, for the store and for a prefix: a put's purpose decides how far it may go.
//!
//! Any room that several purposes share is filled by the most frequent of them. So each purpose that a client needs in order to
//! stay alive, or to free space, has room that the less important ones cannot reach.

use crate::kv::kubernetes::{
    governs_deletions, is_being_deleted, is_being_evicted, is_control_plane_key, is_kubernetes_object, is_lease_object,
};
use crate::meta::quota::{Quota, is_maintenance_put};
use quorate_proto::etcdserverpb::PutRequest;

/// A renewal changes a timestamp, and so makes a value at most this many bytes longer.
const RENEWAL_BYTES_MAX: u64 = 64;
/// An encrypted object hides its deletion mark, which adds at most this many bytes.
const HIDDEN_MARK_BYTES_MAX: u64 = 128;
/// The same for a mark that comes with a condition, as for an eviction or a CustomResourceDefinition.
const HIDDEN_CONDITION_BYTES_MAX: u64 = 512;

/// The smallest reserve of a prefix, so that one maintenance write fits above any quota.
const RESERVE_BYTES_MIN: u64 = 4 << 10;
/// The least room above all other writes for a control plane's own keys, under a quota on bytes and under one on keys.
const CONTROL_PLANE_BYTES_MIN: u64 = 64 << 10;
const CONTROL_PLANE_KEYS_MIN: u64 = 256;

/// The purpose of a put. The variants are ordered from the least to the most important.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Purpose {
    /// The put is no maintenance write.
    Growth,
    /// A maintenance write creates a key.
    SmallKey,
    /// A maintenance write makes a value longer.
    Update,
    /// A maintenance write makes a value only a few bytes longer.
    Renewal,
    /// Kubernetes updates an object that governs the deletion of others, or an encrypted object grows as it would by the
    /// condition that precedes some deletions.
    PossibleDeletion,
    /// Kubernetes marks an object for deletion or eviction, or writes to a marked object before it deletes that.
    Deletion,
    /// Kubernetes needs the put to start or to keep running.
    ControlPlane,
}

impl Purpose {
    /// `old_bytes` is the size of the key with its value, or `None` for a new key.
    pub(crate) fn of(put: &PutRequest, old_bytes: Option<u64>) -> Self {
        let adds_at_most = |bytes| old_bytes.is_some_and(|old| (put.key.len() + put.value.len()) as u64 <= old + bytes);
        if is_kubernetes_object(&put.value) {
            if is_control_plane_key(&put.key) || (is_lease_object(&put.key) && old_bytes.is_some()) {
                return Self::ControlPlane;
            }
            match is_being_deleted(&put.value) {
                Some(is_marked) if old_bytes.is_some() && (is_marked || is_being_evicted(put)) => {
                    return Self::Deletion;
                }
                None if adds_at_most(HIDDEN_MARK_BYTES_MAX) => return Self::Deletion,
                None if adds_at_most(HIDDEN_CONDITION_BYTES_MAX) => return Self::PossibleDeletion,
                _ if old_bytes.is_some() && governs_deletions(&put.key) => return Self::PossibleDeletion,
                _ => {}
            }
        }

        match old_bytes {
            _ if !is_maintenance_put(put, old_bytes) => Self::Growth,
            None => Self::SmallKey,
            Some(_) if adds_at_most(RENEWAL_BYTES_MAX) => Self::Renewal,
            Some(_) => Self::Update,
        }
    }

    /// Returns by how many bytes the put may exceed a prefix's quota.
    pub(crate) fn prefix_bytes(self, quota: u64) -> u64 {
        let reserve = (Quota { bytes: quota }.with_reserve().bytes - quota).max(RESERVE_BYTES_MIN);
        // A deletion mark makes the smallest object about a fifth longer, and a namespace's objects all get theirs at once.
        let marks = (quota / 4).max(RESERVE_BYTES_MIN);
        match self {
            Self::Growth => 0,
            Self::SmallKey => reserve / 4 * 2,
            Self::Update => reserve / 4 * 3,
            Self::Renewal => reserve / 4 * 4,
            Self::PossibleDeletion => reserve + marks / 2,
            Self::Deletion => reserve + marks,
            Self::ControlPlane => reserve + marks + (quota / 16).max(CONTROL_PLANE_BYTES_MIN),
        }
    }

    /// Returns by how many keys the put may exceed a prefix's quota.
    pub(crate) fn prefix_keys(self, quota: u64) -> u64 {
        if self == Self::ControlPlane { (quota / 16).max(CONTROL_PLANE_KEYS_MIN) } else { 0 }
    }

    /// Returns how far the put may fill the store. It needs fewer steps than a prefix, because a compaction frees its room again.
    pub(crate) fn store_ceiling(self) -> Ceiling {
        match self {
            Self::Growth => Ceiling::Quota,
            Self::SmallKey | Self::Update | Self::Renewal => Ceiling::Reserve,
            Self::PossibleDeletion | Self::ControlPlane => Ceiling::ControlPlane,
            Self::Deletion => Ceiling::Deletion,
        }
    }
}

/// How far a write may fill the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Ceiling {
    /// The write adds data.
    Quota,
    /// The write is a maintenance write.
    Reserve,
    /// Kubernetes' control plane needs the write, or it may belong to a deletion.
    ControlPlane,
    /// The write belongs to a deletion. Unlike in a prefix, it ranks above the control plane, whose renewals would fill any room
    /// with their history.
    Deletion,
    /// The write leads to a compaction. Other maintenance writes and deletions can fill any reserve, and only a compaction
    /// frees it.
    Unlimited,
}

impl Ceiling {
    /// Returns the size up to which the write may fill a store with this quota.
    pub fn above(self, quota: Quota) -> Quota {
        let reserve = quota.with_reserve().bytes - quota.bytes;
        let room = match self {
            Self::Quota => 0,
            Self::Reserve => reserve,
            Self::ControlPlane => reserve + reserve / 2,
            Self::Deletion => reserve * 2,
            Self::Unlimited => return Quota { bytes: 0 },
        };
        Quota { bytes: quota.bytes.saturating_add(room) }
    }
}
