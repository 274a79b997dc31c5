//! Computes from a listing of objects which stretches of the log can be restored.
//!
//! The uploader, `status`, `list`, `verify`, `restore` and `prune` all use [`Run::stretches`], so they agree. Invariant: a
//! restore point is offered only if the listing has an earlier copy of the store, and the whole log from that copy to that point.

use crate::manifest;
use crate::names::{self, BaseName, LogName, Name, run_of};
use crate::storage::{Listed, ObjectStorage, StorageError};
use quorate_proto::quoratepb::BackupManifest;
use quorate_store::meta::times::after;
use std::collections::BTreeMap;

/// The objects of one series.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Run {
    /// The name of the series' directory.
    pub directory: String,
    /// The series' manifest. `None` if it is lost, or if release 0.2.0 wrote the series.
    pub manifest: Option<BackupManifest>,
    /// The copies that may be used, ascending.
    pub bases: Vec<BaseName>,
    /// The parts of the log that may be used, ascending.
    pub logs: Vec<LogName>,
    /// Everything in its directory, by name.
    pub objects: BTreeMap<String, Listed>,
}

/// A part of the log in which every point can be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stretch {
    /// The copy of the store with which the stretch begins.
    pub from: BaseName,
    /// Index of the stretch's last log entry.
    pub last: u64,
    /// The revision at `last`. If the stretch is open, this is the newest revision that an object's name gives.
    pub revision: i64,
    /// Whether the stretch ends in objects whose names give no revision.
    pub is_open: bool,
    /// The time up to which it has every change, s since 1970.
    pub until_s: i64,
}

impl Stretch {
    /// The first time that it covers, s since 1970.
    pub fn since_s(&self) -> i64 {
        after(self.from.unix_s)
    }
}

/// Groups a listing by series, oldest first. Reads no manifests, and ignores objects outside the directories of series.
pub fn runs(listed: Vec<Listed>) -> Vec<Run> {
    let mut runs: BTreeMap<String, Run> = BTreeMap::new();
    for object in listed {
        let Some((directory, _)) = object.name.split_once('/').filter(|(directory, _)| run_of(directory).is_some())
        else {
            continue;
        };
        let name = Name::read(&object.name).map(|(_, name)| name);
        let run = runs
            .entry(directory.to_owned())
            .or_insert_with(|| Run { directory: directory.to_owned(), ..Run::default() });
        match name {
            Some(Name::Base(base)) => run.bases.push(base),
            Some(Name::Log(log)) => run.logs.push(log),
            None => {}
        }
        run.objects.insert(object.name.clone(), object);
    }

    let has_manifest = |run: &Run| run.objects.contains_key(&names::manifest(&run.directory));
    let is_series = |run: &Run| !run.bases.is_empty() || !run.logs.is_empty() || has_manifest(run);
    let mut runs: Vec<Run> = runs.into_values().filter(is_series).collect();
    for run in &mut runs {
        run.bases.sort_unstable();
        run.logs.sort_unstable();
    }
    runs
}

/// All series in an object store with their manifests, oldest first.
pub fn survey(storage: &dyn ObjectStorage) -> Result<Vec<Run>, StorageError> {
    let mut runs = runs(storage.list("")?);
    for run in &mut runs {
        let (listed_end, manifest) = (run.end(), manifest::read(storage, &run.directory)?);
        // The members may have uploaded more since the listing.
        if manifest.as_ref().is_some_and(|manifest| manifest.index > listed_end) {
            *run = list(storage, &run.directory)?;
        }
        run.manifest = manifest;
    }
    Ok(runs)
}

/// The objects of one series, without its manifest.
pub fn list(storage: &dyn ObjectStorage, directory: &str) -> Result<Run, StorageError> {
    let found = runs(storage.list(directory)?).into_iter().find(|run| run.directory == directory);
    Ok(found.unwrap_or_else(|| Run { directory: directory.to_owned(), ..Run::default() }))
}

impl Run {
    /// Returns the id of the series' lineage. A series without a manifest is a lineage of its own.
    pub fn lineage(&self) -> u64 {
        self.manifest.as_ref().map_or_else(|| run_of(&self.directory).unwrap_or(0), |manifest| manifest.lineage)
    }

    /// Whether its cluster was restored or recovered from a lineage.
    pub fn descends_from(&self, lineage: u64) -> bool {
        self.manifest.as_ref().is_some_and(|manifest| manifest.ancestors.contains(&lineage))
    }

    /// Whether it is of one of these lineages, or descends from one.
    pub fn is_kin_to(&self, lineages: &[u64]) -> bool {
        lineages.iter().any(|&lineage| self.lineage() == lineage || self.descends_from(lineage))
    }

    /// Returns the listed object with this name. Panics if the series has no such object.
    pub fn object(&self, name: Name) -> &Listed {
        &self.objects[&name.path(&self.directory)]
    }

