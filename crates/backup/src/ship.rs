//! Decides which member uploads, what, and when. One member does; if it makes no progress, another one takes over.
//!
//! Owns a member's part in this, turn by turn. Owns no thread and no clock: its driver does, and proposes the marks. Invariants: an
//! entry counts as uploaded only after its object was taken, so that every member keeps its log until then; what two members upload
//! at the same time has the same content, so neither can do harm; nothing is uploaded for the sake of a mark alone.

use crate::catalog::runs;
use crate::depot::{Depot, DepotError};
use crate::key::Key;
use crate::names::{self, LogName, Name};
use crate::piece::{Press, put_message};
use crate::retention::superfluous;
use bytes::Bytes;
use quorate_node::wal::LogReader;
use quorate_proto::quoratepb::backup_piece::Kind;
use quorate_proto::quoratepb::{BackupMark, BackupOrder, BackupPiece, BackupRetention};
use quorate_store::backup::BackupView;
use quorate_store::error::DiskError;
use rand::rngs::StdRng;

/// Between two uploads while there are changes, ms.
const INTERVAL_MS: u64 = 2_000;
/// The same while only leases are renewed, which no restored store shows, ms.
const LIGHT_INTERVAL_MS: u64 = 60_000;
/// Between two marks, ms.
const MARK_INTERVAL_MS: u64 = 5_000;
/// Entries of one object, about, bytes. A slow connection gets smaller ones.
const PIECE_BYTES_MAX: usize = 8 << 20;
const PIECE_BYTES_MIN: usize = 256 << 10;
/// After the first failure the next attempt comes so soon; after others later, up to the longest pause, ms.
const RETRY_MS_MIN: u64 = 500;
const RETRY_MS_MAX: u64 = 15_000;
/// So long nothing may get on before another member takes over, ms: normally, when the uploader cannot be reached, and when it
/// reports a problem, which the others may have, too.
const PATIENCE_MS: u64 = 20_000;
const PATIENCE_GONE_MS: u64 = 2_000;
const PATIENCE_PROBLEM_MS: u64 = 60_000;
/// The members do not move at the same time, ms.
const STAGGER_MS: u64 = 250;
/// One that lacks a part of the log waits so many times as long: others may have it.
const LACKING_FACTOR: u64 = 5;
/// Small objects are joined when there are so many, or so many bytes of them.
const JOINED_MAX: usize = 256;
const JOINED_BYTES_MAX: usize = 8 << 20;
const HOUR_S: i64 = 3600;
/// The store is copied again when the log behind the last copy is as long as it, but not before this, bytes.
const BASE_BYTES_MIN: u64 = 32 << 20;
/// Or when the log has so many objects: a restore fetches each.
const LOG_OBJECTS_MAX: u64 = 4_096;
/// Of a problem's text.
const PROBLEM_CHARS_MAX: usize = 300;

/// What the driver knows of the moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    /// A steady clock, ms.
    pub ms: u64,
    /// The time of day, s since 1970.
    pub unix_s: i64,
    /// This member's place in the order in which members take over; the leader, who has most to do, comes last.
    pub rank: u64,
    /// Whether the member that uploads is out, or cannot be reached.
    pub is_uploader_gone: bool,
}

/// What came of a turn.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Turn {
    /// To be proposed. It may get lost.
    pub mark: Option<BackupMark>,
    /// There is more to upload at once.
    pub is_behind: bool,
}

/// A member's part.
pub struct Shipper {
    own_id: u64,
    log: LogReader,
    key: Option<Key>,
    press: Press,
    /// The order that is carried out; 0: none.
    run: u64,
    folder: String,
    /// The newest mark, and since when nothing got on although there was something to upload.
    seen: (BackupMark, u64),
    /// What this member has uploaded, if it is the one.
    done: Option<BackupMark>,
    /// The log has no gap behind this entry.
    whole_since: u64,
    told_ms: u64,
    next_ms: u64,
    light_ms: u64,
    failures: u32,
    piece_bytes: usize,
    /// Small objects that are to be joined.
    recent: Vec<(LogName, Bytes)>,
}

impl Shipper {
    /// Of the member with this id. `log` reads its own log; `random` draws what encryption needs.
    pub fn new(own_id: u64, log: LogReader, key: Option<Key>, random: StdRng) -> Self {
        Self {
            own_id,
            log,
            key,
            press: Press { key: None, random },
            run: 0,
            folder: String::new(),
            seen: (BackupMark::default(), 0),
            done: None,
            whole_since: 0,
            told_ms: 0,
            next_ms: 0,
            light_ms: 0,
            failures: 0,
            piece_bytes: PIECE_BYTES_MAX,
            recent: Vec::new(),
        }
    }

