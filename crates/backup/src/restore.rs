//! From objects back to a store, as it was at one moment.
//!
//! Owns the order: the copy, the log behind it, and where to stop. Invariants: entries are applied as the members applied them, and
//! wherever an uploader noted its store's digest, this one has the same; of what was written after the wanted moment nothing is
//! there.

use crate::base::{ReadError, Reading};
use crate::catalog::{Plan, Target, runs};
use crate::depot::{Depot, Listed, Part};
use crate::key::Key;
use crate::names::{Name, run_of};
use crate::piece::{PieceError, Pieces, kind_of, take_message};
use bytes::Bytes;
use prost::Message;
use quorate_node::replay;
use quorate_proto::quoratepb::backup_piece::Kind;
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::{BackupPiece, Checkpoint, CommandBatch, LogEntry};
use quorate_store::disk::Disk;
use quorate_store::error::DiskError;
use quorate_store::seed::StoreSeed;
use quorate_store::store::{Bootstrap, Store, StoreConfig};
use quorate_store::times::newest_at;
use std::collections::VecDeque;
use std::sync::Arc;

/// Read at once of an object, bytes.
const PART_BYTES: u64 = 8 << 20;
/// Changes after which the store is tidied and written down, bytes.
const CHECKPOINT_BYTES: u64 = 256 << 20;
/// Bytes that one step of compaction works on.
const MAINTAIN_BYTES: usize = 8 << 20;
/// Attempts without any progress: while a backup goes on, small objects are joined and removed.
const ATTEMPTS_MAX: u32 = 3;

/// The moment that a store was brought to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reached {
    /// The last entry that was applied, maybe in part.
    pub index: u64,
    /// The newest revision.
    pub revision: i64,
    /// Digests that were compared.
    pub compared: u64,
    /// Those of them that differed.
    pub differing: u64,
}

/// Is told how many bytes of objects are read so far.
pub type Progress<'a> = dyn FnMut(u64) + 'a;

fn parts(object: &Listed) -> impl Iterator<Item = Part> + '_ {
    let starts = (0..object.bytes).step_by(PART_BYTES as usize);
    starts.map(|start| Part { name: object.name.clone(), range: start..object.bytes.min(start + PART_BYTES) })
}

/// A backup that is read.
pub struct Source<'a> {
    depot: &'a dyn Depot,
    key: Option<Key>,
    plan: Plan,
    accepts_differences: bool,
}

impl<'a> Source<'a> {
    /// What a plan names.
    pub fn new(depot: &'a dyn Depot, key: Option<Key>, plan: Plan) -> Self {
        Self { depot, key, plan, accepts_differences: false }
    }

    /// Goes on where the restored store is another one than the uploader had. That member may have been the wrong one.
    pub fn accepting_differences(self, accepts_differences: bool) -> Self {
        Self { accepts_differences, ..self }
    }

    /// Makes a store of it, in the empty folder `home`.
    pub fn restore(
        &self,
        disk: Arc<dyn Disk>,
        home: &str,
        config: StoreConfig,
        progress: &mut Progress<'_>,
    ) -> Result<(Store, Reached), ReadError> {
        let mut seed = StoreSeed::begin(disk.clone(), home, config.revlog)?;
        let checkpoint = self.seed(&mut seed, progress)?;
        seed.finish(checkpoint)?;
        let mut store = Store::open(disk, home, config, Bootstrap::default())?;
        let reached = self.replay(&mut store, progress)?;
        Ok((store, reached))
    }

    /// Puts the copy's records into `seed`; answers what else the store had.
    pub fn seed(&self, seed: &mut StoreSeed, progress: &mut Progress<'_>) -> Result<Checkpoint, ReadError> {
        let mut pieces = Pieces::new(self.key.clone());
        let mut reading = Reading::default();
        let mut done = 0;
        for part in self.depot.read(parts(&self.plan.base).collect()) {
            let part = part?;
            pieces.add(&part);
            while let Some((head, body)) = pieces.next_piece()? {
                self.ensure_of_order(&head)?;
                reading.take(&head, body, seed)?;
            }
            done += part.len() as u64;
            progress(done);
        }
        reading.finish()
    }

