//! The members that run Quorate: their polls, the steps of the takeover, and the checks of those steps.

use super::etcd::{end, is_changing_members, members_at};
use super::{Plant, Program, World};
use quorate_proto::etcdserverpb::Member;
use quorate_proto::quoratepb::takeover_report::State;
use quorate_proto::quoratepb::{TakeoverCandidate, TakeoverReport, TakeoverRunning};
use quorate_recovery_rules::peer_error::PeerError;
use quorate_recovery_rules::takeover::{EtcdMember, Import, Step, Takeover};
use std::collections::BTreeMap;

const CLUSTER_ID: u64 = 7;

pub(super) struct Process {
    takeover: Takeover,
    /// The replies that are on their way, by peer.
    replies: BTreeMap<usize, Result<TakeoverReport, PeerError>>,
}

impl World {
    pub(super) fn start_quorate(&mut self, index: usize) {
        let vote = self.machines[index].disk.vote.filter(|_| self.plant != Some(Plant::ForgetVote));
        let process = Process { takeover: Takeover::new(self.read_files(index), vote), replies: BTreeMap::new() };

        let machine = &mut self.machines[index];
        (machine.program, machine.was_changed) = (Program::Quorate(Box::new(process)), true);
        let log_end = end(&machine.disk.log);
        self.trace(format!("m{} starts Quorate with the log {log_end:?}", index + 1));
    }

    fn read_files(&self, index: usize) -> EtcdMember {
        let (disk, member_id) = (&self.machines[index].disk, index as u64 + 1);
        let (term, index) = match (self.plant, end(&disk.log)) {
            (Some(Plant::AnyLog), _) => (0, 0),
            (Some(Plant::IgnoreTerms), (_, index)) => (0, index),
            (_, log_end) => log_end,
        };

        let mut members = members_at(&disk.log).to_vec();
        if self.plant == Some(Plant::Minority) {
            members.iter_mut().skip(2).for_each(|member| member.is_learner = true);
        }
        EtcdMember {
            cluster_id: CLUSTER_ID,
            log: TakeoverCandidate { term, index, member_id },
            revision: disk.revision_at(disk.applied),
            members,
            is_changing_members: is_changing_members(disk) && self.plant != Some(Plant::IgnoreChanges),
            has_corrupt_alarm: false,
        }
    }

    fn process(&mut self, index: usize) -> &mut Process {
        match &mut self.machines[index].program {
            Program::Quorate(process) => process,
            _ => unreachable!("the machine runs Quorate"),
        }
    }

    pub(super) fn run_quorate(&mut self, index: usize, has_faults: bool) {
        if self.machines[index].disk.is_converted {
            return;
        }

        let peers = self.process(index).takeover.peer_count() as u64;
        for _ in 0..self.polls_per_step.min(2 * peers) {
            let peer = self.random.below(peers) as usize;
            self.poll(index, peer, has_faults);
        }

        // A careless operator names all voters as lost. That may pass a fault in the last entries, but must break no other guarantee.
        if has_faults && self.random.permille(100) || self.plant == Some(Plant::Hurry) {
            let all: Vec<String> = (1..=self.machines.len()).map(|id| format!("{id:x}")).collect();
            self.process(index).takeover.set_lost(&all);
        }

        let mut step = self.process(index).takeover.step();
        while matches!(step, Step::Import | Step::Hash(_)) && self.random.permille(900) {
            self.carry_out(index, step);
            step = self.process(index).takeover.step();
        }
        if step != Step::Wait {
            self.trace(format!("m{}: {step:?}", index + 1));
            self.carry_out(index, step);
            if has_faults && self.random.permille(150) {
                self.machines[index].program = Program::Stopped;
            }
        }
    }

