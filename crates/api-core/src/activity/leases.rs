//! Remembers the last grant or renewal of each lease that this member has confirmed to a client.
//!
//! Renewals bypass the log, so only the member that a client calls knows the sender. The tools ask all members for the newest call.

use parking_lot::Mutex;
use quorate_proto::quoratepb::{LeaseActivity, LeaseCall};
use quorate_store::reader::LeaseReader;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

/// The most leases whose last call is recorded.
const LEASES_MAX: usize = 100_000;

/// The last call for a lease.
#[derive(Clone)]
pub(super) struct LastCall {
    /// The fields that name the sender. A connection's leases share them.
    pub(super) sender: Arc<LeaseCall>,
    pub(super) unix_ms: i64,
    pub(super) is_grant: bool,
}

/// The last calls for the leases that exist, and for those whose end the store remembers.
#[derive(Default)]
pub(super) struct LeaseCalls {
    last: Mutex<HashMap<i64, LastCall>>,
    /// The time of the last call that did not fit into the table.
    pub(super) dropped_unix_ms: AtomicI64,
}

impl LeaseCalls {
    pub(super) fn note(&self, lease: i64, call: LastCall) {
        let mut last = self.last.lock();
        if last.len() < LEASES_MAX || last.contains_key(&lease) {
            last.insert(lease, call);
        } else {
            self.dropped_unix_ms.store(call.unix_ms, Relaxed);
        }
    }

    pub(super) fn is_half_full(&self) -> bool {
        self.last.lock().len() > LEASES_MAX / 2
    }

    pub(super) fn prune(&self, store: LeaseReader<'_>) {
        let mut unknown = self.holders();
        unknown.retain(|&(lease, _)| !store.is_known(lease));

        let mut last = self.last.lock();
        for (lease, _) in unknown {
            last.remove(&lease);
        }
    }

    /// Returns each lease with the connection of its last call. It is a copy, so that no renewal waits for the store's lock.
    pub(super) fn holders(&self) -> Vec<(i64, u64)> {
        self.last.lock().iter().map(|(&lease, call)| (lease, call.sender.connection)).collect()
    }

    pub(super) fn describe(&self, store: LeaseReader<'_>, lease: i64) -> LeaseActivity {
        let last = self.last.lock().get(&lease).cloned();
        let last_call = last.map(|LastCall { sender, unix_ms, is_grant }| LeaseCall {
            unix_ms,
            is_grant,
            ..LeaseCall::clone(&sender)
        });
        LeaseActivity { last_call, ..store.describe(lease) }
    }
}
