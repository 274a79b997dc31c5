//! The steps of `quorate recover`: it queries the members, lets `quorate-recovery-rules` make a plan, and carries the plan out.

use super::options::{self, HELP, Options};
use super::rpc_client::RecoveryClient;
use super::terminal::{self, print_line, print_lines, printable};
use anyhow::{Context, anyhow, bail, ensure};
use futures::future::join_all;
use quorate_backup::target::Target;
use quorate_proto::etcdserverpb::Member;
use quorate_proto::quoratepb::recovery_request::Step;
use quorate_proto::quoratepb::{Destination, Inquiry, RecoveryPlan, RecoverySource};
use quorate_recovery_rules::compare::sample_indexes;
use quorate_recovery_rules::liveness::LivenessProbe;
use quorate_recovery_rules::member_report::{MemberReport, foreign_members, is_settled, names, unregistered_members};
use quorate_recovery_rules::plan::{self, BACKUP, Candidate, Plan};
use quorate_recovery_rules::preconditions::{self, RecoveryAction, ensure_quorum_lost};
use quorate_recovery_rules::{summary, votes};
use quorate_store::meta::members::is_plain_learner;
use std::io::Write;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

/// The interval at which a busy member is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The interval at which the backup destination is checked for signs of life.
const PROBE_INTERVAL: Duration = Duration::from_secs(3);
/// The interval between two lines of progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// Members notice within this time that their leader is gone.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(5);
/// A member that has joined the new cluster answers again within this time.
const RESTART_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the command waits for the new cluster to serve, and for the other members to join it.
const START_TIMEOUT: Duration = Duration::from_secs(600);
const JOIN_TIMEOUT: Duration = Duration::from_secs(120);

/// Runs the command with the arguments behind its name. Returns the exit code.
pub fn main(arguments: &[String]) -> i32 {
    let (options, config) = match options::read(arguments) {
        Ok(Some(read)) => read,
        Ok(None) => {
            print!("{HELP}");
            return 0;
        }
        Err(reason) => {
            eprintln!("Error: {reason}\nSee quorate recover --help.");
            return 2;
        }
    };

    let run = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async {
            let client = RecoveryClient::new(&config, &options.flags).context("peer TLS")?;
            Recovery { client, options }.run().await
        })
    };
    let Err(error) = run() else { return 0 };
    let _ = writeln!(std::io::stderr(), "Error: {}", printable(&format!("{error:#}")));
    1
}

struct Recovery {
    client: RecoveryClient,
    options: Options,
}

impl Recovery {
    async fn run(&self) -> anyhow::Result<()> {
        let flags = &self.options.flags;
        let found = self.collect_reports_until(&[], SETTLE_TIMEOUT, is_settled).await;
        let reports = flags.without_lost(found.clone());
        print_lines(summary::members(&reports));
        if let RecoveryAction::JoinRemaining(serving) = preconditions::choose_action(&reports, flags)? {
            return self.finish_earlier(&reports, serving).await;
        }

        // The operator sees what the backup holds even if the recovery is then refused.
        self.client.set_sample_indexes(sample_indexes(reports.iter().filter_map(MemberReport::holding)));
        let backup = if flags.is_undo { Ok(None) } else { self.inspect_backup(&reports).await };
        ensure_quorum_lost(&found, flags)?;

        let of_backup = backup.iter().flatten().map(|backup| &backup.holding);
        self.client
            .set_sample_indexes(sample_indexes(reports.iter().filter_map(MemberReport::holding).chain(of_backup)));
        let sampled = self.client.with_samples(&reports).await;
        let plan = match flags.is_undo {
            true => plan::undo(&sampled, flags, self.inspect_kept(&sampled).await?),
            false => plan::recovery(&sampled, flags, backup),
        }?;

        print_lines(summary::consequences(&reports, flags, &plan));
        if self.options.is_dry_run {
            if !plan.probe_request.urls.is_empty() {
                print_line(
                    "Not checked: whether the old cluster still answers through its backup. Without --dry-run, that comes first",
                );
            }
            return Ok(());
        }
        terminal::ensure_can_confirm(self.options.assumes_yes)?;

        let builder = plan.chosen.member;
        if let Err(error) = self.begin(&reports, &plan).await {
            // The member also removes the prepared directory at its next start.
            let _ = self.client.call(&builder.member, Some(Step::Begin(false))).await;
            return Err(error);
        }
        self.await_leader(builder).await?;

        // A member closes its port for a moment when it joins.
        let are_back = |now: &[MemberReport]| {
            reports.iter().zip(now).all(|(then, now)| then.answer.is_err() || now.answer.is_ok())
        };
        let reports = flags.without_lost(self.collect_reports_until(&reports, RESTART_TIMEOUT, are_back).await);
        let serving = reports.iter().find(|member| member.name() == builder.name() && member.has_leader());
        let serving = serving
            .with_context(|| format!("{} has stopped again. Start it, and repeat this command", builder.name()))?;
        self.join_remaining(&reports, serving).await
    }

