//! Parses the flags that name directories and clusters, with etcdutl's errors.

use quorate_cli_common::failure::Failure;
use quorate_cli_common::new_member;
pub(super) use quorate_cli_common::new_member::{directories, directories_text, next_step, path};
use quorate_datadir::build::Built;
use quorate_datadir::initial_cluster::NewCluster;
use quorate_go_compat::flags::Values;
use quorate_store::meta::timeline::TimelineStart;

/// The cluster that the flags of a restore describe.
pub(super) fn cluster(values: &Values) -> Result<NewCluster, Failure> {
    new_member::cluster(values).map_err(Failure::failed)
}

/// Returns whether the program runs as `etcdutl` or `etcdctl`.
pub(super) fn is_called_as_etcd(values: &Values) -> bool {
    values.program.starts_with("etcd")
}

/// Reads `--bump-revision` and `--mark-compacted`. Without them, the new cluster raises its revision when it starts. Scripts for
/// etcd compare revisions, so under etcd's names the revision stays.
pub(super) fn timeline_start(values: &Values) -> Result<TimelineStart, Failure> {
    let (revision_bump, is_own) = (values.uint("bump-revision"), !is_called_as_etcd(values));
    let bumps_at_start = is_own && !values.is_given("bump-revision");
    let is_implied = is_own && !values.is_given("mark-compacted");
    if !is_implied && (bumps_at_start || revision_bump > 0) != values.is_set("mark-compacted") {
        return Err(Failure::arguments(match bumps_at_start {
            true => {
                "a raised revision is always marked as compacted: to keep the revision and the history, give --bump-revision=0"
            }
            false => "--mark-compacted required if --revision-bump > 0",
        }));
    }
    Ok(TimelineStart { revision_bump, bumps_at_start, ..TimelineStart::default() })
}

/// Returns a line that announces the change of the revision at the first start, if there will be one.
pub(super) fn revision_note(built: &Built) -> &'static str {
    if !built.checkpoint.timeline.is_some_and(|timeline| timeline.awaits_revision_bump) {
        return "";
    }
    "At its first start, the cluster raises the revision and compacts the history, so that running clients read again \
     (--bump-revision=0 keeps both). New locks wait for their TTL, and at least 60 s.\n"
}

/// Says how clients that kept running can be misled by a restored cluster.
pub(super) fn client_warning(built: &Built) -> String {
    if !revision_note(built).is_empty() {
        return "Warning: the restored leases stay valid, so a client that took a lock with one of them after this data was saved does \
                not notice its loss. Restart such clients, or use `quorate recover`, which protects them. For a copy, use \
                `quorate recover --drill` (docs/disaster-recovery.md)."
            .to_owned();
    }
    let is_raised = built.checkpoint.revision > built.latest_revision;
    let revisions = if is_raised { "" } else { "watchers can miss changes, revisions repeat, and " };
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
