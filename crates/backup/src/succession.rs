//! Tells the members of a cluster, through the place of its backup, that a recovery has replaced it.
//!
//! The recovered cluster writes a notice when its backup begins, and every member looks for that of its own history. This
//! reaches an old site that has no connection to the new one.
//!
//! A recovery from the backup alone may be a drill beside a cluster that serves. So its notice holds only for a cluster that
//! was away, and one that serves withdraws it. The notice needs no key, so any member writes it, even if none can upload.

use crate::names;
use crate::storage::{ObjectStorage, StorageError};
use bytes::Bytes;
use quorate_proto::quoratepb::History;

/// Between two looks, ms. It is well below the time for which a recovery keeps new locks back.
const LOOK_INTERVAL_MS: u64 = 10_000;
/// A cluster was away if a member has not looked, with a leader, for so long, ms.
const AWAY_MS: u64 = 60_000;

/// The contents of a notice.
const REPLACED: &[u8] = b"replaced\n";
const REPLACED_IF_AWAY: &[u8] = b"replaced, unless it serves\n";
const WITHDRAWN: &[u8] = b"withdrawn\n";

/// Writes the notice for the parent of a history, if a recovery began that history.
fn announce(storage: &dyn ObjectStorage, history: &History) -> Result<(), StorageError> {
    if !history.is_recovery || history.parent == 0 {
        return Ok(());
    }

    // A drill must not weaken the notice of a real recovery.
    let name = names::notice(history.parent);
    if storage.get(&name)?.as_deref() == Some(REPLACED) {
        return Ok(());
    }
    storage.put(&name, Bytes::from_static(if history.is_witnessed { REPLACED } else { REPLACED_IF_AWAY }))
}

/// The result of a look.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sighting {
    /// There is no notice that holds.
    Nothing,
    /// A cluster was recovered from this one's backup while this one served. The notice is withdrawn.
    Drill,
    /// A cluster was recovered from this one's backup while this member was away.
    ProbablyReplaced,
    /// A recovery has replaced this cluster.
    Replaced,
}

/// One member's watch for the notice of its history. It also writes the notice that its cluster owes.
pub struct Lookout {
    owes_notice: bool,
    next_ms: u64,
    /// When it last found no notice while its cluster had a leader.
    served_ms: Option<u64>,
}

impl Lookout {
    /// `is_new_order`: no member has worked on the order yet, so its place may lack the notice.
    pub fn new(is_new_order: bool) -> Self {
        Self { owes_notice: is_new_order, next_ms: 0, served_ms: None }
    }

    /// Looks, if it is time. A storage that fails is left to the uploader's reports.
    pub fn look(&mut self, now_ms: u64, history: &History, has_leader: bool, storage: &dyn ObjectStorage) -> Sighting {
        if history.id == 0 || now_ms < self.next_ms {
            return Sighting::Nothing;
        }
        self.next_ms = now_ms + LOOK_INTERVAL_MS;
        self.owes_notice = self.owes_notice && announce(storage, history).is_err();

        let name = names::notice(history.id);
        let Ok(notice) = storage.get(&name) else { return Sighting::Nothing };
        let was_away = self.served_ms.is_none_or(|served_ms| now_ms > served_ms + AWAY_MS);
        match notice.as_deref() {
            Some(REPLACED) => Sighting::Replaced,
            Some(REPLACED_IF_AWAY) if was_away => Sighting::ProbablyReplaced,
            Some(REPLACED_IF_AWAY) if !has_leader => Sighting::Nothing,
            Some(REPLACED_IF_AWAY) => {
                self.served_ms = Some(now_ms);
                storage.put(&name, Bytes::from_static(WITHDRAWN)).map_or(Sighting::Nothing, |()| Sighting::Drill)
            }
            // A member that starts has no leader yet, so its first look counts without one.
            _ => {
                self.served_ms = if has_leader { Some(now_ms) } else { self.served_ms.or(Some(now_ms)) };
                Sighting::Nothing
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory_storage::MemoryStorage;

    fn recovery(is_witnessed: bool) -> History {
        History { id: 8, parent: 7, is_recovery: true, is_witnessed, ..History::default() }
    }

    /// The sightings of the parent's member at these times after the notice, in s, with or without a leader.
    fn sightings(histories: &[History], has_looked_before: bool, looks: &[(u64, bool)]) -> Vec<Sighting> {
        let (storage, mut lookout) = (MemoryStorage::default(), Lookout::new(false));
        let parent = History { id: 7, ..History::default() };
        if has_looked_before {
            assert_eq!(lookout.look(0, &parent, true, &storage), Sighting::Nothing);
        }
        for history in histories {
            assert_eq!(Lookout::new(true).look(0, history, false, &storage), Sighting::Nothing);
        }
        looks.iter().map(|&(at_s, has_leader)| lookout.look(at_s * 1_000, &parent, has_leader, &storage)).collect()
    }

    #[test]
    fn a_recovery_with_a_witness_stops_even_a_cluster_that_serves() {
        assert_eq!(sightings(&[recovery(true)], true, &[(10, true)]), [Sighting::Replaced]);
        assert_eq!(sightings(&[recovery(true), recovery(false)], true, &[(10, true)]), [Sighting::Replaced]);
        assert_eq!(
            sightings(&[History { is_recovery: false, ..recovery(true) }], false, &[(0, true)]),
            [Sighting::Nothing]
        );
    }

    #[test]
    fn a_recovery_from_the_backup_alone_stops_only_a_cluster_that_was_away() {
        let drill = [recovery(false)];
        assert_eq!(sightings(&drill, true, &[(10, true), (900, false)]), [Sighting::Drill, Sighting::Nothing]);
        assert_eq!(sightings(&drill, false, &[(0, false)]), [Sighting::ProbablyReplaced]);
        assert_eq!(
            sightings(&drill, true, &[(10, false), (70, false)]),
            [Sighting::Nothing, Sighting::ProbablyReplaced]
        );
    }
}
