//! A member's part in a backup. One member uploads and reads back; the others stand by, and take over if it fails.
//!
//! The driver supplies the thread and the clock, and proposes the command that a tick returns. Invariants:
//!
//! - An entry counts as uploaded only after the storage has accepted its object. Every member keeps its log until then.
//! - All members of a cluster upload the same content, so two uploaders at once do no harm.
//! - A cluster writes only while it owns the series (see `ownership`).
//! - A directory that has lost the series gets no upload, because it may be a mount point without its file system.

mod error;
mod inventory;
mod log;
mod ownership;
mod standby;
mod transfer_budget;
mod uploader;

use crate::chunk::ChunkEncoder;
use crate::key::{self, Key};
use crate::names;
use crate::retention::{PruneJob, PruneReport};
use crate::storage::{ObjectStorage, StorageError};
pub use error::{BaseFailure, UploadError, problem_text};
pub use ownership::{is_contested, send_probe};
use quorate_consensus::wal::LogReader;
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::{BackupMark, BackupSeries};
use quorate_store::meta::backup::BackupView;
use rand::Rng;
use rand::rngs::StdRng;
use standby::Standby;
use transfer_budget::TransferBudget;
use uploader::Uploader;
pub use uploader::listing_interval_ms;

/// The interval between two checks of the storage, ms.
const CHECK_INTERVAL_MS: u64 = 20_000;
/// A proposal that has had no effect for this long counts as lost, ms.
const PROPOSAL_TIMEOUT_MS: u64 = 2_000;

/// The member that a [`SeriesWorker`] works for.
#[derive(Clone)]
pub struct LocalMember {
    /// Its id.
    pub id: u64,
    /// Its name.
    pub name: String,
    /// Its cluster.
    pub cluster_id: u64,
    /// A hash of its cluster's token; 0: the default token.
    pub cluster_token_hash: u64,
    /// A hash of its data directory's path and its URLs. A copy of the directory most likely runs with another.
    pub location_hash: u64,
    /// The key from the member's key file, if it has one.
    pub key: Option<Key>,
}

/// The clocks and the state of the cluster at the start of a tick.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TickInput {
    /// A monotonic clock, ms.
    pub now_ms: u64,
    /// The time of day, s since 1970. It is read after the store's view.
    pub unix_s: i64,
    /// `None` if a quorum has just confirmed that the view has every change. Otherwise the time of the last
    /// confirmation, or 0 if there was none.
    pub stale_since_s: Option<i64>,
    /// This member's position in the order in which members take over. The leader comes last, because it has the most to do.
    pub rank: u64,
    /// Whether the uploader was removed from the cluster, or cannot be reached.
    pub is_uploader_gone: bool,
    /// Whether the cluster has no other member that could upload.
    pub is_alone: bool,
    /// Whether this member is a replica. It never takes the upload over, since it may lag without bound.
    pub is_replica: bool,
}

/// The result of a tick.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TickOutput {
    /// A command for the driver to propose. Losing it does no harm.
    pub proposal: Option<Operation>,
    /// Whether the next tick should follow at once.
    pub is_behind: bool,
}

/// Why a member stops working on a series.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopReason {
    /// The series was stopped or replaced.
    SeriesEnded,
    /// The only voter stops, so no further change can follow.
    ClusterStops,
    /// The member stops, and the other members may continue.
    MemberStops,
    /// A recovery has replaced the member's cluster.
    Superseded,
}

/// The inputs and tools that all steps of a tick share.
struct Context<'a> {
    member: &'a LocalMember,
    series: &'a BackupSeries,
    directory: &'a str,
    view: &'a BackupView,
    input: TickInput,
    storage: &'a dyn ObjectStorage,
    log: &'a mut LogReader,
    encoder: &'a mut ChunkEncoder,
    budget: &'a mut TransferBudget,
}

impl Context<'_> {
    /// Fails if this member's key file does not match the series.
    fn check_key(&self) -> Result<(), UploadError> {
        let (series, own) = (self.series, key::id_of(self.member.key.as_ref()));
        if series.encrypted == (own != 0) && (series.key_id == 0 || series.key_id == own) {
            return Ok(());
        }
        Err(UploadError::OtherKey { own, needed: (!series.encrypted || series.key_id != 0).then_some(series.key_id) })
    }
}

/// Returns the command that replaces the mark `current` with `mark`.
fn proposal(current: &BackupMark, mark: BackupMark) -> Operation {
    Operation::BackupMark(Box::new(BackupMark { sequence: current.sequence + 1, ..mark }))
}

enum Role {
    Standby(Standby),
    Uploader(Box<Uploader>),
}

/// The state machine that does one member's work for one series, as uploader or as standby.
pub struct SeriesWorker {
    member: LocalMember,
    series: BackupSeries,
    directory: String,
    /// The series' newest mark that was seen.
    mark: BackupMark,
    log: LogReader,
    encoder: ChunkEncoder,
    budget: TransferBudget,
    /// Whether this process has probed for the cluster that it may be a clone of.
    has_probed: bool,
    role: Role,
}

