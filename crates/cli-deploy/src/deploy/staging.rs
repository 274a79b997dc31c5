//! Copies a member's new files and release beside the installed ones, and lets the machine check them.

use super::objections::{Findings, Review};
use super::plan::Scope;
use super::target::{Remote, Target};
use crate::sources::{CONFIG_FILE, OWN_FILE, SHARED_FILE};

/// systemd creates this directory at the service's first start.
const LOG_DIRECTORY: &str = "/var/log/quorate";
const CHECKED_FILE: &str = "check.yaml";
const QUOTA: &str = "quota-backend-bytes";

impl Review<'_> {
    /// Stages what the member lacks, and runs `--check-config` with the program that will read it.
    pub(super) fn stage(&self, target: &Target, findings: &mut Findings) -> anyhow::Result<()> {
        let (remote, name) = (target.remote()?, target.name());
        for file in remote.changed.keys() {
            remote.machine.stage(&remote.facts, &format!("files/{file}"), &target.files[file])?;
        }
        if let Some(update) = &remote.update {
            println!("Copying Quorate {} to {name}", update.version);
            remote.machine.stage(&remote.facts, "release", &update.read()?)?;
            remote.machine.unpack_release(update.is_package)?;
        }

        let is_whole = self.options.intent.scope != Scope::Certificates;
        let config = if is_whole { &target.files[CONFIG_FILE] } else { &remote.installed_bytes };
        let config = self.with_staged_paths(remote, &String::from_utf8_lossy(config));
        remote.machine.stage(&remote.facts, CHECKED_FILE, config.as_bytes())?;
        let reply = remote.machine.check()?;

        let output = self.with_own_paths(target, remote, &reply.text());
        if reply.is_success {
            self.read_warnings(name, &output, findings);
            self.check_quota(target, remote, &output, findings);
        } else {
            findings.errors.push(format!("{name} could not start: {}", output.trim_start_matches("Error: ")));
        }
        Ok(())
    }

    /// Points a configuration to the staged files.
    fn with_staged_paths(&self, remote: &Remote, config: &str) -> String {
        let mut config = config.to_owned();
        for file in remote.changed.keys() {
            let (installed, staged) =
                (format!("{}/{file}", self.sources.config_dir()), format!("{}/files/{file}", remote.facts.stage));
            for end in ["\n", "\r", " ", "\"", "'", ",", "]", "}"] {
                config = config.replace(&format!("{installed}{end}"), &format!("{staged}{end}"));
            }
        }
        match remote.facts.has_log_directory {
            true => config,
            false => config.replace(&format!("{LOG_DIRECTORY}/"), &format!("{}/", remote.facts.stage)),
        }
    }

    /// Makes the check's output name the files that the operator edits. A line number would be of the generated file.
    fn with_own_paths(&self, target: &Target, remote: &Remote, output: &str) -> String {
        let own = self.directory.show(target.name());
        let checked = format!("{}/{CHECKED_FILE}: ", remote.facts.stage);
        let line = |line: &str| {
            let Some((before, after)) = line.split_once(&checked) else { return line.to_owned() };
            let after = after.trim_start_matches("configuration file: ");
            let after =
                after.strip_prefix("line ").and_then(|rest| rest.split_once(": ")).map_or(after, |(_, rest)| rest);

            let key = after.split([':', ' ', '.']).next().unwrap_or_default();
            let is_own = self.sources.find(target.name()).is_some_and(|member| member.own.document.has(key));
            let (shared, own) = (self.directory.show(SHARED_FILE), format!("{own}/{OWN_FILE}"));
            match (is_own, self.sources.shared.document.has(key)) {
                (true, _) => format!("{before}{own}: {after}"),
                (false, true) => format!("{before}{shared}: {after}"),
                (false, false) => format!("{before}{shared} or {own}: {after}"),
            }
        };
        output.lines().map(line).collect::<Vec<_>>().join("\n").replace(&format!("{}/files", remote.facts.stage), &own)
    }

    /// The machine may check with an earlier release, so the wording of these warnings must not change.
    fn read_warnings(&self, name: &str, output: &str, findings: &mut Findings) {
        let is_whole = self.options.intent.scope != Scope::Certificates;
        for warning in output.lines().filter_map(|line| line.strip_prefix("Warning: ")) {
            if warning.contains(" port would be rejected: ") && self.options.verifies_certificates {
                findings.errors.push(format!(
                    "{name}: {warning}. `quorate cert renew DIRECTORY {name}=HOST` issues a certificate. If the other \
                     members do accept this one, pass --no-verify"
                ));
            } else if is_whole && warning.starts_with("force-new-cluster:") {
                findings.errors.push(
                    "force-new-cluster is never deployed. Remove it. If the quorum is lost, use `quorate recover`"
                        .to_owned(),
                );
            } else if is_whole && warning.contains(": unknown key in the configuration file") {
                findings.objections.push(format!("{name} would ignore a key. Correct or remove it: {warning}"));
            } else {
                findings.warnings.push(format!("{name}: {warning}"));
            }
        }
    }

    /// Objects to a quota that the data would exceed. A store that is full already does not count, unless its quota falls.
    fn check_quota(&self, target: &Target, remote: &Remote, output: &str, findings: &mut Findings) {
        let name = target.name();
        let mut sizes = self.survey.members.iter().filter_map(|member| member.used_and_quota_bytes).peekable();
        let is_changed =
            remote.changed.contains_key(CONFIG_FILE) && remote.installed.get(QUOTA) != target.wanted.get(QUOTA);
        if is_changed && remote.has_data && sizes.peek().is_none() {
            findings.objections.push(format!(
                "the {QUOTA} of {name} would change, and the size of the data is unknown, because no member reports it"
            ));
        }

        let quota =
            output.lines().find_map(|line| line.strip_prefix("The quota is ")?.strip_suffix(" bytes.")?.parse().ok());
        let Some(quota): Option<i64> = quota.filter(|_| is_changed) else { return };
        if let Some((used, _)) = sizes.find(|&(used, present)| used >= quota && (present > quota || present < 0)) {
            findings.objections.push(format!(
                "{name} would refuse writes, because its {QUOTA} would be {quota}, and the data takes {used} bytes"
            ));
        }
    }
}
