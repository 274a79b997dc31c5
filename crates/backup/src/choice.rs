//! Chooses the backup series and the copy that lead to the requested restore point, or says why there is none.
//!
//! Invariant: a plan that may lead to another restore point or cluster than the requested one says so in [`Plan::doubt`].

use crate::catalog::{Run, Stretch};
use crate::horizon::{self, Horizon};
use crate::manifest::SILENCE_S_MAX;
use crate::names::{BaseName, Name};
pub use crate::target::Target;
use quorate_go_compat::Timestamp;
use quorate_store::meta::times::after;
use std::collections::BTreeSet;

/// A series may go on for so long after the next one of its cluster has begun, s.
const HAND_OVER_S_MAX: i64 = 5;

/// The warning for a restore to a time that the members' clocks passed more than once.
pub const WRONG_CLOCKS: &str =
    "The members' clocks were set back, so this time is uncertain. Check the result, or name a revision.";

/// A request for one restore point of a backup.
#[derive(Clone, Debug)]
pub struct Selector {
    /// The restore point.
    pub target: Target,
    /// The beginning of a series' name; empty: any.
    pub series: String,
    /// The current time, s since 1970.
    pub now_s: i64,
    /// Objects that a plan must avoid, because an earlier attempt failed on them.
    pub excluded: BTreeSet<String>,
}

/// A restore point, and the copy of the store from which it is restored.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The series, with the objects that may be used.
    pub run: Run,
    /// The copy of the store from which the restore starts.
    pub base: BaseName,
    /// The stretch that contains the copy and the restore point.
    pub stretch: Stretch,
    /// The restore point.
    pub target: Target,
    /// If the target is a time, the log position up to which all entries are known to be earlier.
    pub horizon: Option<Horizon>,
    /// A warning for the user if the result may differ from the requested restore point.
    pub doubt: Option<String>,
    /// A note for the user if another cluster has backed up to the same storage.
    pub others: Option<String>,
}

impl Plan {
    /// Whether the wanted revision is only guessed to be in the open end of the stretch, and a later recovery has begun
    /// below it. A recovery begins beyond every revision before it, so the guess is then wrong.
    fn is_overtaken(&self, runs: &[&Run]) -> bool {
        let Target::Revision(wanted) = self.target else { return false };
        let has_begun_below = |run: &&Run| {
            let timeline = run.manifest.as_ref().and_then(|manifest| manifest.timeline);
            let is_between = |base: &BaseName| self.stretch.revision < base.revision && base.revision <= wanted;
            let is_next = run.directory > self.run.directory && run.lineage() != self.run.lineage();
            is_next
                && timeline.is_some_and(|timeline| timeline.is_recovery)
                && run.bases.first().is_some_and(is_between)
        };
        runs.iter().any(has_begun_below)
    }
}

impl Selector {
    /// Creates a selector that searches all series.
    pub fn new(target: Target, now_s: i64) -> Self {
        Self { target, series: String::new(), now_s, excluded: BTreeSet::new() }
    }

