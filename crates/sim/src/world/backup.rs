//! Simulates the continuous backup. Members upload to a faulty object store during the run, and the backup is restored and
//! checked afterwards.
//!
//! Invariant: every restore point that the backup offers is a state that the cluster really had.

use super::{Phase, World};
use crate::history::Violation;
use crate::plant::Plant;
use crate::random::Random;
use quorate_backup::base;
use quorate_backup::catalog::{StoredSeries, list_all};
use quorate_backup::chunk::ChunkEncoder;
use quorate_backup::memory_storage::{Fault, MemoryStorage};
use quorate_backup::restore::{BackupReader, ReadError};
use quorate_backup::restore_plan::Selector;
use quorate_backup::storage::ObjectStorage;
use quorate_backup::target::Target;
use quorate_backup::upload::{LocalMember, SeriesWorker, TickInput};
use quorate_consensus::api::Input;
use quorate_consensus::wal::LogReader;
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::{BackupSeries, Command, TimeMark};
use quorate_store::storage::revlog::RevLogConfig;
use quorate_store::store::StoreConfig;
use quorate_testing::MemoryDisk;
use rand::SeedableRng;
use rand::rngs::StdRng;
use std::sync::Arc;

const NAME: &str = "backup";
/// The backup's clock runs this many times as fast as the simulation's, because uploads are seconds apart and a run lasts only
/// seconds.
const TIME_SCALE: u64 = 100;
/// The most bytes of log that a member retains for the backup.
const HELD_BYTES_MAX: u64 = 1 << 20;
/// In half of the runs, an object is removed or cut once in so many ticks of a member.
const TAMPERING_TICKS: u64 = 300;
/// Restore points that are restored at the end of a run.
const RESTORED: usize = 3;
const REVLOG: RevLogConfig = RevLogConfig { segment_bytes: 16 << 10, buffer_bytes: 1 << 10 };

/// The object store, and the random generator for its faults.
pub(super) struct Backups {
    storage: MemoryStorage,
    random: Random,
    series_id: u64,
    /// Whether objects were removed or cut behind the members' backs.
    is_tampered_with: bool,
}

impl Backups {
    pub(super) fn new(seed: u64) -> Self {
        let random = Random::new(seed ^ 0x6261_636b_0000_0000);
        Self { storage: MemoryStorage::default(), random, series_id: seed + 1, is_tampered_with: false }
    }

    fn tamper(&mut self) {
        let listed = self.storage.list("").expect("it lists");
        if listed.is_empty() {
            return;
        }
        let name = self.random.pick(&listed.iter().map(|object| &object.name).collect::<Vec<_>>()).to_string();
        let cut = self
            .storage
            .contents(&name)
            .filter(|_| self.random.below(2) == 0)
            .map(|bytes| bytes.slice(..bytes.len() / 2));
        self.storage.overwrite(&name, cut);
        self.is_tampered_with = true;
    }
}

fn command(operation: Operation) -> Input {
    Input::Propose(vec![Command { id: 0, operation: Some(operation), ..Command::default() }])
}

impl World {
    /// Runs one tick of a member's backup worker.
    pub(super) fn tick_backup(&mut self, member: usize) {
        if !self.options.backup || !self.process(member).apply_loop.can_modify_store() {
            return;
        }
        let unix_s = (self.now_us * TIME_SCALE / 1_000_000) as i64;
        let is_failing = self.phase == Phase::Chaos;
        let fault = match self.backups.random.below(6) {
            0 if is_failing => Fault::Refused,
            1 if is_failing => Fault::AnswerLost,
            _ => Fault::None,
        };
        self.backups.storage.fail(fault);
        if is_failing && self.backups.series_id % 2 == 1 && self.backups.random.below(TAMPERING_TICKS) == 0 {
            self.backups.tamper();
        }
        let storage = self.backups.storage.clone();
        let ms = self.machines[member].clock_ms(self.now_us) * TIME_SCALE;
        let uploads_uncommitted = self.options.plant == Some(Plant::UploadUncommitted);
        let process = self.process(member);
        let mut view = process.reader.backup();
        let leads = process.status.leader == member as u64 + 1;
        if leads && view.state.series.is_none() {
            let series =
                BackupSeries { series_id: self.backups.series_id, url: "sim".to_owned(), ..BackupSeries::default() };
            return self.send_to_node(member, command(Operation::BackupSeries(Box::new(series))));
        }
        if leads && process.reader.revision() > process.reader.times().marked_revision() {
            self.send_to_node(member, command(Operation::TimeMark(TimeMark { unix_s, ..TimeMark::default() })));
        }
        let (seed, Some((series, _))) = (self.backups.random.below(u64::MAX), view.running()) else { return };
        let series = series.clone();
        let process = self.process(member);
        if uploads_uncommitted {
            view.applied.index = process.node.status().last_index;
        }
        let worker = process.worker.get_or_insert_with(|| {
            let own = LocalMember {
                id: member as u64 + 1,
                name: String::new(),
                cluster_id: 1,
                cluster_token_hash: 0,
                location_hash: 1,
                key: None,
            };
            SeriesWorker::new(
                own,
                series.clone(),
                LogReader::new(process.log_disk.clone(), "wal"),
                StdRng::seed_from_u64(seed),
            )
        });

        let input = TickInput { now_ms: ms, unix_s, rank: member as u64, ..TickInput::default() };
        let proposal = worker.tick(input, &view, &storage).proposal;
        if worker.wants_base(input) {
            let encoder = &mut ChunkEncoder { key: None, random: StdRng::seed_from_u64(seed) };
            let written = base::write(&storage, &series, 1, &process.apply_loop.store.point_in_time(), unix_s, encoder);
            worker.record_base(input, written.map(drop).map_err(Into::into));
        }
        if let Some(operation) = proposal {
            self.send_to_node(member, command(operation));
        }
    }

