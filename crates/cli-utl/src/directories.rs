//! Parses the flags that name directories and clusters, with etcdutl's errors.

use quorate_cli_common::failure::Failure;
use quorate_cli_common::new_member;
pub(super) use quorate_cli_common::new_member::{directories, directories_text, next_step, path};
use quorate_datadir::initial_cluster::NewCluster;
use quorate_go_compat::flags::Values;

/// The cluster that the flags of a restore describe.
pub(super) fn cluster(values: &Values) -> Result<NewCluster, Failure> {
    new_member::cluster(values).map_err(Failure::failed)
}

/// `--bump-revision`, which goes with `--mark-compacted` only.
pub(super) fn revision_bump(values: &Values) -> Result<u64, Failure> {
    let bump = values.uint("bump-revision");
    if (bump > 0) != values.is_set("mark-compacted") {
        return Err(Failure::arguments("--mark-compacted required if --revision-bump > 0"));
    }
    Ok(bump)
}

/// Says how clients that kept running can be misled by a restored cluster.
pub(super) fn client_warning(revision_bump: u64) -> String {
    let revisions = if revision_bump == 0 { "watchers can miss changes, revisions repeat, and " } else { "" };
    format!(
        "Warning: if the old cluster had later writes and its clients still run, {revisions}a lock can get two holders. Restart those \
         clients, or use `quorate recover`, which protects them. For a copy, use `quorate recover --drill` (docs/disaster-recovery.md)."
    )
}

/// Formats an I/O error on a path as Go does.
pub(super) fn io_text(what: &str, path: &str, error: &std::io::Error) -> String {
    format!("{what} {path}: {}", quorate_go_compat::io_text::reason(error))
}

/// Refuses a file that is not there.
pub(super) fn ensure_file(word: &str) -> Result<(), Failure> {
    std::fs::metadata(path(word)).map(drop).map_err(|error| Failure::failed(io_text("stat", word, &error)))
}
