//! The apply loop: applies committed entries to the store in order, and schedules all other work on the store between
//! them.
//!
//! [`ApplyLoop`] owns the store. Its *driver* is the code that calls it: the apply thread of a server, or the
//! simulator. The driver passes in a [`Task`], carries out the [`Step`] that the loop returns, and collects the results
//! as [`ApplyEvent`]. The driver also transfers snapshots and writes checkpoints. Asking other members for repairs is the
//! node's job.
//!
//! Tasks run in the order in which they arrive, unless the store is damaged. There are two such cases:
//!
//! - The loop *stalls* when an entry is partly applied and needs a corrupt record. Until the record is repaired, only
//!   [`Task::Immediate`] and the tasks that deal with the damage may run. So the store applies no other entry, and makes no
//!   checkpoint or snapshot.
//! - The store goes into *quarantine* when it cannot be trusted. From then on, it applies no entry and makes no
//!   checkpoint or snapshot. Committed entries wait in memory until another member's store replaces it.

#[cfg(test)]
mod tests;
mod waiting_entries;

use crate::api::{CommittedEntry, Input, Payload, SnapshotPoint};
use quorate_proto::quoratepb::RecordsReply;
use quorate_store::apply::outcome::Outcome;
use quorate_store::error::DiskError;
use quorate_store::store::Store;
use quorate_store::store::record_repair::DamageReport;
use std::collections::VecDeque;
use waiting_entries::WaitingEntries;

/// Maximum number of tasks that may queue up while an entry waits for the repair of a corrupt record. If more arrive, the loop
/// gives up on the repair and quarantines the store, so that it is replaced as a whole. The queued tasks take little memory,
/// because their entries share buffers with the in-memory Raft log.
const POSTPONED_MAX: usize = 100_000;

/// A unit of work on the store. `W` is the type of any extra work that the loop's user (the apply thread or the
/// simulator) defines. The loop only decides when such work runs.
#[derive(Debug)]
pub enum Task<W> {
    /// Apply committed entries, in order.
    Entries(Vec<CommittedEntry>),
    /// Build a snapshot for another member.
    BuildSnapshot,
    /// Replace the store with the snapshot that has arrived.
    Install(SnapshotPoint),
    /// A reader found damage that cannot be repaired record by record. The string describes the damage. The loop ignores this
    /// task if the store has been repaired or replaced while the task was on its way.
    FoundCorruption(String),
    /// No other member can supply a replacement for this member's damaged store. If the store is in quarantine, the
    /// loop reports [`ApplyEvent::NoRepairSource`], which stops the process. Otherwise it ignores this task.
    GiveUpRepair,
    /// Another member sent its copies of records that are corrupt here.
    RepairRecords {
        /// Id of the sender.
        from: u64,
        /// The sender's copies of the records.
        reply: RecordsReply,
    },
    /// No corrupt record is left to repair: each one is readable again, or the store no longer needs it.
    RecordsRepaired,
    /// No other member has supplied the corrupt records. The store is replaced if an entry waits for one of them.
    RecordsLost,
    /// Extra work that the apply thread or the simulator defines, such as a defragmentation. It runs after all earlier
    /// tasks, and is dropped if the store is in quarantine.
    Ordered(W),
    /// Extra work that the apply thread or the simulator defines, such as a shutdown. It runs at once, even if an entry waits for
    /// the repair of a corrupt record or the store is in quarantine.
    Immediate(W),
}

impl<W> Task<W> {
    /// Returns whether this task may run while the loop is stalled, that is, while a partly applied entry waits for the repair of
    /// a corrupt record.
    fn can_overtake(&self) -> bool {
        match self {
            Self::FoundCorruption(_)
            | Self::GiveUpRepair
            | Self::RepairRecords { .. }
            | Self::RecordsRepaired
            | Self::RecordsLost
            | Self::Immediate(_) => true,
            Self::Entries(_) | Self::BuildSnapshot | Self::Install(_) | Self::Ordered(_) => false,
        }
    }
}

