//! Decides which objects of a backup have expired, and removes them.
//!
//! Invariants: every restore point within the retention can still be restored afterwards. Doubt about an object or about the
//! clock keeps more objects, never fewer. Members remove only objects of their own lineage and its ancestors.

use crate::catalog::{Run, survey};
use crate::manifest::SILENCE_S_MAX;
use crate::names::{self, BaseName, LogName, Name};
use crate::storage::{ObjectStorage, StorageError};
use quorate_proto::quoratepb::{BackupRetention, BackupSeries, TimeSpan};
use std::collections::{BTreeMap, BTreeSet};

const HOUR_S: i64 = 3600;
const DAY_S: i64 = 24 * HOUR_S;

/// Every revision of a week, each hour of a month, and each day of a year.
pub const DEFAULT: BackupRetention = BackupRetention { all_s: 7 * DAY_S, hourly_s: 30 * DAY_S, daily_s: 365 * DAY_S };

/// The result of a pruning.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pruned {
    /// How many objects it removed.
    pub objects: usize,
    /// Ids of the keys that the remaining series need, oldest first.
    pub key_ids: Vec<u64>,
    /// The last error of a removal, if one failed.
    pub failure: Option<StorageError>,
}

/// The inputs of one pruning by a member.
#[derive(Clone, Debug, Default)]
pub struct Pruning {
    /// The running series.
    pub series: BackupSeries,
    /// The time of day, s since 1970.
    pub now_s: i64,
    /// The spans that do not count towards the age of objects, oldest first.
    pub unwatched: Vec<TimeSpan>,
    /// The objects that were damaged or unreadable when they were read back.
    pub doubted: BTreeSet<String>,
}

impl Pruning {
    /// Removes the expired objects of the running series, and of the series before it.
    pub fn run(&self, storage: &dyn ObjectStorage) -> Result<Pruned, StorageError> {
        let (series, directory) = (&self.series, names::directory(&self.series));
        let mut runs = survey(storage)?;
        runs.retain(|run| {
            run.directory == directory
                || run.lineage() == names::lineage(series)
                || series.ancestors.contains(&run.lineage())
        });
        if let Some(run) = runs.iter_mut().find(|run| run.directory == directory) {
            run.manifest.get_or_insert_default().damaged.extend(self.doubted.iter().cloned());
        }

        // Until the running series has a copy, the last restore point of an earlier one is the newest that there is.
        let last_whole = runs.iter().rfind(|run| run.directory <= directory && !run.sound().bases.is_empty());
        let mut pruned = Pruned::default();
        for run in &runs {
            let is_own = run.directory == directory;
            let keeps_end = is_own || last_whole.is_some_and(|last| last.directory == run.directory);
            let may_prune = is_own || has_ended_before(run, series, self.now_s);
            let gone =
                if may_prune { superfluous(run, keeps_end, &self.retention_for(run), self.now_s) } else { Vec::new() };

            let key_id = run.manifest.as_ref().map_or(0, |manifest| manifest.key_id);
            if key_id != 0 && !gone.contains(&names::manifest(&run.directory)) && !pruned.key_ids.contains(&key_id) {
                pruned.key_ids.push(key_id);
            }
            match storage.remove(&gone) {
                Ok(()) => pruned.objects += gone.len(),
                Err(error) => pruned.failure = Some(error),
            }
        }
        Ok(pruned)
    }

    /// The operator's times, lengthened by the unwatched spans within them. An ancestor is kept for at least its own
    /// times.
    fn retention_for(&self, run: &Run) -> BackupRetention {
        let own = self.series.retention.unwrap_or(DEFAULT);
        let of_ancestor = run.manifest.as_ref().filter(|manifest| self.series.ancestors.contains(&manifest.lineage));
        let least = of_ancestor.and_then(|manifest| manifest.retention).unwrap_or_default();

        let lengthened = |keep_s: i64| {
            self.unwatched.iter().rev().fold(keep_s, |keep_s, span| {
                let is_within = span.to_s >= self.now_s.saturating_sub(keep_s);
                if is_within { keep_s.saturating_add(span.to_s - span.from_s) } else { keep_s }
            })
        };
        BackupRetention {
            all_s: lengthened(own.all_s.max(least.all_s)),
            hourly_s: lengthened(own.hourly_s.max(least.hourly_s)),
            daily_s: lengthened(own.daily_s.max(least.daily_s)),
        }
    }
}

/// Whether another series is over. A series that goes on belongs to a cluster that was copied or restored while it ran.
fn has_ended_before(run: &Run, series: &BackupSeries, now_s: i64) -> bool {
    let is_silent = |covered_s| covered_s <= series.unix_s && now_s > series.unix_s + SILENCE_S_MAX;
    run.manifest.as_ref().is_some_and(|manifest| manifest.has_ended || is_silent(manifest.covered_unix_s))
}

