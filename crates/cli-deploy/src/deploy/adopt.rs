//! `quorate adopt`: writes the directory of a cluster that is running already.
//!
//! Invariant: it changes no machine. The first deployment then moves one member at a time to our unit.

use super::cluster::Cluster;
use super::connection::Ssh;
use super::machine::Machine;
use super::occupant;
use super::options::Options;
use super::paths::{self, backup_directory, data_directories, urls};
use super::process::Process;
use super::record;
use super::target::is_loopback;
use super::tunnel::Access;
use super::unit::{self, CONFIG_DIR};
use crate::backup::BackupOptions;
use crate::directory::{Directory, Files, Port};
use crate::document::{Document, Entry};
use crate::installed;
use crate::member::check_name;
use crate::sources::{ADOPTION_FILE, CONFIG_FILE, Sources, distinct};
use crate::update::{self, ENVIRONMENT_FILE, ROOT, ROOT_FILES};
use anyhow::{Context, anyhow, ensure};
use quorate_cli_common::failure::Failure;
use quorate_cli_common::new_member::path;
use quorate_cli_common::survey::Survey;
use quorate_go_compat::flags::Values;
use quorate_go_compat::{io_text, user_file};
use std::collections::BTreeMap;
use std::path::Path;

const PEER_URLS: &str = "initial-advertise-peer-urls";
/// The directory that Debian's package of etcd deletes when it is purged, and the script that does so.
const ETCD_HOME: &str = "/var/lib/etcd";
const ETCD_PURGE_SCRIPT: &str = "/var/lib/dpkg/info/etcd-server.postrm";

pub(crate) fn adopt(values: &Values) -> Result<(), Failure> {
    if values.words.len() < 2 {
        return Err(Failure::arguments(
            "name a new directory and each member's machine: quorate adopt DIRECTORY HOST...",
        ));
    }
    let options = Options::read_connection(values)?;
    let units: Vec<&str> = values.text("unit").split(',').collect();
    let credential = |flag: &str| {
        let variable = format!("ETCDCTL_{}", flag.to_uppercase());
        let file = values.given(flag).map(str::to_owned).or_else(|| std::env::var(&variable).ok());
        file.filter(|file| !file.is_empty()).map(|file| (variable, file))
    };
    Ok(run(&options, &units, &["cacert", "cert", "key"].into_iter().filter_map(credential).collect())?)
}

fn run(options: &Options, units: &[&str], credentials: &BTreeMap<String, String>) -> anyhow::Result<()> {
    let mut ssh = Ssh::new(&options.ssh);
    let (mut members, mut accesses) = (Vec::new(), Vec::new());
    for host in &options.chosen {
        let member = read_member(&mut ssh, host, units).with_context(|| format!("cannot adopt {host}"))?;
        accesses.push(Access { host: Some(host), urls: reachable_urls(&member, host, options)? });
        members.push(member);
    }

    let mut cluster = Cluster::connect(credentials.clone(), &accesses, options.uses_tunnel.then_some(&ssh))?;
    let survey = cluster.survey()?;
    let id = compare_with_cluster(&mut members, &survey)?;
    let progress = cluster.progress(&survey)?.context("no quorum answers")?;

    let directory = Directory::create(path(&options.directory))?;
    let warnings = write_directory(&directory, &mut members, credentials)?;
    record::write_cluster(&directory, id, progress)?;

    for (member, host) in members.iter().zip(&options.chosen) {
        let (found, data) = (&member.adoption, member.config.string("data-dir").unwrap_or_default());
        println!("{} runs on {host} under {} as {}, with its data in {data}", member.name(), found.unit, found.user);
    }
    for warning in warnings {
        eprintln!("Warning: {warning}.");
    }
    for warning in distinct(members.iter().flat_map(|member| &member.warnings).map(String::as_str)) {
        let names: Vec<&str> =
            members.iter().filter(|member| member.warnings.contains(&warning)).map(Process::name).collect();
        eprintln!("Warning: {}: {warning}.", names.join(", "));
    }
    println!(
        "Wrote {}, and changed no machine. Keep it safe, because it holds the members' secrets. The next step:\n  {}",
        options.directory,
        update::deploy_command(&directory)
    );
    Ok(())
}

