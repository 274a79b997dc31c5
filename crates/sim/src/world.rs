//! The event loop of a run: virtual time, the event queue and the members' machines.
//!
//! A run has three phases. First clients make calls while faults strike. Then the faults end, and the cluster must
//! recover and converge. Last, the checkers examine the history. The modules `member`, `clients`, `watchers` and
//! `faults` handle the events.
//!
//! Invariant: events are ordered only by time and order of insertion, and all randomness derives from the seed. So a
//! seed always gives the same run.

mod addresses;
mod administrator;
mod backup;
mod clients;
mod faults;
mod finish;
mod integrity;
mod lasting_faults;
mod limits;
mod locks;
mod lost_directories;
mod member;
mod narrow_link;
mod operator;
mod record_repair;
mod snapshots;
mod watchers;

use crate::check::durable::Audit;
use crate::check::limits::LimitsCheck;
use crate::check::live::LiveCheck;
use crate::check::log::CommittedLog;
use crate::check::members::url_of;
use crate::check::state::StateCheck;
use crate::history::{Call, Outcome, Violation};
use crate::net::Net;
use crate::plant::Plant;
use crate::random::Random;
use crate::scenario::{FAULTS, Fault, Scenario};
use crate::trace::Trace;
use bytes::Bytes;
use quorate_proto::etcdserverpb::Member;
use quorate_store::kv::lock_queue::QueueEntry;
use quorate_store::meta::quota::Quota;
use quorate_testing::MemoryDisk;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::panic::{AssertUnwindSafe, catch_unwind};

/// Events that one run may have at the most: a run that does not end is a finding too.
const EVENTS_MAX: u64 = 3_000_000;
/// How often convergence is checked after the faults have ended, us.
const SETTLE_POLL_US: u64 = 20_000;

/// The seed salt that decides whether the operator replaces voters by one change.
const REPLACES_SALT: u64 = 0x7265_706c_0000_0000;
/// The seed salt that decides whether members move to other addresses.
const MOVES_SALT: u64 = 0x6d6f_7665_0000_0000;

/// The seed salt that decides whether the operator adds replicas.
const REPLICAS_SALT: u64 = 0x7265_6164_0000_0000;

/// The seed salt for the contents of values.
const HOSTILE_SALT: u64 = 0x686f_7374_0000_0000;

/// The clients of a busy run, and their usual pause between two calls, us.
const BUSY_CLIENTS: usize = 30;
const BUSY_THINK_US: u64 = 1_000;

/// The additional weight of the pause fault in runs that pause single threads.
const THREADS_PAUSE_WEIGHT: u64 = 20;

/// The additional weight of the fault that fills a disk or displaces a directory.
const FULL_WEIGHT: u64 = 60;

/// The clients of a lock, and how much longer faults strike with them, us: leases have to run out meanwhile.
const LOCK_CLIENTS: usize = 3;
const LOCKS_CHAOS_US: u64 = 2_000_000;

/// The options of a run.
#[derive(Clone, Copy, Debug, Default)]
pub struct Options {
    /// A bug to plant.
    pub plant: Option<Plant>,
    /// Whether the trace is printed.
    pub printing: bool,
    /// Whether faults strike ten times as long.
    pub long: bool,
    /// Whether many clients ask all the time.
    pub busy: bool,
    /// Whether some clients take a lock from each other.
    pub locks: bool,
    /// Whether a pause stops one thread of a member while the others go on.
    pub threads: bool,
    /// Whether bits in files are flipped. The member must then refuse to start, or serve only correct data.
    pub rot: bool,
    /// Whether an operator changes the members meanwhile.
    pub members: bool,
    /// Whether members lose their directories, and join again by themselves.
    pub auto: bool,
    /// Whether an administrator keeps users and roles, a quota and the cluster's version, and clients are bound by
    /// them.
    pub admin: bool,
    /// Whether members compare and scrub their stores, and stores come to differ or rot and are repaired.
    pub integrity: bool,
    /// Whether the members upload a continuous backup.
    pub backup: bool,
    /// Whether each member has a slow disk, a slow network link and its own flags, and must make progress during single lasting
    /// faults.
    pub slow: bool,
    /// Whether disks fill up and directories are displaced for a while, in place of disks that are slow.
    pub full: bool,
}

