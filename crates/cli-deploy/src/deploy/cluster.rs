//! The running cluster, as the directory's user root reaches it.

use super::connection::Ssh;
use super::record::Progress;
use super::target::Target;
use super::tunnel::{Access, Tunnels};
use crate::directory::Directory;
use crate::update::ENVIRONMENT_FILE;
use anyhow::{Context, anyhow, ensure};
use quorate_cli_common::failure::Failure;
use quorate_cli_common::new_member::path;
use quorate_cli_common::survey::Survey;
use quorate_cli_ctl::AdminClient;
use quorate_go_compat::word;
use std::collections::BTreeMap;
use std::process::{Command, Stdio};

const VARIABLE_PREFIX: &str = "ETCDCTL_";
const LOGIN_VARIABLES: [&str; 2] = ["ETCDCTL_USER", "ETCDCTL_PASSWORD"];

pub(super) struct Cluster {
    client: AdminClient,
    variables: BTreeMap<String, String>,
    /// The client URLs of the directory's members.
    urls: Vec<String>,
    /// The client URLs of a member that is about to leave.
    avoided: Vec<String>,
    tunnels: Tunnels,
}

impl Cluster {
    pub(super) fn new(directory: &Directory, targets: &[Target], tunnel: Option<&Ssh>) -> anyhow::Result<Self> {
        let members: Vec<Access<'_>> = targets
            .iter()
            .map(|target| Access {
                host: target.remote.as_ref().map(|_| &target.entry.host),
                urls: target.client_urls(),
            })
            .collect();
        Self::connect(read_variables(directory)?, &members, tunnel)
    }

    /// Takes the credentials from `variables`, which have etcdctl's names.
    pub(super) fn connect(
        variables: BTreeMap<String, String>,
        members: &[Access<'_>],
        tunnel: Option<&Ssh>,
    ) -> anyhow::Result<Self> {
        let tunnels = tunnel.map(|ssh| Tunnels::open(ssh, members)).transpose()?.unwrap_or_default();
        let client = AdminClient::new(&variables, tunnels.routes.clone()).map_err(error)?;
        let urls = members.iter().flat_map(|member| member.urls.clone()).collect();
        Ok(Self { client, variables, urls, avoided: Vec::new(), tunnels })
    }

    /// Opens new connections each time, because only those show a wrong certificate.
    pub(super) fn survey(&mut self) -> anyhow::Result<Survey> {
        // The shell's login counts only if the directory's certificate is not enough.
        let has_unused_login =
            !self.variables.contains_key(LOGIN_VARIABLES[0]) && std::env::var_os(LOGIN_VARIABLES[0]).is_some();
        if has_unused_login && self.client.is_denied(&self.urls) {
            self.variables
                .extend(LOGIN_VARIABLES.iter().filter_map(|&name| Some((name.to_owned(), std::env::var(name).ok()?))));
            self.client = AdminClient::new(&self.variables, self.tunnels.routes.clone()).map_err(error)?;
        }
        Ok(self.client.survey(&self.urls))
    }

    /// Keeps all calls but surveys away from these client URLs, as long as others answer.
    pub(super) fn avoid(&mut self, urls: &[String]) {
        self.avoided = urls.to_vec();
    }

    /// Returns `None` if no quorum answers.
    pub(super) fn progress(&self, survey: &Survey) -> anyhow::Result<Option<Progress>> {
        let Some(revision) = survey.revision else { return Ok(None) };
        // A learner, or a member that is cut off, answers a survey but not this call.
        let mut failure = anyhow!("no member answers");
        for url in self.answering(survey) {
            match self.client.has_authentication(&[url]) {
                Ok(has_authentication) => return Ok(Some(Progress { revision, has_authentication })),
                Err(reason) => failure = error(reason),
            }
        }
        Err(failure.context("cannot read whether authentication is enabled"))
    }

    pub(super) fn ensure_root(&self, survey: &Survey) -> anyhow::Result<()> {
        ensure!(
            !self.client.is_denied(&self.answering(survey)),
            "this needs the role root. Use its certificate, or set ETCDCTL_USER and ETCDCTL_PASSWORD"
        );
        Ok(())
    }

    /// Creates the users of a file, enables authentication, and returns the users' names.
    pub(super) fn apply_users(&self, survey: &Survey, file: &str) -> anyhow::Result<Vec<String>> {
        self.client.apply_users(&self.answering(survey), file).map_err(error).context("cannot enable authentication")
    }

    pub(super) fn backup_destination(&self, survey: &Survey) -> anyhow::Result<Option<String>> {
        self.client
            .backup_destination(&self.answering(survey))
            .map_err(error)
            .context("cannot read the backup's status")
    }

    pub(super) fn remove_member(&self, survey: &Survey, id: u64) -> anyhow::Result<()> {
        self.client.remove_member(&self.answering(survey), id).map_err(error).context("the removal has failed")
    }

    pub(super) fn allow_member(&self, survey: &Survey, name: &str) -> anyhow::Result<()> {
        let allowed = self.client.allow_member(&self.answering(survey), name);
        allowed.map_err(error).with_context(|| format!("cannot allow {name} to join"))
    }

    pub(super) fn warnings(&self, survey: &Survey) -> Vec<String> {
        self.client.warnings(&self.answering(survey))
    }

    fn answering(&self, survey: &Survey) -> Vec<String> {
        let urls = survey.cluster_ids.iter().map(|(url, _)| url.clone());
        let (avoided, others): (Vec<_>, Vec<_>) = urls.partition(|url| self.avoided.contains(url));
        if others.is_empty() { avoided } else { others }
    }
}

fn error(failure: Failure) -> anyhow::Error {
    anyhow!(failure.message)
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
