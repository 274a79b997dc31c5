//! The steps of `quorate recover`: it queries the members, lets `quorate-recovery-rules` make a plan, and carries the plan out.

use super::asker::Asker;
use super::options::{self, HELP, Options};
use super::terminal::{self, printable, say, say_all};
use anyhow::{Context, anyhow, bail, ensure};
use futures::future::join_all;
use quorate_backup::target::Target;
use quorate_proto::etcdserverpb::Member;
use quorate_proto::quoratepb::recovery_request::Step;
use quorate_proto::quoratepb::{Destination, Inquiry, RecoveryPlan, RecoverySource};
use quorate_recovery_rules::compare::sample_indexes;
use quorate_recovery_rules::course::{self, Course, ensure_lost};
use quorate_recovery_rules::inquiry::Inquest;
use quorate_recovery_rules::plan::{self, BACKUP, Candidate, Plan};
use quorate_recovery_rules::survey::{Seen, is_settled, names, placeless, strangers};
use quorate_recovery_rules::{report, votes};
use quorate_store::meta::members::is_plain_learner;
use std::io::Write;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

/// The pause between two questions to a member that works.
const POLL_PAUSE: Duration = Duration::from_millis(250);
/// The pause between two listings of the backup destination.
const VISIT_PAUSE: Duration = Duration::from_secs(3);
/// The pause between two lines about long work.
const REPORT_PAUSE: Duration = Duration::from_secs(10);
/// Members notice within this time that their leader is gone.
const SETTLING: Duration = Duration::from_secs(5);
/// A member that has joined the new cluster answers again within this time.
const RESTART_WAIT: Duration = Duration::from_secs(60);
/// How long the command waits for the new cluster to serve, and for the other members to join it.
const START_WAIT: Duration = Duration::from_secs(600);
const JOIN_WAIT: Duration = Duration::from_secs(120);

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
            let asker = Asker::new(&config, &options.request).context("peer TLS")?;
            Recovery { asker, options }.run().await
        })
    };
    let Err(error) = run() else { return 0 };
    let _ = writeln!(std::io::stderr(), "Error: {}", printable(&format!("{error:#}")));
    1
}

struct Recovery {
    asker: Asker,
    options: Options,
}

impl Recovery {
    async fn run(&self) -> anyhow::Result<()> {
        let request = &self.options.request;
        let found = self.survey_until(&[], SETTLING, is_settled).await;
        let seen = request.without_lost(found.clone());
        say_all(report::members(&seen));
        if let Course::Gather(serving) = course::choose(&seen, request)? {
            return self.finish_earlier(&seen, serving).await;
        }

        // The operator sees what the backup holds even if the recovery is then refused.
        self.asker.set_sample_indexes(sample_indexes(seen.iter().filter_map(Seen::holding)));
        let backup = if request.is_undo { Ok(None) } else { self.inspect_backup(&seen).await };
        ensure_lost(&found, request)?;

        let of_backup = backup.iter().flatten().map(|backup| &backup.holding);
        self.asker.set_sample_indexes(sample_indexes(seen.iter().filter_map(Seen::holding).chain(of_backup)));
        let sampled = self.asker.with_samples(&seen).await;
        let plan = match request.is_undo {
            true => plan::undo(&sampled, request, self.inspect_kept(&sampled).await?),
            false => plan::recovery(&sampled, request, backup),
        }?;

        say_all(report::consequences(&seen, request, &plan));
        if self.options.is_dry_run {
            if !plan.inquiry.urls.is_empty() {
                say(
                    "Not checked: whether the old cluster still answers through its backup. Without --dry-run, that comes first",
                );
            }
            return Ok(());
        }
        terminal::ensure_askable(self.options.is_agreed)?;

        let builder = plan.chosen.member;
        if let Err(error) = self.begin(&seen, &plan).await {
            // The member also removes the prepared directory at its next start.
            let _ = self.asker.ask(&builder.member, Some(Step::Begin(false))).await;
            return Err(error);
        }
        self.await_leader(builder).await?;

        // A member closes its port for a moment when it joins.
        let are_back =
            |now: &[Seen]| seen.iter().zip(now).all(|(then, now)| then.answer.is_err() || now.answer.is_ok());
        let seen = request.without_lost(self.survey_until(&seen, RESTART_WAIT, are_back).await);
        let serving = seen.iter().find(|member| member.name() == builder.name() && member.has_leader());
        let serving = serving
            .with_context(|| format!("{} has stopped again. Start it, and repeat this command", builder.name()))?;
        self.gather(&seen, serving).await
    }

