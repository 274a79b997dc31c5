//! Reads what fills the store, and how far a write may fill it.
//!
//! [`crate::meta::quota`] reserves space for maintenance writes. Each member decides for itself whether to propose a write; the
//! apply loop does not know the store's quota.

use crate::kv::range::KeyRange;
use crate::meta::purpose::{Ceiling, Purpose};
use crate::meta::quota::{self, QUOTA_ALARM, Space};
use crate::mvcc::state::{Core, TURN_WORK, key_work};
use bytes::Bytes;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{AlarmMember, AlarmType, PutRequest, RequestOp, TxnRequest};
use quorate_proto::quoratepb::command::Operation;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::atomic::Ordering::Relaxed;

/// The most versions of one key that [`SpaceReader::revision_keeping`] reads, so that it holds the lock only briefly.
const SAMPLES_MAX: usize = 1_024;
/// The cost of reading one of them, in the unit of [`TURN_WORK`].
const SAMPLE_WORK: u64 = 256;
/// That function groups versions by this many leading bits of their age.
const AGE_BITS: u32 = 5;
/// The key that Kubernetes must write before each compaction.
const COMPACTOR_KEY: &[u8] = b"compact_rev_key";
/// The most versions of that key that are admitted beyond the reserve. The API server leaves two after each compaction.
const COMPACTOR_VERSIONS_MAX: usize = 1_024;

/// Reads the space that the store uses, and that a write may use. Each call sees the newest applied state.
#[derive(Clone, Copy)]
pub struct SpaceReader<'a> {
    pub(super) core: &'a Core,
}

impl SpaceReader<'_> {
    /// Returns the bytes that count toward the quota, including keys, values and uncompacted history. Takes no lock.
    pub fn live_bytes(&self) -> u64 {
        self.core.counters.live_bytes.load(Relaxed)
    }

    /// Returns the parts of the live bytes. Takes no lock.
    pub fn parts(&self) -> Space {
        let current_bytes = self.core.counters.current_bytes.load(Relaxed);
        let history_bytes = self.live_bytes().saturating_sub(current_bytes);
        Space { current_bytes, history_bytes, has_alarm: self.has_quota_alarm() }
    }

    /// Returns the revision at which a compaction leaves about `history_bytes` of history, or `None` if the compactions so far
    /// leave no more than that. This visits every key, so do not call it on a network thread.
    pub fn revision_keeping(&self, history_bytes: u64) -> Option<i64> {
        let (newest, compacted) = {
            let state = self.core.state.read();
            (state.revision, state.compact_revision)
        };

        // A histogram of the history's bytes, by the number of revisions since they were replaced or deleted.
        let mut by_age = BTreeMap::<i64, u64>::new();
        let mut rest = Some(KeyRange::all());
        while let Some(range) = rest.take() {
            let mut work = 0;
            self.core.state.read().index.walk(&range, &mut |key, versions| {
                if work >= TURN_WORK {
                    rest = Some(KeyRange { start: Bytes::copy_from_slice(key), ..range.clone() });
                    return ControlFlow::Break(());
                }
                work += key_work(key);

                let stride = versions.len().div_ceil(SAMPLES_MAX).max(1);
                for number in (0..versions.len()).step_by(stride) {
                    let version = versions.get(number);
                    let last = if version.is_deletion() { number } else { number + 1 };
                    let Some(ended) = (last < versions.len()).then(|| versions.get(last).main) else { break };

                    let age = (newest - ended).max(0);
                    let shift = (age.max(1).ilog2() + 1).saturating_sub(AGE_BITS);
                    let bytes = u64::from(version.location.length) * stride as u64;
                    *by_age.entry(age >> shift << shift).or_default() += bytes;
                    work += SAMPLE_WORK;
                }
                ControlFlow::Continue(())
            });
        }

        let mut kept = 0;
        let (age, _) = by_age.into_iter().find(|(_, bytes)| {
            kept += bytes;
            kept > history_bytes
        })?;

        // A compaction keeps the deletions of its own revision, so go one further.
        Some((newest - age + 1).min(newest)).filter(|&revision| revision > compacted)
    }

    /// Returns how far an operation may fill the store. A key for which `may_read` returns false is treated as new, so that
    /// the result reveals nothing about that key.
    pub fn ceiling(&self, operation: &Operation, may_read: &dyn Fn(&[u8]) -> bool) -> Ceiling {
        match operation {
            Operation::Put(put) => self.ceiling_of_put(put, may_read),
            Operation::Txn(txn) => self.ceiling_of_txn(txn, may_read),
            Operation::LeaseGrant(_) => Ceiling::Reserve,
            _ => Ceiling::Quota,
        }
    }

    fn purpose(&self, request: &PutRequest, may_read: &dyn Fn(&[u8]) -> bool) -> Purpose {
        let newest = self.core.state.read().index.get(&request.key).last();
        let newest = newest.filter(|newest| newest.version > 0 && may_read(&request.key));
        Purpose::of(request, newest.map(|newest| u64::from(newest.location.length)))
    }

    fn ceiling_of_put(&self, request: &PutRequest, may_read: &dyn Fn(&[u8]) -> bool) -> Ceiling {
        let precedes_compaction = request.key == COMPACTOR_KEY
            && !request.ignore_value
            && quota::put_bytes(request) <= quota::MARKER_BYTES_MAX
            && may_read(COMPACTOR_KEY)
            && self.core.state.read().index.get(COMPACTOR_KEY).len() < COMPACTOR_VERSIONS_MAX;
        if precedes_compaction {
            return Ceiling::Unlimited;
        }
        self.purpose(request, may_read).store_ceiling()
    }

    fn ceiling_of_txn(&self, request: &TxnRequest, may_read: &dyn Fn(&[u8]) -> bool) -> Ceiling {
        let ceiling = |operation: &RequestOp| match &operation.request {
            Some(Request::RequestPut(put)) => self.ceiling_of_put(put, may_read),
            Some(Request::RequestTxn(nested)) => self.ceiling_of_txn(nested, may_read),
            _ => Ceiling::Unlimited,
        };
        request.success.iter().chain(&request.failure).map(ceiling).fold(Ceiling::Unlimited, Ceiling::min)
    }

    /// Returns whether any member has raised the quota alarm. Members then admit only maintenance writes. Takes no lock.
    pub fn has_quota_alarm(&self) -> bool {
        self.core.counters.has_quota_alarm.load(Relaxed)
    }
}

