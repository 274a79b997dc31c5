//! A timeline is the sequence of changes that follows one bootstrap, restore, import, recovery or `--force-new-cluster`.
//!
//! [`begin`] makes a checkpoint the start of a timeline, before any member serves it. The first leader then generates the
//! timeline's random id, and the log carries it to all members. So members that restored one snapshot separately agree on the
//! id, and no two timelines share one. An empty store needs no `begin`, because it has no parent and no notices to deliver.
//!
//! A restore must not repeat the revisions of any earlier timeline, not even those of an earlier restore of the same file. Only the
//! clock can tell those, and members that restore separately read different times. So the log carries that time too: the first
//! member that publishes itself raises the revision. No member serves clients before it has published itself.

use crate::meta::admissions::{Admission, Admissions};
use crate::meta::backup::{BackupTracker, inherited_series, successor};
use crate::meta::feature_level::FeatureLevel;
use bytes::Bytes;
use prost::Message;
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::{
    BackupMark, BackupRetention, BackupSeries, BackupState, Checkpoint, CommandBatch, LeaseRecord, NamedAdmission,
    Replaced, Succession, Timeline,
};

/// While this lease is left from a recovery, no transaction puts a key on a lease, unless it takes no lock. Its digits spell "pause".
pub const PAUSE_LEASE: i64 = 0x70_6175_7365;
/// While this lease is left from a recovery, its remaining time says how long ago the old cluster can last have renewed a lease. Its
/// digits spell "pause2".
pub const CLOCK_LEASE: i64 = 0x7061_7573_6532;
/// While this lease is left from a recovery or a restore, no transaction joins a lock's queue. Its digits spell "pause3".
pub const QUEUE_LEASE: i64 = 0x7061_7573_6533;
/// The remaining time that [`CLOCK_LEASE`] would have had at that renewal, s.
pub const CLOCK_S: i64 = 3_600;
/// The shortest pause of locks by default, s. It is the TTL of a session in etcd's recipes.
pub const PAUSE_S_MIN: i64 = 60;

/// After a loss of data, the revision is the number of microseconds of the [`revision_clock`] since this time: 2026-01-01, in s since
/// 1970. No timeline makes revisions that fast, so the result exceeds those of every earlier timeline, even of an unknown one.
const EPOCH_S: i64 = 1_767_225_600;
const REVISIONS_PER_S: i64 = 1_000_000;
/// The clock slows down at this time: 2028-01-01. Release 0.8.0 keeps the old pace, so its restores must be over by then.
const SLOWER_FROM_S: i64 = 1_830_297_600;
/// From then on it gives 50,000 revisions a second.
const SLOWDOWN: i64 = 20;
/// The amount that is added to the known revisions if the clock is behind them.
const FALLBACK_BUMP: i64 = 1_000_000_000;
/// The revisions that only a jump by the clock gives, from April 2026 on. A client may also name the highest possible one.
const JUMPED: std::ops::Range<i64> = 10_000_000_000_000..100_000_000_000_000_000;
/// The number of unknown elections that the lost members may have held.
const TERM_BUMP: u64 = 1_000;
/// The term is also raised to the number of milliseconds since [`EPOCH_S`], which exceeds the term of an earlier recovery that left
/// no trace.
const TERMS_PER_S: u64 = 1_000;
/// The maximum number of replaced timelines that a recovered cluster remembers.
const REPLACED_MAX: usize = 32;

