//! The directory's record of its cluster, by which empty machines are never taken for a new cluster.
//!
//! Members that have all lost their data may bootstrap again by themselves, under the same cluster ID. So the record also holds
//! what such a cluster would lack.

use super::plan::Record;
use crate::directory::{Directory, Files};
use crate::update::RECORD_FILE;
use anyhow::{Context, bail};

const BOOTSTRAPPING: &str = "bootstrapping";
const REVISION: &str = "revision ";
const HAS_AUTHENTICATION: &str = "authentication on";

/// What a cluster does not lose by itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Progress {
    pub(super) revision: i64,
    pub(super) has_authentication: bool,
}

impl Progress {
    /// Fails if the cluster is behind what it was. A recovery is not, because it raises the revision.
    pub(super) fn ensure_not_behind(self, recorded: Self, directory: &Directory) -> anyhow::Result<()> {
        let loss = match self {
            _ if self.revision < recorded.revision => {
                format!("has the revision {}, but had {} at an earlier deployment", self.revision, recorded.revision)
            }
            _ if recorded.has_authentication && !self.has_authentication => {
                "had authentication enabled, and now has not".to_owned()
            }
            _ => return Ok(()),
        };
        bail!(
            "the cluster {loss}. If its members have lost their data and bootstrapped again, stop them, and follow \
             disaster-recovery.md. If the change was intended, delete {}",
            directory.show(RECORD_FILE)
        )
    }
}

pub(super) fn read(directory: &Directory) -> anyhow::Result<(Record, Progress)> {
    let Some(text) = directory.read_if_present(RECORD_FILE)? else { return Ok((Record::Nothing, Progress::default())) };
    let lines = || text.lines().map(str::trim);
    let record = match lines().next().unwrap_or_default() {
        BOOTSTRAPPING => Record::Bootstrapping,
        id => u64::from_str_radix(id, 16)
            .map(Record::Cluster)
            .with_context(|| format!("{} does not hold a cluster ID", directory.show(RECORD_FILE)))?,
    };

    let revision = lines().find_map(|line| line.strip_prefix(REVISION)?.parse().ok()).unwrap_or(0);
    Ok((record, Progress { revision, has_authentication: lines().any(|line| line == HAS_AUTHENTICATION) }))
}

pub(super) fn write_bootstrapping(directory: &Directory) -> anyhow::Result<()> {
    write(directory, &[BOOTSTRAPPING])
}

pub(super) fn write_cluster(directory: &Directory, id: u64, progress: Progress) -> anyhow::Result<()> {
    let authentication = if progress.has_authentication { HAS_AUTHENTICATION } else { "authentication off" };
    write(directory, &[&format!("{id:x}"), &format!("{REVISION}{}", progress.revision), authentication])
}

fn write(directory: &Directory, lines: &[&str]) -> anyhow::Result<()> {
    let mut files = Files::default();
    files.add(RECORD_FILE, lines.join("\n") + "\n");
    directory.replace(&files)
}
