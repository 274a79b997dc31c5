//! Machines without data: they poll their peers, and bootstrap a cluster or wait for one that admits them.

use super::machine::{CLUSTER_ID, Disk, configured};
use super::{Plant, World};
use quorate_proto::quoratepb::join_reply::State;
use quorate_proto::quoratepb::{Checkpoint, JoinReply, RunningCluster};
use quorate_recovery_rules::backup_check::{BackupObjection, ensure_not_backed_up};
use quorate_recovery_rules::peer_error::PeerError;
use quorate_recovery_rules::start::{Facts, Plan, plan};

impl World {
    pub(super) fn poll_for_bootstrap(&mut self) {
        for index in 0..self.machines.len() {
            let machine = &self.machines[index];
            if machine.disk.is_some() || machine.process.is_none() {
                continue;
            }

            let objection = self.backup_objection(index);
            self.poll(index).set_backup(objection);
            self.poll(index).end_listening();
            self.receive_connections(index);
            for other in 0..self.poll(index).peer_count() {
                self.exchange(index, other);
            }

            if let Plan::Bootstrap { .. } = plan(self.poll(index)) {
                self.check_bootstrap(index);
                let state =
                    Checkpoint { members: (1..=3).map(configured).collect(), revision: 1, ..Checkpoint::default() };
                let member_id = self.machines[index].member.id;
                self.machines[index].disk = Some(Disk { state, cluster_id: CLUSTER_ID, member_id, ..Disk::default() });
                self.counts.bootstraps += 1;
                self.trace_event(format!("{} bootstraps", self.machines[index].label()));
            }
        }
    }

    fn backup_objection(&self, index: usize) -> Option<BackupObjection> {
        let (url, zone) = (&self.machines[index].flag_url, self.machines[index].zone);
        let objection = match self.destination.open(zone) {
            _ if url.is_empty() => return None,
            Some(storage) => ensure_not_backed_up(storage, url, |_| true).err()?,
            None => BackupObjection::Pending { url: url.clone() },
        };
        let is_unknown = !matches!(objection, BackupObjection::HoldsCluster { .. });
        (!is_unknown || self.plant != Some(Plant::UnknownIsEmpty)).then_some(objection)
    }

    fn poll(&mut self, index: usize) -> &mut Facts {
        &mut self.machines[index].process.as_mut().expect("it runs").poll
    }

    /// Members with data connect to all that their tables list.
    fn receive_connections(&mut self, index: usize) {
        for other in 0..self.machines.len() {
            let name = &self.machines[index].member.name;
            let lists_it = |disk: &Disk| disk.state.members.iter().any(|member| member.name == *name);
            if self.reaches(index, other) && self.machines[other].active().is_some_and(lists_it) {
                let urls = self.machines[other].member.peer_urls.clone();
                self.poll(index).receive_connection(urls);
            }
        }
    }

    fn exchange(&mut self, index: usize, other: usize) {
        let (urls, emptiness) = (self.poll(index).urls(other), self.poll(index).outgoing_empty_report());
        let found =
            (0..self.machines.len()).find(|&at| self.machines[at].member.peer_urls == urls && self.reaches(index, at));

        let (sender, is_mutual) = (self.machines[index].member.clone(), emptiness.is_some());
        let reply = found.map(|asked| match &self.machines[asked].disk {
            None => self.poll(asked).receive_request(&sender, emptiness),
            Some(disk) => {
                let cluster = RunningCluster {
                    cluster_id: disk.cluster_id,
                    member_id: disk.member_id,
                    members: disk.state.members.clone(),
                    is_unelected: disk.term == 0,
                    ..RunningCluster::default()
                };
                JoinReply { name: self.machines[asked].member.name.clone(), state: Some(State::Running(cluster)) }
            }
        });
        self.poll(index).receive_reply(
            other,
            is_mutual,
            reply.ok_or_else(|| PeerError::Unreachable("no route".to_owned())),
        );
    }
}
