//! The errors of starting and stopping a backup, and of the background jobs.

use quorate_backup::base::BaseError;
use quorate_backup::key::describe;
use quorate_backup::preflight::PreflightError;
use quorate_backup::storage::StorageError;
use quorate_backup::upload::problem_text;
use quorate_go_compat::io_text::with_causes;
use quorate_member::CallError;
use thiserror::Error;
use tokio::task::JoinError;

/// Why a request to start or stop the backup fails.
#[derive(Debug, Error)]
pub enum SeriesError {
    /// The cluster cannot take the command.
    #[error(transparent)]
    Call(#[from] CallError),
    /// Neither the request nor an earlier series names a destination.
    #[error("say where to: s3://, gs://, az:// or a directory")]
    NoDestination,
    /// The member that received the request cannot use the destination.
    #[error("this member cannot use the destination: {}", with_advice(&.0.to_string()))]
    OwnCheckFailed(DestinationError),
    /// The directory to which the cluster has uploaded holds no backup.
    #[error(
        "{path} holds no backup, although this cluster has uploaded there: mount its file system. If the backup was destroyed, add \
         --new-destination"
    )]
    BackupAbsent { path: String },
    /// The directory holds other series, but not the running one.
    #[error(
        "{path} holds other backups, but not the running one. If that began while the file system was not mounted, or was destroyed, \
         add --new-destination. Otherwise mount the right file system"
    )]
    SeriesAbsent { path: String },
    /// A member has failed the preflight check. `problem` is the text of its report.
    #[error("member {member} cannot use the destination: {}", with_advice(problem))]
    MemberCheckFailed { member: String, problem: String },
    /// No member has reported on the preflight check.
    #[error("no member could test the destination in time")]
    NoReports,
    /// The members have different keys. The list has each member's name and key id.
    #[error("the members need the same --quorate-backup-key-file: {}", list_keys(.0))]
    KeysDiffer(Vec<(String, u64)>),
    /// The request would end the encryption without saying so.
    #[error(
        "the backup is encrypted, but the members have no key. Start them with --quorate-backup-key-file, or add --unencrypted"
    )]
    KeyMissing,
    /// The request asks for no encryption, but members with a key always encrypt.
    #[error("the members have a key: start them without --quorate-backup-key-file")]
    KeyUnwanted,
    /// The key is to change by itself, but the series may be another cluster's.
    #[error(
        "the backup's manifest is missing, or another cluster has written it; `quorate ctl backup start` changes the key anyway"
    )]
    ManifestUnknown,
    /// There is no backup to stop.
    #[error("no backup is running")]
    NotRunning,
    /// A new series has begun while `stop` waited for the last upload.
    #[error("the backup was started again meanwhile, so it keeps running")]
    StartedAgain,
}

/// Appends the advice for systemd's sandbox. The problem may come from another member's report, which has only the text.
fn with_advice(problem: &str) -> String {
    let is_read_only = problem.to_lowercase().contains("read-only file system");
    let advice = if is_read_only {
        ". Under systemd, the service needs ProtectSystem=full, and a directory outside /etc and /usr"
    } else {
        ""
    };
    format!("{problem}{advice}")
}

fn list_keys(keys: &[(String, u64)]) -> String {
    Vec::from_iter(keys.iter().map(|(name, key_id)| format!("{name} has {}", describe(*key_id)))).join(", ")
}

/// Why this member cannot check or prepare a destination.
#[derive(Debug, Error)]
pub enum DestinationError {
    /// This member has failed its part of the preflight check. The message is shortened as in a report.
    #[error("{}", problem_text(.0))]
    Preflight(#[from] PreflightError),
    /// The preflight check could not be proposed.
    #[error(transparent)]
    Call(#[from] CallError),
    /// Another preflight check has replaced this one, or the backup has changed during it.
    #[error("another backup is being started at the same time")]
    Replaced,
    /// The destination cannot be listed, or a notice in it cannot be read or withdrawn.
    #[error(transparent)]
    Storage(StorageError),
    /// The blocking task has panicked, or was cancelled.
    #[error(transparent)]
    Task(#[from] JoinError),
}

/// A problem that the caller must report, although the backup was started or stopped.
#[derive(Debug, Error)]
pub enum Shortfall {
    /// These members did not answer the preflight check.
    #[error(
        "the backup runs, but {} did not prove that it can use the destination. Run this again when it is back",
        members.join(", ")
    )]
    Unchecked { members: Vec<String> },
    /// No base was uploaded and read back.
    #[error("the backup has stopped, but it lacks a copy of the store: {0}")]
    NoBase(UploadDelay),
    /// The changes after `revision` were not uploaded.
    #[error("the backup has stopped, but it lacks the changes after revision {revision}: {cause}")]
    ChangesMissing { revision: i64, cause: UploadDelay },
    /// The destination does not list all that was uploaded.
    #[error("the backup has stopped, but objects of it are missing; `quorate backup list` shows the rest")]
    ObjectsMissing,
    /// The destination cannot be listed.
    #[error("the backup has stopped, but this member cannot check it: {0}")]
    Unlisted(StorageError),
    /// The blocking task that lists the destination has panicked, or was cancelled.
    #[error("the backup has stopped, but {0}")]
    Task(JoinError),
}

/// Why the last upload did not finish.
#[derive(Debug, Error)]
pub enum UploadDelay {
    /// The uploader reports no problem.
    #[error("the upload took too long")]
    Timeout,
    /// The problem in the uploader's mark.
    #[error("{0}")]
    Reported(String),
}

/// Why the upload of a base failed.
#[derive(Debug, Error)]
pub(crate) enum BaseJobError {
    #[error(transparent)]
    Spawn(std::io::Error),
    #[error("its thread has failed")]
    Panicked,
    #[error(transparent)]
    Open(#[from] StorageError),
    #[error("{}", with_causes(.0))]
    Snapshot(#[from] CallError),
    #[error("{}", with_causes(.0))]
    Write(#[from] BaseError),
}
