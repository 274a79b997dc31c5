//! Derives a run's parameters from its seed: sizes, speeds, the mix of requests, and the frequency of each fault.
//!
//! Each seed enables only some kinds of faults (swarm testing), because one kind can hide a bug that another would
//! reveal.

use crate::net::NetFaults;
use crate::random::Random;

/// A kind of fault that strikes at a moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// A member's process ends; its disk keeps what was written.
    Kill,
    /// A member loses its power, and with it what was not synced.
    PowerLoss,
    /// All members lose their power at once.
    PowerLossOfAll,
    /// The members fall into two groups that do not hear each other.
    Partition,
    /// One member hears nobody, or is heard by nobody.
    OneWayPartition,
    /// The leader alone is cut off.
    IsolateLeader,
    /// All partitions heal.
    Join,
    /// A member does nothing for a while, and its clock goes on.
    Pause,
    /// A member's disk gets slow for a while.
    SlowDisk,
    /// A member's disk fails at some later operation; the process stops.
    FailingDisk,
    /// A watch connection breaks.
    CutWatch,
    /// Leadership is transferred.
    TransferLeader,
    /// A connection between two members breaks and is made again.
    BreakConnection,
    /// A member shuts down gracefully.
    Stop,
}

/// All kinds, in the order of [`Scenario::fault_weights`].
pub const FAULTS: [Fault; 14] = [
    Fault::Kill,
    Fault::PowerLoss,
    Fault::PowerLossOfAll,
    Fault::Partition,
    Fault::OneWayPartition,
    Fault::IsolateLeader,
    Fault::Join,
    Fault::Pause,
    Fault::SlowDisk,
    Fault::FailingDisk,
    Fault::CutWatch,
    Fault::TransferLeader,
    Fault::BreakConnection,
    Fault::Stop,
];

/// The seed salt for the leader priorities.
const PRIORITIES_SALT: u64 = 0x7072_696f_0000_0000;

/// The longest that a disk takes for anything, us.
pub const DISK_DELAY_US_MAX: u64 = 400_000;

/// Kinds of requests, in the order of [`Scenario::request_weights`].
pub const REQUEST_KINDS: usize = 10;

/// How one member differs from the others.
#[derive(Clone, Copy, Debug)]
pub struct MemberProfile {
    /// What each sync takes beyond the usual time, us.
    pub sync_us: u64,
    /// The round-trip time to any member with a faster network link, us.
    pub round_trip_us: u64,
    /// The member's election timeout, ticks.
    pub election_ticks: usize,
    /// The maximum size of the commands in one of its entries, bytes.
    pub entry_bytes_max: usize,
    /// How much log it keeps for lagging followers, bytes.
    pub log_bytes_max: usize,
}

/// The parameters of one run.
#[derive(Clone, Debug)]
pub struct Scenario {
    /// The seed from which the parameters were drawn.
    pub seed: u64,
    /// The initial number of voters.
    pub members: usize,
    /// The number of clients. Each has one call in flight at a time.
    pub clients: usize,
    /// Connections that watch.
    pub watch_clients: usize,
    /// The number of clients that compete for a lock.
    pub lock_clients: usize,
    /// How long faults strike and clients ask, us.
    pub chaos_us: u64,
    /// A client's usual pause between two calls, us.
    pub think_us: u64,
    /// When a client gives up on a call, us.
    pub timeout_us: u64,
    /// Keys in use.
    pub keys: u64,
    /// The largest value, bytes.
    pub value_bytes_max: u64,
    /// Weights of put, delete, range, range at a revision, serializable range, transaction, grant, renewal or
    /// revocation, time to live, compaction.
    pub request_weights: [u64; REQUEST_KINDS],
    /// The network while faults strike.
    pub net: NetFaults,
    /// Weights of [`FAULTS`]; all 0: none.
    pub fault_weights: [u64; FAULTS.len()],
    /// A usual time between two faults, us.
    pub fault_every_us: u64,
    /// How long a member stays down or paused, us.
    pub down_us: u64,
    /// Whether everybody loses power when the faults end.
    pub power_loss_at_end: bool,
    /// The maximum drift of a member's clock, parts per million.
    pub drift_ppm: u64,
    /// Length of a tick, ms.
    pub tick_ms: u64,
    /// The election timeout, ticks.
    pub election_ticks: usize,
    /// Usual time of a disk's write and sync, us.
    pub disk_us: u64,
    /// Usual time of applying an entry, us.
    pub apply_us: u64,
    /// The maximum size of the commands in one Raft entry, bytes.
    pub entry_bytes_max: usize,
    /// Log kept for followers that lag, bytes.
    pub log_bytes_max: usize,
    /// Size of a segment of the write-ahead log, bytes.
    pub wal_segment_bytes: u64,
    /// Size of a segment of the store, bytes.
    pub store_segment_bytes: u32,
    /// The store's write buffer, bytes.
    pub store_buffer_bytes: usize,
    /// A checkpoint is made after so many bytes.
    pub checkpoint_bytes: u64,
    /// A stream's queue, bytes.
    pub watch_queue_bytes_max: usize,
    /// One for each of the first members; empty: all are alike.
    pub profiles: Vec<MemberProfile>,
}