    /// Plans a restore from the newest series that has the restore point. The error is a message for the user.
    pub fn plan(&self, runs: &[Run]) -> Result<Plan, String> {
        let runs: Vec<&Run> = runs.iter().filter(|run| run.directory.starts_with(&self.series)).collect();
        let Some(&newest) = runs.last() else {
            let of_series =
                if self.series.is_empty() { String::new() } else { format!(" in backup series {}", self.series) };
            return Err(format!("there is no whole copy of a store{of_series}"));
        };

        // A later series has later changes, so the end is never that of an earlier one.
        let candidates = if self.target == Target::End { &[newest][..] } else { &runs };
        // An object that the members found damaged may still hold the restore point in its sound part.
        let plan_in = |run: &Run| self.plan_in(run, self.horizon_in(run, &runs));
        let found = candidates.iter().rev().find_map(|run| plan_in(&run.sound()).or_else(|| plan_in(run)));
        let found = found.or_else(|| self.plan_beyond(&newest.sound(), self.horizon_in(newest, &runs)?));

        let lineage = found.as_ref().map_or(newest, |plan| &plan.run).lineage();
        let is_named = found.as_ref().is_some_and(|plan| plan.run.manifest.is_some());
        let has_it_too = |run: &&Run| {
            run.lineage() != lineage
                && run.manifest.is_some()
                && plan_in(run).is_some_and(|plan| !plan.is_overtaken(&runs))
        };
        // A restored cluster has the revision that it began with, and goes on with the numbers of its original.
        let is_twice = is_named && self.target != Target::End && runs.iter().any(has_it_too);
        // Members that lost their volumes may have bootstrapped an empty cluster under another token.
        let began_empty = newest.manifest.as_ref().is_some_and(|manifest| manifest.began_empty);
        let is_unrelated = self.target == Target::End && began_empty && runs.iter().any(|run| run.lineage() != lineage);
        if is_twice || is_unrelated || has_rival(&runs, lineage, self.now_s) {
            let choices: String = runs
                .iter()
                .map(|run| format!("\n  --order={}  {}{}", run.directory, owner(run), end_of(run)))
                .collect();
            return Err(format!("several clusters have backed up to this destination. Choose:{choices}"));
        }

        let plan = found.ok_or_else(|| self.explain(&runs))?;
        let other = runs.iter().rfind(|run| run.lineage() != lineage && run.manifest.is_some());
        let others = other.map(|run| format!("The destination also holds series {}, {}.", run.directory, owner(run)));
        Ok(Plan { others, ..plan })
    }

    fn usable(&self, run: &Run) -> Run {
        run.only(|path| !self.excluded.contains(path))
    }

    /// The horizon of a wanted time, if it lies in this series of its lineage.
    fn horizon_in(&self, run: &Run, runs: &[&Run]) -> Option<Horizon> {
        let Target::Time(wanted) = self.target else { return None };
        let lineage = runs.iter().copied().filter(|other| other.lineage() == run.lineage());
        horizon::find(lineage, wanted).filter(|horizon| horizon.directory == run.directory)
    }

    fn plan_in(&self, whole: &Run, horizon: Option<Horizon>) -> Option<Plan> {
        let (end, run) = (whole.end(), self.usable(whole));
        let stretch = run.stretches().into_iter().rfind(|stretch| match self.target {
            Target::End => stretch.last >= end,
            Target::Revision(wanted) => {
                stretch.from.revision <= wanted && (wanted <= stretch.revision || stretch.is_open)
            }
            Target::Time(wanted) => horizon.as_ref().is_some_and(|horizon| covers(&run, stretch, horizon, wanted)),
        })?;

        let ends_early = stretch.last < end && self.target == Target::Revision(stretch.revision) && !stretch.is_open;
        let doubt = ends_early.then(|| {
            let until = time(stretch.until_s);
            format!("The backup has a gap after {until}. Users, leases and v2 keys are as they were then.")
        });
        let is_uncertain = horizon.as_ref().is_some_and(|horizon| horizon.is_set_back || horizon.follows_jump);
        Some(self.plan_of(run, stretch, horizon, doubt.or_else(|| is_uncertain.then(|| WRONG_CLOCKS.to_owned()))))
    }

    /// A time shortly after the last sign of a series that goes on. Most likely nothing has changed since.
    fn plan_beyond(&self, whole: &Run, horizon: Horizon) -> Option<Plan> {
        let Target::Time(wanted) = self.target else { return None };
        let run = self.usable(whole);
        let stretch =
            run.stretches().pop().filter(|stretch| stretch.last >= whole.end() && stretch.until_s < wanted)?;
        // Without a manifest, nothing tells an idle cluster from a dead one.
        if run.manifest.as_ref().is_some_and(|manifest| manifest.has_ended || wanted > stretch.until_s + SILENCE_S_MAX)
        {
            return None;
        }

        let (until, asked) = (time(stretch.until_s), time(wanted));
        let doubt = Some(format!("The backup ends at {until}. It lacks whatever changed between then and {asked}."));
        (stretch.from.index <= horizon.index).then(|| self.plan_of(run, stretch, Some(horizon), doubt))
    }