/// The result of a run.
#[derive(Clone, Debug)]
pub struct Report {
    /// The seed.
    pub seed: u64,
    /// The violation that a checker found, if any.
    pub violation: Option<Violation>,
    /// The digest of all events, which is equal for equal runs.
    pub trace_digest: u64,
    /// What happened how often.
    pub counts: Counts,
}

/// Counts of a run's events. Tests use them to confirm that a run exercised what it should.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Events of the queue.
    pub events: u64,
    /// Virtual time, us.
    pub virtual_us: u64,
    /// Calls of clients.
    pub calls: u64,
    /// Calls that were answered.
    pub answered: u64,
    /// Calls without a known outcome.
    pub unknown: u64,
    /// Calls that were refused.
    pub refused: u64,
    /// Events that watchers got.
    pub watch_events: u64,
    /// Entries of the log.
    pub entries: u64,
    /// Faults that struck.
    pub faults: u64,
    /// Ends of processes.
    pub crashes: u64,
    /// Snapshots that members installed.
    pub snapshots: u64,
    /// Checkpoints.
    pub checkpoints: u64,
    /// Segments that were replaced by a compressed file.
    pub compressions: u64,
    /// Snapshots that carried a compressed file as it was stored.
    pub compressed_snapshots: u64,
    /// Leases that ran out.
    pub leases_expired: u64,
    /// How often a lock went from one client to another.
    pub handovers: u64,
    /// Writes that were rejected because their client had lost the lock.
    pub late_writes: u64,
    /// Elections won, as far as seen.
    pub leader_changes: u64,
    /// Members that refused to start for a corrupt file.
    pub refused_starts: u64,
    /// Files that were corrupt, and that a member could do without.
    pub files_done_without: u64,
    /// Changes of members that took effect.
    pub changes: u64,
    /// Voters that were replaced by one change.
    pub replacements: u64,
    /// Replicas that were added.
    pub replicas: u64,
    /// Transfers of the leadership that priorities caused.
    pub yields: u64,
    /// Directories that members lost.
    pub lost_directories: u64,
    /// Rounds of digest comparison, counted each time that a member applies the start of one.
    pub rounds: u64,
    /// Stores that came to differ.
    pub diverged: u64,
    /// Stores that were replaced because they were not to be trusted.
    pub repairs: u64,
    /// Corrupt records that other members gave back.
    pub records_repaired: u64,
    /// Restore points that were restored from the backup.
    pub restores: u64,
    /// Parts of the log that no backup has, although nobody removed an object.
    pub backup_gaps: u64,
    /// How long the slowest member took to serve after the faults, us.
    pub recovery_us: u64,
    /// How long the slowest member took to serve during a lasting fault, us.
    pub shock_us: u64,
    /// Members that caught up behind a narrow link.
    pub narrow_links: u64,
    /// Calls that found the disk full or the directory displaced.
    pub busy_calls: u64,
    /// Renewals that were acknowledged without the log.
    pub renewals: u64,
}

/// A machine: what stays when the process ends.
struct Machine {
    disk: MemoryDisk,
    process: Option<member::Process>,
    /// Grows at each start and exit of the process. Events of an earlier generation are dropped.
    generation: u64,
    /// The part of the process that is paused. Its events wait in `deferred_events`.
    paused: Option<Pause>,
    deferred_events: Vec<Event>,
    /// The member's clock runs so much faster, millionths; may be negative.
    drift_ppm: i64,
    /// The member's clock at the start of the run, us.
    clock_start_us: u64,
    /// Disk operations take so many times as long.
    disk_slowness: u64,
    /// The disk is permanently corrupt or lost, so the process stays down.
    is_permanently_down: bool,
    /// The index from which the store has diverged. `u64::MAX` means that it will diverge at the next entry.
    diverged_since: Option<u64>,
    /// Whether it ever was made to differ.
    has_ever_diverged: bool,
    /// Whether a restart is on its way.
    restarting: bool,
    /// Whether it was added to a cluster that ran already.
    joins: bool,
    /// The member list that it received when it joined.
    join_members: Option<Vec<Member>>,
    /// Whether the member has learned of its removal.
    removed: bool,
    /// Where its process listens.
    address: String,
}

