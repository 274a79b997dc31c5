//! etcdutl's commands that change a data directory in place: `defrag` and `migrate`.
//!
//! Quorate's data directories need no schema migration, so `migrate` says so and succeeds. Both commands refuse a data
//! directory of etcd.

use super::directories::{io_text, path};
use super::log;
use quorate_cli_common::failure::Failure;
use quorate_datadir::defragment::defragment;
use quorate_datadir::layout::DataDirectories;
use quorate_go_compat::flags::Values;

/// The releases that a member can report. Its data is the same for both.
const STORAGE_VERSIONS: [(u64, u64); 2] = [(3, 7), (3, 8)];

/// The kind of data that a directory holds.
enum DirectoryKind {
    Quorate,
    Etcd,
    /// The reason in etcdutl's words.
    Neither(String),
}

fn detect_directory_kind(values: &Values) -> DirectoryKind {
    let word = values.text("data-dir");
    let directories = DataDirectories::new(path(word));
    if directories.has_store() {
        return DirectoryKind::Quorate;
    }
    if directories.etcd_file().is_some() {
        return DirectoryKind::Etcd;
    }
    let file = directories.member().join("snap").join("db");
    match std::fs::metadata(&file) {
        Err(error) => DirectoryKind::Neither(io_text("stat", &file.display().to_string(), &error)),
        Ok(_) => DirectoryKind::Neither(format!("{} is not a file", file.display())),
    }
}

/// Defragments the directory that `--data-dir` names.
pub fn defrag(values: &Values) -> Result<(), Failure> {
    let failed = |reason: &str| {
        Err(Failure::failed(format!("Failed to defragment etcd data[{}] ({reason})", values.text("data-dir"))))
    };
    match detect_directory_kind(values) {
        DirectoryKind::Quorate => {
            let done = match defragment(&DataDirectories::new(path(values.text("data-dir")))) {
                Ok(done) => done,
                Err(error) => return failed(&format!("{error:#}")),
            };
            if !done.is_current {
                eprintln!(
                    "Warning: unless this member was stopped cleanly, the values of its newest compaction may remain"
                );
            }

            // Scripts wait for these words.
            let directory: [(&str, serde_json::Value); 2] =
                [("path", values.text("data-dir").into()), ("current-db-size-bytes-diff", done.bytes.into())];
            log::info("backend/backend.go:602", "finished defragmenting directory", &directory);
            Ok(())
        }
        DirectoryKind::Etcd => failed("this is a data directory of etcd: use etcd's own etcdutl on it, or `import` it"),
        DirectoryKind::Neither(reason) => failed(&reason),
    }
}

pub(super) fn migrate(values: &Values) -> Result<(), Failure> {
    let target = values.text("target-version");
    let Some((major, minor)) = target.split_once('.').filter(|(_, minor)| !minor.contains('.')) else {
        return Err(Failure::arguments(format!("wrong target version format, expected \"X.Y\", got {target:?}")));
    };
    let (Ok(major), Ok(minor)) = (major.parse::<u64>(), minor.parse::<u64>()) else {
        return Err(Failure::arguments(format!(
            "failed to parse target version: {target}.0 is not in dotted-tri format"
        )));
    };
    if (major, minor) < (3, 5) {
        return Err(Failure::arguments(format!("target version \"{major}.{minor}\" not supported. Minimal \"3.5\"")));
    }
    let is_newest = STORAGE_VERSIONS.contains(&(major, minor));
    match detect_directory_kind(values) {
        DirectoryKind::Quorate | DirectoryKind::Etcd if (major, minor) > STORAGE_VERSIONS[1] => Err(Failure::failed(
            format!("cannot create migration plan: version \"{major}.{minor}.0\" is not supported"),
        )),
        DirectoryKind::Quorate if is_newest => {
            let version: [(&str, serde_json::Value); 1] = [("storage-version", target.into())];
            log::info("etcdutl/migrate_command.go:138", "storage version up-to-date", &version);
            Ok(())
        }
        DirectoryKind::Quorate => {
            println!(
                "Nothing to migrate: this directory is Quorate's. To go to etcd {target}, take a snapshot of the running \
                 member (ctl snapshot save) and restore it with etcd's etcdutl."
            );
            Ok(())
        }
        DirectoryKind::Etcd => {
            Err(Failure::failed("this is a data directory of etcd: use etcd's own etcdutl on it, or `import` it"))
        }
        DirectoryKind::Neither(reason) => Err(Failure::failed(reason)),
    }
}
