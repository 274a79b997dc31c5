//! Applies the log to a salvaged store, and keeps the list of losses complete.
//!
//! Most commands need no stored value, and have their old outcome even if values are lost. A comparison with something lost is
//! taken to hold, since members answer most failed ones without the log. If that guess is wrong, later revisions shift, so every
//! later write is in doubt.

use crate::apply::change::Change;
use crate::error::DiskError;
use crate::kv::range::KeyRange;
use crate::kv::revision::Revision;
use crate::mvcc::state::{State, visible};
use crate::storage::revlog::value_range;
use crate::store::Store;
use bytes::Bytes;
use prost::Message;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{Compare, PutRequest, TxnRequest};
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::{Command, CommandBatch};
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::atomic::Ordering::Release;

/// The losses of a salvaged store. A key that no loss concerns is as the old store and its log left it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Losses {
    /// The keys whose newest value is lost, with the revision of that value. The new store has deleted them.
    pub keys: Vec<(Bytes, i64)>,
    /// The keys that a gap has brought back although their lease has ended. The new store has deleted them.
    pub expired: Vec<Bytes>,
    /// The keys that readable entries after a lost one may have written. These entries are not applied.
    pub outdated: BTreeSet<Bytes>,
    /// The number of lost values that had been overwritten or deleted.
    pub versions: u64,
    /// The revision up to which the history was compacted, because it was not whole.
    pub compacted: Option<i64>,
    /// The parts of files whose keys are unknown.
    pub gaps: Vec<Gap>,
    /// The writes of the log that may have had another outcome.
    pub doubt: Option<UncertainTail>,
    /// The number of corrupt records that are no loss, because they were rebuilt.
    pub rebuilt: u64,
}

impl Losses {
    /// Returns whether nothing is lost.
    pub fn is_empty(&self) -> bool {
        *self == Self { rebuilt: self.rebuilt, ..Self::default() }
    }
}

/// Lost changes of unknown keys. A key that was not written later may be missing, outdated, or back after its deletion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gap {
    /// The file.
    pub path: String,
    /// The offset of the lost bytes.
    pub offset: u64,
    /// Their number.
    pub bytes: u64,
    /// The lowest revision that the changes can have.
    pub first: i64,
    /// The highest one.
    pub last: i64,
}

/// The part of the log from the first command on whose outcome is unknown.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UncertainTail {
    /// The first revision that may differ.
    pub revision: i64,
    /// The keys that these commands may have written.
    pub keys: BTreeSet<Bytes>,
}

/// The losses so far, while the log is applied.
pub struct Replay {
    losses: Losses,
    /// The versions whose value is a placeholder.
    placeholders: BTreeSet<(Bytes, Revision)>,
}

/// The writes in all branches of a command.
#[derive(Default)]
struct Reach {
    puts: Vec<PutRequest>,
    deletions: Vec<KeyRange>,
    is_guessed: bool,
}

impl Reach {
    fn add_keys(&self, state: &State, keys: &mut BTreeSet<Bytes>) {
        keys.extend(self.puts.iter().map(|put| put.key.clone()));
        for range in &self.deletions {
            state.index.walk_live(range, &mut |key, _| {
                keys.insert(Bytes::copy_from_slice(key));
                ControlFlow::Continue(())
            });
        }
    }
}

impl Replay {
    pub(super) fn new(losses: Losses, placeholders: Vec<(Bytes, Revision)>) -> Self {
        Self { losses, placeholders: placeholders.into_iter().collect() }
    }

    /// Applies the commands of the next entry.
    pub fn apply(&mut self, store: &mut Store, index: u64, term: u64, batch: Bytes) -> Result<(), DiskError> {
        let is_whole = self.placeholders.is_empty() && self.losses.gaps.is_empty();
        let decoded = if is_whole { None } else { CommandBatch::decode(batch.clone()).ok() };
        let Some(decoded) = decoded.filter(|decoded| !decoded.commands.is_empty()) else {
            return store.apply_commands(index, term, batch, &|_| false).map(drop);
        };

        for mut command in decoded.commands {
            let kept = self.prepare(&store.core.state.read(), &mut command);
            store.apply_commands(
                index,
                term,
                CommandBatch { commands: vec![command] }.encode_to_vec().into(),
                &|_| false,
            )?;

            // A put that keeps a lost value makes another placeholder.
            let state = store.core.state.read();
            for key in kept {
                let Some(version) = visible(state.index.get(&key), state.revision) else { continue };
                let key_value = state.view.read(version.location)?.key_value;
                if key_value[value_range(&key_value)].iter().all(|&byte| byte == 0) {
                    self.placeholders.insert((key, version.revision()));
                }
            }
        }
        Ok(())
    }

    /// Notes the keys of an entry that cannot be applied, because one before it is lost.
    pub fn skip(&mut self, store: &Store, batch: Bytes) {
        let state = store.core.state.read();
        for mut command in CommandBatch::decode(batch).unwrap_or_default().commands {
            self.reach_of(&state, &mut command).add_keys(&state, &mut self.losses.outdated);
        }
    }

