//! Takes the steps of a plan. Before each one, it reads the machines and the cluster again, and asks the planner.

use super::cluster::Cluster;
use super::deadline::Deadline;
use super::options::Options;
use super::paths::{backup_directory, data_directories};
use super::plan::{Activation, MemberState, Plan, Planner, Record, Refusal, Scope, Step};
use super::record::{self, Progress};
use super::target::{Target, is_certificate};
use crate::directory::Directory;
use crate::update::USERS_FILE;
use anyhow::{Context, bail, ensure};
use quorate_cli_common::survey::{Role, Survey};
use std::time::Duration;

/// The members begin or move their backup by themselves, once all have tested its destination.
const BACKUP_START_TIMEOUT: Duration = Duration::from_secs(30);
/// The longest time for which NFS caches a directory by default.
const SHARING_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct Run<'a> {
    pub(super) directory: &'a Directory,
    pub(super) config_dir: &'a str,
    pub(super) options: &'a Options,
    pub(super) record: Record,
    pub(super) recorded: Progress,
    /// This field is dropped before `targets`: with ssh's `ControlMaster`, a machine's connection ends only after its tunnel.
    pub(super) cluster: Cluster,
    pub(super) targets: Vec<Target>,
    pub(super) survey: Survey,
    /// Whether the directory of the backup is new. Otherwise, a missing one means that its storage is not mounted.
    pub(super) makes_backup_directory: bool,
}

