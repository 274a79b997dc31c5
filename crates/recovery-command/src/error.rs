//! The errors of `quorate recover`: those of its command line, of the command itself, and of a member's steps.

use quorate_backup::key::describe;
use quorate_backup::storage::StorageError;
use quorate_backup::target::TargetError;
use quorate_datadir::from_backup::RestoreError;
use quorate_go_compat::io_text::with_causes;
use quorate_member::CallError;
use quorate_net::tls::TlsError;
use quorate_recovery_rules::peer_error::PeerError;
use quorate_recovery_rules::refusal::Refusal;
use quorate_server_config::{ConfigError, KeyFileError};
use std::io;
use std::path::PathBuf;
use thiserror::Error;
use tokio::sync::oneshot::error::RecvError;

/// Why the command line is refused.
#[derive(Debug, Error, PartialEq, Eq)]
pub(super) enum OptionsError {
    #[error("{flag} needs a value")]
    MissingValue { flag: String },
    #[error("{flag} takes no value")]
    UnexpectedValue { flag: String },
    #[error(transparent)]
    InvalidTarget(#[from] TargetError),
    /// The text is the duration parser's.
    #[error("{0}")]
    InvalidLockPause(String),
    #[error("--lock-pause cannot be negative; 0s turns the pause off")]
    NegativeLockPause,
    #[error("--fence needs an ID in hexadecimal digits, as the refusal prints it")]
    InvalidFenceId,
    #[error("--undo takes the data from before the last recovery, so --to and --drill do not apply")]
    UndoConflict,
    /// The member's flags or configuration file are wrong.
    #[error(transparent)]
    Config(#[from] ConfigError),
}

/// Why the command fails. `member` and `serving` are the names of members.
#[derive(Debug, Error)]
pub(super) enum CommandError {
    #[error(transparent)]
    Runtime(io::Error),
    #[error("peer TLS: {}", with_causes(.0))]
    PeerTls(TlsError),
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error(
        "cannot ask for confirmation, because standard input is not a terminal: give --yes to continue. Nothing was changed"
    )]
    NoTerminal,
    #[error(transparent)]
    Terminal(io::Error),
    /// The operator has not confirmed.
    #[error("nothing was changed")]
    Declined,
    #[error("{member} cannot read the data that it keeps: {error}. Name it in --lost to go on without")]
    KeptDataUnreadable { member: String, error: PeerError },
    #[error("{member} cannot look at the backup: {error}. Nothing was changed")]
    ProbeFailed { member: String, error: PeerError },
    #[error("{member} cannot prepare the data: {error}. Nothing was changed")]
    PrepareFailed { member: String, error: PeerError },
    /// The member no longer knows of the job that builds the new timeline.
    #[error("{member} cannot prepare the data: it has restarted, or joined a cluster. Nothing was changed")]
    JobLost { member: String },
    #[error("another recovery is under way on {member}. This one changed nothing")]
    ConcurrentRecovery { member: String },
    /// The building member has not switched to the new timeline.
    #[error("{member}: {error}")]
    SwitchFailed { member: String, error: PeerError },
    #[error("{member} does not serve yet. Look at its log, and repeat this command when it does")]
    StartTimeout { member: String },
    #[error("{member} has stopped again. Start it, and repeat this command")]
    StoppedAgain { member: String },
    /// The recovered cluster has not added a placeholder for a member.
    #[error("cannot add {member}: {error}. {serving} serves; repeat this command")]
    InviteFailed { member: String, error: PeerError, serving: String },
    /// A member has not set its old data aside.
    #[error("{member}: {error}. {serving} serves; repeat this command")]
    RejoinFailed { member: String, error: PeerError, serving: String },
}

/// Why a member refuses a step, or fails in it. The command prints the text under the member's name.
#[derive(Debug, Error)]
pub(super) enum StepError {
    #[error("it has a leader, so a quorum serves")]
    HasLeader,
    #[error(
        "its data directory was removed, moved, replaced or made inaccessible while it ran. Put the directory back, or \
         save a snapshot from it if you need its data, and restart it"
    )]
    Displaced,
    /// A job cannot begin, because another one is running or was polled recently.
    #[error("another recovery is under way there, or was interrupted a moment ago")]
    JobExists,
    /// The data cannot be set aside during a job or a switch.
    #[error("another recovery is under way there")]
    Busy,
    #[error("it does not have the prepared data. Repeat this command")]
    NotPrepared,
    #[error("its log has changed meanwhile. Repeat this command")]
    LogChanged,
    #[error("it is no member of a recovered cluster")]
    CannotInvite,
    /// The data that this member was to start from says that it was removed.
    #[error(
        "{0} was removed from the cluster, so it must not start the recovered one. Stop {0}, and run the command on another member's machine with --lost={0}"
    )]
    Removed(String),
    /// The peer URL of an invited member is invalid. The text is the URL parser's.
    #[error("{0}")]
    InvalidPeerUrl(String),
    #[error(transparent)]
    Call(CallError),
    #[error("a snapshot file has only one restore point, so --to does not apply")]
    TargetOfSnapshotFile,
    #[error("the member's user cannot read it: {0}")]
    SnapshotFileUnreadable(io::Error),
    #[error("it keeps no data from before a recovery")]
    NoKeptData,
    #[error("the log of {} is missing", .0.display())]
    KeptLogMissing(PathBuf),
    #[error("the log of {} is damaged", .0.display())]
    KeptLogDamaged(PathBuf),
    #[error(transparent)]
    KeyFile(#[from] KeyFileError),
    /// The member has another key than the backup. An id of 0 stands for no key.
    #[error(
        "the backup has {}, and the member has {}. Restart the member with the --quorate-backup-key-file that the cluster had at the \
         restore point", describe(*needed), describe(*own))]
    OtherKey { needed: u64, own: u64 },
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error("{}", with_causes(.0))]
    Restore(#[from] RestoreError),
    /// `quorate-datadir` cannot open, build or switch a data directory.
    #[error("{}", with_causes(.0.as_ref()))]
    DataDirectory(Box<dyn std::error::Error + Send + Sync>),
    #[error(transparent)]
    Spawn(io::Error),
    /// The step's thread has panicked.
    #[error(transparent)]
    Panicked(RecvError),
}

impl StepError {
    /// Wraps an error of `quorate-datadir`, whose context is only for the operator.
    pub(super) fn data_directory(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Self {
        Self::DataDirectory(error.into())
    }
}