/// Returns the objects of a series that no retained restore point needs at `now_s`. A running series keeps its newest restore
/// point at any age, since that is the cluster's current state.
pub fn superfluous(run: &Run, is_running: bool, retention: &BackupRetention, now_s: i64) -> Vec<String> {
    // The first plan keeps the operator's restore points if the doubted objects are sound after all, and the second one if they
    // are not.
    let (mut bases, mut logs) = needed(run, is_running, retention, now_s);
    let sound = run.sound();
    let (other_bases, other_logs) = needed(&sound, is_running, retention, now_s);
    bases.extend(other_bases);
    logs.extend(other_logs);
    if is_running && let Some(newest) = sound.bases.last() {
        assert!(bases.contains(newest), "a running order keeps its newest sound copy");
        assert!(
            sound.logs.iter().all(|log| log.last <= newest.index || logs.contains(log)),
            "a running order keeps the log after its newest sound copy"
        );
    }

    let old_bases = run.bases.iter().filter(|base| !bases.contains(base)).map(|&base| Name::Base(base));
    let old_logs = run.logs.iter().filter(|log| !logs.contains(log)).map(|&log| Name::Log(log));
    let mut gone: Vec<String> = old_bases.chain(old_logs).map(|name| name.path(&run.directory)).collect();
    gone.extend(run.objects.keys().filter(|path| is_abandoned(&sound, path, is_running)).cloned());
    if !is_running && bases.is_empty() && logs.is_empty() && run.manifest.is_some() {
        gone.extend(Some(names::knock(&run.directory)).filter(|knock| run.objects.contains_key(knock)));
        gone.push(names::manifest(&run.directory));
    }
    gone
}

/// The objects that the restore points need which are to be kept.
fn needed(
    run: &Run,
    is_running: bool,
    retention: &BackupRetention,
    now_s: i64,
) -> (BTreeSet<BaseName>, BTreeSet<LogName>) {
    let BackupRetention { all_s, hourly_s, daily_s } = *retention;
    let all_since = now_s.saturating_sub(all_s);
    let (mut bases, mut logs) = (BTreeSet::new(), BTreeSet::new());

    // The last restore point of an idle cluster lasts for as long as its series ran.
    let times = run.bases.iter().map(|base| base.unix_s).chain(run.logs.iter().map(|log| log.unix_s));
    let idle_until = run.manifest.as_ref().map(|manifest| manifest.covered_unix_s);
    if is_running || times.chain(idle_until).any(|unix_s| unix_s > all_since) {
        // Every restore point since then needs the last copy before it. An old stamp behind a young one comes from a clock that
        // was behind, and a stamp in the future from one that was ahead.
        let dated = run.bases.iter().filter(|base| base.unix_s <= now_s);
        let first = dated.take_while(|base| base.unix_s <= all_since).last();
        let from = first.map_or(0, |base| base.index);
        bases.extend(run.bases.iter().filter(|base| base.index >= from || base.unix_s > all_since));
        // The log before the oldest copy stays, since a copy before it may only be missing from this listing.
        logs.extend(run.logs.iter().filter(|log| log.last > from || first == run.bases.first()));
    }

    for (period_s, since) in [(HOUR_S, now_s.saturating_sub(hourly_s)), (DAY_S, now_s.saturating_sub(daily_s))] {
        for (base, chain) in last_restore_points(run, period_s, since, all_since) {
            bases.insert(base);
            logs.extend(chain);
        }
    }
    (bases, logs)
}

/// Whether a file is the half of an object that nobody will finish. In a directory, an object is written under its name
/// with `#N`.
fn is_abandoned(run: &Run, path: &str, is_running: bool) -> bool {
    let Some((_, name)) = path.rsplit_once('#').and_then(|(whole, _)| Name::read(whole)) else { return false };
    let is_overtaken = match name {
        Name::Base(half) => run.bases.iter().any(|base| base.index >= half.index),
        Name::Log(half) => run.logs.iter().any(|log| log.last >= half.last),
    };
    is_overtaken || !is_running
}