impl Run<'_> {
    pub(super) fn carry_out(&mut self, plan: &Plan) -> anyhow::Result<()> {
        if self.makes_backup_directory {
            self.make_backup_directory()?;
        }
        if plan.is_bootstrap {
            record::write_bootstrapping(self.directory)?;
            self.record = Record::Bootstrapping;
        }

        // The files that an older release has deployed are noted too, so that they can be deleted later.
        for target in &self.targets {
            let Some(remote) = &target.remote else { continue };
            self.directory.add_deployed_names(target.name(), remote.deployed.iter().map(String::as_str))?;
        }

        let mut remaining = Vec::new();
        for &step in &plan.steps {
            match step {
                Step::Reload(member) => self.reload(member)?,
                Step::Install(member) => {
                    self.install(member)?;
                    println!("{} has its files", self.targets[member].name());
                }
                Step::Activate(member) => remaining.push(member),
            }
        }
        if self.options.intent.scope != Scope::Everything {
            return Ok(());
        }

        while !remaining.is_empty() {
            let member = self.await_next(&remaining)?;
            self.activate(member)?;
            remaining.retain(|other| *other != member);
        }
        self.finish(plan)
    }

    /// Creates the directory on one machine. If another one does not see it, the storage is not shared or not mounted.
    fn make_backup_directory(&self) -> anyhow::Result<()> {
        let mut remotes = self
            .targets
            .iter()
            .filter_map(|target| Some((target.name(), target.remote.as_ref()?, backup_directory(&target.wanted)?)));
        let Some((creator, first, path)) = remotes.next() else { return Ok(()) };
        let is_new = !first.machine.is_directory(path)?;
        first.machine.add_user(None)?;
        first.machine.make_directory(path).with_context(|| format!("cannot create {path}"))?;

        // A client of NFS may remember for a while that the directory is missing.
        let mut deadline = Deadline::after(SHARING_TIMEOUT.min(self.options.wait));
        for (name, remote, path_there) in remotes {
            let reason = format!("{creator} has {path}, but the machine of {name} does not see it");
            while !remote.machine.is_directory(path_there)? {
                if !deadline.pause(&reason) {
                    is_new.then(|| first.machine.remove_empty_directory(path)).transpose()?;
                    bail!("{reason}. Mount the same storage on all machines. No member was changed");
                }
            }
        }
        Ok(())
    }

    /// Reads the cluster, and then the machines, so that the locks are proved last.
    fn observe(&mut self) -> anyhow::Result<Vec<MemberState>> {
        self.survey = self.cluster.survey()?;
        self.targets.iter_mut().try_for_each(Target::refresh)?;
        let members: Vec<MemberState> = self.targets.iter().map(Target::state).collect();
        self.planner(&members).ensure_own_cluster()?;
        Ok(members)
    }

    fn planner<'a>(&'a self, members: &'a [MemberState]) -> Planner<'a> {
        Planner { intent: &self.options.intent, record: self.record, members, survey: &self.survey }
    }

    /// Waits until the next of these members may be started or restarted, and returns it.
    fn await_next(&mut self, candidates: &[usize]) -> anyhow::Result<usize> {
        let mut deadline = Deadline::after(self.options.wait);
        loop {
            let members = self.observe()?;
            let planner = self.planner(&members);
            let member = candidates.iter().copied().min_by_key(|&member| planner.rank(Step::Activate(member)));
            let member = member.expect("the callers name at least one");
            let Err(blocker) = planner.may_activate(member) else { return Ok(member) };

            let refusal = Refusal::Blocked {
                name: members[member].name.clone(),
                verb: planner.activation(member).verb(),
                blocker,
            };
            ensure!(deadline.pause(&refusal.to_string()), refusal);
        }
    }

    fn activate(&mut self, member: usize) -> anyhow::Result<()> {
        // An installation takes seconds, in which another member may have failed.
        if self.install(member)? && self.targets[member].remote()?.facts.is_running() {
            self.await_next(&[member])?;
        }

        let members: Vec<MemberState> = self.targets.iter().map(Target::state).collect();
        let (activation, had_quorum) = (self.planner(&members).activation(member), self.survey.has_quorum());
        let name = &members[member].name;
        // The name may have been removed, and the members of an adopted cluster add nobody by themselves.
        if activation == Activation::Join
            && had_quorum
            && let Err(error) = self.cluster.allow_member(&self.survey, name)
        {
            // Other members join without this, and the wait below shows the log of one that cannot.
            eprintln!("Warning: {error:#}");
        }
        self.targets[member]
            .remote()?
            .machine
            .restart(self.targets[member].old_unit())
            .with_context(|| format!("{name} cannot be {}", activation.verb()))?;

        // Without a quorum, a member can become healthy only together with others, so that is checked at the end.
        if !had_quorum {
            println!("{name} is {}", activation.verb());
            return Ok(());
        }
        self.await_health(&[member], activation == Activation::Join)?;
        println!(
            "{name} {} healthy",
            if activation == Activation::Join {
                "has joined, and is".to_owned()
            } else {
                format!("is {} and", activation.verb())
            }
        );
        Ok(())
    }

    fn reload(&mut self, member: usize) -> anyhow::Result<()> {
        let (remote, name) = (self.targets[member].remote()?, self.targets[member].name().to_owned());
        // Otherwise the unit changes together with the configuration that it fits.
        if !remote.needs_restart() && (!remote.drop_ins.is_empty() || remote.needs_enabling) {
            remote.machine.install_unit(&remote.drop_ins)?;
            remote.needs_enabling.then(|| remote.machine.enable()).transpose()?;
            println!("{name} has its unit");
        }
        if remote.changed.keys().any(|name| is_certificate(name)) {
            self.install_files(member, is_certificate)?;
            println!("{name} has its certificates");
        }
        Ok(())
    }

    /// Installs all that the machine lacks. Returns whether that was anything.
    fn install(&mut self, member: usize) -> anyhow::Result<bool> {
        let target = &self.targets[member];
        let (remote, name) = (target.remote()?, target.name());
        let differs = !remote.changed.is_empty() || remote.needs_restart();
        if differs && remote.facts.is_running() {
            remote.machine.mark_restart_due()?;
        }
        remote.machine.add_user(backup_directory(&target.wanted))?;
        if let Some(update) = &remote.update {
            remote
                .machine
                .install_release(update.is_package, self.options.wait)
                .with_context(|| format!("cannot install the release of {name}"))?;
        }

        for path in data_directories(&target.wanted).filter(|_| !remote.has_data) {
            remote.machine.make_directory(path).with_context(|| format!("cannot create {path}"))?;
        }
        self.install_files(member, |_| true)?;

        // In this order, a reboot never finds a unit or a configuration that names a missing file.
        let remote = self.targets[member].remote()?;
        remote.machine.install_unit(&remote.drop_ins)?;
        remote.machine.remove_files(self.config_dir, &remote.obsolete)?;
        Ok(differs)
    }

    /// Installs those of a member's changed files that `is_chosen` accepts.
    fn install_files(&mut self, member: usize, is_chosen: fn(&str) -> bool) -> anyhow::Result<()> {
        let Target { entry, files, remote: Some(remote), .. } = &mut self.targets[member] else { return Ok(()) };
        let names: Vec<&str> = remote.changed.keys().map(String::as_str).filter(|name| is_chosen(name)).collect();

        // The history must also list the files that the operator has put into the member's directory.
        self.directory.add_to_history(&entry.name, names.iter().map(|name| files[*name].as_slice()))?;
        self.directory.add_deployed_names(&entry.name, names.iter().copied())?;
        let installing = remote.machine.install_files(self.config_dir, &names);
        installing.with_context(|| format!("cannot install the files of {}", entry.name))?;
        remote.changed.retain(|name, _| !is_chosen(name));
        Ok(())
    }

    /// Waits until these members are healthy. A member that `must_join` has to get its vote, unless it is a replica.
    fn await_health(&mut self, members: &[usize], must_join: bool) -> anyhow::Result<()> {
        let mut deadline = Deadline::after(self.options.wait);
        loop {
            self.observe()?;
            let targets = || members.iter().map(|&member| &self.targets[member]);
            let failed =
                targets().find(|target| target.remote.as_ref().is_some_and(|remote| remote.facts.has_failed()));
            let problem = match failed {
                Some(target) => Some((target, "its service has failed".to_owned())),
                None => targets().find_map(|target| Some((target, self.problem_of(target.name(), must_join)?))),
            };
            let Some((target, problem)) = problem else { return Ok(()) };

            let reason = format!("{} is not healthy: {problem}", target.name());
            if failed.is_some() || !deadline.pause(&reason) {
                bail!(
                    "{reason}. Correct the cause, and repeat the command. Its log ends with:\n{}",
                    target.remote()?.machine.log().trim_end()
                );
            }
        }
    }

    fn problem_of(&self, name: &str, must_join: bool) -> Option<String> {
        match self.survey.member(name) {
            None if self.survey.members.is_empty() => Some(format!(
                "no member answers: {}. If only ssh reaches them, pass --tunnel",
                self.survey.failure_text()
            )),
            None => Some("it has not joined".to_owned()),
            // A learner serves no linearizable read, so an answer has to do.
            Some(member) if member.role == Role::Learner && member.used_and_quota_bytes.is_some() => {
                must_join.then(|| "it is still a learner".to_owned())
            }
            Some(member) => member.health.problem().map(str::to_owned),
        }
    }

    /// Reads the result back, and completes a bootstrap.
    fn finish(&mut self, plan: &Plan) -> anyhow::Result<()> {
        let chosen: Vec<usize> = (0..self.targets.len()).filter(|&member| self.targets[member].is_chosen).collect();
        self.await_health(&chosen, false)?;

        if plan.is_bootstrap && self.directory.has(USERS_FILE) {
            let users = self.cluster.apply_users(&self.survey, &self.directory.show(USERS_FILE))?;
            println!("Authentication is on, with the users {}", users.join(", "));
        }
        let progress = self.cluster.progress(&self.survey)?.context("cannot read whether authentication is enabled")?;
        progress.ensure_not_behind(self.recorded, self.directory)?;
        let is_news = *plan != Plan::default() || self.recorded.has_authentication != progress.has_authentication;
        if let Some(&(_, id)) = self.survey.cluster_ids.first().filter(|_| is_news || self.record == Record::Nothing) {
            record::write_cluster(self.directory, id, progress)?;
        }

        if !progress.has_authentication {
            let mut open = "authentication is off".to_owned();
            if self.directory.has(USERS_FILE) {
                open += &format!(". `quorate ctl auth apply {}` enables it", self.directory.show(USERS_FILE));
            }
            ensure!(!self.options.intent.may_bootstrap, "the cluster was bootstrapped before, and {open}");
            eprintln!("Warning: {open}.");
        }
        self.report_versions(&chosen)?;
        let backup = self.check_backup(!plan.steps.is_empty());
        for warning in self.cluster.warnings(&self.survey) {
            eprintln!("{warning}");
        }
        backup
    }

    fn report_versions(&self, chosen: &[usize]) -> anyhow::Result<()> {
        let mut versions: Vec<(&str, Vec<&str>)> = Vec::new();
        for target in chosen.iter().map(|&member| &self.targets[member]) {
            let remote = target.remote()?;
            let running = remote.facts.running_version.as_deref().unwrap_or("of an unknown release");
            if let Some(update) = remote.update.as_ref().filter(|update| !update.version.starts_with(running)) {
                bail!(
                    "{} runs Quorate {running}, and not {}. Check the ExecStart of its unit",
                    target.name(),
                    update.version
                );
            }
            match versions.iter_mut().find(|(version, _)| *version == running) {
                Some((_, names)) => names.push(target.name()),
                None => versions.push((running, vec![target.name()])),
            }
        }
        for (version, names) in versions {
            println!("Healthy with Quorate {version}: {}", names.join(", "));
        }
        Ok(())
    }

    /// Fails if the backup is not where the configuration says, because empty members look for it only there.
    fn check_backup(&self, has_changed: bool) -> anyhow::Result<()> {
        let Some(url) = self.targets.iter().find_map(|target| target.wanted.string("quorate-backup-to")) else {
            return Ok(());
        };
        let limit = if has_changed { BACKUP_START_TIMEOUT.min(self.options.wait) } else { Duration::ZERO };
        let mut deadline = Deadline::after(limit);
        let reason = format!("the backup does not run to {url}");
        loop {
            let running_to = self.cluster.backup_destination(&self.survey);
            if matches!(&running_to, Ok(Some(place)) if is_same_place(place, url)) {
                return Ok(());
            }
            if deadline.pause(&reason) {
                continue;
            }

            // The operator may have stopped the backup on purpose.
            let advice = format!("`quorate ctl backup start {url}` starts it, or says why it cannot");
            ensure!(
                running_to?.is_none() && !self.makes_backup_directory,
                "{reason}, so members that lose all their data would bootstrap an empty cluster. {advice}"
            );
            eprintln!("Warning: {reason}. {advice}.");
            return Ok(());
        }
    }
}

fn is_same_place(one: &str, other: &str) -> bool {
    let [one, other] = [one, other].map(|url| url.trim_start_matches("file://").trim_end_matches('/'));
    one == other
}