/// How a new timeline starts.
#[derive(Clone, Debug, Default)]
pub struct TimelineStart {
    /// The parent's term. Clients take a lower one under the same cluster id for a sign of old data.
    pub parent_term: u64,
    /// `--bump-revision`: added to the revision, with everything before it compacted.
    pub revision_bump: u64,
    /// Whether the cluster raises its revision by the clock when it first starts, and pauses the queues of locks.
    pub bumps_at_start: bool,
    /// Set if clients must be protected from writes that were acknowledged and are lost.
    pub loss: Option<DataLoss>,
    /// With a `loss`, the timelines that the recovery replaces. The parent and the timelines that it had replaced are added.
    pub succession: Succession,
    /// The members that may join the new timeline by themselves, unless they were removed from the parent.
    pub returning: Vec<NamedAdmission>,
    /// The names that were removed from the parent, beside those that the data knows.
    pub removed: Vec<String>,
    /// Set if a running backup is to continue. Otherwise only its retention is kept, for the next backup.
    pub backup: Option<NextSeries>,
    /// Replaces the retention in the data, which may be that of an old restore point.
    pub retention: Option<BackupRetention>,
    /// Set for a copy that must never touch its original. It has no parent and no backup, and replaces only the timelines in
    /// `succession`.
    pub is_drill: bool,
}

/// Everything that is known of a parent whose last writes may be lost.
#[derive(Clone, Copy, Debug, Default)]
pub struct DataLoss {
    /// The highest revision that was seen anywhere.
    pub known_revision: i64,
    /// The time of day, s since 1970.
    pub unix_s: i64,
    /// For how long holders of lost locks may still believe in them.
    pub lock_pause_s: i64,
    /// The same for locks that are queues, if that is longer.
    pub queue_pause_s: i64,
    /// Set if the pause is to follow the TTLs of the locks: for how long the parent has certainly renewed no lease, s.
    pub outage_s: Option<i64>,
}

/// The longest TTLs of the leases that may be those of locks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LockTtls {
    /// Of the leases that may hold a lock of any form, s.
    pub any_s: i64,
    /// Of the leases that live longer and are in a queue, s. Only queues wait for these.
    pub queue_s: i64,
}

impl DataLoss {
    /// Extends the pause to locks with these TTLs, unless the operator has set it.
    pub fn wait_for(&mut self, ttls: LockTtls) {
        let Some(outage_s) = self.outage_s else { return };
        self.lock_pause_s = self.lock_pause_s.max(ttls.any_s.saturating_sub(outage_s));
        self.queue_pause_s = self.queue_pause_s.max(ttls.queue_s.saturating_sub(outage_s));
    }
}

/// The series with which the backup goes on.
#[derive(Clone, Debug, Default)]
pub struct NextSeries {
    /// The id of the series: random, and not 0.
    pub series_id: u64,
    /// The time of day, s since 1970.
    pub unix_s: i64,
    /// Replaces the destination that the data names.
    pub url: Option<String>,
    /// The member's `--quorate-backup-to`. It takes precedence over `url`, unless the cluster has followed it before and the
    /// backup was then moved elsewhere.
    pub flag_url: String,
}

/// The revision would not fit into 63 bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("--bump-revision is too large: the newest revision is {0}")]
pub struct RevisionOverflow(i64);

/// Returns whether a client's revision must come from an earlier timeline that had jumped by the clock. A restore with etcd's
/// `--bump-revision` stays far below that, and would otherwise let the client wait for ever.
pub fn is_of_lost_timeline(revision: i64, current: i64) -> bool {
    JUMPED.contains(&revision) && current < JUMPED.start / 10
}

