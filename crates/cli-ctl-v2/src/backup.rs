//! `backup`: copies a member's data directory, from which a new cluster can bootstrap. The member may be running.
//!
//! The copy gets a new cluster ID, so it can run beside the original. `quorate_datadir` reads and builds the directories.

use super::CommandError;
use super::context::Context;
use quorate_datadir::build::ensure_vacant;
use quorate_datadir::initial_cluster::NewCluster;
use quorate_datadir::layout::DataDirectories;
use quorate_datadir::recover::open_in_use;
use quorate_store::meta::timeline::TimelineStart;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

/// The name for a member that has not published one.
const NAME_DEFAULT: &str = "default";

/// `--with-v3` changes nothing: both APIs' keys are in one store.
pub(super) async fn backup(context: Context) -> Result<(), CommandError> {
    let directory = |flag| Some(context.args.text(flag)).filter(|text| !text.is_empty()).map(PathBuf::from);
    let needed = |flag| directory(flag).ok_or_else(|| CommandError::usage(format!("backup: --{flag} is required")));
    let source = DataDirectories { data: needed("data-dir")?, wal: directory("wal-dir") };
    let target = DataDirectories { data: needed("backup-dir")?, wal: directory("backup-wal-dir") };
    copy(&source, &target).map_err(|error| CommandError::usage(format!("backup: {error:#}")))
}

fn copy(source: &DataDirectories, target: &DataDirectories) -> anyhow::Result<()> {
    ensure_vacant(target)?;
    let member = open_in_use(source)?;
    let (name, urls) = member.member();
    let name = if name.is_empty() { NAME_DEFAULT } else { &name };
    let cluster: Vec<String> = urls.iter().map(|url| format!("{name}={url}")).collect();
    let token = token(&source.data);
    let cluster = NewCluster::parse(&cluster.join(","), &token, name, &urls.join(","))?;
    // The original goes on after the copy, so its clients may have seen later revisions and indexes.
    let timeline_start = TimelineStart { bumps_at_start: true, ..TimelineStart::default() };
    member.copy(target, &cluster, timeline_start, &mut |_| {}).map(drop)
}

/// Returns a cluster token that is unique to this backup, because the cluster and member IDs derive from it.
fn token(directory: &Path) -> String {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    format!("backup of {} at {} ns", directory.display(), now.as_nanos())
}