    fn ensure_of_order(&self, head: &BackupPiece) -> Result<(), PieceError> {
        let is_of_order = run_of(&self.plan.folder) == Some(head.run);
        if is_of_order { Ok(()) } else { Err(PieceError::Damaged("it lies in the folder of another order")) }
    }

    /// Applies the log behind the copy, up to the wanted moment. `progress` is told the bytes since the copy.
    pub fn replay(&self, store: &mut Store, progress: &mut Progress<'_>) -> Result<Reached, ReadError> {
        let mut replay = Replay {
            target: self.plan.target,
            in_time_index: 0,
            waiting: VecDeque::new(),
            reached: Reached::default(),
            accepts_differences: self.accepts_differences,
        };
        let (mut done, mut attempts, mut applied) = (0, 0, 0);
        while !replay.is_reached(store) {
            match self.replay_listed(store, &mut replay, &mut done, progress) {
                Ok(()) => break,
                Err(error) => {
                    let is_stuck = std::mem::replace(&mut applied, replay.position(store)) == replay.position(store);
                    attempts = if is_stuck { attempts + 1 } else { 0 };
                    if !matches!(error, ReadError::Depot(_)) || attempts >= ATTEMPTS_MAX {
                        return Err(error);
                    }
                }
            }
        }
        tidy(store)?;
        let stats = store.reader().stats();
        if let Target::Revision(wanted) = self.plan.target
            && stats.revision < wanted
        {
            return Err(ReadError::TooShort(stats.revision));
        }
        Ok(Reached { index: stats.applied_index, revision: stats.revision, ..replay.reached })
    }

    fn replay_listed(
        &self,
        store: &mut Store,
        replay: &mut Replay,
        done: &mut u64,
        progress: &mut Progress<'_>,
    ) -> Result<(), ReadError> {
        let listed = self.depot.list(&self.plan.folder)?;
        let runs = runs(&listed);
        let Some(run) = runs.iter().find(|run| run.folder == self.plan.folder) else { return Ok(()) };
        let logs = run.behind(replay.position(store));
        if let Target::Time(unix_s) = replay.target
            && let Some(position) = newest_at(logs.iter().map(|log| log.unix_s), unix_s)
        {
            replay.in_time_index = logs[position].last;
        }

        let chain: Vec<String> = logs.into_iter().map(|log| Name::Log(log).path(&run.folder)).collect();
        let objects = chain.iter().filter_map(|name| listed.iter().find(|object| object.name == *name));
        let parts: Vec<Part> = objects.flat_map(parts).collect();
        let mut pieces = Pieces::new(self.key.clone());
        for part in self.depot.read(parts) {
            let part = part?;
            pieces.add(&part);
            while let Some((head, body)) = pieces.next_piece()? {
                self.ensure_of_order(&head)?;
                if !replay.take(&head, body, store)? {
                    return Ok(());
                }
            }
            if store.bytes_since_checkpoint() > CHECKPOINT_BYTES {
                tidy(store)?;
            }
            *done += part.len() as u64;
            progress(*done);
        }
        Ok(())
    }
}

/// Gives back what compactions in the log freed, and makes the rest durable.
fn tidy(store: &mut Store) -> Result<(), DiskError> {
    while store.maintain(MAINTAIN_BYTES)? {}
    store.give_back(usize::MAX);
    store.checkpoint().map(drop)
}

/// Where the applying stands.
struct Replay {
    target: Target,
    /// Entries up to here were written in time, even if clocks that were ahead gave them a later one.
    in_time_index: u64,
    /// Entries of which it is not known whether they were written in time: the next note of the time will tell.
    waiting: VecDeque<LogEntry>,
    reached: Reached,
    accepts_differences: bool,
}

