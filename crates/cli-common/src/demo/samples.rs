//! The sample data of `quorate demo`: configuration, services, a lock and an election.
//!
//! Real `quorate ctl` commands write the samples. Those with a lease keep running, so the user can kill one and watch
//! the cluster react.

use super::{POLL_INTERVAL, START_TIMEOUT, own_command};
use anyhow::{Context, ensure};
use std::process::Stdio;
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep};

/// The keys of the configuration, each with its values from the oldest to the newest.
const CONFIGURATION: [(&str, &[&str]); 5] = [
    ("config/shop/database/host", &["db.example.com"]),
    ("config/shop/database/pool-size", &["10", "25"]),
    ("config/shop/features", &[r#"{"new-checkout": true, "gift-cards": false}"#]),
    ("config/shop/log-level", &["info"]),
    ("config/mailer/sender", &["shop@example.com"]),
];

/// The commands that keep running. Each holds one key. The first one gets the lock, and the second one waits for it.
///
/// The TTL outlasts the absence of two members. The addresses are reserved for documentation, and nothing connects to them.
const CLIENTS: [&str; 6] = [
    "lock locks/nightly-report --ttl=30",
    "lock locks/nightly-report --ttl=30",
    "elect elections/scheduler host-1 --ttl=30",
    "register services/web web-1 192.0.2.11:8080 --ttl=30 --meta=zone=a",
    "register services/web web-2 192.0.2.12:8080 --ttl=30 --meta=zone=b --tag=canary",
    "register services/mailer mailer-1 192.0.2.21:2525 --ttl=30",
];

/// Writes the samples into an empty cluster, and adds the processes that keep running to `clients`.
pub(super) async fn load(endpoints: &str, clients: &mut Vec<Child>) -> anyhow::Result<()> {
    for (key, values) in CONFIGURATION {
        for value in values {
            output_of(endpoints, &["put", key, value]).await?;
        }
    }

    for line in CLIENTS {
        let mut command = ctl(endpoints)?;
        command.args(line.split(' ')).stdout(Stdio::null()).stderr(Stdio::null());
        clients.push(command.spawn().context("cannot start a client")?);
        await_keys(endpoints, CONFIGURATION.len() + clients.len()).await.with_context(|| format!("ctl {line}"))?;
    }
    Ok(())
}

/// Describes the samples, and says what to try with them.
pub(super) fn tour(program: &str, clients: &[Child]) -> String {
    let holder = clients.first().and_then(Child::id).unwrap_or_default();
    format!(
        "The cluster holds sample configuration, services, a lock and an election. The dashboard shows them, and so do:

  {program} ctl get config/ --prefix
  {program} ctl history config/shop/database/pool-size
  {program} ctl discover services/web

Process {holder} holds the lock locks/nightly-report. After `kill {holder}`, a waiting client gets it.

"
    )
}

fn ctl(endpoints: &str) -> anyhow::Result<Command> {
    let mut command = own_command()?;
    command.args(["ctl", "--endpoints", endpoints]);
    Ok(command)
}

async fn output_of(endpoints: &str, words: &[&str]) -> anyhow::Result<String> {
    let timeout = format!("--command-timeout={}s", START_TIMEOUT.as_secs());
    let output = ctl(endpoints)?.arg(timeout).args(words).output().await.context("cannot start a client")?;
    ensure!(output.status.success(), "ctl {}: {}", words.join(" "), String::from_utf8_lossy(&output.stderr).trim_end());
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

async fn await_keys(endpoints: &str, count: usize) -> anyhow::Result<()> {
    let started = Instant::now();
    while output_of(endpoints, &["get", "", "--prefix", "--keys-only"]).await?.split_whitespace().count() < count {
        ensure!(started.elapsed() < START_TIMEOUT, "its key does not appear");
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
