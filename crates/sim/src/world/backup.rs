//! The continuous backup: the members upload to a depot that fails, while everything else does, and what is there afterwards is
//! restored and judged.
//!
//! Owns the members' turns and the depot. Invariant: whatever moment the objects promise is one that the cluster went through.

use super::{Phase, World};
use crate::history::Violation;
use crate::plant::Plant;
use crate::random::Random;
use quorate_backup::base;
use quorate_backup::catalog::{Target, plan, runs};
use quorate_backup::depot::Depot;
use quorate_backup::memory_depot::{Fault, MemoryDepot};
use quorate_backup::names::{BaseName, Name, folder};
use quorate_backup::piece::Press;
use quorate_backup::restore::Source;
use quorate_backup::ship::Now;
use quorate_node::api::Input;
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::{BackupOrder, Command, TimeMark};
use quorate_store::revlog::RevLogConfig;
use quorate_store::store::StoreConfig;
use quorate_testing::MemoryDisk;
use rand::SeedableRng;
use rand::rngs::StdRng;
use std::sync::Arc;

const NAME: &str = "backup";
/// Uploads come every few seconds, and a run lasts few: so many ms pass for the backup in one of the run.
const LAPSE: u64 = 100;
/// What a member holds of its log for the backup.
const HELD_BYTES_MAX: u64 = 1 << 20;
/// Moments that are restored at the end of a run.
const RESTORED: usize = 3;
const REVLOG: RevLogConfig = RevLogConfig { segment_bytes: 16 << 10, buffer_bytes: 1 << 10 };

/// The depot, and who throws its dice.
pub(super) struct Backups {
    depot: MemoryDepot,
    random: Random,
    run: u64,
}

impl Backups {
    pub(super) fn new(seed: u64) -> Self {
        let random = Random::new(seed ^ 0x6261_636b_0000_0000);
        Self { depot: MemoryDepot::default(), random, run: seed + 1 }
    }
}

fn command(operation: Operation) -> Input {
    Input::Propose(vec![Command { id: 0, operation: Some(operation), caller: None, allowance: None }])
}

impl World {
    /// Each tick: the member's part.
    pub(super) fn tend_backup(&mut self, member: usize) {
        if !self.options.backup || !self.process(member).applier.is_at_rest() {
            return;
        }
        let unix_s = (self.now_us * LAPSE / 1_000_000) as i64;
        let is_failing = self.phase == Phase::Chaos;
        let fault = match self.backups.random.below(6) {
            0 if is_failing => Fault::Refused,
            1 if is_failing => Fault::AnswerLost,
            _ => Fault::None,
        };
        self.backups.depot.fail(fault);
        let depot = self.backups.depot.clone();
        let ms = self.machines[member].clock_ms(self.now_us) * LAPSE;
        let ships_all = self.options.plant == Some(Plant::UploadUncommitted);
        let process = self.process(member);
        let mut view = process.reader.backup();
        let leads = process.status.leader == member as u64 + 1;
        if leads && view.state.order.is_none() {
            let order = BackupOrder { run: self.backups.run, url: "sim".to_owned(), ..BackupOrder::default() };
            return self.tell(member, command(Operation::BackupOrder(Box::new(order))));
        }
        if leads && process.reader.revision() > process.reader.marked_revision() {
            self.tell(member, command(Operation::TimeMark(TimeMark { unix_s, revision: 0 })));
        }
        let process = self.process(member);
        if ships_all {
            view.applied_index = process.node.status().last_index;
        }
        let now = Now { ms, unix_s, rank: member as u64, is_uploader_gone: false };
        // A disk that fails here fails the member, too, where it matters.
        let mark = process.shipper.turn(now, &view, &depot).ok().and_then(|turn| turn.mark);
        if process.shipper.wants_base()
            && let Some((order, _)) = view.running()
        {
            let moment = process.applier.store.moment();
            let checkpoint = moment.checkpoint();
            let (index, run) = (checkpoint.applied_index, order.run);
            let name = Name::Base(BaseName { index, revision: checkpoint.revision, unix_s });
            let press = &mut Press { key: None, random: StdRng::seed_from_u64(index) };
            let upload = depot.begin(&name.path(&folder(order))).expect("it begins");
            if let Ok(bytes) = base::write(&moment, run, unix_s, press, upload) {
                process.shipper.copied(run, index, bytes);
            }
        }
        if let Some(mark) = mark {
            self.tell(member, command(Operation::BackupMark(Box::new(mark))));
        }
    }

    /// From which entry on a member holds its log, and how much.
    pub(super) fn held_log(&mut self, member: usize) -> Option<(u64, u64)> {
        let view = self.options.backup.then(|| self.process(member).reader.backup())?;
        view.running().map(|(_, mark)| (mark.index + 1, HELD_BYTES_MAX))
    }

    /// Restores some of what the depot promises.
    pub(super) fn judge_backup(&mut self) -> Result<(), Violation> {
        self.backups.depot.fail(Fault::None);
        let listed = self.backups.depot.list("").expect("it lists");
        let Some(run) = runs(&listed).pop() else { return Ok(()) };
        let stretches = run.stretches();
        self.counts.backup_gaps += stretches.len().saturating_sub(1) as u64;
        let marked = self.machines.iter().filter_map(|machine| machine.process.as_ref());
        let marked = marked.filter_map(|process| process.reader.backup().state.mark);
        let marked = marked.filter(|mark| mark.base_index > 0).map(|mark| mark.index).max().unwrap_or(0);
        if !stretches.is_empty() {
            let reached = self.restore(&listed, Target::End)?;
            if reached < marked {
                let what = format!("entry {marked} was said to be uploaded, and the backup leads to {reached}");
                return Err(Violation::new(NAME, what));
            }
        }
        for _ in 0..if stretches.is_empty() { 0 } else { RESTORED } {
            let stretch = *self.backups.random.pick(&stretches);
            let span = (stretch.revision - stretch.from.revision) as u64;
            let revision = stretch.from.revision + self.backups.random.below(span + 1) as i64;
            self.restore(&listed, Target::Revision(revision))?;
        }
        Ok(())
    }

    /// Restores a moment, and compares it with what the members had behind the same entry.
    fn restore(&mut self, listed: &[quorate_backup::depot::Listed], target: Target) -> Result<u64, Violation> {
        let failed = |what: String| Violation::new(NAME, format!("{target:?}: {what}"));
        let source = Source::new(&self.backups.depot, None, plan(listed, "", target).map_err(failed)?);
        let restored =
            source.restore(Arc::new(MemoryDisk::new()), "store", StoreConfig { revlog: REVLOG }, &mut |_| {});
        let (store, _) = restored.map_err(|error| failed(error.to_string()))?;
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
