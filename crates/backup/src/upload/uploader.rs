//! The member that uploads: it owns the series, uploads the log, checks the storage, and reports to the cluster with marks.
//!
//! Invariant: the base in a mark was found in the storage, and what a mark calls verified was read back from there.

use super::inventory::{Coverage, Inventory};
use super::log::LogUpload;
use super::ownership::{self, MOVED_WAIT_MS, TOKENS_MAX};
use super::{
    BaseFailure, CHECK_INTERVAL_MS, Context, LocalMember, PROPOSAL_TIMEOUT_MS, StopReason, TickInput, TickOutput,
    UploadError, problem_text, proposal,
};
use crate::catalog::{self, RestorableRange, StoredSeries};
use crate::chunk::ChunkError;
use crate::key::id_of;
use crate::manifest::{self, PAUSE_S_MAX};
use crate::names::{self, BaseName, ObjectName};
use crate::object::{PART_BYTES, ReadBack};
use crate::retention::{self, PruneJob, PruneReport};
use crate::storage::StorageError;
use quorate_proto::quoratepb::{BackupCopy, BackupManifest, BackupMark, BackupRetention, BackupSeries};
use quorate_store::meta::backup::{drop_suspect_base, record_set_back, record_unwatched};
use quorate_store::store::EMPTY_FINGERPRINT;
use rand::Rng;

/// The interval between two uploads while there are changes, ms.
const UPLOAD_INTERVAL_MS: u64 = 2_000;
/// Entries that change no data are uploaded when there are so many, since members keep them until then.
const IDLE_ENTRIES_MAX: u64 = 1_024;
/// The minimum interval between two marks, ms.
const MARK_INTERVAL_MS: u64 = 200;
/// The interval between two listings grows by 1 ms for each object, up to this, ms.
const CHECK_INTERVAL_MS_MAX: u64 = 45_000;
/// The shortest and the longest back-off after a failure, ms.
const RETRY_MS: (u64, u64) = (500, 15_000);
/// The same for the upload of a base. Another member takes over sooner.
const BASE_RETRY_MS: (u64, u64) = (15_000, 600_000);
/// A new base is due when the log after the last base is as large as that base, and has at least this many bytes.
const BASE_BYTES_MIN: u64 = 32 << 20;
/// A new base is also due when the log has this many objects, since a restore fetches each of them.
const LOG_OBJECTS_MAX: u64 = 4_096;
/// The interval between two prunings, ms: normally, and while anything fails. The destination may be full then.
const PRUNE_INTERVAL_MS: (u64, u64) = (3_600_000, 60_000);
/// A manifest names at most so many damaged objects.
const DAMAGED_MAX: usize = 1_024;

/// How long an uploader with a gap in its log waits for another member to take over, ms.
const LOG_GAP_WAIT_MS: u64 = 15_000;

/// Exponential back-off for one kind of work.
#[derive(Default)]
struct Backoff {
    next_ms: u64,
    failures: u32,
    problem: Option<UploadError>,
}

impl Backoff {
    fn succeed(&mut self) {
        (self.failures, self.problem) = (0, None);
    }

    fn back_off(&mut self, now_ms: u64, (shortest_ms, longest_ms): (u64, u64)) {
        self.next_ms = now_ms + (shortest_ms << self.failures.min(10)).min(longest_ms);
        self.failures += 1;
    }

    /// Records a failure. The first one is not reported, because an object may have been pruned while it was read.
    fn fail(&mut self, now_ms: u64, error: UploadError) {
        self.problem = (self.failures > 0).then_some(error);
        self.back_off(now_ms, RETRY_MS);
    }
}

