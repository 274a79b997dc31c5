//! `quorate retire`: removes a member, and takes its machine out of service.
//!
//! Invariants: the machine changes only after a quorum has confirmed that its member is gone. Apart from the data, only files
//! that `deploy` has installed are deleted. The member's subdirectory is kept under [`RETIRED`], so the command can be repeated.

use super::cluster::Cluster;
use super::connection::Ssh;
use super::deadline::Deadline;
use super::options::Options;
use super::paths::{self, backup_directory, data_directories};
use super::plan::{MemberState, Planner, Record};
use super::preparation::{CHANGES_PENDING, choose, confirm, generate, inspect};
use super::process::Process;
use super::removal::entries_to_remove;
use super::target::{Remote, Target};
use super::{record, unit};
use crate::backup::{self, CREDENTIALS_FILE};
use crate::directory::{Directory, Files};
use crate::document::Document;
use crate::installed::is_example;
use crate::member::{MemberEntry, check_name};
use crate::sources::{CONFIG_FILE, distinct};
use crate::update::{self, RETIRED};
use anyhow::{Context, bail, ensure};
use quorate_cli_common::failure::Failure;
use quorate_cli_common::new_member::path;
use quorate_cli_common::survey::{Health, Member, Survey};
use quorate_go_compat::flags::Values;

struct Retirement<'a> {
    /// The tunnels must close first, as in a deployment.
    cluster: Cluster,
    leaving: Target,
    others: Vec<Target>,
    directory: &'a Directory,
    config_dir: &'a str,
    options: &'a Options,
    record: Record,
    deletes_data: bool,
}

pub(crate) fn retire(values: &Values) -> Result<(), Failure> {
    if values.words.len() != 2 {
        return Err(Failure::arguments("name the directory and one member: quorate retire DIRECTORY NAME"));
    }
    let mut options = Options::read_common(values)?;
    let name = options.chosen.remove(0);
    check_name(&name).map_err(Failure::arguments)?;
    let directory = Directory::open(path(&options.directory))?;
    let sources = generate(&directory)?;

    let mut targets = choose(&directory, &sources, &options)?;
    if sources.find(&name).is_none() {
        targets.push(read_retired(&directory, &name)?);
        targets.sort_by(|one, other| one.name().cmp(other.name()));
    }
    let index = targets.iter().position(|target| target.name() == name).expect("it was found or added");
    if let Some(heir) =
        targets.iter().find(|other| other.name() != name && other.entry.host == targets[index].entry.host)
    {
        return Err(Failure::failed(format!(
            "the machine of {name} is also that of {}. Nothing was changed",
            heir.name()
        )));
    }

    // No machine is indispensable here, because `removal` counts the locks.
    targets.iter_mut().for_each(|target| target.is_chosen = false);
    let mut ssh = Ssh::new(&options.ssh);
    inspect(&directory, &mut targets, &mut ssh, sources.config_dir(), &options)?;
    let mut retirement = Retirement {
        cluster: Cluster::new(&directory, &targets, options.uses_tunnel.then_some(&ssh))?,
        leaving: targets.remove(index),
        others: targets,
        directory: &directory,
        config_dir: sources.config_dir(),
        options: &options,
        record: record::read(&directory)?.0,
        deletes_data: values.is_set("delete-data"),
    };

    retirement.print_plan().with_context(|| format!("{name} cannot be retired"))?;
    if options.is_dry_run {
        return Err(Failure::new(CHANGES_PENDING, ""));
    }
    confirm(&options)?;
    Ok(retirement
        .carry_out()
        .with_context(|| format!("the retirement of {name} is unfinished, so repeat the command"))?)
}

fn read_retired(directory: &Directory, name: &str) -> anyhow::Result<Target> {
    let subdirectory = format!("{RETIRED}/{name}");
    let Some(text) = directory.read_if_present(&format!("{subdirectory}/{CONFIG_FILE}"))? else {
        bail!(
            "{} is not the directory of a member. Without it, follow \"Remove a member\" in operations.md",
            directory.show(name)
        );
    };
    let config = Document::read(&text)?;
    Target::read(directory, subdirectory, MemberEntry::read(name, &config)?, config)
}

