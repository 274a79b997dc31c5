//! Finds what a deployment would lose or break, before any machine changes.

use super::machine::{Installation, Unit};
use super::options::Options;
use super::paths::{data_directories, urls};
use super::plan::Scope;
use super::process::Process;
use super::release::is_older;
use super::target::{Remote, Target};
use super::unit::{self, CONFIG_DIR};
use crate::certificate::Certificate;
use crate::directory::Directory;
use crate::document::Document;
use crate::sources::{CONFIG_FILE, OWN_FILE, Sources, is_generated};
use crate::{backup, installed};
use quorate_cli_common::survey::Survey;
use std::path::Path;

const TOKEN: &str = "initial-cluster-token";

/// All findings are collected, so that the operator has seen every objection before one flag overrides them all.
#[derive(Default)]
pub(super) struct Findings {
    /// No flag that overrides objections overrides these.
    pub(super) errors: Vec<String>,
    pub(super) objections: Vec<String>,
    pub(super) warnings: Vec<String>,
}

/// What the members are checked against.
pub(super) struct Review<'a> {
    pub(super) directory: &'a Directory,
    pub(super) sources: &'a Sources,
    pub(super) options: &'a Options,
    pub(super) targets: &'a [Target],
    pub(super) survey: &'a Survey,
}

