//! Progress on slow disks and network links: single faults, one after the other, that last until the rest of the cluster has
//! shown progress.
//!
//! The other faults all end before liveness is checked, so they cannot show a cluster that recovers only because the fault went
//! away. Here a lease is granted before each fault. While the fault lasts, every healthy member must serve a write and the
//! lease must expire, within a bound that grows with the seed's sync times and round trips.

use super::member::StopReason;
use super::narrow_link::CatchUp;
use super::operator::OPERATOR;
use super::{Event, Pause, Thread, World};
use crate::history::{Observed, Outcome, Request, Violation};
use crate::random::Random;
use crate::scenario::Scenario;
use quorate_consensus::EXPIRY_MARGIN_MS;
use quorate_consensus::api::Input;
use quorate_proto::etcdserverpb::LeaseGrantRequest;
use quorate_proto::quoratepb::LeaseRenew;
use quorate_proto::quoratepb::command::Operation;
use quorate_testing::{Loss, MemoryDisk};

/// The lease that must expire during each fault. No client knows it.
const LEASE: i64 = 900;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LastingFault {
    KillLeader,
    PowerLossOfLeader,
    /// The leader, or every member, does nothing for one and a half election timeouts.
    PauseLeader,
    PauseAll,
    Transfer,
    HangDiskOfLeader,
    /// The stores of the leader and of the members with the lowest ids hang, together a minority.
    HangStores,
    /// Every disk hangs for longer than the lease's TTL, while a client renews it.
    HangAllDisks,
    /// A follower is down under steady writes, and returns behind a link that is a little faster than they are.
    NarrowLink,
    /// The last member stops, its directory is copied, and it starts again.
    CopyDirectory,
    RestartLast,
    /// Hands leadership to this member.
    Lead(usize),
    /// The last member starts from the copy.
    RestoreDirectory,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Idle,
    /// The call with this number grants the lease.
    Granting(usize),
    /// When the fault began, and the number of the first call after that.
    Active { since_us: u64, first_call: usize },
}

/// The lasting faults of a run.
#[derive(Default)]
pub(super) struct LastingFaults {
    /// The remaining faults, in reverse order.
    planned: Vec<LastingFault>,
    stage: Stage,
    copy: Option<MemoryDisk>,
    pub(super) catch_up: Option<CatchUp>,
    /// The member that runs from an older copy of its directory. It may exit with an error instead of serving.
    pub(super) restored: Option<usize>,
}

impl LastingFaults {
    /// Draws the lasting faults of a seed.
    pub(super) fn new(scenario: &Scenario) -> Self {
        use LastingFault::*;
        let mut random = Random::new(scenario.seed ^ 0x7368_6f63_0000_0000);
        let kinds = [
            KillLeader,
            PowerLossOfLeader,
            PauseLeader,
            PauseAll,
            Transfer,
            HangDiskOfLeader,
            HangStores,
            HangAllDisks,
        ];
        let mut planned: Vec<LastingFault> = (0..3).map(|_| *random.pick(&kinds)).collect();
        if planned.contains(&HangStores) && random.coin() {
            planned.insert(0, Lead(0));
            planned.insert(1, HangStores);
        }
        if scenario.seed % 3 == 2 {
            planned.push(NarrowLink);
        }
        if random.permille(250) {
            // A leader knows how much each follower had, and sends one with less away. A new term makes it forget.
            planned.extend([Lead(0), CopyDirectory, RestartLast, Lead(1), RestoreDirectory]);
        }

        planned.reverse();
        Self { planned, ..Self::default() }
    }
}

