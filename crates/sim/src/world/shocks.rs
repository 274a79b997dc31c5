//! Progress on slow disks and network links: single faults, one after the other, that last until the rest of the cluster has
//! shown progress.
//!
//! The other faults all end before liveness is judged, so they cannot show a cluster that recovers only because the
//! fault went away. Here a lease is granted before each shock. While the shock lasts, every healthy member must serve a
//! write and the lease must end, within a bound that grows with the seed's sync times and round trips.

use super::member::End;
use super::operator::OPERATOR;
use super::{Event, Pause, Thread, World};
use crate::history::{Observed, Outcome, Request, Violation};
use crate::random::Random;
use crate::scenario::Scenario;
use quorate_consensus::api::Input;
use quorate_proto::etcdserverpb::LeaseGrantRequest;
use quorate_proto::quoratepb::LeaseRenew;
use quorate_proto::quoratepb::command::Operation;
use quorate_testing::{Loss, MemoryDisk};

/// The lease of the shocks. No client knows it.
const LEASE: i64 = 900;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Shock {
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
    Calm,
    /// The call with this number grants the lease.
    Granting(usize),
    /// Since when the shock lasts, and the number of the first call after it.
    Struck { since_us: u64, first_call: usize },
}

/// The shocks of a run.
#[derive(Default)]
pub(super) struct Shocks {
    /// The next one is the last.
    planned: Vec<Shock>,
    stage: Stage,
    copy: Option<MemoryDisk>,
    /// The member that runs from an older copy of its directory: it may end with a complaint instead of serving.
    pub(super) restored: Option<usize>,
}

