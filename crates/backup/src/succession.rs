//! Tells the members of a cluster, through the place of its backup, that a recovery has replaced it.
//!
//! The recovered cluster writes a notice when its backup begins, and every member looks for that of its own history. This
//! reaches an old site that has no connection to the new one.
//!
//! A recovery from the backup alone may be a drill beside a cluster that serves. So its notice holds only for a cluster that
//! was away, and one that serves withdraws it. The notice needs no key, so any member writes it, even if none can upload.

use crate::catalog::Run;
use crate::names;
use crate::storage::{ObjectStorage, StorageError};
use bytes::Bytes;
use quorate_proto::quoratepb::Replaced;
use std::collections::BTreeSet;

/// Between two looks, ms. It is well below the time for which a recovery keeps new locks back.
const LOOK_INTERVAL_MS: u64 = 10_000;
/// A cluster was away if a member has not looked, with a leader, for so long, ms.
const AWAY_MS: u64 = 60_000;

/// The contents of a notice.
const REPLACED: &[u8] = b"replaced\n";
const REPLACED_IF_AWAY: &[u8] = b"replaced, unless it serves\n";
const WITHDRAWN: &[u8] = b"withdrawn\n";

/// Writes the notice for a history that a recovery has replaced.
fn announce(storage: &dyn ObjectStorage, replaced: Replaced) -> Result<(), StorageError> {
    // A drill must not weaken the notice of a real recovery.
    let name = names::notice(replaced.id);
    if storage.get(&name)?.as_deref() == Some(REPLACED) {
        return Ok(());
    }
    storage.put(&name, Bytes::from_static(if replaced.is_witnessed { REPLACED } else { REPLACED_IF_AWAY }))
}

/// Returns these histories, and all others of a place that recoveries connect with them: parents, children and their kin.
pub fn family(runs: &[Run], ids: impl IntoIterator<Item = u64>) -> BTreeSet<u64> {
    let histories = runs.iter().filter_map(|run| run.manifest.as_ref()?.history);
    let links: Vec<[u64; 2]> = histories
        .filter(|history| history.is_recovery)
        .map(|history| [history.id, history.parent])
        .filter(|link| !link.contains(&0))
        .collect();

    let mut family: BTreeSet<u64> = ids.into_iter().filter(|&id| id != 0).collect();
    while let Some(link) = links.iter().find(|[child, parent]| family.contains(child) != family.contains(parent)) {
        family.extend(link);
    }
    family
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

/// One member's watch for the notice of its history. It also writes the notices that its cluster owes.
pub struct Lookout {
    owed: Vec<Replaced>,
    next_ms: u64,
    /// When it last found no notice while its cluster had a leader.
    served_ms: Option<u64>,
}

impl Lookout {
    /// `owed`: the histories whose notices the place may lack.
    pub fn new(owed: Vec<Replaced>) -> Self {
        Self { owed, next_ms: 0, served_ms: None }
    }

    /// Looks, if it is time. A storage that fails is left to the uploader's reports.
    pub fn look(&mut self, now_ms: u64, history: u64, has_leader: bool, storage: &dyn ObjectStorage) -> Sighting {
        if history == 0 || now_ms < self.next_ms {
            return Sighting::Nothing;
        }
        self.next_ms = now_ms + LOOK_INTERVAL_MS;
        while self.owed.last().is_some_and(|&replaced| announce(storage, replaced).is_ok()) {
            self.owed.pop();
        }

        let name = names::notice(history);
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
    use quorate_proto::quoratepb::{BackupManifest, History};

    /// The sightings of a member at these times after some recoveries, in s, with or without a leader.
    fn sightings(witnessed: &[bool], has_looked_before: bool, looks: &[(u64, bool)]) -> Vec<Sighting> {
        let (storage, mut lookout) = (MemoryStorage::default(), Lookout::new(Vec::new()));
        if has_looked_before {
            assert_eq!(lookout.look(0, 7, true, &storage), Sighting::Nothing);
        }
        for &is_witnessed in witnessed {
            let owed = [6, 7, 8].map(|id| Replaced { id, is_witnessed }).to_vec();
            assert_eq!(Lookout::new(owed).look(0, 9, false, &storage), Sighting::Nothing);
        }
        looks.iter().map(|&(at_s, has_leader)| lookout.look(at_s * 1_000, 7, has_leader, &storage)).collect()
    }

    #[test]
    fn a_recovery_with_a_witness_stops_even_a_cluster_that_serves() {
        assert_eq!(sightings(&[true], true, &[(10, true)]), [Sighting::Replaced]);
        assert_eq!(sightings(&[true, false], true, &[(10, true)]), [Sighting::Replaced]);
    }

    #[test]
    fn a_recovery_from_the_backup_alone_stops_only_a_cluster_that_was_away() {
        assert_eq!(sightings(&[false], true, &[(10, true), (900, false)]), [Sighting::Drill, Sighting::Nothing]);
        assert_eq!(sightings(&[false], false, &[(0, false)]), [Sighting::ProbablyReplaced]);
        assert_eq!(
            sightings(&[false], true, &[(10, false), (70, false)]),
            [Sighting::Nothing, Sighting::ProbablyReplaced]
        );
    }

    #[test]
    fn recoveries_make_a_family_and_a_restored_copy_leaves_it() {
        let run = |(id, parent, is_recovery)| {
            let history = Some(History { id, parent, is_recovery, ..History::default() });
            Run { manifest: Some(BackupManifest { history, ..BackupManifest::default() }), ..Run::default() }
        };
        let runs = [(1, 0, false), (2, 1, true), (3, 1, false), (4, 2, true), (5, 3, true), (6, 0, true), (7, 1, true)]
            .map(run);
        assert_eq!(family(&runs, [4, 0]), BTreeSet::from([1, 2, 4, 7]));
    }
}
