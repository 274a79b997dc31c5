//! Chooses the backup series and the base that lead to the requested restore point, or says why there is none.
//!
//! Invariant: a plan that may lead to another restore point or cluster than the requested one has a [`RestorePlan::warning`].

use crate::catalog::{RestorableRange, StoredSeries};
use crate::manifest::SILENCE_S_MAX;
use crate::names::{BaseName, ObjectName};
use crate::target::Target;
use crate::time_cutoff::{self, TimeCutoff};
use quorate_go_compat::Timestamp;
use quorate_store::meta::times::after;
use std::collections::BTreeSet;
use std::fmt;
use thiserror::Error;

/// How long a series may continue after the next series of its cluster has begun, s.
const SERIES_OVERLAP_S_MAX: i64 = 5;

/// The warning for a restore to a time that the members' clocks passed more than once.
pub const WRONG_CLOCKS: &str =
    "The members' clocks were set back, so this time is uncertain. Check the result, or name a revision.";

/// A restore point, as error messages name it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RevisionAt {
    /// The store's revision.
    pub revision: i64,
    /// The time, s since 1970.
    pub unix_s: i64,
}

impl fmt::Display for RevisionAt {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "revision {} at {}", self.revision, format_time(self.unix_s))
    }
}

/// A series among which the user must choose.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SeriesChoice {
    /// The name of the series' directory.
    pub directory: String,
    /// The result of [`describe_owner`].
    pub owner: String,
    /// The newest restore point of the series, if it has any.
    pub end: Option<RevisionAt>,
}

/// Why there is no plan for a restore point.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum PlanError {
    /// No series has a usable base.
    #[error("there is no whole copy of a store")]
    NoBase,
    /// No series' name begins with the requested prefix.
    #[error("there is no whole copy of a store in backup series {prefix}")]
    NoSuchSeries { prefix: String },
    /// The restore point could be that of more than one cluster. `flag` selects one of the `choices`.
    #[error("several clusters have backed up to this destination. Choose:{}", list_choices(flag, choices))]
    SeveralClusters { flag: &'static str, choices: Vec<SeriesChoice> },
    /// The restore point is earlier than the backup.
    #[error("the oldest restore point is {oldest}")]
    TooEarly { oldest: RevisionAt },
    /// The restore point lies between two restorable ranges.
    #[error("the backup has a gap between {earlier} and {later}")]
    InGap { earlier: RevisionAt, later: RevisionAt },
    /// The end was requested, and the usable objects do not reach the newest upload.
    #[error(
        "the newest part of the backup is missing, damaged or still on its way: it leads only to {newest}. --to={} restores that",
        newest.revision
    )]
    EndMissing { newest: RevisionAt },
    /// The restore point is later than the backup.
    #[error("the backup leads only to {newest}")]
    TooLate { newest: RevisionAt },
}

fn list_choices(flag: &str, choices: &[SeriesChoice]) -> String {
    let line = |SeriesChoice { directory, owner, end }: &SeriesChoice| {
        let end = end.map_or_else(String::new, |end| format!(", up to {end}"));
        format!("\n  {flag}={directory}  {owner}{end}")
    };
    choices.iter().map(line).collect()
}

/// A request for one restore point of a backup.
#[derive(Clone, Debug)]
pub struct Selector {
    /// The restore point.
    pub target: Target,
    /// A prefix of the series' name. An empty prefix matches every series.
    pub series_prefix: String,
    /// The flag with which the user sets `series_prefix`, for error messages.
    pub series_flag: &'static str,
    /// The current time, s since 1970.
    pub now_s: i64,
    /// Objects that a plan must avoid, because an earlier attempt failed on them.
    pub excluded: BTreeSet<String>,
}

/// A restore point, and the base from which it is restored.
#[derive(Clone, Debug)]
pub struct RestorePlan {
    /// The series, with the objects that may be used.
    pub series: StoredSeries,
    /// The base from which the restore starts.
    pub base: BaseName,
    /// The range that contains the base and the restore point.
    pub range: RestorableRange,
    /// The restore point.
    pub target: Target,
    /// If the target is a time, the log position up to which all entries are known to be earlier.
    pub cutoff: Option<TimeCutoff>,
    /// A warning for the user if the result may differ from the requested restore point.
    pub warning: Option<String>,
    /// A note for the user if another cluster has backed up to the same storage.
    pub other_cluster_note: Option<String>,
}

