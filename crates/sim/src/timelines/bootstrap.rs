//! Machines without data: they take the census, and bootstrap a cluster or wait for one that admits them.

use super::World;
use super::machine::{CLUSTER_ID, Disk, configured};
use quorate_proto::quoratepb::join_reply::State;
use quorate_proto::quoratepb::{Checkpoint, JoinReply, RunningCluster};
use quorate_recovery_rules::census::{Census, FirstStart, Verdict};

impl World {
    pub(super) fn take_census(&mut self) {
        for index in 0..self.machines.len() {
            let machine = &self.machines[index];
            if machine.disk.is_some() || machine.process.is_none() {
                continue;
            }

            let may_hold_cluster = self.destination.open(machine.zone).is_none() || !self.destination.series.is_empty();
            let objection = (!machine.flag_url.is_empty() && may_hold_cluster).then(|| "the backup".to_owned());
            self.census(index).object(objection);
            self.hear_connections(index);
            for other in 0..self.census(index).others() {
                self.exchange(index, other);
            }

            if let Verdict::Begin(FirstStart::InitialMember(_)) = self.census(index).verdict() {
                self.check_bootstrap(index);
                let state =
                    Checkpoint { members: (1..=3).map(configured).collect(), revision: 1, ..Checkpoint::default() };
                let member_id = self.machines[index].member.id;
                self.machines[index].disk = Some(Disk { state, cluster_id: CLUSTER_ID, member_id, ..Disk::default() });
                self.counts.bootstraps += 1;
                self.note(format!("{} bootstraps", self.machines[index].label()));
            }
        }
    }

    fn census(&mut self, index: usize) -> &mut Census {
        &mut self.machines[index].process.as_mut().expect("it runs").census
    }

    /// Members with data connect to all that their tables list.
    fn hear_connections(&mut self, index: usize) {
        for other in 0..self.machines.len() {
            let name = &self.machines[index].member.name;
            let lists_it = |disk: &Disk| disk.state.members.iter().any(|member| member.name == *name);
            if self.reaches(index, other) && self.machines[other].active().is_some_and(lists_it) {
                let urls = self.machines[other].member.peer_ur_ls.clone();
                self.census(index).hear_connection(urls);
            }
        }
    }

    fn exchange(&mut self, index: usize, other: usize) {
        let (urls, emptiness) = (self.census(index).urls(other), self.census(index).offered_emptiness());
        let found =
            (0..self.machines.len()).find(|&at| self.machines[at].member.peer_ur_ls == urls && self.reaches(index, at));

        let (sender, is_mutual) = (self.machines[index].member.clone(), emptiness.is_some());
        let reply = found.map(|asked| match &self.machines[asked].disk {
            None => self.census(asked).hear_question(&sender, emptiness),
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
        self.census(index).hear_reply(other, is_mutual, reply.ok_or_else(|| "no answer".to_owned()));
    }
}
