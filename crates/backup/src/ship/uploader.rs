//! The member that uploads: it holds the series, uploads the log, checks the storage, and tells the cluster what it found.
//!
//! Invariant: the copy in a mark was found in the storage, and what a mark calls proven was read back from there.

use super::hold::{self, MOVED, MOVED_WAIT_MS, TOKENS_MAX};
use super::inventory::{Findings, Inventory};
use super::log::LogUpload;
use super::{CHECK_INTERVAL_MS, End, Failure, Member, Now, PROPOSAL_MS, Turn, Work, other_key, shortened};
use crate::catalog::{self, Run, Stretch};
use crate::key::id_of;
use crate::manifest::{self, PAUSE_S_MAX};
use crate::names::{self, BaseName, Name};
use crate::object::{PART_BYTES, ReadBack};
use crate::piece::PieceError;
use crate::retention::{self, Pruned, Pruning};
use crate::storage::StorageError;
use quorate_go_compat::counted;
use quorate_proto::quoratepb::{BackupCopy, BackupManifest, BackupMark, BackupRetention, BackupSeries};
use quorate_store::meta::backup::{note_set_back, note_unwatched};
use quorate_store::store::EMPTY_FINGERPRINT;
use rand::Rng;

/// Between two uploads while there are changes, ms.
const UPLOAD_INTERVAL_MS: u64 = 2_000;
/// Entries that change no data are uploaded when there are so many, since members keep them until then.
const IDLE_ENTRIES_MAX: u64 = 1_024;
/// Between two marks, ms.
const MARK_INTERVAL_MS: u64 = 200;
/// A long listing is repeated later: by a ms for each object, up to this, ms.
const CHECK_INTERVAL_MS_MAX: u64 = 45_000;
/// After the first failure the next attempt comes so soon; after others later, up to the longest pause, ms.
const RETRY_MS: (u64, u64) = (500, 15_000);
/// The same for copies of the store. Another member takes over sooner.
const COPY_RETRY_MS: (u64, u64) = (15_000, 600_000);
/// The store is copied again when the log behind the last copy is as long as it, but not before this, bytes.
const BASE_BYTES_MIN: u64 = 32 << 20;
/// Or when the log has so many objects: a restore fetches each.
const LOG_OBJECTS_MAX: u64 = 4_096;
/// Between two prunings, ms: normally, and while anything fails. The destination may be full then.
const PRUNE_INTERVAL_MS: (u64, u64) = (3_600_000, 60_000);
/// A manifest names at most so many damaged objects.
const DAMAGED_MAX: usize = 1_024;

/// An uploader that lacks entries gives the other members so long to take over, ms.
const LACKING_WAIT_MS: u64 = 15_000;
const LACKING: &str = "its log lacks entries that another member may have";

/// Exponential back-off for one kind of work.
#[derive(Default)]
struct Attempts {
    next_ms: u64,
    failures: u32,
    problem: Option<String>,
}

impl Attempts {
    fn succeed(&mut self) {
        (self.failures, self.problem) = (0, None);
    }

    fn back_off(&mut self, now_ms: u64, (shortest_ms, longest_ms): (u64, u64)) {
        self.next_ms = now_ms + (shortest_ms << self.failures.min(10)).min(longest_ms);
        self.failures += 1;
    }

    /// A single failure is not told: an object may have been pruned while it was read.
    fn fail(&mut self, now_ms: u64, problem: &str) {
        self.problem = (self.failures > 0).then(|| shortened(problem));
        self.back_off(now_ms, RETRY_MS);
    }
}

pub(super) struct Uploader {
    /// The mark as it should be.
    done: BackupMark,
    /// Whether this process has written the manifest, and found no other cluster's objects.
    holds: bool,
    /// Whether the last listing has found no sign of another cluster. That needs no write.
    is_surveyed: bool,
    /// Until when it waits, because it may run on a copy.
    moved_until_ms: Option<u64>,
    /// A token that is not in the manifest yet.
    token: Option<u64>,
    /// The manifest as this process last wrote it.
    written: BackupManifest,
    /// When this uploader began, and when it last wrote the manifest.
    begun_ms: u64,
    written_ms: u64,
    /// Both clocks at its last turn.
    watched: Option<(u64, i64)>,
    survey_ms: u64,
    /// Since when the storage works and this member's log has a gap.
    lacking_since_ms: Option<u64>,
    /// The time of its last turn at which it had every change, s since 1970.
    turn_unix_s: i64,
    inventory: Inventory,
    log: LogUpload,
    /// Whether it has uploaded anything. A mark of release 0.2.0 may claim a part of an entry that is not uploaded.
    has_uploaded: bool,
    checks: Attempts,
    uploads: Attempts,
    copies: Attempts,
    prune_problem: Option<String>,
    /// When it last began to prune, and by which retention.
    pruned: Option<(u64, BackupRetention)>,
    /// When it last proposed, and the mark that this was to follow.
    proposed: Option<(u64, BackupMark)>,
}