pub(super) struct Uploader {
    /// The uploader's progress, which it proposes as the next mark.
    progress: BackupMark,
    /// Whether this process has written the manifest, and found no other cluster's objects.
    owns_series: bool,
    /// Whether the last listing has found no sign of another cluster. That needs no write.
    has_valid_listing: bool,
    /// The end of the wait of a member that has moved, and so may be a clone.
    moved_until_ms: Option<u64>,
    /// A token that is not in the manifest yet.
    token: Option<u64>,
    /// The manifest as this process last wrote it.
    written_manifest: BackupManifest,
    /// When this uploader began, and when it last wrote the manifest.
    begun_ms: u64,
    written_ms: u64,
    /// The monotonic clock and the time of day at the last tick.
    last_clocks: Option<(u64, i64)>,
    next_listing_ms: u64,
    /// Since when the storage works and this member's log has a gap.
    log_gap_since_ms: Option<u64>,
    /// The last time at which this member was known to have every change, s since 1970.
    current_unix_s: i64,
    inventory: Inventory,
    log: LogUpload,
    /// Whether anything was uploaded. A mark of release 0.2.0 may claim a part of an entry that is not uploaded.
    has_uploaded: bool,
    checks: Backoff,
    uploads: Backoff,
    bases: Backoff,
    prune_problem: Option<UploadError>,
    /// When the last pruning began, and its retention.
    last_pruning: Option<(u64, BackupRetention)>,
    /// The time of the last proposal, and the mark that it was to replace.
    proposed: Option<(u64, BackupMark)>,
}

impl Uploader {
    pub(super) fn new(member: &LocalMember, mark: &BackupMark, input: TickInput) -> Self {
        Self {
            progress: mark.clone(),
            owns_series: false,
            has_valid_listing: false,
            moved_until_ms: has_moved(member, mark).then_some(input.now_ms + MOVED_WAIT_MS),
            token: None,
            written_manifest: BackupManifest::default(),
            begun_ms: input.now_ms,
            written_ms: 0,
            last_clocks: None,
            next_listing_ms: 0,
            log_gap_since_ms: None,
            current_unix_s: 0,
            inventory: Inventory::default(),
            log: LogUpload::default(),
            has_uploaded: mark.checked_unix_s != 0,
            checks: Backoff::default(),
            uploads: Backoff::default(),
            bases: Backoff::default(),
            prune_problem: None,
            last_pruning: None,
            proposed: None,
        }
    }

    pub(super) fn owns_series(&self) -> bool {
        self.owns_series
    }

    pub(super) fn tick(&mut self, context: &mut Context<'_>, mark: &BackupMark) -> TickOutput {
        if self.progress.index < mark.index {
            // An earlier process of this member had proposed this mark.
            *self = Self::new(context.member, mark, context.input);
        }

        drop_suspect_base(&mut self.progress, context.view.state.diverged_index);
        self.detect_clock_jumps(context);
        self.current_unix_s = context.input.stale_since_s.unwrap_or(context.input.unix_s);
        let (problem, is_behind) = match context.check_key().map(|()| self.step(context, mark)) {
            Err(error) => (Some(problem_text(&error)), false),
            Ok(Ok(is_behind)) => (self.problem(), is_behind),
            Ok(Err(TakenOver)) => {
                // The store accepts this only if no mark came since, so a member that is behind cannot end its own cluster's
                // backup.
                let taken_over = BackupMark { has_foreign_writer: true, ..mark.clone() };
                return TickOutput { proposal: Some(proposal(mark, taken_over)), is_behind: false };
            }
        };
        // The last problem stands until everything has worked again.
        if problem.is_some() || self.owns_series && self.checks.failures + self.uploads.failures == 0 {
            self.progress.problem = problem.unwrap_or_default();
        }
        let failed_base = self.bases.problem.as_ref().filter(|_| self.progress.base_index != 0);
        let warning = failed_base.or(self.prune_problem.as_ref()).map(problem_text);
        self.progress.warning =
            warning.or_else(|| self.unreadable_objects().as_ref().map(problem_text)).unwrap_or_default();

        TickOutput { proposal: self.next_mark(context, mark).map(|next| proposal(mark, next)), is_behind }
    }