    /// Repeats the survey until it `is_settled`, or the time is over.
    async fn survey_until(&self, earlier: &[Seen], limit: Duration, is_settled: impl Fn(&[Seen]) -> bool) -> Vec<Seen> {
        let deadline = Instant::now() + limit;
        loop {
            let seen = self.asker.survey(earlier).await;
            if is_settled(&seen) || Instant::now() >= deadline {
                return seen;
            }
            sleep(POLL_PAUSE).await;
        }
    }

    /// Has a member look at the backup or the file, and shows the result. `None`: nobody knows of one.
    async fn inspect_backup<'a>(&self, seen: &'a [Seen]) -> Result<Option<Candidate<'a>>, String> {
        let Options { request, to, series, .. } = &self.options;
        let is_place = |from: &&String| from.contains('/') && seen.iter().all(|member| member.name() != *from);
        // A member with data knows where the backup went, even if that is not in its flags.
        let mut knowing: Vec<&Seen> = seen.iter().collect();
        knowing.sort_by_key(|member| std::cmp::Reverse(member.holding().map(|holding| (holding.term, holding.index))));
        let mut known = knowing.iter().filter_map(|member| member.reply()).map(|reply| &reply.backup_url);
        let destination = request.from.as_ref().filter(is_place).or_else(|| known.find(|url| !url.is_empty()));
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
        for member in seen.iter().filter(|member| member.answer.is_ok()) {
            match self.asker.ask(&member.member, Some(Step::Inspect(source.clone()))).await {
                Ok(reply) => {
                    let (holding, label) = (reply.inspected.unwrap_or_default(), format!("{BACKUP}: {destination}"));
                    match holding.index {
                        0 => say(&format!("{label}: a snapshot file")),
                        _ => say_all(report::data(&label, &holding)),
                    }
                    return Ok(Some(Candidate { member, source: Some(source), holding }));
                }
                Err(reason) => {
                    first_failure.get_or_insert(format!("{} cannot use {destination}: {reason}", member.name()));
                }
            }
        }
        say_all(first_failure.map(|failure| format!("{BACKUP}: {failure}")));
        Err(format!("{destination} cannot be used"))
    }

    /// Shows and returns the data that the members have put aside in their last recovery.
    async fn inspect_kept<'a>(&self, seen: &'a [Seen]) -> anyhow::Result<Vec<Candidate<'a>>> {
        let source = RecoverySource { is_kept: true, ..RecoverySource::default() };
        let mut kept = Vec::new();
        for member in seen.iter().filter(|member| member.timeline().is_recovery && !member.is_fenced()) {
            let reply = self.asker.ask(&member.member, Some(Step::Inspect(source.clone()))).await;
            let failed = |reason| {
                anyhow!(
                    "{} cannot read the data that it keeps: {reason}. Name it in --lost to go on without",
                    member.name()
                )
            };
            if let Some(holding) = reply.map_err(failed)?.inspected {
                say_all(report::data(&format!("{} keeps", member.name()), &holding));
                kept.push(Candidate { member, source: Some(source.clone()), holding });
            }
        }
        Ok(kept)
    }

    /// Asks the old cluster for a sign of life, builds the new timeline, and has its first member start on it.
    async fn begin(&self, seen: &[Seen], plan: &Plan<'_>) -> anyhow::Result<()> {
        let (request, builder) = (&self.options.request, plan.chosen.member);
        let visitor = plan.visitor();
        let claim = Inquiry { claim: self.asker.run(), ..plan.inquiry.clone() };
        let mut inquest = Inquest::new(seen, request, &claim, self.visit(visitor, &plan.inquiry).await?);
        // A cluster that `--fence` names is not asked, because it would go on if it could not write its answer.
        if inquest.wait_ms() > 0 {
            inquest = Inquest::new(seen, request, &claim, self.visit(visitor, &claim).await?);
        }
        say_all(inquest.risks(visitor.name()));

        let wait = Duration::from_millis(inquest.wait_ms());
        if !wait.is_zero() {
            say(&format!(
                "Asking through the backup whether the old cluster still serves. That takes {} s.",
                wait.as_secs()
            ));
        }
        let deadline = Instant::now() + wait;
        while Instant::now() < deadline {
            sleep_until(deadline.min(Instant::now() + VISIT_PAUSE)).await;
            inquest.judge(&self.visit(visitor, &plan.inquiry).await?)?;
        }

        self.prepare(builder, plan.order_after(&inquest)).await?;
        terminal::agree(self.options.is_agreed, "Make this the cluster?")?;

        // The preparation and the operator may have taken long. The claim still stands, so a cluster that has returned answers it.
        self.ensure_still_lost(seen).await?;
        if !wait.is_zero() {
            inquest.judge(&self.visit(visitor, &plan.inquiry).await?)?;
        }
        self.switch(builder, Step::Begin(true)).await
    }

    async fn visit(&self, visitor: &Seen, inquiry: &Inquiry) -> anyhow::Result<Vec<Destination>> {
        if inquiry.urls.is_empty() {
            return Ok(Vec::new());
        }
        let reply = self.asker.ask(&visitor.member, Some(Step::Inquire(inquiry.clone()))).await;
        let failed = |reason| anyhow!("{} cannot look at the backup: {reason}. Nothing was changed", visitor.name());
        Ok(reply.map_err(failed)?.destinations)
    }

    /// Returns when the member has built the new timeline beside its data.
    async fn prepare(&self, builder: &Seen, order: RecoveryPlan) -> anyhow::Result<()> {
        let failed =
            |reason: String| anyhow!("{} cannot prepare the data: {reason}. Nothing was changed", builder.name());
        let (mut step, mut reported) = (Some(Step::Prepare(order)), Instant::now());
        loop {
            let reply = self.asker.ask(&builder.member, step.take()).await.map_err(failed)?;
            let job = reply.job.filter(|job| job.run == self.asker.run());
            let job = job.ok_or_else(|| failed("it has restarted, or joined a cluster".to_owned()))?;
            if job.is_ready || !job.failure.is_empty() {
                say_all(job.notes);
                return if job.is_ready { Ok(()) } else { Err(failed(job.failure)) };
            }

            if reported.elapsed() >= REPORT_PAUSE {
                reported = Instant::now();
                say(&format!("{} is still copying: {} bytes or records so far", builder.name(), job.progress));
            }
            sleep(POLL_PAUSE).await;
        }
    }

    async fn ensure_still_lost(&self, earlier: &[Seen]) -> anyhow::Result<()> {
        let found = self.asker.survey(earlier).await;
        ensure_lost(&found, &self.options.request)?;

        // A member on which another run has begun a timeline may not have its leader yet.
        for (then, now) in earlier.iter().zip(&found).filter(|(then, _)| then.answer.is_ok()) {
            let job = now.reply().and_then(|reply| reply.job.as_ref());
            let has_moved_on = now.holding().is_some() && now.timeline().first_term != then.timeline().first_term;
            ensure!(
                !has_moved_on && job.is_none_or(|job| job.run == self.asker.run()),
                "another recovery is under way on {}. This one changed nothing",
                now.name()
            );
        }
        Ok(())
    }

    async fn switch(&self, member: &Seen, step: Step) -> anyhow::Result<()> {
        let reply = self.asker.ask(&member.member, Some(step)).await;
        let reply = reply.map_err(|reason| anyhow!("{}: {reason}", member.name()))?;
        if !reply.kept_in.is_empty() {
            say(&format!("{} keeps its old data in {}", member.name(), reply.kept_in));
        }
        Ok(())
    }

    /// Returns when the builder leads the new timeline. Until its restart, it may still have a leader in the old one.
    async fn await_leader(&self, builder: &Seen) -> anyhow::Result<()> {
        let deadline = Instant::now() + START_WAIT;
        loop {
            let now = Seen { member: builder.member.clone(), answer: self.asker.ask(&builder.member, None).await };
            if now.has_leader() && now.id() != builder.id() {
                return Ok(());
            }
            if Instant::now() >= deadline {
                bail!("{} does not serve yet. Look at its log, and repeat this command when it does", builder.name());
            }
            sleep(POLL_PAUSE).await;
        }
    }

    /// A recovered cluster serves, and the members that were left behind may follow.
    async fn finish_earlier(&self, seen: &[Seen], serving: &Seen) -> anyhow::Result<()> {
        let strangers = strangers(seen, serving);
        let question = if strangers.is_empty() {
            let list = names(placeless(seen, serving), ", ");
            say(&format!("\nThe recovered cluster serves. Without data, and not in it: {list}"));
            "Have them join?"
        } else {
            let list = names(strangers.iter().copied(), ", ");
            say(&format!(
                "\nThe recovered cluster serves. The data of {list} is of another timeline, and is not part of it."
            ));
            say_all(report::later_writes(&strangers, serving));
            "Put that data aside, and join the cluster?"
        };

        say_all(report::votes(seen, &votes::after_joining(seen, serving)));
        if self.options.is_dry_run {
            return Ok(());
        }
        terminal::agree(self.options.is_agreed, question)?;
        self.gather(seen, serving).await
    }

    /// Has the members with old data give way, and waits until all that answer have joined.
    async fn gather(&self, seen: &[Seen], serving: &Seen) -> anyhow::Result<()> {
        let unfinished = |reason: String| anyhow!("{reason}. {} serves; repeat this command", serving.name());
        let voters = votes::after_joining(seen, serving);
        for invited in votes::invited(placeless(seen, serving), &voters) {
            let name = invited.name.clone();
            let answer = self.asker.ask(&serving.member, Some(Step::Invite(invited))).await;
            answer.map_err(|reason| unfinished(format!("cannot add {name}: {reason}")))?;
        }

        // They go together, or the first could join the quorum that the others still form.
        let switches = strangers(seen, serving).into_iter().map(|stranger| self.switch(stranger, Step::GiveWay(true)));
        let switched = join_all(switches).await.into_iter().collect::<anyhow::Result<()>>();
        switched.map_err(|error| unfinished(error.to_string()))?;

        let deadline = Instant::now() + JOIN_WAIT;
        let mut waiting: Vec<&Seen> = seen.iter().filter(|member| member.answer.is_ok()).collect();
        while !waiting.is_empty() && Instant::now() < deadline {
            sleep(POLL_PAUSE).await;
            let table = self.asker.ask(&serving.member, None).await.map(|reply| reply.members).unwrap_or_default();
            let serves = |member: &Member| !is_plain_learner(member) && !member.client_ur_ls.is_empty();
            waiting.retain(|member| !table.iter().any(|listed| listed.name == member.name() && serves(listed)));
        }

        say(if self.options.request.is_drill { "The copy serves." } else { "The cluster serves again." });
        if !waiting.is_empty() {
            say(&format!("Still joining: {}. Their logs say what they wait for.", names(waiting, ", ")));
        }
        say_all(report::absent(seen, &voters));
        if !serving.is_auto() && seen.len() > 1 {
            say("Members can only join by themselves if all run with --initial-cluster-state=auto.");
        }
        Ok(())
    }
}
