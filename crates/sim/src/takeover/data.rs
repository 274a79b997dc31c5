//! The data of etcd's members, which follows from their logs unless a member has diverged. Each entry takes one revision.

use super::{Disk, Plant, World};
use quorate_proto::quoratepb::{TakeoverPoint, TakeoverSummary};
use quorate_recovery_rules::takeover::{EtcdHash, Span};

/// An entry that one member has applied wrongly, without an alarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Fault {
    index: usize,
    kind: FaultKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FaultKind {
    LostWrite,
    Value,
    User,
}

/// When a member of the cluster diverges.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Divergence {
    Never,
    /// Its keys differ from the first entry on, so every comparison shows it.
    AtStart,
    /// It differs in its last applied entry when all members change, one of them late. Those that lag agree with both sides.
    AtEnd,
}

impl Disk {
    pub(super) fn revision_at(&self, index: usize) -> i64 {
        let has_lost = self.fault.is_some_and(|fault| fault.kind == FaultKind::LostWrite && fault.index <= index);
        index as i64 - i64::from(has_lost) + 1
    }
}

impl World {
    /// Lets one member diverge in its last applied entry.
    pub(super) fn diverge(&mut self) {
        let kinds = [FaultKind::LostWrite, FaultKind::Value, FaultKind::User];
        let kinds = if self.divergence == Divergence::AtStart { &kinds[..2] } else { &kinds[..] };
        let (kind, index) = (*self.random.pick(kinds), self.any());

        let disk = &mut self.machines[index].disk;
        let fault = Fault { index: disk.applied, kind };
        disk.fault = Some(fault);
        self.trace(format!("m{} diverges: {fault:?}", index + 1));
    }

    pub(super) fn summary_of(&self, index: usize) -> TakeoverSummary {
        let disk = &self.machines[index].disk;
        let point = |index: usize| TakeoverPoint {
            term: disk.log[index - 1].term,
            index: index as u64,
            revision: disk.revision_at(index),
        };
        let has_other_users = disk.fault.is_some_and(|fault| fault.kind == FaultKind::User);
        TakeoverSummary {
            points: (disk.applied..=disk.log.len()).map(point).collect(),
            commit: disk.commit as u64,
            compact_revision: self.compact_revision(disk.applied),
            auth_hash: u64::from(has_other_users && self.plant != Some(Plant::IgnoreUsers)),
            ..TakeoverSummary::default()
        }
    }

    pub(super) fn hash_of(&self, index: usize, span: Span) -> u32 {
        if self.plant == Some(Plant::IgnoreValues) {
            return 0;
        }

        // An entry's index and term stand for all entries up to it.
        let disk = &self.machines[index].disk;
        let last = (1..=disk.log.len()).rfind(|&index| disk.revision_at(index) <= span.revision);
        let (last, term) = last.map_or((0, 0), |last| (last, disk.log[last - 1].term));
        let is_wrong = disk.fault.is_some_and(|fault| fault.kind != FaultKind::User && fault.index <= last);
        let parts = [last as u32, term as u32, span.compact_revision as u32, u32::from(is_wrong)];
        parts.into_iter().fold(0, |hash: u32, part| hash.wrapping_mul(1_009).wrapping_add(part))
    }

    /// Answers HashKV as a running etcd does.
    pub(super) fn etcd_hash(&self, index: usize, asked: i64) -> Option<EtcdHash> {
        let machine = self.runs_etcd(index).then_some(&self.machines[index])?;
        let newest = machine.disk.revision_at(machine.disk.commit);
        let span = Span {
            revision: if asked == 0 { newest } else { asked },
            compact_revision: self.compact_revision(machine.disk.commit),
        };
        (span.compact_revision..=newest)
            .contains(&span.revision)
            .then(|| EtcdHash { span, hash: self.hash_of(index, span) })
    }

    fn compact_revision(&self, applied: usize) -> i64 {
        (applied - applied % self.compaction_interval) as i64
    }
}
