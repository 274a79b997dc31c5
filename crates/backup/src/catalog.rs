//! Computes from a listing of objects which ranges of the log can be restored.
//!
//! The uploader, `status`, `list`, `verify`, `restore` and `prune` all use [`StoredSeries::restorable_ranges`], so they agree.
//! Invariant: a restore point is offered only if the listing has an earlier base, and the whole log from that base to that
//! point.

use crate::manifest;
use crate::names::{self, BaseName, LogName, ObjectName, series_id_of};
use crate::storage::{ObjectInfo, ObjectStorage, StorageError};
use quorate_proto::quoratepb::BackupManifest;
use quorate_store::meta::times::after;
use std::collections::BTreeMap;

/// A backup series as the destination stores it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct StoredSeries {
    /// The name of the series' directory.
    pub directory: String,
    /// The series' manifest. `None` if it is lost, or if release 0.2.0 wrote the series.
    pub manifest: Option<BackupManifest>,
    /// The usable bases, ascending.
    pub bases: Vec<BaseName>,
    /// The usable log objects, ascending.
    pub logs: Vec<LogName>,
    /// All objects in the series' directory, by name.
    pub objects: BTreeMap<String, ObjectInfo>,
}

/// A part of the log in which every point can be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RestorableRange {
    /// The base with which the range begins.
    pub from: BaseName,
    /// Index of the range's last log entry.
    pub last: u64,
    /// The revision at `last`. If the range is open, this is the newest revision that an object's name gives.
    pub revision: i64,
    /// Whether the range ends in objects whose names give no revision.
    pub is_open: bool,
    /// The time up to which the range has every change, s since 1970.
    pub until_s: i64,
}

impl RestorableRange {
    /// The first time that the range covers, s since 1970.
    pub fn since_s(&self) -> i64 {
        after(self.from.unix_s)
    }
}

/// Groups a listing by series, oldest first. Reads no manifests, and ignores objects outside the directories of series.
pub fn group_by_series(listed: Vec<ObjectInfo>) -> Vec<StoredSeries> {
    let mut all_series: BTreeMap<String, StoredSeries> = BTreeMap::new();
    for object in listed {
        let Some((directory, _)) =
            object.name.split_once('/').filter(|(directory, _)| series_id_of(directory).is_some())
        else {
            continue;
        };
        let name = ObjectName::parse(&object.name).map(|(_, name)| name);
        let series = all_series
            .entry(directory.to_owned())
            .or_insert_with(|| StoredSeries { directory: directory.to_owned(), ..StoredSeries::default() });
        match name {
            Some(ObjectName::Base(base)) => series.bases.push(base),
            Some(ObjectName::Log(log)) => series.logs.push(log),
            None => {}
        }
        series.objects.insert(object.name.clone(), object);
    }

    let has_manifest = |series: &StoredSeries| series.objects.contains_key(&names::manifest(&series.directory));
    let is_series = |series: &StoredSeries| !series.bases.is_empty() || !series.logs.is_empty() || has_manifest(series);
    let mut all_series: Vec<StoredSeries> = all_series.into_values().filter(is_series).collect();
    for series in &mut all_series {
        series.bases.sort_unstable();
        series.logs.sort_unstable();
    }
    all_series
}

/// All series in an object store with their manifests, oldest first.
pub fn list_all(storage: &dyn ObjectStorage) -> Result<Vec<StoredSeries>, StorageError> {
    with_manifests(storage, storage.list("")?)
}

/// Works like [`list_all`], but leaves out the series of other users. An uploader needs only those of its own cluster. No
/// decision to bootstrap, recover or fence may use this.
pub fn list_permitted(storage: &dyn ObjectStorage) -> Result<Vec<StoredSeries>, StorageError> {
    with_manifests(storage, storage.list_permitted()?)
}

