//! Moves the older versions of each key from one key index into another.
//!
//! A store with a long history starts with only the newest version of each key, and without the deleted keys. It then
//! builds a second, complete index. This module gives the first index what it lacks, one leaf at a time. It moves the
//! memory of each history instead of copying it.

use super::leaf::Leaf;
use super::table::VersionTable;
use super::tree::KeyIndex;
use std::vec::IntoIter;

/// The leaves of a complete index whose versions have not been moved yet.
pub(crate) struct OlderVersions(IntoIter<Leaf>);

impl OlderVersions {
    pub(crate) fn of(complete: KeyIndex) -> Self {
        Self(complete.into_leaves().into_iter())
    }

    /// Processes about `keys_max` more keys, and gives `index` the versions of these keys that it lacks. Returns whether
    /// keys are left, or `None` if the two indexes were not built from the same log.
    pub(crate) fn move_into(&mut self, index: &mut KeyIndex, keys_max: usize) -> Option<bool> {
        let mut keys = 0;
        while keys < keys_max.max(1) {
            let Some(mut leaf) = self.0.next() else { return Some(false) };
            keys += leaf.len();
            (0..leaf.len()).try_for_each(|position| move_key(&mut leaf, position, index))?;
        }
        Some(true)
    }
}

/// Gives `index` the versions that it lacks of the key at `position`. Returns `None` if the versions that `index` has do
/// not continue those in `leaf`.
fn move_key(leaf: &mut Leaf, position: usize, index: &mut KeyIndex) -> Option<()> {
    let versions = leaf.versions(position);
    let (count, newest) = (versions.len(), versions.last()?);
    if count == 1 && !newest.is_deletion() {
        return Some(());
    }

    // Normally `leaf` also has the oldest version that `index` has. If it does not, the key must have been deleted, and
    // `index` either lacks the key or has only what was written after the deletion.
    let key = leaf.keys.get(position);
    let oldest_known = index.get(&key).iter().next();
    let lacking = oldest_known.map_or(count, |known| versions.partition_point(|old| old.revision() < known.revision()));
    let continues = if lacking < count { Some(versions.get(lacking)) == oldest_known } else { newest.is_deletion() };
    if !continues {
        return None;
    }

    let mut older = match lacking.min(count - 1) {
        0 => VersionTable::default(),
        rows => leaf.history_mut(position).take_oldest(rows),
    };
    match oldest_known {
        None => _ = index.insert(&key, newest),
        Some(_) if lacking == count => older.push(newest),
        Some(_) => {}
    }
    if older.len() > 0 {
        index.prepend(&key, older);
    }
    Some(())
}