impl Machine {
    fn new(disk: MemoryDisk, drift_ppm: i64, clock_start_us: u64, address: String) -> Self {
        Self {
            disk,
            process: None,
            generation: 0,
            paused: None,
            deferred_events: Vec::new(),
            drift_ppm,
            clock_start_us,
            disk_slowness: 1,
            is_permanently_down: false,
            diverged_since: None,
            has_ever_diverged: false,
            restarting: false,
            joins: false,
            join_members: None,
            removed: false,
            address,
        }
    }

    fn recover_disk(&mut self) {
        self.disk_slowness = 1;
        self.disk.end_busy();
    }

    fn clock_ms(&self, now_us: u64) -> u64 {
        let drift_us = now_us as i64 / 1000 * self.drift_ppm / 1000;
        (self.clock_start_us as i64 + now_us as i64 + drift_us) as u64 / 1000
    }
}

/// The part of a process that is paused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pause {
    /// The whole process.
    All,
    /// One thread; the others go on.
    Thread(Thread),
}

/// The threads of a member, as its events know them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Thread {
    Node,
    Disk,
    Apply,
    Checkpoint,
    Clients,
}

const THREADS: [Thread; 5] = [Thread::Node, Thread::Disk, Thread::Apply, Thread::Checkpoint, Thread::Clients];

/// An event in the queue.
#[derive(Debug)]
enum Event {
    Tick { member: usize, generation: u64 },
    NodeTurn { member: usize, generation: u64 },
    NodeDue { member: usize, generation: u64 },
    DiskDone { member: usize, generation: u64 },
    ApplyDone { member: usize, generation: u64 },
    CheckpointDone { member: usize, generation: u64 },
    ServeRead { member: usize, generation: u64, ticket: u64 },
    StreamTurn { member: usize, generation: u64, connection: u64 },
    Peer { from: usize, to: usize, message: Bytes },
    PeerLost { member: usize, generation: u64, peer: usize },
    SnapshotChunk { transfer: u64 },
    SnapshotSent { member: usize, generation: u64, to: u64, delivered: bool },
    ClientTurn { client: usize },
    LockTurn { client: usize },
    LockCleanUp { member: usize, place: QueueEntry },
    RequestArrives { call: usize, member: usize },
    Admitted { member: usize, generation: u64, call: usize },
    ReplyArrives { call: usize, outcome: Outcome },
    CallTimeout { call: usize },
    WatchTurn { client: usize },
    WatchRequest { client: usize, connection: u64, member: usize, request: watchers::ToServer },
    WatchArrives { client: usize, connection: u64, message: watchers::ToClient },
    Fault,
    Restart { member: usize },
    Resume { member: usize },
    DiskRecovers { member: usize },
    Heal,
    Probe { member: usize },
    Settle,
    OperatorTurn,
    LoseDirectory,
    RequestJoin { member: usize },
    AdministratorTurn,
    Move { member: usize },
    Removed { member: usize, generation: u64 },
}

impl Event {
    /// Returns the member whose process handles the event, and the generation that the event belongs to (`None`: any).
    fn process(&self) -> Option<(usize, Option<u64>)> {
        match self {
            Self::Tick { member, generation }
            | Self::NodeTurn { member, generation }
            | Self::NodeDue { member, generation }
            | Self::DiskDone { member, generation }
            | Self::ApplyDone { member, generation }
            | Self::CheckpointDone { member, generation }
            | Self::ServeRead { member, generation, .. }
            | Self::StreamTurn { member, generation, .. }
            | Self::PeerLost { member, generation, .. }
            | Self::Removed { member, generation }
            | Self::Admitted { member, generation, .. }
            | Self::SnapshotSent { member, generation, .. } => Some((*member, Some(*generation))),
            Self::Peer { to, .. } => Some((*to, None)),
            Self::RequestArrives { member, .. } | Self::WatchRequest { member, .. } => Some((*member, None)),
            _ => None,
        }
    }

    /// Returns the thread that handles the event.
    fn thread(&self) -> Thread {
        match self {
            Self::DiskDone { .. } => Thread::Disk,
            Self::ApplyDone { .. } => Thread::Apply,
            Self::CheckpointDone { .. } => Thread::Checkpoint,
            Self::ServeRead { .. }
            | Self::StreamTurn { .. }
            | Self::Admitted { .. }
            | Self::RequestArrives { .. }
            | Self::WatchRequest { .. } => Thread::Clients,
            _ => Thread::Node,
        }
    }
}

