//! The server's part of a start: it gathers the facts, and carries out the plan. The checkers judge each plan by the whole truth.

use super::{CLUSTER_ID, Data, Disk, Plant, Process, World, configured};
use quorate_proto::etcdserverpb::Member;
use quorate_proto::quoratepb::join_reply::State;
use quorate_proto::quoratepb::{JoinReply, RunningCluster};
use quorate_recovery_rules::backup_check::BackupObjection;
use quorate_recovery_rules::peer_error::PeerError;
use quorate_recovery_rules::start::{
    Cluster, Facts, ForceRecord, HeldData, InitialClusterState, LocalData, Plan, Presence, Settings, plan,
};
use quorate_store::meta::admissions::Admission;
use quorate_store::meta::downgrade::MinorVersion;
use quorate_store::meta::timeline::TimelineId;

const VERSION: MinorVersion = MinorVersion { major: 3, minor: 7 };

impl World {
    pub(super) fn start(&mut self, index: usize) {
        let machine = &self.machines[index];
        let settings = Settings {
            own: Member { id: 0, ..configured(index) },
            state: machine.state,
            force_new_cluster: machine.has_force_flag,
            initial_members: (0..self.machines.len()).map(configured).collect(),
            cluster_id: CLUSTER_ID,
            learners_max: 1,
            version: Some(VERSION),
        };
        let local = machine.disk.as_ref().map_or(LocalData::Empty, |disk| {
            LocalData::Held(HeldData {
                cluster_id: CLUSTER_ID,
                member_id: disk.member_id,
                timeline: TimelineId { id: disk.data.timeline, index: 0 },
                members: disk.data.members.clone(),
                last_index: disk.data.writes,
                force_record: disk.force_record.filter(|_| self.plant != Some(Plant::ForgetForced)),
            })
        });

        let mut facts = Facts::new(settings, local, self.backup_objection(index));
        facts.end_listening();
        self.machines[index].process = Process::Starting(Box::new(facts));
    }

    fn is_backed_up(&self) -> bool {
        self.has_backup && !self.acknowledged.is_empty()
    }

    fn backup_objection(&self, index: usize) -> Option<BackupObjection> {
        let asks =
            self.machines[index].state == InitialClusterState::Auto || self.plant != Some(Plant::BackupOnlyWithAuto);
        (asks && self.is_backed_up()).then(|| BackupObjection::HoldsCluster { url: "/backup".to_owned() })
    }

    /// Lets a starting member ask each peer once.
    pub(super) fn go_on_starting(&mut self, index: usize) {
        // Meanwhile the machine looks like one that is off, as a member with data does before it listens.
        let mut facts = match std::mem::take(&mut self.machines[index].process) {
            Process::Starting(facts) => facts,
            other => return self.machines[index].process = other,
        };

        facts.set_backup(self.backup_objection(index));
        for peer in 0..facts.peer_count() {
            let asked = (0..self.machines.len()).find(|&other| configured(other).peer_urls == facts.urls(peer));
            let asked = asked.expect("each member has a machine");
            facts.receive_presence(peer, self.presence_of(asked));
            if self.machines[index].disk.is_none() {
                let is_mutual = facts.outgoing_empty_report().is_some();
                let reply = self.reply_of(asked, index, &facts);
                facts.receive_reply(peer, is_mutual, reply.ok_or(PeerError::NoUrl));
            }
        }

        match plan(&facts) {
            Plan::Wait => self.machines[index].process = Process::Starting(facts),
            plan => self.carry_out(index, plan),
        }
    }

    fn presence_of(&self, asked: usize) -> Presence {
        let machine = &self.machines[asked];
        match (&machine.process, &machine.disk) {
            (Process::Running, Some(Disk { data, .. })) => {
                let mut members = data.members.clone();
                if self.plant == Some(Plant::HidePublished) {
                    members.iter_mut().for_each(|member| member.client_urls.clear());
                }
                Presence::Running(Cluster {
                    id: CLUSTER_ID,
                    members,
                    applied_index: Some(data.writes),
                    timeline: TimelineId { id: data.timeline, index: 0 },
                    versions: vec![VERSION],
                    ..Cluster::default()
                })
            }
            (Process::Starting(_), None) => Presence::NoCluster,
            (Process::Hung, _) if self.plant != Some(Plant::HungIsAbsent) => Presence::Silent(String::new()),
            _ if self.plant == Some(Plant::AbsentIsHung) => Presence::Silent(String::new()),
            _ => Presence::Absent(String::new()),
        }
    }