    /// Records the time that the clock has skipped, or will show a second time.
    fn detect_clock_jumps(&mut self, context: &Context<'_>) {
        let TickInput { now_ms, unix_s, .. } = context.input;
        let expected_s = match self.last_clocks.replace((now_ms, unix_s)) {
            Some((then_ms, then_s)) => then_s + (now_ms.saturating_sub(then_ms) / 1_000).cast_signed(),
            None if self.progress.checked_unix_s == 0 => context.series.unix_s,
            None => self.progress.checked_unix_s,
        };
        let known = self.progress.repeated_spans.last().copied();
        // The series has not seen the time before its beginning.
        record_set_back(&mut self.progress, expected_s, unix_s.max(context.series.unix_s));
        record_unwatched(&mut self.progress.unwatched, expected_s, unix_s);
        if self.progress.repeated_spans.last() != known.as_ref() {
            self.next_listing_ms = 0;
        }
        self.progress.checked_unix_s = self.progress.checked_unix_s.min(unix_s);
    }

    fn unreadable_objects(&self) -> Option<UploadError> {
        let (_, first) = self.inventory.unreadable().next()?;
        Some(UploadError::UnreadableObjects { count: self.inventory.unreadable().count() as u64, first: first.clone() })
    }

    /// The text of the mark's `problem`, if the newest changes cannot be restored.
    fn problem(&self) -> Option<String> {
        let failed_base = self.bases.problem.as_ref().filter(|_| self.progress.base_index == 0);
        let failure = self.checks.problem.as_ref().or(self.uploads.problem.as_ref()).or(failed_base);
        failure.or(self.moved_until_ms.and(Some(&UploadError::Moved))).map(problem_text)
    }

    /// The mark to propose, if it is time for one.
    fn next_mark(&mut self, context: &Context<'_>, mark: &BackupMark) -> Option<BackupMark> {
        // Only the log says which tokens the cluster knows.
        let BackupMark { sequence, mut tokens, mut token_count, .. } = mark.clone();
        if let Some(token) = self.token.filter(|token| !tokens.contains(token)) {
            tokens.drain(..tokens.len().saturating_sub(TOKENS_MAX - 1));
            tokens.push(token);
            token_count += 1;
        }
        let next = BackupMark { sequence, tokens, token_count, ..self.progress.clone() };

        let is_early = self.proposed.as_ref().is_some_and(|(proposed_ms, before)| {
            context.input.now_ms < proposed_ms + if before == mark { PROPOSAL_TIMEOUT_MS } else { MARK_INTERVAL_MS }
        });
        if next == *mark || is_early {
            return None;
        }
        self.proposed = Some((context.input.now_ms, mark.clone()));
        Some(next)
    }

    /// Checks and uploads, as far as each is due. Returns whether there is more to do at once.
    fn step(&mut self, context: &mut Context<'_>, mark: &BackupMark) -> Result<bool, TakenOver> {
        let now_ms = context.input.now_ms;
        if now_ms >= self.checks.next_ms {
            match self.check(context, mark) {
                Ok(true) => self.checks.succeed(),
                Ok(false) => {}
                Err(failure) => {
                    self.next_listing_ms = 0;
                    self.record_failure(failure, now_ms, |uploader| &mut uploader.checks)?;
                }
            }
        }
        let is_reading = self.has_valid_listing && self.checks.failures == 0 && self.inventory.is_reading();
        // After the clock was set back, timestamps mislead until the manifest records that.
        if !self.owns_series || now_ms < self.uploads.next_ms || self.has_unwritten_spans() {
            return Ok(is_reading);
        }

        let idle_entries = context.view.applied.index.saturating_sub(self.progress.index);
        if context.view.is_covered_by(&self.progress) && self.has_uploaded && idle_entries < IDLE_ENTRIES_MAX {
            self.uploads.succeed();
            return Ok(is_reading);
        }
        match self.upload(context, mark) {
            Ok(is_behind) => {
                self.uploads.succeed();
                self.uploads.next_ms = if is_behind { now_ms } else { now_ms + UPLOAD_INTERVAL_MS };
                Ok(is_behind || is_reading)
            }
            Err(failure) => self.record_failure(failure, now_ms, |uploader| &mut uploader.uploads).map(|()| false),
        }
    }

