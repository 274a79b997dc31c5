//! The steps with which `deploy` and `retire` begin: they generate the files, read the machines, and ask the operator.

use super::connection::Ssh;
use super::machine::Machine;
use super::options::Options;
use super::plan::Scope;
use super::release::Release;
use super::target::Target;
use crate::backup::BackupOptions;
use crate::directory::{Directory, Files};
use crate::sources::Sources;
use crate::update;
use anyhow::{Context, bail, ensure};
use quorate_cli_common::failure::Failure;
use quorate_cli_common::print::write_out;
use std::io::IsTerminal;

/// The exit code of a dry run that has found something to do.
pub(super) const CHANGES_PENDING: i32 = 2;

/// Brings the generated files of the directory up to date, as `quorate init` does.
pub(super) fn generate(directory: &Directory) -> anyhow::Result<Sources> {
    let (mut sources, mut files) = (Sources::load(directory)?, Files::default());
    ensure!(
        !sources.members.is_empty(),
        "{} contains no member's configuration: run `quorate init` first",
        directory.show("")
    );
    ensure!(
        sources.config_dir().starts_with('/'),
        "the members' certificates need absolute paths, so that the service finds them"
    );

    update::plan(directory, &mut sources, BackupOptions::default(), &mut files)?;
    update::write_quietly(directory, &sources, &files)?;
    Ok(sources)
}

/// Returns all members of the directory, in the order of their names.
pub(super) fn choose(directory: &Directory, sources: &Sources, options: &Options) -> anyhow::Result<Vec<Target>> {
    if let Some(unknown) = options.chosen.iter().find(|name| sources.find(name).is_none()) {
        bail!("{unknown} is not a member of {}", options.directory);
    }

    let mut targets = Vec::new();
    for entry in sources.member_entries(directory)? {
        let wanted = sources.find(&entry.name).expect("each entry has a source").config(&sources.shared);
        let is_named = options.chosen.is_empty() || options.chosen.contains(&entry.name);
        let is_chosen = is_named && !options.intent.skipped.contains(&entry.name);
        targets.push(Target { is_chosen, ..Target::read(directory, entry.name.clone(), entry, wanted)? });
    }
    ensure!(targets.iter().any(|target| target.is_chosen), "--skip leaves no member to deploy");
    Ok(targets)
}

/// Locks and reads every machine that is not skipped. All operators lock in the same order, so they cannot deadlock.
///
/// Returns the members whose certificates must wait for a later run. The others get theirs, because those may be expiring.
pub(super) fn inspect(
    directory: &Directory,
    targets: &mut [Target],
    ssh: &mut Ssh,
    config_dir: &str,
    options: &Options,
) -> anyhow::Result<Vec<String>> {
    let release = options.release.as_deref().map(Release::find).transpose()?;
    let machine_name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let holder = format!(
        "{}@{}, process {}",
        std::env::var("USER").unwrap_or_default(),
        machine_name.trim(),
        std::process::id()
    );

    let mut missed = Vec::new();
    for target in targets.iter_mut().filter(|target| !options.intent.skipped.contains(&target.entry.name)) {
        let name = target.entry.name.clone();
        match ssh.connect(&target.entry.host).map(Machine) {
            Ok(machine) => {
                machine.lock(&name, &holder)?;
                let reading = target.inspect(directory, machine, config_dir, release.as_ref(), options.intent.scope);
                reading.with_context(|| format!("cannot use the machine of {name}"))?;
            }
            Err(error) if target.is_chosen && options.intent.scope != Scope::Certificates => {
                bail!("{error:#}. Nothing was changed. To go on without {name}, pass --skip={name}");
            }
            Err(error) => {
                eprintln!("Warning: {error:#}.");
                missed.extend(target.is_chosen.then_some(name));
            }
        }
    }
    Ok(missed)
}

pub(super) fn confirm(options: &Options) -> Result<(), Failure> {
    if options.is_confirmed {
        return Ok(());
    }

    write_out(b"Go ahead? [y/N] ")?;
    let line = quorate_go_compat::user_file::read_line(std::io::stdin().lock()).unwrap_or_default();
    let (answer, has_answer) = (String::from_utf8_lossy(&line), !line.is_empty());
    if !has_answer || !std::io::stdin().is_terminal() {
        println!("{}", if has_answer && is_yes(&answer) { "y" } else { "" });
    }

    match has_answer {
        true if is_yes(&answer) => Ok(()),
        true => Err(Failure::failed("no machine was changed")),
        false => Err(Failure::failed("no machine was changed, because nobody answered. In a script, pass --yes")),
    }
}

fn is_yes(answer: &str) -> bool {
    ["y", "yes"].contains(&answer.trim().to_lowercase().as_str())
}
