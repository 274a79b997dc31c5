//! The layout of a data directory: the paths of its parts, and the sizes of their files.

use crate::disk::{RESERVE, RESTART_BYTES, create_marker};
use crate::lock::LOCK;
use crate::placeholder;
use anyhow::{Context, bail};
use quorate_consensus::wal::WalConfig;
use quorate_go_compat::Timestamp;
use quorate_go_compat::io_text::reason;
use quorate_recovery_rules::start::ForceRecord;
use quorate_store::storage::revlog::RevLogConfig;
use std::ffi::OsStr;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// Name of the subdirectory of the data directory that holds the member's files.
pub const MEMBER: &str = "member";
/// Name of the store's subdirectory in the member's directory.
pub const STORE: &str = "store";
/// The log, in the member's directory; `--wal-dir` is that directory itself, wherever it lies.
const WAL: &str = "wal";
/// Name of the file in the member's directory that says that a recovery has replaced its cluster.
pub(crate) const SUPERSEDED: &str = "replaced";
/// The beginning of the name under which a start on etcd's data directory keeps etcd's files.
pub(crate) const KEPT_OF_ETCD: &str = "etcd-";
/// The beginning of the name under which a return to etcd keeps Quorate's files.
pub(crate) const KEPT_BY_RETURN: &str = "before-return-";
/// The beginning of the name under which a recovery keeps the member's earlier data.
pub(crate) const KEPT_BY_RECOVERY: &str = "before-recovery-";

/// The texts of the file `member/forced`.
const FORCE_RECORDS: [(ForceRecord, &str); 3] =
    [(ForceRecord::Used, "used\n"), (ForceRecord::Inherited, "inherited\n"), (ForceRecord::Refused, "refused\n")];

/// Size of a segment of the write-ahead log. An idle member's log takes up to three times as much: one active segment
/// and two spares, apart from the segments that followers may need.
pub const WAL_SEGMENT_BYTES: u64 = 16 << 20;
const _: () = assert!(WAL_SEGMENT_BYTES == RESTART_BYTES, "the rest of the reserve can become a segment");
/// Size of a segment of the revision log. It bounds the bytes that one rewrite moves.
pub const REVISION_SEGMENT_BYTES: u32 = 16 << 20;
/// Size of the revision log's write buffer.
pub const REVISION_BUFFER_BYTES: usize = 256 << 10;

/// Sizes of the revision log.
pub const REVISION_LOG: RevLogConfig =
    RevLogConfig { segment_bytes: REVISION_SEGMENT_BYTES, buffer_bytes: REVISION_BUFFER_BYTES };

/// Returns the settings with which the offline tools write a log. They leave the spare segment to the member, which knows
/// whether its disk has the space.
pub fn wal_config() -> WalConfig {
    WalConfig { segment_bytes: WAL_SEGMENT_BYTES, sync: true, keeps_spares: false, mark_seed: rand::random() }
}

/// A data directory and, if it lies elsewhere, the directory of its log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DataDirectories {
    /// `--data-dir`.
    pub data: PathBuf,
    /// `--wal-dir`.
    pub wal: Option<PathBuf>,
}

impl DataDirectories {
    /// A data directory with its log inside.
    pub fn new(data: impl Into<PathBuf>) -> Self {
        Self { data: data.into(), wal: None }
    }

    /// The directory of the member.
    pub fn member(&self) -> PathBuf {
        self.data.join(MEMBER)
    }

    /// Returns the directory of the log's files. Release 0.1.0 put the log one level below `--wal-dir`; such a log stays
    /// there.
    pub fn wal_directory(&self) -> PathBuf {
        let Some(directory) = &self.wal else { return self.member().join(WAL) };
        let below = directory.join(WAL);
        if !has_log(directory) && has_log(&below) { below } else { directory.clone() }
    }

    /// Splits the log's directory into its parent and its name. The log's error messages begin with that name.
    pub fn wal_parts(&self) -> (PathBuf, String) {
        let directory = self.wal_directory();
        match (directory.parent(), directory.file_name().and_then(OsStr::to_str)) {
            (Some(parent), Some(name)) => (parent.to_owned(), name.to_owned()),
            _ => (directory, ".".to_owned()),
        }
    }

    /// The marker file that says that the member has had a log.
    fn begun(&self) -> PathBuf {
        self.member().join("begun")
    }