    fn record_failure(
        &mut self,
        failure: UploadError,
        now_ms: u64,
        of: fn(&mut Self) -> &mut Backoff,
    ) -> Result<(), TakenOver> {
        match failure {
            UploadError::NotOwned => {
                self.next_listing_ms = 0;
                of(self).fail(now_ms, UploadError::ManifestLost);
            }
            UploadError::TakenOver => {
                (self.owns_series, self.has_valid_listing, self.next_listing_ms) = (false, false, 0);
                self.checks.fail(now_ms, failure);
                return Err(TakenOver);
            }
            _ => of(self).fail(now_ms, failure),
        }
        Ok(())
    }

    fn upload(&mut self, context: &mut Context<'_>, mark: &BackupMark) -> Result<bool, UploadError> {
        let since_ms = self.log_gap_since_ms.unwrap_or(context.input.now_ms);
        let may_skip = context.input.is_alone || context.input.now_ms >= since_ms + LOG_GAP_WAIT_MS;
        let uploaded = self.log.upload_next(context, mark, &mut self.progress, may_skip);
        self.log_gap_since_ms =
            (may_skip && uploaded.is_err() || matches!(uploaded, Err(UploadError::LogGap))).then_some(since_ms);
        let uploaded = uploaded?;
        self.has_uploaded = true;
        if self.inventory.forget(&uploaded.removed) && self.progress.verified_base.is_none() {
            self.next_listing_ms = 0;
        }
        if uploaded.follows_gap {
            // Only a new base helps, unless there is one after the gap.
            self.record_no_usable_base(context, true);
            self.next_listing_ms = 0;
        }
        Ok(uploaded.is_behind)
    }

    /// Lists the storage, writes the manifest once its token is committed, and reads objects back. Returns whether a
    /// whole round has succeeded.
    fn check(&mut self, context: &mut Context<'_>, mark: &BackupMark) -> Result<bool, UploadError> {
        let is_due =
            context.input.now_ms >= self.next_listing_ms || self.owns_series && self.has_unwritten_settings(context);
        if is_due && (self.token.is_none() || context.input.now_ms >= self.next_listing_ms) {
            self.refresh_listing(context, mark)?;
        }

        // This comes before any write, so that a destination that is full can be pruned.
        let read = if self.has_valid_listing { self.inventory.read(context) } else { Ok(false) };
        if read == Ok(true) {
            self.update_coverage(context);
        }

        if let Some(token) = self.token.filter(|token| mark.tokens.contains(token)) {
            self.write_manifest(context, mark, token, false)?;
            self.token = None;
            if !self.owns_series {
                ownership::compare_logs(
                    context,
                    &catalog::list_series(context.storage, context.directory)?,
                    self.progress.index,
                )?;
                self.owns_series = true;
            }
        }

        read?;
        Ok(self.token.is_none() && !self.inventory.is_reading())
    }

