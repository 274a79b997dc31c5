//! The course of `quorate recover`.

use super::choice::{self, Candidate, describe, names};
use super::options::{self, HELP, Options};
use super::report::{self, BACKUP, printable, say, show};
use super::survey::{Asker, Seen};
use super::votes;
use quorate_backup::target::Target;
use quorate_proto::etcdserverpb::Member;
use quorate_proto::quoratepb::recovery_request::Step;
use quorate_proto::quoratepb::{Holding, RecoveryPlan, RecoverySource};
use quorate_store::meta::members::is_plain_learner;
use std::io::{IsTerminal, Write};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The pause between two questions to a member that works.
const POLL_PAUSE: Duration = Duration::from_millis(250);
/// The pause between two lines about long work.
const REPORT_PAUSE: Duration = Duration::from_secs(10);
/// Members notice within this time that their leader is gone.
const SETTLING: Duration = Duration::from_secs(5);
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

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let outcome = runtime.map_err(|error| error.to_string()).and_then(|runtime| {
        runtime.block_on(async {
            let asker = Asker::new(&config, options.lost.clone()).map_err(|error| format!("peer TLS: {error:#}"))?;
            Recovery { asker, options }.run().await
        })
    });
    outcome.map_or_else(
        |reason| i32::from(writeln!(std::io::stderr(), "Error: {}", printable(&reason)).is_ok()).max(1),
        |()| 0,
    )
}

struct Recovery {
    asker: Asker,
    options: Options,
}

/// A backup or a snapshot file, and the member that could read it.
struct Inspected<'a> {
    reader: &'a Seen,
    source: RecoverySource,
    holding: Holding,
}

impl Recovery {
    async fn run(&self) -> Result<(), String> {
        let found = self.survey_until(&[], choice::is_settled).await;
        let seen = choice::without(found.clone(), &self.options.lost);
        show(&seen);
        if let Some(serving) = seen.iter().find(|member| member.has_leader()) {
            return self.finish_earlier(&seen, serving).await;
        }

        let has_answer = seen.iter().any(|member| member.answer.is_ok());
        let inspected = if has_answer { self.inspect(&seen).await } else { Ok(None) };
        choice::ensure_lost(&found, &self.options.lost)?;
        let (builder, plan) = self.plan(&seen, inspected)?;
        if self.options.is_dry_run {
            return Ok(());
        }
        self.ensure_askable()?;

        let prepared = self.prepare(builder, plan).await;
        let begun = async {
            prepared?;
            self.agree("Make this the cluster?")?;
            self.ensure_still_lost(&seen).await?;
            self.switch(builder, Step::Begin(true)).await
        };
        if let Err(reason) = begun.await {
            // The member also removes the prepared folder at its next start.
            let _ = self.asker.ask(&builder.member, Some(Step::Begin(false))).await;
            return Err(reason);
        }

        self.await_leader(&builder.member).await?;

        // A member closes its port for a moment when it joins.
        let are_back =
            |now: &[Seen]| seen.iter().zip(now).all(|(then, now)| then.answer.is_err() || now.answer.is_ok());
        let seen = choice::without(self.survey_until(&seen, are_back).await, &self.options.lost);
        let serving = seen.iter().find(|member| member.name() == builder.name() && member.has_leader());
        self.gather(
            &seen,
            serving
                .ok_or_else(|| format!("{} has stopped again. Start it, and repeat this command", builder.name()))?,
        )
        .await
    }

    /// Repeats the survey for a few seconds, until it `is_settled`.
    async fn survey_until(&self, earlier: &[Seen], is_settled: impl Fn(&[Seen]) -> bool) -> Vec<Seen> {
        let deadline = Instant::now() + SETTLING;
        loop {
            let seen = self.asker.survey(earlier).await;
            if is_settled(&seen) || Instant::now() >= deadline {
                return seen;
            }
            sleep(POLL_PAUSE).await;
        }
    }

