//! Tells what a put is for. The quotas of the store and of a prefix both keep room for the puts that matter most.

use crate::kv::kubernetes::{
    is_being_deleted, is_being_evicted, is_control_plane_key, is_kubernetes_object, is_lease_object,
};
use crate::meta::quota::is_maintenance_put;
use quorate_proto::etcdserverpb::PutRequest;

/// A renewal changes a timestamp, and so makes a value at most this many bytes longer.
const RENEWAL_BYTES_MAX: u64 = 64;
/// An encrypted object hides its deletion mark, which adds at most this many bytes.
const HIDDEN_MARK_BYTES_MAX: u64 = 128;
/// The same for a mark that comes with a condition, as for an eviction or a CustomResourceDefinition.
const HIDDEN_CONDITION_BYTES_MAX: u64 = 512;

/// The purpose of a put decides how far it may exceed a quota. In a prefix, each purpose has room that those before it cannot
/// use up.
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
    /// An encrypted object grows as it would by the condition that precedes some deletions, or by a status.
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
}
