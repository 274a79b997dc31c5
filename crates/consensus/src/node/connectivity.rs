//! Finds out whether a voter could serve every member that this leader serves.
//!
//! Followers do not talk to each other, so a broken link between two of them shows only once one of them leads. The leader
//! therefore sends a [`LinkTest`] over that link, in both directions. Followers pass it on, and keep no state.

use super::leader_transfer::LeaderTransfer;
use super::node_core::NodeCore;
use quorate_proto::quoratepb::LinkTest;
use quorate_proto::quoratepb::peer_message::Kind;
use std::collections::BTreeMap;

/// A member counts as served for this many election timeouts after its last reply.
const SERVED_TIMEOUTS: u64 = 2;

/// A link counts as broken if more than this many tests in a row have failed. A member that dies fails at most this many tests
/// while it still counts as served.
const FAILURES_MAX: u64 = SERVED_TIMEOUTS + 1;

/// The results of a leader's tests, by successor and other member.
#[derive(Default)]
pub(super) struct Connectivity {
    /// The tick at which a test last returned.
    returned: BTreeMap<(u64, u64), u64>,
    /// The number of tests that were sent since then.
    unanswered: BTreeMap<(u64, u64), u64>,
}

impl Connectivity {
    /// Tests the links between `successor` and all other members that this leader serves.
    pub(super) fn test(&mut self, core: &mut NodeCore, leader_transfer: &LeaderTransfer, successor: u64) {
        self.returned.retain(|_, tick| is_recent(core, *tick));
        self.unanswered.retain(|&(one, other), _| are_members(core, one, other));

        for other in served(core, leader_transfer, successor) {
            *self.unanswered.entry((successor, other)).or_default() += 1;
            let test = LinkTest { leader: core.config.id, successor, other, is_answer: false };
            core.send_kind(successor, Kind::LinkTest(test));
        }
    }

    /// Forwards a test to the next member on its route, or records that it has returned to the leader.
    pub(super) fn handle_test(&mut self, core: &mut NodeCore, test: LinkTest) {
        let id = core.config.id;
        if id == test.other {
            core.send_kind(test.successor, Kind::LinkTest(LinkTest { is_answer: true, ..test }));
        } else if id == test.successor {
            core.send_kind(if test.is_answer { test.leader } else { test.other }, Kind::LinkTest(test));
        } else if are_members(core, test.successor, test.other) {
            self.unanswered.remove(&(test.successor, test.other));
            self.returned.insert((test.successor, test.other), core.ticks);
        }
    }

    /// Returns whether all tests of `successor` have returned within the last election timeout. A broken link counts even while its
    /// other member is down, because that member would be cut off after its restart.
    pub(super) fn reaches_all(&self, core: &NodeCore, leader_transfer: &LeaderTransfer, successor: u64) -> bool {
        let has_returned = |other| self.returned.get(&(successor, other)).is_some_and(|&tick| is_recent(core, tick));
        let has_broken_link =
            self.unanswered.iter().any(|(&(one, _), &count)| one == successor && count > FAILURES_MAX);
        !has_broken_link && served(core, leader_transfer, successor).into_iter().all(has_returned)
    }
}

fn are_members(core: &NodeCore, one: u64, other: u64) -> bool {
    [one, other].iter().all(|&member| core.raft.matched(member).is_some())
}

fn is_recent(core: &NodeCore, tick: u64) -> bool {
    core.ticks <= tick + core.config.election_ticks as u64
}

/// Returns the voters, learners and replicas that this leader serves, apart from `successor`.
fn served(core: &NodeCore, leader_transfer: &LeaderTransfer, successor: u64) -> Vec<u64> {
    let others = core.raft.members().iter().map(|member| member.id);
    others
        .filter(|&id| {
            id != core.config.id && id != successor && leader_transfer.replied_within(core, id, SERVED_TIMEOUTS)
        })
        .collect()
}