    fn refresh_listing(&mut self, context: &mut Context<'_>, mark: &BackupMark) -> Result<(), UploadError> {
        self.has_valid_listing = false;
        let listing = catalog::list_series(context.storage, context.directory)?;
        let has_changed = |name: String| listing.objects.get(&name) != self.inventory.objects().get(&name);
        let (manifest, has_probe) = (names::manifest(context.directory), has_changed(names::probe(context.directory)));
        let is_known = self.owns_series && listing.objects.contains_key(&manifest) && !has_changed(manifest);

        let known_damaged = match (!is_known).then(|| ownership::read_own_manifest(context, mark)) {
            None => Vec::new(),
            Some(Ok(manifest)) => manifest.damaged,
            Some(Err(UploadError::NotOwned)) => {
                self.owns_series = false;
                ownership::check_mounted(context, mark)?;
                Vec::new()
            }
            Some(Err(failure)) => return Err(failure),
        };
        if !self.owns_series {
            check_unnamed_key(context, &listing)?;
            ownership::compare_logs(context, &listing, self.progress.index)?;
        }

        self.next_listing_ms = context.input.now_ms + PROPOSAL_TIMEOUT_MS;
        if self.moved_until_ms.is_some_and(|until_ms| context.input.now_ms < until_ms) {
            return Ok(());
        }
        (self.moved_until_ms, self.progress.location_hash, self.has_valid_listing) =
            (None, context.member.location_hash, true);
        if self.progress.checked_unix_s == 0 {
            // If the probe fails, a running parent still reveals itself with its next manifest.
            let _ = ownership::probe_related_series(context);
        }

        self.inventory.replace(listing, self.progress.index, &known_damaged, context.input.now_ms);
        self.next_listing_ms = context.input.now_ms + listing_interval_ms(self.inventory.objects().len());
        self.progress.checked_unix_s = context.input.unix_s;
        if context.view.is_covered_by(&self.progress) {
            self.progress.covered_unix_s = context.input.unix_s;
        }
        if has_probe || self.is_manifest_due(context) {
            self.token.get_or_insert_with(|| context.encoder.random.next_u64().max(1));
        }
        self.update_coverage(context);
        Ok(())
    }

    /// A new uploader rewrites the manifest often at first, since a clone of its data directory may start at the same time.
    fn is_manifest_due(&self, context: &Context<'_>) -> bool {
        let longest_ms = PAUSE_S_MAX.unsigned_abs() * 1_000;
        let is_idle = self.written_manifest.index == self.progress.index;
        let pause_ms = if is_idle {
            longest_ms
        } else {
            ((self.written_ms - self.begun_ms.min(self.written_ms)) / 2).min(longest_ms)
        };
        !self.owns_series
            || self.has_unwritten_settings(context)
            || self.has_unwritten_damage()
            || self.has_unwritten_spans()
            || context.input.now_ms >= self.written_ms + pause_ms
    }

    /// A recovery needs the timeline to compare the backup with the members' data. It changes when an upgraded cluster names it.
    fn has_unwritten_settings(&self, context: &Context<'_>) -> bool {
        self.written_manifest.retention != Some(retention_of(context))
            || self.written_manifest.timeline != Some(context.view.timeline)
    }

    fn has_unwritten_spans(&self) -> bool {
        self.written_manifest.repeated_spans != self.progress.repeated_spans
    }

    fn has_unwritten_damage(&self) -> bool {
        self.inventory.damaged().take(DAMAGED_MAX).ne(self.written_manifest.damaged.iter().map(String::as_str))
    }

    /// Updates the progress with what the storage can restore.
    fn update_coverage(&mut self, context: &Context<'_>) {
        let Coverage { range, kept, newest, verified_base, is_reading } = self.inventory.coverage();
        let (Some(range), Some((base, base_bytes, (log_bytes, log_objects)))) = (range, newest) else {
            return self.record_no_usable_base(context, kept.is_none());
        };
        (self.progress.base_index, self.progress.base_bytes) = (base.index, base_bytes);
        (self.progress.log_bytes, self.progress.log_objects) = (log_bytes, log_objects);

        // The loss of the verified base is expected only after a pruning, which keeps a base from before the period of full
        // retention.
        let lacks_proven = |range: RestorableRange| {
            self.progress.verified_base.is_some_and(|verified_base| verified_base.index < range.from.index)
        };
        let (has_shrunk, has_lost) = (lacks_proven(range), kept.is_none_or(lacks_proven));
        let is_pruned = range.from.unix_s <= context.input.unix_s.saturating_sub(retention_of(context).all_s);
        let copy = |BaseName { index, revision, unix_s }| BackupCopy { index, revision, unix_s };
        if has_lost && !is_pruned {
            (self.progress.lost_unix_s, self.progress.verified_base) = (context.input.unix_s, verified_base.map(copy));
        } else if let Some(verified_base) = verified_base.filter(|_| !is_reading).or(has_shrunk.then_some(range.from)) {
            self.progress.verified_base = Some(copy(verified_base));
        }
        drop_suspect_base(&mut self.progress, context.view.state.diverged_index);
        if verified_base.is_some() && self.bases.problem.is_none() && !self.needs_base() {
            self.bases = Backoff::default();
        }

        if self.owns_series && self.token.is_none() && self.has_unwritten_damage() {
            self.next_listing_ms = 0;
        }
    }

