//! The operator: adds, promotes, moves, removes and replaces members while faults strike, and starts what was added.
//!
//! The operator has its own random generator, so it does not affect seeds that run without it. An added machine starts
//! only when a running member knows it, because a real member asks the cluster before it joins.

use super::{Event, Machine, Phase, World};
use crate::check::members::url_of;
use crate::history::Request;
use quorate_proto::etcdserverpb::Member;
use quorate_proto::quoratepb::MemberChange;
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::member_change::Action;
use quorate_testing::MemoryDisk;

/// The operator's client number.
pub(super) const OPERATOR: usize = usize::MAX;
/// Machines beyond the first ones, at the most.
const MACHINES_MORE_MAX: usize = 5;
/// How long a machine waits before it asks again whether anybody knows it, us.
const JOIN_RETRY_US: u64 = 20_000;
/// How long a member goes on that was told of its removal, us.
const REMOVED_US: u64 = 50_000;

/// In seeds that have it: how often the operator replaces a voter by one change, thousandths.
const REPLACE_PERMILLE: u64 = 300;
/// In seeds that have it: how often the operator moves a member, thousandths.
const MOVE_PERMILLE: u64 = 250;

fn change_of(action: Action, member: Member) -> MemberChange {
    MemberChange { member: Some(member), action: action as i32, ..MemberChange::default() }
}

impl World {
    /// Makes the operator's next call.
    pub(super) fn operator_turn(&mut self) {
        if self.phase != Phase::Chaos {
            return;
        }
        let machines = self.machines.len() as u64;
        let id = self.operator_random.range(1..machines + 1);
        if self.replaces && self.operator_random.permille(REPLACE_PERMILLE) {
            self.replace_member(id);
            let after_us = self.operator_random.duration_us(self.scenario.fault_every_us);
            self.schedule_after(after_us, Event::OperatorTurn);
            return;
        }
        if self.moves && self.operator_random.permille(MOVE_PERMILLE) {
            // An address that nobody ever had.
            let peer_urls = vec![url_of(1_000 + self.calls.len() as u64)];
            self.request_member_change(change_of(Action::Update, Member { id, peer_urls, ..Member::default() }));
            let after_us = self.operator_random.duration_us(self.scenario.fault_every_us);
            self.schedule_after(after_us, Event::OperatorTurn);
            return;
        }
        match self.operator_random.below(12) {
            0..4 => self.add_member(),
            4..7 => self.request_member_change(change_of(Action::Promote, Member { id, ..Member::default() })),
            7..9 => self.request_member_change(change_of(Action::Remove, Member { id, ..Member::default() })),
            9 => {
                let at = if self.operator_random.coin() { id } else { self.operator_random.range(1..machines + 1) };
                let peer_urls = vec![url_of(at)];
                self.request_member_change(change_of(Action::Update, Member { id, peer_urls, ..Member::default() }));
            }
            _ => {
                self.request_member_change(change_of(Action::Remove, Member { id, ..Member::default() }));
                self.add_member();
            }
        }
        let after_us = self.operator_random.duration_us(self.scenario.fault_every_us);
        self.schedule_after(after_us, Event::OperatorTurn);
    }

    /// Gives a voter's place to a new member, or to a learner that there is.
    fn replace_member(&mut self, voter: u64) {
        if self.operator_random.permille(300) {
            let learner = self.operator_random.range(1..self.machines.len() as u64 + 1);
            let member = Member { id: learner, ..Member::default() };
            self.request_member_change(MemberChange { replaces: voter, ..change_of(Action::Promote, member) });
        } else if let Some(member) = self.add_machine() {
            let added = Member { is_learner: true, ..member };
            let change = change_of(Action::Add, added);
            self.request_member_change(MemberChange { auto_promote: true, replaces: voter, ..change });
        }
    }

    fn add_member(&mut self) {
        if self.machines.len() >= self.scenario.members + MACHINES_MORE_MAX {
            return;
        }
        let is_learner = self.operator_random.permille(600);
        let auto_promote = is_learner && self.operator_random.coin();
        let Some(member) = self.add_machine() else { return };
        let is_replica = self.has_replicas && is_learner && !auto_promote;
        self.request_member_change(MemberChange {
            auto_promote,
            ..change_of(Action::Add, Member { is_learner, is_replica, ..member })
        });
    }