impl World {
    /// Advances the lasting faults, and returns whether the run must continue for them. `is_quiet` says whether the cluster has
    /// settled.
    pub(super) fn advance_lasting_faults(&mut self, is_quiet: bool) -> bool {
        let Some(&fault) = self.lasting_faults.planned.last() else { return false };
        match self.lasting_faults.stage {
            Stage::Idle if !is_quiet => return false,
            Stage::Idle => self.grant_lease(),
            Stage::Granting(call) if self.open_calls.contains(&call) => {}
            Stage::Granting(call) => match (&self.calls[call].outcome, self.leader()) {
                (Outcome::Answered(_), Some(leader)) => self.begin_lasting_fault(fault, leader),
                // A leader whose disk took several syncs in a row has just transferred leadership. The fault is tried again
                // after the lease has expired.
                _ => (self.lasting_faults.stage, self.healed_us) = (Stage::Idle, self.now_us),
            },
            Stage::Active { since_us, first_call } if fault == LastingFault::HangAllDisks => {
                self.renew_without_disks(since_us, first_call);
            }
            Stage::Active { .. } if fault == LastingFault::NarrowLink => {
                if self.advance_catch_up() {
                    self.end_lasting_fault();
                }
            }
            Stage::Active { since_us, .. } => self.await_progress(fault, since_us),
        }
        true
    }

    fn grant_lease(&mut self) {
        let grant = LeaseGrantRequest { id: LEASE, ttl: self.scenario.lease_ttl_s_min() };
        let member = self.leader().unwrap_or(0);
        self.lasting_faults.stage =
            Stage::Granting(self.invoke(OPERATOR, member, Request::Command(Operation::LeaseGrant(grant))));
    }

    fn begin_lasting_fault(&mut self, fault: LastingFault, leader: usize) {
        self.trace.print(self.now_us, || format!("shock: {fault:?}, member {} leads", leader + 1));
        self.counts.faults += 1;
        let all = 0..self.machines.len();
        let affected = self.inject_lasting_fault(fault, leader);

        let healthy = all.filter(|member| !affected.contains(member));
        self.expect_service(healthy.collect());
        self.lasting_faults.stage = Stage::Active { since_us: self.now_us, first_call: self.calls.len() };
    }

    /// Injects the fault, and returns the members that need not serve while it lasts.
    fn inject_lasting_fault(&mut self, fault: LastingFault, leader: usize) -> Vec<usize> {
        let (count, last) = (self.machines.len(), self.machines.len() - 1);
        match fault {
            LastingFault::KillLeader | LastingFault::PowerLossOfLeader => {
                let loss = if fault == LastingFault::KillLeader { Loss::Nothing } else { Loss::Unsynced };
                self.stop_without_restart(leader, StopReason::Killed(loss));
                return vec![leader];
            }
            LastingFault::PauseLeader | LastingFault::PauseAll => {
                for member in (0..count).filter(|member| fault == LastingFault::PauseAll || *member == leader) {
                    self.machines[member].paused = Some(Pause::All);
                    self.schedule_after(self.scenario.election_us() * 3 / 2, Event::Resume { member });
                }
            }
            LastingFault::Transfer => self.send_to_node(leader, Input::TransferLeader { to: 0 }),
            LastingFault::Lead(member) => self.send_to_node(leader, Input::TransferLeader { to: member as u64 + 1 }),
            LastingFault::HangDiskOfLeader => return self.hang(Thread::Disk, vec![leader]),
            LastingFault::HangStores => {
                let others = (0..count).filter(|member| *member != leader);
                return self.hang(Thread::Apply, [leader].into_iter().chain(others).take(count / 2).collect());
            }
            LastingFault::HangAllDisks => drop(self.hang(Thread::Disk, (0..count).collect())),
            LastingFault::NarrowLink => {
                let follower = (leader + 1) % count;
                self.stop_without_restart(follower, StopReason::Stopped);
                self.begin_catch_up(follower);
                return vec![follower];
            }
            LastingFault::CopyDirectory | LastingFault::RestartLast | LastingFault::RestoreDirectory => {
                self.restart_last(fault, leader, last)
            }
        }
        Vec::new()
    }

