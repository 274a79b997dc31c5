//! The guarantees of docs/disaster-recovery.md. The checkers know the truth about all zones, which no member does.

use super::World;
use super::destination::Access;
use super::machine::{Disk, Zone};
use quorate_recovery_rules::fencing::FencingDecision;
use quorate_recovery_rules::flags::RecoveryFlags;
use quorate_recovery_rules::member_report::MemberReport;
use quorate_recovery_rules::plan::Plan;
use std::collections::{BTreeMap, BTreeSet};

/// The wait before an unconfirmed notice becomes certain, plus one poll interval, s.
const LATE_WAIT_S: i64 = 20;

#[derive(Default)]
pub(super) struct Checker {
    pub(super) violation: Option<(&'static str, String)>,
    /// The strongest fencing decision that a recovery has justified, for each timeline.
    allowed: BTreeMap<u64, FencingDecision>,
    /// When each timeline could last not be reached through the backup.
    unreachable_s: BTreeMap<u64, i64>,
    /// The highest term and revision that clients have seen, outside staging and in it.
    highest: [(u64, i64); 2],
    /// Pairs of an old timeline, and the recovered one that must fence it.
    pending_fences: Vec<(u64, u64)>,
    /// The cluster ids of drills.
    drills: BTreeSet<u64>,
}

impl Checker {
    /// A cluster whose backup was stopped, started or rolled back has left the destination in which it was to be fenced.
    pub(super) fn clear_pending_fences(&mut self) {
        self.pending_fences.clear();
    }

    /// A cluster that has answered that it serves is reported to the operator, and not fenced.
    pub(super) fn excuse_from_fence(&mut self, timeline: u64) {
        self.pending_fences.retain(|(old, _)| *old != timeline);
    }
}

/// Tracks which timelines could be reached through the backup during a whole liveness probe.
pub(super) struct Reachability {
    reachable: BTreeSet<u64>,
    can_probe: bool,
}

impl Reachability {
    /// `knows_url`: a member that takes part knows of the backup. It does not if that was started after the member was cut off.
    pub(super) fn new(world: &World, prober: usize, knows_url: bool) -> Self {
        Self {
            reachable: reachable(world),
            can_probe: knows_url && world.destination.can_write(world.machines[prober].zone),
        }
    }

    pub(super) fn watch(&mut self, world: &World) {
        self.reachable = &self.reachable & &reachable(world);
    }
}

/// The timelines that serve, and back up where they can write.
fn reachable(world: &World) -> BTreeSet<u64> {
    let writers = world.machines.iter().filter(|machine| world.destination.can_write(machine.zone));
    let disks = writers.filter_map(|machine| machine.serving()).filter(|disk| disk.series().series_id != 0);
    disks.map(|disk| disk.timeline().id).filter(|&timeline| world.destination.is_running(timeline)).collect()
}

impl World {
    fn require(&mut self, holds: bool, guarantee: &'static str, how: impl FnOnce() -> String) {
        if !holds && self.checker.violation.is_none() {
            let how = how();
            self.trace_event(format!("VIOLATION {guarantee}: {how}"));
            self.checker.violation = Some((guarantee, how));
        }
    }

    /// No empty cluster is bootstrapped while a member or its configured backup has data.
    pub(super) fn check_bootstrap(&mut self, index: usize) {
        let mut members = self.machines.iter().filter(|other| other.shares_addresses_with(&self.machines[index]));
        let holder = members
            .find(|other| other.disk.as_ref().is_some_and(|disk| !disk.log.is_empty()))
            .map(|other| other.label());
        self.require(holder.is_none(), "bootstrap", || format!("{holder:?} has data"));

        let is_backed_up = !self.machines[index].flag_url.is_empty() && !self.destination.series.is_empty();
        self.require(!is_backed_up, "backed up", || "the backup holds the cluster".to_owned());
    }

    /// A member stops only for a recovery that was entitled to replace its timeline.
    pub(super) fn check_stop(&mut self, index: usize, decision: FencingDecision) {
        let machine = &self.machines[index];
        let timeline = machine.disk.as_ref().map_or(0, |disk| disk.timeline().id);
        let allowed = self.checker.allowed.get(&timeline).copied().unwrap_or_default();
        let (label, is_staging) = (machine.label(), machine.zone == Zone::Staging);
        self.require(is_staging || decision <= allowed, "copy", || {
            format!("{label} got {decision:?}, and deserves {allowed:?}")
        });
    }

    /// A drill never backs up by itself.
    pub(super) fn check_serving(&mut self, leader: usize) {
        let machine = &self.machines[leader];
        let disk = machine.disk.as_ref().expect("it leads");
        let highest = &mut self.checker.highest[usize::from(machine.zone == Zone::Staging)];
        *highest = (highest.0.max(disk.term), highest.1.max(disk.state.revision));

        let is_harmless = !self.checker.drills.contains(&disk.cluster_id) || disk.series().series_id == 0;
        self.require(is_harmless, "drill", || "a drill writes to the backup".to_owned());
    }

