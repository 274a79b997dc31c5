//! Finds the stored values that a write may need, and reads them before the write enters the log.
//!
//! A command in the log must have the same outcome wherever it is applied, also in a restore. So it cannot be refused for a
//! corrupt record there, and can only wait for a repair. None may come, so the member that proposes it reads first.

use super::StoreReader;
use crate::error::Error;
use crate::mvcc::scan;
use crate::mvcc::state::READ_WORK;
use bytes::Bytes;
use quorate_proto::etcdserverpb::compare::CompareTarget;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};
use quorate_proto::quoratepb::command::Operation;
use std::collections::BTreeSet;

/// The ranges whose values a write needs in any of its branches.
#[derive(Clone, Default)]
pub struct NeededValues {
    /// The values that decide what the write does.
    outcome: Vec<RangeRequest>,
    /// The values in the reply. Without them the client would get an error for a write that was applied.
    reply: Vec<RangeRequest>,
}

impl NeededValues {
    /// Returns `None` if the operation needs no stored value, as most do.
    pub fn of(operation: &Operation) -> Option<Self> {
        let mut needed = Self::default();
        match operation {
            Operation::Put(put) => needed.add_put(put),
            Operation::DeleteRange(delete) => needed.add_deletion(delete),
            Operation::Txn(txn) => needed.add_txn(txn, false),
            _ => {}
        }

        // Many comparisons of one range need one read.
        let mut seen = BTreeSet::new();
        needed.outcome.retain(|range| seen.insert((range.key.clone(), range.range_end.clone(), range.revision)));
        Some(needed).filter(|needed| !needed.outcome.is_empty() || !needed.reply.is_empty())
    }

    /// Works like [`Self::of`] for a command whose reply goes to no client.
    pub(crate) fn for_outcome(operation: &Operation) -> Option<Self> {
        Self::of(operation).map(|needed| Self { reply: Vec::new(), ..needed })
    }

    fn add_put(&mut self, put: &PutRequest) {
        if put.ignore_value {
            self.outcome.push(range(&put.key, &Bytes::new()));
        } else if put.prev_kv {
            self.reply.push(range(&put.key, &Bytes::new()));
        }
    }

    fn add_deletion(&mut self, delete: &DeleteRangeRequest) {
        if delete.prev_kv {
            self.reply.push(range(&delete.key, &delete.range_end));
        }
    }

    /// The reply of a branch that only reads may fail without harm, unless an outer branch writes.
    fn add_txn(&mut self, txn: &TxnRequest, outer_writes: bool) {
        let of_values = txn.compare.iter().filter(|compare| compare.target == CompareTarget::Value as i32);
        self.outcome.extend(of_values.map(|compare| range(&compare.key, &compare.range_end)));

        for branch in [&txn.success, &txn.failure] {
            let only_reads = |operation: &RequestOp| matches!(operation.request, Some(Request::RequestRange(_)) | None);
            let writes = outer_writes || !branch.iter().all(only_reads);
            for operation in branch {
                match &operation.request {
                    Some(Request::RequestPut(put)) => self.add_put(put),
                    Some(Request::RequestDeleteRange(delete)) => self.add_deletion(delete),
                    Some(Request::RequestTxn(nested)) => self.add_txn(nested, writes),
                    // The apply loop itself reads the values that it sorts.
                    Some(Request::RequestRange(sorted)) if scan::Plan::new(sorted).sorts_values() => {
                        self.outcome
                            .push(RangeRequest { revision: sorted.revision, ..range(&sorted.key, &sorted.range_end) });
                    }
                    Some(Request::RequestRange(range)) if writes && !range.keys_only && !range.count_only => {
                        self.reply.push(range.clone())
                    }
                    Some(Request::RequestRange(_)) | None => {}
                }
            }
        }
    }

    /// Reads the values, and fails if one is corrupt. Returns false if it has stopped because that takes more than `work_max`.
    pub fn read(&self, reader: &StoreReader, work_max: u64) -> Result<bool, Error> {
        let (mut work, mut value) = (0, Vec::new());
        for request in self.outcome.iter().chain(&self.reply) {
            let mut reply = match scan::within(&reader.core, request, work_max.saturating_sub(work)) {
                Ok(Some(reply)) => reply,
                Ok(None) => return Ok(false),
                // The apply loop gives this error in its turn.
                Err(_) => continue,
            };

            work += reply.work;
            let mut has_more = true;
            while has_more {
                if work > work_max {
                    return Ok(false);
                }
                value.clear();
                has_more = reply.items.next_encoded(&mut value, 1)?;
                work += READ_WORK + value.len() as u64;
            }
        }
        Ok(true)
    }
}

fn range(key: &Bytes, range_end: &Bytes) -> RangeRequest {
    RangeRequest { key: key.clone(), range_end: range_end.clone(), ..RangeRequest::default() }
}