impl Scenario {
    /// Draws the parameters for a seed.
    pub fn draw(seed: u64) -> Self {
        let mut random = Random::new(seed ^ 0x5ce7_a210_0000_0000);
        let random = &mut random;
        let members = *random.pick(&[1, 3, 3, 3, 3, 3, 5]);
        let delay_us = *random.pick(&[200, 500, 500, 2_000]);
        let mut net = NetFaults::healthy(delay_us);
        net.in_order = random.coin();
        if random.coin() {
            net.loss_permille = *random.pick(&[5, 20, 100]);
        }
        if random.coin() {
            net.duplicate_permille = *random.pick(&[5, 20, 100]);
        }
        if random.coin() {
            net.straggler_permille = *random.pick(&[2, 10, 30]);
        }
        if random.coin() {
            net.client_loss_permille = *random.pick(&[5, 30]);
        }
        let mut fault_weights = [0; FAULTS.len()];
        for weight in &mut fault_weights {
            if random.permille(400) {
                *weight = random.range(1..10);
            }
        }
        // One seed in ten has no faults, so that a failure there points to a plain bug.
        if random.below(10) == 0 {
            fault_weights = [0; FAULTS.len()];
            net = NetFaults::healthy(delay_us);
        }
        let mut request_weights = [10, 3, 10, 3, 3, 6, 1, 2, 1, 1];
        for weight in &mut request_weights {
            *weight = if random.permille(150) { 0 } else { *weight * random.range(1..4) };
        }
        request_weights[0] += 1;
        // Leases need seconds to run out: only some seeds wait for them.
        if random.permille(600) {
            request_weights[6] = 0;
            request_weights[7] = 0;
        }
        let store_segment_bytes = *random.pick(&[4 << 10, 16 << 10, 64 << 10]);
        Self {
            seed,
            members,
            clients: random.range(2..6) as usize,
            watch_clients: random.range(1..4) as usize,
            lock_clients: 0,
            chaos_us: random.range(800_000..2_000_000),
            think_us: *random.pick(&[1_000, 5_000, 20_000]),
            timeout_us: *random.pick(&[150_000, 400_000, 800_000]),
            keys: *random.pick(&[2, 5, 12]),
            value_bytes_max: *random.pick(&[8, 200, 200, 1_500]),
            request_weights,
            net,
            fault_weights,
            fault_every_us: *random.pick(&[60_000, 150_000, 400_000]),
            down_us: *random.pick(&[5_000, 60_000, 250_000, 600_000]),
            power_loss_at_end: random.permille(300),
            drift_ppm: *random.pick(&[0, 500, 30_000]),
            tick_ms: *random.pick(&[10, 20, 20]),
            election_ticks: *random.pick(&[4, 5, 8]),
            disk_us: *random.pick(&[50, 300, 300, 3_000]),
            apply_us: *random.pick(&[10, 50, 1_000]),
            entry_bytes_max: *random.pick(&[300, 4 << 10, 64 << 10]),
            log_bytes_max: *random.pick(&[500, 4 << 10, 64 << 10]),
            wal_segment_bytes: *random.pick(&[8 << 10, 16 << 10, 64 << 10]),
            store_segment_bytes,
            store_buffer_bytes: *random.pick(&[0, 512, 4 << 10]),
            checkpoint_bytes: *random.pick(&[1 << 10, 8 << 10, 64 << 10]),
            watch_queue_bytes_max: *random.pick(&[64, 1 << 10, 64 << 10]),
            profiles: Vec::new(),
        }
    }