    /// The plan with the newest copy of a stretch that is not later than the restore point.
    fn plan_of(&self, run: Run, stretch: Stretch, horizon: Option<Horizon>, doubt: Option<String>) -> Plan {
        let is_before = |base: &&BaseName| match self.target {
            Target::End => true,
            Target::Revision(revision) => base.revision <= revision,
            Target::Time(_) => horizon.as_ref().is_some_and(|horizon| base.index <= horizon.index),
        };
        let mut inside = run.bases.iter().filter(|base| (stretch.from.index..=stretch.last).contains(&base.index));
        let base = inside.rfind(is_before).copied().unwrap_or(stretch.from);
        assert!(is_before(&&base), "a restore starts from a copy that is not later than its target");
        Plan { run, base, stretch, target: self.target, horizon, doubt, others: None }
    }

    /// Names the restore points that are nearest to the wanted one.
    fn explain(&self, runs: &[&Run]) -> String {
        let stretches: Vec<Stretch> = runs.iter().flat_map(|run| self.usable(&run.sound()).stretches()).collect();
        let is_earlier = |stretch: &&Stretch| match self.target {
            Target::End => true,
            Target::Revision(wanted) => stretch.revision < wanted,
            Target::Time(wanted) => stretch.until_s < wanted,
        };
        let earlier = stretches.iter().rfind(is_earlier);
        let earlier = earlier.map(|stretch| (stretch.revision, restore_point(stretch.revision, stretch.until_s)));
        let later = stretches.iter().find(|stretch| !is_earlier(stretch));
        let later = later.map(|stretch| restore_point(stretch.from.revision, stretch.since_s()));

        match (earlier, later) {
            (None, None) => "there is no whole copy of a store".to_owned(),
            (None, Some(later)) => format!("the oldest restore point is {later}"),
            (Some((_, earlier)), Some(later)) => format!("the backup has a gap between {earlier} and {later}"),
            (Some((revision, earlier)), None) if self.target == Target::End => format!(
                "the newest part of the backup is missing, damaged or still on its way: it leads only to {earlier}. --to={revision} restores that"
            ),
            (Some((_, earlier)), None) => format!("the backup leads only to {earlier}"),
        }
    }
}

/// Whether a stretch holds the horizon, and reaches the time. Behind a clock that was set back, no stamp can show the
/// latter.
fn covers(run: &Run, stretch: &Stretch, horizon: &Horizon, wanted_s: i64) -> bool {
    let reaches = |&(index, stamp_s, is_complete): &(u64, i64, bool)| {
        is_complete && (horizon.index..=stretch.last).contains(&index) && after(stamp_s) >= wanted_s
    };
    (stretch.from.index..=stretch.last).contains(&horizon.index)
        && (stretch.until_s >= wanted_s || horizon.is_set_back || horizon::stamps(run).iter().any(reaches))
}

