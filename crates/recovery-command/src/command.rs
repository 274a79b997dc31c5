//! The steps of `quorate recover`: it queries the members, lets `quorate-recovery-rules` make a plan, and carries the plan out.

use super::error::CommandError;
use super::options::{self, HELP, Options};
use super::rpc_client::RecoveryClient;
use super::terminal::{self, print_line, print_lines, printable};
use futures::future::join_all;
use quorate_backup::restore_plan::format_time;
use quorate_backup::target::Target;
use quorate_go_compat::secrets::redact;
use quorate_proto::etcdserverpb::Member;
use quorate_proto::quoratepb::recovery_request::Step;
use quorate_proto::quoratepb::{Destination, LivenessRequest, RecoveryPlan, RecoverySource};
use quorate_recovery_rules::compare::sample_indexes;
use quorate_recovery_rules::liveness::LivenessProbe;
use quorate_recovery_rules::member_report::{MemberReport, foreign_members, is_settled, names, unregistered_members};
use quorate_recovery_rules::peer_error::PeerError;
use quorate_recovery_rules::plan::{self, BACKUP, Candidate, Plan};
use quorate_recovery_rules::preconditions::{self, RecoveryAction, ensure_may_recover};
use quorate_recovery_rules::refusal::UnusableBackup;
use quorate_recovery_rules::{summary, votes};
use quorate_store::meta::members::is_plain_learner;
use std::collections::BTreeSet;
use std::io::Write;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// The step that discards a prepared timeline.
const CANCEL: Step = Step::Begin(false);

/// The interval at which a busy member is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The interval at which the backup destination is checked for signs of life.
const PROBE_INTERVAL: Duration = Duration::from_secs(3);
/// The interval between two lines of progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// A step that takes longer than this is announced.
const ANNOUNCE_AFTER: Duration = Duration::from_secs(3);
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
            eprintln!("Error: {}\nSee quorate recover --help.", redact(&reason.to_string()));
            return 2;
        }
    };

    let run = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.map_err(CommandError::Runtime)?.block_on(async {
            let client = RecoveryClient::new(&config, &options.flags).map_err(CommandError::PeerTls)?;
            Recovery { client, options }.run().await
        })
    };
    let Err(error) = run() else { return 0 };
    let _ = writeln!(std::io::stderr(), "Error: {}", printable(&redact(&error.to_string())));
    1
}

struct Recovery {
    client: RecoveryClient,
    options: Options,
}

impl Recovery {
    async fn run(mut self) -> Result<(), CommandError> {
        let found = self.collect_reports_until(&[], SETTLE_TIMEOUT, is_settled).await;
        let mut flags = self.options.flags.with_earlier_drills(&found);

        // A dry run takes no step that changes a member, so it may show what a recovery with --fence would do.
        let mut unfenced = BTreeSet::new();
        if self.options.is_dry_run && flags.may_replace_serving() && !flags.is_drill {
            let serving = found.iter().filter(|member| member.has_leader()).map(MemberReport::fence_id);
            unfenced.extend(serving.filter(|&id| id != 0 && !flags.fences(id)));
            flags.may_fence.extend(&unfenced);
        }

        self.client.set_fenced(flags.may_fence.clone());
        self.options.flags = flags;
        let outcome = self.recover(found).await;
        for id in unfenced {
            print_line(&format!("The cluster serves. To stop it and replace its data, add --fence={id:016x}"));
        }
        outcome
    }