    /// Gives each member its own disk speed, network delay and flags. Times range from microseconds to just under the election
    /// timeout.
    pub fn slow_down(&mut self) {
        let mut random = Random::new(self.seed ^ 0x736c_6f77_0000_0000);
        self.members = *random.pick(&[3, 3, 5]);
        (self.tick_ms, self.election_ticks) = (10, 10);
        // The usual times have a long tail, which would carry the slow ones beyond the election timeout.
        (self.net.delay_us, self.disk_us, self.apply_us) = (100, 50, 10);
        self.timeout_us = 9 * self.election_us();

        // In half of the seeds all members are alike, as in one kind of machine room.
        let election_us = self.election_us();
        let mut draw = |percent_max: u64| -> Vec<u64> {
            let is_alike = random.coin();
            let mut one = || {
                if random.below(4) == 0 { random.below(1_000) } else { random.below(election_us * percent_max / 100) }
            };
            let first = one();
            (0..self.members).map(|_| if is_alike { first } else { one() }).collect()
        };
        // A leader must hear a reply to its first heartbeat within an election timeout.
        let (syncs_us, round_trips_us) = (draw(95), draw(80));

        let profiles = syncs_us.into_iter().zip(round_trips_us).map(|(sync_us, round_trip_us)| MemberProfile {
            sync_us,
            round_trip_us,
            election_ticks: *random.pick(&[10, 10, 10, 12]),
            entry_bytes_max: *random.pick(&[300, 4 << 10, 64 << 10]),
            log_bytes_max: *random.pick(&[4 << 10, 64 << 10]),
        });
        self.profiles = profiles.collect();
    }

    /// Returns the disk speed, network delay and flags of a member.
    pub fn profile_of(&self, member: usize) -> MemberProfile {
        let Self { election_ticks, entry_bytes_max, log_bytes_max, .. } = *self;
        let usual = MemberProfile { sync_us: 0, round_trip_us: 0, election_ticks, entry_bytes_max, log_bytes_max };
        self.profiles.get(member).copied().unwrap_or(usual)
    }

    /// Returns a member's leader priority. In half of the seeds, all members have the same.
    pub fn priority_of(&self, member: usize) -> i64 {
        let draw = |salt: u64| Random::new(self.seed ^ PRIORITIES_SALT ^ salt << 16);
        if draw(0).coin() { draw(member as u64 + 1).below(3) as i64 } else { 0 }
    }

    /// The slowest sync and the slowest round trip together, us: one step of Raft.
    pub fn step_us(&self) -> u64 {
        let slowest = |of: fn(&MemberProfile) -> u64| self.profiles.iter().map(of).max().unwrap_or(0);
        slowest(|profile| profile.sync_us) + slowest(|profile| profile.round_trip_us)
    }

    /// How long a write may take after a single fault, us: noticing it, an election that may fail once, a first commit,
    /// and a client that has to try again.
    pub fn progress_us_max(&self) -> u64 {
        5 * self.election_us() + 8 * self.step_us() + self.timeout_us
    }

    /// Returns the election timeout, us.
    pub fn election_us(&self) -> u64 {
        self.election_ticks as u64 * self.tick_ms * 1000
    }

    /// How long a healthy cluster may take to serve again, us: everybody's log is read, a vote may be split a few
    /// times, a snapshot may have to travel, and a client may wait once for its first try's end.
    pub fn recovery_us_max(&self) -> u64 {
        20 * (self.election_us() + self.step_us()) + 2 * self.timeout_us + 3 * DISK_DELAY_US_MAX + 1_000_000
    }

    /// The shortest TTL a lease is granted, seconds: what the server demands.
    pub fn lease_ttl_s_min(&self) -> i64 {
        (self.election_us() * 3 / 2).div_ceil(1_000_000) as i64
    }
}