    /// Returns whether the member has ever had a log. If so, its store must not be used without one.
    pub fn has_begun(&self) -> bool {
        self.begun().exists()
    }

    /// Records durably that the member has a log.
    pub fn mark_begun(&self) -> anyhow::Result<()> {
        if !self.has_begun() {
            create_marker(&self.begun()).with_context(|| format!("cannot write {}", self.begun().display()))?;
        }
        Ok(())
    }

    fn new_data_marker(&self) -> PathBuf {
        self.member().join("new-data-retention")
    }

    /// Returns whether `--quorate-new-data-retention` applies to this directory.
    pub fn is_new_data(&self) -> bool {
        self.new_data_marker().exists()
    }

    /// Records that `--quorate-new-data-retention` applies to this directory.
    pub fn mark_new_data(&self) -> anyhow::Result<()> {
        let marker = self.new_data_marker();
        create_marker(&marker).map(drop).with_context(|| format!("cannot write {}", marker.display()))
    }

    /// The marker file that says that a recovery has set the member's data aside. It means nothing once the member has begun.
    pub(crate) fn set_aside(&self) -> PathBuf {
        self.member().join("set-aside")
    }

    /// Returns whether the member has no data because it is to join a recovered cluster.
    pub fn is_set_aside(&self) -> bool {
        self.set_aside().exists() && !self.has_begun()
    }

    /// The file that says what has become of a `--force-new-cluster` that is still set.
    fn forced(&self) -> PathBuf {
        self.member().join("forced")
    }

    /// Returns what has become of `--force-new-cluster`, unless the last start was without it. An unknown text counts as a refusal.
    pub fn force_record(&self) -> Option<ForceRecord> {
        let text = std::fs::read_to_string(self.forced()).unwrap_or_default();
        let known = FORCE_RECORDS.into_iter().find(|(_, word)| *word == text).map(|(record, _)| record);
        self.forced().exists().then(|| known.unwrap_or(ForceRecord::Refused))
    }

    /// Records the result of [`Self::force_record`] durably for the next start.
    pub fn set_force_record(&self, record: Option<ForceRecord>) -> anyhow::Result<()> {
        let changed = match FORCE_RECORDS.into_iter().find(|(known, _)| Some(*known) == record) {
            _ if record == self.force_record() => Ok(()),
            Some((_, word)) => create_marker(&self.forced())
                .and_then(|_| std::fs::write(self.forced(), word))
                .and_then(|()| std::fs::File::open(self.forced())?.sync_all()),
            None => std::fs::remove_file(self.forced()),
        };
        changed.with_context(|| format!("cannot write {}", self.forced().display()))
    }

    /// The file that says that a recovery has replaced the member's cluster.
    fn superseded(&self) -> PathBuf {
        self.member().join(SUPERSEDED)
    }

    /// Returns whether the member has learned that a recovery replaced its cluster.
    pub fn is_superseded(&self) -> bool {
        self.superseded().exists()
    }

    /// Removes the record, when the data begins a timeline of its own.
    pub fn unmark_superseded(&self) -> anyhow::Result<()> {
        if self.is_superseded() {
            std::fs::remove_file(self.superseded())
                .with_context(|| format!("cannot remove {}", self.superseded().display()))?;
        }
        Ok(())
    }

    /// The directory of etcd's data file and its snapshots.
    pub(crate) fn snapshots(&self) -> PathBuf {
        self.member().join("snap")
    }

    /// The path of etcd's data file.
    pub(crate) fn etcd_db_path(&self) -> PathBuf {
        self.snapshots().join("db")
    }

    /// Returns whether our placeholder is at the path of etcd's data file: the text, or the member's own snapshot.
    pub fn has_placeholder(&self) -> bool {
        placeholder::is_text(&self.etcd_db_path()) || self.has_snapshot()
    }

    /// Returns whether the member's own snapshot is at the path of etcd's data file.
    pub fn has_snapshot(&self) -> bool {
        placeholder::is_snapshot(&self.etcd_db_path())
    }

    /// Returns whether the member has kept a snapshot here, even if a full disk has cost it that file.
    pub fn keeps_snapshot(&self) -> bool {
        self.snapshots().join(placeholder::GUARD).is_dir()
    }

