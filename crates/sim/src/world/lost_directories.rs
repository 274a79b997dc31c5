//! Members lose their directories while faults strike, and come back with `--initial-cluster-state=auto`.
//!
//! A machine without its directory is a new machine here, with the name and the URL of the old one. Its join requests reach a
//! member that considers itself the leader, which plans from its own member list, however stale that is.

use super::member::StopReason;
use super::operator::OPERATOR;
use super::{Event, Phase, World};
use crate::history::Request;
use quorate_proto::etcdserverpb::Member;
use quorate_proto::quoratepb::command::Operation;
use quorate_testing::Loss;

/// The shortest interval between two join requests of a member without data, us.
const JOIN_RETRY_MIN_US: u64 = 30_000;

impl World {
    /// A member loses its directory, unless that would take the quorum for good.
    pub(super) fn lose_directory(&mut self) {
        if self.phase != Phase::Chaos {
            return;
        }
        let after_us = self.operator_random.duration_us(2 * self.scenario.fault_every_us);
        self.schedule_after(after_us, Event::LoseDirectory);

        let member = self.operator_random.below(self.machines.len() as u64) as usize;
        let id = member as u64 + 1;
        let without_vote = self.joiners.iter().filter(|joiner| joiner.id != id && !self.has_vote(joiner.id)).count();
        if self.machines[member].is_permanently_down || 2 * (without_vote + 1) >= self.scenario.members {
            return;
        }
        let Some(successor) = self.add_machine() else { return };

        self.trace.record(self.now_us, "lost directory", &[id, successor.id]);
        self.counts.lost_directories += 1;
        self.stop_process(member, StopReason::Killed(Loss::Nothing));
        self.machines[member].is_permanently_down = true;

        match self.joiners.iter_mut().find(|joiner| joiner.id == id) {
            Some(joiner) => joiner.id = successor.id,
            None => {
                let peer_urls = vec![self.machines[member].address.clone()];
                self.joiners.push(Member { name: format!("m{id}"), peer_urls, ..successor });
            }
        }
        self.schedule_after(0, Event::RequestJoin { member: successor.id as usize - 1 });
    }

    /// Repeats the join request of a machine without data until the log has added it.
    pub(super) fn request_join(&mut self, member: usize) {
        let Some(joiner) = self.joiners.iter().find(|joiner| joiner.id == member as u64 + 1).cloned() else {
            return;
        };
        if self.is_member(member) {
            return;
        }
        // With equal intervals, one member could always retry while the other one's request is open.
        let pause_us = JOIN_RETRY_MIN_US + self.operator_random.below(JOIN_RETRY_MIN_US);
        self.schedule_after(pause_us, Event::RequestJoin { member });

        let is_asking = self.open_calls.iter().any(|&call| self.calls[call].client == OPERATOR);
        let Some(leader) = self.leader().filter(|_| !is_asking) else { return };
        let reader = &self.process(leader).reader;
        let Ok(step) = reader.cluster().membership().plan_join(&joiner, 1) else {
            return;
        };
        if step.predecessors.iter().all(|&id| self.machines[id as usize - 1].is_permanently_down) {
            let change = step.changes.into_iter().next().expect("a step ends with an addition");
            self.invoke(OPERATOR, leader, Request::Command(Operation::MemberChange(change)));
        }
    }

    fn has_vote(&self, id: u64) -> bool {
        !self.log.members().is_joint() && self.log.members().list().contains(&(id, false))
    }

    /// Whether every member that lost its directory has its vote back, and the cluster has its first size.
    pub(super) fn have_all_rejoined(&self) -> bool {
        let has_its_size = self.log.members().list().len() == self.scenario.members;
        self.joiners.is_empty() || has_its_size && self.joiners.iter().all(|joiner| self.has_vote(joiner.id))
    }
}
