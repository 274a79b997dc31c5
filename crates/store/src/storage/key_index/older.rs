//! Moves the older versions of each key from one index into another.
//!
//! A store that has started with only the newest version of each key builds a second, complete index beside the one in
//! use. This module then hands over the histories, one leaf at a time. It moves their memory instead of copying it.

use super::leaf::Leaf;
use super::tree::KeyIndex;
use std::mem;
use std::vec::IntoIter;

/// The part of a complete index whose older versions have not been moved yet.
pub(crate) struct OlderVersions {
    leaves: IntoIter<Leaf>,
    /// The number of versions that the complete index got one by one, and not from an export.
    appended: u64,
}

impl OlderVersions {
    pub(crate) fn of(complete: KeyIndex) -> Self {
        Self { appended: complete.appended(), leaves: complete.into_leaves().into_iter() }
    }

    /// Gives `index` the versions that it lacks of about `keys_max` more keys. Returns whether keys are left, or `None`
    /// if the two indexes are not of the same log.
    pub(crate) fn move_into(&mut self, index: &mut KeyIndex, keys_max: usize) -> Option<bool> {
        // The saved complete index lacks these versions, too, so they count towards saving it again.
        index.count_appended(mem::take(&mut self.appended));

        let mut keys = 0;
        while keys < keys_max.max(1) {
            let Some(mut leaf) = self.leaves.next() else { return Some(false) };
            keys += leaf.len();
            (0..leaf.histories.len()).try_for_each(|number| move_history(&mut leaf, number, index))?;
        }
        Some(true)
    }
}

/// Moves the versions of one history of `leaf` into `index`, as far as they are older than all that `index` has of the
/// key. Returns `None` unless both have the version at which they meet.
fn move_history(leaf: &mut Leaf, number: usize, index: &mut KeyIndex) -> Option<()> {
    let position = usize::from(leaf.histories[number].position);
    let key = leaf.keys.get(position);
    let oldest_known = index.get(&key).iter().next()?;
    let (lacking, _) =
        leaf.versions(position).find(oldest_known.revision()).filter(|(_, same)| *same == oldest_known)?;

    if lacking > 0 {
        index.prepend(&key, leaf.histories[number].take_oldest(lacking));
    }
    Some(())
}