    /// Puts the text in the place of the member's own snapshot.
    pub fn remove_snapshot(&self) -> std::io::Result<()> {
        placeholder::remove_snapshot(&self.etcd_db_path())
    }

    /// Writes a placeholder at the path of etcd's data file. Start scripts treat a directory without that file as empty, and
    /// remove its member.
    pub fn mark_for_scripts(&self) -> anyhow::Result<()> {
        let path = self.etcd_db_path();
        if path.exists() {
            return Ok(());
        }

        let written = std::fs::create_dir_all(self.snapshots())
            .and_then(|()| placeholder::write_text(&path, &path.with_extension("new")));
        written.with_context(|| format!("cannot write {}", path.display()))
    }

    /// Removes the placeholder from a directory that is given up.
    pub(crate) fn unmark_for_scripts(&self) {
        let path = self.etcd_db_path();
        if self.has_placeholder() && std::fs::remove_file(&path).is_ok() {
            // A directory that holds something else stays.
            let _ = std::fs::remove_dir(self.snapshots());
        }
    }

    /// Returns the path of the file that reserves disk space. A member that starts on a full disk gives it up.
    pub fn reserve(&self) -> PathBuf {
        self.member().join(RESERVE)
    }

    /// Whether there is a log of ours.
    pub fn has_log(&self) -> bool {
        has_log(&self.wal_directory())
    }

    /// Fails if this process may not read the directories, which would otherwise be mistaken for missing ones.
    pub fn ensure_readable(&self) -> anyhow::Result<()> {
        for directory in [self.data.clone(), self.member(), self.member().join(STORE), self.wal_directory()] {
            let opened = std::fs::read_dir(&directory);
            let is_absent =
                |error: &std::io::Error| matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory);
            if let Some(error) = opened.err().filter(|error| !is_absent(error)) {
                bail!("open {}: {}", directory.display(), reason(&error));
            }
        }
        Ok(())
    }

    /// Whether the directory holds a store of ours.
    pub fn has_store(&self) -> bool {
        let entries = std::fs::read_dir(self.member().join(STORE)).into_iter().flatten().flatten();
        // Which of its directories is in use can be told without the file that says so.
        entries.into_iter().any(|entry| entry.file_name() == "CURRENT" || entry.path().is_dir())
    }

    /// The data file of a real etcd's directory, if it is one.
    pub fn etcd_file(&self) -> Option<PathBuf> {
        let path = self.etcd_db_path();
        (path.is_file() && !self.has_placeholder()).then_some(path)
    }

    /// Whether a real etcd wrote here: its data file or its log is there.
    pub fn is_of_etcd(&self) -> bool {
        self.etcd_file().is_some() || self.has_etcd_log()
    }

    pub(crate) fn has_etcd_log(&self) -> bool {
        has_file(&self.wal_directory(), is_etcd_log)
    }

    /// The file that is there while a directory is being made.
    pub(crate) fn unfinished(&self) -> PathBuf {
        self.member().join("unfinished")
    }

    /// Returns whether the data directory is absent, or holds nothing but paths that `is_allowed` accepts and data that Quorate has
    /// put aside there. Runbooks for etcd know nothing of that data, and clear the directory by moving `member` away.
    pub(crate) fn holds_at_most(&self, is_allowed: impl Fn(PathBuf) -> bool) -> bool {
        match std::fs::read_dir(&self.data) {
            Ok(mut entries) => {
                entries.all(|entry| entry.is_ok_and(|entry| is_kept(&entry.file_name()) || is_allowed(entry.path())))
            }
            Err(error) => error.kind() == ErrorKind::NotFound,
        }
    }

    /// Whether the data directory holds only what a restore or an import has begun. Its lock tells whether that process
    /// still runs.
    pub(crate) fn is_unfinished(&self) -> bool {
        let member = self.member();
        let is_own =
            |path: PathBuf| path == member || self.wal.as_ref().is_some_and(|wal| is_same_directory(wal, &path));
        member.is_dir()
            && self.holds_at_most(is_own)
            && (self.unfinished().exists() || is_vacant(&member) || holds_only(&member, LOCK))
    }

    /// The snapshot that an import downloads. It lies in the directory, since the user may have no right to write beside
    /// it.
    pub(crate) fn download(&self) -> PathBuf {
        self.member().join("download")
    }

    /// Fails if the directory is unreadable, unfinished or etcd's. A member would otherwise start empty beside the data
    /// that the operator meant it to use.
    pub fn ensure_usable(&self) -> anyhow::Result<()> {
        let name = self.data.display();
        self.ensure_readable()?;
        if self.unfinished().exists() {
            bail!(
                "{name} is not whole: a restore, an import or a recovery into it was interrupted or still runs. Run that \
                 command again"
            );
        }
        if self.has_store() && self.etcd_file().is_some() && self.has_etcd_log() {
            bail!(
                "{name} has the data of both Quorate and etcd, and etcd's may be newer. To import that, move member/store away, and \
                 the files of the log whose names have one number. Otherwise move member/snap/db away"
            );
        }
        if !self.has_store() && self.has_etcd_log() && !self.etcd_db_path().exists() {
            bail!(
                "{name} lacks etcd's data file member/snap/db, although {} has a log of etcd, and was left as it is. If --data-dir \
                 is right, start etcd, which rebuilds the file from a whole log. If etcd fails, replace this member or restore a \
                 snapshot",
                self.wal_directory().display()
            );
        }
        if !self.has_store() && self.is_of_etcd() {
            bail!(
                "{name} is a data directory of etcd, and was left as it is. Stop etcd, make a directory for Quorate of it with \
                 `quorate utl import {name} --data-dir NEW` (and --name, --initial-cluster and so on, as for a restore), and start \
                 with --data-dir NEW"
            );
        }
        Ok(())
    }
}