/// Makes a checkpoint the start of a new timeline. It is durable when the checkpoint is.
pub fn begin(checkpoint: &mut Checkpoint, timeline_start: &TimelineStart) -> Result<(), RevisionOverflow> {
    let (parent, revision) = (checkpoint.timeline.unwrap_or_default(), checkpoint.revision);
    let mut timeline = Timeline {
        parent: if parent.id == 0 { parent.parent } else { parent.id },
        parted_revision: revision,
        // The first election adds one.
        first_term: timeline_start.parent_term.saturating_sub(1),
        frozen_up_to_renewal: parent.frozen_up_to_renewal,
        // Runbooks start a restored directory with `--force-new-cluster`, which begins another timeline.
        awaits_revision_bump: timeline_start.bumps_at_start || parent.awaits_revision_bump,
        came_from_etcd: checkpoint.timeline.as_ref().map(came_from_etcd),
        ..Timeline::default()
    };
    if timeline.awaits_revision_bump {
        // Earlier releases would serve the old revisions.
        checkpoint.feature_level = checkpoint.feature_level.max(FeatureLevel::V0_8.0);
    }

    if timeline_start.revision_bump > 0 {
        let raised = revision.checked_add_unsigned(timeline_start.revision_bump).ok_or(RevisionOverflow(revision))?;
        (checkpoint.revision, checkpoint.compact_revision) = (raised, raised);
    }
    if timeline_start.bumps_at_start {
        pause_queues(checkpoint);
    } else if !timeline.awaits_revision_bump {
        checkpoint.leases.retain(|lease| !is_pause_of_restore(lease.id, lease.renewals));
    }
    let inherited = checkpoint.succession.take().unwrap_or_default().timelines;
    if let Some(loss) = timeline_start.loss {
        checkpoint.succession = Some(succession(inherited, timeline.parent, &timeline_start.succession));
        protect_clients(checkpoint, loss)?;
        let by_clock = u64::try_from(loss.unix_s.saturating_sub(EPOCH_S)).unwrap_or(0).saturating_mul(TERMS_PER_S);
        timeline.first_term = timeline.first_term.saturating_add(TERM_BUMP).max(by_clock);
        (timeline.is_recovery, timeline.frozen_up_to_renewal) = (true, checkpoint.lease_count);
    }

    checkpoint.backup =
        next_backup(checkpoint.backup.take().unwrap_or_default(), timeline_start, checkpoint.applied_index);
    checkpoint.timeline = Some(timeline);

    let mut admissions = Admissions::load(&checkpoint.admissions);
    timeline_start.removed.iter().for_each(|name| admissions.set(name, Admission::Removed));
    admissions.forget_urls();
    timeline_start.returning.iter().for_each(|returning| admissions.expect(returning));
    if timeline_start.is_drill {
        admissions.forget_urls();
    }
    checkpoint.admissions = admissions.record();

    let flag_url = timeline_start.backup.as_ref().map_or("", |next| &next.flag_url);
    if timeline_start.is_drill {
        detach(checkpoint, &timeline_start.succession.timelines, flag_url);
    }
    keep_deliverable_notices(checkpoint, flag_url);
    Ok(())
}

/// Returns whether this timeline or an earlier one may have begun with etcd's data.
pub fn came_from_etcd(timeline: &Timeline) -> bool {
    // Only a timeline that began empty is known not to have. Earlier releases did not say what a restore or a recovery began with.
    timeline.came_from_etcd.unwrap_or(timeline.parted_revision > 0)
}

/// Removes everything through which a copy could reach its original.
fn detach(checkpoint: &mut Checkpoint, earlier_drills: &[Replaced], flag_url: &str) {
    checkpoint.timeline.iter_mut().for_each(|timeline| timeline.parent = 0);
    if let Some(succession) = &mut checkpoint.succession {
        succession.timelines = earlier_drills[earlier_drills.len().saturating_sub(REPLACED_MAX)..].to_vec();
        succession.notices.clear();
        succession.is_drill = true;
    }

    // With the original's key, the copy would issue tokens that the original accepts. The first login generates a new key.
    checkpoint.auth.iter_mut().for_each(|auth| auth.token_key.clear());

    // A clone has the original's flag. It counts as followed, so that no leader starts a backup there.
    let series = BackupSeries { flag_url: flag_url.to_owned(), ..BackupSeries::default() };
    checkpoint.backup =
        Some(BackupState { series: Some(series), mark: Some(BackupMark::default()), ..BackupState::default() });
}

/// Keeps the notices for the destination in which the backup goes on. A backup that starts elsewhere later must stop nobody.
fn keep_deliverable_notices(checkpoint: &mut Checkpoint, flag_url: &str) {
    let series = checkpoint.backup.as_ref().and_then(|state| state.series.clone()).unwrap_or_default();
    let url = match series.series_id {
        0 if series.url.is_empty() => flag_url,
        0 => "",
        _ => &series.url,
    };
    checkpoint.succession.iter_mut().for_each(|succession| succession.notices.retain(|notice| notice.url == url));
}

