//! Simulates a member's process. The node, the disk and the store take separate turns, so they overlap as threads do.
//!
//! This module has the queues between them, and starts and ends the process. Each turn takes a random time, and has its
//! effect at the end of that time.

mod apply_turn;
mod disk_turn;
mod node_turn;
mod requests;

use super::{Event, World, watchers};
use crate::check::members::url_of;
use crate::plant::Plant;
use quorate_backup::upload::SeriesWorker;
use quorate_consensus::Node;
use quorate_consensus::addresses::Addresses;
use quorate_consensus::api::{Input, NodeConfig, NodeStatus, Persist};
use quorate_consensus::apply::{ApplyLoop, Task};
use quorate_consensus::wal::{Identity, Wal, WalConfig};
use quorate_proto::etcdserverpb::{Member, RangeRequest};
use quorate_proto::quoratepb::ConfState;
use quorate_store::auth::AuthView;
use quorate_store::error::DiskError;
use quorate_store::reader::StoreReader;
use quorate_store::storage::disk::Disk;
use quorate_store::storage::disk::wait_while_busy;
use quorate_store::storage::persist::Received;
use quorate_store::storage::revlog::{Compressed, Compression, RevLogConfig};
use quorate_store::store::checkpoint::CheckpointWriting;
use quorate_store::store::{Bootstrap, BuiltSnapshot, Store, StoreConfig};
use quorate_testing::{Loss, MemoryDisk};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

const CLUSTER_ID: u64 = 0x5e_ed;
/// Commands and reads that may wait in a node.
const WAITING_MAX: usize = 64;
/// Bytes that one step of compaction rewrites.
const MAINTAIN_BYTES: usize = 8 << 10;

/// Everything that ends with the process.
pub(super) struct Process {
    pub(super) node: Node,
    wal: Wal,
    pub(super) apply_loop: ApplyLoop<StoreWork>,
    pub(super) reader: StoreReader,
    inbox: Vec<Input>,
    node_busy: bool,
    /// Whether a turn is scheduled for the time that the node has asked for.
    has_node_timer: bool,
    disk_queue: VecDeque<DiskJob>,
    /// What the disk works on.
    disk_jobs: Vec<DiskJob>,
    apply_queue: VecDeque<Task<StoreWork>>,
    /// What the store is busy with.
    apply_task: Option<Task<StoreWork>>,
    checkpoint_queued: bool,
    /// The compression that has begun, and the one whose copy is written.
    compression: Option<Compression>,
    compressed: Option<Compressed>,
    /// The call that waits for each command id.
    waiters: BTreeMap<u64, usize>,
    /// The reads that wait for a read index: the call and request for each ticket.
    pub(super) reads: BTreeMap<u64, (usize, RangeRequest)>,
    /// The call that waits for each ticket of a lease renewal or TTL query.
    lease_requests: BTreeMap<u64, usize>,
    next_ticket: u64,
    next_command: u64,
    pub(super) streams: BTreeMap<u64, watchers::ServerStream>,
    pub(super) built: Option<BuiltSnapshot>,
    /// The checkpoint that is being written.
    pub(super) checkpoint: Option<CheckpointWriting>,
    /// A snapshot that arrived, and the node has not said what becomes of it.
    pub(super) arrived: Option<Received>,
    /// A snapshot that is to become the store: another must not be received meanwhile.
    pub(super) installing: Option<Received>,
    pub(super) incoming: Option<(u64, quorate_store::storage::persist::SnapshotSink)>,
    pub(super) status: NodeStatus,
    pub(super) ticks: u64,
    /// The addresses of the other members, as far as this member knows them.
    pub(super) peer_addresses: BTreeMap<u64, Addresses<String>>,
    /// Its part in the backup.
    pub(super) worker: Option<SeriesWorker>,
    /// Where its log lies.
    pub(super) log_disk: Arc<dyn Disk>,
    /// The users and roles at the start of the process, for [`Plant::StaleAccess`].
    accounts_at_start: Option<Arc<AuthView>>,
}

enum DiskJob {
    Persist(Persist),
    Truncate(u64),
}

/// Work with the store that is not the apply loop's own.
pub(super) enum StoreWork {
    Checkpoint,
    Maintain,
}

impl Process {
    /// Whether the store is not to be trusted, or some of its records cannot be read.
    pub(super) fn is_broken(&self) -> bool {
        !self.apply_loop.can_modify_store() || self.reader.health().corrupt_reason().is_some()
    }
}