/// What [`ApplyLoop::admit`] asks its caller, the apply thread or the simulator, to do next.
#[derive(Debug)]
pub enum Step<W> {
    /// Pass each entry from [`ApplyLoop::next_entry`] to [`ApplyLoop::apply`]. Then report the index from
    /// [`ApplyLoop::take_applied_index`] to the node, and call [`ApplyLoop::handle_problem`].
    Apply,
    /// Build a snapshot, and report it to the node.
    BuildSnapshot,
    /// Install the snapshot that arrived, and call [`ApplyLoop::installed`].
    Install(SnapshotPoint),
    /// Run the work from a [`Task::Ordered`] or a [`Task::Immediate`].
    Custom(W),
}

/// An event that occurred during a task. The driver must forward it to the node, log it, or act on it.
#[derive(Debug)]
pub enum ApplyEvent {
    /// An input for the node.
    Node(Box<Input>),
    /// The loop has paused, because the current entry must read a record that is corrupt. The loop resumes when the record is
    /// repaired. The string describes the damage.
    Stalled(String),
    /// Records from another member were used to repair corrupt records.
    RecordsRepaired {
        /// Id of the sender.
        from: u64,
        /// Number of records that were repaired.
        records: u64,
        /// Total size of the repaired records, in bytes.
        bytes: u64,
        /// Number of records that are still corrupt.
        left: usize,
    },
    /// The store went into quarantine for the given reason. It applies nothing more and waits to be replaced.
    Quarantined(String),
    /// The store is damaged for the given reason, and stays in use although no member can repair it for now.
    Unrepaired(String),
    /// The quarantined store was replaced with another member's store, which has applied the log up to this index.
    Replaced(u64),
    /// A consistency check found that the member with this id has different data than the majority. The id 0 means that
    /// the members disagree and there is no majority.
    DigestMismatch(u64),
    /// The store is in quarantine, and no other member can supply a replacement. The process must stop. An operator can
    /// then restore a backup, or keep the readable data with `utl recover`.
    NoRepairSource,
    /// Too many bytes of committed entries have piled up in memory while the quarantined store waits to be replaced.
    /// The process must restart. No entry is lost, because the write-ahead log has them all.
    BacklogOverflow,
}

/// Applies an entry to a store.
pub(crate) fn apply_to(
    store: &mut Store,
    entry: CommittedEntry,
    is_awaited: &dyn Fn(u64) -> bool,
) -> Result<Outcome, DiskError> {
    let CommittedEntry { index, term, payload } = entry;
    match payload {
        Payload::Empty => {
            store.apply_empty(index, term);
            Ok(Outcome::default())
        }
        Payload::Commands(batch) => store.apply_commands(index, term, batch, is_awaited),
        Payload::Members { verdict, change } => Ok(store.apply_members(index, term, verdict, &change, is_awaited)),
    }
}

/// The state of the apply loop.
pub struct ApplyLoop<W> {
    /// The store. Code outside the loop may change it only while [`Self::can_modify_store`] is true, or to carry out a
    /// [`Step`]. At other times, the store may be damaged or hold a partly applied entry.
    pub store: Store,
    own_id: u64,
    /// Committed entries that are not applied yet.
    entries: VecDeque<CommittedEntry>,
    /// Index of the last fully applied entry, if it has not been reported to the node yet.
    unreported_index: Option<u64>,
    /// The description of a problem that [`Self::apply`] has just found: the store is damaged, or its data differs from
    /// that of most members.
    ///
    /// The field is set only briefly, until [`Self::handle_problem`] decides whether to wait for a repair or to quarantine
    /// the store. No entry is applied in the meantime.
    problem: Option<String>,
    /// Whether the first of `entries` is blocked until a corrupt record is repaired.
    is_stalled: bool,
    /// Whether the node was told that the store is damaged and stays in use.
    is_serving_damaged: bool,
    /// Tasks that arrived while an entry waited for the repair of a corrupt record, and that have not run yet.
    postponed: VecDeque<Task<W>>,
    /// Committed entries that will be applied once the store is replaced. This is `Some` exactly while the store is in
    /// quarantine.
    held: Option<WaitingEntries>,
    events: Vec<ApplyEvent>,
}

