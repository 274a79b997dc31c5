//! A third world: an etcd cluster whose members get Quorate as their program, in any order and with kills at any step.
//!
//! It runs the real rules of `quorate_recovery_rules::takeover`, whose polls are delayed and lost. etcd is reduced to Raft's rules
//! for elections, logs and membership changes (`etcd`). A member that has taken over or follows only answers polls, since
//! [`crate::world`] tests what it does next.

mod data;
mod etcd;
mod quorate;

use crate::random::Random;
use data::{Divergence, Fault};
use etcd::Entry;
use quorate::Process;
use quorate_proto::etcdserverpb::Member;
use quorate_proto::quoratepb::TakeoverCandidate;

/// The events of one run, before the operator changes all remaining members.
const EVENTS: u32 = 1_500;
/// The events that suffice for a takeover without faults.
const CALM_EVENTS: u32 = 3_000;

/// A bug that a checker must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Plant {
    /// A member counts only two voters, so a minority takes over.
    Minority,
    /// The lengths of the logs are compared without their terms.
    IgnoreTerms,
    /// The logs are not compared.
    AnyLog,
    /// A restarted member has forgotten its vote.
    ForgetVote,
    /// A vote leaves the directory open to etcd.
    StayOpen,
    /// A membership change in flight does not keep a member out.
    IgnoreChanges,
    /// A running member does not tell who has run with it.
    ForgetFollowers,
    /// Members compare their revisions, but not their keys.
    IgnoreValues,
    /// Members do not compare their users.
    IgnoreUsers,
    /// A voter that has not started yet counts as lost, without the operator's order.
    Hurry,
}

/// How often the things happened that the checkers judge.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Takeovers before the faults ended.
    pub takeovers: u64,
    /// Starts of etcd on a directory on which Quorate had waited.
    pub returns: u64,
    /// Starts of etcd on a closed directory.
    pub locked_out: u64,
    /// Returns of the whole cluster with closed directories.
    pub reopened: u64,
    pub moved_votes: u64,
    pub refusals: u64,
    pub membership_changes: u64,
    /// Takeovers beside a diverged member whose log ranks above the source's.
    pub passed_over: u64,
}

/// The outcome of a seed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// The first guarantee that was broken, and how.
    pub violation: Option<(&'static str, String)>,
    pub counts: Counts,
    /// What happened, up to the violation.
    pub trace: Vec<String>,
}

/// A member's data directory.
#[derive(Clone, Default)]
struct Disk {
    term: u64,
    log: Vec<Entry>,
    /// The number of entries that the member knows to be committed.
    commit: usize,
    /// The number of entries that its data file holds.
    applied: usize,
    fault: Option<Fault>,
    vote: Option<TakeoverCandidate>,
    is_closed: bool,
    /// Whether the member has taken over or follows.
    is_converted: bool,
}

enum Program {
    Stopped,
    Etcd { is_leader: bool },
    Quorate(Box<Process>),
}

struct Machine {
    disk: Disk,
    program: Program,
    /// Whether Quorate has run on the disk.
    was_changed: bool,
}

struct World {
    random: Random,
    plant: Option<Plant>,
    divergence: Divergence,
    /// The number of entries between two compactions.
    compaction_interval: usize,
    polls_per_step: u64,
    /// How many of etcd's proposals change its members.
    change_permille: u64,
    /// A machine's member id is its index plus one.
    machines: Vec<Machine>,
    /// The longest log that etcd has committed.
    committed: Vec<Entry>,
    /// The machine that has taken over.
    source: Option<usize>,
    report: Report,
}

/// Runs one seed.
pub fn run(seed: u64, plant: Option<Plant>) -> Report {
    let mut random = Random::new(seed);
    let (voters, learners) = (*random.pick(&[1, 2, 3, 3, 3, 4, 5, 5, 5]), random.below(3));
    let member =
        |id: u64| Member { id, peer_urls: vec![format!("http://m{id}")], is_learner: id > voters, ..Member::default() };

    let first = Entry { term: 1, members: Some((1..=voters + learners).map(member).collect()) };
    let disk = Disk { term: 1, log: vec![first], commit: 1, applied: 1, ..Disk::default() };
    let machine = |_| Machine { disk: disk.clone(), program: Program::Etcd { is_leader: false }, was_changed: false };
    let divergence = *random.pick(&[Divergence::Never, Divergence::Never, Divergence::AtStart, Divergence::AtEnd]);
    let mut world = World {
        divergence: if voters < 3 { Divergence::Never } else { divergence },
        compaction_interval: *random.pick(&[2, 10, usize::MAX, usize::MAX]),
        polls_per_step: *random.pick(&[1, 2, 4]),
        change_permille: *random.pick(&[0, 60, 400]),
        random,
        plant,
        machines: (0..voters + learners).map(machine).collect(),
        committed: disk.log.clone(),
        source: None,
        report: Report { violation: None, counts: Counts::default(), trace: Vec::new() },
    };

    if world.divergence == Divergence::AtStart {
        world.diverge();
    }

    let (quiet_events, operator_permille) = (world.random.below(300), *world.random.pick(&[20, 60, 150]));
    for event in 0..EVENTS {
        if u64::from(event) >= quiet_events && world.random.permille(operator_permille) {
            world.operate();
        }
        let index = world.any();
        world.run_machine(index, true);
    }

    world.report.counts.takeovers += u64::from(world.source.is_some());
    world.finish();
    world.report
}

