//! Runs `quorate recover` step by step, as the command does, and kills it between any two steps.

use super::check::Reachability;
use super::destination::{Access, URL};
use super::machine::{CLUSTER_ID, Disk, Zone, configured};
use super::{Plant, World};
use quorate_backup::catalog::list_all;
use quorate_proto::etcdserverpb::Member;
use quorate_proto::quoratepb::{
    DataSummary, Destination, LivenessRequest, RecoveryPlan, RecoveryReply, RecoverySource,
};
use quorate_recovery_rules::compare::sample_indexes;
use quorate_recovery_rules::fencing::FencingDecision;
use quorate_recovery_rules::flags::RecoveryFlags;
use quorate_recovery_rules::liveness::{LivenessProbe, probe_destination};
use quorate_recovery_rules::member_report::{MemberReport, foreign_members, unregistered_members};
use quorate_recovery_rules::peer_error::PeerError;
use quorate_recovery_rules::plan::{self, Candidate, Plan};
use quorate_recovery_rules::preconditions::{RecoveryAction, choose_action, ensure_may_recover};
use quorate_recovery_rules::refusal::{Refusal, UnusableBackup};
use quorate_recovery_rules::votes;
use quorate_store::meta::timeline::{NextSeries, begin};

/// How long a member waits for a destination that hangs, s.
const HUNG_TIMEOUT_S: u64 = 10;

/// Why a run of the command ends early.
enum Abort {
    Refused(Refusal),
    Killed,
}

impl From<Refusal> for Abort {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

impl World {
    pub(super) fn run_recover(&mut self) {
        let index = self.random.below(self.machines.len() as u64) as usize;
        self.run_recover_on(index);
    }

    /// The operator names every silent member as lost without looking, and follows most refusals' advice.
    pub(super) fn run_recover_on(&mut self, index: usize) {
        if self.machines[index].process.is_none() {
            return;
        }
        let silent = self.collect_reports(index, &[]).into_iter().filter(|member| member.answer.is_err());
        let is_drill = self.machines[index].zone == Zone::Staging && self.random.coin();
        let mut flags = RecoveryFlags {
            lost: silent.map(|member| member.member.name).collect(),
            is_drill,
            is_undo: !is_drill && self.random.permille(200),
            ..RecoveryFlags::default()
        };

        for _ in 0..3 {
            self.trace_event(format!("recover on {}: {flags:?}", self.machines[index].label()));
            let refusal = match self.recover(index, &flags) {
                Ok(()) => return,
                Err(Abort::Killed) => return self.counts.killed += 1,
                Err(Abort::Refused(refusal)) => refusal,
            };

            self.trace_event(refusal.to_string());
            self.counts.refused_for_life += u64::from(matches!(refusal, Refusal::ServesElsewhere { .. }));
            self.counts.refused_for_divergence += u64::from(matches!(refusal, Refusal::Diverged { .. }));
            match refusal {
                Refusal::Diverged { one, other, .. } => flags.from = Some(if self.random.coin() { one } else { other }),
                Refusal::BackupMayBeNewer { name, .. } => flags.from = Some(name),
                Refusal::NeedsFenceFlag { id, .. }
                | Refusal::DrillOnServing { id, .. }
                | Refusal::DrillOnData { id, .. } => flags.may_fence.push(id),
                Refusal::ServesElsewhere { id, .. } if self.random.permille(100) => flags.may_fence.push(id),
                _ => return,
            }
        }
    }

    fn may_be_killed(&mut self) -> Result<(), Abort> {
        if self.random.permille(50) { Err(Abort::Killed) } else { Ok(()) }
    }

