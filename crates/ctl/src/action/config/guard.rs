//! The transaction of `config apply`, which writes only if no key that the plan rests on has changed since it was read.
//!
//! One comparison over a range notices every key that was created or written, but no key that was deleted. So existing
//! keys are also compared one by one. A prefix can have too many for that. A change that only deletes then writes one
//! setting again, with the value that it has, so that the range of a concurrent `apply` shows the change.

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::{request_op::Request, response_op::Response};
use quorate_proto::mvccpb::KeyValue;

use crate::action::change::Change;
use crate::action::make_mirror::put_or_delete;

/// The most keys that are compared one by one. With the range, that is the default of `--max-txn-ops`.
const COMPARED_MAX: usize = 127;
/// The most keys that a failed transaction returns.
const RETURNED_MAX: i64 = 1000;

/// The state of the store that a plan rests on.
#[derive(Default)]
pub(super) struct Guard {
    /// The first key and the end of a range that holds all keys of the plan.
    pub(super) range: (Bytes, Bytes),
    /// The revision up to which the writes in the range are known.
    pub(super) revision: i64,
    /// The settings that have their wanted value already.
    pub(super) unchanged: Vec<KeyValue>,
}

impl Guard {
    /// Returns the transaction that compares every key, if there are few enough.
    pub(super) fn exact(&self, changes: &[Change]) -> Option<pb::TxnRequest> {
        let keys = existing(changes).chain(self.unchanged.iter().map(|kv| (&kv.key, kv.mod_revision)));
        keys.clone().nth(COMPARED_MAX).is_none().then(|| self.transaction(changes, keys))
    }

    /// Returns the transaction that leaves the unchanged keys to the range.
    pub(super) fn short(&self, changes: &[Change]) -> pb::TxnRequest {
        let mut request = self.transaction(changes, existing(changes).take(COMPARED_MAX));
        if changes.iter().all(|change| change.wanted.is_none()) {
            let smallest = self.unchanged.iter().min_by_key(|kv| kv.value.len());
            request.success.extend(smallest.map(|kv| put_or_delete(kv.key.clone(), Some(kv.value.clone()))));
        }
        request
    }

    /// Moves on to the revision of a failed transaction, and returns `true`, if it has failed because of keys that do
    /// not matter, such as a lock below the prefix.
    pub(super) fn pass_over(&mut self, reply: &pb::TxnResponse, matters: impl Fn(&KeyValue) -> bool) -> bool {
        let Some(Response::ResponseRange(written)) = reply.responses.first().and_then(|op| op.response.as_ref()) else {
            return false;
        };

        // If no key was written, one was deleted.
        if written.kvs.is_empty() || written.more || written.kvs.iter().any(matters) {
            return false;
        }
        self.revision = reply.header.unwrap_or_default().revision;
        true
    }

    fn transaction<'a>(&self, changes: &[Change], keys: impl Iterator<Item = (&'a Bytes, i64)>) -> pb::TxnRequest {
        let (key, range_end) = self.range.clone();
        let whole =
            pb::Compare { range_end: range_end.clone(), ..compare(&key, CompareResult::Less, self.revision + 1) };
        let each = keys.map(|(key, revision)| compare(key, CompareResult::Equal, revision));

        let written = pb::RangeRequest {
            key,
            range_end,
            min_mod_revision: self.revision + 1,
            limit: RETURNED_MAX,
            ..Default::default()
        };
        pb::TxnRequest {
            compare: each.chain([whole]).collect(),
            success: changes.iter().map(|change| put_or_delete(change.key.clone(), change.wanted.clone())).collect(),
            failure: vec![pb::RequestOp { request: Some(Request::RequestRange(written)) }],
        }
    }
}

/// Returns the changed keys that exist, with their revisions.
fn existing(changes: &[Change]) -> impl Iterator<Item = (&Bytes, i64)> + Clone {
    changes.iter().filter(|change| change.revision != 0).map(|change| (&change.key, change.revision))
}

fn compare(key: &Bytes, result: CompareResult, revision: i64) -> pb::Compare {
    pb::Compare {
        result: result.into(),
        target: CompareTarget::Mod.into(),
        key: key.clone(),
        target_union: Some(TargetUnion::ModRevision(revision)),
        ..Default::default()
    }
}