impl Review<'_> {
    pub(super) fn findings(&self) -> anyhow::Result<Findings> {
        let mut findings = Findings::default();
        for target in self.targets {
            let Some(remote) = &target.remote else { continue };
            if let Some(occupant) = &remote.occupant {
                let text = format!(
                    "the machine of {} has a server that this directory does not describe: {occupant}. For a running cluster, \
                     write the directory with `quorate adopt`. For a second server beside that one, pass --overwrite",
                    target.name()
                );
                if target.is_chosen && self.options.intent.scope == Scope::Everything && !self.options.overwrites {
                    findings.errors.push(text);
                    continue;
                }
                findings.warnings.push(text);
            }
            self.check_origin(target, remote, &mut findings)?;
            if !target.is_chosen {
                continue;
            }

            self.check_files(target, remote, &mut findings)?;
            self.check_adoption(target, remote, &mut findings);
            if self.options.intent.scope != Scope::Certificates {
                self.check_service(target, remote, &mut findings)?;
            }
            self.check_program(target, remote, &mut findings);
            check_moved_data(target, remote, &mut findings)?;
            self.check_peer_trust(target, remote, &mut findings)?;
            if remote.has_data && remote.changed.contains_key(CONFIG_FILE) && !remote.installed_bytes.is_empty() {
                self.check_peer_urls(target, remote, &mut findings);
            }
        }

        let is_known = |name: &str| self.targets.iter().any(|target| target.name() == name);
        for member in self.survey.members.iter().filter(|member| !is_known(&member.name)) {
            findings.warnings.push(format!("the cluster has the member {}, which this directory lacks", member.name));
        }
        for name in
            self.options.intent.skipped.iter().filter(|name| !is_known(name) && self.survey.member(name).is_none())
        {
            findings.warnings.push(format!("--skip names {name}, which is not a member"));
        }
        Ok(findings)
    }

    /// Checks that the machine's data and configuration belong to this member of this directory.
    fn check_origin(&self, target: &Target, remote: &Remote, findings: &mut Findings) -> anyhow::Result<()> {
        let name = target.name();
        if remote.installed_bytes.is_empty() || installed::is_example(&remote.installed) {
            if target.is_chosen && remote.has_data {
                findings.objections.push(format!(
                    "the machine of {name} has data, but not the configuration of this member. If the data is a cluster's that \
                     you want to keep, run that cluster, and use `quorate adopt`. Go on only if you have restored it for {name}"
                ));
            }
            return Ok(());
        }

        let is_own = self.directory.is_in_history(name, &remote.installed_bytes)?;
        if !is_own && remote.has_data && remote.installed.get(TOKEN) != target.wanted.get(TOKEN) {
            findings.errors.push(format!(
                "the machine of {name} belongs to another cluster, because its {TOKEN} differs. Check the directory and \
                 the addresses. `quorate adopt` writes the directory of a running cluster"
            ));
            return Ok(());
        }

        if let Err(error) = installed::parse(name, &remote.installed_bytes) {
            let is_replaced = target.is_chosen && remote.changed.contains_key(CONFIG_FILE);
            findings
                .objections
                .extend(is_replaced.then(|| format!("{error:#}. It was edited there, and would be replaced")));
            return Ok(());
        }

        // A machine that is left alone can still show that this directory is an outdated copy.
        let is_of_other_copy = !is_own && is_generated(&String::from_utf8_lossy(&remote.installed_bytes));
        let is_replaced = target.is_chosen && remote.changed.contains_key(CONFIG_FILE);
        if is_replaced || is_of_other_copy && self.options.intent.scope != Scope::Certificates {
            findings.objections.extend(installed::objections(
                self.directory,
                self.sources,
                name,
                &remote.installed_bytes,
            )?);
        }
        Ok(())
    }

    /// Objects to each other file on the machine that this directory has never held.
    fn check_files(&self, target: &Target, remote: &Remote, findings: &mut Findings) -> anyhow::Result<()> {
        for (file, sum) in remote.changed.iter().filter(|(file, _)| *file != CONFIG_FILE) {
            let Some(sum) = sum else { continue };
            let place = format!("{}/{file} on {}", self.sources.config_dir(), target.entry.host);
            if backup::is_key_file(file) {
                let own = self.directory.show(&format!("{}/{file}", target.name()));
                findings
                    .errors
                    .push(format!("{place} differs from {own}. Put the key of the running backup into this directory"));
            } else if !self.directory.has_checksum_in_history(target.name(), sum)? {
                findings.objections.push(format!("{place} was changed there, or comes from another directory"));
            }
        }
        Ok(())
    }

    fn check_adoption(&self, target: &Target, remote: &Remote, findings: &mut Findings) {
        let (name, Some(adoption)) = (target.name(), &target.adoption) else { return };
        let scope = self.options.intent.scope;
        if scope == Scope::Certificates && (remote.is_as_adopted || remote.facts.old_unit.is_some()) {
            findings
                .errors
                .push(format!("{name} still runs with its old files. Deploy it once without --certificates-only"));
        }
        if scope == Scope::Everything
            && !remote.has_data
            && target.wanted.string("initial-cluster-state") != Some("auto")
        {
            findings.errors.push(format!(
                "the machine of {name} has no data. Check that its disk is mounted. To let it join again, set \
                 `initial-cluster-state: auto` in {}",
                self.directory.show(&format!("{name}/{OWN_FILE}"))
            ));
        }

        if remote.is_as_adopted && remote.facts.is_running() {
            match Process::read(&remote.machine, &[&adoption.unit]) {
                Ok(process) if process.adoption.fingerprint == adoption.fingerprint => {}
                Ok(_) => findings.objections.push(format!(
                    "the settings or certificates of {name} have changed since `quorate adopt`, and would be set back. Adopt \
                     the cluster again, into a new directory"
                )),
                Err(error) => findings.objections.push(format!("{name} does not run as it was adopted: {error:#}")),
            }
        }
    }

    /// Finds the mistakes that `--check-config` cannot see.
    fn check_service(&self, target: &Target, remote: &Remote, findings: &mut Findings) -> anyhow::Result<()> {
        let name = target.name();
        if let Some(line) = target.files.get(backup::CREDENTIALS_FILE).and_then(|text| backup::shell_line(text)) {
            findings.errors.push(format!(
                "line {line} of the file environment has a word such as `export` before its name. systemd would ignore the \
                 line, and log its secret. Write NAME=VALUE"
            ));
        }
        let config_dir = self.sources.config_dir();
        if (remote.is_as_adopted || !remote.has_data) && !remote.machine.may_enter(config_dir)? {
            findings
                .errors
                .push(format!("the service of {name} may not enter {config_dir}. Give that directory the mode 755"));
        }
        if remote.facts.unit == Unit::Retired {
            findings.errors.push(format!(
                "the machine of {name} has the hand-made unit of a retired member. Delete {} there, and any {} of your own",
                unit::DROP_INS, unit::NAME
            ));
        }
        if unit::is_edited(&remote.installed_drop_in) {
            findings.objections.push(format!(
                "{}/{} on {} was edited there. Move your settings to override.conf",
                unit::DROP_INS,
                unit::PATHS_DROP_IN,
                target.entry.host
            ));
        }

        for path in data_directories(&target.wanted).filter(|path| Path::new(path) != Path::new(unit::STATE_DIRECTORY))
        {
            if !remote.machine.suits_data(path)? {
                let is_started = self.options.intent.scope == Scope::Everything;
                let texts = if is_started { &mut findings.errors } else { &mut findings.warnings };
                texts.push(format!(
                    "the service of {name} may not write to {path}. Name a new directory that it can reach, or give this one to the \
                     service's user, which a deployment with --no-start creates"
                ));
            }
        }
        Ok(())
    }

    fn check_program(&self, target: &Target, remote: &Remote, findings: &mut Findings) {
        let name = target.name();
        // The old unit of an adopted member may run another copy of the program.
        let next = remote.update.as_ref().map(|update| update.version.as_str()).or(remote.facts.installation.version());
        if let (Some(running), Some(next)) = (&remote.facts.running_version, next)
            && remote.is_as_adopted
            && is_older(next, running)
            && !self.options.may_downgrade
        {
            findings.errors.push(format!(
                "{name} runs the release {running}, and would get {next}. Pass --release, or --downgrade"
            ));
        }

        match (&remote.facts.installation, &remote.update) {
            (Installation::Missing { .. }, None) => findings.errors.push(format!(
                "the machine of {name} does not have Quorate. Pass --release with the directory of its packages or archives"
            )),
            (Installation::Missing { .. }, Some(_)) if self.sources.config_dir() != CONFIG_DIR => {
                findings.errors.push(format!(
                    "the packaged service reads {CONFIG_DIR}. Install Quorate and a unit for {} on the machine of {name}",
                    self.sources.config_dir()
                ));
            }
            (installation, Some(update)) if !self.options.may_downgrade => {
                if let Some(present) = installation.version().filter(|present| is_older(&update.version, present)) {
                    findings.errors.push(format!(
                        "{name} has the release {present}, which is newer than {}. Pass --downgrade if you want that, or \
                         --release= to keep the program",
                        update.version
                    ));
                }
            }
            _ => {}
        }
    }

    /// Objects if two steps of a CA's rotation would arrive together. Health does not show it, because open connections survive.
    fn check_peer_trust(&self, target: &Target, remote: &Remote, findings: &mut Findings) -> anyhow::Result<()> {
        let [Some(certificate), Some(cas)] = ["cert-file", "trusted-ca-file"].map(|key| {
            let name = peer_file(&target.wanted, key)?.strip_prefix(self.sources.config_dir())?.strip_prefix('/')?;
            target.files.get_key_value(name)
        }) else {
            return Ok(());
        };
        if !remote.changed.contains_key(certificate.0) && !remote.changed.contains_key(cas.0) {
            return Ok(());
        }

        // A member that is stopped starts only after the chosen ones have got their certificates.
        let peers = self
            .targets
            .iter()
            .filter(|peer| peer.name() != target.name() && (remote.facts.is_running() || !peer.is_chosen));
        for (peer, far) in
            peers.filter_map(|peer| Some((peer, peer.remote.as_ref().filter(|far| far.facts.is_running())?)))
        {
            let read = |key| {
                let Some(path) = peer_file(&far.installed, key) else { return Ok(Vec::new()) };
                let adoption = peer.adoption.as_ref().filter(|_| far.is_as_adopted || far.facts.old_unit.is_some());
                let original = adoption.and_then(|adoption| adoption.originals.get(path.rsplit('/').next()?));
                far.machine.read(original.map_or(path, String::as_str))
            };
            if is_rejected(certificate.1, &read("trusted-ca-file")?) || is_rejected(&read("cert-file")?, cas.1) {
                findings.objections.push(format!(
                    "the new certificates of {} and the installed ones of {} reject each other, as when a step of a CA's \
                     rotation was not deployed. Those two could not connect until both have their new files",
                    target.name(),
                    peer.name()
                ));
                break;
            }
        }
        Ok(())
    }

    /// A member that its peers cannot dial still dials them, and looks healthy until the last one has restarted.
    fn check_peer_urls(&self, target: &Target, remote: &Remote, findings: &mut Findings) {
        let keys = ["initial-advertise-peer-urls", "listen-peer-urls"];
        let Some(key) = keys.into_iter().find(|key| urls(&remote.installed, key) != urls(&target.wanted, key)) else {
            return;
        };
        let (name, [advertised, listening]) = (target.name(), keys.map(|key| urls(&target.wanted, key)));
        let mut listed = self.survey.member(name).map(|member| member.peer_urls.clone()).unwrap_or_default();
        listed.sort();

        // Without a quorum, the list cannot be updated, and a restart has no quorum to lose.
        let (has_quorum, shown) = (self.survey.has_quorum(), advertised.join(","));
        if advertised != listed {
            let reason = format!("the {key} of {name} would change, and the member list does not have {shown} for it");
            match has_quorum && !listed.is_empty() {
                true => findings.errors.push(format!(
                    "{reason}. Move one member at a time: run `quorate ctl member update {name} --peer-urls={shown}`, and \
                     deploy only {name}"
                )),
                false => findings.objections.push(reason),
            }
        } else if !advertised.iter().any(|url| listens_at(&listening, url)) {
            let reason =
                format!("the {key} of {name} would change, and it may not listen at {shown}, where its peers dial it");
            match has_quorum && self.options.chosen != [name] {
                true => findings.errors.push(format!(
                    "{reason}. If that URL does lead there, as with NAT or a DNS name, change one member at a time: deploy \
                     only {name}, with --overwrite"
                )),
                false => findings.objections.push(reason),
            }
        }
    }
}