/// Why a process ends.
#[derive(Debug)]
pub(super) enum StopReason {
    /// The process was killed.
    Killed(Loss),
    /// An operation on its files failed.
    Disk(DiskError),
    /// The process shut down gracefully.
    Stopped,
    /// A read that a client asked for found the disk failing.
    FailedDisk,
    /// The member learned that it was removed from the cluster.
    Removed,
    /// Its store is corrupt and no other member can replace it, or it lacks entries that it has acknowledged.
    Irreparable,
}

pub(super) fn is_busy(error: &DiskError) -> bool {
    matches!(error, DiskError::Io { cause, .. } if cause.kind() == std::io::ErrorKind::ResourceBusy)
}

fn bootstrap(members: usize, table: Option<&Vec<Member>>) -> Bootstrap {
    if let Some(table) = table {
        return Bootstrap { members: table.clone(), conf_state: ConfState::default() };
    }
    let ids = 1..=members as u64;
    let member = |id| Member { id, name: format!("m{id}"), peer_urls: vec![url_of(id)], ..Member::default() };
    Bootstrap {
        members: ids.clone().map(member).collect(),
        conf_state: ConfState { voters: ids.collect(), ..ConfState::default() },
    }
}

impl World {
    pub(super) fn process(&mut self, member: usize) -> &mut Process {
        self.machines[member].process.as_mut().expect("events of a life find its process")
    }

    /// Starts a member's process, unless it is running or permanently down.
    pub(super) fn restart(&mut self, member: usize) {
        self.machines[member].restarting = false;
        if self.machines[member].process.is_some()
            || self.machines[member].is_permanently_down
            || !self.may_start(member)
        {
            return;
        }
        self.machines[member].generation += 1;
        let generation = self.machines[member].generation;
        self.trace.record(self.now_us, "start", &[member as u64 + 1, generation]);
        self.use_listed_address(member);
        match self.open(member) {
            Ok(process) => {
                self.machines[member].process = Some(process);
                self.trace.print(self.now_us, || format!("member {} runs", member + 1));
                self.observe_size(member);
                self.refresh_addresses(member);
                let after_us = self.random.below(self.scenario.tick_ms * 1000);
                self.schedule_after(after_us, Event::Tick { member, generation });
                self.start_apply_loop(member);
                self.wake_node(member);
                self.queue_maintain(member);
            }
            Err(error) => self.failed_to_start(member, error),
        }
    }

    fn open(&mut self, member: usize) -> Result<Process, DiskError> {
        let scenario = &self.scenario;
        let machine = &self.machines[member];
        let id = member as u64 + 1;
        let disk = machine.disk.handle();
        let sync = self.options.plant != Some(Plant::LogWithoutSync);
        let mark_seed = scenario.seed ^ (id << 48) ^ machine.generation;
        let wal_config = WalConfig { segment_bytes: scenario.wal_segment_bytes, sync, keeps_spares: true, mark_seed };
        let identity = Identity { cluster_id: CLUSTER_ID, member_id: id };
        let store_config = StoreConfig {
            revlog: RevLogConfig {
                segment_bytes: scenario.store_segment_bytes,
                buffer_bytes: scenario.store_buffer_bytes,
            },
        };
        let open = if self.options.integrity { Store::open_to_repair } else { Store::open };
        let log_disk = disk.clone();
        let mut store =
            open(disk.clone(), "store", store_config, bootstrap(scenario.members, machine.join_members.as_ref()))?;
        let damaged_files = store.repair_files()?.len();
        let position = store.position();
        let (mut wal, recovered, damage) =
            Wal::open_for_store(disk, "wal", wal_config, identity, position.applied_index)?;
        self.counts.files_done_without += damaged_files as u64 + u64::from(damage.is_some());
        recovered.check_contains_applied(
            "wal",
            (position.applied_index, position.applied_term),
            position.received_index,
        )?;
        let incarnation = wal.next_incarnation()?;
        // The node mixes its id into the seed in the same way, which would cancel out. Two voters must not draw the same
        // election timeouts forever; with three voters, the timeouts drift apart anyway.
        let parts = self.options.members || self.options.integrity || (self.options.admin && self.options.rot);
        let jitter = if parts { id << 16 } else { 0 };
        let profile = scenario.profile_of(member);
        let config = NodeConfig {
            id,
            election_ticks: profile.election_ticks,
            tick_ms: scenario.tick_ms,
            entry_bytes_max: profile.entry_bytes_max,
            log_bytes_max: profile.log_bytes_max,
            catch_up_bytes_max: 32 * profile.log_bytes_max,
            // In the other runs, followers need snapshots more often.
            absence_ms_max: if scenario.seed.is_multiple_of(4) { 10 * scenario.election_us() / 1000 } else { 0 },
            waiting_max: WAITING_MAX,
            reads_max: WAITING_MAX,
            waiting_ms_max: scenario.election_us() * if self.options.slow { 7 } else { 3 } / 1000,
            digest_interval_ms: self.digest_interval_ms(),
            early_election: true,
            etcd_may_lead: false,
            leader_priority: scenario.priority_of(member),
            seed: scenario.seed ^ (id << 32) ^ machine.generation ^ jitter,
            incarnation,
            process: id << 48 | machine.generation << 24,
        };
        let node = Node::new(config, recovered, position, machine.clock_ms(self.now_us));
        let reader = store.reader();
        let accounts_at_start = (self.options.plant == Some(Plant::StaleAccess)).then(|| reader.access().auth());
        Ok(Process {
            status: node.status(),
            node,
            wal,
            apply_loop: ApplyLoop::new(store, id),
            reader,
            inbox: Vec::new(),
            node_busy: false,
            has_node_timer: false,
            disk_queue: VecDeque::new(),
            disk_jobs: Vec::new(),
            apply_queue: VecDeque::new(),
            apply_task: None,
            checkpoint_queued: false,
            compression: None,
            compressed: None,
            checkpoint: None,
            waiters: BTreeMap::new(),
            reads: BTreeMap::new(),
            lease_requests: BTreeMap::new(),
            next_ticket: 1,
            next_command: 1,
            streams: BTreeMap::new(),
            built: None,
            arrived: None,
            installing: None,
            incoming: None,
            ticks: 0,
            peer_addresses: BTreeMap::new(),
            worker: None,
            log_disk,
            accounts_at_start,
        })
    }