/// Returns whether another cluster was backed up at the same time as `lineage`. A cluster that began after the lineage
/// ended is a successor, and does not count.
pub fn has_rival(runs: &[&Run], lineage: u64, now_s: i64) -> bool {
    // A restored cluster knocks at the earlier series of its kin, so the silent ones have ended.
    let was_asked = |run: &Run| {
        let later = runs.iter().filter(|other| other.directory > run.directory && other.lineage() != run.lineage());
        later.filter_map(|other| other.manifest.as_ref()).any(|manifest| run.is_kin_to(&manifest.ancestors))
    };
    let span = |runs: &mut dyn Iterator<Item = &&Run>| {
        let stamps = runs.flat_map(|run| signs_of_life(run, if was_asked(run) { i64::MAX } else { now_s }));
        stamps.fold((i64::MAX, i64::MIN), |(first, last), stamp| (first.min(stamp), last.max(stamp)))
    };
    let span_of = |lineage: u64| span(&mut runs.iter().filter(|run| run.lineage() == lineage));
    let (first, last) = span_of(lineage);
    let others: BTreeSet<u64> = runs.iter().map(|run| run.lineage()).filter(|&other| other != lineage).collect();
    let overlaps = others.into_iter().map(span_of).any(|other| first < other.1 && other.0 < last);

    // A cluster on a copy of a data directory inherits the lineage. It shows by a series that outlives the beginning of the next.
    let own: Vec<&Run> = runs.iter().copied().filter(|run| run.lineage() == lineage).collect();
    let has_forked = own.windows(2).any(|pair| {
        let outlives = |covered_s: i64| covered_s - HAND_OVER_S_MAX > span(&mut pair[1..].iter()).0;
        pair[0].manifest.as_ref().is_some_and(|manifest| !manifest.has_ended && outlives(manifest.covered_unix_s))
    });
    overlaps || has_forked
}

/// The times at which a series' cluster ran.
fn signs_of_life(run: &Run, now_s: i64) -> impl Iterator<Item = i64> + '_ {
    let told = run.manifest.as_ref().filter(|manifest| manifest.covered_unix_s > 0).map(|manifest| {
        let may_go_on = !manifest.has_ended && now_s <= manifest.covered_unix_s + SILENCE_S_MAX;
        if may_go_on { manifest.covered_unix_s + SILENCE_S_MAX } else { manifest.covered_unix_s }
    });
    let stamps = run.names().map(|name| match name {
        Name::Base(base) => base.unix_s,
        Name::Log(log) => log.unix_s,
    });
    stamps.chain(told)
}

/// Describes the cluster that wrote a series, for messages.
pub fn owner(run: &Run) -> String {
    match &run.manifest {
        Some(manifest) => format!("cluster {:x} (member {:?})", manifest.cluster_id, manifest.member_name),
        None => "a cluster that it does not name".to_owned(),
    }
}

fn end_of(run: &Run) -> String {
    let last = run.sound().stretches().pop();
    last.map_or_else(String::new, |stretch| format!(", up to {}", restore_point(stretch.revision, stretch.until_s)))
}

/// Formats a time in the form that `--to` accepts.
pub fn time(unix_s: i64) -> String {
    Timestamp::of_unix_s(unix_s).to_seconds()
}