impl RestorePlan {
    /// Returns a plan for each base of the lineage up to this plan's own, oldest first. Each leads as far towards this plan's
    /// restore point as the log after its base does.
    pub fn for_each_base<'a>(&'a self, lineage: impl Iterator<Item = &'a StoredSeries>) -> impl Iterator<Item = Self> {
        let earlier =
            lineage.filter(|series| series.directory < self.series.directory).map(StoredSeries::without_damaged);
        earlier.chain([self.series.clone()]).flat_map(move |series| {
            let is_own = series.directory == self.series.directory;
            let (ranges, mut bases) = (series.restorable_ranges(), series.bases.clone());
            bases.retain(|base| !is_own || *base <= self.base);
            bases.into_iter().filter_map(move |base| {
                let range = *ranges.iter().rfind(|range| range.from.index <= base.index)?;
                let plan = Self { base, ..self.clone() };
                let is_last = is_own && range == self.range;
                Some(if is_last {
                    plan
                } else {
                    Self { series: series.clone(), range, target: Target::End, cutoff: None, ..plan }
                })
            })
        })
    }

    /// Whether the wanted revision is only guessed to be in the open end of the range, and a later recovery has begun
    /// below it. A recovery begins beyond every revision before it, so the guess is then wrong.
    fn is_overtaken(&self, all_series: &[&StoredSeries]) -> bool {
        let Target::Revision(wanted) = self.target else { return false };
        let has_begun_below = |series: &&StoredSeries| {
            let timeline = series.manifest.as_ref().and_then(|manifest| manifest.timeline);
            let is_between = |base: &BaseName| self.range.revision < base.revision && base.revision <= wanted;
            let is_next = series.directory > self.series.directory && series.lineage() != self.series.lineage();
            is_next
                && timeline.is_some_and(|timeline| timeline.is_recovery)
                && series.bases.first().is_some_and(is_between)
        };
        all_series.iter().any(has_begun_below)
    }
}

impl Selector {
    /// Creates a selector that searches all series.
    pub fn new(target: Target, now_s: i64) -> Self {
        Self { target, series_prefix: String::new(), series_flag: "--order", now_s, excluded: BTreeSet::new() }
    }

    /// Plans a restore from the newest series that has the restore point.
    pub fn plan(&self, all_series: &[StoredSeries]) -> Result<RestorePlan, PlanError> {
        let all_series: Vec<&StoredSeries> =
            all_series.iter().filter(|series| series.directory.starts_with(&self.series_prefix)).collect();
        let Some(&newest) = all_series.last() else {
            let prefix = self.series_prefix.clone();
            return Err(if prefix.is_empty() { PlanError::NoBase } else { PlanError::NoSuchSeries { prefix } });
        };

        // A later series has later changes, so the end is never that of an earlier one.
        let candidates = if self.target == Target::End { &[newest][..] } else { &all_series };
        // An object that the members found damaged may still hold the restore point in its intact part.
        let plan_in = |series: &StoredSeries| self.plan_in(series, self.cutoff_in(series, &all_series));
        let found =
            candidates.iter().rev().find_map(|series| plan_in(&series.without_damaged()).or_else(|| plan_in(series)));
        let found = found.or_else(|| self.plan_beyond(&newest.without_damaged(), self.cutoff_in(newest, &all_series)?));

        let lineage = found.as_ref().map_or(newest, |plan| &plan.series).lineage();
        let has_manifest = found.as_ref().is_some_and(|plan| plan.series.manifest.is_some());
        let has_it_too = |series: &&StoredSeries| {
            series.lineage() != lineage
                && series.manifest.is_some()
                && plan_in(series).is_some_and(|plan| !plan.is_overtaken(&all_series))
        };
        // A restored cluster has the revision that it began with, and goes on with the numbers of its original.
        let is_ambiguous = has_manifest && self.target != Target::End && all_series.iter().any(has_it_too);
        // Members that lost their volumes may have bootstrapped an empty cluster under another token.
        let began_empty = newest.manifest.as_ref().is_some_and(|manifest| manifest.began_empty);
        let is_unrelated =
            self.target == Target::End && began_empty && all_series.iter().any(|series| series.lineage() != lineage);
        if is_ambiguous || is_unrelated || has_concurrent_cluster(&all_series, lineage, self.now_s) {
            let choices = all_series.iter().copied().map(choice_of).collect();
            return Err(PlanError::SeveralClusters { flag: self.series_flag, choices });
        }

        let plan = found.ok_or_else(|| self.explain(&all_series))?;
        let mut others = all_series.iter().filter(|series| series.lineage() != lineage && series.manifest.is_some());
        let other_cluster_note = others.next_back().map(|series| {
            let more = match others.count() {
                0 => String::new(),
                count => format!(" `quorate backup list` shows it and {count} more."),
            };
            format!("The destination also holds series {}, {}.{more}", series.directory, describe_owner(series))
        });
        Ok(RestorePlan { other_cluster_note, ..plan })
    }

