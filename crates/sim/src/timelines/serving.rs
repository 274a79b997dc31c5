//! One second of the members that have data: they hear of recoveries, elect leaders, take writes, and upload.

use super::machine::Disk;
use super::{Plant, START_S, World};
use quorate_proto::etcdserverpb::Member;
use quorate_proto::quoratepb::{BackupSeries, BackupState, LogEntry};
use quorate_recovery_rules::fence_notice::{self, FenceWatcher};
use quorate_recovery_rules::fencing::{Certainty, Evidence, FencingDecision, LocalState, decide, report_to_peer};
use quorate_store::meta::backup::successor;
use quorate_store::meta::members::share_url;

impl World {
    /// Each member connects to the addresses in its table.
    pub(super) fn connect_peers(&mut self) {
        for index in 0..self.machines.len() {
            let Some(own) = self.machines[index].active() else { continue };
            let (timeline, cluster_id) = (own.timeline().id, own.cluster_id);
            let peers: Vec<usize> =
                own.state.members.iter().filter_map(|member| self.find(index, &member.name)).collect();

            for peer in peers.into_iter().filter(|&peer| peer != index) {
                let machine = &self.machines[peer];
                let Some(disk) = machine.disk.as_ref().filter(|disk| disk.cluster_id == cluster_id) else { continue };
                let (name, its) = (machine.member.name.clone(), disk.timeline().id);
                let report = report_to_peer(
                    its,
                    machine.process.as_ref().expect("it runs").decision,
                    &disk.succession(),
                    timeline,
                );

                let met = &mut self.machines[index].process.as_mut().expect("it runs").met;
                let local_state = LocalState { is_starting: !met.contains(&name), ..LocalState::default() };
                match report {
                    Some(certainty) => self.apply_decision(index, decide(Evidence::Peer(certainty), local_state)),
                    None if its == timeline => drop(met.insert(name)),
                    None => {}
                }
            }
        }
    }

    /// Each member whose backup runs polls the destination.
    pub(super) fn poll_fence_watchers(&mut self) {
        for index in 0..self.machines.len() {
            let machine = &mut self.machines[index];
            let (Some(disk), Some(process)) = (&machine.disk, &mut machine.process) else { continue };
            let (series_id, timeline, storage) =
                (disk.series().series_id, disk.timeline().id, self.destination.open(machine.zone));
            if series_id == 0 || timeline == 0 || process.decision == FencingDecision::Fence {
                continue;
            }

            if process.decision == FencingDecision::Wait {
                let notice =
                    storage.filter(|_| process.waits_for_notice).map(|storage| fence_notice::read(storage, timeline));
                if notice.is_some_and(|notice| notice != Ok(Some(Certainty::Unconfirmed))) {
                    self.restart(index);
                }
                continue;
            }

            if process.watcher.as_ref().is_none_or(|(of, _)| *of != series_id) {
                // A process that has not reached the destination at its first attempt is past its start, too.
                let is_starting = process.watcher.is_none() && process.led_s.is_none() && storage.is_some();
                let forgets = self.plant == Some(Plant::ForgetNotices) && process.led_s.is_none();
                let pending = if forgets { Vec::new() } else { disk.succession().notices };
                process.watcher = Some((series_id, FenceWatcher::new(pending, is_starting)));
            }
            if let (Some(storage), Some((_, watcher))) = (storage, &mut process.watcher) {
                let now_ms = (self.now_s - START_S).unsigned_abs() * 1_000;
                let decision = watcher.poll(now_ms, timeline, process.has_leader, storage);
                process.waits_for_notice = decision == FencingDecision::Wait;
                if decision == FencingDecision::RejectRecovery {
                    self.checker.excuse_from_fence(timeline);
                }
                self.apply_decision(index, decision);
            }
        }
    }

    fn apply_decision(&mut self, index: usize, decision: FencingDecision) {
        let machine = &mut self.machines[index];
        let process = machine.process.as_mut().expect("it runs");
        if decision < FencingDecision::Wait || decision <= process.decision {
            return;
        }

        (process.decision, process.has_leader) = (decision, false);
        machine.disk.as_mut().expect("it has data").is_marked |= decision == FencingDecision::Fence;
        self.counts.fenced += u64::from(decision == FencingDecision::Fence);
        self.trace_event(format!("{}: {decision:?}", self.machines[index].label()));
        self.check_stop(index, decision);
    }