fn restore_point(revision: i64, unix_s: i64) -> String {
    format!("revision {revision} at {}", time(unix_s))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::tests::{DIRECTORY, base, log, run_in};
    use quorate_proto::quoratepb::{BackupManifest, Timeline};

    const LATER: &str = "2026-11-22T14-30-01.000-00000000000000cd";

    fn told(mut run: Run, lineage: u64, covered_unix_s: i64) -> Run {
        run.manifest = Some(BackupManifest { lineage, covered_unix_s, index: run.end(), ..BackupManifest::default() });
        run
    }

    fn base_for(runs: &[Run], target: Target) -> Result<u64, String> {
        Selector::new(target, 10_000).plan(runs).map(|plan| plan.base.index)
    }

    #[test]
    fn a_moment_in_a_gap_is_refused() {
        let runs = [run_in(DIRECTORY, &[base(10), log(11, 30), log(40, 50), base(45), log(51, 60)])];
        for (target, index) in [(Target::End, 45), (Target::Revision(45), 45), (Target::Time(451), 45)] {
            assert_eq!(base_for(&runs, target), Ok(index));
        }
        assert_eq!([Target::Revision(30), Target::Time(301)].map(|target| base_for(&runs, target)), [Ok(10), Ok(10)]);

        for target in [Target::Revision(44), Target::Time(302), Target::Time(450)] {
            assert!(base_for(&runs, target).unwrap_err().contains("gap between revision 30"), "{target:?}");
        }
        assert!(base_for(&runs, Target::Time(100)).unwrap_err().contains("oldest restore point is revision 10"));
        assert!(base_for(&runs, Target::Revision(61)).unwrap_err().contains("leads only to revision 60"));
    }

    #[test]
    fn the_end_is_refused_if_anything_before_it_is_lost() {
        let whole = told(run_in(DIRECTORY, &[base(10), log(11, 20), base(20), log(21, 30), log(31, 40)]), 1, 400);
        let without = |name: Name| [whole.only(|path| path != name.path(DIRECTORY))];
        assert_eq!(base_for(&without(base(20)), Target::End), Ok(10));
        for (lost, left) in [(log(21, 30), "--to=20"), (log(31, 40), "--to=30")] {
            assert!(base_for(&without(lost), Target::End).unwrap_err().contains(left));
        }

        let begun = told(run_in(LATER, &[log(45, 50)]), 1, 500);
        assert!(base_for(&[whole, begun], Target::End).unwrap_err().contains("--to=40"));
    }

    #[test]
    fn a_time_after_the_end_is_doubted_or_refused() {
        let mut runs = [told(run_in(DIRECTORY, &[base(10), log(11, 20)]), 1, 900)];
        let is_doubted = |runs: &[Run], unix_s| {
            Selector::new(Target::Time(unix_s), 0).plan(runs).map(|plan| plan.doubt.is_some()).ok()
        };
        assert_eq!(
            [900, 930, 901 + SILENCE_S_MAX].map(|unix_s| is_doubted(&runs, unix_s)),
            [Some(false), Some(true), None]
        );

        runs[0].manifest.as_mut().unwrap().has_ended = true;
        assert_eq!(is_doubted(&runs, 901), None);
    }

    #[test]
    fn the_end_follows_a_child_and_asks_about_a_cluster_that_began_empty() {
        let parent = |covered_unix_s| told(run_in(DIRECTORY, &[base(10)]), 1, covered_unix_s);
        let second = |change: fn(&mut BackupManifest)| {
            let mut run = told(run_in(LATER, &[base(50)]), 2, 505);
            change(run.manifest.as_mut().unwrap());
            run
        };
        let end = |runs: &[Run], now_s| Selector::new(Target::End, now_s).plan(runs).map(|plan| plan.base.index);

        let child = second(|manifest| manifest.ancestors = vec![1]);
        assert_eq!(end(&[parent(499), child.clone()], 510), Ok(50));
        assert!(end(&[parent(509), child], 510).is_err(), "the parent still runs");
        let stranger = second(|manifest| manifest.began_empty = true);
        assert!(end(&[parent(200), stranger], 90_000).unwrap_err().contains("up to revision 10"));
    }

    #[test]
    fn recoveries_that_follow_each_other_need_no_choice() {
        let recovered = |directory, lineage, index, covered_unix_s| {
            let mut run = told(run_in(directory, &[base(index)]), lineage, covered_unix_s);
            let manifest = run.manifest.as_mut().unwrap();
            (manifest.ancestors, manifest.timeline) =
                (vec![1], Some(Timeline { is_recovery: true, ..Timeline::default() }));
            run
        };
        // The last member has uploaded without a quorum, so the name does not tell the last revision.
        let open_end = Name::Log(crate::names::LogName { first: 11, last: 12, revision: 0, unix_s: 490 });
        let parent = told(run_in(DIRECTORY, &[base(10), open_end]), 1, 490);
        let third = "2026-11-23T14-30-01.000-00000000000000ef";
        let runs = |covered_s| [parent.clone(), recovered(LATER, 2, 50, covered_s), recovered(third, 3, 60, 605)];
        let index = |runs: &[Run], target| Selector::new(target, 610).plan(runs).map(|plan| plan.base.index);

        let targets = [Target::End, Target::Revision(60), Target::Revision(50), Target::Revision(11)];
        assert_eq!(targets.map(|target| index(&runs(590), target)), [60, 60, 50, 10].map(Ok));
        assert!(index(&runs(609), Target::End).is_err(), "the first recovery still runs");
    }

    #[test]
    fn an_order_that_ended_is_no_rival_of_the_next_even_if_the_clock_went_back() {
        let mut first = told(run_in(DIRECTORY, &[base(10)]), 1, 600);
        first.manifest.as_mut().unwrap().has_ended = true;
        assert_eq!(base_for(&[first, told(run_in(LATER, &[base(50)]), 1, 9_000)], Target::End), Ok(50));
    }

    #[test]
    fn a_stamp_of_a_wrong_clock_brings_no_later_write_and_hides_no_end() {
        let stamped = |name, unix_s| match name {
            Name::Base(base) => Name::Base(BaseName { unix_s, ..base }),
            Name::Log(log) => Name::Log(crate::names::LogName { unix_s, ..log }),
        };
        let plan = |runs: &[Run], unix_s| {
            let plan = Selector::new(Target::Time(unix_s), 10_000).plan(runs).ok()?;
            Some((plan.base.index, plan.horizon?.index, plan.doubt.is_some()))
        };
        let series = |more: &[Name], covered_s| {
            told(run_in(DIRECTORY, &[&[base(10), log(11, 20)], more].concat()), 1, covered_s)
        };

        assert_eq!(
            plan(&[series(&[log(21, 30), log(31, 40), stamped(base(40), 7)], 300)], 250),
            Some((10, 20, false)),
            "a copy"
        );
        assert_eq!(plan(&[series(&[stamped(log(21, 30), 7)], 7)], 250), Some((10, 20, true)), "the last upload");
        assert_eq!(plan(&[series(&[log(21, 30), stamped(log(31, 40), 240)], 300)], 250), Some((10, 20, true)), "twice");
        let behind = told(run_in(LATER, &[stamped(base(50), 7)]), 1, 9_000);
        let mut ended = series(&[log(21, 30)], 300);
        ended.manifest.as_mut().unwrap().has_ended = true;
        assert_eq!(plan(&[ended, behind], 250), Some((10, 20, false)), "an order");

        let blip = [series(&[stamped(log(21, 30), 90_000), log(31, 40)], 400)];
        assert_eq!([410, 8_000].map(|unix_s| plan(&blip, unix_s)), [Some((10, 40, true)), None]);
    }

    #[test]
    fn a_second_cluster_is_taken_only_if_it_follows_the_first() {
        let second = told(run_in(LATER, &[base(50)]), 2, 9_000);
        let first = |covered_unix_s| told(run_in(DIRECTORY, &[base(10)]), 1, covered_unix_s);

        let plan = Selector::new(Target::End, 10_000).plan(&[first(400), second.clone()]).unwrap();
        assert!(plan.base.index == 50 && plan.others.is_some());

        let restored = [
            first(400),
            told(run_in(LATER, &[Name::Base(BaseName { index: 3, revision: 10, unix_s: 500 })]), 2, 9_000),
        ];
        assert!(base_for(&restored, Target::Revision(10)).unwrap_err().contains("several clusters"));

        let both = [first(600), second.clone()];
        assert!(base_for(&both, Target::End).unwrap_err().contains("several clusters"));
        let chosen = Selector { series: DIRECTORY.to_owned(), ..Selector::new(Target::End, 10_000) };
        assert_eq!(chosen.plan(&both).unwrap().base.index, 10);

        let forked = [first(600), told(run_in(LATER, &[base(50)]), 1, 9_000)];
        assert!(base_for(&forked, Target::End).unwrap_err().contains("several clusters"));

        let not_heard_of_yet = Selector::new(Target::End, 510).plan(&[first(490), second]);
        assert!(not_heard_of_yet.is_err());
    }
}