    fn usable(&self, series: &StoredSeries) -> StoredSeries {
        series.filtered(|path| !self.excluded.contains(path))
    }

    /// The cutoff for the requested time, if it lies in this series of its lineage.
    fn cutoff_in(&self, series: &StoredSeries, all_series: &[&StoredSeries]) -> Option<TimeCutoff> {
        let Target::Time(wanted) = self.target else { return None };
        let lineage = all_series.iter().copied().filter(|other| other.lineage() == series.lineage());
        time_cutoff::find(lineage, wanted).filter(|cutoff| cutoff.directory == series.directory)
    }

    fn plan_in(&self, whole: &StoredSeries, cutoff: Option<TimeCutoff>) -> Option<RestorePlan> {
        let (end, series) = (whole.end(), self.usable(whole));
        let range = series.restorable_ranges().into_iter().rfind(|range| match self.target {
            Target::End => range.last >= end,
            Target::Revision(wanted) => range.from.revision <= wanted && (wanted <= range.revision || range.is_open),
            Target::Time(wanted) => cutoff.as_ref().is_some_and(|cutoff| covers(&series, range, cutoff, wanted)),
        })?;

        let ends_early = range.last < end && self.target == Target::Revision(range.revision) && !range.is_open;
        let warning = ends_early.then(|| {
            let until = format_time(range.until_s);
            format!("The backup has a gap after {until}. Users, leases and v2 keys are as they were then.")
        });
        let is_uncertain = cutoff.as_ref().is_some_and(|cutoff| cutoff.is_set_back || cutoff.follows_jump);
        Some(self.plan_of(series, range, cutoff, warning.or_else(|| is_uncertain.then(|| WRONG_CLOCKS.to_owned()))))
    }

    /// Plans a restore to a time shortly after the last upload of a running series. Most likely nothing has changed since.
    fn plan_beyond(&self, whole: &StoredSeries, cutoff: TimeCutoff) -> Option<RestorePlan> {
        let Target::Time(wanted) = self.target else { return None };
        let series = self.usable(whole);
        let range =
            series.restorable_ranges().pop().filter(|range| range.last >= whole.end() && range.until_s < wanted)?;
        // Without a manifest, nothing tells an idle cluster from a dead one.
        if series.manifest.as_ref().is_some_and(|manifest| manifest.has_ended || wanted > range.until_s + SILENCE_S_MAX)
        {
            return None;
        }

        let (until, asked) = (format_time(range.until_s), format_time(wanted));
        let warning = Some(format!("The backup ends at {until}. It lacks whatever changed between then and {asked}."));
        (range.from.index <= cutoff.index).then(|| self.plan_of(series, range, Some(cutoff), warning))
    }