impl World {
    fn any(&mut self) -> usize {
        self.random.below(self.machines.len() as u64) as usize
    }

    fn run_machine(&mut self, index: usize, has_faults: bool) {
        match self.machines[index].program {
            Program::Stopped => {}
            Program::Etcd { .. } => self.run_etcd(index, has_faults),
            Program::Quorate(_) => self.run_quorate(index, has_faults),
        }
    }

    /// Lets a careless operator kill a process, or start either program.
    fn operate(&mut self) {
        let index = self.any();
        match self.random.below(40) {
            0 if self.source.is_none() => self.return_to_etcd(),
            1 => self.restore_kept_files(index),
            0..8 => self.machines[index].program = Program::Stopped,
            8..18 => self.start_etcd(index),
            _ if self.divergence == Divergence::AtEnd => {}
            _ => self.start_quorate(index),
        }
    }

    fn start_etcd(&mut self, index: usize) {
        let machine = &mut self.machines[index];
        if machine.disk.is_closed {
            machine.program = Program::Stopped;
            self.report.counts.locked_out += 1;
        } else {
            machine.program = Program::Etcd { is_leader: false };
            self.report.counts.returns += u64::from(std::mem::take(&mut machine.was_changed));
            self.trace(format!("m{} starts etcd", index + 1));
        }
    }

    /// Follows the manual's way back: stops Quorate everywhere, and then opens all directories.
    fn return_to_etcd(&mut self) {
        self.report.counts.reopened += u64::from(self.machines.iter().any(|machine| machine.disk.is_closed));
        self.trace("the cluster returns to etcd".to_owned());
        for index in 0..self.machines.len() {
            (self.machines[index].disk.vote, self.machines[index].disk.is_closed) = (None, false);
            self.start_etcd(index);
        }
    }

    /// Puts etcd's files back on one follower by mistake, and checks that it does not join again without its log.
    fn restore_kept_files(&mut self, index: usize) {
        let Some(source) = self.source.filter(|&source| source != index && self.machines[index].disk.is_converted)
        else {
            return;
        };
        if self.would_follow_again(index, source) {
            self.violate("once", format!("m{} follows again with an empty log", index + 1));
        }
    }

    /// Ends the faults, and checks that every member then gets into the new cluster.
    fn finish(&mut self) {
        if self.divergence == Divergence::AtEnd {
            self.machines.iter_mut().for_each(|machine| machine.program = Program::Stopped);
            self.diverge();
            let late = self.any();
            self.change_all_but(Some(late));
        }
        let lacks_witnesses = !self.majority_has_committed_log();
        if self.divergence != Divergence::Never || lacks_witnesses {
            self.change_all();
        }

        // The remedy for a membership change in flight, and for data that lagging members cannot confirm, is to let etcd run.
        let needs_etcd = |machine: &Machine| etcd::is_changing_members(&machine.disk) || machine.disk.fault.is_some();
        if self.source.is_none() && (lacks_witnesses || self.machines.iter().any(needs_etcd)) {
            self.return_to_etcd();
            for _ in 0..CALM_EVENTS {
                let index = self.any();
                self.run_etcd(index, false);
            }

            // Removals can leave etcd itself unable to elect a leader.
            if !self.has_etcd_leader() {
                return;
            }
        }

        self.change_all();
        let members = etcd::members_at(&self.committed).to_vec();
        let is_outside = |member: &&Member| !self.machines[member.id as usize - 1].disk.is_converted;
        if let Some(member) = members.iter().find(is_outside) {
            self.violate("progress", format!("m{} never gets into the new cluster", member.id));
        }
    }

    fn change_all(&mut self) {
        self.change_all_but(None);
    }

    fn change_all_but(&mut self, late: Option<usize>) {
        for _ in 0..CALM_EVENTS {
            let index = self.any();
            if Some(index) == late {
                continue;
            }
            if !matches!(self.machines[index].program, Program::Quorate(_)) {
                self.start_quorate(index);
            }
            self.run_machine(index, false);
        }
    }

    fn violate(&mut self, guarantee: &'static str, how: String) {
        self.trace(format!("VIOLATION of {guarantee}: {how}"));
        self.report.violation.get_or_insert((guarantee, how));
    }

    fn trace(&mut self, what: String) {
        if self.report.violation.is_none() {
            self.report.trace.push(what);
        }
    }
}