    fn reply_of(&mut self, asked: usize, sender: usize, facts: &Facts) -> Option<JoinReply> {
        if let (Process::Starting(own), None) = {
            let machine = &mut self.machines[asked];
            (&mut machine.process, &machine.disk)
        } {
            return Some(own.receive_request(&configured(sender), facts.outgoing_empty_report()));
        }

        let (name, is_auto) = (configured(sender).name, self.machines[asked].state == InitialClusterState::Auto);
        let admission = self.answering(asked)?.data.admissions.of(&name);
        let mut admitted_id = 0;
        if facts.wants_to_join() && admission.admits(is_auto) {
            self.commit(asked, |world, data| {
                world.require(!world.removed.contains(&(data.timeline, sender)), "removed");
                admitted_id = world.random.bits();
                data.members.retain(|member| member.peer_urls != configured(sender).peer_urls);
                data.members.push(Member { id: admitted_id, ..configured(sender) });
            });
        }

        let Disk { member_id, data, .. } = self.answering(asked)?;
        let cluster = RunningCluster {
            cluster_id: CLUSTER_ID,
            member_id: *member_id,
            members: data.members.clone(),
            is_unelected: data.timeline == 0,
            is_allowed: admission == Admission::Allowed,
            shares_token: true,
            admitted_id,
            ..RunningCluster::default()
        };
        Some(JoinReply { name: configured(asked).name, state: Some(State::Running(cluster)) })
    }

    fn carry_out(&mut self, index: usize, plan: Plan) {
        self.trace(format!("m{index}: {plan:?}"));
        let is_ordered = std::mem::take(&mut self.machines[index].is_force_ordered);
        let has_flag = self.machines[index].has_force_flag;
        let kind = match plan {
            Plan::Wait | Plan::Refuse(_) => {
                self.machines[index].disk.iter_mut().for_each(|disk| disk.force_record = Some(ForceRecord::Refused));
                return *self.report.plans.entry("refuse").or_default() += 1;
            }
            Plan::Bootstrap { .. } => {
                self.check_bootstrap();
                self.begin(index, configured(index).id, (0..self.machines.len()).map(configured).collect());
                "bootstrap"
            }
            Plan::Join { member_id, members, .. } => {
                self.begin(index, member_id, members);
                "join"
            }
            Plan::Resume => "resume",
            Plan::ResumeUnforced => "ignore the flag",
            Plan::ForceNewCluster => {
                if !is_ordered {
                    self.check_unordered_force(index);
                }
                let disk = self.machines[index].disk.as_mut().expect("it has data");
                disk.data.members.retain(|member| member.id == disk.member_id);
                (disk.data.timeline, disk.force_record) = (self.random.bits().max(1), Some(ForceRecord::Used));
                "force"
            }
        };

        *self.report.plans.entry(kind).or_default() += 1;
        self.machines[index]
            .disk
            .iter_mut()
            .for_each(|disk| disk.force_record = disk.force_record.or(Some(ForceRecord::Used)).filter(|_| has_flag));
        self.machines[index].process = Process::Running;
    }

    /// Gives a member its first data. It must not take an id that a peer knows to have voted.
    fn begin(&mut self, index: usize, member_id: u64, members: Vec<Member>) {
        let has_voted = |member: &Member| member.id == member_id && !member.client_urls.is_empty();
        let mut answering = (0..self.machines.len()).filter_map(|other| self.answering(other)).peekable();
        let is_known = answering.peek().is_some() && answering.all(|disk| disk.data.members.iter().any(has_voted));
        self.require(!is_known, "votes once");

        let force_record = Some(ForceRecord::Inherited);
        self.machines[index].disk = Some(Disk { member_id, data: Data { members, ..Data::default() }, force_record });
    }

    /// No member begins empty beside a hung peer or a backup with data, unless a peer that answers can give it that data.
    fn check_bootstrap(&mut self) {
        let has_data = |disk: &Disk| disk.data.writes > 0;
        if (0..self.machines.len()).any(|index| self.answering(index).is_some_and(has_data)) {
            return;
        }
        let mut hung = self.machines.iter().filter(|machine| matches!(machine.process, Process::Hung));
        let has_hung_survivor = hung.any(|machine| machine.disk.as_ref().is_some_and(has_data));
        self.require(!has_hung_survivor, "survivor");
        self.require(!self.is_backed_up(), "backed up");
    }

    /// A flag that was left drops no acknowledged write, and no member that runs.
    fn check_unordered_force(&mut self, index: usize) {
        let data = &self.machines[index].disk.as_ref().expect("it has data").data;
        let has_all = self.acknowledged.get(&data.timeline).is_none_or(|&writes| writes <= data.writes);
        let is_dropped = |disk: &Disk| data.members.iter().any(|member| member.id == disk.member_id);
        let splits = (0..self.machines.len()).any(|other| self.answering(other).is_some_and(is_dropped));
        self.require(has_all && !splits, "left flag");
    }
}