struct Queued {
    time_us: u64,
    number: u64,
    event: Event,
}

impl PartialEq for Queued {
    fn eq(&self, other: &Self) -> bool {
        self.number == other.number
    }
}
impl Eq for Queued {}
impl PartialOrd for Queued {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}
impl Ord for Queued {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.time_us, self.number).cmp(&(other.time_us, other.number))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Chaos,
    Settling,
    Over,
}

/// One run.
struct World {
    scenario: Scenario,
    options: Options,
    now_us: u64,
    queue: BinaryHeap<Reverse<Queued>>,
    queued: u64,
    phase: Phase,
    healed_us: u64,
    machines: Vec<Machine>,
    net: Net,
    random: Random,
    fault_random: Random,
    operator_random: Random,
    hostile_random: Random,
    /// Whether the operator replaces voters by one change, too.
    replaces: bool,
    /// Whether members move to other addresses.
    moves: bool,
    /// Whether the learners that the operator keeps are replicas.
    has_replicas: bool,
    /// The newest machine of each member that has lost a directory.
    joiners: Vec<Member>,
    administrator: administrator::Administrator,
    locks: locks::Locks,
    backups: backup::Backups,
    lasting_faults: lasting_faults::LastingFaults,
    /// From when on a leader raises the feature level, us.
    level_us: u64,
    quota: Quota,
    trace: Trace,
    counts: Counts,
    violation: Option<Violation>,
    // The clients.
    clients: Vec<clients::Client>,
    calls: Vec<Call>,
    /// Calls that wait for their outcome.
    open_calls: BTreeSet<usize>,
    watch_clients: Vec<watchers::WatchClient>,
    next_connection: u64,
    transfers: BTreeMap<u64, snapshots::Transfer>,
    next_transfer: u64,
    // The checkers.
    log: CommittedLog,
    state_check: StateCheck,
    live_check: LiveCheck,
    limits_check: LimitsCheck,
    /// How often the planted bug has triggered. Some bugs trigger only once.
    planted: u64,
}

/// Runs a seed from beginning to end.
pub fn run(seed: u64, options: Options) -> Report {
    let mut scenario = Scenario::draw(seed);
    if options.slow {
        scenario.slow_down();
    }
    if options.long {
        scenario.chaos_us *= 10;
    }
    if options.busy {
        scenario.clients = BUSY_CLIENTS;
        scenario.think_us = BUSY_THINK_US;
    }
    if options.locks {
        scenario.lock_clients = LOCK_CLIENTS;
        scenario.chaos_us += LOCKS_CHAOS_US;
    }
    if options.threads {
        let pause = FAULTS.iter().position(|fault| *fault == Fault::Pause).expect("it is one of them");
        scenario.fault_weights[pause] += THREADS_PAUSE_WEIGHT;
        scenario.down_us = scenario.down_us.max(3 * scenario.election_us());
    }
    if options.full {
        let slow_disk = FAULTS.iter().position(|fault| *fault == Fault::SlowDisk).expect("it is one of them");
        scenario.fault_weights[slow_disk] += FULL_WEIGHT;
    }
    run_scenario(scenario, options)
}

/// Runs a given scenario.
pub fn run_scenario(scenario: Scenario, options: Options) -> Report {
    let seed = scenario.seed;
    let whole_run = move || {
        let mut world = World::new(scenario, options);
        world.start();
        world.run_events();
        world.run_checkers();
        world.report(seed)
    };
    // A broken invariant of a member is a finding like any other. (A release build aborts instead.)
    catch_unwind(AssertUnwindSafe(whole_run)).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
        let violation = Some(Violation::new("panic", text.unwrap_or_default()));
        Report { seed, violation, trace_digest: 0, counts: Counts::default() }
    })
}

