//! A second, coarser world: two sites, a staging network and a backup destination, through disasters and recoveries.
//!
//! It runs the real bootstrap poll, recovery plan, liveness probe and fencing of `quorate-recovery-rules`, and the store's real
//! start of a timeline. Consensus is reduced to its guarantee, since [`crate::world`] tests it: once a second, the members that
//! reach each other and are a quorum agree on the best of their logs.

mod bootstrap;
mod check;
mod destination;
mod faults;
mod machine;
mod operator;
mod serving;

use crate::random::Random;
use check::Checker;
use destination::Destination;
use machine::{Machine, Zone};

/// The operator's actions and the faults in one run.
const STEPS: u32 = 25;
/// The time of day at which a run begins, s since 1970.
const START_S: i64 = 1_800_000_000;

/// A bug that a checker must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Plant {
    /// `recover` ignores the answers that come through the backup.
    IgnoreAnswers,
    /// Every notice is certain, also if the old cluster could not be asked.
    CertainNotices,
    /// A restarted member forgets the notices that it must deliver.
    ForgetNotices,
    /// A drill is built like a real recovery.
    RealDrill,
    /// Only terms and lengths decide which log is newer.
    TrustTerms,
    /// The new timeline's term and revision ignore the clock.
    NoClock,
    /// Empty voters do not know of the replicas.
    UnknownReplicas,
    /// A backup that cannot be listed counts as none.
    UnknownIsEmpty,
}

/// How often the things happened that the checkers judge.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub bootstraps: u64,
    pub recoveries: u64,
    pub drills: u64,
    pub undone: u64,
    pub killed: u64,
    pub refused_for_life: u64,
    pub refused_for_divergence: u64,
    pub fenced: u64,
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

struct World {
    random: Random,
    plant: Option<Plant>,
    now_s: i64,
    machines: Vec<Machine>,
    /// Whether the two sites reach each other.
    is_linked: bool,
    /// The chance that a serving cluster takes a write in a second, in thousandths.
    write_permille: u64,
    destination: Destination,
    checker: Checker,
    counts: Counts,
    trace: Vec<String>,
}

/// Runs one seed.
pub fn run(seed: u64, plant: Option<Plant>) -> Report {
    let mut random = Random::new(seed);
    let (has_backup, write_permille) = (random.permille(800), *random.pick(&[0, 100, 900]));
    let sites =
        (1..=5).map(|number| Machine::new(if number <= 3 { Zone::First } else { Zone::Second }, number, has_backup));
    let staging = (1..=3).map(|number| Machine::new(Zone::Staging, number, has_backup));
    let mut world = World {
        random,
        plant,
        now_s: START_S,
        machines: sites.chain(staging).collect(),
        is_linked: true,
        write_permille,
        destination: Destination::default(),
        checker: Checker::default(),
        counts: Counts::default(),
        trace: Vec::new(),
    };

    world.start_all(|machine| machine.zone != Zone::Staging);
    world.advance(10);
    for _ in 0..STEPS {
        world.act();
        let seconds = *world.random.pick(&[2, 2, 6, 20]);
        world.advance(seconds);
    }
    world.check_fences();
    Report { violation: world.checker.violation, counts: world.counts, trace: world.trace }
}

impl World {
    /// Lets some seconds pass.
    fn advance(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.now_s += 1;
            self.poll_for_bootstrap();
            self.connect_peers();
            self.poll_fence_watchers();
            self.watch_late_notices();
            self.serve();
        }
    }

    fn reaches(&self, one: usize, other: usize) -> bool {
        let (one, other) = (&self.machines[one], &self.machines[other]);
        let is_routed = one.zone == other.zone || self.is_linked && one.shares_addresses_with(other);
        is_routed && one.process.is_some() && other.process.is_some()
    }

    /// Returns the running machine that another one finds under a member's name.
    fn find(&self, from: usize, name: &str) -> Option<usize> {
        (0..self.machines.len()).find(|&other| self.machines[other].member.name == name && self.reaches(from, other))
    }

    fn start_all(&mut self, is_wanted: impl Fn(&Machine) -> bool) {
        let knows_replicas = self.plant != Some(Plant::UnknownReplicas);
        for machine in self.machines.iter_mut().filter(|machine| machine.process.is_none() && is_wanted(machine)) {
            machine.start(knows_replicas);
        }
    }

    fn restart(&mut self, index: usize) {
        self.machines[index].start(self.plant != Some(Plant::UnknownReplicas));
    }

    fn trace_event(&mut self, what: String) {
        if self.checker.violation.is_none() {
            self.trace.push(format!("{:4} {what}", self.now_s - START_S));
        }
    }
}
