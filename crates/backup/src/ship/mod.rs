//! A member's part in a backup. One member uploads and reads back; the others stand by, and take over if it fails.
//!
//! The driver supplies the thread and the clock, and proposes the command that a turn returns. Invariants:
//!
//! - An entry counts as uploaded only after the storage has accepted its object. Every member keeps its log until then.
//! - All members of a cluster upload the same content, so two uploaders at once do no harm.
//! - A cluster writes only while it holds the series (see `hold`).

mod hold;
mod inventory;
mod log;
mod pace;
mod standby;
mod uploader;

use crate::key::{self, Key};
use crate::names;
use crate::piece::Press;
use crate::retention::{Pruned, Pruning};
use crate::storage::{ObjectStorage, StorageError};
pub use hold::{is_contested, knock};
use pace::Pace;
use quorate_consensus::wal::LogReader;
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::{BackupMark, BackupSeries};
use quorate_store::error::DiskError;
use quorate_store::meta::backup::BackupView;
use rand::Rng;
use rand::rngs::StdRng;
use standby::Standby;
use uploader::Uploader;
pub use uploader::listing_interval_ms;

/// Between two checks of the storage, ms.
const CHECK_INTERVAL_MS: u64 = 20_000;
/// A proposal that has had no effect for so long is taken for lost, ms.
const PROPOSAL_MS: u64 = 2_000;
/// Of a problem's text, so many characters are kept from the start and from the end, where the cause is.
const PROBLEM_CHARS: (usize, usize) = (200, 400);

/// The member that a [`Shipper`] works for.
#[derive(Clone)]
pub struct Member {
    /// Its id.
    pub id: u64,
    /// Its name.
    pub name: String,
    /// Its cluster.
    pub cluster_id: u64,
    /// A hash of its cluster's token; 0: the default token.
    pub cluster_token_hash: u64,
    /// A hash of its data directory's path and its URLs. A copy of the directory most likely runs with another.
    pub home: u64,
    /// The key from the member's key file, if it has one.
    pub key: Option<Key>,
}

/// The clocks and the state of the cluster at the start of a turn.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    /// A monotonic clock, ms.
    pub ms: u64,
    /// The time of day, s since 1970. It is read after the store's view.
    pub unix_s: i64,
    /// `None` if a quorum has just confirmed that the view has every change. Otherwise the time of the last
    /// confirmation, or 0 if there was none.
    pub stale_since_s: Option<i64>,
    /// This member's position in the sequence in which members take over; the leader, who has most to do, comes last.
    pub rank: u64,
    /// Whether the uploader was removed from the cluster, or cannot be reached.
    pub is_uploader_gone: bool,
    /// Whether the cluster has no other member that could upload.
    pub is_alone: bool,
    /// Whether this member is a replica. It never takes the upload over, since it may lag without bound.
    pub is_replica: bool,
}

/// The result of a turn.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Turn {
    /// A command for the driver to propose. Losing it does no harm.
    pub proposal: Option<Operation>,
    /// Whether the next turn should follow at once.
    pub is_behind: bool,
}

/// Why a member stops working on a series.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The series was stopped or replaced.
    Series,
    /// The member stops, and with it the cluster.
    Cluster,
    /// The member stops, and others may go on.
    Member,
    /// A recovery has replaced the member's cluster.
    Superseded,
}

/// Why a step failed.
#[derive(Debug)]
enum Failure {
    /// It may succeed later. The text is for operators.
    Passing(String),
    /// The series' directory has no manifest, or an old one.
    NotHeld,
    /// Another cluster has written to the series' directory.
    TakenOver,
    /// The storage works, but this member's log lacks the next entries.
    Lacking,
}

impl From<StorageError> for Failure {
    fn from(error: StorageError) -> Self {
        Self::Passing(error.to_string())
    }
}

impl From<DiskError> for Failure {
    fn from(error: DiskError) -> Self {
        Self::Passing(format!("cannot read the member's own log: {error}"))
    }
}

/// Everything that a step works with.
struct Work<'a> {
    member: &'a Member,
    series: &'a BackupSeries,
    directory: &'a str,
    view: &'a BackupView,
    now: Now,
    storage: &'a dyn ObjectStorage,
    log: &'a mut LogReader,
    press: &'a mut Press,
    pace: &'a mut Pace,
}

impl Work<'_> {
    /// Why this member's key file keeps it from uploading.
    fn key_problem(&self) -> Option<String> {
        let (series, own) = (self.series, key::id_of(self.member.key.as_ref()));
        if series.encrypted == (own != 0) && (series.key_id == 0 || series.key_id == own) {
            return None;
        }
        Some(other_key(own, (!series.encrypted || series.key_id != 0).then_some(series.key_id)))
    }

    /// The command that makes `mark` follow `current`.
    fn proposal(&self, current: &BackupMark, mark: BackupMark) -> Operation {
        let (sequence, series) =
            if self.view.has_tokens { (current.sequence + 1, None) } else { (0, Some(self.series.clone())) };
        Operation::BackupMark(Box::new(BackupMark { sequence, series, ..mark }))
    }
}

/// The problem of a member with another key than the backup's. `needed` is `None` if release 0.2.0 did not note it.
fn other_key(own: u64, needed: Option<u64>) -> String {
    let backup = match needed {
        Some(0) => "is not encrypted".to_owned(),
        Some(needed) => format!("is encrypted with {}", key::describe(needed)),
        None => "is encrypted with another".to_owned(),
    };
    format!(
        "it has {} (--quorate-backup-key-file), but the backup {backup}. Give all members the same key; if it is a new one, run \
         `quorate ctl backup start`",
        key::describe(own)
    )
}

