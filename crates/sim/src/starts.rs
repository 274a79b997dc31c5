//! A coarse world in which members start again and again: wiped, removed, beside hung peers, and with flags that were left.
//!
//! It runs the real start plan in every cluster state, and the real table of removed names. Consensus is reduced to its guarantee:
//! in each turn, the members that answer and are a quorum agree on the longest of their logs, and acknowledge one more write.

mod boot;
mod operator;

use crate::random::Random;
use quorate_proto::etcdserverpb::Member;
use quorate_recovery_rules::start::{Facts, ForceRecord, InitialClusterState};
use quorate_store::meta::admissions::{Admission, Admissions};
use std::collections::{BTreeMap, BTreeSet};

/// The operator's actions and the faults in one run.
const STEPS: u32 = 40;
/// The id that the settings give the cluster.
const CLUSTER_ID: u64 = 0xc1;

/// A bug that a checker must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Plant {
    /// A peer that hangs counts as one that does not listen.
    HungIsAbsent,
    /// Only members with `auto` ask the backup.
    BackupOnlyWithAuto,
    /// A peer's member list does not show who has run.
    HidePublished,
    /// The cluster forgets the names that were removed.
    ForgetRemoved,
    /// A member forgets that its `--force-new-cluster` has been used.
    ForgetForced,
    /// A peer that does not listen counts as one that hangs.
    AbsentIsHung,
}

/// The outcome of a seed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The first guarantee that was broken.
    pub violation: Option<&'static str>,
    /// How often each kind of plan was carried out.
    pub plans: BTreeMap<&'static str, u64>,
    /// What happened, up to the violation.
    pub trace: Vec<String>,
}

#[derive(Clone, Debug, Default)]
struct Data {
    /// 0 until a quorum has formed.
    timeline: u64,
    members: Vec<Member>,
    admissions: Admissions,
    /// The number of acknowledged writes that it holds.
    writes: u64,
}

struct Disk {
    member_id: u64,
    data: Data,
    force_record: Option<ForceRecord>,
}

#[derive(Default)]
enum Process {
    #[default]
    Off,
    Starting(Box<Facts>),
    Running,
    /// It accepts connections, and answers none.
    Hung,
}

#[derive(Default)]
struct Machine {
    state: InitialClusterState,
    has_force_flag: bool,
    /// Whether the operator means the flag for this start.
    is_force_ordered: bool,
    disk: Option<Disk>,
    process: Process,
}

struct World {
    random: Random,
    plant: Option<Plant>,
    machines: Vec<Machine>,
    has_backup: bool,
    /// The number of acknowledged writes of each timeline.
    acknowledged: BTreeMap<u64, u64>,
    /// The timelines and machines for which the operator's last word was a removal.
    removed: BTreeSet<(u64, usize)>,
    report: Report,
}

/// Runs one seed.
pub fn run(seed: u64, plant: Option<Plant>) -> Report {
    let mut random = Random::new(seed);
    let state = *random.pick(&[InitialClusterState::New, InitialClusterState::Auto]);
    let machines = (0..*random.pick(&[2, 3, 3, 5])).map(|_| Machine { state, ..Machine::default() }).collect();
    let mut world = World {
        has_backup: random.coin(),
        random,
        plant,
        machines,
        acknowledged: BTreeMap::new(),
        removed: BTreeSet::new(),
        report: Report::default(),
    };

    // As in etcd, `new` needs only a quorum.
    let size = world.machines.len();
    (0..if state == InitialClusterState::New { size / 2 + 1 } else { size }).for_each(|index| world.start(index));
    world.advance(4);
    world.require(!world.acknowledged.is_empty(), "bootstraps");

    for _ in 0..STEPS {
        world.act();
        let turns = world.random.range(1..4);
        world.advance(turns);
    }
    world.report
}

/// Returns a machine's member as `--initial-cluster` names it.
fn configured(index: usize) -> Member {
    let name = format!("m{index}");
    Member { id: index as u64 + 1, peer_urls: vec![format!("http://{name}:2380")], name, ..Member::default() }
}

impl World {
    fn advance(&mut self, turns: u64) {
        for _ in 0..turns {
            (0..self.machines.len()).for_each(|index| self.go_on_starting(index));
            self.change_clusters(|_, _| {});
        }
    }

    /// Returns the disk of a member that runs and answers.
    fn answering(&self, index: usize) -> Option<&Disk> {
        let machine = &self.machines[index];
        machine.disk.as_ref().filter(|_| matches!(machine.process, Process::Running))
    }

    /// Returns the quorum that a member leads, if there is one and no log in it is longer.
    fn quorum_of(&self, leader: usize) -> Option<Vec<usize>> {
        let data = &self.answering(leader)?.data;
        let follows = |disk: &Disk| {
            [0, data.timeline].contains(&disk.data.timeline)
                && data.members.iter().any(|member| member.id == disk.member_id)
        };
        let group: Vec<usize> =
            (0..self.machines.len()).filter(|&index| self.answering(index).is_some_and(follows)).collect();

        // An empty member would follow a peer that has data, and so elects no other empty one.
        let rivals = (0..self.machines.len()).filter(|index| data.timeline == 0 || group.contains(index));
        let best = rivals.max_by_key(|&index| self.answering(index).map(|disk| disk.data.writes));
        (2 * group.len() > data.members.len() && best == Some(leader)).then_some(group)
    }

    /// Commits a change in each cluster that has a quorum.
    fn change_clusters(&mut self, mut change: impl FnMut(&mut Self, &mut Data)) {
        (0..self.machines.len()).for_each(|leader| self.commit(leader, &mut change));
    }

    /// Commits a change, if this member leads.
    fn commit(&mut self, leader: usize, change: impl FnOnce(&mut Self, &mut Data)) {
        let Some(group) = self.quorum_of(leader) else { return };
        let mut data = self.answering(leader).expect("it leads").data.clone();
        if data.timeline == 0 {
            data.timeline = self.random.bits().max(1);
        }

        for &index in &group {
            let id = self.answering(index).expect("it follows").member_id;
            for member in data.members.iter_mut().filter(|member| member.id == id && member.client_urls.is_empty()) {
                *member = Member { id, client_urls: vec![format!("http://m{index}:2379")], ..configured(index) };
                data.admissions.set(&member.name, Admission::Undecided);
            }
        }

        // Each commit carries a write.
        data.writes += 1;
        change(self, &mut data);
        self.acknowledged.insert(data.timeline, data.writes);
        for index in group {
            self.machines[index].disk.as_mut().expect("it follows").data = data.clone();
        }
    }

    fn require(&mut self, holds: bool, guarantee: &'static str) {
        if !holds {
            self.trace(format!("VIOLATION {guarantee}"));
            self.report.violation.get_or_insert(guarantee);
        }
    }

    fn trace(&mut self, what: String) {
        if self.report.violation.is_none() {
            self.report.trace.push(what);
        }
    }
}
