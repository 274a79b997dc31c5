//! Runs `quorate recover` step by step, as the command does, and kills it between any two steps.

use super::check::Witness;
use super::destination::URL;
use super::machine::{CLUSTER_ID, Disk, Zone, configured};
use super::{Plant, World};
use quorate_backup::catalog::survey;
use quorate_proto::etcdserverpb::Member;
use quorate_proto::quoratepb::{Destination, Holding, Inquiry, RecoveryPlan, RecoveryReply, RecoverySource};
use quorate_recovery_rules::compare::sample_indexes;
use quorate_recovery_rules::course::{Course, choose, ensure_lost};
use quorate_recovery_rules::inquiry::{Inquest, visit};
use quorate_recovery_rules::plan::{self, Candidate, Plan};
use quorate_recovery_rules::refusal::Refusal;
use quorate_recovery_rules::request::Request;
use quorate_recovery_rules::standing::Verdict;
use quorate_recovery_rules::survey::{Seen, placeless, strangers};
use quorate_recovery_rules::votes;
use quorate_store::meta::timeline::{NextSeries, begin};

/// Why a run of the command ends early.
enum End {
    Refused(Refusal),
    Killed,
}

impl From<Refusal> for End {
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
        let silent = self.survey(index, &[]).into_iter().filter(|member| member.answer.is_err());
        let is_drill = self.machines[index].zone == Zone::Staging && self.random.coin();
        let mut request = Request {
            lost: silent.map(|member| member.member.name).collect(),
            is_drill,
            is_undo: !is_drill && self.random.permille(200),
            ..Request::default()
        };