fn with_manifests(storage: &dyn ObjectStorage, listed: Vec<ObjectInfo>) -> Result<Vec<StoredSeries>, StorageError> {
    let mut all_series = group_by_series(listed);
    for series in &mut all_series {
        let (listed_end, manifest) = (series.end(), manifest::read(storage, &series.directory)?);
        // The members may have uploaded more since the listing.
        if manifest.as_ref().is_some_and(|manifest| manifest.index > listed_end) {
            *series = list_series(storage, &series.directory)?;
        }
        series.manifest = manifest;
    }
    Ok(all_series)
}

/// The objects of one series, without its manifest.
pub fn list_series(storage: &dyn ObjectStorage, directory: &str) -> Result<StoredSeries, StorageError> {
    let found = group_by_series(storage.list(directory)?).into_iter().find(|series| series.directory == directory);
    Ok(found.unwrap_or_else(|| StoredSeries { directory: directory.to_owned(), ..StoredSeries::default() }))
}

impl StoredSeries {
    /// Returns the id of the series' lineage. A series without a manifest is a lineage of its own.
    pub fn lineage(&self) -> u64 {
        self.manifest.as_ref().map_or_else(|| series_id_of(&self.directory).unwrap_or(0), |manifest| manifest.lineage)
    }

    /// Whether the series' cluster was restored or recovered from this lineage.
    pub fn descends_from(&self, lineage: u64) -> bool {
        self.manifest.as_ref().is_some_and(|manifest| manifest.ancestors.contains(&lineage))
    }

    /// Whether the series belongs to one of these lineages, or descends from one.
    pub fn is_related_to(&self, lineages: &[u64]) -> bool {
        lineages.iter().any(|&lineage| self.lineage() == lineage || self.descends_from(lineage))
    }

    /// Returns the listed object with this name. Panics if the series has no such object.
    pub fn object(&self, name: ObjectName) -> &ObjectInfo {
        &self.objects[&name.path(&self.directory)]
    }