impl Uploader {
    pub(super) fn new(member: &Member, mark: &BackupMark, now: Now) -> Self {
        Self {
            done: mark.clone(),
            holds: false,
            is_surveyed: false,
            moved_until_ms: has_moved(member, mark).then_some(now.ms + MOVED_WAIT_MS),
            token: None,
            written: BackupManifest::default(),
            begun_ms: now.ms,
            written_ms: 0,
            watched: None,
            survey_ms: 0,
            lacking_since_ms: None,
            turn_unix_s: 0,
            inventory: Inventory::default(),
            log: LogUpload::default(),
            has_uploaded: mark.checked_unix_s != 0,
            checks: Attempts::default(),
            uploads: Attempts::default(),
            copies: Attempts::default(),
            prune_problem: None,
            pruned: None,
            proposed: None,
        }
    }

    pub(super) fn holds(&self) -> bool {
        self.holds
    }

    pub(super) fn turn(&mut self, work: &mut Work<'_>, mark: &BackupMark) -> Turn {
        if self.done.index < mark.index {
            // A former process had it on its way.
            *self = Self::new(work.member, mark, work.now);
        }

        self.watch_clock(work);
        self.turn_unix_s = work.now.stale_since_s.unwrap_or(work.now.unix_s);
        let (problem, is_behind) = match work.key_problem().map_or_else(|| Ok(self.step(work, mark)), Err) {
            Err(problem) => (Some(problem), false),
            Ok(Ok(is_behind)) => (self.problem(), is_behind),
            Ok(Err(TakenOver)) => {
                // The log takes this only if no mark came since, so a member that is behind cannot end its own cluster's backup.
                let taken_over = BackupMark { is_taken_over: true, ..mark.clone() };
                return Turn {
                    proposal: work.view.has_tokens.then(|| work.proposal(mark, taken_over)),
                    is_behind: false,
                };
            }
        };
        // The last problem stands until everything has worked again.
        if problem.is_some() || self.holds && self.checks.failures + self.uploads.failures == 0 {
            self.done.problem = problem.unwrap_or_default();
        }
        let failed_copy = self.copies.problem.as_ref().filter(|_| self.done.base_index != 0);
        let warning = failed_copy.or(self.prune_problem.as_ref()).cloned();
        self.done.warning = warning.or_else(|| self.unreadable_text()).unwrap_or_default();

        Turn { proposal: self.next_mark(work, mark).map(|next| work.proposal(mark, next)), is_behind }
    }

    /// Notes the time that the clock has skipped, or will show a second time.
    fn watch_clock(&mut self, work: &Work<'_>) {
        let Now { ms, unix_s, .. } = work.now;
        let expected_s = match self.watched.replace((ms, unix_s)) {
            Some((then_ms, then_s)) => then_s + (ms.saturating_sub(then_ms) / 1_000).cast_signed(),
            None if self.done.checked_unix_s == 0 => work.series.unix_s,
            None => self.done.checked_unix_s,
        };
        let known = self.done.repeated_spans.last().copied();
        // The series has not seen the time before its beginning.
        note_set_back(&mut self.done, expected_s, unix_s.max(work.series.unix_s));
        note_unwatched(&mut self.done.unwatched, expected_s, unix_s);
        if self.done.repeated_spans.last() != known.as_ref() {
            self.survey_ms = 0;
        }
        self.done.checked_unix_s = self.done.checked_unix_s.min(unix_s);
    }

    fn unreadable_text(&self) -> Option<String> {
        let (_, error) = self.inventory.unreadable().next()?;
        let objects = counted(self.inventory.unreadable().count() as u64, "object");
        Some(shortened(&format!(
            "the storage does not give {objects}, so some older moments cannot be restored now: {error}"
        )))
    }

    fn problem(&self) -> Option<String> {
        let failed_copy = self.copies.problem.as_ref().filter(|_| self.done.base_index == 0);
        let failure = self.checks.problem.as_ref().or(self.uploads.problem.as_ref()).or(failed_copy);
        failure.cloned().or_else(|| self.moved_until_ms.map(|_| MOVED.to_owned()))
    }

