//! A role: a name and what it permits.
//!
//! Invariant: permissions are in the order of their keys; those of one key in the order in which they were first
//! granted; no two have the same key and range end.

use super::ROOT;
use bytes::Bytes;
use quorate_proto::authpb;
use quorate_proto::authpb::permission::Type;
use std::ops::Range;

/// One role.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Role {
    pub(super) permissions: Vec<authpb::Permission>,
    /// The bytes of the keys and range ends of all permissions.
    pub(super) range_bytes: usize,
}

/// Returns a copy that does not keep the permission's log entry or checkpoint in memory.
fn detached(permission: &authpb::Permission) -> authpb::Permission {
    let (key, range_end) = (Bytes::copy_from_slice(&permission.key), Bytes::copy_from_slice(&permission.range_end));
    authpb::Permission { perm_type: permission.perm_type, key, range_end }
}

fn range_bytes(permission: &authpb::Permission) -> usize {
    permission.key.len() + permission.range_end.len()
}

impl Role {
    pub(super) fn load(record: &authpb::Role) -> Self {
        let mut permissions: Vec<_> = record.key_permission.iter().map(detached).collect();
        // A search by key must also find the permissions of an imported file.
        permissions.sort_by(|left, right| left.key.cmp(&right.key));
        Self { range_bytes: permissions.iter().map(range_bytes).sum(), permissions }
    }

    pub(super) fn record(&self, name: &str) -> authpb::Role {
        authpb::Role { name: Bytes::copy_from_slice(name.as_bytes()), key_permission: self.permissions.clone() }
    }

    /// Returns the granted permissions in key order. They are irrelevant for the role root: see [`Self::effective_permissions`].
    pub fn permissions(&self) -> &[authpb::Permission] {
        &self.permissions
    }

    /// Returns the permissions that RoleGet reports. The role root permits everything, whatever was granted to it.
    pub fn effective_permissions(&self, name: &str) -> Vec<authpb::Permission> {
        if name == ROOT {
            let all = Bytes::from_static(&[0]);
            return vec![authpb::Permission { perm_type: Type::Readwrite as i32, key: Bytes::new(), range_end: all }];
        }
        self.permissions.clone()
    }

    /// Grants a permission, and replaces any permission on exactly the same range.
    pub(super) fn grant(&mut self, permission: &authpb::Permission) {
        let places = self.places_of(&permission.key);
        let same = |held: &&mut authpb::Permission| held.range_end == permission.range_end;
        if let Some(held) = self.permissions[places.clone()].iter_mut().find(same) {
            held.perm_type = permission.perm_type;
            return;
        }
        self.permissions.insert(places.end, detached(permission));
        self.range_bytes += range_bytes(permission);
    }

    /// Revokes the permission on exactly this range. Returns whether there was one.
    pub(super) fn revoke(&mut self, key: &[u8], range_end: &[u8]) -> bool {
        let places = self.places_of(key);
        let count = self.permissions.extract_if(places, |held| held.range_end == range_end).count();
        self.range_bytes -= count * (key.len() + range_end.len());
        count > 0
    }

    /// Returns the positions of the permissions that begin at a key.
    fn places_of(&self, key: &[u8]) -> Range<usize> {
        let start = self.permissions.partition_point(|held| held.key < key);
        start..start + self.permissions[start..].partition_point(|held| held.key == key)
    }
}

/// Whether a range may be granted: a key, and an end that is empty, a single zero byte, or above the key.
pub(super) fn is_grantable(key: &[u8], range_end: &[u8]) -> bool {
    !key.is_empty() && (range_end.is_empty() || range_end == [0] || key < range_end)
}

/// Returns whether a permission allows reading.
pub(super) fn reads(permission: &authpb::Permission) -> bool {
    matches!(Type::try_from(permission.perm_type), Ok(Type::Read | Type::Readwrite))
}

/// Returns whether a permission allows writing.
pub(super) fn writes(permission: &authpb::Permission) -> bool {
    matches!(Type::try_from(permission.perm_type), Ok(Type::Write | Type::Readwrite))
}
