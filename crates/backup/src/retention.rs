//! Decides which objects of a backup have expired, and removes them.
//!
//! Invariants: every restore point within the retention can still be restored afterwards. Doubt about an object or about the
//! clock keeps more objects, never fewer. Members remove only objects of their own lineage and its ancestors.

use crate::catalog::{StoredSeries, list_permitted};
use crate::manifest::SILENCE_S_MAX;
use crate::names::{self, BaseName, LogName, ObjectName};
use crate::storage::{ObjectStorage, StorageError};
use quorate_proto::quoratepb::{BackupRetention, BackupSeries, TimeSpan};
use std::collections::{BTreeMap, BTreeSet};

const HOUR_S: i64 = 3600;
const DAY_S: i64 = 24 * HOUR_S;

/// The default retention: every revision for a week, each hour for a month, and each day for a year.
pub const DEFAULT: BackupRetention = BackupRetention { all_s: 7 * DAY_S, hourly_s: 30 * DAY_S, daily_s: 365 * DAY_S };

/// The result of a pruning.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PruneReport {
    /// The number of removed objects.
    pub objects: usize,
    /// Ids of the keys that the remaining series need, oldest first.
    pub key_ids: Vec<u64>,
    /// The last error of a removal, if one failed.
    pub failure: Option<StorageError>,
}

/// The inputs of one pruning by a member.
#[derive(Clone, Debug, Default)]
pub struct PruneJob {
    /// The running series.
    pub series: BackupSeries,
    /// The time of day, s since 1970.
    pub now_s: i64,
    /// The spans that do not count towards the age of objects, oldest first.
    pub unwatched: Vec<TimeSpan>,
    /// The objects that were damaged or unreadable when they were read back.
    pub suspect_objects: BTreeSet<String>,
}

impl PruneJob {
    /// Removes the expired objects of the running series, and of the series before it.
    pub fn execute(&self, storage: &dyn ObjectStorage) -> Result<PruneReport, StorageError> {
        let (series, directory) = (&self.series, names::directory(&self.series));
        let mut all_series = list_permitted(storage)?;
        all_series.retain(|stored| {
            stored.directory == directory
                || stored.lineage() == names::lineage(series)
                || series.ancestors.contains(&stored.lineage())
        });
        if let Some(stored) = all_series.iter_mut().find(|stored| stored.directory == directory) {
            stored.manifest.get_or_insert_default().damaged.extend(self.suspect_objects.iter().cloned());
        }

        // Until the running series has a base, the last restore point of an earlier series is the newest one, and must stay.
        let last_restorable = all_series
            .iter()
            .rfind(|stored| stored.directory <= directory && !stored.without_damaged().bases.is_empty());
        let mut pruned = PruneReport::default();
        for stored in &all_series {
            let is_own = stored.directory == directory;
            let keeps_end = is_own || last_restorable.is_some_and(|last| last.directory == stored.directory);
            let may_prune = is_own || has_ended_before(stored, series, self.now_s);
            let expired = if may_prune {
                expired_objects(stored, keeps_end, &self.retention_for(stored), self.now_s)
            } else {
                Vec::new()
            };

            let key_id = stored.manifest.as_ref().map_or(0, |manifest| manifest.key_id);
            if key_id != 0
                && !expired.contains(&names::manifest(&stored.directory))
                && !pruned.key_ids.contains(&key_id)
            {
                pruned.key_ids.push(key_id);
            }
            match storage.remove(&expired) {
                Ok(()) => pruned.objects += expired.len(),
                Err(error) => pruned.failure = Some(error),
            }
        }
        Ok(pruned)
    }