/// A member whose new `data-dir` is empty would leave its data behind, and a single one would bootstrap a new cluster.
fn check_moved_data(target: &Target, remote: &Remote, findings: &mut Findings) -> anyhow::Result<()> {
    let [old, new] = [&remote.installed, &target.wanted].map(|config| config.string("data-dir"));
    if let Some(new) =
        new.filter(|_| remote.has_data && remote.changed.contains_key(CONFIG_FILE) && old.is_some() && old != new)
        && !remote.machine.has_files(&[format!("{new}/member")])?
    {
        findings.errors.push(format!(
            "the data-dir of {} would change, and {new}/member has no data. Stop the member, and move its data there",
            target.name()
        ));
    }
    Ok(())
}

fn peer_file<'a>(config: &'a Document, key: &str) -> Option<&'a str> {
    config.get("peer-transport-security")?.get(key)?.as_str()
}

/// Returns whether both files can be read, and no CA has signed a certificate of the chain.
fn is_rejected(chain: &[u8], cas: &[u8]) -> bool {
    let [Ok(chain), Ok(cas)] = [chain, cas].map(|pem| Certificate::read_all(&String::from_utf8_lossy(pem))) else {
        return false;
    };
    !chain.iter().any(|certificate| cas.iter().any(|ca| certificate.is_signed_by(ca)))
}

fn listens_at(listening: &[String], url: &str) -> bool {
    let (Some((scheme, _)), Some((_, port))) = (url.split_once(':'), url.rsplit_once(':')) else { return false };
    let forms = [url.to_owned(), format!("{scheme}://0.0.0.0:{port}"), format!("{scheme}://[::]:{port}")];
    forms.iter().any(|form| listening.contains(form))
}