    /// Lets every quorum make one step.
    pub(super) fn serve(&mut self) {
        let mut left: Vec<usize> =
            (0..self.machines.len()).filter(|&index| self.machines[index].active().is_some()).collect();
        left.sort_by_key(|&index| self.machines[index].active().map(|disk| (disk.last_term(), disk.log.len())));

        // The member with the best log stands first.
        while let Some(&leader) = left.last() {
            let data = self.machines[leader].active().expect("it is active");
            let is_follower = |index: &usize| {
                let disk = self.machines[*index].active().expect("it is active");
                let is_listed = data.state.members.iter().any(|member| member.id == disk.member_id);
                let fits = disk.timeline().id == data.timeline().id || disk.log.is_empty();
                *index == leader
                    || self.reaches(leader, *index) && disk.cluster_id == data.cluster_id && is_listed && fits
            };
            let (group, others): (Vec<usize>, Vec<usize>) = left.into_iter().partition(is_follower);
            left = others;

            let ids: Vec<u64> =
                group.iter().filter_map(|&index| Some(self.machines[index].active()?.member_id)).collect();
            if 2 * data.voters().filter(|voter| ids.contains(&voter.id)).count() > data.voters().count() {
                self.lead(leader, group);
            } else {
                for index in group {
                    self.machines[index].process.as_mut().expect("it runs").has_leader = false;
                }
            }
        }
    }

    fn lead(&mut self, leader: usize, mut group: Vec<usize>) {
        let mut data = self.machines[leader].disk.clone().expect("it has data");
        if self.machines[leader].serving().is_none() {
            data.term =
                1 + group.iter().filter_map(|&index| Some(self.machines[index].active()?.term)).max().unwrap_or(0);
            append(&mut data, Vec::new());
        }
        let timeline = data.state.timeline.get_or_insert_default();
        if timeline.id == 0 {
            (timeline.id, timeline.id_entry_index) = (self.random.bits().max(1), data.log.len() as u64);
        }

        let flag_url = self.machines[leader].flag_url.clone();
        if !flag_url.is_empty() && data.series().flag_url != flag_url {
            self.start_backup(&mut data, flag_url);
        }
        if self.random.permille(self.write_permille) {
            append(&mut data, [self.now_s.to_le_bytes(), self.random.bits().to_le_bytes()].concat());
            data.state.revision += 1;
        }
        group.extend(self.admit(leader, &mut data));

        for &index in &group {
            let machine = &mut self.machines[index];
            let member_id = machine.disk.as_ref().expect("it has joined").member_id;
            machine.disk = Some(Disk { member_id, ..data.clone() });
            let process = machine.process.as_mut().expect("it runs");
            (process.has_leader, process.led_s) = (true, Some(self.now_s));
        }
        self.check_serving(leader);
        if data.series().series_id != 0 {
            self.destination.upload(self.machines[leader].zone, &data, self.now_s, false);
        }
    }

    /// Adds the machines without data that the leader reaches, and returns them.
    fn admit(&mut self, leader: usize, data: &mut Disk) -> Vec<usize> {
        let mut admitted = Vec::new();
        for index in 0..self.machines.len() {
            let own = &self.machines[index].member;
            let listed_member = data.state.members.iter().find(|member| share_url(member, own));
            let is_displaced = listed_member.is_none() && data.succession().lost_voters.contains(&own.name);
            if self.machines[index].disk.is_some() || !self.reaches(leader, index) || is_displaced {
                continue;
            }

            let is_replica = listed_member.unwrap_or(own).is_replica;
            let member = Member { id: self.random.bits(), is_replica, is_learner: is_replica, ..own.clone() };
            self.machines[index].disk = Some(Disk { member_id: member.id, ..Disk::default() });
            data.state.members.retain(|listed| !share_url(listed, &member));
            data.state.members.push(member);
            admitted.push(index);
        }
        admitted
    }

    pub(super) fn start_backup(&mut self, data: &mut Disk, flag_url: String) {
        let next = successor(&data.series(), self.random.bits().max(1), self.now_s);
        let series = BackupSeries { url: super::destination::URL.to_owned(), flag_url, ..next };
        set_series(data, series);
    }
}

pub(super) fn set_series(data: &mut Disk, series: BackupSeries) {
    data.state.backup = Some(BackupState { series: Some(series), ..BackupState::default() });
    append(data, Vec::new());
}

fn append(data: &mut Disk, write: Vec<u8>) {
    let index = data.log.len() as u64 + 1;
    data.log.push(LogEntry { index, term: data.term, data: write.into(), ..LogEntry::default() });
}