    /// Adds a machine unless the maximum is reached, and returns the member that will run on it.
    pub(super) fn add_machine(&mut self) -> Option<Member> {
        if self.machines.len() >= self.scenario.members + MACHINES_MORE_MAX {
            return None;
        }
        let drift_ppm = self.scenario.drift_ppm;
        let random = &mut self.operator_random;
        let id = self.machines.len() as u64 + 1;
        let machine = Machine {
            joins: true,
            ..Machine::new(
                MemoryDisk::seeded(random.bits()),
                random.below(2 * drift_ppm + 1) as i64 - drift_ppm as i64,
                random.below(1 << 40),
                url_of(id),
            )
        };
        self.machines.push(machine);
        let member = self.machines.len() - 1;
        // One added machine in four stays down until the faults end, as if its URL had been mistyped.
        if !self.operator_random.permille(250) {
            self.machines[member].restarting = true;
            let after_us = self.operator_random.duration_us(self.scenario.down_us);
            self.schedule_after(after_us, Event::Restart { member });
        }
        Some(Member { id, peer_urls: vec![url_of(id)], ..Member::default() })
    }

    fn request_member_change(&mut self, change: MemberChange) {
        let change = MemberChange { learners_max: self.operator_random.range(1..3) as u32, ..change };
        let asked = self.operator_random.below(self.machines.len() as u64) as usize;
        self.invoke(OPERATOR, asked, Request::Command(Operation::MemberChange(change)));
    }

    /// Returns whether a machine is a member according to the committed log.
    pub(super) fn is_member(&self, member: usize) -> bool {
        self.log.members().has(member as u64 + 1)
    }

    /// Whether a machine may start: it is one of the first, or has learned from somebody who its peers are.
    pub(super) fn may_start(&mut self, member: usize) -> bool {
        let chaos = self.phase == Phase::Chaos;
        let machine = &self.machines[member];
        if !machine.joins || machine.join_members.is_some() {
            let starts = chaos || !machine.removed || self.is_still_listed(member);
            if !starts {
                self.retry_start(member);
            }
            return starts;
        }
        if !chaos && !self.is_member(member) {
            return false;
        }
        let id = member as u64 + 1;
        let tables =
            self.machines.iter().filter_map(|machine| Some(machine.process.as_ref()?.reader.cluster().members()));
        let table = tables.into_iter().find(|table| table.iter().any(|member| member.id == id));
        if table.is_some() {
            self.machines[member].join_members = table;
            return true;
        }
        self.retry_start(member);
        false
    }

    fn retry_start(&mut self, member: usize) {
        self.machines[member].restarting = true;
        self.schedule_after(JOIN_RETRY_US, Event::Restart { member });
    }

    /// Returns whether a running member has not yet applied this member's removal. That member may need the removed one's vote
    /// to learn of the removal, so the operator starts it.
    fn is_still_listed(&self, member: usize) -> bool {
        let mut processes = self.machines.iter().filter_map(|machine| machine.process.as_ref());
        processes.any(|process| process.reader.cluster().members().iter().any(|known| known.id == member as u64 + 1))
    }

    /// Updates which members must serve after a membership change. `before` is the previous membership.
    pub(super) fn members_changed(&mut self, before: &[(u64, bool)]) {
        self.counts.changes += 1;
        self.counts.replacements += u64::from(self.log.members().is_joint());
        self.counts.replicas = self.log.members().replicas();
        if self.moves {
            self.schedule_moves();
        }
        if self.phase == Phase::Chaos {
            return;
        }
        let after = self.log.members().list();
        for (id, _) in before.iter().filter(|(id, _)| !after.iter().any(|(other, _)| other == id)) {
            self.live_check.excuse(*id);
        }
        for (id, _) in after.iter().filter(|(id, _)| !before.iter().any(|(other, _)| other == id)) {
            let member = *id as usize - 1;
            self.live_check.expect(*id);
            self.schedule_after(1_000, Event::Restart { member });
            self.schedule_after(10_000, Event::Probe { member });
        }
    }

    /// Lets a removed member learn of its removal by connecting to a peer. It stops only then, which ensures that a
    /// remaining member has applied the removal.
    pub(super) fn reconnect(&mut self, member: usize) {
        let other = self.operator_random.below(self.machines.len() as u64) as usize;
        let knows = self.machines[other].process.as_ref().is_some_and(|process| {
            process.reader.cluster().is_removed(member as u64 + 1) && self.machines[other].paused.is_none()
        });
        if knows && self.net.reaches(member, other) && self.net.reaches(other, member) {
            let generation = self.machines[member].generation;
            // As the server does: those that have not applied its removal may still need this member's vote.
            let after_us = 3 * self.scenario.election_us() + self.operator_random.duration_us(REMOVED_US);
            self.schedule_after(after_us, Event::Removed { member, generation });
        }
    }

    /// Returns whether a message is accepted. A member mostly ignores a sender that it knows to be removed.
    pub(super) fn accepts_message(&mut self, from: usize, to: usize) -> bool {
        let receiver = self.machines[to].process.as_ref().expect("the caller looked");
        !receiver.reader.cluster().is_removed(from as u64 + 1) || self.operator_random.permille(300)
    }
}
