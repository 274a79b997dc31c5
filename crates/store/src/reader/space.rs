//! Recognizes maintenance writes: the small writes that a cluster's applications need even when the store is full.
//!
//! Examples are a heartbeat that replaces a value with one of about the same size, the key of a leader election, and
//! the marker that Kubernetes writes before a compaction. [`crate::meta::quota`] reserves space for such writes. Each member
//! decides for itself whether to propose a write; the apply loop treats all writes alike.

use crate::meta::quota::{QUOTA_ALARM, put_bytes};
use crate::mvcc::state::Core;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{AlarmMember, AlarmType, PutRequest, RequestOp, TxnRequest};
use quorate_proto::quoratepb::command::Operation;
use std::sync::atomic::Ordering::Relaxed;

/// A put to an existing key counts as a maintenance write if it makes the key's record at most this many bytes larger.
const GROWTH_BYTES_MAX: u64 = 256;
/// A put that creates a key with a lease counts as a maintenance write if it stores at most this many bytes (see `put_bytes`). Such
/// a key is deleted when its lease ends.
const LEASED_BYTES_MAX: u64 = 1024;
/// A put that creates a key without a lease counts as a maintenance write if it stores at most this many bytes.
const MARKER_BYTES_MAX: u64 = 320;
/// The key that Kubernetes must write before each compaction.
const COMPACTOR_KEY: &[u8] = b"compact_rev_key";
/// The most versions of that key that are admitted beyond the reserve. The API server leaves two after each compaction.
const COMPACTOR_VERSIONS_MAX: usize = 1_024;

/// How far a write may fill the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Ceiling {
    /// The write adds data.
    Quota,
    /// The write is a maintenance write.
    Reserve,
    /// The write leads to a compaction. Other maintenance writes and deletions can fill any reserve, and only a compaction
    /// frees it.
    Unlimited,
}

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

    fn is_maintenance_put(&self, request: &PutRequest, may_read: &dyn Fn(&[u8]) -> bool) -> bool {
        let wanted = put_bytes(request);
        let newest = self.core.state.read().index.get(&request.key).last();
        match newest.filter(|newest| newest.version > 0 && may_read(&request.key)) {
            Some(newest) => {
                wanted <= crate::meta::quota::CHANGE_BYTES + u64::from(newest.location.length) + GROWTH_BYTES_MAX
            }
            None if request.lease != 0 => wanted <= LEASED_BYTES_MAX,
            None => wanted <= MARKER_BYTES_MAX,
        }
    }

    fn ceiling_of_put(&self, request: &PutRequest, may_read: &dyn Fn(&[u8]) -> bool) -> Ceiling {
        let precedes_compaction = request.key == COMPACTOR_KEY
            && !request.ignore_value
            && put_bytes(request) <= MARKER_BYTES_MAX
            && may_read(COMPACTOR_KEY)
            && self.core.state.read().index.get(COMPACTOR_KEY).len() < COMPACTOR_VERSIONS_MAX;
        if precedes_compaction {
            return Ceiling::Unlimited;
        }
        if self.is_maintenance_put(request, may_read) { Ceiling::Reserve } else { Ceiling::Quota }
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
        let is_maintenance = |key, bytes, lease| reader.space().is_maintenance_put(&put(key, bytes, lease), &|_| true);
        assert!(
            !reader.space().is_maintenance_put(&put("lease/node-1", 600, 0), &|_| false),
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
