//! Fetches copies of corrupt records from other members.
//!
//! This module decides which member to ask, when to ask, and when to give up. `quorate_store::store::record_repair` knows which
//! records are corrupt and checks the copies. In the meantime the member keeps serving its intact data.
//!
//! Giving up raises an alarm, and puts the store into quarantine if an entry waits for one of the records. So a member never
//! gives up while it knows no leader. It may be partitioned from members that have good copies.

use super::node_core::NodeCore;
use crate::api::Effect;
use quorate_proto::quoratepb::peer_message::Kind;
use quorate_proto::quoratepb::{RecordName, RecordsReply, RecordsRequest};

/// The corrupt records count as lost once every other member has been asked for them this many times without success.
const ROUNDS_MAX: usize = 3;

/// The corrupt records, and the progress of the requests for them.
#[derive(Default)]
pub(super) struct RecordRepair {
    wanted: Vec<RecordName>,
    /// Number of requests sent since the list of corrupt records last changed.
    requests_sent: usize,
    /// The tick at which the next member is asked for copies of the corrupt records, even if the previous member has not replied.
    next_request_tick: u64,
}

impl RecordRepair {
    /// Sets the list of corrupt records, and asks other members for copies of them. An empty list means that all records are
    /// intact.
    pub(super) fn records_wanted(&mut self, core: &mut NodeCore, names: Vec<RecordName>) {
        if self.wanted != names {
            *self = Self { wanted: names, requests_sent: 0, next_request_tick: core.ticks };
        }
        self.request_records(core);
    }

    /// Sends the next request for the corrupt records if it is due. The leader is asked first, then the other members in turn.
    pub(super) fn request_records(&mut self, core: &mut NodeCore) {
        let leader = core.raft.leader();
        if self.wanted.is_empty() || core.is_store_quarantined || core.ticks < self.next_request_tick {
            return;
        }
        let others = core.others_leader_first();
        if others.is_empty() {
            return;
        }

        if leader == 0 {
            // Never give up while no leader is known: this member may be cut off from members that have good copies.
            // Wrap the request count around, so that it stays below the limit that is checked next.
            self.requests_sent %= others.len();
        }
        if self.requests_sent >= ROUNDS_MAX * others.len() {
            *self = Self::default();
            core.effects.push(Effect::RecordsLost);
            return;
        }

        let to = others[self.requests_sent % others.len()];
        self.requests_sent += 1;
        self.next_request_tick = core.ticks + core.config.election_ticks as u64;
        let records = self.wanted.clone();
        core.send_kind(to, Kind::RecordsRequest(RecordsRequest { records }));
    }

    /// Passes another member's copies of the corrupt records to the store.
    ///
    /// The copies may not repair every record, so this also allows the request to the next member to go out at once.
    /// But after every other member has been asked, the node waits one election timeout before it asks them all again.
    pub(super) fn handle_records(&mut self, core: &mut NodeCore, from: u64, reply: RecordsReply) {
        if self.wanted.is_empty() {
            return;
        }
        if !self.requests_sent.is_multiple_of(core.others_leader_first().len().max(1)) {
            self.next_request_tick = core.ticks;
        }
        core.effects.push(Effect::RepairRecords { from, reply });
    }
}

/// Handles another member's request for copies of records.
pub(super) fn handle_records_request(core: &mut NodeCore, from: u64, request: RecordsRequest) {
    if core.raft.members().get(from).is_some() && !core.is_store_quarantined {
        core.effects.push(Effect::SendRecords { to: from, request });
    }
}