    fn recover(&mut self, index: usize, flags: &RecoveryFlags) -> Result<(), Abort> {
        let first = self.collect_reports(index, &[]);
        let flags = &flags.with_earlier_drills(&first);
        if let RecoveryAction::JoinRemaining(serving) = choose_action(&flags.without_lost(first.clone()), flags)? {
            return self.join_remaining(index, flags, serving.name());
        }
        ensure_may_recover(&first, flags)?;

        let newest = self.destination.series.values().next_back().map(|series| series.data.data_summary(&[]));
        let indexes = sample_indexes(first.iter().filter_map(MemberReport::data_summary).chain(&newest));
        let reports = flags.without_lost(self.collect_reports(index, &indexes));
        let plan = match flags.is_undo {
            true => plan::undo(&reports, flags, self.inspect_kept(index, &reports)),
            false => plan::recovery(&reports, flags, self.inspect_backup(index, &reports, &indexes)),
        }?;
        let data = self.data_of(index, &plan.chosen);
        self.check_plan(index, flags, &plan);
        self.may_be_killed()?;

        let prober = self.find(index, plan.prober().name()).expect("it has answered");
        if self.destination.access[self.machines[prober].zone as usize] == Access::Hung {
            self.advance(HUNG_TIMEOUT_S);
        }
        let claim = LivenessRequest { claim: self.random.bits().max(1), ..plan.probe_request.clone() };
        let mut probe =
            LivenessProbe::new(&reports, flags, &claim, self.probe_destinations(prober, &plan.probe_request));
        if probe.wait_ms() > 0 {
            probe = LivenessProbe::new(&reports, flags, &claim, self.probe_destinations(prober, &claim));
        }
        let mut reachability = Reachability::new(
            self,
            prober,
            reports.iter().filter_map(MemberReport::reply).any(|reply| !reply.backup_url.is_empty()),
        );
        for _ in 0..probe.wait_ms() / 1_000 {
            self.advance(1);
            reachability.watch(self);
        }
        self.may_be_killed()?;

        ensure_may_recover(&self.collect_reports(index, &[]), flags)?;
        if self.plant != Some(Plant::IgnoreAnswers) {
            probe.ensure_silent(&self.probe_destinations(prober, &plan.probe_request))?;
        }

        let builder = self.find(index, plan.chosen.member.name()).expect("it has answered");
        let built = self.build(builder, data, &plan, plan.instructions_after(&probe));
        self.check_beginning(builder, flags, &reports, &reachability, &built);
        self.switch(builder, Some(built));
        self.advance(1);
        self.record_successor(builder);
        self.may_be_killed()?;
        self.join_remaining(index, flags, plan.chosen.member.name())
    }

    fn collect_reports(&self, index: usize, indexes: &[u64]) -> Vec<MemberReport> {
        let count = if self.machines[index].zone == Zone::Staging { 3 } else { 5 };
        let ask = |member: Member| {
            let answer = self.find(index, &member.name).map(|asked| self.describe(asked, indexes));
            MemberReport { member, answer: answer.ok_or_else(|| PeerError::Unreachable("no route".to_owned())) }
        };
        (1..=count).map(configured).map(ask).collect()
    }

    fn describe(&self, index: usize, indexes: &[u64]) -> RecoveryReply {
        let machine = &self.machines[index];
        let (disk, process) = (machine.disk.as_ref(), machine.process.as_ref().expect("it runs"));
        let (series, is_superseded) =
            (disk.map(Disk::series).unwrap_or_default(), process.decision >= FencingDecision::Wait);
        let data_summary = |disk: &Disk| DataSummary {
            is_doubtful: is_superseded,
            confirmed_unix_s: process.led_s.filter(|_| machine.member.is_replica).unwrap_or(0),
            ..self.planted(disk.data_summary(indexes))
        };

        RecoveryReply {
            member: Some(Member { id: disk.map_or(0, |disk| disk.member_id), ..machine.member.clone() }),
            members: disk.map(|disk| disk.state.members.clone()).unwrap_or_default(),
            data_summary: disk.map(data_summary),
            succession: disk.map(Disk::succession),
            has_leader: process.has_leader,
            is_superseded,
            can_rejoin: true,
            supports_probe: true,
            is_backup_running: series.series_id != 0,
            backup_url: if series.url.is_empty() { machine.flag_url.clone() } else { series.url },
            configured_backup_url: machine.flag_url.clone(),
            ..RecoveryReply::default()
        }
    }

    fn planted(&self, data_summary: DataSummary) -> DataSummary {
        match self.plant {
            Some(Plant::TrustTerms) => {
                DataSummary { samples: Vec::new(), unapplied: data_summary.index, ..data_summary }
            }
            _ => data_summary,
        }
    }

    fn inspect_backup<'a>(
        &self,
        index: usize,
        reports: &'a [MemberReport],
        indexes: &[u64],
    ) -> Result<Option<Candidate<'a>>, UnusableBackup> {
        if reports.iter().filter_map(MemberReport::reply).all(|reply| reply.backup_url.is_empty()) {
            return Ok(None);
        }

