//! The errors of the uploader and of the members that stand by. Their texts go into the replicated marks and reports.

use crate::key::describe;
use crate::preflight::PreflightError;
use crate::storage::StorageError;
use quorate_go_compat::counted;
use quorate_store::error::DiskError;
use std::error::Error;

/// The number of characters that are kept from the start of a long error message, and from its end, where the cause is.
const PROBLEM_CHARS: (usize, usize) = (200, 400);

/// Why the driver could not upload a base. It may have reasons that this crate does not know, such as a failed thread.
pub type BaseFailure = Box<dyn Error + Send + Sync>;

/// Why a member cannot upload, or cannot do a part of the uploader's work.
#[derive(Debug, thiserror::Error)]
pub enum UploadError {
    /// A call to the storage failed.
    #[error(transparent)]
    Storage(StorageError),
    /// The destination is a directory that lacks the series, or has only an old copy of it.
    #[error(
        "the directory lacks this backup: mount its file system if that is missing. If the backup began without the mount, or was \
         destroyed, run `quorate ctl backup start --new-destination`"
    )]
    Absent,
    /// The member's write-ahead log cannot be read.
    #[error("cannot read the member's own log: {0}")]
    OwnLog(#[from] DiskError),
    /// The storage works, but this member's log lacks the next entries.
    #[error("its log lacks entries that another member may have")]
    LogGap,
    /// The member has another key than the backup. An id of 0 stands for no key, and `needed` is `None` if release 0.2.0 did not
    /// record the id.
    #[error(
        "it has {} (--quorate-backup-key-file), but the backup {}. Give all members the same key. The backup changes to a \
         new key once all of them have it. If it does not, run `quorate ctl backup start`",
        describe(*own),
        describe_encryption(*needed)
    )]
    OtherKey { own: u64, needed: Option<u64> },
    /// The series' directory has no manifest, or an old one.
    #[error("the destination lacks this backup series, or has an old copy of it")]
    NotOwned,
    /// The uploader finds its manifest missing or outdated although it writes it.
    #[error("the destination does not keep what is written to it")]
    ManifestLost,
    /// A member on standby finds the uploader's manifest missing or outdated.
    #[error(
        "it does not find what the uploader wrote. Either the destination was emptied, or the members do not share it: they all need the \
         same directory or bucket"
    )]
    NotShared,
    /// Another cluster has written to the series' directory.
    #[error("another cluster writes to this backup")]
    TakenOver,
    /// The member has another data directory or other URLs than at its last upload, and waits in case it is a clone.
    #[error(
        "its data directory or its URLs have changed, so it may be a copy. It waits 45 s for a sign of the original"
    )]
    Moved,
    /// The storage has entries that this member has not applied.
    #[error(
        "the backup has changes that this cluster lacks. If it runs on a copy of another's data directory, `quorate ctl backup start` \
         begins a separate backup"
    )]
    BackupAhead,
    /// A member that does not upload has failed its write test.
    #[error("it cannot write to the backup: {0}")]
    WriteTest(PreflightError),
    /// The upload of a base failed.
    #[error("cannot copy the store: {0}")]
    Base(BaseFailure),
    /// A pruning failed.
    #[error("old objects cannot be removed: {0}")]
    Pruning(StorageError),
    /// The storage lists objects that it fails to return. `first` is the error of the first of them.
    #[error("the destination does not return {}, so some older restore points cannot be restored now: {first}", counted(*count, "object"))]
    UnreadableObjects { count: u64, first: StorageError },
}

impl From<StorageError> for UploadError {
    fn from(error: StorageError) -> Self {
        if matches!(error, StorageError::NoBackup { .. }) { Self::Absent } else { Self::Storage(error) }
    }
}

fn describe_encryption(key_id: Option<u64>) -> String {
    match key_id {
        Some(0) => "is not encrypted".to_owned(),
        Some(key_id) => format!("is encrypted with {}", describe(key_id)),
        None => "is encrypted with another".to_owned(),
    }
}

/// Formats an error for a mark or a report. A long text is shortened, since it goes into the replicated log.
pub fn problem_text(error: &impl Error) -> String {
    let text = error.to_string();
    let (characters, (head, tail)) = (text.chars().collect::<Vec<char>>(), PROBLEM_CHARS);
    if characters.len() <= head + tail {
        return text;
    }
    let (head, tail) = (&characters[..head], &characters[characters.len() - tail..]);
    format!("{} ... {}", String::from_iter(head), String::from_iter(tail))
}