    fn failed_to_start(&mut self, member: usize, error: DiskError) {
        self.trace.print(self.now_us, || format!("member {} does not start: {error}", member + 1));
        match error {
            // The planned failure struck while it started.
            DiskError::Io { .. } => {
                self.clean_up_process(member, Loss::Unsynced);
                self.plan_restart(member);
            }
            _ if self.options.rot => {
                self.mark_permanently_down(member);
                self.clean_up_process(member, Loss::Nothing);
            }
            broken => self.report_violation(crate::history::Violation::new(
                "durability",
                format!("member {} finds its own files broken after a crash: {broken}", member + 1),
            )),
        }
    }

    /// The process ends at once.
    pub(super) fn stop_process(&mut self, member: usize, why: StopReason) {
        if self.machines[member].process.is_none() {
            return;
        }
        self.trace.record(self.now_us, "end of process", &[member as u64 + 1, self.machines[member].generation]);
        self.trace.print(self.now_us, || format!("member {} ends: {why:?}", member + 1));
        self.counts.crashes += 1;
        self.machines[member].removed |= matches!(why, StopReason::Removed);
        let loss = match why {
            StopReason::Killed(loss) => {
                self.interrupt_io(member);
                loss
            }
            StopReason::Disk(error) if is_busy(&error) => {
                let what = format!("member {} exits for a disk that is only busy: {error}", member + 1);
                return self.report_violation(crate::history::Violation::new("liveness", what));
            }
            StopReason::Disk(DiskError::Io { .. }) | StopReason::FailedDisk => {
                *self.fault_random.pick(&[Loss::Nothing, Loss::Unsynced])
            }
            StopReason::Disk(_) if self.machines[member].disk.has_failed() => {
                *self.fault_random.pick(&[Loss::Nothing, Loss::Unsynced])
            }
            StopReason::Stopped | StopReason::Removed => {
                self.shut_down(member);
                *self.fault_random.pick(&[Loss::Nothing, Loss::Unsynced])
            }
            StopReason::Irreparable => {
                self.mark_permanently_down(member);
                Loss::Nothing
            }
            StopReason::Disk(_) if self.options.rot => {
                self.mark_permanently_down(member);
                Loss::Nothing
            }
            StopReason::Disk(broken) => {
                self.report_violation(crate::history::Violation::new(
                    "durability",
                    format!("member {} finds its own files broken: {broken}", member + 1),
                ));
                return;
            }
        };
        self.machines[member].process = None;
        self.limits_check.ended(member as u64 + 1, self.now_us);
        self.clean_up_process(member, loss);
        // After a power loss the peers notice nothing. If only the process exits, its connections are reset.
        if loss == Loss::Nothing {
            for other in (0..self.machines.len()).filter(|other| *other != member) {
                if self.net.reaches(member, other) {
                    let delay_us = self.net.stream_delay_us();
                    let generation = self.machines[other].generation;
                    // On a slow network link, the reset arrives after the messages that were already sent.
                    let drained_us = if self.options.slow { self.net.drained_us(member, other) } else { 0 };
                    self.schedule_at(
                        drained_us.max(self.now_us) + delay_us,
                        Event::PeerLost { member: other, generation, peer: member },
                    );
                }
            }
        }
        self.plan_restart(member);
    }

