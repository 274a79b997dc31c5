//! The guarantees of docs/disaster-recovery.md. The checkers know the truth about all zones, which no member does.

use super::World;
use super::destination::Access;
use super::machine::{Disk, Zone};
use quorate_recovery_rules::plan::Plan;
use quorate_recovery_rules::request::Request;
use quorate_recovery_rules::standing::Verdict;
use quorate_recovery_rules::survey::Seen;
use std::collections::{BTreeMap, BTreeSet};

/// The wait before an unconfirmed notice becomes certain, and one look, s.
const LATE_WAIT_S: i64 = 20;

#[derive(Default)]
pub(super) struct Checker {
    pub(super) violation: Option<(&'static str, String)>,
    /// The strongest verdict that a recovery has justified, for each timeline.
    allowed: BTreeMap<u64, Verdict>,
    /// When each timeline could last not be reached through the backup.
    unreachable_s: BTreeMap<u64, i64>,
    /// The highest term and revision that clients have seen, outside staging and in it.
    highest: [(u64, i64); 2],
    /// Pairs of an old timeline, and the recovered one that must fence it.
    debts: Vec<(u64, u64)>,
    /// The cluster ids of drills.
    drills: BTreeSet<u64>,
}

impl Checker {
    /// A cluster whose backup was stopped, started or rolled back has left the destination in which it was to be fenced.
    pub(super) fn forget_debts(&mut self) {
        self.debts.clear();
    }

    /// A cluster that has answered that it serves is reported to the operator, and not fenced.
    pub(super) fn forgive(&mut self, timeline: u64) {
        self.debts.retain(|(old, _)| *old != timeline);
    }
}

/// Follows which timelines could be reached through the backup during an inquiry.
pub(super) struct Witness {
    reachable: BTreeSet<u64>,
    can_ask: bool,
}

impl Witness {
    /// `knows_url`: a member that takes part knows of the backup. It does not if that was started after the member was cut off.
    pub(super) fn new(world: &World, visitor: usize, knows_url: bool) -> Self {
        Self {
            reachable: reachable(world),
            can_ask: knows_url && world.destination.can_write(world.machines[visitor].zone),
        }
    }

    pub(super) fn watch(&mut self, world: &World) {
        self.reachable = &self.reachable & &reachable(world);
    }
}

/// The timelines that serve, and back up where they can write.
fn reachable(world: &World) -> BTreeSet<u64> {
    let writers = world.machines.iter().filter(|machine| world.destination.can_write(machine.zone));
    let disks = writers.filter_map(|machine| machine.serving()).filter(|disk| disk.series().run != 0);
    disks.map(|disk| disk.timeline().id).filter(|&timeline| world.destination.is_running(timeline)).collect()
}

impl World {
    fn require(&mut self, holds: bool, guarantee: &'static str, how: impl FnOnce() -> String) {
        if !holds && self.checker.violation.is_none() {
            let how = how();
            self.note(format!("VIOLATION {guarantee}: {how}"));
            self.checker.violation = Some((guarantee, how));
        }
    }

    /// No empty cluster is bootstrapped while a member has data.
    pub(super) fn check_bootstrap(&mut self, index: usize) {
        let mut members = self.machines.iter().filter(|other| other.shares_addresses_with(&self.machines[index]));
        let holder = members
            .find(|other| other.disk.as_ref().is_some_and(|disk| !disk.log.is_empty()))
            .map(|other| other.label());
        self.require(holder.is_none(), "bootstrap", || format!("{holder:?} has data"));
    }

    /// A member stops only for a recovery that was entitled to replace its timeline.
    pub(super) fn check_stop(&mut self, index: usize, verdict: Verdict) {
        let machine = &self.machines[index];
        let timeline = machine.disk.as_ref().map_or(0, |disk| disk.timeline().id);
        let allowed = self.checker.allowed.get(&timeline).copied().unwrap_or_default();
        let (label, is_staging) = (machine.label(), machine.zone == Zone::Staging);
        self.require(is_staging || verdict <= allowed, "copy", || {
            format!("{label} got {verdict:?}, and deserves {allowed:?}")
        });
    }

    /// A drill never backs up by itself.
    pub(super) fn check_serving(&mut self, leader: usize) {
        let machine = &self.machines[leader];
        let disk = machine.disk.as_ref().expect("it leads");
        let highest = &mut self.checker.highest[usize::from(machine.zone == Zone::Staging)];
        *highest = (highest.0.max(disk.term), highest.1.max(disk.state.revision));

        let is_harmless = !self.checker.drills.contains(&disk.cluster_id) || disk.series().run == 0;
        self.require(is_harmless, "drill", || "a drill writes to the backup".to_owned());
    }

