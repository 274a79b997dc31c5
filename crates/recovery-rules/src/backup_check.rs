//! Decides whether the backup forbids a member without data to bootstrap an empty cluster.
//!
//! Invariant: only a complete listing can show that the backup does not hold the cluster.

use crate::DRILL_ADVICE;
use quorate_backup::catalog::list_all;
use quorate_backup::storage::{ObjectStorage, StorageError};
use quorate_proto::quoratepb::BackupManifest;
use thiserror::Error;

/// Why the backup forbids a bootstrap.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum BackupObjection {
    #[error(
        "the backup in {url} holds this cluster's data. Run `quorate recover` to bring it back (docs/disaster-recovery.md). \
         {DRILL_ADVICE}. To begin empty, name another destination in --quorate-backup-to"
    )]
    HoldsCluster { url: String },
    #[error(
        "the backup in {url} may hold this cluster's data, and cannot be listed: {error}. Create or mount it, and let this member's \
         user read all of it. To begin empty, name another destination in --quorate-backup-to"
    )]
    Unlisted { url: String, error: StorageError },
    #[error("the backup in {url} may hold this cluster's data, and its listing has not returned yet")]
    Pending { url: String },
}

/// What tells a member without data that a backup series is its cluster's. Other clusters may share the destination.
#[derive(Clone, Debug, Default)]
pub struct Owner {
    /// The id that the member's settings give the cluster. A cluster that has grown, or came from etcd, has another one.
    pub cluster_id: u64,
    /// 0 for the default token, which unrelated clusters share.
    pub token_hash: u64,
    /// With the default token, one of these members must have been the uploader. `None` accepts any.
    pub names: Option<Vec<String>>,
    /// The id of the member's backup key. A replacement site has nothing else of the lost cluster.
    pub key_id: Option<u64>,
}

impl Owner {
    pub fn owns(&self, manifest: &BackupManifest) -> bool {
        let is_known_uploader = self.names.as_ref().is_none_or(|names| names.contains(&manifest.member_name));
        manifest.cluster_id == self.cluster_id
            || manifest.cluster_token_hash == self.token_hash && (self.token_hash != 0 || is_known_uploader)
            || Some(manifest.key_id) == self.key_id
    }
}

/// Checks that a destination has no base in a series whose manifest `is_own` accepts. A series without a manifest may be any
/// cluster's, so it counts, too.
pub fn ensure_not_backed_up(
    storage: &dyn ObjectStorage,
    url: &str,
    is_own: impl Fn(&BackupManifest) -> bool,
) -> Result<(), BackupObjection> {
    let all_series = list_all(storage).map_err(|error| BackupObjection::Unlisted { url: url.to_owned(), error })?;
    if all_series.iter().any(|series| !series.bases.is_empty() && series.manifest.as_ref().is_none_or(&is_own)) {
        return Err(BackupObjection::HoldsCluster { url: url.to_owned() });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_backup::manifest;
    use quorate_backup::memory_storage::MemoryStorage;
    use quorate_backup::names::{self, BaseName, ObjectName};
    use quorate_proto::quoratepb::BackupSeries;

    #[test]
    fn a_series_is_the_clusters_by_its_id_its_token_or_its_key() {
        let manifest =
            BackupManifest { cluster_id: 7, member_name: "a".to_owned(), key_id: 5, ..BackupManifest::default() };
        let stranger = || Owner { cluster_id: 8, token_hash: 1, names: Some(vec!["b".to_owned()]), key_id: Some(6) };
        assert!(!stranger().owns(&manifest) && !Owner { token_hash: 0, ..stranger() }.owns(&manifest));

        assert!(Owner { cluster_id: 7, ..stranger() }.owns(&manifest));
        assert!(Owner { key_id: Some(5), ..stranger() }.owns(&manifest));
        assert!(Owner { token_hash: 0, names: Some(vec!["a".to_owned()]), ..stranger() }.owns(&manifest));
        assert!(stranger().owns(&BackupManifest { cluster_token_hash: 1, ..manifest }));
    }

    #[test]
    fn a_base_that_may_be_the_clusters_forbids_a_bootstrap_and_so_does_an_error() {
        let storage = MemoryStorage::default();
        let check =
            |cluster_id: u64| ensure_not_backed_up(&storage, "/b", |manifest| manifest.cluster_id == cluster_id);
        let holds = Err(BackupObjection::HoldsCluster { url: "/b".to_owned() });

        let directory = names::directory(&BackupSeries { series_id: 1, ..BackupSeries::default() });
        manifest::write(&storage, &directory, &BackupManifest { cluster_id: 7, ..BackupManifest::default() }).unwrap();
        assert_eq!(check(7), Ok(()));

        let base = ObjectName::Base(BaseName { index: 1, revision: 1, unix_s: 1 });
        storage.put(&base.path(&directory), "base".into()).unwrap();
        assert_eq!([check(7), check(8)], [holds.clone(), Ok(())]);

        storage.remove(&[names::manifest(&directory)]).unwrap();
        assert_eq!(check(8), holds);

        storage.fail_listings(Some(StorageError::ListingStalled));
        assert!(matches!(check(8), Err(BackupObjection::Unlisted { .. })));
    }
}
