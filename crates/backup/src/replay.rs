//! Applies the chunks of a log to a store, and stops at the requested restore point.
//!
//! Invariants: entries are applied as the members applied them. Wherever an uploader recorded its store's digest, the restored
//! store must have the same. Nothing is applied that was written after the requested restore point.

use crate::chunk::{ChunkError, take_message};
use crate::names::LogName;
use crate::restore_plan::RestorePlan;
use crate::target::Target;
use crate::time_cutoff::NEAR_S_MAX;
use bytes::Bytes;
use prost::Message;
use quorate_consensus::replay;
use quorate_proto::etcdserverpb::{DeleteRangeRequest, LeaseRevokeRequest, RangeRequest};
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::{BackupChunkHeader, Command, CommandBatch, LeaseExpire, LogEntry};
use quorate_store::error::DiskError;
use quorate_store::meta::times::{SKEW_S_MAX, after};
use quorate_store::store::Store;
use std::collections::VecDeque;

/// Release 0.2.0 could record a digest after every group of this many commands of an entry.
const OLD_COMMANDS_PER_DIGEST: usize = 64;

/// The restore point that a store was brought to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReachedPoint {
    /// The last entry that was applied, maybe in part.
    pub index: u64,
    /// The newest revision.
    pub revision: i64,
    /// The time, s since 1970. It is up to a second late unless a time was asked for.
    pub unix_s: i64,
    /// Number of recorded digests that were compared with the restored store.
    pub compared: u64,
    /// Number of those digests that differed.
    pub differing: u64,
    /// Whether a time mark in the log dates entries after the wanted time, although their object's timestamp is
    /// earlier.
    pub is_time_contradicted: bool,
}

/// Why the replay stops.
pub(crate) enum ReplayStop {
    /// The restore point is reached.
    Reached,
    Chunk(ChunkError),
    Disk(DiskError),
    /// The restored store differs from the uploader's at this revision.
    Differs(i64),
}

impl From<ChunkError> for ReplayStop {
    fn from(error: ChunkError) -> Self {
        Self::Chunk(error)
    }
}

impl From<DiskError> for ReplayStop {
    fn from(error: DiskError) -> Self {
        Self::Disk(error)
    }
}

/// The state of a replay.
pub(crate) struct Replay {
    target: Target,
    /// The time up to which the backup has every change.
    latest_s: i64,
    /// After `certain_index`, a timestamp below this comes from a clock that was behind, and proves nothing.
    floor_s: i64,
    /// Whether the clocks passed the wanted time a second time.
    is_set_back: bool,
    /// The names of objects show that entries up to here belong to the restore point, whatever the entries say.
    certain_index: u64,
    /// No later entry belongs to the restore point, whatever it says.
    last_index: u64,
    /// Entries that may be later than the requested time. The next time mark in the log decides.
    waiting: VecDeque<LogEntry>,
    /// A digest and revision of release 0.2.0 that did not match, and so must be from the middle of the next entry.
    unmatched: Option<(u64, i64)>,
    /// The first timestamp after the last applied revision, if one was seen yet.
    stamp_s: Option<i64>,
    reached: ReachedPoint,
    accepts_differences: bool,
}

impl Replay {
    pub(crate) fn new(plan: &RestorePlan, accepts_differences: bool) -> Self {
        let (certain_index, floor_s, is_set_back) = plan
            .cutoff
            .as_ref()
            .map_or((0, i64::MIN, false), |cutoff| (cutoff.index, cutoff.floor_s, cutoff.is_set_back));
        Self {
            target: plan.target,
            latest_s: if plan.warning.is_some() { plan.range.until_s.max(after(floor_s)) } else { i64::MAX },
            floor_s: floor_s.saturating_sub(SKEW_S_MAX),
            is_set_back,
            certain_index,
            last_index: plan.cutoff.as_ref().map_or(u64::MAX, |cutoff| cutoff.last_index),
            waiting: VecDeque::new(),
            unmatched: None,
            stamp_s: Some(plan.base.unix_s),
            reached: ReachedPoint { unix_s: plan.range.until_s, ..ReachedPoint::default() },
            accepts_differences,
        }
    }

    /// Returns the index of the last entry that is applied or waits to be applied.
    pub(crate) fn position(&self, store: &Store) -> u64 {
        self.waiting.back().map_or_else(|| store.reader().applied_index(), |entry| entry.index)
    }

