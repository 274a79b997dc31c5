//! Simulates the server's tasks for the quota and the cluster version.
//!
//! The real [`quorate_store::meta::quota`] and [`quorate_store::meta::downgrade`] make the decisions. Only seeds with
//! an administrator have a quota.

use super::{Event, World};
use crate::history::{Outcome, Request};
use crate::plant::Plant;
use crate::random::Random;
use quorate_consensus::api::Input;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::{AlarmRequest, AlarmType};
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::{ClusterVersionSet, Command};
use quorate_store::auth::cluster_caller;
use quorate_store::meta::downgrade::{MinorVersion, next_version};
use quorate_store::meta::quota::{Quota, stored_bytes};

/// The version that every simulated member has.
pub(super) const VERSION: &str = "3.7.0";
/// The interval between checks of the size and the version, ticks.
const CHECK_TICKS: u64 = 3;

/// The quota of a seed with an administrator.
pub(super) fn draw_quota(seed: u64) -> Quota {
    Quota { bytes: *Random::new(seed ^ 0x7175_6f74_0000_0000).pick(&[0, 4_000, 12_000, 40_000]) }
}

impl World {
    /// Admits, delays or refuses a command according to the quota.
    pub(super) fn admit(&mut self, call: usize, member: usize) {
        let Request::Command(operation) = &self.calls[call].request else { unreachable!("only commands come here") };
        let bytes = stored_bytes(operation);
        if bytes == 0 || self.quota.bytes == 0 || self.options.plant == Some(Plant::IgnoreQuota) {
            self.planted += u64::from(self.options.plant == Some(Plant::IgnoreQuota));
            return self.admitted(call, member);
        }
        let quota = self.quota;
        let process = self.machines[member].process.as_mut().expect("the caller looked");
        let live_bytes = process.reader.space().live_bytes();
        match quota.fits(live_bytes, bytes).then_some(live_bytes + bytes) {
            Some(used_bytes) if quota.delay_ms(used_bytes) > 0 => {
                let generation = self.machines[member].generation;
                self.schedule_after(quota.delay_ms(used_bytes) * 1_000, Event::Admitted { member, generation, call });
            }
            Some(_) => self.admitted(call, member),
            None => {
                self.alarm(member, member as u64 + 1, AlarmAction::Activate);
                self.reply(call, Outcome::Refused);
            }
        }
    }

    fn alarm(&mut self, member: usize, member_id: u64, action: AlarmAction) {
        let request = AlarmRequest { action: action as i32, member_id, alarm: AlarmType::Nospace as i32 };
        self.propose_internal(member, Operation::Alarm(request));
    }

    fn propose_internal(&mut self, member: usize, operation: Operation) {
        let command =
            Command { id: 0, operation: Some(operation), caller: Some(cluster_caller()), ..Command::default() };
        self.send_to_node(member, Input::Propose(vec![command]));
    }

    /// Checks whether to clear the alarm, to compact, or to change the cluster version. Runs on each tick.
    pub(super) fn tick_limits(&mut self, member: usize) {
        let process = self.machines[member].process.as_mut().expect("it ticks");
        process.ticks += 1;
        if !process.ticks.is_multiple_of(CHECK_TICKS) || process.apply_loop.is_quarantined() {
            return;
        }
        self.compacted(member);
        let process = self.machines[member].process.as_ref().expect("it ticks");
        let (id, leads) = (member as u64 + 1, process.status.leader == member as u64 + 1);
        if self.quota.has_headroom(process.reader.space().live_bytes()) && self.options.plant != Some(Plant::KeepAlarm)
        {
            let mut alarms = process.reader.health().automatic_alarms();
            alarms.retain(|alarm| alarm.alarm == AlarmType::Nospace as i32);
            for alarm in alarms {
                let is_gone = self.machines[alarm.member_id as usize - 1].process.is_none();
                if alarm.member_id == id || (leads && is_gone) {
                    self.alarm(member, alarm.member_id, AlarmAction::Deactivate);
                }
            }
        }
        if leads && self.options.plant != Some(Plant::StuckVersion) {
            self.follow_version(member);
        }
    }

    fn follow_version(&mut self, member: usize) {
        let reader = &self.machines[member].process.as_ref().expect("it ticks").reader;
        let own = MinorVersion::parse(VERSION).expect("it is one");
        let next = match MinorVersion::parse(&reader.cluster().version()) {
            None => Some(own),
            // A member that does not run does not tell its version.
            Some(_) if !self.are_all_running() => None,
            Some(cluster) => next_version(cluster, MinorVersion::parse(&reader.cluster().downgrade_target()), own),
        };
        if let Some(next) = next {
            self.propose_internal(
                member,
                Operation::ClusterVersionSet(ClusterVersionSet { version: next.to_string() }),
            );
        }
    }

    /// Whether every member runs.
    pub(super) fn are_all_running(&self) -> bool {
        (0..self.machines.len()).all(|member| !self.is_member(member) || self.machines[member].process.is_some())
    }

    /// Returns whether the NOSPACE alarm is active, or some member is near its quota.
    pub(super) fn is_near_quota(&self) -> bool {
        let processes = self.machines.iter().filter_map(|machine| machine.process.as_ref());
        self.log.model().limits().is_full()
            || processes.into_iter().any(|process| !self.quota.has_headroom(process.reader.space().live_bytes()))
    }

    /// Tells the checker whether a member is full, after the member has applied entries.
    pub(super) fn observe_size(&mut self, member: usize) {
        if self.options.admin
            && let Some(process) = &self.machines[member].process
        {
            let is_full = !self.quota.fits(process.reader.space().live_bytes(), 1);
            self.limits_check.observe(member as u64 + 1, is_full, self.now_us);
        }
    }
}