impl Shocks {
    /// Draws the shocks of a seed.
    pub(super) fn new(scenario: &Scenario) -> Self {
        use Shock::*;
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
        let mut planned: Vec<Shock> = (0..3).map(|_| *random.pick(&kinds)).collect();
        if planned.contains(&HangStores) && random.coin() {
            planned.insert(0, Lead(0));
            planned.insert(1, HangStores);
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
    /// Goes on with the shocks, if there are any; returns whether the run must go on for them. `is_quiet`: the cluster
    /// is at rest.
    pub(super) fn tend_shocks(&mut self, is_quiet: bool) -> bool {
        let Some(&shock) = self.shocks.planned.last() else { return false };
        match self.shocks.stage {
            Stage::Calm if !is_quiet => return false,
            Stage::Calm => self.grant_lease(),
            Stage::Granting(call) if self.open_calls.contains(&call) => {}
            Stage::Granting(call) => match (&self.calls[call].outcome, self.leader()) {
                (Outcome::Answered(_), Some(leader)) => self.begin_shock(shock, leader),
                // A leader whose disk took several syncs in a row has just transferred leadership. The lease ends, and the shock
                // comes then.
                _ => (self.shocks.stage, self.healed_us) = (Stage::Calm, self.now_us),
            },
            Stage::Struck { since_us, first_call } if shock == Shock::HangAllDisks => {
                self.renew_without_disks(since_us, first_call);
            }
            Stage::Struck { since_us, .. } => self.await_progress(shock, since_us),
        }
        true
    }

    fn grant_lease(&mut self) {
        let grant = LeaseGrantRequest { id: LEASE, ttl: self.scenario.lease_ttl_s_min() };
        let member = self.leader().unwrap_or(0);
        self.shocks.stage =
            Stage::Granting(self.invoke(OPERATOR, member, Request::Command(Operation::LeaseGrant(grant))));
    }

    fn begin_shock(&mut self, shock: Shock, leader: usize) {
        self.trace.say(self.now_us, || format!("shock: {shock:?}, member {} leads", leader + 1));
        self.counts.faults += 1;
        let all = 0..self.machines.len();
        let struck = self.strike_shock(shock, leader);

        let healthy = all.filter(|member| !struck.contains(member));
        self.expect_service(healthy.collect());
        self.shocks.stage = Stage::Struck { since_us: self.now_us, first_call: self.calls.len() };
    }

    /// Returns the members of which nothing is expected while the shock lasts.
    fn strike_shock(&mut self, shock: Shock, leader: usize) -> Vec<usize> {
        let (count, last) = (self.machines.len(), self.machines.len() - 1);
        match shock {
            Shock::KillLeader | Shock::PowerLossOfLeader => {
                let loss = if shock == Shock::KillLeader { Loss::Nothing } else { Loss::Unsynced };
                self.end_for_now(leader, End::Killed(loss));
                return vec![leader];
            }
            Shock::PauseLeader | Shock::PauseAll => {
                for member in (0..count).filter(|member| shock == Shock::PauseAll || *member == leader) {
                    self.machines[member].paused = Some(Pause::All);
                    self.after(self.scenario.election_us() * 3 / 2, Event::Resume { member });
                }
            }
            Shock::Transfer => self.tell(leader, Input::TransferLeader { to: 0 }),
            Shock::Lead(member) => self.tell(leader, Input::TransferLeader { to: member as u64 + 1 }),
            Shock::HangDiskOfLeader => return self.hang(Thread::Disk, vec![leader]),
            Shock::HangStores => {
                let others = (0..count).filter(|member| *member != leader);
                return self.hang(Thread::Apply, [leader].into_iter().chain(others).take(count / 2).collect());
            }
            Shock::HangAllDisks => drop(self.hang(Thread::Disk, (0..count).collect())),
            Shock::CopyDirectory | Shock::RestartLast | Shock::RestoreDirectory => {
                self.restart_last(shock, leader, last)
            }
        }
        Vec::new()
    }

    fn restart_last(&mut self, shock: Shock, leader: usize, last: usize) {
        self.end_for_now(last, End::Stopped);
        if shock == Shock::CopyDirectory {
            self.shocks.copy = Some(self.machines[last].disk.fork());
        }
        if shock == Shock::RestoreDirectory {
            self.machines[last].disk = self.shocks.copy.take().expect("a directory is copied before it is restored");
            self.shocks.restored = Some(last);
            if leader != last {
                self.tell(leader, Input::TransferLeader { to: 1 });
            }
            // A member that votes with an old log could elect a leader that lacks entries. No protocol can help that.
            return self
                .after(4 * (self.scenario.election_us() + self.scenario.step_us()), Event::Restart { member: last });
        }
        self.restart(last);
    }

    /// Ends a process without planning its restart.
    fn end_for_now(&mut self, member: usize, why: End) {
        self.machines[member].restarting = true;
        self.end(member, why);
    }

    fn hang(&mut self, thread: Thread, members: Vec<usize>) -> Vec<usize> {
        for &member in &members {
            self.machines[member].paused = Some(Pause::Thread(thread));
        }
        members
    }

    fn await_progress(&mut self, shock: Shock, since_us: u64) {
        let has_lease = self.log.model().leases().contains_key(&LEASE);
        if self.live_check.all_served() && !has_lease {
            self.counts.shock_us = self.counts.shock_us.max(self.live_check.slowest_us());
            return self.end_shock();
        }

        let restart_us = if shock == Shock::RestoreDirectory { self.scenario.progress_us_max() } else { 0 };
        let service_us = since_us + restart_us + self.scenario.progress_us_max();
        let lease_us = service_us + self.scenario.lease_ttl_s_min() as u64 * 1_100_000;
        if !self.live_check.all_served() && self.now_us > service_us {
            self.found(Violation::new(
                "progress",
                format!("after {shock:?} at {since_us} us a member serves no write"),
            ));
        } else if self.now_us > lease_us {
            self.found(Violation::new("progress", format!("after {shock:?} at {since_us} us a lease does not end")));
        }
    }

    /// Every renewal must succeed, through any member, although writes wait for all disks.
    fn renew_without_disks(&mut self, since_us: u64, first_call: usize) {
        // A leader transfer that was ordered before the disks hung leaves a candidate that cannot sync its term, and so cannot serve.
        if self.now_us <= since_us + self.scenario.step_us() && self.terms_differ() {
            return self.end_shock();
        }

        let is_renewal = |call: &usize| self.calls[*call].client == OPERATOR;
        let last = (first_call..self.calls.len()).rfind(is_renewal);
        if last.is_some_and(|call| self.open_calls.contains(&call)) {
            return;
        }
        if last.is_some_and(|call| !matches!(self.calls[call].outcome, Outcome::Answered(Observed::Remaining(Some(_)))))
        {
            return self.found(Violation::new(
                "progress",
                format!("a renewal fails while all disks hang from {since_us} us on"),
            ));
        }

        if self.now_us > since_us + self.scenario.lease_ttl_s_min() as u64 * 1_500_000 {
            return self.end_shock();
        }
        let member = self.fault_random.below(self.machines.len() as u64) as usize;
        self.invoke(OPERATOR, member, Request::Command(Operation::LeaseRenew(LeaseRenew { id: LEASE })));
    }

    fn terms_differ(&self) -> bool {
        let terms = self.machines.iter().filter_map(|machine| Some(machine.process.as_ref()?.status.term));
        terms.clone().min() != terms.max()
    }

    fn end_shock(&mut self) {
        self.shocks.planned.pop();
        self.shocks.stage = Stage::Calm;
        for member in 0..self.machines.len() {
            self.resume(member);
            self.restart(member);
        }

        self.healed_us = self.now_us;
        self.expect_service((0..self.machines.len()).collect());
    }
}
