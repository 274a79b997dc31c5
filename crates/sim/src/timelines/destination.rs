//! The backup destination that all zones share, and each zone's access to it.

use super::machine::{Disk, Zone};
use quorate_backup::memory_storage::{Fault, MemoryStorage};
use quorate_backup::names::{BaseName, ObjectName};
use quorate_backup::storage::StorageError;
use quorate_backup::{manifest, names};
use quorate_proto::quoratepb::BackupManifest;
use quorate_recovery_rules::fence_notice;
use quorate_recovery_rules::fencing::Certainty;
use std::collections::BTreeMap;

pub(super) const URL: &str = "/backup";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Access {
    #[default]
    Full,
    ReadOnly,
    /// The series belong to another user, so they can be neither listed nor written.
    Unreadable,
    /// No call returns. An uploader waits, and a recovery gives up after its timeout.
    Hung,
    None,
}

/// What a backup series can restore.
pub(super) struct Series {
    pub(super) data: Disk,
    pub(super) unix_s: i64,
    pub(super) has_ended: bool,
}

/// Manifests, claims and notices are real objects. The data of each series lies beside them.
#[derive(Default)]
pub(super) struct Destination {
    storage: MemoryStorage,
    pub(super) access: [Access; 3],
    pub(super) series: BTreeMap<String, Series>,
}

impl Destination {
    pub(super) fn can_write(&self, zone: Zone) -> bool {
        self.access[zone as usize] == Access::Full
    }

    /// Returns the objects as a zone sees them, if it reaches them.
    pub(super) fn open(&self, zone: Zone) -> Option<&MemoryStorage> {
        self.storage.fail(if self.can_write(zone) { Fault::None } else { Fault::Refused });
        let access = self.access[zone as usize];
        let denied = || StorageError::Refused("permission denied".to_owned());
        self.storage.fail_listings((access == Access::Unreadable).then(denied));
        (!matches!(access, Access::None | Access::Hung)).then_some(&self.storage)
    }

    /// Returns whether a zone can see which series there are.
    pub(super) fn can_list(&self, zone: Zone) -> bool {
        matches!(self.access[zone as usize], Access::Full | Access::ReadOnly)
    }

    pub(super) fn is_fenced(&self, timeline: u64) -> bool {
        fence_notice::read(&self.storage, timeline) == Ok(Some(Certainty::Certain))
    }

    /// Returns whether a timeline has uploaded anything.
    pub(super) fn knows(&self, timeline: u64) -> bool {
        self.series.values().any(|series| series.data.timeline().id == timeline)
    }

    /// Returns whether the newest series of a timeline is still open.
    pub(super) fn is_running(&self, timeline: u64) -> bool {
        self.series
            .values()
            .rfind(|series| series.data.timeline().id == timeline)
            .is_some_and(|series| !series.has_ended)
    }

    /// Uploads a cluster's data, unless the series has entries that the cluster lacks.
    pub(super) fn upload(&mut self, zone: Zone, data: &Disk, unix_s: i64, has_ended: bool) {
        let directory = names::directory(&data.series());
        let known = self.series.get(&directory);
        let has_new_entries = known.is_none_or(|series| has_ended || series.data.log.len() < data.log.len());
        if !self.can_write(zone)
            || !has_new_entries
            || known.is_some_and(|series| !data.log.starts_with(&series.data.log))
        {
            return;
        }

        let written = BackupManifest {
            cluster_id: data.cluster_id,
            timeline: Some(data.timeline()),
            index: data.log.len() as u64,
            has_ended,
            answers_claims: true,
            ..BackupManifest::default()
        };
        manifest::write(self.open(zone).expect("it can write"), &directory, &written).expect("it can write");
        let base = ObjectName::Base(BaseName { index: 0, revision: 0, unix_s: 0 });
        self.storage.overwrite(&base.path(&directory), Some("base".into()));
        self.series.insert(directory, Series { data: data.clone(), unix_s, has_ended });
    }
}