    /// Makes the guesses that a command needs, and notes what is in doubt. Returns the keys whose lost value it may keep.
    fn prepare(&mut self, state: &State, command: &mut Command) -> Vec<Bytes> {
        let reach = self.reach_of(state, command);

        // After a gap, even a plain deletion may find other keys than it did, and so take a revision or not.
        if reach.is_guessed || !self.losses.gaps.is_empty() {
            self.losses
                .doubt
                .get_or_insert_with(|| UncertainTail { revision: state.revision + 1, keys: BTreeSet::new() });
        }
        if let Some(UncertainTail { keys, .. }) = &mut self.losses.doubt {
            reach.add_keys(state, keys);
        }

        let kept = reach.puts.into_iter().filter(|put| put.ignore_value).map(|put| put.key);
        kept.filter(|key| self.has_lost_value(state, &KeyRange::new(key.clone(), Bytes::new()))).collect()
    }

    fn reach_of(&self, state: &State, command: &mut Command) -> Reach {
        let mut reach = Reach::default();
        match &mut command.operation {
            Some(Operation::Put(put)) => reach.puts.push(put.clone()),
            Some(Operation::DeleteRange(delete)) => {
                reach.deletions.push(KeyRange::new(delete.key.clone(), delete.range_end.clone()))
            }
            Some(Operation::Txn(txn)) => self.guess(state, txn, &mut reach),
            _ => {}
        }
        reach
    }

    /// Removes the comparisons that cannot be judged from a transaction, so that they hold.
    fn guess(&self, state: &State, txn: &mut TxnRequest, reach: &mut Reach) {
        let comparisons = txn.compare.len();
        txn.compare.retain(|compare| self.can_judge(state, compare));
        reach.is_guessed |= txn.compare.len() < comparisons;

        for operation in txn.success.iter_mut().chain(&mut txn.failure) {
            match &mut operation.request {
                Some(Request::RequestPut(put)) => reach.puts.push(put.clone()),
                Some(Request::RequestDeleteRange(delete)) => {
                    reach.deletions.push(KeyRange::new(delete.key.clone(), delete.range_end.clone()))
                }
                Some(Request::RequestTxn(nested)) => self.guess(state, nested, reach),
                Some(Request::RequestRange(_)) | None => {}
            }
        }
    }

    fn can_judge(&self, state: &State, compare: &Compare) -> bool {
        if compare.target == CompareTarget::Value as i32 {
            return !self.has_lost_value(state, &KeyRange::new(compare.key.clone(), compare.range_end.clone()));
        }

        // The client has seen a version of the key that lies in a gap.
        let Some(TargetUnion::ModRevision(seen)) = compare.target_union else { return true };
        let is_unknown = state.index.get(&compare.key).last().is_none_or(|newest| newest.main < seen);
        let is_in_gap = self.losses.gaps.iter().any(|gap| (gap.first..=gap.last).contains(&seen));
        !(compare.result == CompareResult::Equal as i32 && is_unknown && is_in_gap)
    }

    fn has_lost_value(&self, state: &State, range: &KeyRange) -> bool {
        let mut is_lost = false;
        state.index.walk_live(range, &mut |key, versions| {
            is_lost = versions
                .last()
                .is_some_and(|newest| self.placeholders.contains(&(Bytes::copy_from_slice(key), newest.revision())));
            if is_lost { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        is_lost
    }

    /// Puts every placeholder and gap out of the reach of clients, after the last entry.
    pub fn finish(self, store: &mut Store) -> Result<Losses, DiskError> {
        let Self { mut losses, placeholders } = self;
        let mut state = store.core.state.write();
        losses.doubt.take_if(|doubt| doubt.keys.is_empty() && doubt.revision > state.revision);

        // A watcher from the compact revision gets that revision's changes, so the whole history begins after a gap.
        let mut whole_from = losses.gaps.last().map_or(-1, |gap| (gap.last + 1).min(state.revision));
        for (key, revision) in placeholders {
            let versions = state.index.get(&key);
            let next = versions.partition_point(|version| version.revision() <= revision);
            if next < versions.len() {
                whole_from = whole_from.max(versions.get(next).main);
                losses.versions += 1;
            } else {
                whole_from = state.revision + 1;
                losses.keys.push((key, revision.main));
            }
        }

        // Nothing would ever release a lock whose deletion lies in a gap.
        if let Some(gap) = losses.gaps.last() {
            state.index.walk_live(&KeyRange::all(), &mut |key, versions| {
                if versions
                    .last()
                    .is_some_and(|newest| newest.main <= gap.last && state.leases.is_missing(newest.lease))
                {
                    losses.expired.push(Bytes::copy_from_slice(key));
                }
                ControlFlow::Continue(())
            });
        }

        let mut change = Change::new(&mut state, &mut store.log, None, &mut store.scratch, &[]);
        for key in losses.keys.iter().map(|(key, _)| key).chain(&losses.expired) {
            change.delete_range(&KeyRange::new(key.clone(), Bytes::new()))?;
        }
        store.core.revision.store(state.revision, Release);

        if whole_from > state.compact_revision {
            (state.compact_revision, losses.compacted) = (whole_from, Some(whole_from));
            state.times.compact(whole_from);
        }
        Ok(losses)
    }
}