        for _ in 0..3 {
            self.note(format!("recover on {}: {request:?}", self.machines[index].label()));
            let refusal = match self.recover(index, &request) {
                Ok(()) => return,
                Err(End::Killed) => return self.counts.killed += 1,
                Err(End::Refused(refusal)) => refusal,
            };

            self.note(refusal.to_string());
            self.counts.refused_for_life += u64::from(matches!(refusal, Refusal::ServesElsewhere { .. }));
            self.counts.refused_for_divergence += u64::from(matches!(refusal, Refusal::Diverged { .. }));
            match refusal {
                Refusal::Diverged { one, other, .. } => {
                    request.from = Some(if self.random.coin() { one } else { other })
                }
                Refusal::UnseenBackup { name, .. } => request.from = Some(name),
                Refusal::NotFenced { id, .. } | Refusal::DrillOnServing { id, .. } => request.fenced.push(id),
                Refusal::ServesElsewhere { id, .. } if self.random.permille(100) => request.fenced.push(id),
                _ => return,
            }
        }
    }

    fn may_be_killed(&mut self) -> Result<(), End> {
        if self.random.permille(50) { Err(End::Killed) } else { Ok(()) }
    }

    fn recover(&mut self, index: usize, request: &Request) -> Result<(), End> {
        let first = self.survey(index, &[]);
        if let Course::Gather(serving) = choose(&request.without_lost(first.clone()), request)? {
            return self.gather(index, request, serving.name());
        }
        ensure_lost(&first, request)?;

        let newest = self.destination.series.values().next_back().map(|series| series.data.holding(&[]));
        let indexes = sample_indexes(first.iter().filter_map(Seen::holding).chain(&newest));
        let seen = request.without_lost(self.survey(index, &indexes));
        let plan = match request.is_undo {
            true => plan::undo(&seen, request, self.inspect_kept(index, &seen)),
            false => plan::recovery(&seen, request, self.inspect_backup(index, &seen, &indexes)),
        }?;
        let data = self.data_of(index, &plan.chosen);
        self.check_plan(index, request, &plan);
        self.may_be_killed()?;

        let visitor = self.find(index, plan.visitor().name()).expect("it has answered");
        let claim = Inquiry { claim: self.random.bits().max(1), ..plan.inquiry.clone() };
        let mut inquest = Inquest::new(&seen, request, &claim, self.visit(visitor, &plan.inquiry));
        if inquest.wait_ms() > 0 {
            inquest = Inquest::new(&seen, request, &claim, self.visit(visitor, &claim));
        }
        let mut witness =
            Witness::new(self, visitor, seen.iter().filter_map(Seen::reply).any(|reply| !reply.backup_url.is_empty()));
        for _ in 0..inquest.wait_ms() / 1_000 {
            self.pass(1);
            witness.watch(self);
        }
        self.may_be_killed()?;

        ensure_lost(&self.survey(index, &[]), request)?;
        if self.plant != Some(Plant::IgnoreAnswers) {
            inquest.judge(&self.visit(visitor, &plan.inquiry))?;
        }

        let builder = self.find(index, plan.chosen.member.name()).expect("it has answered");
        let built = self.build(builder, data, &plan, plan.order_after(&inquest));
        self.check_beginning(builder, request, &seen, &witness, &built);
        self.switch(builder, Some(built));
        self.pass(1);
        self.name_heir(builder);
        self.may_be_killed()?;
        self.gather(index, request, plan.chosen.member.name())
    }

    fn survey(&self, index: usize, indexes: &[u64]) -> Vec<Seen> {
        let count = if self.machines[index].zone == Zone::Staging { 3 } else { 5 };
        let ask = |member: Member| {
            let answer = self.find(index, &member.name).map(|asked| self.describe(asked, indexes));
            Seen { member, answer: answer.ok_or_else(|| "no answer".to_owned()) }
        };
        (1..=count).map(configured).map(ask).collect()
    }

    fn describe(&self, index: usize, indexes: &[u64]) -> RecoveryReply {
        let machine = &self.machines[index];
        let (disk, process) = (machine.disk.as_ref(), machine.process.as_ref().expect("it runs"));
        let (series, is_superseded) = (disk.map(Disk::series).unwrap_or_default(), process.verdict >= Verdict::Wait);
        let holding = |disk: &Disk| Holding {
            is_doubtful: is_superseded,
            confirmed_unix_s: process.led_s.filter(|_| machine.member.is_replica).unwrap_or(0),
            ..self.planted(disk.holding(indexes))
        };

        RecoveryReply {
            member: Some(Member { id: disk.map_or(0, |disk| disk.member_id), ..machine.member.clone() }),
            members: disk.map(|disk| disk.state.members.clone()).unwrap_or_default(),
            holding: disk.map(holding),
            succession: disk.map(Disk::succession),
            has_leader: process.has_leader,
            is_superseded,
            is_auto: true,
            can_inquire: true,
            is_backup_running: series.run != 0,
            backup_url: if series.url.is_empty() { machine.flag_url.clone() } else { series.url },
            configured_backup_url: machine.flag_url.clone(),
            ..RecoveryReply::default()
        }
    }

    fn planted(&self, holding: Holding) -> Holding {
        match self.plant {
            Some(Plant::TrustTerms) => Holding { samples: Vec::new(), unapplied: holding.index, ..holding },
            _ => holding,
        }
    }

    fn inspect_backup<'a>(
        &self,
        index: usize,
        seen: &'a [Seen],
        indexes: &[u64],
    ) -> Result<Option<Candidate<'a>>, String> {
        if seen.iter().filter_map(Seen::reply).all(|reply| reply.backup_url.is_empty()) {
            return Ok(None);
        }

        let can_read = |member: &&Seen| {
            self.find(index, member.name()).is_some_and(|at| self.destination.open(self.machines[at].zone).is_some())
        };
        let found = seen.iter().find(can_read).zip(self.destination.series.values().next_back());
        let (member, series) = found.ok_or("the backup cannot be used")?;
        let holding = Holding { unix_s: series.unix_s, is_doubtful: series.has_ended, ..series.data.holding(indexes) };
        let source = RecoverySource { destination: URL.to_owned(), ..RecoverySource::default() };
        Ok(Some(Candidate { member, source: Some(source), holding: self.planted(holding) }))
    }

    fn inspect_kept<'a>(&self, index: usize, seen: &'a [Seen]) -> Vec<Candidate<'a>> {
        let source = RecoverySource { is_kept: true, ..RecoverySource::default() };
        let kept = |member: &'a Seen| {
            let holding = self.machines[self.find(index, member.name())?].kept.as_ref()?.holding(&[]);
            Some(Candidate { member, source: Some(source.clone()), holding })
        };
        seen.iter().filter_map(kept).collect()
    }

    pub(super) fn data_of(&self, index: usize, candidate: &Candidate<'_>) -> Disk {
        let machine = &self.machines[self.find(index, candidate.member.name()).expect("it has answered")];
        let data = match &candidate.source {
            None => machine.disk.as_ref(),
            Some(source) if source.is_kept => machine.kept.as_ref(),
            Some(_) => self.destination.series.values().next_back().map(|series| &series.data),
        };
        data.expect("it was described").clone()
    }

    fn visit(&self, visitor: usize, inquiry: &Inquiry) -> Vec<Destination> {
        let at = |url: &String| match self.destination.open(self.machines[visitor].zone) {
            Some(storage) => visit(storage, url, inquiry, &|manifest| manifest.cluster_id == CLUSTER_ID),
            None => Destination { url: url.clone(), read_failure: "no route".to_owned(), ..Destination::default() },
        };
        inquiry.urls.iter().map(at).collect()
    }

    fn build(&mut self, builder: usize, mut data: Disk, plan: &Plan<'_>, mut order: RecoveryPlan) -> Disk {
        let machine = &self.machines[builder];
        let cluster_id = if order.is_drill { self.random.bits() } else { data.cluster_id };
        order.is_drill &= self.plant != Some(Plant::RealDrill);
        order.notices.iter_mut().for_each(|notice| notice.is_certain |= self.plant == Some(Plant::CertainNotices));

        let known = self.destination.open(machine.zone).and_then(|storage| survey(storage).ok()).unwrap_or_default();
        let url = plan.chosen.is_backup().then(|| URL.to_owned());
        let next =
            NextSeries { run: self.random.bits().max(1), unix_s: self.now_s, url, flag_url: machine.flag_url.clone() };
        let mut beginning = plan::beginning(&order, &known, next);
        beginning.loss.iter_mut().filter(|_| self.plant == Some(Plant::NoClock)).for_each(|loss| loss.unix_s = 0);
        begin(&mut data.state, &beginning).expect("the revision is small");

        let own = Member { id: self.random.bits(), is_replica: false, ..machine.member.clone() };
        let (member_id, term) = (own.id, data.timeline().first_term);
        let invited = order.invited.iter().map(|member| votes::placeholder(member, self.random.bits()));
        data.state.members = invited.chain([own]).collect();
        Disk { cluster_id, member_id, term, is_marked: false, ..data }
    }

    /// Puts a machine's data aside, and starts it on other data or on none.
    fn switch(&mut self, index: usize, next: Option<Disk>) {
        let machine = &mut self.machines[index];
        machine.kept = std::mem::replace(&mut machine.disk, next).or(machine.kept.take());
        self.restart(index);
    }

    fn gather(&mut self, index: usize, request: &Request, serving: &str) -> Result<(), End> {
        let seen = request.without_lost(self.survey(index, &[]));
        let Some(serving) = seen.iter().find(|member| member.name() == serving && member.has_leader()) else {
            return Ok(());
        };

        let invited = votes::invited(placeless(&seen, serving), &votes::after_joining(&seen, serving));
        let places = Vec::from_iter(invited.iter().map(|member| votes::placeholder(member, self.random.bits())));
        let same = |disk: &&mut Disk| disk.timeline().id == serving.timeline().id;
        for disk in self.machines.iter_mut().filter_map(|machine| machine.disk.as_mut()).filter(same) {
            disk.state.members.extend(places.iter().cloned());
        }

        for stranger in strangers(&seen, serving) {
            self.may_be_killed()?;
            self.switch(self.find(index, stranger.name()).expect("it has answered"), None);
        }
        Ok(())
    }
}