impl World {
    fn new(scenario: Scenario, options: Options) -> Self {
        let mut random = Random::new(scenario.seed);
        let mut net = Net::new(random.fork(), scenario.net);
        net.link_delays_us = scenario.profiles.iter().map(|profile| profile.round_trip_us / 2).collect();
        let (fault_random, mut client_random) = (random.fork(), random.fork());
        let machines = (0..scenario.members)
            .map(|member| {
                let drift_ppm = random.below(2 * scenario.drift_ppm + 1) as i64 - scenario.drift_ppm as i64;
                let address = url_of(member as u64 + 1);
                Machine::new(MemoryDisk::seeded(random.bits()), drift_ppm, random.below(1 << 40), address)
            })
            .collect();
        let clients = (0..scenario.clients).map(|_| clients::Client::new(client_random.fork())).collect();
        let watch_clients =
            (0..scenario.watch_clients).map(|_| watchers::WatchClient::new(client_random.fork())).collect();
        Self {
            trace: Trace::new(options.printing),
            log: CommittedLog::with_voters(scenario.members),
            operator_random: Random::new(scenario.seed ^ 0x6f70_6572_0000_0000),
            hostile_random: Random::new(scenario.seed ^ HOSTILE_SALT),
            replaces: Random::new(scenario.seed ^ REPLACES_SALT).coin(),
            has_replicas: Random::new(scenario.seed ^ REPLICAS_SALT).coin(),
            moves: options.members && Random::new(scenario.seed ^ MOVES_SALT).coin(),
            joiners: Vec::new(),
            administrator: administrator::Administrator::new(scenario.seed, scenario.keys),
            locks: locks::Locks::new(&scenario),
            backups: backup::Backups::new(scenario.seed),
            lasting_faults: if options.slow {
                lasting_faults::LastingFaults::new(&scenario)
            } else {
                lasting_faults::LastingFaults::default()
            },
            // One seed in four begins like a cluster in the middle of an upgrade, with renewals in the log.
            level_us: if scenario.seed % 4 == 3 { scenario.chaos_us / 2 } else { 0 },
            quota: if options.admin { limits::draw_quota(scenario.seed) } else { Quota { bytes: 0 } },
            scenario,
            options,
            now_us: 0,
            queue: BinaryHeap::new(),
            queued: 0,
            phase: Phase::Chaos,
            healed_us: 0,
            machines,
            net,
            random,
            fault_random,
            counts: Counts::default(),
            violation: None,
            clients,
            calls: Vec::new(),
            open_calls: BTreeSet::new(),
            watch_clients,
            next_connection: 1,
            transfers: BTreeMap::new(),
            next_transfer: 1,
            state_check: StateCheck::default(),
            live_check: LiveCheck::default(),
            limits_check: LimitsCheck::default(),
            planted: 0,
        }
    }

    fn start(&mut self) {
        for member in 0..self.machines.len() {
            let after_us = self.random.below(5_000);
            self.machines[member].restarting = true;
            self.schedule_after(after_us, Event::Restart { member });
        }
        for client in 0..self.clients.len() {
            let after_us = self.random.below(50_000);
            self.schedule_after(after_us, Event::ClientTurn { client });
        }
        for client in 0..self.scenario.lock_clients {
            self.schedule_after(0, Event::LockTurn { client });
        }
        for client in 0..self.watch_clients.len() {
            let after_us = self.random.below(200_000);
            self.schedule_after(after_us, Event::WatchTurn { client });
        }
        if self.scenario.fault_weights.iter().any(|weight| *weight > 0) {
            let after_us = self.fault_random.duration_us(self.scenario.fault_every_us);
            self.schedule_after(after_us, Event::Fault);
        }
        if self.options.members {
            let after_us = self.operator_random.duration_us(self.scenario.fault_every_us);
            self.schedule_after(after_us, Event::OperatorTurn);
        }
        if self.options.auto {
            let after_us = self.operator_random.duration_us(self.scenario.fault_every_us);
            self.schedule_after(after_us, Event::LoseDirectory);
        }
        if self.options.admin {
            self.schedule_after(1_000, Event::AdministratorTurn);
        }
        self.schedule_after(self.scenario.chaos_us, Event::Heal);
    }

    fn schedule_after(&mut self, delay_us: u64, event: Event) {
        self.schedule_at(self.now_us + delay_us, event);
    }

    fn schedule_at(&mut self, time_us: u64, event: Event) {
        self.queued += 1;
        self.queue.push(Reverse(Queued { time_us, number: self.queued, event }));
    }

    fn report_violation(&mut self, violation: Violation) {
        self.trace.print(self.now_us, || format!("VIOLATION {violation}"));
        self.violation.get_or_insert(violation);
        self.phase = Phase::Over;
    }

    fn record_check(&mut self, result: Result<(), Violation>) {
        if let Err(violation) = result {
            self.report_violation(violation);
        }
    }