    /// Has a member look at the backup or the file, and shows the result. `None`: nobody knows of one.
    async fn inspect<'a>(&self, seen: &'a [Seen]) -> Result<Option<Inspected<'a>>, String> {
        let Options { from, to, order, .. } = &self.options;
        let named = from.as_ref().filter(|from| from.contains('/') && seen.iter().all(|member| member.name() != *from));
        // A member with data knows where the backup went, even if that is not in its flags.
        let mut knowing: Vec<&Seen> = seen.iter().collect();
        knowing.sort_by_key(|member| std::cmp::Reverse(member.holding().map(|holding| (holding.term, holding.index))));
        let known = knowing
            .iter()
            .filter_map(|member| member.reply())
            .map(|reply| &reply.backup_url)
            .find(|url| !url.is_empty());
        let Some(place) = named.or(known) else { return Ok(None) };

        let (revision, unix_s) = match to {
            Some(Target::Revision(revision)) => (*revision, 0),
            Some(Target::Time(unix_s)) => (0, (*unix_s).max(1)),
            Some(Target::End) | None => (0, 0),
        };
        let source = RecoverySource { place: place.clone(), order: order.clone(), revision, unix_s };
        let mut first_failure = None;
        for reader in seen.iter().filter(|member| member.answer.is_ok()) {
            match self.asker.ask(&reader.member, Some(Step::Inspect(source.clone()))).await {
                Ok(reply) => {
                    let holding = reply.inspected.unwrap_or_default();
                    say(&format!(
                        "{BACKUP}: {place}: {}",
                        if holding.index == 0 { "a snapshot file".to_owned() } else { describe(&holding) }
                    ));
                    holding.notes.iter().for_each(|note| say(&format!("  {note}")));
                    return Ok(Some(Inspected { reader, source, holding }));
                }
                Err(reason) => {
                    first_failure.get_or_insert(format!("{} cannot use {place}: {reason}", reader.name()));
                }
            }
        }
        say(&format!("{BACKUP}: {}", first_failure.unwrap_or_default()));
        Err(format!("{place} cannot be used"))
    }

    /// Chooses the data, says what that means, and returns the member that builds the new history.
    fn plan<'a>(
        &self,
        seen: &'a [Seen],
        inspected: Result<Option<Inspected<'a>>, String>,
    ) -> Result<(&'a Seen, RecoveryPlan), String> {
        let mut candidates = choice::survivors(seen);
        let backup = inspected.as_ref().ok().and_then(Option::as_ref);
        let (survivor_count, of_backup) =
            (candidates.len(), backup.map(|backup| Candidate { name: BACKUP, holding: &backup.holding }));
        candidates.extend(of_backup);

        let Options { from, to, .. } = &self.options;
        let chosen = match (from.as_deref(), &inspected) {
            (Some(name), _) if seen.iter().any(|member| member.name() == name) => {
                let survivor = candidates[..survivor_count].iter().find(|candidate| candidate.name == name);
                let survivor = survivor.ok_or_else(|| format!("{name} has no data, or does not answer"))?;
                if to.is_some() {
                    return Err("--to names a moment of a backup. A member has only its newest one".to_owned());
                }
                *survivor
            }
            (Some(name), _) if name != BACKUP && !name.contains('/') => {
                return Err(format!(
                    "--from={name} names no member. A backup needs its URL, and a file its whole path"
                ));
            }
            (None, Err(reason)) if to.is_none() && survivor_count > 0 => {
                let name = choice::newest(&candidates)?.name;
                return Err(format!("{reason}, and may have newer data. To go on without it, add --from={name}"));
            }
            (_, Err(reason)) => return Err(reason.clone()),
            (None, _) if to.is_none() => choice::newest(&candidates)?,
            _ => of_backup.ok_or("no member knows of a backup: give its URL with --from")?,
        };

        let from_backup = backup.filter(|backup| std::ptr::eq(chosen.holding, &backup.holding));
        let survivor =
            seen.iter().find(|member| member.holding().is_some_and(|holding| std::ptr::eq(chosen.holding, holding)));
        let builder = from_backup.map(|backup| backup.reader).or(survivor).expect("each candidate is one of the two");
        let holdings = || candidates.iter().map(|candidate| candidate.holding);
        let history_of = |candidate: &Candidate<'_>| candidate.holding.history.map_or(0, |history| history.id);
        let voters = votes::voters(seen, [builder.name()]);
        let displaced = seen.iter().filter(|member| member.answer.is_err() && votes::include_replica(seen, &voters));
        let plan = RecoveryPlan {
            invited: votes::invited(seen.iter().filter(|member| member.name() != builder.name()), &voters),
            displaced: displaced.map(|member| member.name().to_owned()).collect(),
            witnessed: candidates[..survivor_count].iter().map(history_of).collect(),
            taken_history: history_of(&chosen),
            source: from_backup.map(|backup| backup.source.clone()),
            known_revision: holdings().map(|holding| holding.revision.max(holding.highest_revision)).max().unwrap_or(0),
            known_term: holdings().map(|holding| holding.term.max(holding.current_term)).max().unwrap_or(0),
            lock_pause_s: (self.options.lock_pause.as_secs().cast_signed() - choice::leaderless_s(seen)).max(0),
        };
        report::losses(seen, &candidates, chosen, to.is_some_and(|to| to != Target::End));
        report::rivals(seen);
        report::votes(seen, &voters);
        report::spare_vote(seen, builder);
        Ok((builder, plan))
    }

    fn ensure_askable(&self) -> Result<(), String> {
        let can_ask = self.options.is_agreed || std::io::stdin().is_terminal();
        can_ask.then_some(()).ok_or_else(|| "nobody to ask: say --yes to go on. Nothing was changed".to_owned())
    }

    fn agree(&self, question: &str) -> Result<(), String> {
        self.ensure_askable()?;
        if self.options.is_agreed {
            return Ok(());
        }

        let mut answer = String::new();
        let asked = write!(std::io::stdout(), "{question} [y/N] ").and_then(|()| std::io::stdout().flush());
        asked.and_then(|()| std::io::stdin().read_line(&mut answer)).map_err(|error| error.to_string())?;
        matches!(answer.trim(), "y" | "Y" | "yes").then_some(()).ok_or_else(|| "nothing was changed".to_owned())
    }

    /// Returns when the member has built the new history beside its data.
    async fn prepare(&self, builder: &Seen, plan: RecoveryPlan) -> Result<(), String> {
        let failed =
            |reason: String| format!("{} cannot prepare the data: {reason}. Nothing was changed", builder.name());
        let (mut step, mut reported) = (Some(Step::Prepare(plan)), Instant::now());
        loop {
            let reply = self.asker.ask(&builder.member, step.take()).await.map_err(failed)?;
            let job = reply.job.filter(|job| job.run == self.asker.run());
            let job = job.ok_or_else(|| failed("it has restarted, or joined a cluster".to_owned()))?;
            if job.is_ready || !job.failure.is_empty() {
                job.notes.iter().for_each(|note| say(note));
                return if job.is_ready { Ok(()) } else { Err(failed(job.failure)) };
            }

            if reported.elapsed() >= REPORT_PAUSE {
                reported = Instant::now();
                say(&format!("{} is still copying: {} bytes or records so far", builder.name(), job.progress));
            }
            sleep(POLL_PAUSE).await;
        }
    }

    /// The preparation and the operator may have taken long.
    async fn ensure_still_lost(&self, earlier: &[Seen]) -> Result<(), String> {
        let seen = self.asker.survey(earlier).await;
        choice::ensure_lost(&seen, &self.options.lost)?;

        let is_rival = |member: &&Seen| {
            member.reply().and_then(|reply| reply.job.as_ref()).is_some_and(|job| job.run != self.asker.run())
        };
        seen.iter().find(is_rival).map_or(Ok(()), |member| {
            Err(format!("another recovery is under way on {}. This one changed nothing", member.name()))
        })
    }

    async fn switch(&self, member: &Seen, step: Step) -> Result<(), String> {
        let reply = self
            .asker
            .ask(&member.member, Some(step))
            .await
            .map_err(|reason| format!("{}: {reason}", member.name()))?;
        if !reply.kept_in.is_empty() {
            say(&format!("{} keeps its old data in {}", member.name(), reply.kept_in));
        }
        Ok(())
    }

    async fn await_leader(&self, member: &Member) -> Result<(), String> {
        let deadline = Instant::now() + START_WAIT;
        while !self.asker.ask(member, None).await.is_ok_and(|reply| reply.has_leader) {
            if Instant::now() >= deadline {
                return Err(format!(
                    "{} does not serve yet. Look at its log, and repeat this command when it does",
                    member.name
                ));
            }
            sleep(POLL_PAUSE).await;
        }
        Ok(())
    }

    /// A quorum serves. If a recovery has made it, the members that were left behind may follow.
    async fn finish_earlier(&self, seen: &[Seen], serving: &Seen) -> Result<(), String> {
        // Of two clusters that serve, only a recovered one may take in the members of the other, once they have no leader.
        let is_recovered = |member: &&Seen| {
            member.holding().and_then(|holding| holding.history).is_some_and(|history| history.is_recovery)
        };
        let serving = seen.iter().filter(|member| member.has_leader()).find(is_recovered).unwrap_or(serving);
        let strangers = choice::strangers(seen, serving);
        let list = names(strangers.iter().copied(), ", ");
        // Members without data may know only machines that are lost.
        if strangers.is_empty() && is_recovered(&serving) && !choice::placeless(seen, serving).is_empty() {
            let list = names(choice::placeless(seen, serving), ", ");
            say(&format!("\nThe recovered cluster serves. Without data, and not in it: {list}"));
            return self.gather_if_agreed("Have them join?", seen, serving).await;
        }
        if strangers.is_empty() {
            return Err(format!(
                "{} has a leader, so a quorum serves and needs no recovery. Nothing was changed",
                serving.name()
            ));
        }
        if strangers.iter().any(|stranger| stranger.has_leader()) || !is_recovered(&serving) {
            return Err(format!(
                "{} has a leader, and the data of {list} is of another history. Stop the members with the data that you do not want, \
                 start them with empty data folders, and repeat this command. Nothing was changed",
                serving.name()
            ));
        }

        if self.options.from.is_some() || self.options.to.is_some() {
            return Err(format!(
                "the recovered cluster serves, so --from and --to do not apply. Leave them out to have {list} join it"
            ));
        }

        say(&format!(
            "\nThe recovered cluster serves. The data of {list} is of another history, and is not part of it."
        ));
        report::later_writes(&strangers, serving);
        self.gather_if_agreed("Put that data aside, and join the cluster?", seen, serving).await
    }

    async fn gather_if_agreed(&self, question: &str, seen: &[Seen], serving: &Seen) -> Result<(), String> {
        report::votes(seen, &votes::after_joining(seen, serving));
        if self.options.is_dry_run {
            return Ok(());
        }
        self.agree(question)?;
        self.gather(seen, serving).await
    }

    /// Has the members with old data give way, and waits until all that answer have their place.
    async fn gather(&self, seen: &[Seen], serving: &Seen) -> Result<(), String> {
        let unfinished = |reason: String| format!("{reason}. {} serves; repeat this command", serving.name());
        let voters = votes::after_joining(seen, serving);
        for invited in votes::invited(choice::placeless(seen, serving), &voters) {
            let name = invited.name.clone();
            let answer = self.asker.ask(&serving.member, Some(Step::Invite(invited))).await;
            answer.map_err(|reason| unfinished(format!("cannot add {name}: {reason}")))?;
        }
        for stranger in choice::strangers(seen, serving) {
            self.switch(stranger, Step::GiveWay(true)).await.map_err(unfinished)?;
        }

        let deadline = Instant::now() + JOIN_WAIT;
        let mut waiting: Vec<&Seen> = seen.iter().filter(|member| member.answer.is_ok()).collect();
        while !waiting.is_empty() && Instant::now() < deadline {
            sleep(POLL_PAUSE).await;
            let table = self.asker.ask(&serving.member, None).await.map(|reply| reply.members).unwrap_or_default();
            let serves = |name: &str| {
                table
                    .iter()
                    .any(|member| member.name == name && !is_plain_learner(member) && !member.client_ur_ls.is_empty())
            };
            waiting.retain(|member| !serves(member.name()));
        }

        say("The cluster serves again.");
        if !waiting.is_empty() {
            say(&format!("Still joining: {}. Their logs say what they wait for.", names(waiting, ", ")));
        }
        report::absent(seen, &voters);
        if serving.reply().is_some_and(|reply| !reply.is_auto) {
            say("Members can only join by themselves if all run with --initial-cluster-state=auto.");
        }
        Ok(())
    }
}