    /// What is to be done now. `depot`: that of the order's URL.
    pub fn turn(&mut self, now: Now, view: &BackupView, depot: &dyn Depot) -> Result<Turn, DiskError> {
        let Some((order, mark)) = view.running() else {
            (self.run, self.done) = (0, None);
            return Ok(Turn::default());
        };
        if order.run != self.run {
            self.begin(order, mark, now);
        }
        if *mark != self.seen.0 {
            self.seen = (mark.clone(), now.ms);
        }
        if order.encrypted && self.key.is_none() {
            return Ok(Turn::default());
        }
        let with_order = |mark| BackupMark { order: Some(order.clone()), ..mark };
        if mark.member != self.own_id {
            self.done = None;
            let claim = self.consider(now, view, mark)?;
            return Ok(Turn { mark: claim.map(with_order), is_behind: false });
        }
        let mut done = self.done.take().unwrap_or_else(|| {
            self.recent.clear();
            self.next_ms = now.ms;
            mark.clone()
        });
        if done.index < mark.index {
            // Another member had it on its way.
            done = mark.clone();
        }
        let mut is_behind = false;
        if now.ms >= self.next_ms {
            is_behind = self.upload(now, view, &mut done, depot)?;
        }
        let is_news = done.problem != mark.problem || done.base_index != mark.base_index;
        let is_due = now.ms >= self.told_ms + MARK_INTERVAL_MS || (is_news && now.ms >= self.told_ms + RETRY_MS_MIN);
        let mark = (done != *mark && is_due).then(|| with_order(done.clone()));
        if mark.is_some() {
            self.told_ms = now.ms;
        }
        self.done = Some(done);
        Ok(Turn { mark, is_behind })
    }

    fn begin(&mut self, order: &BackupOrder, mark: &BackupMark, now: Now) {
        self.run = order.run;
        self.folder = names::folder(order);
        self.press.key = self.key.clone().filter(|_| order.encrypted);
        self.seen = (mark.clone(), now.ms);
        (self.done, self.whole_since) = (None, 0);
        self.recent.clear();
    }

    /// Whether to take over from another member: the mark that claims the work.
    fn consider(&mut self, now: Now, view: &BackupView, mark: &BackupMark) -> Result<Option<BackupMark>, DiskError> {
        if view.is_covered_by(mark) && mark.member != 0 {
            self.seen.1 = now.ms;
            return Ok(None);
        }
        let patience_ms = match mark {
            BackupMark { member: 0, .. } => 0,
            _ if now.is_uploader_gone => PATIENCE_GONE_MS,
            BackupMark { problem, .. } if !problem.is_empty() => PATIENCE_PROBLEM_MS,
            _ => PATIENCE_MS,
        };
        let waited_ms = now.ms.saturating_sub(self.seen.1).saturating_sub(now.rank * STAGGER_MS);
        let is_told = self.told_ms > 0 && now.ms < self.told_ms + PATIENCE_GONE_MS;
        if is_told || waited_ms < patience_ms || now.ms < self.seen.1 + now.rank * STAGGER_MS {
            return Ok(None);
        }
        let first = self.log.read(mark.index + 1, view.applied_index, 1)?.first().map(|entry| entry.index);
        if first.is_some_and(|first| first > mark.index + 1) && waited_ms < LACKING_FACTOR * patience_ms.max(STAGGER_MS)
        {
            return Ok(None);
        }
        self.told_ms = now.ms;
        Ok(Some(BackupMark { member: self.own_id, problem: String::new(), ..mark.clone() }))
    }

