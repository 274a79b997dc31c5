//! The flags that describe the member for which a restore or an import creates a data directory.
//!
//! Invariant: `--wal-dir` names the directory that a member is started with.

use quorate_datadir::build::Built;
use quorate_datadir::initial_cluster::NewCluster;
use quorate_datadir::layout::DataDirectories;
use quorate_go_compat::flags::{Flag, Kind, Values};
use quorate_go_compat::word;
use std::path::PathBuf;

pub const DATA_DIR: Flag = Flag::new("data-dir", Kind::Text, "Path to the output data directory");
pub const WAL_DIR: Flag = Flag::new("wal-dir", Kind::Text, "Path to the WAL directory (use --data-dir if none given)");
pub const INITIAL_CLUSTER: Flag =
    Flag::new("initial-cluster", Kind::Text, "Initial cluster configuration for restore bootstrap")
        .or("default=http://localhost:2380");
pub const TOKEN: Flag = Flag::new(
    "initial-cluster-token",
    Kind::Text,
    "Initial cluster token for the etcd cluster during restore bootstrap",
)
.or("etcd-cluster");
pub const PEER_URLS: Flag = Flag::new(
    "initial-advertise-peer-urls",
    Kind::Text,
    "List of this member's peer URLs to advertise to the rest of the cluster",
)
.or("http://localhost:2380");
pub const NAME: Flag = Flag::new("name", Kind::Text, "Human-readable name for this member").or("default");
/// A path that a word names.
pub fn path(word: &str) -> PathBuf {
    PathBuf::from(word::os_string(word))
}

/// The directories of `--data-dir` (or `default`) and `--wal-dir`.
pub fn directories(values: &Values, default: &str) -> DataDirectories {
    let data = match values.text("data-dir") {
        "" => default,
        text => text,
    };
    let wal = values.text("wal-dir");
    DataDirectories { data: path(data), wal: (!wal.is_empty()).then(|| path(wal)) }
}

/// The flags that start a member there.
pub fn directories_text(directories: &DataDirectories) -> String {
    let wal =
        directories.wal.as_ref().map(|directory| format!(" --wal-dir {}", directory.display())).unwrap_or_default();
    format!("--data-dir {}{wal}", directories.data.display())
}

/// Returns the instruction for starting a member on the new directory, with the restore's flags that still apply.
pub fn next_step(values: &Values, directories: &DataDirectories) -> String {
    let given = ["initial-cluster", "initial-advertise-peer-urls"].iter().filter(|name| values.is_given(name));
    let flags: String = given.map(|name| format!(" --{name} {}", values.text(name))).collect();
    format!("Start it with: quorate server --name {} {}{flags}", values.text("name"), directories_text(directories))
}

/// Returns a line with the data fingerprint of an imported directory, if other members need the same fingerprint.
pub fn fingerprint_note(cluster: &NewCluster, built: &Built) -> String {
    if cluster.members.len() < 2 {
        return String::new();
    }
    format!(
        "Its data fingerprint is {:016x}. Members with different fingerprints refuse each other.\n",
        built.checkpoint.fingerprint
    )
}

/// The cluster that the flags of a restore describe.
pub fn cluster(values: &Values) -> Result<NewCluster, String> {
    NewCluster::parse(
        values.text("initial-cluster"),
        values.text("initial-cluster-token"),
        values.text("name"),
        values.text("initial-advertise-peer-urls"),
    )
    .map_err(|error| error.to_string())
}