    /// Collects reports until `is_settled` accepts them, or the time is over.
    async fn collect_reports_until(
        &self,
        earlier: &[MemberReport],
        limit: Duration,
        is_settled: impl Fn(&[MemberReport]) -> bool,
    ) -> Vec<MemberReport> {
        let deadline = Instant::now() + limit;
        loop {
            let reports = self.client.collect_reports(earlier).await;
            if is_settled(&reports) || Instant::now() >= deadline {
                return reports;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Has a member inspect the backup or the snapshot file, and prints the result. Returns `None` if no member knows of a
    /// backup.
    async fn inspect_backup<'a>(&self, reports: &'a [MemberReport]) -> Result<Option<Candidate<'a>>, String> {
        let Options { flags, to, series, .. } = &self.options;
        let is_url_or_path = |from: &&String| from.contains('/') && reports.iter().all(|member| member.name() != *from);
        // A member with data knows where the backup went, even if that is not in its flags.
        let mut knowing: Vec<&MemberReport> = reports.iter().collect();
        knowing.sort_by_key(|member| std::cmp::Reverse(member.holding().map(|holding| (holding.term, holding.index))));
        let mut known = knowing.iter().filter_map(|member| member.reply()).map(|reply| &reply.backup_url);
        let destination = flags.from.as_ref().filter(is_url_or_path).or_else(|| known.find(|url| !url.is_empty()));
        let Some(destination) = destination else { return Ok(None) };

        let (revision, unix_s) = match to {
            Some(Target::Revision(revision)) => (*revision, 0),
            Some(Target::Time(unix_s)) => (0, (*unix_s).max(1)),
            Some(Target::End) | None => (0, 0),
        };
        let source = RecoverySource {
            destination: destination.clone(),
            series: series.clone(),
            revision,
            unix_s,
            is_kept: false,
        };
        let mut first_failure = None;
        for member in reports.iter().filter(|member| member.answer.is_ok()) {
            match self.client.call(&member.member, Some(Step::Inspect(source.clone()))).await {
                Ok(reply) => {
                    let (holding, label) = (reply.inspected.unwrap_or_default(), format!("{BACKUP}: {destination}"));
                    match holding.index {
                        0 => print_line(&format!("{label}: a snapshot file")),
                        _ => print_lines(summary::data(&label, &holding)),
                    }
                    return Ok(Some(Candidate { member, source: Some(source), holding }));
                }
                Err(reason) => {
                    first_failure.get_or_insert(format!("{} cannot use {destination}: {reason}", member.name()));
                }
            }
        }
        print_lines(first_failure.map(|failure| format!("{BACKUP}: {failure}")));
        Err(format!("{destination} cannot be used"))
    }

    /// Shows and returns the data that the members have put aside in their last recovery.
    async fn inspect_kept<'a>(&self, reports: &'a [MemberReport]) -> anyhow::Result<Vec<Candidate<'a>>> {
        let source = RecoverySource { is_kept: true, ..RecoverySource::default() };
        let mut kept = Vec::new();
        for member in reports.iter().filter(|member| member.timeline().is_recovery && !member.is_fenced()) {
            let reply = self.client.call(&member.member, Some(Step::Inspect(source.clone()))).await;
            let failed = |reason| {
                anyhow!(
                    "{} cannot read the data that it keeps: {reason}. Name it in --lost to go on without",
                    member.name()
                )
            };
            if let Some(holding) = reply.map_err(failed)?.inspected {
                print_lines(summary::data(&format!("{} keeps", member.name()), &holding));
                kept.push(Candidate { member, source: Some(source.clone()), holding });
            }
        }
        Ok(kept)
    }

    /// Probes the old cluster, builds the new timeline, and restarts the building member on it.
    async fn begin(&self, reports: &[MemberReport], plan: &Plan<'_>) -> anyhow::Result<()> {
        let (flags, builder) = (&self.options.flags, plan.chosen.member);
        let prober = plan.prober();
        let claim = Inquiry { claim: self.client.run_id(), ..plan.probe_request.clone() };
        let mut probe =
            LivenessProbe::new(reports, flags, &claim, self.probe_destinations(prober, &plan.probe_request).await?);
        // A cluster that `--fence` names gets no claim, because it would ignore the notice if it had failed to write its
        // answer.
        if probe.wait_ms() > 0 {
            probe = LivenessProbe::new(reports, flags, &claim, self.probe_destinations(prober, &claim).await?);
        }
        print_lines(probe.risks(prober.name()));

        let wait = Duration::from_millis(probe.wait_ms());
        if !wait.is_zero() {
            print_line(&format!(
                "Asking through the backup whether the old cluster still serves. That takes {} s.",
                wait.as_secs()
            ));
        }
        let deadline = Instant::now() + wait;
        while Instant::now() < deadline {
            sleep_until(deadline.min(Instant::now() + PROBE_INTERVAL)).await;
            probe.ensure_silent(&self.probe_destinations(prober, &plan.probe_request).await?)?;
        }

        self.prepare(builder, plan.instructions_after(&probe)).await?;
        terminal::confirm(self.options.assumes_yes, "Make this the cluster?")?;

        // The preparation and the operator may have taken long. The claim still stands, so a cluster that has returned answers it.
        self.ensure_still_lost(reports).await?;
        if !wait.is_zero() {
            probe.ensure_silent(&self.probe_destinations(prober, &plan.probe_request).await?)?;
        }
        self.switch(builder, Step::Begin(true)).await
    }

    async fn probe_destinations(
        &self,
        prober: &MemberReport,
        probe_request: &Inquiry,
    ) -> anyhow::Result<Vec<Destination>> {
        if probe_request.urls.is_empty() {
            return Ok(Vec::new());
        }
        let reply = self.client.call(&prober.member, Some(Step::Inquire(probe_request.clone()))).await;
        let failed = |reason| anyhow!("{} cannot look at the backup: {reason}. Nothing was changed", prober.name());
        Ok(reply.map_err(failed)?.destinations)
    }

    /// Returns when the member has built the new timeline beside its data.
    async fn prepare(&self, builder: &MemberReport, instructions: RecoveryPlan) -> anyhow::Result<()> {
        let failed =
            |reason: String| anyhow!("{} cannot prepare the data: {reason}. Nothing was changed", builder.name());
        let (mut step, mut reported) = (Some(Step::Prepare(instructions)), Instant::now());
        loop {
            let reply = self.client.call(&builder.member, step.take()).await.map_err(failed)?;
            let job = reply.job.filter(|job| job.run == self.client.run_id());
            let job = job.ok_or_else(|| failed("it has restarted, or joined a cluster".to_owned()))?;
            if job.is_ready || !job.failure.is_empty() {
                print_lines(job.notes);
                return if job.is_ready { Ok(()) } else { Err(failed(job.failure)) };
            }

            if reported.elapsed() >= PROGRESS_INTERVAL {
                reported = Instant::now();
                print_line(&format!("{} is still copying: {} bytes or records so far", builder.name(), job.progress));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn ensure_still_lost(&self, earlier: &[MemberReport]) -> anyhow::Result<()> {
        let found = self.client.collect_reports(earlier).await;
        ensure_quorum_lost(&found, &self.options.flags)?;

        // A member on which another run has begun a timeline may not have its leader yet.
        for (then, now) in earlier.iter().zip(&found).filter(|(then, _)| then.answer.is_ok()) {
            let job = now.reply().and_then(|reply| reply.job.as_ref());
            let has_moved_on = now.holding().is_some() && now.timeline().first_term != then.timeline().first_term;
            ensure!(
                !has_moved_on && job.is_none_or(|job| job.run == self.client.run_id()),
                "another recovery is under way on {}. This one changed nothing",
                now.name()
            );
        }
        Ok(())
    }

    async fn switch(&self, member: &MemberReport, step: Step) -> anyhow::Result<()> {
        let reply = self.client.call(&member.member, Some(step)).await;
        let reply = reply.map_err(|reason| anyhow!("{}: {reason}", member.name()))?;
        if !reply.kept_in.is_empty() {
            print_line(&format!("{} keeps its old data in {}", member.name(), reply.kept_in));
        }
        Ok(())
    }

    /// Returns when the builder leads the new timeline. Until its restart, it may still have a leader in the old one.
    async fn await_leader(&self, builder: &MemberReport) -> anyhow::Result<()> {
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            let now =
                MemberReport { member: builder.member.clone(), answer: self.client.call(&builder.member, None).await };
            if now.has_leader() && now.id() != builder.id() {
                return Ok(());
            }
            if Instant::now() >= deadline {
                bail!("{} does not serve yet. Look at its log, and repeat this command when it does", builder.name());
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Finishes an earlier recovery, whose cluster serves: makes the members that were left behind join it.
    async fn finish_earlier(&self, reports: &[MemberReport], serving: &MemberReport) -> anyhow::Result<()> {
        let foreign_members = foreign_members(reports, serving);
        let question = if foreign_members.is_empty() {
            let list = names(unregistered_members(reports, serving), ", ");
            print_line(&format!("\nThe recovered cluster serves. Without data, and not in it: {list}"));
            "Have them join?"
        } else {
            let list = names(foreign_members.iter().copied(), ", ");
            print_line(&format!(
                "\nThe recovered cluster serves. The data of {list} is of another timeline, and is not part of it."
            ));
            print_lines(summary::later_writes(&foreign_members, serving));
            "Put that data aside, and join the cluster?"
        };

        print_lines(summary::votes(reports, &votes::after_joining(reports, serving)));
        if self.options.is_dry_run {
            return Ok(());
        }
        terminal::confirm(self.options.assumes_yes, question)?;
        self.join_remaining(reports, serving).await
    }

    /// Has the members with old data set it aside, and waits until all members that answer have joined.
    async fn join_remaining(&self, reports: &[MemberReport], serving: &MemberReport) -> anyhow::Result<()> {
        let unfinished = |reason: String| anyhow!("{reason}. {} serves; repeat this command", serving.name());
        let voters = votes::after_joining(reports, serving);
        for invited in votes::invited(unregistered_members(reports, serving), &voters) {
            let name = invited.name.clone();
            let answer = self.client.call(&serving.member, Some(Step::Invite(invited))).await;
            answer.map_err(|reason| unfinished(format!("cannot add {name}: {reason}")))?;
        }

        // They switch at the same time, or the first one could rejoin the old quorum that the others still form.
        let switches =
            foreign_members(reports, serving).into_iter().map(|foreign| self.switch(foreign, Step::GiveWay(true)));
        let switched = join_all(switches).await.into_iter().collect::<anyhow::Result<()>>();
        switched.map_err(|error| unfinished(error.to_string()))?;

        let deadline = Instant::now() + JOIN_TIMEOUT;
        let mut waiting: Vec<&MemberReport> = reports.iter().filter(|member| member.answer.is_ok()).collect();
        while !waiting.is_empty() && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
            let member_list =
                self.client.call(&serving.member, None).await.map(|reply| reply.members).unwrap_or_default();
            let serves = |member: &Member| !is_plain_learner(member) && !member.client_ur_ls.is_empty();
            waiting.retain(|member| !member_list.iter().any(|listed| listed.name == member.name() && serves(listed)));
        }

        print_line(if self.options.flags.is_drill { "The copy serves." } else { "The cluster serves again." });
        if !waiting.is_empty() {
            print_line(&format!("Still joining: {}. Their logs say what they wait for.", names(waiting, ", ")));
        }
        print_lines(summary::absent(reports, &voters));
        if !serving.is_auto() && reports.len() > 1 {
            print_line("Members can only join by themselves if all run with --initial-cluster-state=auto.");
        }
        Ok(())
    }
}