        let can_read = |member: &&MemberReport| {
            self.find(index, member.name()).is_some_and(|at| self.destination.can_list(self.machines[at].zone))
        };
        let found = reports.iter().find(can_read).zip(self.destination.series.values().next_back());
        let (member, series) = found.ok_or_else(|| UnusableBackup { destination: "the backup".to_owned() })?;
        let data_summary =
            DataSummary { unix_s: series.unix_s, is_doubtful: series.has_ended, ..series.data.data_summary(indexes) };
        let source = RecoverySource { destination: URL.to_owned(), ..RecoverySource::default() };
        Ok(Some(Candidate { member, source: Some(source), data_summary: self.planted(data_summary) }))
    }

    fn inspect_kept<'a>(&self, index: usize, reports: &'a [MemberReport]) -> Vec<Candidate<'a>> {
        let source = RecoverySource { is_set_aside: true, ..RecoverySource::default() };
        let kept = |member: &'a MemberReport| {
            let data_summary = self.machines[self.find(index, member.name())?].kept.as_ref()?.data_summary(&[]);
            Some(Candidate { member, source: Some(source.clone()), data_summary })
        };
        reports.iter().filter_map(kept).collect()
    }

    pub(super) fn data_of(&self, index: usize, candidate: &Candidate<'_>) -> Disk {
        let machine = &self.machines[self.find(index, candidate.member.name()).expect("it has answered")];
        let data = match &candidate.source {
            None => machine.disk.as_ref(),
            Some(source) if source.is_set_aside => machine.kept.as_ref(),
            Some(_) => self.destination.series.values().next_back().map(|series| &series.data),
        };
        data.expect("it was described").clone()
    }

    fn probe_destinations(&self, prober: usize, probe_request: &LivenessRequest) -> Vec<Destination> {
        let at = |url: &String| match self.destination.open(self.machines[prober].zone) {
            Some(storage) => {
                probe_destination(storage, url, probe_request, &|manifest| manifest.cluster_id == CLUSTER_ID)
            }
            None => Destination { url: url.clone(), read_failure: "no route".to_owned(), ..Destination::default() },
        };
        probe_request.urls.iter().map(at).collect()
    }

    fn build(&mut self, builder: usize, mut data: Disk, plan: &Plan<'_>, mut instructions: RecoveryPlan) -> Disk {
        let machine = &self.machines[builder];
        let cluster_id = match instructions.drill_cluster_id {
            _ if !instructions.is_drill => data.cluster_id,
            0 => self.random.bits(),
            earlier => earlier,
        };
        instructions.is_drill &= self.plant != Some(Plant::RealDrill);
        instructions
            .notices
            .iter_mut()
            .for_each(|notice| notice.is_certain |= self.plant == Some(Plant::CertainNotices));

        let known = self.destination.open(machine.zone).and_then(|storage| list_all(storage).ok()).unwrap_or_default();
        let url = plan.chosen.is_backup().then(|| URL.to_owned());
        let next = NextSeries {
            series_id: self.random.bits().max(1),
            unix_s: self.now_s,
            url,
            flag_url: machine.flag_url.clone(),
        };
        let mut timeline_start = plan::timeline_start(&instructions, &known, next);
        timeline_start.loss.iter_mut().filter(|_| self.plant == Some(Plant::NoClock)).for_each(|loss| loss.unix_s = 0);
        begin(&mut data.state, &timeline_start).expect("the revision is small");

        let own = Member { id: self.random.bits(), is_replica: false, ..machine.member.clone() };
        let (member_id, term) = (own.id, data.timeline().first_term);
        let invited = instructions.invited.iter().map(|member| votes::placeholder(member, self.random.bits()));
        data.state.members = invited.chain([own]).collect();
        Disk { cluster_id, member_id, term, is_marked: false, ..data }
    }

    /// Puts a machine's data aside, and starts it on other data or on none.
    fn switch(&mut self, index: usize, next: Option<Disk>) {
        let machine = &mut self.machines[index];
        machine.kept = std::mem::replace(&mut machine.disk, next).or(machine.kept.take());
        self.restart(index);
    }

    fn join_remaining(&mut self, index: usize, flags: &RecoveryFlags, serving: &str) -> Result<(), Abort> {
        let reports = flags.without_lost(self.collect_reports(index, &[]));
        let Some(serving) = reports.iter().find(|member| member.name() == serving && member.has_leader()) else {
            return Ok(());
        };

        let invited = votes::invited(unregistered_members(&reports, serving), &votes::after_joining(&reports, serving));
        let placeholders = Vec::from_iter(invited.iter().map(|member| votes::placeholder(member, self.random.bits())));
        let same = |disk: &&mut Disk| disk.timeline().id == serving.timeline().id;
        for disk in self.machines.iter_mut().filter_map(|machine| machine.disk.as_mut()).filter(same) {
            disk.state.members.extend(placeholders.iter().cloned());
        }

        for foreign in foreign_members(&reports, serving) {
            self.may_be_killed()?;
            self.switch(self.find(index, foreign.name()).expect("it has answered"), None);
        }
        Ok(())
    }
}