    /// The plan with the newest base in a range that is not later than the restore point.
    fn plan_of(
        &self,
        series: StoredSeries,
        range: RestorableRange,
        cutoff: Option<TimeCutoff>,
        warning: Option<String>,
    ) -> RestorePlan {
        let is_before = |base: &&BaseName| match self.target {
            Target::End => true,
            Target::Revision(revision) => base.revision <= revision,
            Target::Time(_) => cutoff.as_ref().is_some_and(|cutoff| base.index <= cutoff.index),
        };
        let mut inside = series.bases.iter().filter(|base| (range.from.index..=range.last).contains(&base.index));
        let base = inside.rfind(is_before).copied().unwrap_or(range.from);
        assert!(is_before(&&base), "a restore starts from a copy that is not later than its target");
        RestorePlan { series, base, range, target: self.target, cutoff, warning, other_cluster_note: None }
    }

    /// Names the restore points that are nearest to the wanted one.
    fn explain(&self, all_series: &[&StoredSeries]) -> PlanError {
        let restorable_ranges: Vec<RestorableRange> =
            all_series.iter().flat_map(|series| self.usable(&series.without_damaged()).restorable_ranges()).collect();
        let is_earlier = |range: &&RestorableRange| match self.target {
            Target::End => true,
            Target::Revision(wanted) => range.revision < wanted,
            Target::Time(wanted) => range.until_s < wanted,
        };
        let earlier = restorable_ranges.iter().rfind(is_earlier).map(end_of);
        let later = restorable_ranges.iter().find(|range| !is_earlier(range));
        let later = later.map(|range| RevisionAt { revision: range.from.revision, unix_s: range.since_s() });

        match (earlier, later) {
            (None, None) => PlanError::NoBase,
            (None, Some(oldest)) => PlanError::TooEarly { oldest },
            (Some(earlier), Some(later)) => PlanError::InGap { earlier, later },
            (Some(newest), None) if self.target == Target::End => PlanError::EndMissing { newest },
            (Some(newest), None) => PlanError::TooLate { newest },
        }
    }
}

/// Whether a range contains the cutoff, and reaches the requested time. After a clock was set back, no timestamp can show the
/// latter.
fn covers(series: &StoredSeries, range: &RestorableRange, cutoff: &TimeCutoff, wanted_s: i64) -> bool {
    let reaches = |&(index, stamp_s, is_complete): &(u64, i64, bool)| {
        is_complete && (cutoff.index..=range.last).contains(&index) && after(stamp_s) >= wanted_s
    };
    (range.from.index..=range.last).contains(&cutoff.index)
        && (range.until_s >= wanted_s || cutoff.is_set_back || time_cutoff::stamps(series).iter().any(reaches))
}

/// Returns whether another cluster was backed up at the same time as `lineage`. A cluster that began after the lineage
/// ended is a successor, and does not count.
pub fn has_concurrent_cluster(all_series: &[&StoredSeries], lineage: u64, now_s: i64) -> bool {
    // A restored cluster probes the earlier series that it is related to, so those that have not answered have ended.
    let was_probed = |series: &StoredSeries| {
        let later =
            all_series.iter().filter(|other| other.directory > series.directory && other.lineage() != series.lineage());
        later.filter_map(|other| other.manifest.as_ref()).any(|manifest| series.is_related_to(&manifest.ancestors))
    };
    let span = |all_series: &mut dyn Iterator<Item = &&StoredSeries>| {
        let stamps =
            all_series.flat_map(|series| activity_times(series, if was_probed(series) { i64::MAX } else { now_s }));
        stamps.fold((i64::MAX, i64::MIN), |(first, last), stamp| (first.min(stamp), last.max(stamp)))
    };
    let span_of = |lineage: u64| span(&mut all_series.iter().filter(|series| series.lineage() == lineage));
    let (first, last) = span_of(lineage);
    let others: BTreeSet<u64> =
        all_series.iter().map(|series| series.lineage()).filter(|&other| other != lineage).collect();
    let overlaps = others.into_iter().map(span_of).any(|other| first < other.1 && other.0 < last);

    // A cluster on a copy of a data directory inherits the lineage. It shows by a series that outlives the beginning of the next.
    let own: Vec<&StoredSeries> = all_series.iter().copied().filter(|series| series.lineage() == lineage).collect();
    let has_forked = own.windows(2).any(|pair| {
        let outlives = |covered_s: i64| covered_s - SERIES_OVERLAP_S_MAX > span(&mut pair[1..].iter()).0;
        pair[0].manifest.as_ref().is_some_and(|manifest| !manifest.has_ended && outlives(manifest.covered_unix_s))
    });
    overlaps || has_forked
}