impl Retirement<'_> {
    fn print_plan(&mut self) -> anyhow::Result<()> {
        let survey = self.observe()?;
        let entries = self.entries(&survey)?;
        if let Some(progress) = self.cluster.progress(&survey)? {
            progress.ensure_not_behind(record::read(self.directory)?.1, self.directory)?;
        }
        self.cluster.ensure_root(&survey)?;
        self.ensure_own_machine(&survey)?;

        let (name, host) = (self.leaving.name(), &self.leaving.entry.host);
        let voters = survey.voters().filter(|voter| entries.iter().all(|entry| entry.id != voter.id));
        let voters: Vec<&str> = voters.map(|voter| voter.name.as_str()).collect();
        match entries.is_empty() {
            true => println!("{name} is not a member of the cluster."),
            false => println!("Remove {name} from the cluster. These voters stay: {}", voters.join(", ")),
        }
        match &self.leaving.remote {
            None => println!("Leave {host} as it is, because it was not reached."),
            Some(remote) => {
                let units: Vec<&str> = [unit::NAME].into_iter().chain(self.leaving.old_unit()).collect();
                println!("On {host}:\n  stop and disable {}", units.join(" and "));
                if !remote.deployed.is_empty() {
                    println!("  delete from {}: {}", self.config_dir, remote.deployed.join(", "));
                }
                println!(
                    "  {} the data in {}",
                    if self.deletes_data { "DELETE" } else { "keep" },
                    self.data().join(" and ")
                );
            }
        }
        if voters.len() < 3 && !entries.is_empty() {
            eprintln!("Warning: a cluster of fewer than three voters stops when one of them fails.");
        }
        Ok(())
    }

    /// The address may have passed to another machine, or the machine to another cluster.
    fn ensure_own_machine(&self, survey: &Survey) -> anyhow::Result<()> {
        let Target { remote: Some(remote), wanted, entry, .. } = &self.leaving else { return Ok(()) };
        let advice = format!("To leave the machine alone, pass --skip={}", entry.name);
        if let Some(occupant) = &remote.occupant {
            bail!("{} has a server that this directory does not describe: {occupant}. {advice}", entry.host);
        }

        let is_own = if remote.is_as_adopted || remote.installed_bytes.is_empty() || is_example(&remote.installed) {
            self.is_own_without_config(remote, survey)?
        } else {
            self.directory.is_in_history(&self.leaving.subdirectory, &remote.installed_bytes)?
                || ["name", "initial-cluster-token"].iter().all(|key| remote.installed.get(key) == wanted.get(key))
        };
        ensure!(is_own, "{} may have passed to another member or cluster. {advice}", entry.host);
        Ok(())
    }

    /// Judges a machine that has no deployed configuration, which would prove whose it is.
    fn is_own_without_config(&self, remote: &Remote, survey: &Survey) -> anyhow::Result<bool> {
        let (name, is_running) = (self.leaving.name(), remote.facts.is_running());
        let is_of_etcd = remote.has_data && !remote.machine.has_files(&[format!("{}/member/store", self.data()[0])])?;
        let Some(adoption) = self.leaving.adoption.as_ref().filter(|_| remote.is_as_adopted) else {
            return Ok(!is_running && !is_of_etcd);
        };
        if is_running && survey.member(name).is_some_and(|member| member.health == Health::Healthy) {
            return Ok(true);
        }

        // A removed member has no process to read, since it exits after each start.
        let process = Process::read(&remote.machine, &[&adoption.unit]);
        let is_other = process.is_ok_and(|process| process.adoption.fingerprint != adoption.fingerprint);
        let is_in_use_again = self.leaving.subdirectory != name && remote.facts.old_unit.is_some();
        Ok(!(is_of_etcd || is_other || is_in_use_again && self.deletes_data))
    }

    /// Returns the member's data directories, without an edit that was never deployed.
    fn data(&self) -> Vec<&str> {
        let installed = self.leaving.remote.as_ref().map(|remote| &remote.installed);
        let is_usable = |config: &&Document| config.string("data-dir").is_some() && !is_example(config);
        data_directories(installed.filter(is_usable).unwrap_or(&self.leaving.wanted)).collect()
    }

    /// Reads the cluster, and then the machines, so that the locks are proved last.
    fn observe(&mut self) -> anyhow::Result<Survey> {
        let survey = self.cluster.survey()?;
        self.others.iter_mut().try_for_each(Target::refresh)?;
        Planner { intent: &self.options.intent, record: self.record, members: &[], survey: &survey }
            .ensure_own_cluster()?;
        Ok(survey)
    }

    fn entries<'a>(&self, survey: &'a Survey) -> anyhow::Result<Vec<&'a Member>> {
        let others: Vec<MemberState> = self.others.iter().map(Target::state).collect();
        entries_to_remove(survey, &self.leaving.state(), &others)
    }

    fn carry_out(&mut self) -> anyhow::Result<()> {
        self.cluster.avoid(&self.leaving.client_urls());
        self.remove_member()?;
        if let Some(remote) = &self.leaving.remote {
            self.disable(remote)?;
            // A member without data may have joined again before its service stopped.
            self.remove_member()?;
        }

        let name = self.leaving.name();
        println!("{name} is removed from the cluster.");
        match &self.leaving.remote {
            Some(remote) => self.clear(remote)?,
            None => self.report_unreached(),
        }

        if self.leaving.subdirectory == name {
            self.directory.move_aside(name, RETIRED)?;

            // With discovery, no generated file lists the members, so only this command knows that one has left.
            let mut files = Files::default();
            update::plan_endpoints(self.directory, &generate(self.directory)?, &mut files)?;
            self.directory.replace(&files)?;
            println!("To update the other members' configuration: {}", update::deploy_command(self.directory));
        }
        Ok(())
    }

    /// Returns once a quorum confirms a member list without the member.
    fn remove_member(&mut self) -> anyhow::Result<()> {
        let mut deadline = Deadline::after(self.options.wait);
        loop {
            let survey = self.observe()?;
            let attempt = match self.entries(&survey) {
                Ok(entries) if entries.is_empty() => return Ok(()),
                Ok(entries) => self.cluster.remove_member(&survey, entries[0].id),
                Err(refusal) => Err(refusal),
            };
            if let Err(error) = attempt {
                ensure!(deadline.pause(&format!("{error:#}")), error);
            }
        }
    }

    /// A unit whose configuration stays on the machine is also blocked, so that no dependency or package starts it.
    fn disable(&self, remote: &Remote) -> anyhow::Result<()> {
        let adopted = self.leaving.adoption.as_ref().map(|adoption| adoption.unit.as_str());
        let is_config_left = remote.foreign.iter().any(|name| name == CONFIG_FILE) && !is_example(&remote.installed);
        let blocked: Vec<&str> = adopted.into_iter().chain(is_config_left.then_some(unit::NAME)).collect();
        remote.machine.disable(&blocked)?;
        ensure!(!remote.machine.inspect(self.leaving.old_unit())?.is_running(), "its service is still running");
        Ok(())
    }

    /// Deletes the files, and reports what is left.
    fn clear(&self, remote: &Remote) -> anyhow::Result<()> {
        let (machine, host, data) = (&remote.machine, &self.leaving.entry.host, self.data());
        if self.deletes_data {
            machine.delete_data(&data)?;
        }
        machine.remove_files(self.config_dir, &remote.deployed)?;
        println!("The service on {host} is disabled, and the files that were deployed are deleted.");

        let left = machine.entries(&data)?;
        match (self.deletes_data, left.is_empty()) {
            (_, true) => println!("No data is left in {}.", data.join(" and ")),
            (true, false) => println!("The member's data is deleted. These other files are left: {}", left.join(", ")),
            (false, false) => println!(
                "The data is left in {}. To delete it, repeat the command with --delete-data.",
                data.join(" and ")
            ),
        }

        let left = machine.existing(&self.files(remote.foreign.iter()))?;
        if !left.is_empty() {
            println!(
                "These files are left, because they were not deployed, and other programs may read them: {}",
                left.join(", ")
            );
            println!("Delete the keys among them, or else rotate:\n{}", self.secrets());
        }
        Ok(())
    }

    fn report_unreached(&self) {
        println!(
            "Left on {}: its enabled service, the data in {}, and {}\n\
             Repeat this command when ssh reaches it.\n\
             If it is out of your control, rotate:\n{}",
            self.leaving.entry.host,
            self.data().join(" and "),
            self.files(self.leaving.files.keys()).join(", "),
            self.secrets()
        );
    }

    /// Returns the paths of these files beside the configuration, and of all other files that the member has used.
    fn files<'a>(&self, names: impl Iterator<Item = &'a String>) -> Vec<String> {
        let Target { wanted, adoption, .. } = &self.leaving;
        let mut files: Vec<String> = names.map(|name| format!("{}/{name}", self.config_dir)).collect();
        files.extend(adoption.iter().flat_map(|adoption| adoption.originals.values().cloned()));
        files.extend(paths::all(wanted));

        let directories: Vec<&str> = data_directories(wanted).chain(backup_directory(wanted)).collect();
        distinct(files.iter().map(String::as_str).filter(|path| !directories.contains(path)))
    }

    /// Returns a line for each kind of secret that the machine has held.
    fn secrets(&self) -> String {
        let Target { files, wanted, .. } = &self.leaving;
        let has_backup_key =
            wanted.has("quorate-backup-key-file") || files.keys().any(|name| backup::is_key_file(name));
        let secrets = [
            (
                files.contains_key("peer.key"),
                "  the members' CA, because the peer key can act as a member (security.md)",
            ),
            (files.contains_key("server.key"), "  the clients' CA, because the server key can pose as a server"),
            (!files.contains_key("peer.key"), "  the initial-cluster-token, with which a machine can join"),
            (has_backup_key, "  the backup key (continuous-backup.md)"),
            (files.contains_key(CREDENTIALS_FILE), "  the credentials in the file environment"),
            (wanted.string("auth-token").is_some_and(|token| token.contains("priv-key")), "  the key of auth-token"),
        ];
        secrets.iter().filter(|(is_held, _)| *is_held).map(|(_, line)| *line).collect::<Vec<_>>().join("\n")
    }
}
