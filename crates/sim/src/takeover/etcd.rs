//! The members that still run etcd: Raft with atomic messages, in which a membership change counts from its commit.

use super::{Disk, Divergence, Program, World};
use quorate_proto::etcdserverpb::Member;

/// An entry of etcd's log. Its term and its index identify it.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Entry {
    pub(super) term: u64,
    /// The new member table, if the entry changes it.
    pub(super) members: Option<Vec<Member>>,
}

/// Returns the member table at the end of a log.
pub(super) fn members_at(log: &[Entry]) -> &[Member] {
    log.iter().rev().find_map(|entry| entry.members.as_deref()).expect("the first entry has members")
}

pub(super) fn is_changing_members(disk: &Disk) -> bool {
    disk.log[disk.commit..].iter().any(|entry| entry.members.is_some())
}

/// Returns the term and the index of the last entry.
pub(super) fn end(log: &[Entry]) -> (u64, u64) {
    (log.last().map_or(0, |entry| entry.term), log.len() as u64)
}

impl World {
    pub(super) fn run_etcd(&mut self, index: usize, has_faults: bool) {
        if self.random.permille(300) {
            let disk = &mut self.machines[index].disk;
            disk.applied = disk.commit;
        }

        if !matches!(self.machines[index].program, Program::Etcd { is_leader: true }) {
            if !self.has_etcd_leader() || has_faults && self.random.permille(30) {
                self.campaign(index, has_faults);
            }
            return;
        }

        if !self.voters_of(index).contains(&index) {
            self.machines[index].program = Program::Etcd { is_leader: false };
            return;
        }
        if has_faults && self.random.permille(300) {
            self.propose(index);
        }
        let follower = self.any();
        self.replicate(index, follower, has_faults);
    }

    pub(super) fn has_etcd_leader(&self) -> bool {
        self.machines.iter().any(|machine| matches!(machine.program, Program::Etcd { is_leader: true }))
    }

    /// Returns whether most voters have every committed entry. Just after a membership change, only most of the earlier voters must.
    pub(super) fn majority_has_committed_log(&self) -> bool {
        let voters = members_at(&self.committed).iter().filter(|member| !member.is_learner);
        let has_log = |voter: &&Member| self.machines[voter.id as usize - 1].disk.log.starts_with(&self.committed);
        voters.clone().filter(has_log).count() > voters.count() / 2
    }

    /// Returns the machines of a member's voters, by the table that it has applied.
    fn voters_of(&self, index: usize) -> Vec<usize> {
        let disk = &self.machines[index].disk;
        let voters = members_at(&disk.log[..disk.commit]).iter().filter(|member| !member.is_learner);
        voters.map(|member| member.id as usize - 1).collect()
    }

    pub(super) fn runs_etcd(&self, index: usize) -> bool {
        matches!(self.machines[index].program, Program::Etcd { .. })
    }

    fn campaign(&mut self, index: usize, has_faults: bool) {
        let voters = self.voters_of(index);
        if !voters.contains(&index) {
            return;
        }

        let (term, log_end) = (self.machines[index].disk.term + 1, end(&self.machines[index].disk.log));
        let mut votes = 0;
        for &voter in &voters {
            let is_lost = voter != index && has_faults && self.random.permille(300);
            if self.runs_etcd(voter) && !is_lost && self.machines[voter].disk.term < term {
                let machine = &mut self.machines[voter];
                (machine.disk.term, machine.program) = (term, Program::Etcd { is_leader: false });
                votes += usize::from(end(&machine.disk.log) <= log_end);
            }
        }

        if votes > voters.len() / 2 {
            self.machines[index].program = Program::Etcd { is_leader: true };
            self.machines[index].disk.log.push(Entry { term, members: None });
        }
    }

    /// Appends a write, or now and then a promotion or a removal.
    fn propose(&mut self, index: usize) {
        // A diverged member must stay a minority.
        let (wants_change, other) =
            (self.divergence == Divergence::Never && self.random.permille(self.change_permille), self.any());
        let disk = &mut self.machines[index].disk;
        let may_change = !is_changing_members(disk) && disk.log[disk.commit - 1].term == disk.term && other != index;

        let mut members = members_at(&disk.log).to_vec();
        let place =
            members.iter().position(|member| member.id == other as u64 + 1).filter(|_| wants_change && may_change);
        match place {
            Some(place) if members[place].is_learner => members[place].is_learner = false,
            Some(place) => drop(members.remove(place)),
            None => {}
        }

        disk.log.push(Entry { term: disk.term, members: place.map(|_| members) });
        self.report.counts.membership_changes += u64::from(place.is_some());
    }

    /// Sends a follower a part of what it lacks, and commits what a majority has.
    fn replicate(&mut self, index: usize, follower: usize, has_faults: bool) {
        let Disk { term, log, commit, .. } = self.machines[index].disk.clone();
        if follower != index && self.runs_etcd(follower) {
            if self.machines[follower].disk.term > term {
                self.machines[index].disk.term = self.machines[follower].disk.term;
                self.machines[index].program = Program::Etcd { is_leader: false };
                return;
            }

            let withheld = if has_faults { self.random.below(3) as usize } else { 0 };
            let sent = &log[..log.len().saturating_sub(withheld).max(1)];
            let machine = &mut self.machines[follower];
            (machine.disk.term, machine.program) = (term, Program::Etcd { is_leader: false });
            if !machine.disk.log.starts_with(sent) {
                machine.disk.log = sent.to_vec();
            }
            machine.disk.commit = machine.disk.commit.max(commit.min(sent.len()));
        }

        // A member that has stopped since may have acknowledged the entries, so the logs on all disks count.
        let voters = self.voters_of(index);
        let has = |voter: usize, length: usize| {
            let disk = &self.machines[voter].disk;
            disk.log.get(length - 1).is_some_and(|entry| entry.term == term)
        };
        let is_committed =
            |&length: &usize| voters.iter().filter(|&&voter| has(voter, length)).count() > voters.len() / 2;
        if let Some(length) = (commit + 1..=log.len()).find(is_committed) {
            self.machines[index].disk.commit = length;
            self.acknowledge(&log[..length]);
        }
    }

    fn acknowledge(&mut self, log: &[Entry]) {
        if log.len() > self.committed.len() {
            assert!(log.starts_with(&self.committed), "the model of etcd keeps its committed entries");
            self.committed = log.to_vec();
        }
        self.check_source();
    }
}