    /// Records that no base in the storage leads to the newest upload. `is_permanent` says whether objects are missing or
    /// damaged, and not only unreadable.
    fn record_no_usable_base(&mut self, context: &Context<'_>, is_permanent: bool) {
        if is_permanent && self.progress.base_index != 0 {
            self.progress.lost_unix_s = context.input.unix_s;
        }
        (self.progress.base_index, self.progress.verified_base) = (0, None);
    }

    fn write_manifest(
        &mut self,
        context: &Context<'_>,
        mark: &BackupMark,
        token: u64,
        has_ended: bool,
    ) -> Result<(), UploadError> {
        match ownership::read_own_manifest(context, mark) {
            Ok(_) => {}
            Err(UploadError::NotOwned) => ownership::check_mounted(context, mark)?,
            Err(failure) => return Err(failure),
        }

        // The token went through the log after the listing, so the view has every change from before the listing.
        let covered_unix_s = if context.view.is_covered_by(&self.progress) { self.progress.covered_unix_s } else { 0 };
        let manifest = BackupManifest {
            cluster_id: context.member.cluster_id,
            cluster_token_hash: context.member.cluster_token_hash,
            lineage: names::lineage(context.series),
            member_name: context.member.name.clone(),
            key_id: id_of(context.member.key.as_ref()),
            retention: Some(retention_of(context)),
            token,
            token_count: if token == self.written_manifest.token {
                self.written_manifest.token_count
            } else {
                mark.token_count
            },
            index: self.progress.index,
            covered_unix_s: covered_unix_s.max(self.progress.unix_s),
            has_ended,
            damaged: self.inventory.damaged().take(DAMAGED_MAX).map(str::to_owned).collect(),
            ancestors: context.series.ancestors.clone(),
            timeline: Some(context.view.timeline),
            repeated_spans: self.progress.repeated_spans.clone(),
            began_empty: context.view.fingerprint == EMPTY_FINGERPRINT && context.series.ancestors.is_empty(),
            answers_claims: true,
        };
        manifest::write(context.storage, context.directory, &manifest)?;
        (self.written_manifest, self.written_ms) = (manifest, context.input.now_ms);
        Ok(())
    }

    /// Uploads all that is left, and says in the manifest how far the backup goes.
    pub(super) fn finish(
        &mut self,
        reason: StopReason,
        context: &mut Context<'_>,
        mark: &BackupMark,
    ) -> Result<(), UploadError> {
        context.check_key()?;
        if self.moved_until_ms.is_some() {
            return Err(UploadError::Moved);
        }

        while !context.view.is_covered_by(&self.progress) && self.upload(context, mark)? {}
        if !self.owns_series {
            return Ok(());
        }

        // Only a member that has every change can vouch for the time. A series may have ended long before this member noticed.
        self.progress.covered_unix_s = match reason {
            StopReason::ClusterStops => context.input.unix_s,
            StopReason::SeriesEnded => self.current_unix_s,
            StopReason::MemberStops | StopReason::Superseded => {
                self.written_manifest.covered_unix_s.max(self.current_unix_s.min(self.progress.covered_unix_s))
            }
        };
        self.write_manifest(context, mark, self.written_manifest.token, reason == StopReason::SeriesEnded)
    }

    fn needs_base(&self) -> bool {
        let BackupMark { base_index, base_bytes, log_bytes, log_objects, .. } = self.progress;
        base_index == 0 || log_bytes >= base_bytes.max(BASE_BYTES_MIN) || log_objects >= LOG_OBJECTS_MAX
    }

