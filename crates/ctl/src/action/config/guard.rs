//! The transaction of `config apply`, which writes only if no key that the plan rests on has changed since it was read.
//!
//! One comparison over a range notices every key that was created or written, but no key that was deleted. So existing
//! keys are also compared one by one. A prefix can have too many for that. A change that only deletes then writes one
//! setting again, with the value that it has, so that the range of a concurrent `apply` shows the change.
//!
//! Other programs may write keys in the range all the time, such as locks. So the range is split around each gap between
//! two settings in which they write. With `--prune`, a gap must hold only keys on leases; without, it is not compared.

use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Unbounded};

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::{request_op::Request, response_op::Response};
use quorate_proto::mvccpb::KeyValue;

use super::is_configuration;
use crate::action::change::{Change, transaction};
use crate::action::make_mirror::put_or_delete;

/// The most comparisons in a transaction, which is the default of `--max-txn-ops`.
const COMPARED_MAX: usize = 128;
/// The most gaps. Each takes up to two comparisons.
const GAPS_MAX: usize = 32;
/// The most keys that a failed transaction returns.
const RETURNED_MAX: i64 = 1000;

/// A first key and an end.
type Range = (Bytes, Bytes);

/// The state of the store that a plan rests on.
#[derive(Default)]
pub(super) struct Guard {
    /// A range that holds all keys of the plan.
    pub(super) range: Range,
    /// Whether a new setting anywhere in the range makes the plan wrong.
    pub(super) prunes: bool,
    /// The revision up to which the writes in the range are known.
    pub(super) revision: i64,
    /// The settings that have their wanted value already.
    pub(super) unchanged: Vec<KeyValue>,
    /// The keys that no gap may hold: those of the source, and with `--prune` all that are not on a lease.
    pub(super) borders: BTreeSet<Bytes>,
    /// The ranges between neighbouring borders in which other programs write.
    pub(super) gaps: BTreeSet<Range>,
}

impl Guard {
    /// Returns the transaction that compares every key, if there are few enough.
    pub(super) fn exact(&self, changes: &[Change]) -> Option<pb::TxnRequest> {
        let unchanged = self.unchanged.iter().map(|kv| (&kv.key, kv.mod_revision));
        if changes.len() + unchanged.len() <= COMPARED_MAX && !self.prunes {
            let mut request = transaction(changes);
            request.compare.extend(unchanged.map(unwritten_key));
            return Some(request);
        }

        let mut request = self.over_ranges(changes);
        request.compare.extend(existing(changes).chain(unchanged).take(COMPARED_MAX).map(unwritten_key));

        // The gaps may leave a concurrent `apply` no room to compare so many keys.
        if changes.len() + self.unchanged.len() + 2 * GAPS_MAX >= COMPARED_MAX {
            request.success.extend(self.witness(changes));
        }
        (request.compare.len() <= COMPARED_MAX).then_some(request)
    }

    /// Returns the transaction that leaves the unchanged keys to the range.
    pub(super) fn short(&self, changes: &[Change]) -> pb::TxnRequest {
        let mut request = self.over_ranges(changes);
        let room = COMPARED_MAX - request.compare.len();
        request.compare.extend(existing(changes).take(room).map(unwritten_key));
        request.success.extend(self.witness(changes));
        request
    }

    /// Returns the write that makes a change visible to a comparison of a range, if the change only deletes.
    fn witness(&self, changes: &[Change]) -> Option<pb::RequestOp> {
        let smallest = self.unchanged.iter().min_by_key(|kv| kv.value.len());
        let only_deletes = changes.iter().all(|change| change.wanted.is_none());
        smallest.filter(|_| only_deletes).map(|kv| put_or_delete(kv.key.clone(), Some(kv.value.clone())))
    }