/// Converts alarms to the form that clients see: `QUOTA_ALARM` becomes NOSPACE, and duplicates are removed.
pub fn client_alarms(alarms: impl IntoIterator<Item = AlarmMember>) -> Vec<AlarmMember> {
    let mut visible: Vec<AlarmMember> = Vec::new();
    for mut alarm in alarms {
        if alarm.alarm == QUOTA_ALARM {
            alarm.alarm = AlarmType::Nospace as i32;
        }
        if !visible.contains(&alarm) {
            visible.push(alarm);
        }
    }
    visible
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::revlog::RevLogConfig;
    use crate::store::{Bootstrap, Store, StoreConfig};
    use prost::Message;
    use quorate_proto::quoratepb::command::Operation;
    use quorate_proto::quoratepb::{Command, CommandBatch};
    use quorate_testing::MemoryDisk;
    use std::sync::Arc;

    fn put(key: &'static str, bytes: usize, lease: i64) -> PutRequest {
        PutRequest { key: key.into(), value: vec![b'x'; bytes].into(), lease, ..Default::default() }
    }

    #[test]
    fn heartbeats_markers_and_leader_keys_are_maintenance_writes() {
        let config = StoreConfig { revlog: RevLogConfig { segment_bytes: 64 << 10, buffer_bytes: 4 << 10 } };
        let mut store =
            Store::open(Arc::new(MemoryDisk::new()), "store", config, Bootstrap::default()).expect("a new one");
        let commands = [put("lease/node-1", 600, 0), put("large", 5_000, 0)];
        let commands =
            commands.map(|put| Command { id: 1, operation: Some(Operation::Put(put)), ..Command::default() });
        let batch = CommandBatch { commands: commands.into() }.encode_to_vec();
        store.apply_commands(1, 1, batch.into(), &|_| true).expect("the disk works");

        let reader = store.reader();
        let is_maintenance =
            |key, bytes, lease| reader.space().purpose(&put(key, bytes, lease), &|_| true) != Purpose::Growth;
        assert!(
            reader.space().purpose(&put("lease/node-1", 600, 0), &|_| false) == Purpose::Growth,
            "the writer may not learn its size"
        );
        assert!(
            is_maintenance("lease/node-1", 600, 0)
                && is_maintenance("lease/node-1", 650, 0)
                && is_maintenance("large", 10, 0)
        );
        assert!(!is_maintenance("lease/node-1", 2_000, 0) && !is_maintenance("lease/node-2", 600, 0));
        assert!(is_maintenance("election/7", 100, 7) && !is_maintenance("election/7", 1_000, 7));
        assert!(is_maintenance("compact_rev_key", 10, 0) && !is_maintenance("a new key", 100, 0));

        let operation = |put| RequestOp { request: Some(Request::RequestPut(put)) };
        let txn = |puts: Vec<PutRequest>| TxnRequest {
            success: puts.into_iter().map(operation).collect(),
            ..Default::default()
        };
        let ceiling = |puts| reader.space().ceiling_of_txn(&txn(puts), &|_| true);
        assert_eq!(ceiling(vec![put("large", 5_000, 0), put("mark", 1, 0)]), Ceiling::Reserve);
        assert_eq!(ceiling(vec![put("large", 5_000, 0), put("new", 5_000, 0)]), Ceiling::Quota);

        // The compactor's key does not lift the limit for other writes of its transaction, and cannot fill the disk itself.
        let marker = || put("compact_rev_key", 10, 0);
        assert_eq!(ceiling(vec![marker()]), Ceiling::Unlimited);
        assert_eq!(ceiling(vec![marker(), put("mark", 1, 0)]), Ceiling::Reserve);
        assert_eq!(ceiling(vec![put("compact_rev_key", 5_000, 0)]), Ceiling::Quota);
        let command = Command { operation: Some(Operation::Put(marker())), ..Command::default() };
        let batch = CommandBatch { commands: vec![command; COMPACTOR_VERSIONS_MAX] }.encode_to_vec();
        store.apply_commands(2, 1, batch.into(), &|_| false).expect("the disk works");
        assert_eq!(ceiling(vec![marker()]), Ceiling::Reserve);
    }

    #[test]
    fn clients_see_the_quota_alarm_as_nospace() {
        let alarm = |member_id, alarm| AlarmMember { member_id, alarm };
        let raised = [alarm(1, 1), alarm(1, QUOTA_ALARM), alarm(2, QUOTA_ALARM), alarm(2, 2)];
        assert_eq!(client_alarms(raised), [alarm(1, 1), alarm(2, 1), alarm(2, 2)]);
    }
}