/// Joins the lists of replaced timelines, each id once.
fn succession(mut timelines: Vec<Replaced>, parent: u64, given: &Succession) -> Succession {
    let parent = Replaced { id: parent, is_witnessed: false };
    for replaced in given.timelines.iter().chain([&parent]).filter(|replaced| replaced.id != 0) {
        match timelines.iter_mut().find(|known| known.id == replaced.id) {
            Some(known) => known.is_witnessed |= replaced.is_witnessed,
            None => timelines.push(*replaced),
        }
    }
    timelines.drain(..timelines.len().saturating_sub(REPLACED_MAX));
    Succession { timelines, ..given.clone() }
}

/// Converts the time of day into the time that revisions follow, both in microseconds since 1970. It keeps them at 14 digits until
/// 2051, because Lua's cjson rounds longer numbers, and its watchers would miss events.
pub fn revision_clock(unix_us: i64) -> i64 {
    let slower_us = unix_us.saturating_sub(SLOWER_FROM_S * REVISIONS_PER_S).max(0);
    unix_us - slower_us + slower_us / SLOWDOWN
}

/// Returns a revision, or an index of the v2 API, above `known` and above those of every timeline before this time of the
/// [`revision_clock`]. The apply loop calls this, so it is a stored format.
/// Returns `None` if there is no room above `known`.
pub(crate) fn unused_revision(known: i64, unix_us: i64) -> Option<i64> {
    let by_clock = unix_us.saturating_sub(EPOCH_S * REVISIONS_PER_S);
    let bumped = known.checked_add(FALLBACK_BUMP)?;
    Some(if by_clock > known { by_clock.max(known + REVISIONS_PER_S) } else { bumped })
}

/// Cancels every watch as compacted, ensures that no revision or v2 index repeats, and pauses new locks.
fn protect_clients(checkpoint: &mut Checkpoint, loss: DataLoss) -> Result<(), RevisionOverflow> {
    let unix_us = revision_clock(loss.unix_s.saturating_mul(REVISIONS_PER_S));
    let beyond = |known: i64| unused_revision(known, unix_us).ok_or(RevisionOverflow(known));
    checkpoint.revision = beyond(checkpoint.revision.max(loss.known_revision))?;
    checkpoint.compact_revision = checkpoint.revision;
    checkpoint.time_marks.clear();

    let tree = checkpoint.v2.get_or_insert_default();
    tree.index = beyond(tree.index.cast_signed())?.cast_unsigned();
    tree.events.clear();

    checkpoint.leases.retain(|lease| !is_pause_lease(lease.id));
    let clock_s = loss.outage_s.map_or(0, |outage_s| CLOCK_S.saturating_sub(outage_s));
    let queue_s = if loss.queue_pause_s > loss.lock_pause_s { loss.queue_pause_s } else { 0 };
    for (id, ttl_s) in [(PAUSE_LEASE, loss.lock_pause_s), (QUEUE_LEASE, queue_s), (CLOCK_LEASE, clock_s)] {
        if ttl_s > 0 {
            checkpoint.lease_count += 1;
            checkpoint.leases.push(LeaseRecord { id, ttl_s, renewals: checkpoint.lease_count, remaining_s: 0 });
        }
    }

    // Earlier releases would renew the old leases.
    checkpoint.feature_level = checkpoint.feature_level.max(FeatureLevel::V0_4.0);
    Ok(())
}

/// Lets the queues of locks wait after a restore. Nothing here depends on the time, so members that restore separately agree.
fn pause_queues(checkpoint: &mut Checkpoint) {
    for (id, ttl_s) in [(QUEUE_LEASE, PAUSE_S_MIN), (CLOCK_LEASE, CLOCK_S)] {
        checkpoint.leases.retain(|lease| lease.id != id);
        checkpoint.leases.push(LeaseRecord { id, ttl_s, renewals: 0, remaining_s: 0 });
    }
}

/// Whether a restore has made this lease. A restore freezes no other lease, so it marks its own with a count that no grant gives.
fn is_pause_of_restore(id: i64, renewals: u64) -> bool {
    renewals == 0 && is_pause_lease(id)
}