impl<W> ApplyLoop<W> {
    /// Creates the apply loop of the member `own_id`.
    pub fn new(store: Store, own_id: u64) -> Self {
        Self {
            store,
            own_id,
            entries: VecDeque::new(),
            unreported_index: None,
            problem: None,
            is_stalled: false,
            is_serving_damaged: false,
            postponed: VecDeque::new(),
            held: None,
            events: Vec::new(),
        }
    }

    /// Returns whether the store is in quarantine and waits to be replaced.
    pub fn is_quarantined(&self) -> bool {
        self.held.is_some()
    }

    /// Returns whether the current entry is blocked until a corrupt record is repaired.
    pub fn is_stalled(&self) -> bool {
        self.is_stalled
    }

    /// Returns whether the store may be compacted and checkpointed. Returns `false` in these cases:
    /// - The store is in quarantine.
    /// - A partly applied entry waits for the repair of a corrupt record.
    /// - [`Self::apply`] has found a problem with the store, and [`Self::handle_problem`] has not handled it yet.
    pub fn can_modify_store(&self) -> bool {
        !self.is_quarantined() && !self.is_stalled && self.problem.is_none()
    }

    /// Returns whether the cluster has other members, which could supply records or a replacement store.
    pub fn has_other_members(&self) -> bool {
        self.store.reader().cluster().members().len() > 1
    }

    /// Takes the events that the driver has yet to log or to pass to the node, oldest first.
    pub fn take_events(&mut self) -> Vec<ApplyEvent> {
        std::mem::take(&mut self.events)
    }

    /// Checks the store at start-up. Tells the node whether the store holds a CORRUPT alarm for this member, and reports a
    /// corrupt store. The driver must call this before it applies any entry.
    ///
    /// The node needs to know about the alarm so that it can clear an outdated one. For example, if the member restarts
    /// just after its damaged store was replaced, the new store is healthy but may still hold the alarm.
    pub fn begin(&mut self) {
        self.report_own_alarm();
        let reader = self.store.reader();
        if reader.health().is_quarantined() {
            self.quarantine(reader.health().corrupt_reason().unwrap_or_default());
        } else if let Some(reason) = reader.health().corrupt_reason()
            && !self.has_other_members()
        {
            // The store has a damaged file, and no other member exists that could repair it. But the damage may affect
            // only records that the store no longer needs (`Whole`). Then no data is lost, and `renew` makes compaction
            // move the needed records to new files.
            match reader.repair().examine() {
                DamageReport::Intact => self.store.rewrite_damaged_segments(),
                DamageReport::Damaged(_) | DamageReport::TooMany => self.handle_corruption(reason),
            }
        }
    }

    /// Returns the next task that was postponed while an entry waited for the repair of a corrupt record. Returns `None` if that
    /// entry still waits, or if no postponed task is left. The driver must run all postponed tasks before it takes new ones.
    pub fn next_postponed(&mut self) -> Option<Task<W>> {
        if self.is_stalled { None } else { self.postponed.pop_front() }
    }

    /// Accepts a task. Returns the step that the driver must take for it, if any.
    pub fn admit(&mut self, task: Task<W>) -> Option<Step<W>> {
        if self.is_stalled && !task.can_overtake() {
            self.postponed.push_back(task);
            if self.postponed.len() > POSTPONED_MAX {
                self.give_up_on_records();
            }
            return None;
        }

        let is_trusted = !self.is_quarantined();
        match task {
            Task::Entries(entries) => return self.take_entries(entries),
            Task::BuildSnapshot if is_trusted => return Some(Step::BuildSnapshot),
            // A quarantined store must not be sent. The node requests a snapshot again after the store is replaced.
            Task::BuildSnapshot => self.notify_node(Input::SnapshotBuilt(None)),
            Task::Install(point) => return Some(Step::Install(point)),
            Task::FoundCorruption(_) if self.store.reader().health().corrupt_reason().is_none() => {}
            Task::FoundCorruption(reason) => self.handle_corruption(reason),
            Task::GiveUpRepair if is_trusted => {}
            Task::GiveUpRepair => self.events.push(ApplyEvent::NoRepairSource),
            Task::RepairRecords { from, reply } if is_trusted => return self.repair_records(from, reply),
            Task::RecordsRepaired if is_trusted => return self.records_repaired(),
            Task::RecordsLost => self.give_up_on_records(),
            Task::Ordered(work) if is_trusted => return Some(Step::Custom(work)),
            Task::Immediate(work) => return Some(Step::Custom(work)),
            Task::RepairRecords { .. } | Task::RecordsRepaired | Task::Ordered(_) => {}
        }
        None
    }