impl SeriesWorker {
    /// Creates a worker on standby. `log` reads the member's own log, and `random` supplies tokens and salts.
    pub fn new(member: LocalMember, series: BackupSeries, log: LogReader, random: StdRng) -> Self {
        let member = LocalMember { key: member.key.map(|key| key.for_id(series.key_id)), ..member };
        let (directory, encoder) = (names::directory(&series), ChunkEncoder { key: member.key.clone(), random });
        let (mark, role) = (BackupMark::default(), Role::Standby(Standby::default()));
        Self { member, series, directory, mark, log, encoder, budget: TransferBudget::new(), has_probed: false, role }
    }

    /// The series, as it was last seen.
    pub fn series(&self) -> &BackupSeries {
        &self.series
    }

    /// Whether the worker's series still runs.
    pub fn is_series_running(&self, view: &BackupView) -> bool {
        view.running().is_some_and(|(series, _)| series.series_id == self.series.series_id)
    }

    /// Performs the uploads and checks that are due. `storage` must be opened at the series' URL.
    pub fn tick(&mut self, input: TickInput, view: &BackupView, storage: &dyn ObjectStorage) -> TickOutput {
        if !self.is_series_running(view) {
            return TickOutput::default();
        }
        self.update_role(input, view);
        if self.mark.has_foreign_writer {
            return TickOutput::default();
        }

        let Self { member, series, directory, mark, log, encoder, budget, has_probed, role } = self;
        budget.begin_tick(input.now_ms);
        let mut context = Context { member, series, directory, view, input, storage, log, encoder, budget };
        if !*has_probed && (standby::has_moved(&context) || uploader::has_moved(member, mark)) {
            *has_probed = ownership::send_probe(storage, directory, context.encoder.random.next_u32() as u8).is_ok();
        }
        match role {
            Role::Standby(standby) => TickOutput { proposal: standby.tick(&mut context, mark), is_behind: false },
            Role::Uploader(uploader) => uploader.tick(&mut context, mark),
        }
    }

    /// Takes the role that the newest mark gives this member.
    fn update_role(&mut self, input: TickInput, view: &BackupView) {
        let Some((series, mark)) = view.running().filter(|_| self.is_series_running(view)) else { return };
        self.series.clone_from(series);
        self.mark.clone_from(mark);

        let uploads = mark.member == self.member.id && !mark.has_foreign_writer;
        match self.role {
            Role::Standby(_) if uploads => {
                self.role = Role::Uploader(Box::new(Uploader::new(&self.member, mark, input)))
            }
            Role::Uploader(_) if !uploads => self.role = Role::Standby(Standby::default()),
            _ => {}
        }
    }

    /// Uploads what is left. A member that stops does so even if it is not the uploader, since that may stop, too.
    pub fn finish(
        mut self,
        reason: StopReason,
        input: TickInput,
        view: &BackupView,
        storage: &dyn ObjectStorage,
    ) -> Result<(), UploadError> {
        self.update_role(input, view);
        let Self { member, series, directory, mark, log, encoder, budget, role, .. } = &mut self;
        let mut context = Context { member, series, directory, view, input, storage, log, encoder, budget };
        match role {
            _ if mark.has_foreign_writer => Ok(()),
            // A member that replays its log passes through old series, which must get nothing more.
            Role::Uploader(uploader) if reason == StopReason::SeriesEnded && !uploader.owns_series() => Ok(()),
            Role::Uploader(uploader) => uploader.finish(reason, &mut context, mark),
            Role::Standby(_)
                if reason == StopReason::SeriesEnded || view.is_covered_by(mark) || standby::has_moved(&context) =>
            {
                Ok(())
            }
            Role::Standby(_) => Uploader::new(member, mark, input).finish(reason, &mut context, mark),
        }
    }

    fn uploader(&mut self) -> Option<&mut Uploader> {
        match &mut self.role {
            Role::Uploader(uploader) => Some(uploader),
            Role::Standby(_) => None,
        }
    }

    /// The pruning that is due, if this member uploads and has read back what the newest restore point needs.
    pub fn begin_pruning(&mut self, input: TickInput) -> Option<PruneJob> {
        let Role::Uploader(uploader) = &mut self.role else { return None };
        uploader.begin_pruning(&self.series, input)
    }

    /// Returns whether a new base is needed: no base connects to the uploaded log, or a restore would take too long.
    pub fn wants_base(&self, input: TickInput) -> bool {
        matches!(&self.role, Role::Uploader(uploader) if uploader.wants_base(input))
    }

    /// Records the outcome of a base's upload. The base counts only once a listing shows it.
    pub fn record_base(&mut self, input: TickInput, outcome: Result<(), BaseFailure>) {
        if let Some(uploader) = self.uploader() {
            uploader.record_base(input, outcome);
        }
    }

    /// Records the outcome of a pruning.
    pub fn record_pruning(&mut self, outcome: Result<PruneReport, StorageError>) {
        if let Some(uploader) = self.uploader() {
            uploader.record_pruning(outcome);
        }
    }
}