    fn restart_last(&mut self, fault: LastingFault, leader: usize, last: usize) {
        self.stop_without_restart(last, StopReason::Stopped);
        if fault == LastingFault::CopyDirectory {
            self.lasting_faults.copy = Some(self.machines[last].disk.fork());
        }
        if fault == LastingFault::RestoreDirectory {
            self.machines[last].disk =
                self.lasting_faults.copy.take().expect("a directory is copied before it is restored");
            self.lasting_faults.restored = Some(last);
            if leader != last {
                self.send_to_node(leader, Input::TransferLeader { to: 1 });
            }
            // A member that votes with an old log could elect a leader that lacks entries. No protocol can help that.
            return self.schedule_after(
                4 * (self.scenario.election_us() + self.scenario.step_us()),
                Event::Restart { member: last },
            );
        }
        self.restart(last);
    }

    /// Ends a process without planning its restart.
    fn stop_without_restart(&mut self, member: usize, why: StopReason) {
        self.machines[member].restarting = true;
        self.stop_process(member, why);
    }

    fn hang(&mut self, thread: Thread, members: Vec<usize>) -> Vec<usize> {
        for &member in &members {
            self.machines[member].paused = Some(Pause::Thread(thread));
        }
        members
    }

    fn await_progress(&mut self, fault: LastingFault, since_us: u64) {
        let has_lease = self.log.model().leases().contains_key(&LEASE);
        if self.live_check.all_served() && !has_lease {
            self.counts.shock_us = self.counts.shock_us.max(self.live_check.slowest_us());
            return self.end_lasting_fault();
        }

        let restart_us = if fault == LastingFault::RestoreDirectory { self.scenario.progress_us_max() } else { 0 };
        let service_us = since_us + restart_us + self.scenario.progress_us_max();
        let lease_us = service_us + self.scenario.lease_ttl_s_min() as u64 * 1_100_000 + EXPIRY_MARGIN_MS * 1_100;
        if !self.live_check.all_served() && self.now_us > service_us {
            self.report_violation(Violation::new(
                "progress",
                format!("after {fault:?} at {since_us} us a member serves no write"),
            ));
        } else if self.now_us > lease_us {
            self.report_violation(Violation::new(
                "progress",
                format!("after {fault:?} at {since_us} us a lease does not end"),
            ));
        }
    }

    /// Every renewal must succeed, through any member, although writes wait for all disks.
    fn renew_without_disks(&mut self, since_us: u64, first_call: usize) {
        // A leader transfer that was ordered before the disks hung leaves a candidate that cannot sync its term, and so cannot serve.
        if self.now_us <= since_us + self.scenario.step_us() && self.terms_differ() {
            return self.end_lasting_fault();
        }

        let is_renewal = |call: &usize| self.calls[*call].client == OPERATOR;
        let last = (first_call..self.calls.len()).rfind(is_renewal);
        if last.is_some_and(|call| self.open_calls.contains(&call)) {
            return;
        }
        if last.is_some_and(|call| !matches!(self.calls[call].outcome, Outcome::Answered(Observed::Remaining(Some(_)))))
        {
            return self.report_violation(Violation::new(
                "progress",
                format!("a renewal fails while all disks hang from {since_us} us on"),
            ));
        }

        if self.now_us > since_us + self.scenario.lease_ttl_s_min() as u64 * 1_500_000 + EXPIRY_MARGIN_MS * 1_000 {
            return self.end_lasting_fault();
        }
        let member = self.fault_random.below(self.machines.len() as u64) as usize;
        self.invoke(OPERATOR, member, Request::Command(Operation::LeaseRenew(LeaseRenew { id: LEASE })));
    }

    fn terms_differ(&self) -> bool {
        let terms = self.machines.iter().filter_map(|machine| Some(machine.process.as_ref()?.status.term));
        terms.clone().min() != terms.max()
    }

    fn end_lasting_fault(&mut self) {
        self.lasting_faults.planned.pop();
        self.lasting_faults.stage = Stage::Idle;
        for member in 0..self.machines.len() {
            self.resume(member);
            self.restart(member);
        }

        self.healed_us = self.now_us;
        self.expect_service((0..self.machines.len()).collect());
    }
}