    /// Delivers the reply that is on its way, or else gets the next one.
    fn poll(&mut self, index: usize, peer: usize, has_faults: bool) {
        let process = self.process(index);
        if let Some(reply) = process.replies.remove(&peer) {
            return process.takeover.receive(peer, reply);
        }

        let asked = process.takeover.urls(peer)[0].trim_start_matches("http://m").parse::<usize>().expect("an id") - 1;
        let is_lost = has_faults && self.random.permille(150);
        if let Some(revision) = self.process(index).takeover.etcd_question(peer) {
            let answer = self.etcd_hash(asked, revision).filter(|_| !is_lost).ok_or_else(String::new);
            self.process(index).takeover.receive_etcd_hash(peer, revision, answer);
        }

        let error =
            if self.runs_etcd(asked) { PeerError::UnexpectedStatus("404".to_owned()) } else { PeerError::NoUrl };
        let reply = if is_lost { Err(PeerError::NoUrl) } else { self.report_of(asked).ok_or(error) };
        self.process(index).replies.insert(peer, reply);
    }

    fn report_of(&self, index: usize) -> Option<TakeoverReport> {
        let Program::Quorate(process) = &self.machines[index].program else { return None };
        Some(if self.machines[index].disk.is_converted {
            self.running_report(index)
        } else {
            process.takeover.report()
        })
    }

    fn running_report(&self, index: usize) -> TakeoverReport {
        let log = &self.machines[self.source.expect("a member has taken over")].disk.log;
        let has_run =
            |id: &u64| self.machines[*id as usize - 1].disk.is_converted && self.plant != Some(Plant::ForgetFollowers);
        let members: Vec<Member> = members_at(log).to_vec();

        let heard = members.iter().map(|member| member.id).filter(has_run).collect();
        let state = Some(State::Running(TakeoverRunning { first_revision: log.len() as i64 + 1, heard }));
        TakeoverReport { cluster_id: CLUSTER_ID, member_id: index as u64 + 1, members, state }
    }

    fn carry_out(&mut self, index: usize, step: Step) {
        let stays_open = self.plant == Some(Plant::StayOpen);
        let disk = &mut self.machines[index].disk;
        match step {
            Step::Wait => {}
            Step::Import => {
                let summary = self.summary_of(index);
                self.process(index).takeover.imported(Import::Done, summary);
            }
            Step::Hash(span) => {
                let hash = self.hash_of(index, span);
                self.process(index).takeover.hashed(span, hash);
            }
            Step::Fail => unreachable!("no import fails"),
            Step::Vote(vote) => {
                self.report.counts.moved_votes += u64::from(disk.vote.is_some());
                (disk.vote, disk.is_closed) = (Some(vote), !stays_open);
                self.process(index).takeover.voted(vote);
                if self.machines[vote.member_id as usize - 1].disk.fault.is_some() {
                    self.violate("majority", format!("m{} is closed for the diverged m{}", index + 1, vote.member_id));
                }
            }
            Step::TakeOver => {
                (disk.is_closed, disk.is_converted) = (true, true);
                if let Some(other) = self.source.replace(index) {
                    self.violate("one source", format!("m{} and m{} have both taken over", other + 1, index + 1));
                }
                self.check_source();

                let rank = |index: usize| (end(&self.machines[index].disk.log), index);
                let diverged = self.machines.iter().position(|machine| machine.disk.fault.is_some());
                self.report.counts.passed_over +=
                    u64::from(diverged.is_some_and(|diverged| rank(diverged) > rank(index)));
            }
            Step::Follow(_) => (disk.is_closed, disk.is_converted) = (true, true),
            Step::Refuse(_) => {
                self.machines[index].program = Program::Stopped;
                self.report.counts.refusals += 1;
            }
        }
    }

    /// Checks that the source has all that etcd has acknowledged, before the takeover or after it.
    pub(super) fn check_source(&mut self) {
        let lacks_entries = |&source: &usize| !self.machines[source].disk.log.starts_with(&self.committed);
        if let Some(source) = self.source.filter(lacks_entries) {
            self.violate("kept", format!("m{} lacks some of the entries up to {:?}", source + 1, end(&self.committed)));
        }
    }

    /// Returns whether a follower that starts on etcd's files again would join the source.
    pub(super) fn would_follow_again(&self, index: usize, source: usize) -> bool {
        let mut takeover = Takeover::new(self.read_files(index), None);
        takeover.peer_count() > 0 && {
            takeover.receive(0, Ok(self.running_report(source)));
            matches!(takeover.step(), Step::Follow(_))
        }
    }
}