/// Reads a machine's member, and finds what cannot be carried over.
fn read_member(ssh: &mut Ssh, host: &str, units: &[&str]) -> anyhow::Result<Process> {
    let machine = Machine(ssh.connect(host)?);
    let mut member = Process::read(&machine, units)?;
    check_name(member.name()).map_err(|reason| anyhow!(reason))?;
    update::ensure_free_name(member.name())?;
    member.adoption.host = Some(host.to_owned());

    let Process { config, files, adoption, warnings } = &mut member;
    if config.get("force-new-cluster").is_some_and(|value| value.as_bool() == Some(true)) {
        config.remove("force-new-cluster");
        warnings.push("force-new-cluster is left out, because a start could remove all other members".to_owned());
    }

    let copies: Vec<String> = files.keys().map(|name| format!("{CONFIG_DIR}/{name}")).collect();
    for (path, contents) in copies.iter().zip(files.values()) {
        let present = machine.read(path)?;
        ensure!(
            present.is_empty() || present == *contents,
            "a deployment would replace {path} with another file. Rename it"
        );
    }
    if !adoption.originals.is_empty() {
        warnings.push(format!(
            "the member will read copies of its certificates in {CONFIG_DIR}, so a tool that renews them must write to the new \
             directory from now on"
        ));
    }

    let mut others = paths::all(config);
    if let Some(old) = adoption.old_unit() {
        let present = installed::salvage(&machine.read(&format!("{CONFIG_DIR}/{CONFIG_FILE}"))?, &Document::default());
        occupant::ensure_unit_is_free(&machine.inspect(Some(old))?, &present, config)?;

        let text = machine.unit_text(old)?;
        let is_transient = ["\nRuntimeDirectory=", "\nLoadCredential"].iter().any(|key| text.contains(key));
        for path in others.iter().filter(|path| path.starts_with("/run/") || path.starts_with("/var/run/")) {
            ensure!(!is_transient, "{path} may exist only while {old} runs. Move it to a permanent directory");
        }

        let lost = unit::lost_directives(&text);
        if !lost.is_empty() {
            warnings.push(format!(
                "{} will replace {old}, and lacks {}. Add what you need in {}/override.conf before you deploy",
                unit::NAME,
                lost.join(", "),
                unit::DROP_INS
            ));
        }
        adoption.restart = unit::restart_directives(&text);
    } else {
        ensure!(
            adoption.user == "root" || !unit::has_root_commands(&machine.unit_text(unit::NAME)?),
            "{} will get User={}. Begin its ExecStartPre= and ExecStartPost= commands with +, so that they keep running as root",
            unit::NAME,
            adoption.user
        );
        // An earlier adoption may have left these lines.
        let deployed = machine.read(&format!("{}/{}", unit::DROP_INS, unit::PATHS_DROP_IN))?;
        adoption.restart = unit::restart_directives(&String::from_utf8_lossy(&deployed));
    }
    ensure_safe_from_purge(&machine, config)?;

    let directories: Vec<&str> = data_directories(config).chain(backup_directory(config)).collect();
    others.retain(|path| !copies.contains(path) && !directories.contains(&path.as_str()));
    if !others.is_empty() {
        warnings.push(format!("these files stay in use on the machine, and are not copied: {}", others.join(", ")));
    }
    Ok(member)
}

/// Refuses data that a purge of etcd's package would delete. After the adoption nothing needs that package, so the purge is likely.
fn ensure_safe_from_purge(machine: &Machine, config: &Document) -> anyhow::Result<()> {
    let Some(directory) = data_directories(config).find(|path| Path::new(path).starts_with(ETCD_HOME)) else {
        return Ok(());
    };
    ensure!(
        !String::from_utf8_lossy(&machine.read(ETCD_PURGE_SCRIPT)?).contains(ETCD_HOME),
        "a purge of the package etcd-server would delete the member's data in {directory}. First move it out of {ETCD_HOME}, \
         as \"Move the data out of Debian's directory\" in docs/migration.md shows"
    );
    Ok(())
}

/// A loopback address of another machine would lead to this one.
fn reachable_urls(member: &Process, host: &str, options: &Options) -> anyhow::Result<Vec<String>> {
    let (local, public): (Vec<_>, Vec<_>) =
        urls(&member.config, "advertise-client-urls").into_iter().partition(|url| is_loopback(url));
    if !public.is_empty() {
        return Ok(public);
    }
    let is_here = is_loopback(&format!("//{}:", host.rsplit('@').next().unwrap_or(host)));
    ensure!(
        is_here || options.uses_tunnel,
        "{} advertises only {} to clients. Put its own address into advertise-client-urls, and restart it. For a \
         single-node cluster, you can instead pass --tunnel, here and to `quorate deploy`",
        member.name(),
        local.join(",")
    );
    Ok(local)
}