    /// The mark to propose, if it is time for one.
    fn next_mark(&mut self, work: &Work<'_>, mark: &BackupMark) -> Option<BackupMark> {
        // Only the log says which tokens the cluster knows.
        let BackupMark { sequence, mut tokens, mut token_count, .. } = mark.clone();
        if let Some(token) = self.token.filter(|&token| token != 0 && !tokens.contains(&token)) {
            tokens.drain(..tokens.len().saturating_sub(TOKENS_MAX - 1));
            tokens.push(token);
            token_count += 1;
        }
        let next = BackupMark { sequence, tokens, token_count, ..self.done.clone() };

        let is_early = self.proposed.as_ref().is_some_and(|(proposed_ms, before)| {
            work.now.ms < proposed_ms + if before == mark { PROPOSAL_MS } else { MARK_INTERVAL_MS }
        });
        if next == *mark || is_early {
            return None;
        }
        self.proposed = Some((work.now.ms, mark.clone()));
        Some(next)
    }

    /// Checks and uploads, as far as each is due. Returns whether there is more to do at once.
    fn step(&mut self, work: &mut Work<'_>, mark: &BackupMark) -> Result<bool, TakenOver> {
        let now_ms = work.now.ms;
        if now_ms >= self.checks.next_ms {
            match self.check(work, mark) {
                Ok(true) => self.checks.succeed(),
                Ok(false) => {}
                Err(failure) => {
                    self.survey_ms = 0;
                    self.note(failure, now_ms, |uploader| &mut uploader.checks)?;
                }
            }
        }
        let is_reading = self.is_surveyed && self.checks.failures == 0 && self.inventory.is_reading();
        // Under a clock that was set back, stamps mislead until the manifest says so.
        if !self.holds || now_ms < self.uploads.next_ms || self.has_unwritten_spans() {
            return Ok(is_reading);
        }

        let idle_entries = work.view.applied.index.saturating_sub(self.done.index);
        if work.view.is_covered_by(&self.done) && self.has_uploaded && idle_entries < IDLE_ENTRIES_MAX {
            self.uploads.succeed();
            return Ok(is_reading);
        }
        match self.upload(work, mark) {
            Ok(is_behind) => {
                self.uploads.succeed();
                self.uploads.next_ms = if is_behind { now_ms } else { now_ms + UPLOAD_INTERVAL_MS };
                Ok(is_behind || is_reading)
            }
            Err(failure) => self.note(failure, now_ms, |uploader| &mut uploader.uploads).map(|()| false),
        }
    }

    fn note(&mut self, failure: Failure, now_ms: u64, of: fn(&mut Self) -> &mut Attempts) -> Result<(), TakenOver> {
        match failure {
            Failure::Passing(problem) => of(self).fail(now_ms, &problem),
            Failure::Lacking => of(self).fail(now_ms, LACKING),
            Failure::NotHeld => {
                self.survey_ms = 0;
                of(self).fail(now_ms, "the storage does not keep what is written to it");
            }
            Failure::TakenOver => {
                (self.holds, self.is_surveyed, self.survey_ms) = (false, false, 0);
                self.checks.fail(now_ms, "another cluster writes to this backup");
                return Err(TakenOver);
            }
        }
        Ok(())
    }

    fn upload(&mut self, work: &mut Work<'_>, mark: &BackupMark) -> Result<bool, Failure> {
        let since_ms = self.lacking_since_ms.unwrap_or(work.now.ms);
        let may_skip = work.now.is_alone || work.now.ms >= since_ms + LACKING_WAIT_MS;
        let uploaded = self.log.next(work, mark, &mut self.done, may_skip);
        self.lacking_since_ms =
            (may_skip && uploaded.is_err() || matches!(uploaded, Err(Failure::Lacking))).then_some(since_ms);
        let uploaded = uploaded?;
        self.has_uploaded = true;
        if self.inventory.forget(&uploaded.removed) && self.done.proven.is_none() {
            self.survey_ms = 0;
        }
        if uploaded.follows_gap {
            // Only a new copy of the store helps, unless there is one behind the gap.
            self.lose(work, true);
            self.survey_ms = 0;
        }
        Ok(uploaded.is_behind)
    }