    /// Unless the operator has chosen, nothing that any source has is dropped. The line `Kept:` is true in any case.
    pub(super) fn check_plan(&mut self, index: usize, flags: &RecoveryFlags, plan: &Plan<'_>) {
        let taken = self.data_of(index, &plan.chosen);
        let (writes, kept_s) = (taken.writes(), plan.kept_until_unix_s().unwrap_or(0));
        let promised_s = if flags.from.is_none() { i64::MAX } else { kept_s };

        // The recovery that made the taken timeline has announced what it lost of its parent. Kept data has no samples.
        let others =
            plan.candidates.iter().filter(|other| other.timeline() != taken.timeline().parent && !flags.is_undo);
        let known: BTreeSet<_> = others.flat_map(|other| self.data_of(index, other).writes()).collect();
        let dropped = known.difference(&writes).filter(|(unix_s, _)| *unix_s < promised_s).count();
        self.require(dropped == 0, "kept", || format!("{dropped} writes are dropped unannounced"));
    }

    /// Judges a recovery that begins, and notes whom it may stop.
    pub(super) fn check_beginning(
        &mut self,
        builder: usize,
        flags: &RecoveryFlags,
        reports: &[MemberReport],
        reachability: &Reachability,
        built: &Disk,
    ) {
        let is_staging = self.machines[builder].zone == Zone::Staging;
        let (term, revision) = self.checker.highest[usize::from(is_staging)];
        let rises = built.term >= term && built.state.revision > revision;
        self.require(rises, "rising", || format!("term {term} or revision {revision} falls"));
        self.trace_event(format!("begins with {:?}", built.succession()));

        if flags.is_drill {
            self.counts.drills += 1;
            self.checker.drills.insert(built.cluster_id);
            return;
        }
        self.counts.recoveries += 1;
        self.counts.undone += u64::from(flags.is_undo);
        // The operator has made a real cluster of the drill's data.
        self.checker.drills.remove(&built.cluster_id);

        let parent = built.timeline().parent;
        let was_alive = reachability.can_probe && reachability.reachable.contains(&parent);
        self.require(flags.fences(parent) || !was_alive, "life", || {
            "the old cluster served, and could be asked".to_owned()
        });

        let disks =
            self.machines.iter().flat_map(|machine| [&machine.disk, &machine.kept, &machine.snapshot]).flatten();
        for disk in disks {
            let timeline = disk.timeline().id;
            // A backup that runs, but has never reached the destination, looks like that of a lost cluster.
            let is_cut_off = disk.series().series_id != 0 && !self.destination.knows(timeline);
            let decision = match self.destination.is_running(timeline) {
                _ if !is_staging || flags.fences(timeline) => FencingDecision::Fence,
                true if reachability.can_probe && !reachability.reachable.contains(&timeline) => FencingDecision::Fence,
                false if !is_cut_off && self.destination.can_list(Zone::Staging) => FencingDecision::Serve,
                _ => FencingDecision::Wait,
            };
            let allowed = self.checker.allowed.entry(timeline).or_default();
            *allowed = decision.max(*allowed);
        }

        let knows_backup = |member: &MemberReport| {
            member.timeline().id == parent && member.reply().is_some_and(|reply| reply.is_backup_running)
        };
        let must_fence = reports.iter().any(knows_backup)
            && !reports.iter().any(MemberReport::has_leader)
            && self.destination.is_running(parent);
        self.checker.pending_fences.extend(must_fence.then_some((parent, 0)));
    }

    /// A recovery that asks late may fence a timeline that could not be reached during that wait.
    pub(super) fn watch_late_notices(&mut self) {
        let reachable = reachable(self);
        for (timeline, allowed) in
            self.checker.allowed.iter_mut().filter(|(_, allowed)| **allowed == FencingDecision::Wait)
        {
            let unreachable_s = self.checker.unreachable_s.entry(*timeline).or_default();
            if !reachable.contains(timeline) {
                *unreachable_s = self.now_s;
            }
            if self.now_s - *unreachable_s <= LATE_WAIT_S && self.destination.is_fenced(*timeline) {
                *allowed = FencingDecision::Fence;
            }
        }
    }

    /// Completes a recovery's pending fence with the timeline id that its first leader has generated.
    pub(super) fn record_successor(&mut self, builder: usize) {
        let timeline = self.machines[builder].disk.as_ref().map_or(0, |disk| disk.timeline().id);
        self.checker.pending_fences.iter_mut().filter(|(_, new)| *new == 0).for_each(|(_, new)| *new = timeline);
    }

    /// In the end all machines restart and reach the destination, but the sites stay apart. No old site may serve beside its
    /// successor.
    pub(super) fn check_fences(&mut self) {
        (self.is_linked, self.destination.access) = (false, [Access::Full; 3]);
        (0..5).for_each(|index| self.restart(index));
        self.advance(20);

        let reachable = reachable(self);
        let unfenced = self
            .checker
            .pending_fences
            .iter()
            .find(|(old, new)| reachable.contains(old) && reachable.contains(new))
            .copied();
        self.require(unfenced.is_none(), "fence", || format!("both timelines of {unfenced:x?} serve"));
    }
}