    pub(super) fn begin_pruning(&mut self, series: &BackupSeries, input: TickInput) -> Option<PruneJob> {
        let retention = series.retention.unwrap_or(retention::DEFAULT);
        let has_problem =
            !self.progress.problem.is_empty() || self.bases.problem.is_some() || self.prune_problem.is_some();
        let interval_ms = if has_problem { PRUNE_INTERVAL_MS.1 } else { PRUNE_INTERVAL_MS.0 };
        let is_due =
            self.last_pruning.is_none_or(|(then_ms, then)| then != retention || input.now_ms >= then_ms + interval_ms);
        // A listing that is due may find a new base, which must be read back first.
        let is_current = self.has_valid_listing && (self.next_listing_ms != 0 || self.checks.failures > 0);
        if !is_due || !is_current || self.inventory.is_reading() {
            return None;
        }

        self.last_pruning = Some((input.now_ms, retention));
        let suspect_objects = self.inventory.damaged().chain(self.inventory.unreadable().map(|(name, _)| name));
        let (suspect_objects, unwatched) =
            (suspect_objects.map(str::to_owned).collect(), self.progress.unwatched.clone());
        Some(PruneJob { series: series.clone(), now_s: input.unix_s, unwatched, suspect_objects })
    }

    pub(super) fn wants_base(&self, input: TickInput) -> bool {
        self.owns_series
            && self.next_listing_ms != 0
            && input.now_ms >= self.bases.next_ms
            && input.stale_since_s.is_none()
            && self.needs_base()
    }

    pub(super) fn record_base(&mut self, input: TickInput, outcome: Result<(), BaseFailure>) {
        // The back-off also follows a success, in case the storage loses or damages every base.
        self.bases.back_off(input.now_ms, BASE_RETRY_MS);
        self.last_pruning.take_if(|_| outcome.is_ok());
        self.bases.problem = outcome.err().map(UploadError::Base);
        self.next_listing_ms = 0;
    }

    pub(super) fn record_pruning(&mut self, outcome: Result<PruneReport, StorageError>) {
        let failure = outcome.map_or_else(Some, |pruned| {
            self.progress.key_ids = pruned.key_ids;
            self.next_listing_ms = if pruned.objects > 0 { 0 } else { self.next_listing_ms };
            pruned.failure
        });
        self.prune_problem = failure.map(UploadError::Pruning);
    }
}

/// Returns the interval between two listings of a series with this many objects, ms. A probe is noticed within that time.
pub fn listing_interval_ms(objects: usize) -> u64 {
    (CHECK_INTERVAL_MS + objects as u64).min(CHECK_INTERVAL_MS_MAX)
}

/// Another cluster has written to the series' directory.
struct TakenOver;

/// Whether this member uploaded last, but ran with another data directory or other URLs then.
pub(super) fn has_moved(member: &LocalMember, mark: &BackupMark) -> bool {
    mark.member == member.id && mark.location_hash != 0 && mark.location_hash != member.location_hash
}

fn retention_of(context: &Context<'_>) -> BackupRetention {
    context.series.retention.unwrap_or(retention::DEFAULT)
}

/// A series of release 0.2.0 does not name its key, so the member's key must decrypt the newest base.
fn check_unnamed_key(context: &Context<'_>, listing: &StoredSeries) -> Result<(), UploadError> {
    let Some(&base) = listing.bases.last().filter(|_| context.series.encrypted && context.series.key_id == 0) else {
        return Ok(());
    };
    let mut read_back = ReadBack::new(listing.object(ObjectName::Base(base)).clone(), context.member.key.clone());
    match read_back.step(context.storage, PART_BYTES)? {
        Some(Err(ChunkError::WrongKey | ChunkError::OtherKey { .. })) => {
            Err(UploadError::OtherKey { own: id_of(context.member.key.as_ref()), needed: None })
        }
        _ => Ok(()),
    }
}