/// The objects that the last restore point of a period needs, for each period that ends between two times.
fn last_restore_points(run: &Run, period_s: i64, since: i64, until: i64) -> Vec<(BaseName, Vec<LogName>)> {
    let restore_points = run.bases.iter().map(|base| (base.unix_s, base.index));
    let restore_points = restore_points.chain(run.logs.iter().map(|log| (log.unix_s, log.last)));
    let mut last: BTreeMap<i64, u64> = BTreeMap::new();
    for (unix_s, index) in restore_points.filter(|&(unix_s, _)| unix_s > since && unix_s <= until) {
        let newest = last.entry(unix_s.div_euclid(period_s)).or_default();
        *newest = index.max(*newest);
    }
    let needs = |index: u64| {
        let base = *run.bases.iter().rfind(|base| base.index <= index)?;
        let chain = run.behind(base.index).into_iter().take_while(|log| log.first <= index).collect();
        Some((base, chain))
    };
    last.into_values().filter_map(needs).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::tests::{DIRECTORY, base, log, run_in};
    use crate::storage::Listed;
    use quorate_proto::quoratepb::BackupManifest;

    /// A change a minute for 20 days, in objects of ten minutes, and a copy of the store every seven hours.
    fn timeline() -> Vec<Name> {
        let minutes = 20 * 24 * 60;
        let log = |first: u64| {
            let last = first + 9;
            Name::Log(LogName { first, last, revision: last as i64, unix_s: last as i64 * 60 })
        };
        let base = |index: u64| Name::Base(BaseName { index, revision: index as i64, unix_s: index as i64 * 60 });
        (0..minutes / 420).map(|number| base(number * 420)).chain((1..minutes).step_by(10).map(log)).collect()
    }

    #[test]
    fn what_is_kept_can_be_restored_and_little_else_is_left() {
        let mut left = timeline();
        let before = left.len();
        let retention = BackupRetention { all_s: 2 * DAY_S, hourly_s: 4 * DAY_S, daily_s: 10 * DAY_S };
        for _ in 0..2 {
            let gone = BTreeSet::from_iter(superfluous(&run_in(DIRECTORY, &left), true, &retention, 20 * DAY_S));
            left.retain(|name| !gone.contains(&name.path(DIRECTORY)));
        }
        assert!(left.len() < before * 2 / 5, "{} of {before} are left", left.len());

        let run = run_in(DIRECTORY, &left);
        let newest = |minute: i64| {
            let base = run.bases.iter().rfind(|base| base.unix_s <= minute * 60)?;
            let reached = run.behind(base.index).into_iter().rfind(|log| log.unix_s <= minute * 60);
            Some(reached.map_or(base.index, |log| log.last) as i64)
        };
        let (hour, day) = (60, 24 * 60);
        for minute in (18 * day + 10..20 * day - 10).step_by(10) {
            assert_eq!(newest(minute), Some(minute), "every moment of two days");
        }
        for end in (16 * day / hour + 1..18 * day / hour).map(|number| number * hour - 1) {
            assert!(
                newest(end).is_some_and(|found| end - found < 10),
                "the end of the hour before {end}: {:?}",
                newest(end)
            );
        }
        for end in (11..16).map(|number| number * day - 1) {
            assert!(
                newest(end).is_some_and(|found| end - found < 10),
                "the end of the day before {end}: {:?}",
                newest(end)
            );
        }
        assert_eq!(newest(9 * day), None);
    }

    #[test]
    fn an_order_that_ended_long_ago_goes_and_one_that_rests_stays() {
        let names = [
            Name::Base(BaseName { index: 5, revision: 5, unix_s: 100 }),
            Name::Log(LogName { first: 6, last: 9, revision: 9, unix_s: 200 }),
        ];
        let gone = |is_running, now_s| superfluous(&run_in(DIRECTORY, &names), is_running, &DEFAULT, now_s).len();
        assert_eq!(
            [300, 200 + 8 * DAY_S, 200 + 300 * DAY_S, 200 + 366 * DAY_S].map(|now| gone(false, now)),
            [0, 0, 0, 2]
        );
        assert_eq!(gone(true, 200 + 3_660 * DAY_S), 0);
    }

    #[test]
    fn a_damaged_copy_makes_no_older_one_superfluous() {
        let none = BackupRetention::default();
        let mut run = run_in(DIRECTORY, &[base(10), log(11, 20), base(20)]);
        assert_eq!(superfluous(&run, true, &none, DAY_S).len(), 2);

        run.manifest = Some(BackupManifest { damaged: vec![base(20).path(DIRECTORY)], ..BackupManifest::default() });
        assert_eq!(superfluous(&run, true, &none, DAY_S), [""; 0]);
    }

    #[test]
    fn damage_only_adds_to_what_is_kept() {
        let names = [base(10), log(11, 20), base(20), log(21, 30), base(30), log(31, 40), base(40)];
        for (all_s, damaged) in [0, 150, 250, 1_000].into_iter().flat_map(|all_s| names.map(|name| (all_s, name))) {
            let (retention, mut run) = (BackupRetention { all_s, ..Default::default() }, run_in(DIRECTORY, &names));
            let gone = superfluous(&run, true, &retention, 400);
            run.manifest = Some(BackupManifest { damaged: vec![damaged.path(DIRECTORY)], ..BackupManifest::default() });
            assert!(
                superfluous(&run, true, &retention, 400).iter().all(|name| gone.contains(name)),
                "{all_s} {damaged:?}"
            );
        }
    }

    #[test]
    fn half_a_copy_goes_once_there_is_a_newer_one() {
        let mut run = run_in(DIRECTORY, &[base(10)]);
        let halves = [base(9), base(11)].map(|name| format!("{}#1", name.path(DIRECTORY)));
        for name in halves.clone() {
            run.objects.insert(name.clone(), Listed { name, bytes: 1, version: String::new() });
        }
        assert_eq!(superfluous(&run, true, &DEFAULT, 200), halves[..1]);
    }
}