/// Checks that these are all the members of one working cluster, and returns its ID.
fn compare_with_cluster(members: &mut [Process], survey: &Survey) -> anyhow::Result<u64> {
    let &(_, id) = survey.cluster_ids.first().with_context(|| {
        format!(
            "no member answers: {}. Pass --cacert, --cert and --key as for etcdctl, and set ETCDCTL_USER and ETCDCTL_PASSWORD \
             if root logs in with a password. If only ssh reaches the machines, pass --tunnel",
            survey.failure_text()
        )
    })?;
    ensure!(survey.cluster_ids.iter().all(|(_, other)| *other == id), "these machines belong to more than one cluster");

    for listed in &survey.members {
        let name = &listed.name;
        ensure!(
            members.iter().any(|member| member.name() == name),
            "the cluster also has the member {name} at {}. Name its machine too, or remove that member",
            listed.peer_urls.join(",")
        );
        let problem = listed.health.problem().filter(|_| listed.role.is_voter());
        ensure!(problem.is_none(), "{name} is not healthy: {}", problem.unwrap_or_default());
    }

    for member in members {
        let name = member.name().to_owned();
        let mut listed =
            survey.member(&name).with_context(|| format!("the cluster has no member {name}"))?.peer_urls.clone();
        listed.sort();

        // A member with data needs neither of these two settings, so operators often remove them.
        let config = &mut member.config;
        if !config.has(PEER_URLS) {
            config.set(Entry::new(PEER_URLS, listed.join(",")));
        }
        let discovers = config.has("discovery") || config.has("discovery-srv") || config.has("discovery-config");
        if !config.has("initial-cluster") && !discovers {
            config.set(Entry::new("initial-cluster", quorate_server_config::member_text(&name, &listed)));
        }
        ensure!(
            urls(config, PEER_URLS) == listed,
            "the member list has {} for {name}, which differs from its {PEER_URLS}. Correct one of them",
            listed.join(",")
        );
    }
    Ok(id)
}

/// Returns the warnings about the whole cluster.
fn write_directory(
    directory: &Directory,
    members: &mut [Process],
    credentials: &BTreeMap<String, String>,
) -> anyhow::Result<Vec<String>> {
    let mut sources = Sources::of_adopted(&members.iter().map(|member| &member.config).collect::<Vec<_>>());
    let entries = sources.member_entries(directory)?;
    let (mut files, mut cas) = (Files::default(), members[0].files.clone());

    let root_files: Vec<_> =
        ROOT_FILES.into_iter().filter(|(variable, _)| credentials.contains_key(*variable)).collect();
    for (variable, name) in &root_files {
        let file = &credentials[*variable];
        let contents = user_file::read_bytes(path(file))
            .map_err(|error| anyhow!("cannot read {file}: {}", io_text::reason(&error)))?;
        files.add(format!("{ROOT}/{name}"), &contents);
        cas.entry((*name).to_owned()).or_insert(contents);
    }
    files.add(ENVIRONMENT_FILE, update::environment(&entries, &root_files));
    for name in [Port::Client, Port::Peer].map(Port::ca_file).into_iter().filter(|name| cas.contains_key(*name)) {
        files.add(name, &cas[name]);
    }
    update::plan(directory, &mut sources, BackupOptions::default(), &mut files)?;

    for (member, source) in members.iter_mut().zip(&sources.members) {
        let (name, adoption) = (&source.name, &mut member.adoption);
        adoption.host.take_if(|host| entries.iter().any(|entry| entry.name == *name && entry.host == *host));
        adoption.configuration = source.config(&sources.shared).bare_text();
        files.add(format!("{name}/{ADOPTION_FILE}"), adoption.text());
        for (file, contents) in &member.files {
            files.add(format!("{name}/{file}"), contents);
        }
    }
    directory.write_new(&files)?;
    for member in members {
        directory.add_to_history(member.name(), [member.adoption.configuration.as_bytes()].into_iter())?;
    }
    Ok(sources.warnings)
}