/// The times at which a series' cluster ran.
fn activity_times(series: &StoredSeries, now_s: i64) -> impl Iterator<Item = i64> + '_ {
    let of_manifest = series.manifest.as_ref().filter(|manifest| manifest.covered_unix_s > 0).map(|manifest| {
        let may_go_on = !manifest.has_ended && now_s <= manifest.covered_unix_s + SILENCE_S_MAX;
        if may_go_on { manifest.covered_unix_s + SILENCE_S_MAX } else { manifest.covered_unix_s }
    });
    let stamps = series.names().map(|name| match name {
        ObjectName::Base(base) => base.unix_s,
        ObjectName::Log(log) => log.unix_s,
    });
    stamps.chain(of_manifest)
}

/// Describes the cluster that wrote a series, for messages.
pub fn describe_owner(series: &StoredSeries) -> String {
    match &series.manifest {
        Some(manifest) => format!("cluster {:x} (member {:?})", manifest.cluster_id, manifest.member_name),
        None => "a cluster that it does not name".to_owned(),
    }
}

fn choice_of(series: &StoredSeries) -> SeriesChoice {
    let end = series.without_damaged().restorable_ranges().last().map(end_of);
    SeriesChoice { directory: series.directory.clone(), owner: describe_owner(series), end }
}

fn end_of(range: &RestorableRange) -> RevisionAt {
    RevisionAt { revision: range.revision, unix_s: range.until_s }
}