    /// Finds from the names of the coming `logs` which entries certainly belong to the wanted revision. `all` also has
    /// the objects that those overlap. Does nothing for a time, where the cutoff serves this purpose.
    pub(crate) fn look_ahead(&mut self, logs: &[LogName], all: &[LogName]) {
        let Target::Revision(wanted) = self.target else { return };
        let is_in_time = |log: &&LogName| (1..=wanted).contains(&log.revision);
        self.certain_index = logs.iter().rfind(is_in_time).map_or(self.certain_index, |log| log.last);

        // A member that stopped has uploaded its last entries in time. The next uploader repeats them in a later object.
        let Some(next) = logs.iter().find(|log| log.last > self.certain_index) else { return };
        let within = all.iter().filter(|log| (next.first..next.last).contains(&log.last)).filter(is_in_time);
        self.certain_index = within.map(|log| log.last).fold(self.certain_index, u64::max);
    }

    pub(crate) fn finish(self, store: &Store) -> ReachedPoint {
        let unix_s = match self.target {
            Target::End => self.reached.unix_s,
            Target::Revision(_) => self.stamp_s.map_or(self.reached.unix_s, after),
            Target::Time(wanted) => wanted.min(self.latest_s),
        };
        let reader = store.reader();
        ReachedPoint { index: reader.applied_index(), revision: reader.revision(), unix_s, ..self.reached }
    }

    /// Applies the entries of a log chunk, up to the restore point.
    pub(crate) fn apply_chunk(
        &mut self,
        header: &BackupChunkHeader,
        mut body: Bytes,
        store: &mut Store,
    ) -> Result<(), ReplayStop> {
        let mut is_certain = match self.target {
            Target::End => true,
            Target::Revision(wanted) => (1..=wanted).contains(&header.revision),
            Target::Time(wanted) => !self.is_set_back && (self.floor_s..wanted).contains(&header.unix_s),
        };

        let mut entries = Vec::new();
        while !body.is_empty() {
            entries.push(take_message::<LogEntry>(&mut body)?);
        }
        // Log objects may overlap.
        entries.retain(|entry| entry.index > self.position(store));

        // If the leader's time mark contradicts the uploader's earlier timestamp, the time mark counts.
        if let Target::Time(wanted) = self.target {
            let is_later = |stamp_s: i64| (wanted..=wanted.saturating_add(NEAR_S_MAX)).contains(&stamp_s);
            let mut certain = entries.iter().filter(|entry| is_certain || entry.index <= self.certain_index);
            if certain.any(|entry| time_mark_of(entry).is_some_and(is_later)) {
                (is_certain, self.certain_index, self.reached.is_time_contradicted) = (false, 0, true);
            }
        }

        for (number, entry) in entries.iter().enumerate() {
            if entry.index != self.position(store) + 1 {
                return Err(ChunkError::Damaged("it has a gap").into());
            }
            let revision = store.reader().revision();
            let taken = self.accept_entry(entry, is_certain || entry.index <= self.certain_index, store);
            if matches!(self.target, Target::Revision(_)) && store.reader().revision() > revision {
                self.stamp_s = None;
            }
            if matches!(taken, Err(ReplayStop::Reached)) {
                self.stamp_s = self.stamp_s.or_else(|| entries[number..].iter().find_map(time_mark_of));
                self.stamp_s.get_or_insert(header.unix_s);
            }
            taken?;
            if self.stamp_s.is_none() {
                self.stamp_s = time_mark_of(entry);
            }
        }
        if header.revision != 0 {
            self.stamp_s.get_or_insert(header.unix_s);
        }
        self.compare(header, store)?;

        // Later time marks would come from the second time that the clocks passed the requested time.
        let has_passed = matches!(self.target, Target::Time(wanted) if header.revision != 0 && header.unix_s >= wanted);
        if self.is_set_back && has_passed && header.last > self.certain_index {
            Err(ReplayStop::Reached)
        } else {
            Ok(())
        }
    }

    fn accept_entry(&mut self, entry: &LogEntry, is_certain: bool, store: &mut Store) -> Result<(), ReplayStop> {
        match self.target {
            _ if entry.index > self.last_index => return Err(ReplayStop::Reached),
            Target::Revision(wanted) if !is_certain => return self.apply_up_to(wanted, entry, store),
            Target::Time(wanted) if !is_certain => {
                self.waiting.push_back(entry.clone());
                match time_mark_of(entry) {
                    Some(stamp_s) if !(self.floor_s..wanted).contains(&stamp_s) => return Err(ReplayStop::Reached),
                    Some(_) => {}
                    None => return Ok(()),
                }
            }
            _ => self.waiting.push_back(entry.clone()),
        }
        while let Some(entry) = self.waiting.pop_front() {
            self.apply(entry, store)?;
        }
        Ok(())
    }

