//! `--tunnel`: reaches each member's client port through ssh, for a workstation behind a bastion.

use super::connection::Ssh;
use anyhow::{Context, ensure};
use quorate_dns::authority;
use quorate_go_compat::urls::parse;
use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::io::{BufRead, BufReader};
use std::os::unix::fs::{DirBuilderExt, symlink};
use std::path::PathBuf;
use std::process::Child;

const IS_OPEN: &str = "quorate-is-open";
/// The tunnel ends when this command does, and it does so when its input is closed, however this process ends.
const KEEP_OPEN: &str = "echo quorate-is-open; cat";

/// The way to one member.
pub(super) struct Access<'a> {
    /// Its machine, if ssh reaches it.
    pub(super) host: Option<&'a String>,
    pub(super) urls: Vec<String>,
}

#[derive(Default)]
pub(super) struct Tunnels {
    /// For each client URL, the endpoint of a local socket that leads to it.
    pub(super) routes: BTreeMap<String, String>,
    processes: Vec<Child>,
    sockets: Option<PathBuf>,
}

impl Tunnels {
    /// Opens a tunnel to each machine that was reached. The members that are skipped are reached through the first one.
    pub(super) fn open(ssh: &Ssh, members: &[Access<'_>]) -> anyhow::Result<Self> {
        let sockets = std::env::temp_dir().join(format!("quorate-{:08x}", rand::random::<u32>()));
        DirBuilder::new()
            .mode(0o700)
            .create(&sockets)
            .with_context(|| format!("cannot create {}", sockets.display()))?;
        let mut tunnels = Self { routes: BTreeMap::new(), processes: Vec::new(), sockets: Some(sockets.clone()) };

        // Without this, ssh reports each connection that a restarting member refuses.
        let quiet = || vec!["-oLogLevel=ERROR".to_owned(), "-oExitOnForwardFailure=yes".to_owned()];
        let mut options: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        let first = members.iter().find_map(|member| member.host);
        for member in members {
            let Some(via) = member.host.or(first) else { break };
            for url in member.urls.clone() {
                let Some(address) =
                    parse(&url).ok().filter(|address| !address.is_unix() && !tunnels.routes.contains_key(&url))
                else {
                    continue;
                };
                // The socket's name is the one that the certificate must have. ssh cannot create a name with a colon.
                let (far, number) = (authority(&address.host, address.port), tunnels.routes.len().to_string());
                let _ = symlink(&number, sockets.join(&far));
                options.entry(via).or_insert_with(quiet).push(format!("-L{}:{far}", sockets.join(number).display()));
                let scheme = if address.is_encrypted() { "unixs" } else { "unix" };
                tunnels.routes.insert(url, format!("{scheme}://{}", sockets.join(far).display()));
            }
        }

        for (host, options) in options {
            let mut process = ssh.spawn(&options, host, KEEP_OPEN)?;
            let output = process.stdout.as_mut().expect("it is a pipe");
            let is_open = BufReader::new(output).lines().map_while(Result::ok).any(|line| line.ends_with(IS_OPEN));
            tunnels.processes.push(process);
            ensure!(is_open, "cannot open a tunnel to {host}");
        }
        Ok(tunnels)
    }
}

impl Drop for Tunnels {
    fn drop(&mut self) {
        for process in &mut self.processes {
            let _ = process.kill().and_then(|()| process.wait());
        }
        if let Some(sockets) = &self.sockets {
            let _ = fs::remove_dir_all(sockets);
        }
    }
}