    /// Lists the storage, writes the manifest once its token is committed, and reads objects back. Returns whether a
    /// whole round has succeeded.
    fn check(&mut self, work: &mut Work<'_>, mark: &BackupMark) -> Result<bool, Failure> {
        let is_due = work.now.ms >= self.survey_ms || self.holds && self.has_unwritten_settings(work);
        if is_due && (self.token.is_none() || work.now.ms >= self.survey_ms) {
            self.survey(work, mark)?;
        }

        // This comes before any write, so that a destination that is full can be pruned.
        let read = if self.is_surveyed { self.inventory.read(work) } else { Ok(false) };
        if read == Ok(true) {
            self.conclude(work);
        }

        if let Some(token) = self.token.filter(|token| *token == 0 || mark.tokens.contains(token)) {
            self.write_manifest(work, mark, token, false)?;
            self.token = None;
            if !self.holds {
                hold::compare_timeline(work, &catalog::list(work.storage, work.directory)?, self.done.index)?;
                self.holds = true;
            }
        }

        read?;
        Ok(self.token.is_none() && !self.inventory.is_reading())
    }

    fn survey(&mut self, work: &mut Work<'_>, mark: &BackupMark) -> Result<(), Failure> {
        self.is_surveyed = false;
        let run = catalog::list(work.storage, work.directory)?;
        let has_changed = |name: String| run.objects.get(&name) != self.inventory.objects().get(&name);
        let (manifest, has_knock) = (names::manifest(work.directory), has_changed(names::knock(work.directory)));
        let is_known = self.holds && run.objects.contains_key(&manifest) && !has_changed(manifest);

        let known_damaged = match (!is_known).then(|| hold::confirm(work, mark)) {
            None => Vec::new(),
            Some(Ok(manifest)) => manifest.damaged,
            Some(Err(Failure::NotHeld)) => {
                self.holds = false;
                Vec::new()
            }
            Some(Err(failure)) => return Err(failure),
        };
        if !self.holds {
            check_unnamed_key(work, &run)?;
            hold::compare_timeline(work, &run, self.done.index)?;
        }

        self.survey_ms = work.now.ms + PROPOSAL_MS;
        if self.moved_until_ms.is_some_and(|until_ms| work.now.ms < until_ms) {
            return Ok(());
        }
        (self.moved_until_ms, self.done.home, self.is_surveyed) = (None, work.member.home, true);
        if self.done.checked_unix_s == 0 {
            // Without the knock, a parent that runs shows with its next manifest.
            let _ = hold::knock_at_kin(work);
        }

        self.inventory.replace(run, self.done.index, &known_damaged, work.now.ms);
        self.survey_ms = work.now.ms + listing_interval_ms(self.inventory.objects().len());
        self.done.checked_unix_s = work.now.unix_s;
        if work.view.is_covered_by(&self.done) {
            self.done.covered_unix_s = work.now.unix_s;
        }
        if has_knock || self.is_manifest_due(work) {
            self.token
                .get_or_insert_with(|| if work.view.has_tokens { work.press.random.next_u64().max(1) } else { 0 });
        }
        self.conclude(work);
        Ok(())
    }

    /// A new uploader keeps the end in the manifest close to its uploads, since a copy of its directory may begin at the
    /// same time.
    fn is_manifest_due(&self, work: &Work<'_>) -> bool {
        let longest_ms = PAUSE_S_MAX.unsigned_abs() * 1_000;
        let is_idle = self.written.index == self.done.index;
        let pause_ms = if is_idle {
            longest_ms
        } else {
            ((self.written_ms - self.begun_ms.min(self.written_ms)) / 2).min(longest_ms)
        };
        !self.holds
            || self.has_unwritten_settings(work)
            || self.has_unwritten_damage()
            || self.has_unwritten_spans()
            || work.now.ms >= self.written_ms + pause_ms
    }

    /// A recovery needs the timeline to compare the backup with the members' data. It changes when an upgraded cluster names it.
    fn has_unwritten_settings(&self, work: &Work<'_>) -> bool {
        self.written.retention != Some(retention_of(work)) || self.written.timeline != Some(work.view.timeline)
    }

    fn has_unwritten_spans(&self) -> bool {
        self.written.repeated_spans != self.done.repeated_spans
    }

    fn has_unwritten_damage(&self) -> bool {
        self.inventory.damaged().take(DAMAGED_MAX).ne(self.written.damaged.iter().map(String::as_str))
    }