/// Whether a recovery or a restore has made this lease.
pub fn is_pause_lease(id: i64) -> bool {
    [PAUSE_LEASE, QUEUE_LEASE, CLOCK_LEASE].contains(&id)
}

/// The parent's members may have uploaded entries that this timeline lacks, so its series never goes on.
fn next_backup(state: BackupState, timeline_start: &TimelineStart, index: u64) -> Option<BackupState> {
    let (last, mark) =
        (state.series.or(timeline_start.retention.map(|_| BackupSeries::default()))?, state.mark.unwrap_or_default());
    let stopped = BackupSeries { retention: timeline_start.retention.or(last.retention), ..inherited_series(&last) };
    let mark = BackupMark { unwatched: mark.unwatched, checked_unix_s: mark.checked_unix_s, ..BackupMark::default() };
    let state = |series| BackupState { series: Some(series), mark: Some(mark.clone()), ..BackupState::default() };

    let Some(next) = &timeline_start.backup else {
        let BackupSeries { retention, ancestors, unix_s, url, parent_url, .. } = stopped;
        let parent_url = if url.is_empty() { parent_url } else { url };
        return Some(state(BackupSeries { retention, ancestors, unix_s, parent_url, ..BackupSeries::default() }));
    };
    let mut backup = BackupTracker::load(Some(&state(stopped.clone())));
    if last.series_id != 0 {
        // Members without data check only the flag's destination, so a copy of the backup that was restored from must not
        // replace it.
        let was_moved = next.flag_url == last.flag_url && last.url != last.flag_url;
        let url = if !next.flag_url.is_empty() && !was_moved {
            next.flag_url.clone()
        } else {
            next.url.clone().unwrap_or(last.url)
        };
        backup.apply_series(&BackupSeries { url, ..successor(&stopped, next.series_id, next.unix_s) }, index);
    }
    backup.record()
}

/// The id that a batch of commands gives to a timeline that has none.
pub fn timeline_id_in(batch: Bytes) -> Option<u64> {
    CommandBatch::decode(batch).ok()?.commands.into_iter().find_map(|command| match command.operation {
        Some(Operation::FeatureLevelSet(set)) if set.timeline != 0 => Some(set.timeline),
        _ => None,
    })
}

/// The timeline that a member belongs to, as far as the member knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TimelineId {
    /// The timeline's id; 0: the member has not learned of one.
    pub id: u64,
    /// With an id, the entry that gave it. Without, an entry that the member knows to be committed.
    pub index: u64,
}

impl TimelineId {
    /// Returns the id of a store that has this timeline and has applied the entry `applied_index`.
    pub fn of(timeline: &Timeline, applied_index: u64) -> Self {
        Self { id: timeline.id, index: if timeline.id == 0 { applied_index } else { timeline.id_entry_index } }
    }