    /// Moves on to the revision of a failed transaction, and returns `true`, if it has failed because of keys that do
    /// not matter, such as a lock below the prefix.
    pub(super) fn pass_over(&mut self, reply: &pb::TxnResponse, matters: impl Fn(&KeyValue) -> bool) -> bool {
        let mut ranges = reply.responses.iter().filter_map(|op| match &op.response {
            Some(Response::ResponseRange(range)) => Some(range),
            _ => None,
        });
        let Some(written) = ranges.next() else { return false };
        if written.more || written.kvs.iter().any(matters) {
            return false;
        }

        // The comparison of leases fails for a range without keys, so such a gap joins the ordinary range again.
        let before = self.gaps.clone();
        for (gap, _) in before.iter().zip(ranges).filter(|(_, held)| held.count == 0) {
            self.gaps.remove(gap);
        }

        let mut has_cause = false;
        for kv in &written.kvs {
            if self.borders.contains(&kv.key) || self.prunes && is_configuration(kv) {
                self.gaps.remove(&self.gap_around(&kv.key));
                self.borders.insert(kv.key.clone());
                has_cause = true;
            } else if self.gaps.len() < GAPS_MAX {
                self.gaps.insert(self.gap_around(&kv.key));
            } else {
                has_cause |= !self.gaps.contains(&self.gap_around(&kv.key));
            }
        }
        self.revision = reply.header.unwrap_or_default().revision;

        // If the comparisons of all ranges have held, a setting was deleted.
        has_cause || self.gaps != before
    }

    fn gap_around(&self, key: &Bytes) -> Range {
        let below = self.borders.range::<Bytes, _>(..key).next_back();
        let above = self.borders.range::<Bytes, _>((Excluded(key), Unbounded)).next();
        let first = below.map_or_else(|| self.range.0.clone(), |border| [border, &b"\0"[..]].concat().into());
        (first, above.unwrap_or(&self.range.1).clone())
    }

    /// Returns a transaction that compares the gaps and the ranges around them. If it fails, it returns the written keys,
    /// and the number of keys in each compared gap.
    fn over_ranges(&self, changes: &[Change]) -> pb::TxnRequest {
        let (mut first, end) = self.range.clone();
        let written =
            pb::RangeRequest { min_mod_revision: self.revision + 1, limit: RETURNED_MAX, ..read(&self.range) };
        let (mut compare, mut reads) = (Vec::new(), vec![written]);

        for gap in &self.gaps {
            compare.extend(self.unwritten_range(first, &gap.0));
            if self.prunes {
                compare.push(only_leased(gap));
                reads.push(pb::RangeRequest { count_only: true, ..read(gap) });
            }
            first = gap.1.clone();
        }
        compare.extend(self.unwritten_range(first, &end));

        pb::TxnRequest {
            compare,
            success: changes.iter().map(|change| put_or_delete(change.key.clone(), change.wanted.clone())).collect(),
            failure: reads
                .into_iter()
                .map(|read| pb::RequestOp { request: Some(Request::RequestRange(read)) })
                .collect(),
        }
    }

    fn unwritten_range(&self, first: Bytes, end: &Bytes) -> Option<pb::Compare> {
        let is_empty = first == *end;
        (!is_empty)
            .then(|| pb::Compare { range_end: end.clone(), ..compare(first, CompareResult::Less, self.revision + 1) })
    }
}

/// Returns the changed keys that exist, with their revisions.
fn existing(changes: &[Change]) -> impl Iterator<Item = (&Bytes, i64)> {
    changes.iter().filter(|change| change.revision != 0).map(|change| (&change.key, change.revision))
}

fn read((key, range_end): &Range) -> pb::RangeRequest {
    pb::RangeRequest { key: key.clone(), range_end: range_end.clone(), ..Default::default() }
}

fn only_leased((key, range_end): &Range) -> pb::Compare {
    pb::Compare {
        result: CompareResult::NotEqual.into(),
        target: CompareTarget::Lease.into(),
        key: key.clone(),
        range_end: range_end.clone(),
        target_union: Some(TargetUnion::Lease(0)),
    }
}

fn unwritten_key((key, revision): (&Bytes, i64)) -> pb::Compare {
    compare(key.clone(), CompareResult::Equal, revision)
}

fn compare(key: Bytes, result: CompareResult, revision: i64) -> pb::Compare {
    pb::Compare {
        result: result.into(),
        target: CompareTarget::Mod.into(),
        key,
        target_union: Some(TargetUnion::ModRevision(revision)),
        ..Default::default()
    }
}