    async fn recover(&self, found: Vec<MemberReport>) -> Result<(), CommandError> {
        let flags = &self.options.flags;
        let reports = flags.without_lost(found.clone());
        print_lines(summary::members(&reports));
        if let RecoveryAction::JoinRemaining(serving) = preconditions::choose_action(&reports, flags)? {
            return self.finish_earlier(&reports, serving).await;
        }

        // The operator sees what the backup holds even if the recovery is then refused.
        self.client.set_sample_indexes(sample_indexes(reports.iter().filter_map(MemberReport::data_summary)));
        let backup = if flags.is_undo { Ok(None) } else { self.inspect_backup(&reports).await };
        ensure_may_recover(&found, flags)?;

        let of_backup = backup.iter().flatten().map(|backup| &backup.data_summary);
        self.client
            .set_sample_indexes(sample_indexes(reports.iter().filter_map(MemberReport::data_summary).chain(of_backup)));
        let sampled = self.client.with_samples(&reports).await;
        let plan = match flags.is_undo {
            true => plan::undo(&sampled, flags, self.inspect_kept(&sampled).await?),
            false => plan::recovery(&sampled, flags, backup),
        }?;

        print_lines(summary::consequences(&reports, flags, &plan));
        print_lines(self.options.to.and_then(restore_point));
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
            let _ = self.client.call(&builder.member, Some(CANCEL)).await;
            return Err(error);
        }
        self.await_leader(builder).await?;