    /// Returns the first entry that a member retains for the backup, and the limit in bytes.
    pub(super) fn log_to_retain(&mut self, member: usize) -> Option<(u64, u64)> {
        let view = self.options.backup.then(|| self.process(member).reader.backup())?;
        view.running().map(|(_, mark)| (mark.index + 1, HELD_BYTES_MAX))
    }

    /// Restores some of what the object store and the members promise.
    pub(super) fn check_backup(&mut self) -> Result<(), Violation> {
        self.backups.storage.fail(Fault::None);
        let all_series = list_all(&self.backups.storage).expect("it lists");
        let Some(stored) = all_series.last() else { return Ok(()) };
        let restorable_ranges = stored.without_damaged().restorable_ranges();
        if !self.backups.is_tampered_with {
            self.counts.backup_gaps += restorable_ranges.len().saturating_sub(1) as u64;
        }

        let processes = self.machines.iter().filter_map(|machine| machine.process.as_ref());
        let marks = processes.filter_map(|process| process.reader.backup().state.mark);
        let Some(mark) = marks.max_by_key(|mark| (mark.sequence, mark.index)) else { return Ok(()) };
        if mark.has_foreign_writer {
            return Err(Violation::new(NAME, "the cluster takes its own backup for another's".to_owned()));
        }

        // A run is too short for the members to notice all tampering, but no restore may give a wrong store.
        let is_promised = !self.backups.is_tampered_with;
        if mark.verified_base.is_some() && mark.problem.is_empty() {
            let reached = self.restore(&all_series, Target::End, is_promised)?;
            if is_promised && reached < mark.index {
                let what = format!("entry {} was said to be uploaded, and the backup leads to {reached}", mark.index);
                return Err(Violation::new(NAME, what));
            }
        }
        for _ in 0..if restorable_ranges.is_empty() { 0 } else { RESTORED } {
            let range = *self.backups.random.pick(&restorable_ranges);
            let span = (range.revision - range.from.revision) as u64;
            let revision = range.from.revision + self.backups.random.below(span + 1) as i64;
            self.restore(&all_series, Target::Revision(revision), is_promised)?;
        }
        Ok(())
    }

    /// Restores a point, and compares it with the members' state after the same entry. Returns the index of that entry, or 0 if
    /// the restore was refused.
    fn restore(&mut self, all_series: &[StoredSeries], target: Target, is_promised: bool) -> Result<u64, Violation> {
        let failed = |what: String| Violation::new(NAME, format!("{target:?}: {what}"));
        let refused = |reason: String| if is_promised { Err(failed(reason)) } else { Ok(0) };
        let plan = match Selector::new(target, 0).plan(all_series) {
            Ok(plan) => plan,
            Err(error) => return refused(error.to_string()),
        };
        let source = BackupReader::new(&self.backups.storage, None, &plan);
        let store =
            match source.restore(Arc::new(MemoryDisk::new()), "store", StoreConfig { revlog: REVLOG }, &mut |_| {}) {
                Ok((store, _)) => store,
                Err(error @ ReadError::Object { .. }) => return refused(error.to_string()),
                Err(error) => return Err(failed(error.to_string())),
            };

        let stats = store.reader().stats();
        let expected = self.log.revision_at(stats.applied_index);
        let is_whole_entry = stats.revision == expected;
        if let Some(digest) = self.state_check.digest_at(stats.applied_index)
            && is_whole_entry
            && target == Target::End
            && digest != stats.digest
        {
            return Err(failed(format!("behind entry {} the members had another store", stats.applied_index)));
        }
        if let Target::Revision(wanted) = target
            && wanted != stats.revision
        {
            return Err(failed(format!("it is revision {}", stats.revision)));
        }
        self.counts.restores += 1;
        Ok(stats.applied_index)
    }
}