    /// Simulates a kill in the middle of the disk's or the store's work, of which only a part is done.
    fn interrupt_io(&mut self, member: usize) {
        if !self.fault_random.coin() {
            return;
        }
        let changes = self.fault_random.below(8);
        let machine = &mut self.machines[member];
        let process = machine.process.as_mut().expect("the process ends after this");
        machine.disk.halt_after(changes);
        // The results are ignored, because the process dies. A checkpoint is written concurrently, so it may finish first.
        // While it is in progress, neither a snapshot installation nor another checkpoint begins.
        let may_begin = process.checkpoint.is_none();
        if let Some(writing) = process.checkpoint.take_if(|_| changes.is_multiple_of(2)) {
            drop(writing.write());
        }
        let persists: Vec<Persist> = process
            .disk_jobs
            .drain(..)
            .filter_map(|job| match job {
                DiskJob::Persist(persist) => Some(persist),
                DiskJob::Truncate(_) => None,
            })
            .collect();
        if !persists.is_empty() {
            let _ = process.wal.append(&persists);
        }
        let (can_modify_store, is_stalled) = (process.apply_loop.can_modify_store(), process.apply_loop.is_stalled());
        let store = &mut process.apply_loop.store;
        match process.apply_task.take() {
            Some(Task::Install(_)) if may_begin && !is_stalled => {
                let received = process.installing.take().expect("it waits for its turn");
                drop(store.install(received));
            }
            Some(Task::Ordered(StoreWork::Checkpoint)) if may_begin && can_modify_store => drop(store.checkpoint()),
            Some(Task::Ordered(StoreWork::Maintain)) if can_modify_store => drop(store.maintain(MAINTAIN_BYTES)),
            Some(_) | None => {}
        }
        if let Some(writing) = process.checkpoint.take() {
            drop(writing.write());
        }
    }

    /// Shuts down gracefully: writes the queued entries, marks the log as clean, and closes the store.
    fn shut_down(&mut self, member: usize) {
        let Some(mut process) = self.machines[member].process.take() else { return };
        let queued = process.disk_jobs.drain(..).chain(process.disk_queue.drain(..));
        let persists: Vec<Persist> = queued
            .filter_map(|job| match job {
                DiskJob::Persist(persist) => Some(persist),
                DiskJob::Truncate(_) => None,
            })
            .collect();
        // A disk that fails here ends the process too, only sooner.
        let mut written = process.wal.append(&persists).and_then(|()| process.wal.mark_clean());
        if let Some(writing) = process.checkpoint.take() {
            written =
                written.and(process.apply_loop.store.end_checkpoint(wait_while_busy(|| writing.write())).map(drop));
        }
        if written.is_ok() && process.apply_loop.can_modify_store() {
            drop(wait_while_busy(|| process.apply_loop.store.close()));
        }
    }

    /// Keeps a member down for good after it has reported corrupt files.
    fn mark_permanently_down(&mut self, member: usize) {
        self.counts.refused_starts += 1;
        self.machines[member].is_permanently_down = true;
        self.live_check.excuse(member as u64 + 1);
    }

    fn clean_up_process(&mut self, member: usize, loss: Loss) {
        let empty = self.options.plant == Some(Plant::EmptyDisk) && loss == Loss::Unsynced;
        let machine = &mut self.machines[member];
        machine.process = None;
        machine.generation += 1;
        machine.paused = None;
        machine.deferred_events.clear();
        machine.disk.end_process(loss);
        self.break_streams_of(member);
        let machine = &mut self.machines[member];
        if empty {
            machine.disk = MemoryDisk::seeded(self.fault_random.bits());
            self.planted += 1;
        }
    }

    pub(super) fn plan_restart(&mut self, member: usize) {
        // Some operators start a removed member again.
        if self.machines[member].removed && (self.phase != super::Phase::Chaos || self.operator_random.coin()) {
            return;
        }
        if std::mem::replace(&mut self.machines[member].restarting, true) {
            return;
        }
        let after_us = if self.phase == super::Phase::Chaos {
            self.fault_random.duration_us(self.scenario.down_us)
        } else {
            self.fault_random.range(500..5_000)
        };
        self.schedule_after(after_us, Event::Restart { member });
    }
}