    /// Uploads the next part of the log, if it is time; whether there is more.
    fn upload(
        &mut self,
        now: Now,
        view: &BackupView,
        done: &mut BackupMark,
        depot: &dyn Depot,
    ) -> Result<bool, DiskError> {
        let is_light = view.is_covered_by(done);
        if view.digest == done.digest || (is_light && now.ms < self.light_ms) {
            return Ok(false);
        }
        let entries = self.log.read(done.index + 1, view.applied_index, self.piece_bytes)?;
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else { return Ok(false) };
        let (first, last) = (first.index, last.index);
        let is_all = last == view.applied_index;
        let (revision, digest) = if is_all { (view.revision, view.digest) } else { (0, 0) };
        let mut raw = Vec::new();
        entries.iter().for_each(|entry| put_message(&mut raw, entry));
        let (kind, unix_s) = (Kind::Log as i32, now.unix_s);
        let head = BackupPiece { kind, run: self.run, first, last, revision, digest, unix_s, ..BackupPiece::default() };
        let piece = self.press.make(head, &raw);
        let name = LogName { first, last, revision, unix_s };
        if let Err(DepotError(problem)) = depot.put(&Name::Log(name).path(&self.folder), piece.clone()) {
            done.problem = problem.chars().take(PROBLEM_CHARS_MAX).collect();
            self.next_ms = now.ms + (RETRY_MS_MIN << self.failures.min(10)).min(RETRY_MS_MAX);
            self.failures += 1;
            self.piece_bytes = (self.piece_bytes / 2).max(PIECE_BYTES_MIN);
            return Ok(false);
        }
        self.piece_bytes = (self.piece_bytes * 2).min(PIECE_BYTES_MAX);
        self.failures = 0;
        self.next_ms = if is_all { now.ms + INTERVAL_MS } else { now.ms };
        self.light_ms = now.ms + LIGHT_INTERVAL_MS;
        if first > done.index + 1 {
            // A part of the log is gone for good: only a new copy of the store helps.
            (done.base_index, self.whole_since) = (0, first);
        }
        done.index = last;
        done.log_bytes += piece.len() as u64;
        done.log_objects += 1;
        done.problem = String::new();
        let is_set_back = unix_s < done.unix_s;
        if is_all {
            let (revision, v2_index, auth_revision) = view.changes;
            *done = BackupMark { revision, v2_index, auth_revision, digest, unix_s, ..std::mem::take(done) };
        }
        if is_set_back {
            // No joined object spans the step, so that a restore sees both its sides in the names.
            self.recent.clear();
        } else {
            self.recent.push((name, piece));
            self.join(now, done, depot);
        }
        Ok(!is_all)
    }

    /// Makes one object of many, so that a restore has less to fetch. An hour's last moment stays the end of an object.
    fn join(&mut self, now: Now, done: &mut BackupMark, depot: &dyn Depot) {
        let bytes: usize = self.recent.iter().map(|(_, piece)| piece.len()).sum();
        let hour = |unix_s: i64| unix_s.div_euclid(HOUR_S);
        let is_hour_over = self.recent.first().is_some_and(|(name, _)| hour(name.unix_s) != hour(now.unix_s));
        if self.recent.len() < JOINED_MAX && bytes < JOINED_BYTES_MAX && !is_hour_over {
            return;
        }
        let mut small = std::mem::take(&mut self.recent);
        if is_hour_over && let Some(newest) = small.pop() {
            self.recent.push(newest);
        }
        let [(first, _), .., (last, _)] = &small[..] else { return };
        let joined: Vec<u8> = small.iter().flat_map(|(_, piece)| piece.iter().copied()).collect();
        let name = Name::Log(LogName { first: first.first, ..*last });
        // Without it the small ones stay.
        if depot.put(&name.path(&self.folder), joined.into()).is_ok() {
            let names: Vec<String> = small.iter().map(|(name, _)| Name::Log(*name).path(&self.folder)).collect();
            let _ = depot.remove(&names);
            done.log_objects = done.log_objects.saturating_sub(names.len() as u64 - 1);
        }
    }

    /// Whether this member uploads.
    pub fn uploads(&self) -> bool {
        self.done.is_some()
    }

    /// Whether the store is to be copied: there is no copy that the log leads on from, or a restore would take too long.
    pub fn wants_base(&self) -> bool {
        self.done.as_ref().is_some_and(|done| {
            done.base_index == 0
                || done.log_bytes >= done.base_bytes.max(BASE_BYTES_MIN)
                || done.log_objects >= LOG_OBJECTS_MAX
        })
    }

    /// A copy of the store behind entry `index` was uploaded.
    pub fn copied(&mut self, run: u64, index: u64, bytes: u64) {
        if let Some(done) = &mut self.done
            && run == self.run
            && index + 1 >= self.whole_since
        {
            (done.base_index, done.base_bytes) = (index, bytes);
            (done.log_bytes, done.log_objects) = (0, 0);
        }
    }
}

/// Removes what need not be kept any more, of earlier orders, too; answers how many objects that were.
pub fn prune(
    depot: &dyn Depot,
    running: Option<&BackupOrder>,
    retention: &BackupRetention,
    now_s: i64,
) -> Result<usize, DepotError> {
    let running = running.map(names::folder);
    let mut count = 0;
    for run in runs(&depot.list("")?) {
        let gone = superfluous(&run, running.as_ref() == Some(&run.folder), retention, now_s);
        depot.remove(&gone)?;
        count += gone.len();
    }
    Ok(count)
}