    /// Puts what the storage holds into the mark.
    fn conclude(&mut self, work: &Work<'_>) {
        let Findings { stretch, kept, newest, proven, is_reading } = self.inventory.findings();
        let (Some(stretch), Some((base, base_bytes, (log_bytes, log_objects)))) = (stretch, newest) else {
            return self.lose(work, kept.is_none());
        };
        (self.done.base_index, self.done.base_bytes) = (base.index, base_bytes);
        (self.done.log_bytes, self.done.log_objects) = (log_bytes, log_objects);

        // Pruning keeps a copy from before the time of which every revision is kept.
        let lacks_proven = |stretch: Stretch| self.done.proven.is_some_and(|proven| proven.index < stretch.from.index);
        let (has_shrunk, has_lost) = (lacks_proven(stretch), kept.is_none_or(lacks_proven));
        let is_pruned = stretch.from.unix_s <= work.now.unix_s.saturating_sub(retention_of(work).all_s);
        let copy = |BaseName { index, revision, unix_s }| BackupCopy { index, revision, unix_s };
        if has_lost && !is_pruned {
            (self.done.lost_unix_s, self.done.proven) = (work.now.unix_s, proven.map(copy));
        } else if let Some(proven) = proven.filter(|_| !is_reading).or(has_shrunk.then_some(stretch.from)) {
            self.done.proven = Some(copy(proven));
        }
        if proven.is_some() && self.copies.problem.is_none() && !self.needs_copy() {
            self.copies = Attempts::default();
        }

        if self.holds && self.token.is_none() && self.has_unwritten_damage() {
            self.survey_ms = 0;
        }
    }

    /// No copy in the storage leads to the newest upload. `is_lasting`: objects are missing or damaged, and not only
    /// unreadable.
    fn lose(&mut self, work: &Work<'_>, is_lasting: bool) {
        if is_lasting && self.done.base_index != 0 {
            self.done.lost_unix_s = work.now.unix_s;
        }
        (self.done.base_index, self.done.proven) = (0, None);
    }

    fn write_manifest(
        &mut self,
        work: &Work<'_>,
        mark: &BackupMark,
        token: u64,
        has_ended: bool,
    ) -> Result<(), Failure> {
        match hold::confirm(work, mark) {
            Ok(_) | Err(Failure::NotHeld) => {}
            Err(failure) => return Err(failure),
        }

        // The token went through the log after the survey, so the view has every change from before it.
        let covered_unix_s = if work.view.is_covered_by(&self.done) { self.done.covered_unix_s } else { 0 };
        let manifest = BackupManifest {
            cluster_id: work.member.cluster_id,
            cluster_token_hash: work.member.cluster_token_hash,
            lineage: names::lineage(work.series),
            member_name: work.member.name.clone(),
            key_id: id_of(work.member.key.as_ref()),
            retention: Some(retention_of(work)),
            token,
            token_count: if token == self.written.token { self.written.token_count } else { mark.token_count },
            index: self.done.index,
            covered_unix_s: covered_unix_s.max(self.done.unix_s),
            has_ended,
            damaged: self.inventory.damaged().take(DAMAGED_MAX).map(str::to_owned).collect(),
            ancestors: work.series.ancestors.clone(),
            timeline: Some(work.view.timeline),
            repeated_spans: self.done.repeated_spans.clone(),
            began_empty: work.view.fingerprint == EMPTY_FINGERPRINT && work.series.ancestors.is_empty(),
            answers_claims: true,
        };
        manifest::write(work.storage, work.directory, &manifest)?;
        (self.written, self.written_ms) = (manifest, work.now.ms);
        Ok(())
    }

    /// Uploads all that is left, and says in the manifest how far the backup goes.
    pub(super) fn finish(&mut self, end: End, work: &mut Work<'_>, mark: &BackupMark) -> Result<(), String> {
        if let Some(problem) = work.key_problem().or_else(|| self.moved_until_ms.map(|_| MOVED.to_owned())) {
            return Err(problem);
        }
        self.upload_rest(end, work, mark).map_err(|failure| match failure {
            Failure::Passing(problem) => problem,
            Failure::Lacking => LACKING.to_owned(),
            Failure::NotHeld => "the backup is not in its place".to_owned(),
            Failure::TakenOver => "another cluster writes to this backup".to_owned(),
        })
    }