    /// The objects that may be used: the copies, then the log.
    pub fn names(&self) -> impl DoubleEndedIterator<Item = Name> + '_ {
        self.bases.iter().copied().map(Name::Base).chain(self.logs.iter().copied().map(Name::Log))
    }

    /// Returns a copy of the order in which only the objects that pass `may_be_used` are usable.
    pub fn only(&self, may_be_used: impl Fn(&str) -> bool) -> Self {
        let mut run = self.clone();
        run.bases.retain(|&base| may_be_used(&Name::Base(base).path(&self.directory)));
        run.logs.retain(|&log| may_be_used(&Name::Log(log).path(&self.directory)));
        run
    }

    /// The same series without the objects that the members found damaged.
    pub fn sound(&self) -> Self {
        let damaged = self.manifest.as_ref().map_or(&[][..], |manifest| &manifest.damaged);
        self.only(|path| !damaged.iter().any(|damaged| damaged == path))
    }

    /// The newest entry that is known to have been uploaded.
    pub fn end(&self) -> u64 {
        let sound = self.sound();
        let named = sound.bases.iter().map(|base| base.index).chain(sound.logs.iter().map(|log| log.last));
        named.chain(self.manifest.as_ref().map(|manifest| manifest.index)).max().unwrap_or(0)
    }

    /// Returns the shortest chain of log objects that continues after entry `index`, up to the first gap.
    pub fn behind(&self, index: u64) -> Vec<LogName> {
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

    /// Returns the stretches that can be restored, oldest first.
    pub fn stretches(&self) -> Vec<Stretch> {
        let mut stretches: Vec<Stretch> = Vec::new();
        for &from in &self.bases {
            if stretches.last().is_none_or(|stretch| stretch.last < from.index) {
                stretches.push(self.stretch_from(from));
            }
        }
        stretches
    }

    fn stretch_from(&self, from: BaseName) -> Stretch {
        let chain = self.behind(from.index);
        let last = chain.last().map_or(from.index, |log| log.last);

        // An object without a revision may not hold all changes up to its time: later entries waited, or its uploader lagged.
        let dated = chain.iter().filter(|log| log.revision != 0).map(|log| (log.last, log.revision, log.unix_s));
        let bases = self.bases.iter().filter(|base| (from.index..=last).contains(&base.index));
        let points: Vec<_> = dated.chain(bases.map(|base| (base.index, base.revision, base.unix_s))).collect();
        let &(index, revision, stamp_s) = points.iter().max().expect("its own copy is among them");

        let is_vouched_for = |manifest: &&BackupManifest| manifest.index <= last;
        let covered_s = self.manifest.as_ref().filter(is_vouched_for).map_or(0, |manifest| manifest.covered_unix_s);
        let until_s = after(stamp_s).max(covered_s);
        Stretch { from, last, revision, is_open: index < last, until_s }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) const DIRECTORY: &str = "2026-11-21T14-30-01.000-00000000000000ab";

    pub(crate) fn base(index: u64) -> Name {
        Name::Base(BaseName { index, revision: index as i64, unix_s: index as i64 * 10 })
    }

    pub(crate) fn log(first: u64, last: u64) -> Name {
        Name::Log(LogName { first, last, revision: last as i64, unix_s: last as i64 * 10 })
    }

    pub(crate) fn run_in(directory: &str, names: &[Name]) -> Run {
        let names = names.iter().map(|name| name.path(directory)).chain(["somebody's/notes".to_owned()]);
        runs(names.map(|name| Listed { name, bytes: 100, version: String::new() }).collect()).remove(0)
    }

    fn spans(run: &Run) -> Vec<(u64, u64, i64)> {
        run.stretches().iter().map(|stretch| (stretch.from.index, stretch.last, stretch.until_s)).collect()
    }

    #[test]
    fn a_moment_needs_a_copy_and_all_of_the_log_between() {
        // Overlapping parts, a gap from 31 to 39, and a copy behind it.
        let names = [base(10), log(11, 15), log(14, 20), log(11, 18), log(21, 30), log(40, 50), base(45), log(51, 60)];
        let run = run_in(DIRECTORY, &names);
        assert_eq!(spans(&run), [(10, 30, 301), (45, 60, 601)]);
        let chain = |index| run.behind(index).iter().map(|log| (log.first, log.last)).collect::<Vec<_>>();
        assert_eq!((chain(10), chain(45)), (vec![(11, 18), (14, 20), (21, 30)], vec![(40, 50), (51, 60)]));
    }

    #[test]
    fn a_late_upload_of_old_entries_covers_no_time() {
        let late = Name::Log(LogName { first: 21, last: 30, revision: 0, unix_s: 9_000 });
        let stretches = run_in(DIRECTORY, &[base(10), log(11, 20), late]).stretches();
        assert!(matches!(stretches[..], [Stretch { last: 30, revision: 20, is_open: true, until_s: 201, .. }]));
    }

    #[test]
    fn the_manifest_tells_of_idle_time_and_of_what_is_lost() {
        let mut run = run_in(DIRECTORY, &[base(10), log(11, 20), log(21, 30)]);
        run.manifest = Some(BackupManifest { index: 30, covered_unix_s: 5_000, ..BackupManifest::default() });
        assert_eq!(spans(&run), [(10, 30, 5_000)]);

        run.manifest.as_mut().unwrap().damaged.push(log(21, 30).path(DIRECTORY));
        assert_eq!((spans(&run.sound()), run.end()), (vec![(10, 20, 201)], 30));
    }
}