    fn take_entries(&mut self, entries: Vec<CommittedEntry>) -> Option<Step<W>> {
        let last = entries.last()?.index;
        if self.is_quarantined() {
            self.hold(entries);
            return None;
        }

        // An installed snapshot may already contain some of these entries.
        let applied = self.store.reader().applied_index();
        self.entries.extend(entries.into_iter().filter(|entry| entry.index > applied));
        if self.entries.is_empty() {
            self.unreported_index = Some(last);
        }
        Some(Step::Apply)
    }

    /// Returns the next entry to apply, or `None` if no entry is left or a problem has stopped the loop.
    pub fn next_entry(&self) -> Option<CommittedEntry> {
        if self.can_modify_store() { self.entries.front().cloned() } else { None }
    }

    /// Applies the entry that [`Self::next_entry`] returned. Returns `Ok(None)` if the store turns out to be damaged
    /// and other members could repair it. In a cluster of one member, damage is returned as an error.
    ///
    /// `is_awaited` takes a command's id, and returns whether a caller on this member waits for that command's result.
    pub fn apply(
        &mut self,
        entry: CommittedEntry,
        is_awaited: &dyn Fn(u64) -> bool,
    ) -> Result<Option<Outcome>, DiskError> {
        let index = entry.index;
        match apply_to(&mut self.store, entry, is_awaited) {
            Ok(outcome) => {
                self.entries.pop_front();
                self.unreported_index = Some(index);
                self.report_outcome(&outcome);
                Ok(Some(outcome))
            }
            Err(error @ DiskError::Corrupt { .. }) if self.has_other_members() => {
                self.unreported_index = Some(index - 1);
                self.problem = Some(error.to_string());
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// Forwards the relevant parts of an entry's outcome to the node.
    ///
    /// The outcome may also show that this member's digest (the hash of its data) differs from the majority's. In that
    /// case this method stops the loop, unless the cluster has no other member.
    fn report_outcome(&mut self, outcome: &Outcome) {
        if let Some((index, digest)) = outcome.digest_asked {
            self.notify_node(Input::DigestRequested { index, digest });
        }
        if let Some(time_ns) = outcome.v2_time_ns {
            self.notify_node(Input::V2Time(time_ns));
        }
        if outcome.alarms_changed {
            self.report_own_alarm();
        }

        self.events.extend(outcome.differing.iter().map(|member| ApplyEvent::DigestMismatch(*member)));
        if outcome.differing.contains(&self.own_id) && self.has_other_members() {
            self.problem = Some("its digest is not that of the majority of the members".to_owned());
        }
    }

    /// Returns the index of the last fully applied entry, for the driver to report to the node. Further calls return
    /// `None` until the loop has processed more entries.
    pub fn take_applied_index(&mut self) -> Option<u64> {
        self.unreported_index.take()
    }

    /// Returns the problem that keeps the remaining entries from being applied, if there is one.
    pub fn problem(&self) -> Option<&str> {
        self.problem.as_deref()
    }

    /// Handles the problem that [`Self::apply`] found with the store, if there was one:
    /// - If a corrupt record interrupted an entry, the loop pauses until that record is repaired.
    /// - For any other problem, the store goes into quarantine.
    ///
    /// The driver first sends the results of the successfully applied entries to their callers, and then calls this.
    pub fn handle_problem(&mut self) {
        let Some(reason) = self.problem.take() else { return };
        if self.store.is_unfinished() {
            self.is_stalled = true;
            self.events.push(ApplyEvent::Stalled(reason));
        } else {
            self.quarantine(reason);
        }
    }

    /// Quarantines the store after damage was found. If this is the cluster's only member, no replacement store
    /// exists, so the member only reports the damage and keeps serving the intact records.
    pub fn handle_corruption(&mut self, reason: String) {
        if self.is_quarantined() {
            return;
        }
        if self.has_other_members() {
            return self.quarantine(reason);
        }
        self.keep_serving_damaged(reason);
    }

    /// Raises the alarm for corrupt records, and keeps serving the others.
    fn keep_serving_damaged(&mut self, reason: String) {
        // The reported damage cannot be repaired. But other files may be damaged only in records that the store no
        // longer needs. `renew` makes compaction move the needed records out of those files.
        self.store.rewrite_damaged_segments();
        if !std::mem::replace(&mut self.is_serving_damaged, true) {
            self.events.push(ApplyEvent::Unrepaired(reason));
            self.notify_node(Input::StoreDamaged);
        }
    }

    fn quarantine(&mut self, reason: String) {
        self.store.quarantine(&reason);
        self.events.push(ApplyEvent::Quarantined(reason));
        self.held = Some(WaitingEntries::default());
        self.is_stalled = false;
        self.problem = None;

        let entries = std::mem::take(&mut self.entries);
        self.hold(entries);
        self.notify_node(Input::StoreQuarantined);
    }

    fn hold(&mut self, entries: impl IntoIterator<Item = CommittedEntry>) {
        let held = self.held.as_mut().expect("only a store in quarantine holds entries back");
        if held.hold(entries).is_err() {
            self.events.push(ApplyEvent::BacklogOverflow);
        }
    }

    /// Repairs corrupt records with the copies that the member `from` sent.
    fn repair_records(&mut self, from: u64, reply: RecordsReply) -> Option<Step<W>> {
        let reader = self.store.reader();
        let repaired = reader.repair().repair_records(reply);
        self.events.push(ApplyEvent::RecordsRepaired {
            from,
            records: repaired.records,
            bytes: repaired.bytes,
            left: repaired.left,
        });
        self.notify_node(Input::RecordsWanted(reader.repair().wanted()));
        if repaired.left == 0 {
            return self.records_repaired();
        }

        // The records that are left may never come, so the repaired ones are put to use.
        self.store.rewrite_damaged_segments();
        (repaired.records > 0 && std::mem::take(&mut self.is_stalled)).then_some(Step::Apply)
    }

    /// Finishes a repair, once all records that the store still needs are readable. Compaction then rewrites the
    /// damaged files in the background. If an entry was waiting for the repair, returns [`Step::Apply`] to resume that
    /// entry.
    fn records_repaired(&mut self) -> Option<Step<W>> {
        self.notify_node(Input::RecordsWanted(Vec::new()));
        if std::mem::take(&mut self.is_serving_damaged) {
            self.notify_node(Input::StoreIntact);
        }
        self.store.rewrite_damaged_segments();
        std::mem::take(&mut self.is_stalled).then_some(Step::Apply)
    }

    /// Gives up on the repair of single records. The store is quarantined only if an entry waits for one of them.
    fn give_up_on_records(&mut self) {
        let Some(reason) = self.store.reader().health().corrupt_reason().filter(|_| !self.is_quarantined()) else {
            return;
        };
        if self.is_stalled {
            self.quarantine(format!("{reason}; the corrupt records could not be fetched one by one"));
        } else {
            self.keep_serving_damaged(reason);
        }
    }

    /// Tells the node that a snapshot has replaced the store. The driver calls this after it has installed the
    /// snapshot.
    ///
    /// If the old store was in quarantine, committed entries may be waiting for the new store. This method queues them,
    /// and the driver must then apply them as described at [`Step::Apply`].
    pub fn installed(&mut self, point: SnapshotPoint) {
        let position = self.store.position();
        let index = point.index;
        self.is_serving_damaged = false;
        if let Some(time_ns) = position.v2_time_ns {
            self.notify_node(Input::V2Time(time_ns));
        }
        self.notify_node(Input::SnapshotInstalled { point, leases: position.leases, members: position.members });

        if let Some(held) = self.held.take() {
            self.events.push(ApplyEvent::Replaced(index));
            self.report_own_alarm();
            self.entries.extend(held.release(index));
        }
    }

    fn report_own_alarm(&mut self) {
        let is_active = self.store.reader().health().has_corrupt_alarm(self.own_id);
        self.notify_node(Input::OwnAlarm { is_active });
    }

    fn notify_node(&mut self, input: Input) {
        self.events.push(ApplyEvent::Node(Box::new(input)));
    }
}