    /// The usable objects: the bases, then the log.
    pub fn names(&self) -> impl DoubleEndedIterator<Item = ObjectName> + '_ {
        self.bases.iter().copied().map(ObjectName::Base).chain(self.logs.iter().copied().map(ObjectName::Log))
    }

    /// Returns the series with only those usable objects that `may_be_used` accepts.
    pub fn filtered(&self, may_be_used: impl Fn(&str) -> bool) -> Self {
        let mut series = self.clone();
        series.bases.retain(|&base| may_be_used(&ObjectName::Base(base).path(&self.directory)));
        series.logs.retain(|&log| may_be_used(&ObjectName::Log(log).path(&self.directory)));
        series
    }

    /// The same series without the objects that the members found damaged.
    pub fn without_damaged(&self) -> Self {
        let damaged = self.manifest.as_ref().map_or(&[][..], |manifest| &manifest.damaged);
        self.filtered(|path| !damaged.iter().any(|damaged| damaged == path))
    }

    /// The newest entry that is known to have been uploaded.
    pub fn end(&self) -> u64 {
        let intact = self.without_damaged();
        let named = intact.bases.iter().map(|base| base.index).chain(intact.logs.iter().map(|log| log.last));
        named.chain(self.manifest.as_ref().map(|manifest| manifest.index)).max().unwrap_or(0)
    }

    /// Returns the shortest chain of log objects that continues after entry `index`, up to the first gap.
    pub fn logs_after(&self, index: u64) -> Vec<LogName> {
        debug_assert!(self.logs.is_sorted(), "one pass finds the chain only in a sorted log");
        let (mut chain, mut next, mut position) = (Vec::new(), index.saturating_add(1), 0);
        loop {
            let mut best: Option<LogName> = None;
            while let Some(log) = self.logs.get(position).filter(|log| log.first <= next) {
                if log.last >= next && best.is_none_or(|best| best.last < log.last) {
                    best = Some(*log);
                }
                position += 1;
            }
            let Some(best) = best else { return chain };
            next = best.last.saturating_add(1);
            chain.push(best);
        }
    }

    /// Returns the ranges that can be restored, oldest first.
    pub fn restorable_ranges(&self) -> Vec<RestorableRange> {
        let mut restorable_ranges: Vec<RestorableRange> = Vec::new();
        for &from in &self.bases {
            if restorable_ranges.last().is_none_or(|range| range.last < from.index) {
                restorable_ranges.push(self.range_from(from));
            }
        }
        restorable_ranges
    }

    fn range_from(&self, from: BaseName) -> RestorableRange {
        let chain = self.logs_after(from.index);
        let last = chain.last().map_or(from.index, |log| log.last);

        // An object without a revision may not hold all changes up to its time: later entries waited, or its uploader lagged.
        let dated = chain.iter().filter(|log| log.revision != 0).map(|log| (log.last, log.revision, log.unix_s));
        let bases = self.bases.iter().filter(|base| (from.index..=last).contains(&base.index));
        let points: Vec<_> = dated.chain(bases.map(|base| (base.index, base.revision, base.unix_s))).collect();
        let &(index, revision, stamp_s) = points.iter().max().expect("its own copy is among them");

        let is_within_range = |manifest: &&BackupManifest| manifest.index <= last;
        let covered_s = self.manifest.as_ref().filter(is_within_range).map_or(0, |manifest| manifest.covered_unix_s);
        let until_s = after(stamp_s).max(covered_s);
        RestorableRange { from, last, revision, is_open: index < last, until_s }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) const DIRECTORY: &str = "2026-11-21T14-30-01.000-00000000000000ab";

    pub(crate) fn base(index: u64) -> ObjectName {
        ObjectName::Base(BaseName { index, revision: index as i64, unix_s: index as i64 * 10 })
    }

    pub(crate) fn log(first: u64, last: u64) -> ObjectName {
        ObjectName::Log(LogName { first, last, revision: last as i64, unix_s: last as i64 * 10 })
    }

    pub(crate) fn series_in(directory: &str, names: &[ObjectName]) -> StoredSeries {
        let names = names.iter().map(|name| name.path(directory)).chain(["somebody's/notes".to_owned()]);
        group_by_series(names.map(|name| ObjectInfo { name, bytes: 100, version: String::new() }).collect()).remove(0)
    }

    fn spans(series: &StoredSeries) -> Vec<(u64, u64, i64)> {
        series.restorable_ranges().iter().map(|range| (range.from.index, range.last, range.until_s)).collect()
    }

    #[test]
    fn a_restore_point_needs_a_base_and_all_of_the_log_between() {
        // Overlapping parts, a gap from 31 to 39, and a copy behind it.
        let names = [base(10), log(11, 15), log(14, 20), log(11, 18), log(21, 30), log(40, 50), base(45), log(51, 60)];
        let series = series_in(DIRECTORY, &names);
        assert_eq!(spans(&series), [(10, 30, 301), (45, 60, 601)]);
        let chain = |index| series.logs_after(index).iter().map(|log| (log.first, log.last)).collect::<Vec<_>>();
        assert_eq!((chain(10), chain(45)), (vec![(11, 18), (14, 20), (21, 30)], vec![(40, 50), (51, 60)]));
    }

    #[test]
    fn a_late_upload_of_old_entries_covers_no_time() {
        let late = ObjectName::Log(LogName { first: 21, last: 30, revision: 0, unix_s: 9_000 });
        let restorable_ranges = series_in(DIRECTORY, &[base(10), log(11, 20), late]).restorable_ranges();
        assert!(matches!(
            restorable_ranges[..],
            [RestorableRange { last: 30, revision: 20, is_open: true, until_s: 201, .. }]
        ));
    }

    #[test]
    fn the_manifest_tells_of_idle_time_and_of_what_is_lost() {
        let mut series = series_in(DIRECTORY, &[base(10), log(11, 20), log(21, 30)]);
        series.manifest = Some(BackupManifest { index: 30, covered_unix_s: 5_000, ..BackupManifest::default() });
        assert_eq!(spans(&series), [(10, 30, 5_000)]);

        series.manifest.as_mut().unwrap().damaged.push(log(21, 30).path(DIRECTORY));
        assert_eq!((spans(&series.without_damaged()), series.end()), (vec![(10, 20, 201)], 30));
    }
}