/// Shortens an error text so that it can go into the replicated log.
pub fn shortened(text: &str) -> String {
    let (characters, (head, tail)) = (text.chars().collect::<Vec<char>>(), PROBLEM_CHARS);
    if characters.len() <= head + tail {
        return text.to_owned();
    }
    let (head, tail) = (&characters[..head], &characters[characters.len() - tail..]);
    format!("{} ... {}", String::from_iter(head), String::from_iter(tail))
}

enum Role {
    Standby(Standby),
    Uploader(Box<Uploader>),
}

/// The state machine that does one member's work for one series, as uploader or as standby.
pub struct Shipper {
    member: Member,
    series: BackupSeries,
    directory: String,
    /// The series' newest mark that was seen.
    mark: BackupMark,
    log: LogReader,
    press: Press,
    pace: Pace,
    /// Whether this process has asked for a sign of the cluster that it may be a copy of.
    has_knocked: bool,
    role: Role,
}

impl Shipper {
    /// Creates a shipper on standby. `log` reads the member's own log, and `random` supplies tokens and salts.
    pub fn new(member: Member, series: BackupSeries, log: LogReader, random: StdRng) -> Self {
        let member = Member { key: member.key.map(|key| key.for_id(series.key_id)), ..member };
        let (directory, press) = (names::directory(&series), Press { key: member.key.clone(), random });
        let (mark, role) = (BackupMark::default(), Role::Standby(Standby::default()));
        Self { member, series, directory, mark, log, press, pace: Pace::new(), has_knocked: false, role }
    }

    /// The series, as it was last seen.
    pub fn series(&self) -> &BackupSeries {
        &self.series
    }

    /// Whether its series still runs.
    pub fn is_wanted(&self, view: &BackupView) -> bool {
        view.running().is_some_and(|(series, _)| series.run == self.series.run)
    }

    /// Performs the uploads and checks that are due. `storage` must be opened at the series' URL.
    pub fn turn(&mut self, now: Now, view: &BackupView, storage: &dyn ObjectStorage) -> Turn {
        if !self.is_wanted(view) {
            return Turn::default();
        }
        self.follow(now, view);
        if self.mark.is_taken_over {
            return Turn::default();
        }

        let Self { member, series, directory, mark, log, press, pace, has_knocked, role } = self;
        pace.begin_turn(now.ms);
        let mut work = Work { member, series, directory, view, now, storage, log, press, pace };
        if !*has_knocked && (standby::has_moved(&work) || uploader::has_moved(member, mark)) {
            *has_knocked = hold::knock(storage, directory, work.press.random.next_u32() as u8).is_ok();
        }
        match role {
            Role::Standby(standby) => Turn { proposal: standby.turn(&mut work, mark), is_behind: false },
            Role::Uploader(uploader) => uploader.turn(&mut work, mark),
        }
    }

    /// Takes the role that the newest mark gives this member.
    fn follow(&mut self, now: Now, view: &BackupView) {
        let Some((series, mark)) = view.running().filter(|_| self.is_wanted(view)) else { return };
        self.series.clone_from(series);
        self.mark.clone_from(mark);

        let uploads = mark.member == self.member.id && !mark.is_taken_over;
        match self.role {
            Role::Standby(_) if uploads => self.role = Role::Uploader(Box::new(Uploader::new(&self.member, mark, now))),
            Role::Uploader(_) if !uploads => self.role = Role::Standby(Standby::default()),
            _ => {}
        }
    }

    /// Uploads what is left. A member that stops does so even if it is not the uploader, since that may stop, too.
    pub fn finish(mut self, end: End, now: Now, view: &BackupView, storage: &dyn ObjectStorage) -> Result<(), String> {
        self.follow(now, view);
        let Self { member, series, directory, mark, log, press, pace, role, .. } = &mut self;
        let mut work = Work { member, series, directory, view, now, storage, log, press, pace };
        match role {
            _ if mark.is_taken_over => Ok(()),
            // A member that replays its log passes through old series, which must get nothing more.
            Role::Uploader(uploader) if end == End::Series && !uploader.holds() => Ok(()),
            Role::Uploader(uploader) => uploader.finish(end, &mut work, mark),
            Role::Standby(_) if end == End::Series || view.is_covered_by(mark) || standby::has_moved(&work) => Ok(()),
            Role::Standby(_) => Uploader::new(member, mark, now).finish(end, &mut work, mark),
        }
    }

    fn uploader(&mut self) -> Option<&mut Uploader> {
        match &mut self.role {
            Role::Uploader(uploader) => Some(uploader),
            Role::Standby(_) => None,
        }
    }

    /// The pruning that is due, if this member uploads and has read back what the newest restore point needs.
    pub fn begin_pruning(&mut self, now: Now) -> Option<Pruning> {
        let Role::Uploader(uploader) = &mut self.role else { return None };
        uploader.begin_pruning(&self.series, now)
    }

    /// Returns whether a new copy of the store is needed: no copy connects to the uploaded log, or a restore would take
    /// too long.
    pub fn wants_copy(&self, now: Now) -> bool {
        matches!(&self.role, Role::Uploader(uploader) if uploader.wants_copy(now))
    }

    /// Records the outcome of a copy. The copy counts only once a listing shows it.
    pub fn copied(&mut self, now: Now, outcome: Result<(), String>) {
        if let Some(uploader) = self.uploader() {
            uploader.copied(now, outcome);
        }
    }

    /// Records the outcome of a pruning.
    pub fn pruned(&mut self, outcome: Result<Pruned, StorageError>) {
        if let Some(uploader) = self.uploader() {
            uploader.pruned(outcome);
        }
    }
}