        // A member closes its port for a moment when it joins.
        let are_back = |now: &[MemberReport]| {
            reports.iter().zip(now).all(|(then, now)| then.answer.is_err() || now.answer.is_ok())
        };
        let reports = flags.without_lost(self.collect_reports_until(&reports, RESTART_TIMEOUT, are_back).await);
        let serving = reports.iter().find(|member| member.name() == builder.name() && member.has_leader());
        let serving = serving.ok_or_else(|| CommandError::StoppedAgain { member: builder.name().to_owned() })?;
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
    async fn inspect_backup<'a>(&self, reports: &'a [MemberReport]) -> Result<Option<Candidate<'a>>, UnusableBackup> {
        let Some(source) = backup_source(&self.options, reports) else { return Ok(None) };
        let destination = source.destination.clone();

        let mut first_failure = None;
        // If the operator has chosen a member's data, the backup only shows what is lost, and one attempt is enough.
        let is_chosen = |member: &&MemberReport| self.options.flags.from.as_deref() == Some(member.name());
        let chosen = reports.iter().find(is_chosen);
        for member in reports.iter().filter(|member| member.answer.is_ok() && (chosen.is_none() || is_chosen(member))) {
            let inspection = self.client.call(&member.member, Some(Step::Inspect(source.clone())));
            match announcing(&format!("{} to read {destination}", member.name()), inspection).await {
                Ok(reply) => {
                    let (data_summary, label) =
                        (reply.inspected.unwrap_or_default(), format!("{BACKUP}: {destination}"));
                    match data_summary.index {
                        0 => print_line(&format!("{label}: a snapshot file")),
                        _ => print_lines(summary::data(&label, &data_summary)),
                    }
                    return Ok(Some(Candidate { member, source: Some(source), data_summary }));
                }
                Err(reason) => {
                    first_failure.get_or_insert(format!("{} cannot use {destination}: {reason}", member.name()));
                }
            }
        }
        print_lines(first_failure.map(|failure| format!("{BACKUP}: {failure}")));
        Err(UnusableBackup { destination })
    }

    /// Shows and returns the data that the members have put aside in their last recovery.
    async fn inspect_kept<'a>(&self, reports: &'a [MemberReport]) -> Result<Vec<Candidate<'a>>, CommandError> {
        let source = RecoverySource { is_set_aside: true, ..RecoverySource::default() };
        let mut kept = Vec::new();
        for member in reports.iter().filter(|member| member.timeline().is_recovery && !member.is_superseded()) {
            let reply = self.client.call(&member.member, Some(Step::Inspect(source.clone()))).await;
            let failed = |error| CommandError::KeptDataUnreadable { member: member.name().to_owned(), error };
            if let Some(data_summary) = reply.map_err(failed)?.inspected {
                print_lines(summary::data(&format!("{} keeps", member.name()), &data_summary));
                kept.push(Candidate { member, source: Some(source.clone()), data_summary });
            }
        }
        Ok(kept)
    }

    /// Probes the old cluster, builds the new timeline, and restarts the building member on it.
    async fn begin(&self, reports: &[MemberReport], plan: &Plan<'_>) -> Result<(), CommandError> {
        let (flags, builder) = (&self.options.flags, plan.chosen.member);
        let prober = plan.prober();
        let claim = LivenessRequest { claim: self.client.run_id(), ..plan.probe_request.clone() };
        let mut probe =
            LivenessProbe::new(reports, flags, &claim, self.probe_destinations(prober, &plan.probe_request).await?);
        // Claims are left only if some timeline must be silent. A cluster that `--fence` names would ignore its notice if it had
        // failed to answer a claim.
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
        let switched = self.switch(builder, Step::Begin(true)).await;
        switched.map_err(|error| CommandError::SwitchFailed { member: builder.name().to_owned(), error })
    }

    async fn probe_destinations(
        &self,
        prober: &MemberReport,
        probe_request: &LivenessRequest,
    ) -> Result<Vec<Destination>, CommandError> {
        if probe_request.urls.is_empty() {
            return Ok(Vec::new());
        }
        let probe = self.client.call(&prober.member, Some(Step::ProbeLiveness(probe_request.clone())));
        let reply = announcing(&format!("{} to read {}", prober.name(), probe_request.urls.join(", ")), probe).await;
        let failed = |error| CommandError::ProbeFailed { member: prober.name().to_owned(), error };
        Ok(reply.map_err(failed)?.destinations)
    }

    /// Returns when the member has built the new timeline beside its data.
    async fn prepare(&self, builder: &MemberReport, instructions: RecoveryPlan) -> Result<(), CommandError> {
        let failed = |error| CommandError::PrepareFailed { member: builder.name().to_owned(), error };
        let (mut step, mut reported) = (Some(Step::Prepare(instructions)), Instant::now());
        loop {
            let reply = self.client.call(&builder.member, step.take()).await.map_err(failed)?;
            let job = reply.job.filter(|job| job.run == self.client.run_id());
            let job = job.ok_or_else(|| CommandError::JobLost { member: builder.name().to_owned() })?;
            if job.is_ready || !job.failure.is_empty() {
                print_lines(job.notes);
                return if job.is_ready { Ok(()) } else { Err(failed(PeerError::Refused(job.failure))) };
            }

            if reported.elapsed() >= PROGRESS_INTERVAL {
                reported = Instant::now();
                print_line(&format!("{} is still copying: {} bytes or records so far", builder.name(), job.progress));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn ensure_still_lost(&self, earlier: &[MemberReport]) -> Result<(), CommandError> {
        let found = self.client.collect_reports(earlier).await;
        ensure_may_recover(&found, &self.options.flags)?;

        // A member on which another run has begun a timeline may not have its leader yet.
        for (then, now) in earlier.iter().zip(&found).filter(|(then, _)| then.answer.is_ok()) {
            let job = now.reply().and_then(|reply| reply.job.as_ref());
            let has_moved_on = now.data_summary().is_some() && now.timeline().first_term != then.timeline().first_term;
            if has_moved_on || job.is_some_and(|job| job.run != self.client.run_id()) {
                return Err(CommandError::ConcurrentRecovery { member: now.name().to_owned() });
            }
        }
        Ok(())
    }

    async fn switch(&self, member: &MemberReport, step: Step) -> Result<(), PeerError> {
        let reply = match self.client.call(&member.member, Some(step)).await {
            // A busy member may restart before its reply is out.
            Err(PeerError::Unreachable(_)) if self.has_switched(member).await => return Ok(()),
            reply => reply?,
        };
        if !reply.kept_in.is_empty() {
            print_line(&format!("{} keeps its old data in {}", member.name(), reply.kept_in));
        }
        Ok(())
    }

    /// Waits until a member answers without the id that it had. Returns `false` if it does not do so in time.
    async fn has_switched(&self, before: &MemberReport) -> bool {
        let deadline = Instant::now() + RESTART_TIMEOUT;
        while Instant::now() < deadline {
            let now =
                MemberReport { member: before.member.clone(), answer: self.client.call(&before.member, None).await };
            if now.answer.is_ok() && now.id() != before.id() {
                return true;
            }
            sleep(POLL_INTERVAL).await;
        }
        false
    }

    /// Returns when the builder leads the new timeline. Until its restart, it may still have a leader in the old one.
    async fn await_leader(&self, builder: &MemberReport) -> Result<(), CommandError> {
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            let now =
                MemberReport { member: builder.member.clone(), answer: self.client.call(&builder.member, None).await };
            if now.has_leader() && now.id() != builder.id() {
                return Ok(());
            }
            if Instant::now() >= deadline {
                return Err(CommandError::StartTimeout { member: builder.name().to_owned() });
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Finishes an earlier recovery, whose cluster serves: makes the members that were left behind join it.
    async fn finish_earlier(&self, reports: &[MemberReport], serving: &MemberReport) -> Result<(), CommandError> {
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
    async fn join_remaining(&self, reports: &[MemberReport], serving: &MemberReport) -> Result<(), CommandError> {
        let voters = votes::after_joining(reports, serving);
        for invited in votes::invited(unregistered_members(reports, serving), &voters) {
            let member = invited.name.clone();
            let answer = self.client.call(&serving.member, Some(Step::Invite(invited))).await;
            answer.map_err(|error| CommandError::InviteFailed { member, error, serving: serving.name().to_owned() })?;
        }

        // They switch at the same time, or the first one could rejoin the old quorum that the others still form.
        let foreign = foreign_members(reports, serving);
        let switched = join_all(foreign.iter().map(|member| self.switch(member, Step::SetDataAside(true)))).await;
        for (member, result) in foreign.iter().zip(switched) {
            let (member, serving) = (member.name().to_owned(), serving.name().to_owned());
            result.map_err(|error| CommandError::RejoinFailed { member, error, serving })?;
        }

        let deadline = Instant::now() + JOIN_TIMEOUT;
        let mut waiting: Vec<&MemberReport> = reports.iter().filter(|member| member.answer.is_ok()).collect();
        while !waiting.is_empty() && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
            let member_list =
                self.client.call(&serving.member, None).await.map(|reply| reply.members).unwrap_or_default();
            let serves = |member: &Member| !is_plain_learner(member) && !member.client_urls.is_empty();
            waiting.retain(|member| !member_list.iter().any(|listed| listed.name == member.name() && serves(listed)));
        }

        print_line(if self.options.flags.is_drill { "The copy serves." } else { "The cluster serves again." });
        if !waiting.is_empty() {
            print_line(&format!("Still joining: {}. Their logs say what they wait for.", names(waiting, ", ")));
        }
        print_lines(summary::absent(reports, &voters));
        if !serving.can_rejoin() && reports.len() > 1 {
            print_line(
                "With this release, members can only join by themselves if all run with --initial-cluster-state=auto.",
            );
        }
        Ok(())
    }
}

/// Waits for `work`, and says what the command waits for if that takes long.
async fn announcing<T>(what: &str, work: impl Future<Output = T>) -> T {
    let mut work = std::pin::pin!(work);
    match timeout(ANNOUNCE_AFTER, &mut work).await {
        Ok(done) => done,
        Err(_) => {
            print_line(&format!("Waiting for {what}"));
            work.await
        }
    }
}

/// Names the restore point of `--to`, which the line about the backup's end does not show.
fn restore_point(target: Target) -> Option<String> {
    match target {
        Target::Revision(revision) => Some(format!("Restore point: revision {revision}")),
        Target::Time(unix_s) => Some(format!(
            "Restore point: {}\n  Its revision is shown before the confirmation, but not in a dry run. The line `{BACKUP}:` above \
             shows where the backup ends",
            format_time(unix_s)
        )),
        Target::End => None,
    }
}

/// Returns the backup or the snapshot file to inspect: the one that `--from` names, or else the backup of the member with the newest
/// data that knows of one.
fn backup_source<'a>(options: &'a Options, reports: &'a [MemberReport]) -> Option<RecoverySource> {
    let Options { flags, to, series, configured_backup, .. } = options;
    let is_url_or_path = |from: &&String| from.contains('/') && reports.iter().all(|member| member.name() != *from);
    // A member with data knows where the backup went, even if that is not in its flags.
    let mut knowing: Vec<&MemberReport> = reports.iter().collect();
    knowing.sort_by_key(|member| {
        std::cmp::Reverse(member.data_summary().map(|data_summary| (data_summary.term, data_summary.index)))
    });
    // An earlier drill knows at most a backup of its own, so its source is the one in the configuration.
    let url_of = |member: &&'a MemberReport| match flags.replaces_drill_of(member) {
        true => Some(configured_backup),
        false => Some(&member.reply()?.backup_url),
    };
    // So is the source of a drill on a copy that was kept for good, which is then seen to be another cluster.
    let mut known = knowing.iter().filter_map(url_of).chain(flags.is_drill.then_some(configured_backup));
    let destination = flags.from.as_ref().filter(is_url_or_path).or_else(|| known.find(|url| !url.is_empty()))?;

    let (revision, unix_s) = match to {
        Some(Target::Revision(revision)) => (*revision, 0),
        Some(Target::Time(unix_s)) => (0, (*unix_s).max(1)),
        Some(Target::End) | None => (0, 0),
    };
    Some(RecoverySource {
        destination: destination.clone(),
        series: series.clone(),
        revision,
        unix_s,
        is_set_aside: false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::quoratepb::{DataSummary, RecoveryReply};

    /// `last_entry` is the term and the index of the member's data, if it has any.
    fn report(name: &str, backup_url: &str, last_entry: Option<(u64, u64)>) -> MemberReport {
        let data_summary = last_entry.map(|(term, index)| DataSummary { term, index, ..DataSummary::default() });
        let reply = RecoveryReply { data_summary, backup_url: backup_url.to_owned(), ..RecoveryReply::default() };
        MemberReport { member: Member { name: name.to_owned(), ..Member::default() }, answer: Ok(reply) }
    }

    fn destination(from: Option<&str>, reports: &[MemberReport]) -> Option<String> {
        let mut options = Options::default();
        options.flags.from = from.map(str::to_owned);
        backup_source(&options, reports).map(|source| source.destination)
    }

    #[test]
    fn the_member_with_the_newest_data_says_where_the_backup_is() {
        let reports = [
            report("empty", "/flag", None),
            report("longer", "/old", Some((2, 90))),
            report("newer", "/moved", Some((3, 50))),
            report("newest", "", Some((3, 60))),
        ];
        assert_eq!(destination(None, &reports).as_deref(), Some("/moved"));
        assert_eq!(destination(None, &reports[..1]).as_deref(), Some("/flag"));
        assert_eq!(destination(None, &reports[3..]), None);
    }

    #[test]
    fn from_names_a_destination_only_if_it_is_a_url_or_path_and_no_members_name() {
        let reports = [report("site/m1", "/known", None)];
        for (from, wanted) in [("s3://b/p", "s3://b/p"), ("/a.db", "/a.db"), (BACKUP, "/known"), ("site/m1", "/known")]
        {
            assert_eq!(destination(Some(from), &reports).as_deref(), Some(wanted), "{from}");
        }
    }

    #[test]
    fn the_time_0_is_not_mistaken_for_the_end() {
        let point = |to| {
            let options = Options { to: Some(to), ..Options::default() };
            backup_source(&options, &[report("m1", "/known", None)]).map(|source| (source.revision, source.unix_s))
        };
        let targets = [Target::End, Target::Revision(5), Target::Time(70), Target::Time(0)];
        assert_eq!(targets.map(point), [(0, 0), (5, 0), (0, 70), (0, 1)].map(Some));
    }
}