/// The advice for a snapshot that someone has put at the path of etcd's data file.
pub const RESTORE_ADVICE: &str = "If member/snap/db is a snapshot or a copied data file, move it away, and run `etcdutl snapshot \
                                  restore FILE --skip-hash-check --data-dir NEW`";

/// Refuses the placeholder for etcd's data file, which scripts for etcd may have copied as a backup.
pub fn ensure_not_placeholder(path: &Path) -> anyhow::Result<()> {
    if placeholder::is_text(path) {
        bail!(
            "{} is a copy of member/snap/db, which held no data. Use a file of `snapshot save`, or the whole data directory \
             with `quorate utl recover`",
            path.display()
        );
    }
    Ok(())
}

/// Returns whether Quorate keeps earlier data under this name.
fn is_kept(name: &OsStr) -> bool {
    let stamp = |prefix| name.to_str()?.strip_prefix(prefix);
    stamp(KEPT_OF_ETCD).is_some_and(Timestamp::is_for_file_name)
        || stamp(KEPT_BY_RECOVERY).or(stamp(KEPT_BY_RETURN)).is_some()
}

fn has_file(directory: &Path, is_wanted: fn(&str) -> bool) -> bool {
    let files = std::fs::read_dir(directory).into_iter().flatten().flatten();
    files.into_iter().any(|file| file.file_name().to_str().is_some_and(is_wanted))
}

fn has_log(directory: &Path) -> bool {
    has_file(directory, |name| name.strip_suffix(".wal").is_some_and(is_number))
}

/// Whether the text is a number as in the names of log files: 16 hexadecimal digits.
fn is_number(text: &str) -> bool {
    text.len() == 16 && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Whether a file of a log's directory is etcd's: two numbers, where ours has one.
fn is_etcd_log(name: &str) -> bool {
    let numbers = name.strip_suffix(".wal").and_then(|numbers| numbers.split_once('-'));
    numbers.is_some_and(|(sequence, index)| is_number(sequence) && is_number(index))
}

/// Whether a directory holds this and nothing else.
pub(crate) fn holds_only(directory: &Path, name: &str) -> bool {
    let entries = std::fs::read_dir(directory).and_then(Iterator::collect::<std::io::Result<Vec<_>>>);
    matches!(entries.as_deref(), Ok([only]) if only.file_name() == name)
}

fn is_same_directory(one: &Path, other: &Path) -> bool {
    one.canonicalize().is_ok_and(|one| other.canonicalize().is_ok_and(|other| one == other))
}

/// Whether a directory is absent or empty.
pub fn is_vacant(directory: &Path) -> bool {
    match std::fs::read_dir(directory) {
        Ok(mut entries) => entries.next().is_none(),
        Err(error) => error.kind() == std::io::ErrorKind::NotFound,
    }
}