    /// Whether both members may belong to the same timeline. A member without an id belongs to another one if it is past the
    /// entry that assigned the id.
    pub fn may_equal(self, other: Self) -> bool {
        match (self.id, other.id) {
            (0, 0) => true,
            (0, _) => self.index < other.index,
            (_, 0) => other.index < self.index,
            (own, others) => own == others,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::quoratepb::Notice;

    const NOW_S: i64 = EPOCH_S + 30_000_000;

    fn parent() -> Checkpoint {
        let retention = Some(BackupRetention { all_s: 5, ..BackupRetention::default() });
        let series = BackupSeries {
            url: "/b".to_owned(),
            series_id: 3,
            lineage: 2,
            key_id: 9,
            retention,
            ..BackupSeries::default()
        };
        Checkpoint {
            applied_index: 40,
            revision: 30,
            lease_count: 4,
            timeline: Some(Timeline { id: 7, id_entry_index: 3, ..Timeline::default() }),
            backup: Some(BackupState {
                series: Some(series),
                mark: Some(BackupMark::default()),
                ..BackupState::default()
            }),
            ..Checkpoint::default()
        }
    }

    fn begun(mut checkpoint: Checkpoint, timeline_start: TimelineStart) -> Checkpoint {
        begin(&mut checkpoint, &timeline_start).unwrap();
        checkpoint
    }

    fn after_loss(checkpoint: Checkpoint, known_revision: i64, unix_s: i64) -> Checkpoint {
        begun(
            checkpoint,
            TimelineStart {
                loss: Some(DataLoss { known_revision, unix_s, lock_pause_s: 60, ..DataLoss::default() }),
                ..TimelineStart::default()
            },
        )
    }

    #[test]
    fn no_recovery_repeats_the_revisions_of_an_earlier_one() {
        let first = after_loss(parent(), 35, NOW_S);
        assert_eq!((first.compact_revision, first.timeline.unwrap().frozen_up_to_renewal), (first.revision, 5));

        // The first recovery made 100,000 revisions in a second, and left no trace.
        assert!(after_loss(parent(), 35, NOW_S + 1).revision > first.revision + 100_000);
        assert!(after_loss(parent(), first.revision, NOW_S - 3_600).revision >= first.revision + FALLBACK_BUMP);
        assert!(after_loss(parent(), 35, 0).revision > FALLBACK_BUMP);
    }

    #[test]
    fn every_later_timeline_knows_that_its_data_came_from_etcd() {
        let next = |mut checkpoint: Checkpoint| {
            checkpoint.timeline.as_mut().unwrap().id = 8;
            after_loss(checkpoint, 35, NOW_S)
        };
        let imported = begun(Checkpoint { timeline: None, ..parent() }, TimelineStart::default());
        assert!(came_from_etcd(&next(next(imported)).timeline.unwrap()));
        assert!(!came_from_etcd(&next(next(parent())).timeline.unwrap()));
        assert!(came_from_etcd(&Timeline { parent: 7, parted_revision: 30, ..Timeline::default() }));
        let drill = begun(parent(), TimelineStart { is_drill: true, ..TimelineStart::default() });
        assert!(!came_from_etcd(&drill.timeline.unwrap()));
    }

    #[test]
    fn a_restore_of_fresh_data_does_not_run_far_ahead_of_the_clock() {
        let at = |unix_us: i64, known| unused_revision(known, NOW_S * REVISIONS_PER_S + unix_us).unwrap();
        let second = at(1_000, at(0, 30));
        assert!(second >= at(0, 30) + REVISIONS_PER_S);
        assert!(at(2 * REVISIONS_PER_S, 30) > second);
    }

    #[test]
    fn revisions_rise_with_the_clock_and_keep_14_digits_for_decades() {
        let revision = |unix_s| after_loss(parent(), 35, unix_s).revision;
        assert_eq!(revision(SLOWER_FROM_S), (SLOWER_FROM_S - EPOCH_S) * 1_000_000, "as in release 0.8.0");
        for unix_s in (0..24).map(|years| SLOWER_FROM_S + years * 365 * 86_400) {
            assert!(revision(unix_s + 1) >= revision(unix_s) + 50_000 && revision(unix_s) < 10_i64.pow(14), "{unix_s}");
        }

        let of_old_pace = (SLOWER_FROM_S + 1_000_000 - EPOCH_S) * 1_000_000;
        assert!(after_loss(parent(), of_old_pace, SLOWER_FROM_S + 1_000_001).revision > of_old_pace);
    }

    #[test]
    fn no_recovery_repeats_the_terms_of_an_earlier_one() {
        let term = |unix_s| after_loss(parent(), 35, unix_s).timeline.unwrap().first_term;
        assert!(term(NOW_S + 1) >= term(NOW_S) + TERM_BUMP);
        assert_eq!(term(0), TERM_BUMP);
    }

    #[test]
    fn notices_are_kept_only_where_the_backup_continues_and_a_drill_has_none() {
        let recovered = |flag_url: &str, is_drill| {
            let notices = vec![Notice { timeline: 7, url: "/b".to_owned(), ..Notice::default() }];
            let timeline_start = TimelineStart {
                loss: Some(DataLoss::default()),
                succession: Succession { notices, ..Succession::default() },
                backup: Some(NextSeries { series_id: 8, unix_s: NOW_S, url: None, flag_url: flag_url.to_owned() }),
                is_drill,
                ..TimelineStart::default()
            };
            begun(parent(), timeline_start)
        };
        let owed = |flag_url| recovered(flag_url, false).succession.unwrap().notices.len();
        assert_eq!([owed(""), owed("/b"), owed("/own")], [1, 1, 0]);

        let drill = recovered("/b", true);
        assert_eq!(drill.succession, Some(Succession { is_drill: true, ..Succession::default() }));
        assert_eq!(drill.timeline.unwrap().parent, 0);
        assert_eq!(
            drill.backup.unwrap().series,
            Some(BackupSeries { flag_url: "/b".to_owned(), ..BackupSeries::default() })
        );
    }

    #[test]
    fn a_recovery_replaces_all_that_its_parent_had_replaced_and_a_restore_replaces_nothing() {
        let mut first = after_loss(parent(), 35, NOW_S);
        first.timeline.as_mut().unwrap().id = 8;
        let replaced = |id, is_witnessed| Replaced { id, is_witnessed };
        let succession = Succession { timelines: vec![replaced(8, true), replaced(0, true)], ..Succession::default() };
        let second = begun(
            first.clone(),
            TimelineStart { loss: Some(DataLoss::default()), succession, ..TimelineStart::default() },
        );
        assert_eq!(second.succession.unwrap().timelines, [replaced(7, false), replaced(8, true)]);
        assert_eq!(begun(first, TimelineStart::default()).succession, None);
    }

    #[test]
    fn a_restore_keeps_the_retention_and_a_recovery_goes_on_with_the_backup() {
        let restored = begun(parent(), TimelineStart { parent_term: 6, ..TimelineStart::default() });
        assert_eq!(
            restored.timeline,
            Some(Timeline {
                parent: 7,
                parted_revision: 30,
                first_term: 5,
                came_from_etcd: Some(false),
                ..Timeline::default()
            })
        );
        let series = restored.backup.unwrap().series.unwrap();
        assert_eq!(
            (series.series_id, series.url.as_str(), series.retention.unwrap().all_s, series.ancestors),
            (0, "", 5, vec![2])
        );

        let backup = Some(NextSeries { series_id: 8, unix_s: NOW_S, ..NextSeries::default() });
        let state = begun(parent(), TimelineStart { backup, ..TimelineStart::default() }).backup.unwrap();
        let series = state.series.unwrap();
        assert_eq!((series.series_id, series.lineage, series.key_id, series.url.as_str()), (8, 8, 9, "/b"));
        assert_eq!((series.retention.unwrap().all_s, series.ancestors, state.mark.unwrap().index), (5, vec![2], 40));
    }

    #[test]
    fn a_backup_continues_at_the_destination_of_the_flag_unless_it_was_moved() {
        let url = |followed: &str, flag_url: &str| {
            let mut checkpoint = parent();
            checkpoint.backup.as_mut().unwrap().series.as_mut().unwrap().flag_url = followed.to_owned();
            let next = NextSeries {
                series_id: 8,
                unix_s: NOW_S,
                url: Some("/copy".to_owned()),
                flag_url: flag_url.to_owned(),
            };
            begun(checkpoint, TimelineStart { backup: Some(next), ..TimelineStart::default() })
                .backup
                .unwrap()
                .series
                .unwrap()
                .url
        };
        assert_eq!(
            [url("/b", "/b"), url("/b", "/new"), url("/a", "/a"), url("", "")],
            ["/b", "/new", "/copy", "/copy"]
        );
    }

    #[test]
    fn a_member_without_an_id_fits_only_if_it_is_behind_the_naming() {
        let (named, at) = (TimelineId { id: 7, index: 5 }, |index| TimelineId { id: 0, index });
        for (other, fits) in [(named, true), (TimelineId { id: 8, ..named }, false), (at(4), true), (at(5), false)] {
            assert_eq!((named.may_equal(other), other.may_equal(named)), (fits, fits), "{other:?}");
        }
        assert!(at(1).may_equal(at(900)));
    }
}