    /// The configured retention periods, lengthened by the unwatched spans within them. An ancestor is kept for at least its
    /// own retention.
    fn retention_for(&self, stored: &StoredSeries) -> BackupRetention {
        let own = self.series.retention.unwrap_or(DEFAULT);
        let of_ancestor = stored.manifest.as_ref().filter(|manifest| self.series.ancestors.contains(&manifest.lineage));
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

/// Whether another series has ended. A running series belongs to a cluster that was cloned or restored from while it ran.
fn has_ended_before(stored: &StoredSeries, series: &BackupSeries, now_s: i64) -> bool {
    let is_silent = |covered_s| covered_s <= series.unix_s && now_s > series.unix_s + SILENCE_S_MAX;
    stored.manifest.as_ref().is_some_and(|manifest| manifest.has_ended || is_silent(manifest.covered_unix_s))
}

/// Returns the objects of a series that no retained restore point needs at `now_s`. A running series keeps its newest restore
/// point at any age, since that is the cluster's current state.
pub fn expired_objects(
    stored: &StoredSeries,
    is_running: bool,
    retention: &BackupRetention,
    now_s: i64,
) -> Vec<String> {
    // The union of two sets is kept: the objects that are needed if the damaged objects turn out to be intact, and those that
    // are needed if they do not.
    let (mut bases, mut logs) = needed(stored, is_running, retention, now_s);
    let intact = stored.without_damaged();
    let (other_bases, other_logs) = needed(&intact, is_running, retention, now_s);
    bases.extend(other_bases);
    logs.extend(other_logs);
    if is_running && let Some(newest) = intact.bases.last() {
        assert!(bases.contains(newest), "a running order keeps its newest sound copy");
        assert!(
            intact.logs.iter().all(|log| log.last <= newest.index || logs.contains(log)),
            "a running order keeps the log after its newest sound copy"
        );
    }

    let old_bases = stored.bases.iter().filter(|base| !bases.contains(base)).map(|&base| ObjectName::Base(base));
    let old_logs = stored.logs.iter().filter(|log| !logs.contains(log)).map(|&log| ObjectName::Log(log));
    let mut expired: Vec<String> = old_bases.chain(old_logs).map(|name| name.path(&stored.directory)).collect();
    expired.extend(stored.objects.keys().filter(|path| is_abandoned_upload(&intact, path, is_running)).cloned());
    if !is_running && bases.is_empty() && logs.is_empty() && stored.manifest.is_some() {
        expired.extend(Some(names::probe(&stored.directory)).filter(|probe| stored.objects.contains_key(probe)));
        expired.push(names::manifest(&stored.directory));
    }
    expired
}

/// Returns the objects that the retained restore points need.
fn needed(
    stored: &StoredSeries,
    is_running: bool,
    retention: &BackupRetention,
    now_s: i64,
) -> (BTreeSet<BaseName>, BTreeSet<LogName>) {
    let BackupRetention { all_s, hourly_s, daily_s } = *retention;
    let all_since = now_s.saturating_sub(all_s);
    let (mut bases, mut logs) = (BTreeSet::new(), BTreeSet::new());

    // The last restore point of an idle cluster lasts for as long as its series ran.
    let times = stored.bases.iter().map(|base| base.unix_s).chain(stored.logs.iter().map(|log| log.unix_s));
    let idle_until = stored.manifest.as_ref().map(|manifest| manifest.covered_unix_s);
    if is_running || times.chain(idle_until).any(|unix_s| unix_s > all_since) {
        // Every restore point since `all_since` needs the last base before it. An old timestamp after a recent one comes from a
        // clock that was behind, and a timestamp in the future from one that was ahead.
        let dated = stored.bases.iter().filter(|base| base.unix_s <= now_s);
        let first = dated.take_while(|base| base.unix_s <= all_since).last();
        let from = first.map_or(0, |base| base.index);
        bases.extend(stored.bases.iter().filter(|base| base.index >= from || base.unix_s > all_since));
        // The log before the oldest base stays, since an earlier base may only be missing from this listing.
        logs.extend(stored.logs.iter().filter(|log| log.last > from || first == stored.bases.first()));
    }

    for (period_s, since) in [(HOUR_S, now_s.saturating_sub(hourly_s)), (DAY_S, now_s.saturating_sub(daily_s))] {
        for (base, chain) in last_restore_points(stored, period_s, since, all_since) {
            bases.insert(base);
            logs.extend(chain);
        }
    }
    (bases, logs)
}

/// Whether a file is a partial upload that will never be finished. In a directory, an object is first written under its name
/// with the suffix `#N`.
fn is_abandoned_upload(stored: &StoredSeries, path: &str, is_running: bool) -> bool {
    let Some((_, name)) = path.rsplit_once('#').and_then(|(whole, _)| ObjectName::parse(whole)) else { return false };
    let is_overtaken = match name {
        ObjectName::Base(partial) => stored.bases.iter().any(|base| base.index >= partial.index),
        ObjectName::Log(partial) => stored.logs.iter().any(|log| log.last >= partial.last),
    };
    is_overtaken || !is_running
}

/// The objects that the last restore point of a period needs, for each period that ends between two times.
fn last_restore_points(stored: &StoredSeries, period_s: i64, since: i64, until: i64) -> Vec<(BaseName, Vec<LogName>)> {
    let restore_points = stored.bases.iter().map(|base| (base.unix_s, base.index));
    let restore_points = restore_points.chain(stored.logs.iter().map(|log| (log.unix_s, log.last)));
    let mut last: BTreeMap<i64, u64> = BTreeMap::new();
    for (unix_s, index) in restore_points.filter(|&(unix_s, _)| unix_s > since && unix_s <= until) {
        let newest = last.entry(unix_s.div_euclid(period_s)).or_default();
        *newest = index.max(*newest);
    }
    let needs = |index: u64| {
        let base = *stored.bases.iter().rfind(|base| base.index <= index)?;
        let chain = stored.logs_after(base.index).into_iter().take_while(|log| log.first <= index).collect();
        Some((base, chain))
    };
    last.into_values().filter_map(needs).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::tests::{DIRECTORY, base, log, series_in};
    use crate::storage::ObjectInfo;
    use quorate_proto::quoratepb::BackupManifest;

    /// A change a minute for 20 days, in objects of ten minutes, and a copy of the store every seven hours.
    fn timeline() -> Vec<ObjectName> {
        let minutes = 20 * 24 * 60;
        let log = |first: u64| {
            let last = first + 9;
            ObjectName::Log(LogName { first, last, revision: last as i64, unix_s: last as i64 * 60 })
        };
        let base = |index: u64| ObjectName::Base(BaseName { index, revision: index as i64, unix_s: index as i64 * 60 });
        (0..minutes / 420).map(|number| base(number * 420)).chain((1..minutes).step_by(10).map(log)).collect()
    }

    #[test]
    fn what_is_kept_can_be_restored_and_little_else_is_left() {
        let mut left = timeline();
        let before = left.len();
        let retention = BackupRetention { all_s: 2 * DAY_S, hourly_s: 4 * DAY_S, daily_s: 10 * DAY_S };
        for _ in 0..2 {
            let expired =
                BTreeSet::from_iter(expired_objects(&series_in(DIRECTORY, &left), true, &retention, 20 * DAY_S));
            left.retain(|name| !expired.contains(&name.path(DIRECTORY)));
        }
        assert!(left.len() < before * 2 / 5, "{} of {before} are left", left.len());

        let stored = series_in(DIRECTORY, &left);
        let newest = |minute: i64| {
            let base = stored.bases.iter().rfind(|base| base.unix_s <= minute * 60)?;
            let reached = stored.logs_after(base.index).into_iter().rfind(|log| log.unix_s <= minute * 60);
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
    fn an_ended_series_expires_and_an_idle_running_one_stays() {
        let names = [
            ObjectName::Base(BaseName { index: 5, revision: 5, unix_s: 100 }),
            ObjectName::Log(LogName { first: 6, last: 9, revision: 9, unix_s: 200 }),
        ];
        let expired =
            |is_running, now_s| expired_objects(&series_in(DIRECTORY, &names), is_running, &DEFAULT, now_s).len();
        assert_eq!(
            [300, 200 + 8 * DAY_S, 200 + 300 * DAY_S, 200 + 366 * DAY_S].map(|now| expired(false, now)),
            [0, 0, 0, 2]
        );
        assert_eq!(expired(true, 200 + 3_660 * DAY_S), 0);
    }

    #[test]
    fn a_damaged_base_lets_no_older_one_expire() {
        let none = BackupRetention::default();
        let mut stored = series_in(DIRECTORY, &[base(10), log(11, 20), base(20)]);
        assert_eq!(expired_objects(&stored, true, &none, DAY_S).len(), 2);

        stored.manifest = Some(BackupManifest { damaged: vec![base(20).path(DIRECTORY)], ..BackupManifest::default() });
        assert_eq!(expired_objects(&stored, true, &none, DAY_S), [""; 0]);
    }

    #[test]
    fn damage_only_adds_to_what_is_kept() {
        let names = [base(10), log(11, 20), base(20), log(21, 30), base(30), log(31, 40), base(40)];
        for (all_s, damaged) in [0, 150, 250, 1_000].into_iter().flat_map(|all_s| names.map(|name| (all_s, name))) {
            let (retention, mut stored) =
                (BackupRetention { all_s, ..Default::default() }, series_in(DIRECTORY, &names));
            let expired = expired_objects(&stored, true, &retention, 400);
            stored.manifest =
                Some(BackupManifest { damaged: vec![damaged.path(DIRECTORY)], ..BackupManifest::default() });
            assert!(
                expired_objects(&stored, true, &retention, 400).iter().all(|name| expired.contains(name)),
                "{all_s} {damaged:?}"
            );
        }
    }

    #[test]
    fn a_partial_base_is_removed_once_there_is_a_newer_one() {
        let mut stored = series_in(DIRECTORY, &[base(10)]);
        let partials = [base(9), base(11)].map(|name| format!("{}#1", name.path(DIRECTORY)));
        for name in partials.clone() {
            stored.objects.insert(name.clone(), ObjectInfo { name, bytes: 1, version: String::new() });
        }
        assert_eq!(expired_objects(&stored, true, &DEFAULT, 200), partials[..1]);
    }
}