    fn upload_rest(&mut self, end: End, work: &mut Work<'_>, mark: &BackupMark) -> Result<(), Failure> {
        while !work.view.is_covered_by(&self.done) && self.upload(work, mark)? {}
        if !self.holds {
            return Ok(());
        }

        // Only a member that has every change can vouch for the time. A series may have ended long before this member noticed.
        self.done.covered_unix_s = match end {
            End::Cluster => work.now.unix_s,
            End::Series => self.turn_unix_s,
            End::Member | End::Superseded => {
                self.written.covered_unix_s.max(self.turn_unix_s.min(self.done.covered_unix_s))
            }
        };
        self.write_manifest(work, mark, self.written.token, end == End::Series)
    }

    fn needs_copy(&self) -> bool {
        let BackupMark { base_index, base_bytes, log_bytes, log_objects, .. } = self.done;
        base_index == 0 || log_bytes >= base_bytes.max(BASE_BYTES_MIN) || log_objects >= LOG_OBJECTS_MAX
    }

    pub(super) fn begin_pruning(&mut self, series: &BackupSeries, now: Now) -> Option<Pruning> {
        let retention = series.retention.unwrap_or(retention::DEFAULT);
        let is_troubled =
            !self.done.problem.is_empty() || self.copies.problem.is_some() || self.prune_problem.is_some();
        let interval_ms = if is_troubled { PRUNE_INTERVAL_MS.1 } else { PRUNE_INTERVAL_MS.0 };
        let is_due = self.pruned.is_none_or(|(then_ms, then)| then != retention || now.ms >= then_ms + interval_ms);
        // A survey that is due may find a new copy, which must be read back first.
        let is_current = self.is_surveyed && (self.survey_ms != 0 || self.checks.failures > 0);
        if !is_due || !is_current || self.inventory.is_reading() {
            return None;
        }

        self.pruned = Some((now.ms, retention));
        let doubted = self.inventory.damaged().chain(self.inventory.unreadable().map(|(name, _)| name));
        let (doubted, unwatched) = (doubted.map(str::to_owned).collect(), self.done.unwatched.clone());
        Some(Pruning { series: series.clone(), now_s: now.unix_s, unwatched, doubted })
    }

    pub(super) fn wants_copy(&self, now: Now) -> bool {
        self.holds
            && self.survey_ms != 0
            && now.ms >= self.copies.next_ms
            && now.stale_since_s.is_none()
            && self.needs_copy()
    }

    pub(super) fn copied(&mut self, now: Now, outcome: Result<(), String>) {
        // The pause also follows a success, in case the storage loses or damages every copy.
        self.copies.back_off(now.ms, COPY_RETRY_MS);
        self.pruned.take_if(|_| outcome.is_ok());
        self.copies.problem = outcome.err().map(|error| shortened(&format!("cannot copy the store: {error}")));
        self.survey_ms = 0;
    }

    pub(super) fn pruned(&mut self, outcome: Result<Pruned, StorageError>) {
        let failure = outcome.map_or_else(Some, |pruned| {
            self.done.key_ids = pruned.key_ids;
            self.survey_ms = if pruned.objects > 0 { 0 } else { self.survey_ms };
            pruned.failure
        });
        self.prune_problem = failure.map(|error| shortened(&format!("old objects cannot be removed: {error}")));
    }
}

/// Returns the pause between two listings of a series with so many objects, and so the time until a knock is heard, ms.
pub fn listing_interval_ms(objects: usize) -> u64 {
    (CHECK_INTERVAL_MS + objects as u64).min(CHECK_INTERVAL_MS_MAX)
}

/// Another cluster has written to the series' directory.
struct TakenOver;

/// Whether this member uploaded last, but ran with another data directory or other URLs then.
pub(super) fn has_moved(member: &Member, mark: &BackupMark) -> bool {
    mark.member == member.id && mark.home != 0 && mark.home != member.home
}

fn retention_of(work: &Work<'_>) -> BackupRetention {
    work.series.retention.unwrap_or(retention::DEFAULT)
}

/// A series of release 0.2.0 does not name its key, so the member's own must open the newest copy.
fn check_unnamed_key(work: &Work<'_>, run: &Run) -> Result<(), Failure> {
    let Some(&base) = run.bases.last().filter(|_| work.series.encrypted && work.series.key_id == 0) else {
        return Ok(());
    };
    let mut read_back = ReadBack::new(run.object(Name::Base(base)).clone(), work.member.key.clone());
    match read_back.step(work.storage, PART_BYTES)? {
        Some(Err(PieceError::WrongKey | PieceError::OtherKey { .. })) => {
            Err(Failure::Passing(other_key(id_of(work.member.key.as_ref()), None)))
        }
        _ => Ok(()),
    }
}