    /// Unless the operator has chosen, nothing that any source has is dropped. The line `Kept:` is true in any case.
    pub(super) fn check_plan(&mut self, index: usize, request: &Request, plan: &Plan<'_>) {
        let taken = self.data_of(index, &plan.chosen);
        let (writes, kept_s) = (taken.writes(), plan.kept_until_unix_s().unwrap_or(0));
        let promised_s = if request.from.is_none() { i64::MAX } else { kept_s };

        // The recovery that made the taken timeline has announced what it lost of its parent. Kept data has no samples.
        let others =
            plan.candidates.iter().filter(|other| other.timeline() != taken.timeline().parent && !request.is_undo);
        let known: BTreeSet<_> = others.flat_map(|other| self.data_of(index, other).writes()).collect();
        let dropped = known.difference(&writes).filter(|(unix_s, _)| *unix_s < promised_s).count();
        self.require(dropped == 0, "kept", || format!("{dropped} writes are dropped unannounced"));
    }

    /// Judges a recovery that begins, and notes whom it may stop.
    pub(super) fn check_beginning(
        &mut self,
        builder: usize,
        request: &Request,
        seen: &[Seen],
        witness: &Witness,
        built: &Disk,
    ) {
        let is_staging = self.machines[builder].zone == Zone::Staging;
        let (term, revision) = self.checker.highest[usize::from(is_staging)];
        let rises = built.term >= term && built.state.revision > revision;
        self.require(rises, "rising", || format!("term {term} or revision {revision} falls"));
        self.note(format!("begins with {:?}", built.succession()));

        if request.is_drill {
            self.counts.drills += 1;
            self.checker.drills.insert(built.cluster_id);
            return;
        }
        self.counts.recoveries += 1;
        self.counts.undone += u64::from(request.is_undo);
        // The operator has made a real cluster of the drill's data.
        self.checker.drills.remove(&built.cluster_id);

        let parent = built.timeline().parent;
        let was_alive = witness.can_ask && witness.reachable.contains(&parent);
        self.require(request.fences(parent) || !was_alive, "life", || {
            "the old cluster served, and could be asked".to_owned()
        });

        let disks =
            self.machines.iter().flat_map(|machine| [&machine.disk, &machine.kept, &machine.snapshot]).flatten();
        for disk in disks {
            let timeline = disk.timeline().id;
            // A backup that runs, but has never reached the destination, looks like that of a lost cluster.
            let is_cut_off = disk.series().run != 0 && !self.destination.knows(timeline);
            let verdict = match self.destination.is_running(timeline) {
                _ if !is_staging || request.fences(timeline) => Verdict::Fence,
                true if witness.can_ask && !witness.reachable.contains(&timeline) => Verdict::Fence,
                false if !is_cut_off && self.destination.open(Zone::Staging).is_some() => Verdict::Serve,
                _ => Verdict::Wait,
            };
            let allowed = self.checker.allowed.entry(timeline).or_default();
            *allowed = verdict.max(*allowed);
        }

        let knows_backup = |member: &Seen| {
            member.timeline().id == parent && member.reply().is_some_and(|reply| reply.is_backup_running)
        };
        let is_owed =
            seen.iter().any(knows_backup) && !seen.iter().any(Seen::has_leader) && self.destination.is_running(parent);
        self.checker.debts.extend(is_owed.then_some((parent, 0)));
    }

    /// A recovery that asks late may fence a timeline that could not be reached during that wait.
    pub(super) fn watch_late_notices(&mut self) {
        let reachable = reachable(self);
        for (timeline, allowed) in self.checker.allowed.iter_mut().filter(|(_, allowed)| **allowed == Verdict::Wait) {
            let unreachable_s = self.checker.unreachable_s.entry(*timeline).or_default();
            if !reachable.contains(timeline) {
                *unreachable_s = self.now_s;
            }
            if self.now_s - *unreachable_s <= LATE_WAIT_S && self.destination.is_fenced(*timeline) {
                *allowed = Verdict::Fence;
            }
        }
    }

    /// Completes the debt of a recovery with the id that its first leader has drawn.
    pub(super) fn name_heir(&mut self, builder: usize) {
        let timeline = self.machines[builder].disk.as_ref().map_or(0, |disk| disk.timeline().id);
        self.checker.debts.iter_mut().filter(|(_, new)| *new == 0).for_each(|(_, new)| *new = timeline);
    }

    /// In the end all machines restart and reach the destination, but the sites stay apart. No old site may serve beside its heir.
    pub(super) fn check_fences(&mut self) {
        (self.is_linked, self.destination.access) = (false, [Access::Full; 3]);
        (0..5).for_each(|index| self.restart(index));
        self.pass(20);

        let reachable = reachable(self);
        let unpaid =
            self.checker.debts.iter().find(|(old, new)| reachable.contains(old) && reachable.contains(new)).copied();
        self.require(unpaid.is_none(), "fence", || format!("both timelines of {unpaid:x?} serve"));
    }
}
