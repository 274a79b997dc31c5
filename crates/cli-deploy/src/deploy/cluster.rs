//! The running cluster, as the directory's user root reaches it.

use super::connection::Ssh;
use super::record::Progress;
use super::target::Target;
use super::tunnel::Tunnels;
use crate::directory::Directory;
use crate::update::ENVIRONMENT_FILE;
use anyhow::{Context, anyhow, ensure};
use quorate_cli_common::new_member::path;
use quorate_cli_common::survey::Survey;
use quorate_cli_ctl::Surveyor;
use quorate_go_compat::word;
use std::collections::BTreeMap;
use std::os::unix::process::CommandExt;
use std::process::{Command, Output, Stdio};

const VARIABLE_PREFIX: &str = "ETCDCTL_";
const LOGIN_VARIABLES: [&str; 2] = ["ETCDCTL_USER", "ETCDCTL_PASSWORD"];
/// The error of a cluster that takes no user from the certificate.
const NEEDS_LOGIN: &str = "user name is empty";

pub(super) struct Cluster {
    surveyor: Surveyor,
    variables: BTreeMap<String, String>,
    /// The client URLs of the directory's members.
    urls: Vec<String>,
    tunnels: Tunnels,
}

impl Cluster {
    pub(super) fn new(directory: &Directory, targets: &[Target], tunnel: Option<&Ssh>) -> anyhow::Result<Self> {
        let variables = read_variables(directory)?;
        let tunnels = tunnel.map(|ssh| Tunnels::open(ssh, targets)).transpose()?.unwrap_or_default();
        let surveyor = surveyor(&variables, &tunnels)?;
        Ok(Self { surveyor, variables, urls: targets.iter().flat_map(Target::client_urls).collect(), tunnels })
    }

    /// Opens new connections each time, because only those show a wrong certificate.
    pub(super) fn survey(&mut self) -> anyhow::Result<Survey> {
        let survey = self.surveyor.survey(&self.urls);
        let problems = survey.members.iter().filter_map(|member| member.health.problem());
        let needs_login = problems
            .chain(survey.failures.iter().map(|(_, reason)| reason.as_str()))
            .any(|text| text.contains(NEEDS_LOGIN));
        if !needs_login
            || self.variables.contains_key(LOGIN_VARIABLES[0])
            || std::env::var_os(LOGIN_VARIABLES[0]).is_none()
        {
            return Ok(survey);
        }

        self.variables
            .extend(LOGIN_VARIABLES.iter().filter_map(|&name| Some((name.to_owned(), std::env::var(name).ok()?))));
        self.surveyor = surveyor(&self.variables, &self.tunnels)?;
        Ok(self.surveyor.survey(&self.urls))
    }

    /// Returns `None` if no quorum answers.
    pub(super) fn progress(&self, survey: &Survey) -> anyhow::Result<Option<Progress>> {
        let Some(revision) = survey.revision else { return Ok(None) };
        let status = self.ctl(survey, &["auth", "status", "--write-out=json"])?;
        let status = serde_json::from_slice::<serde_json::Value>(&status.stdout).ok();
        Ok(status.map(|status| Progress { revision, has_authentication: status["enabled"] == true }))
    }

    /// Runs `quorate ctl` against the members that have answered.
    pub(super) fn ctl(&self, survey: &Survey, arguments: &[&str]) -> anyhow::Result<Output> {
        let routes = &self.tunnels.routes;
        let endpoints: Vec<&str> =
            survey.cluster_ids.iter().map(|(url, _)| routes.get(url).unwrap_or(url).as_str()).collect();

        let mut command = without_variables(Command::new(std::env::current_exe()?));
        command.arg0("quorate").arg("ctl").args(arguments.iter().map(|argument| word::os_string(argument)));
        command.envs(&self.variables).env_remove("ETCDCTL_WRITE_OUT").env("ETCDCTL_ENDPOINTS", endpoints.join(","));
        command.stdin(Stdio::null()).output().context("cannot run `quorate ctl`")
    }
}

fn surveyor(variables: &BTreeMap<String, String>, tunnels: &Tunnels) -> anyhow::Result<Surveyor> {
    Surveyor::new(variables, tunnels.routes.clone()).map_err(|failure| anyhow!(failure.message))
}

/// The variables of the operator's shell must not change which cluster is asked, or as whom.
fn without_variables(mut command: Command) -> Command {
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with(VARIABLE_PREFIX)) {
        command.env_remove(name);
    }
    command
}

/// Runs the directory's script `env`, which the operator may have adapted, and returns the variables that it sets.
fn read_variables(directory: &Directory) -> anyhow::Result<BTreeMap<String, String>> {
    let script = std::path::absolute(path(&directory.show(ENVIRONMENT_FILE)))?;
    let mut shell = without_variables(Command::new("bash"));
    shell.args(["-c", r#". "$0" >&2 && env -0"#]).arg(script).stdin(Stdio::null()).stderr(Stdio::inherit());
    let output = shell.output().context("cannot run bash")?;
    ensure!(output.status.success(), "cannot read {}", directory.show(ENVIRONMENT_FILE));

    let text = word::from_bytes(&output.stdout);
    let pairs =
        text.split('\0').filter_map(|pair| pair.split_once('=')).filter(|(name, _)| name.starts_with(VARIABLE_PREFIX));
    Ok(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
}