/// Formats a time in the form that `--to` accepts.
pub fn format_time(unix_s: i64) -> String {
    Timestamp::of_unix_s(unix_s).to_seconds()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::tests::{DIRECTORY, base, log, series_in};
    use quorate_proto::quoratepb::{BackupManifest, Timeline};

    const LATER: &str = "2026-11-22T14-30-01.000-00000000000000cd";

    fn with_manifest(mut series: StoredSeries, lineage: u64, covered_unix_s: i64) -> StoredSeries {
        series.manifest =
            Some(BackupManifest { lineage, covered_unix_s, index: series.end(), ..BackupManifest::default() });
        series
    }

    fn base_for(all_series: &[StoredSeries], target: Target) -> Result<u64, PlanError> {
        Selector::new(target, 10_000).plan(all_series).map(|plan| plan.base.index)
    }

    #[test]
    fn a_restore_point_in_a_gap_is_refused() {
        let all_series = [series_in(DIRECTORY, &[base(10), log(11, 30), log(40, 50), base(45), log(51, 60)])];
        for (target, index) in [(Target::End, 45), (Target::Revision(45), 45), (Target::Time(451), 45)] {
            assert_eq!(base_for(&all_series, target), Ok(index));
        }
        assert_eq!(
            [Target::Revision(30), Target::Time(301)].map(|target| base_for(&all_series, target)),
            [Ok(10), Ok(10)]
        );

        for target in [Target::Revision(44), Target::Time(302), Target::Time(450)] {
            assert!(
                base_for(&all_series, target).unwrap_err().to_string().contains("gap between revision 30"),
                "{target:?}"
            );
        }
        assert!(
            base_for(&all_series, Target::Time(100))
                .unwrap_err()
                .to_string()
                .contains("oldest restore point is revision 10")
        );
        assert!(
            base_for(&all_series, Target::Revision(61)).unwrap_err().to_string().contains("leads only to revision 60")
        );
    }

    #[test]
    fn the_end_is_refused_if_anything_before_it_is_lost() {
        let whole =
            with_manifest(series_in(DIRECTORY, &[base(10), log(11, 20), base(20), log(21, 30), log(31, 40)]), 1, 400);
        let without = |name: ObjectName| [whole.filtered(|path| path != name.path(DIRECTORY))];
        assert_eq!(base_for(&without(base(20)), Target::End), Ok(10));
        for (lost, left) in [(log(21, 30), "--to=20"), (log(31, 40), "--to=30")] {
            assert!(base_for(&without(lost), Target::End).unwrap_err().to_string().contains(left));
        }

        let begun = with_manifest(series_in(LATER, &[log(45, 50)]), 1, 500);
        assert!(base_for(&[whole, begun], Target::End).unwrap_err().to_string().contains("--to=40"));
    }

    #[test]
    fn a_time_after_the_end_gets_a_warning_or_is_refused() {
        let mut all_series = [with_manifest(series_in(DIRECTORY, &[base(10), log(11, 20)]), 1, 900)];
        let has_warning = |all_series: &[StoredSeries], unix_s| {
            Selector::new(Target::Time(unix_s), 0).plan(all_series).map(|plan| plan.warning.is_some()).ok()
        };
        assert_eq!(
            [900, 930, 901 + SILENCE_S_MAX].map(|unix_s| has_warning(&all_series, unix_s)),
            [Some(false), Some(true), None]
        );

        all_series[0].manifest.as_mut().unwrap().has_ended = true;
        assert_eq!(has_warning(&all_series, 901), None);
    }

    #[test]
    fn the_end_follows_a_child_and_asks_about_a_cluster_that_began_empty() {
        let parent = |covered_unix_s| with_manifest(series_in(DIRECTORY, &[base(10)]), 1, covered_unix_s);
        let second = |change: fn(&mut BackupManifest)| {
            let mut series = with_manifest(series_in(LATER, &[base(50)]), 2, 505);
            change(series.manifest.as_mut().unwrap());
            series
        };
        let end = |all_series: &[StoredSeries], now_s| {
            Selector::new(Target::End, now_s).plan(all_series).map(|plan| plan.base.index)
        };

        let child = second(|manifest| manifest.ancestors = vec![1]);
        assert_eq!(end(&[parent(499), child.clone()], 510), Ok(50));
        assert!(end(&[parent(509), child], 510).is_err(), "the parent still runs");
        let unrelated = second(|manifest| manifest.began_empty = true);
        assert!(end(&[parent(200), unrelated], 90_000).unwrap_err().to_string().contains("up to revision 10"));
    }

    #[test]
    fn recoveries_that_follow_each_other_need_no_choice() {
        let recovered = |directory, lineage, index, covered_unix_s| {
            let mut series = with_manifest(series_in(directory, &[base(index)]), lineage, covered_unix_s);
            let manifest = series.manifest.as_mut().unwrap();
            (manifest.ancestors, manifest.timeline) =
                (vec![1], Some(Timeline { is_recovery: true, ..Timeline::default() }));
            series
        };
        // The last member has uploaded without a quorum, so the name does not tell the last revision.
        let open_end = ObjectName::Log(crate::names::LogName { first: 11, last: 12, revision: 0, unix_s: 490 });
        let parent = with_manifest(series_in(DIRECTORY, &[base(10), open_end]), 1, 490);
        let third = "2026-11-23T14-30-01.000-00000000000000ef";
        let all_series = |covered_s| [parent.clone(), recovered(LATER, 2, 50, covered_s), recovered(third, 3, 60, 605)];
        let index = |all_series: &[StoredSeries], target| {
            Selector::new(target, 610).plan(all_series).map(|plan| plan.base.index)
        };

        let targets = [Target::End, Target::Revision(60), Target::Revision(50), Target::Revision(11)];
        assert_eq!(targets.map(|target| index(&all_series(590), target)), [60, 60, 50, 10].map(Ok));
        assert!(index(&all_series(609), Target::End).is_err(), "the first recovery still runs");
    }

    #[test]
    fn an_ended_series_is_not_concurrent_with_the_next_even_if_the_clock_went_back() {
        let mut first = with_manifest(series_in(DIRECTORY, &[base(10)]), 1, 600);
        first.manifest.as_mut().unwrap().has_ended = true;
        assert_eq!(base_for(&[first, with_manifest(series_in(LATER, &[base(50)]), 1, 9_000)], Target::End), Ok(50));
    }

    #[test]
    fn a_stamp_of_a_wrong_clock_brings_no_later_write_and_hides_no_end() {
        let stamped = |name, unix_s| match name {
            ObjectName::Base(base) => ObjectName::Base(BaseName { unix_s, ..base }),
            ObjectName::Log(log) => ObjectName::Log(crate::names::LogName { unix_s, ..log }),
        };
        let plan = |all_series: &[StoredSeries], unix_s| {
            let plan = Selector::new(Target::Time(unix_s), 10_000).plan(all_series).ok()?;
            Some((plan.base.index, plan.cutoff?.index, plan.warning.is_some()))
        };
        let series = |more: &[ObjectName], covered_s| {
            with_manifest(series_in(DIRECTORY, &[&[base(10), log(11, 20)], more].concat()), 1, covered_s)
        };

        assert_eq!(
            plan(&[series(&[log(21, 30), log(31, 40), stamped(base(40), 7)], 300)], 250),
            Some((10, 20, false)),
            "a copy"
        );
        assert_eq!(plan(&[series(&[stamped(log(21, 30), 7)], 7)], 250), Some((10, 20, true)), "the last upload");
        assert_eq!(plan(&[series(&[log(21, 30), stamped(log(31, 40), 240)], 300)], 250), Some((10, 20, true)), "twice");
        let behind = with_manifest(series_in(LATER, &[stamped(base(50), 7)]), 1, 9_000);
        let mut ended = series(&[log(21, 30)], 300);
        ended.manifest.as_mut().unwrap().has_ended = true;
        assert_eq!(plan(&[ended, behind], 250), Some((10, 20, false)), "an order");

        let blip = [series(&[stamped(log(21, 30), 90_000), log(31, 40)], 400)];
        assert_eq!([410, 8_000].map(|unix_s| plan(&blip, unix_s)), [Some((10, 40, true)), None]);
    }

    #[test]
    fn a_second_cluster_is_taken_only_if_it_follows_the_first() {
        let second = with_manifest(series_in(LATER, &[base(50)]), 2, 9_000);
        let first = |covered_unix_s| with_manifest(series_in(DIRECTORY, &[base(10)]), 1, covered_unix_s);

        let plan = Selector::new(Target::End, 10_000).plan(&[first(400), second.clone()]).unwrap();
        assert!(plan.base.index == 50 && plan.other_cluster_note.is_some());
        let oldest = with_manifest(series_in("2026-11-20T14-30-01.000-0000000000000003", &[base(5)]), 3, 100);
        let plan = Selector::new(Target::End, 10_000).plan(&[oldest, first(400), second.clone()]).unwrap();
        assert!(plan.other_cluster_note.unwrap().ends_with("shows it and 1 more."));

        let restored = [
            first(400),
            with_manifest(
                series_in(LATER, &[ObjectName::Base(BaseName { index: 3, revision: 10, unix_s: 500 })]),
                2,
                9_000,
            ),
        ];
        assert!(base_for(&restored, Target::Revision(10)).unwrap_err().to_string().contains("several clusters"));

        let both = [first(600), second.clone()];
        assert!(base_for(&both, Target::End).unwrap_err().to_string().contains("several clusters"));
        let chosen = Selector { series_prefix: DIRECTORY.to_owned(), ..Selector::new(Target::End, 10_000) };
        assert_eq!(chosen.plan(&both).unwrap().base.index, 10);

        let forked = [first(600), with_manifest(series_in(LATER, &[base(50)]), 1, 9_000)];
        assert!(base_for(&forked, Target::End).unwrap_err().to_string().contains("several clusters"));

        let not_heard_of_yet = Selector::new(Target::End, 510).plan(&[first(490), second]);
        assert!(not_heard_of_yet.is_err());
    }
}