    /// Applies an entry, but no command that may lead beyond the wanted revision.
    fn apply_up_to(&mut self, wanted: i64, entry: &LogEntry, store: &mut Store) -> Result<(), ReplayStop> {
        let commands = commands_of(entry)?;
        // A command makes one revision at the most.
        let revisions_left = |store: &Store| usize::try_from(wanted - store.reader().revision()).unwrap_or(0);
        if commands.iter().filter(|command| may_revise(command)).count() <= revisions_left(store) {
            return self.apply(entry.clone(), store);
        }

        self.unmatched = None;
        let mut left = &commands[..];
        while !left.is_empty() {
            let mut revising = left.iter().enumerate().filter(|(_, command)| may_revise(command));
            let count = revising.nth(revisions_left(store)).map_or(left.len(), |(position, _)| position);
            if count == 0 && !writes_nothing(&left[0], store) {
                return Err(ReplayStop::Reached);
            }
            let (next, rest) = left.split_at(count.max(1));
            apply_part(entry, next, store)?;
            left = rest;
        }
        Ok(())
    }

    fn apply(&mut self, entry: LogEntry, store: &mut Store) -> Result<(), ReplayStop> {
        let Some(recorded) = self.unmatched.take() else { return Ok(replay::apply(store, entry)?) };

        let commands = commands_of(&entry)?;
        let mut is_met = false;
        for part in commands.chunks(OLD_COMMANDS_PER_DIGEST) {
            apply_part(&entry, part, store)?;
            is_met |= state_of(store) == recorded;
        }
        if commands.is_empty() {
            replay::apply(store, entry)?;
        }
        self.check_digest(is_met || state_of(store) == recorded, recorded.1)
    }

    /// Compares the store's digest with the one that the uploader recorded after a chunk.
    fn compare(&mut self, header: &BackupChunkHeader, store: &Store) -> Result<(), ReplayStop> {
        if header.digest == 0 || store.reader().applied_index() != header.last {
            return Ok(());
        }
        let (recorded, restored) = ((header.digest, header.revision), state_of(store));
        let may_be_within_next = header.cluster_id == 0 && header.revision >= restored.1;
        if recorded != restored && may_be_within_next {
            self.unmatched = Some(recorded);
            return Ok(());
        }
        self.check_digest(recorded == restored, header.revision)
    }

    fn check_digest(&mut self, is_equal: bool, revision: i64) -> Result<(), ReplayStop> {
        self.reached.compared += 1;
        self.reached.differing += u64::from(!is_equal);
        if is_equal || self.accepts_differences { Ok(()) } else { Err(ReplayStop::Differs(revision)) }
    }
}

fn state_of(store: &Store) -> (u64, i64) {
    let applied = store.reader().boundary();
    (applied.digest, applied.revision)
}

fn apply_part(entry: &LogEntry, commands: &[Command], store: &mut Store) -> Result<(), DiskError> {
    let batch = CommandBatch { commands: commands.to_vec() }.encode_to_vec();
    store.apply_commands(entry.index, entry.term, batch.into(), &|_| false).map(drop)
}

/// Whether a command can make a revision.
fn may_revise(command: &Command) -> bool {
    use Operation::{DeleteRange, LeaseExpire, LeaseRevoke, Put, Txn};
    matches!(command.operation, Some(Put(_) | DeleteRange(_) | Txn(_) | LeaseRevoke(_) | LeaseExpire(_)))
}

/// Whether a command that can make a revision is known to make none in this store.
fn writes_nothing(command: &Command, store: &Store) -> bool {
    let reader = store.reader();
    match &command.operation {
        Some(Operation::DeleteRange(DeleteRangeRequest { key, range_end, .. })) => {
            let (key, range_end) = (key.clone(), range_end.clone());
            let counted = reader.range(&RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() });
            counted.is_ok_and(|reply| reply.count == 0)
        }
        Some(Operation::Txn(txn)) => reader.txn_only_reads(txn),
        Some(Operation::LeaseRevoke(LeaseRevokeRequest { id }) | Operation::LeaseExpire(LeaseExpire { id, .. })) => {
            reader.leases().key_count(*id) == 0
        }
        _ => false,
    }
}

/// The commands of an entry; a change of members has none.
fn commands_of(entry: &LogEntry) -> Result<Vec<Command>, ChunkError> {
    if entry.entry_type != 0 {
        return Ok(Vec::new());
    }
    let batch = CommandBatch::decode(entry.data.clone());
    batch.map(|batch| batch.commands).map_err(|_| ChunkError::Damaged("an entry of the log holds no commands"))
}

/// The time of the leader's time mark in an entry, if it has one.
fn time_mark_of(entry: &LogEntry) -> Option<i64> {
    commands_of(entry).ok()?.iter().rev().find_map(|command| match &command.operation {
        Some(Operation::TimeMark(mark)) => Some(mark.unix_s),
        _ => None,
    })
}
