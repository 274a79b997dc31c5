//! A lasting fault: a follower misses writes, and must catch up over a link that is not much faster than they are.
//!
//! The writes never pause, and neither do reads, each of which makes the leader hear from the follower. Depending on the seed's
//! bounds on the log, the follower needs entries, a snapshot, or several.

use super::operator::OPERATOR;
use super::{SETTLE_POLL_US, World};
use crate::history::{Request, Violation};
use crate::net::NarrowLink;
use quorate_proto::etcdserverpb::{PutRequest, RangeRequest};
use quorate_proto::quoratepb::command::Operation;
use std::collections::VecDeque;

/// One value of this size is written at each poll.
const VALUE_BYTES: usize = 2_000;
/// The rate of the writes, with the headers of all messages.
const WRITTEN_BYTES_PER_S: u64 = (VALUE_BYTES as u64 + 400) * 1_000_000 / SETTLE_POLL_US;
const ABSENCE_US: u64 = 1_000_000;
/// Catching up may take this multiple of the least time. A snapshot also repeats a part of what the follower has.
const WASTE_MAX: u64 = 2;

/// A follower's way back.
pub(super) struct CatchUp {
    follower: usize,
    return_us: u64,
    /// Known from the follower's return on.
    deadline_us: Option<u64>,
    /// The last committed index at each of the recent polls, oldest first.
    committed: VecDeque<u64>,
}

impl World {
    /// Begins the writes that a stopped follower misses.
    pub(super) fn begin_catch_up(&mut self, follower: usize) {
        let return_us = self.now_us + ABSENCE_US;
        self.lasting_faults.catch_up =
            Some(CatchUp { follower, return_us, deadline_us: None, committed: VecDeque::new() });
    }

    /// Makes the calls of one poll, and returns whether the follower has caught up.
    pub(super) fn advance_catch_up(&mut self) -> bool {
        let mut catch_up = self.lasting_faults.catch_up.take().expect("the fault has begun");
        let follower = catch_up.follower;
        self.write_and_read(follower);

        // A follower that keeps up is behind by one step of Raft, and by the writes that are on the link.
        let polls = self.scenario.step_us() / SETTLE_POLL_US + 3;
        catch_up.committed.push_back(self.log.last_index());
        let wanted = if catch_up.committed.len() as u64 > polls { catch_up.committed.pop_front() } else { None };
        let applied = self.machines[follower].process.as_ref().map(|process| process.reader.applied_index());
        if wanted.is_some() && applied >= wanted {
            self.counts.narrow_links += 1;
            self.net.narrow_link = None;
            return true;
        }

        match catch_up.deadline_us {
            None if self.now_us >= catch_up.return_us => catch_up.deadline_us = Some(self.return_behind_link(follower)),
            Some(deadline_us) if self.now_us > deadline_us => {
                let what = format!("member {} does not catch up over {:?}", follower + 1, self.net.narrow_link);
                self.report_violation(Violation::new("progress", what));
            }
            _ => {}
        }
        self.lasting_faults.catch_up = Some(catch_up);
        false
    }

    fn write_and_read(&mut self, follower: usize) {
        let member = self.leader().unwrap_or((follower + 1) % self.machines.len());
        let value: Vec<u8> = (0..VALUE_BYTES).map(|_| self.fault_random.bits() as u8).collect();
        let put = PutRequest { key: "probe".into(), value: value.into(), ..PutRequest::default() };
        self.invoke(OPERATOR, member, Request::Command(Operation::Put(put)));
        self.invoke(OPERATOR, member, Request::Range(RangeRequest { key: "probe".into(), ..RangeRequest::default() }));
    }

    /// Starts the follower behind a narrow link, and returns the time by which it must have caught up.
    fn return_behind_link(&mut self, follower: usize) -> u64 {
        let spare_bytes_per_s = WRITTEN_BYTES_PER_S * self.fault_random.pick(&[50, 100, 300]) / 100;
        let bytes_per_s = WRITTEN_BYTES_PER_S + spare_bytes_per_s;
        self.net.narrow_link = Some(NarrowLink { to: follower, bytes_per_s, free_us: self.now_us });
        self.restart(follower);

        let lacking_bytes = WRITTEN_BYTES_PER_S * ABSENCE_US / 1_000_000;
        self.now_us + self.scenario.progress_us_max() + WASTE_MAX * lacking_bytes * 1_000_000 / spare_bytes_per_s
    }
}