    fn run_events(&mut self) {
        while self.phase != Phase::Over {
            let Some(Reverse(Queued { time_us, event, .. })) = self.queue.pop() else { break };
            self.now_us = time_us;
            self.counts.events += 1;
            if self.counts.events > EVENTS_MAX {
                self.report_violation(Violation::new("liveness", "the run does not come to an end"));
            }
            if let Some((member, generation)) = event.process() {
                let machine = &mut self.machines[member];
                if generation.is_some_and(|generation| generation != machine.generation) {
                    continue;
                }
                let waits = machine.paused.is_some_and(|pause| match pause {
                    Pause::All => true,
                    Pause::Thread(thread) => thread == event.thread(),
                });
                if waits && machine.process.is_some() {
                    machine.deferred_events.push(event);
                    continue;
                }
            }
            self.dispatch(event);
        }
    }

    fn dispatch(&mut self, event: Event) {
        let now_us = self.now_us;
        match event {
            Event::Tick { member, .. } => self.tick(member),
            Event::NodeTurn { member, .. } => self.node_turn(member),
            Event::NodeDue { member, .. } => self.node_due(member),
            Event::DiskDone { member, .. } => self.disk_done(member),
            Event::ApplyDone { member, .. } => self.apply_done(member),
            Event::CheckpointDone { member, .. } => self.checkpoint_done(member),
            Event::ServeRead { member, ticket, .. } => self.serve_read(member, ticket),
            Event::StreamTurn { member, connection, .. } => self.stream_turn(member, connection),
            Event::Peer { from, to, message } => {
                self.trace.record(now_us, "peer", &[from as u64 + 1, to as u64 + 1]);
                self.peer(from, to, message);
            }
            Event::PeerLost { member, peer, .. } => self.peer_lost(member, peer),
            Event::SnapshotChunk { transfer } => self.snapshot_chunk(transfer),
            Event::SnapshotSent { member, to, delivered, .. } => self.snapshot_sent(member, to, delivered),
            Event::ClientTurn { client } => self.client_turn(client),
            Event::LockTurn { client } => self.lock_turn(client),
            Event::LockCleanUp { member, place } => self.clean_up_lock_call(member, &place),
            Event::RequestArrives { call, member } => self.request_arrives(call, member),
            Event::Admitted { member, call, .. } => self.admitted(call, member),
            Event::ReplyArrives { call, outcome } => self.reply_arrives(call, outcome),
            Event::CallTimeout { call } => self.call_timeout(call),
            Event::WatchTurn { client } => self.watch_turn(client),
            Event::WatchRequest { client, connection, member, request } => {
                self.watch_request(client, connection, member, request);
            }
            Event::WatchArrives { client, connection, message } => self.watch_arrives(client, connection, message),
            Event::Fault => self.fault(),
            Event::Restart { member } => self.restart(member),
            Event::Resume { member } => self.resume(member),
            Event::DiskRecovers { member } => self.machines[member].recover_disk(),
            Event::Heal => self.heal(),
            Event::Probe { member } => self.probe(member),
            Event::Settle => self.settle(),
            Event::OperatorTurn => self.operator_turn(),
            Event::LoseDirectory => self.lose_directory(),
            Event::RequestJoin { member } => self.request_join(member),
            Event::Move { member } => self.restart_if_moved(member),
            Event::AdministratorTurn => self.administrator_turn(),
            Event::Removed { member, .. } => self.stop_process(member, member::StopReason::Removed),
        }
    }

    fn report(mut self, seed: u64) -> Report {
        self.counts.virtual_us = self.now_us;
        self.counts.calls = self.calls.len() as u64;
        for call in &self.calls {
            match call.outcome {
                Outcome::Answered(_) | Outcome::Rejected(_) => self.counts.answered += 1,
                Outcome::Unknown => self.counts.unknown += 1,
                Outcome::Refused => self.counts.refused += 1,
            }
        }
        self.counts.entries = self.log.last_index();
        self.counts.busy_calls = self.machines.iter().map(|machine| machine.disk.busy_calls()).sum();
        self.counts.recovery_us = self.live_check.slowest_us();
        let events = self.counts.events;
        self.trace.record(self.now_us, "end", &[events, self.counts.entries]);
        Report { seed, violation: self.violation, trace_digest: self.trace.digest(), counts: self.counts }
    }
}
