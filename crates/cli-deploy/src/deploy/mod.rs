//! `quorate deploy`: makes the machines of a cluster match its directory.
//!
//! The command locks and reads the machines (`target`), asks the cluster (`cluster`), plans (`plan`), looks for what would
//! be lost (`objections`), lets each machine check its new files (`staging`), and only then changes anything (`run`).
//! `adopt` and `retire` use the same parts for the beginning and the end of a machine's life.
//!
//! Invariant: it keeps no progress of its own. Each run plans from what it finds, so repeating it is always enough.

mod adopt;
mod adoption;
mod cluster;
mod connection;
mod deadline;
mod machine;
mod objections;
mod occupant;
mod options;
mod paths;
mod plan;
mod preparation;
mod process;
mod record;
mod release;
mod removal;
mod report;
mod retire;
mod run;
mod staging;
mod target;
mod tunnel;
mod unit;

pub(crate) use adopt::adopt;
pub(crate) use retire::retire;

use self::cluster::Cluster;
use self::connection::Ssh;
use self::objections::{Findings, Review};
use self::options::Options;
use self::paths::backup_directory;
use self::plan::{MemberState, Plan, Planner, Scope};
use self::preparation::{CHANGES_PENDING, choose, confirm, generate, inspect};
use self::run::Run;
use self::target::Target;
use crate::directory::Directory;
use crate::sources::distinct;
use anyhow::{Context, ensure};
use quorate_cli_common::failure::Failure;
use quorate_cli_common::new_member::path;
use quorate_go_compat::flags::Values;
use std::path::Path;

pub(crate) fn deploy(values: &Values) -> Result<(), Failure> {
    let options = Options::read(values)?;
    let directory = Directory::open(path(&options.directory))?;
    let sources = generate(&directory)?;
    let mut targets = choose(&directory, &sources, &options)?;

    let mut ssh = Ssh::new(&options.ssh);
    let missed = inspect(&directory, &mut targets, &mut ssh, sources.config_dir(), &options)?;
    let mut cluster = Cluster::new(&directory, &targets, options.uses_tunnel.then_some(&ssh))?;
    let (survey, (record, recorded)) = (cluster.survey()?, record::read(&directory)?);

    // A machine of another cluster explains every refusal of the planner, so it is reported first.
    let review =
        Review { directory: &directory, sources: &sources, options: &options, targets: &targets, survey: &survey };
    let mut findings = review.findings()?;
    if !findings.errors.is_empty() {
        tell(&findings, &options)?;
    }
    let members: Vec<MemberState> = targets.iter().map(Target::state).collect();
    let planner = Planner { intent: &options.intent, record, members: &members, survey: &survey };
    let plan = planner.plan().map_err(anyhow::Error::from)?;
    if options.intent.scope == Scope::Everything
        && let Some(progress) = cluster.progress(&survey)?
    {
        progress.ensure_not_behind(recorded, &directory)?;
    }

    let makes_backup_directory = plan.is_bootstrap || survey.has_quorum() && is_backup_new(&targets);
    for (_, target) in
        targets.iter().enumerate().filter(|(member, _)| plan.steps.iter().any(|step| step.member() == *member))
    {
        review.stage(target, &mut findings).with_context(|| format!("cannot check the files of {}", target.name()))?;
    }
    if options.intent.scope != Scope::Certificates {
        check_members(&review, makes_backup_directory, &mut findings)?;
    }
    tell(&findings, &options)?;

    println!("{}", report::plan_text(&plan, &planner, &targets));
    if !options.is_dry_run {
        if plan != Plan::default() {
            confirm(&options)?;
        }
        let (directory, config_dir, options) = (&directory, sources.config_dir(), &options);
        Run { directory, config_dir, options, record, recorded, targets, cluster, survey, makes_backup_directory }
            .carry_out(&plan)?;
    }

    if !missed.is_empty() {
        let names = missed.join(", ");
        return Err(Failure::failed(format!(
            "these members did not get their certificates: {names}. Correct the cause, and repeat the command"
        )));
    }
    if options.is_dry_run && plan != Plan::default() { Err(Failure::new(CHANGES_PENDING, "")) } else { Ok(()) }
}

/// Returns whether no machine has been told of its backup's directory yet.
fn is_backup_new(targets: &[Target]) -> bool {
    let has_setting = |target: &Target| {
        target
            .remote
            .as_ref()
            .is_some_and(|remote| backup_directory(&remote.installed) == backup_directory(&target.wanted))
    };
    targets.iter().any(|target| target.remote.as_ref().is_some_and(|remote| remote.has_data))
        && !targets.iter().any(has_setting)
}

/// Finds the members that run but are not healthy, and the machines that lack the backup's storage.
fn check_members(review: &Review<'_>, makes_backup_directory: bool, findings: &mut Findings) -> anyhow::Result<()> {
    for target in review.targets {
        let (name, Some(remote)) = (target.name(), &target.remote) else { continue };
        let listed = review
            .survey
            .member(name)
            .filter(|member| member.role.is_voter() && remote.has_data && remote.facts.is_running());
        if let Some(problem) = listed.and_then(|member| member.health.problem()) {
            findings.warnings.push(format!("{name} is not healthy: {problem}"));
        }

        let Some(path) = backup_directory(&target.wanted).filter(|_| target.is_chosen) else { continue };
        if let Some(directive) = remote.facts.dependency_on(path) {
            // While the storage is down, a restart would stop a serving member for good.
            let is_up = makes_backup_directory || remote.machine.is_directory(path)?;
            let texts = if is_up { &mut findings.warnings } else { &mut findings.objections };
            texts.push(format!(
                "{name} cannot start while the backup's storage is down, because its unit has {directive}. Remove that path \
                 from the file that `systemctl cat quorate` shows"
            ));
        }

        if makes_backup_directory {
            // Creating the parents, too, would put the backup on the local disk if its storage is not mounted.
            let parent = Path::new(path).parent().and_then(Path::to_str).unwrap_or("/");
            if !remote.machine.is_directory(parent)? {
                findings.errors.push(format!("the machine of {name} lacks {parent}. Mount the backup's storage there"));
            }
        } else if !remote.machine.is_writable(path)? {
            findings.warnings.push(format!(
                "{name} cannot write the backup to {path}. Mount the storage there, and give the service's user the same ID \
                 on all machines"
            ));
        }
    }
    Ok(())
}

/// Prints the findings, and fails if one of them stands against the deployment.
fn tell(findings: &Findings, options: &Options) -> anyhow::Result<()> {
    let objection = if options.overwrites { "Warning" } else { "Error" };
    for (label, texts) in
        [("Warning", &findings.warnings), (objection, &findings.objections), ("Error", &findings.errors)]
    {
        for text in distinct(texts.iter().map(String::as_str)) {
            eprintln!("{label}: {}.", text.trim_end_matches('.'));
        }
    }

    ensure!(findings.errors.is_empty(), "no machine was changed");
    ensure!(
        findings.objections.is_empty() || options.overwrites,
        "no machine was changed. If you want all of the above, pass --overwrite"
    );
    Ok(())
}