impl Replay {
    fn is_reached(&self, store: &Store) -> bool {
        matches!(self.target, Target::Revision(wanted) if store.reader().revision() >= wanted)
    }

    /// The last entry that was taken.
    fn position(&self, store: &Store) -> u64 {
        self.waiting.back().map_or_else(|| store.reader().applied_index(), |entry| entry.index)
    }

    /// Takes a piece of the log; `false`: the moment is reached.
    fn take(&mut self, head: &BackupPiece, mut body: Bytes, store: &mut Store) -> Result<bool, ReadError> {
        if kind_of(head)? != Kind::Log {
            return Err(PieceError::Damaged("a part of the log holds something else").into());
        }
        let is_in_time = match self.target {
            Target::Time(unix_s) => head.unix_s <= unix_s || head.last <= self.in_time_index,
            Target::End | Target::Revision(_) => true,
        };
        while !body.is_empty() {
            let entry: LogEntry = take_message(&mut body)?;
            if entry.index <= self.position(store) {
                // Parts overlap.
                continue;
            }
            if is_in_time {
                self.apply_waiting(store)?;
                if !self.apply(entry, store)? {
                    return Ok(false);
                }
                continue;
            }
            let marked = noted_time(&entry);
            self.waiting.push_back(entry);
            match (marked, self.target) {
                (Some(marked), Target::Time(wanted)) if marked > wanted => return Ok(false),
                (Some(_), _) => self.apply_waiting(store)?,
                (None, _) => {}
            }
        }
        let stats = store.reader().stats();
        if head.digest != 0 && stats.applied_index == head.last {
            let differs = (stats.digest, stats.revision) != (head.digest, head.revision);
            if differs && !self.accepts_differences {
                return Err(ReadError::Differs(head.revision));
            }
            self.reached.compared += 1;
            self.reached.differing += u64::from(differs);
        }
        Ok(true)
    }

    fn apply_waiting(&mut self, store: &mut Store) -> Result<(), ReadError> {
        while let Some(entry) = self.waiting.pop_front() {
            replay::apply(store, entry)?;
        }
        Ok(())
    }

    /// Applies an entry; `false`: only a part of it, since it leads beyond the wanted revision.
    fn apply(&self, entry: LogEntry, store: &mut Store) -> Result<bool, ReadError> {
        let Target::Revision(wanted) = self.target else {
            replay::apply(store, entry)?;
            return Ok(true);
        };
        let is_batch = entry.entry_type == 0 && !entry.data.is_empty();
        let commands = if is_batch { commands_of(&entry)? } else { Vec::new() };
        // A command makes one revision at the most.
        if store.reader().revision() + (commands.len() as i64) < wanted || commands.is_empty() {
            replay::apply(store, entry)?;
            return Ok(true);
        }
        let mut left = &commands[..];
        while !left.is_empty() {
            let missing = usize::try_from(wanted - store.reader().revision()).unwrap_or(0);
            if missing == 0 {
                return Ok(false);
            }
            let (next, rest) = left.split_at(missing.min(left.len()));
            let batch = CommandBatch { commands: next.to_vec() }.encode_to_vec();
            store.apply_commands(entry.index, entry.term, batch.into(), &|_| false)?;
            left = rest;
        }
        Ok(store.reader().revision() < wanted)
    }
}

fn commands_of(entry: &LogEntry) -> Result<Vec<quorate_proto::quoratepb::Command>, PieceError> {
    let batch = CommandBatch::decode(entry.data.clone());
    batch.map(|batch| batch.commands).map_err(|_| PieceError::Damaged("an entry of the log holds no commands"))
}

/// The time that the leader noted in an entry, if it did.
fn noted_time(entry: &LogEntry) -> Option<i64> {
    if entry.entry_type != 0 {
        return None;
    }
    commands_of(entry).ok()?.iter().rev().find_map(|command| match &command.operation {
        Some(Operation::TimeMark(mark)) => Some(mark.unix_s),
        _ => None,
    })
}
