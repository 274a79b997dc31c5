//! Tracks which objects the storage lists, and verifies them by reading them back.
//!
//! Objects that the newest restore point needs are read at once, and so are those that the listing shows as changed. Older ones
//! follow slowly, newest first. After that all are read again and again, ever more rarely, since not every damage shows in a
//! listing.
//!
//! An object is damaged only if its bytes are wrong. An object that the storage fails to return may be readable later.

use super::Work;
use crate::catalog::{Run, Stretch};
use crate::manifest;
use crate::names::{BaseName, Name};
use crate::object::ReadBack;
use crate::storage::{Listed, StorageError};
use std::collections::{BTreeMap, VecDeque};
use std::mem::discriminant;

/// The rate for old objects that this uploader has not read yet, bytes per ms.
const FIRST_BYTES_PER_MS: u64 = 1 << 10;
/// The rate for those that it has, bytes per ms.
const AGAIN_BYTES_PER_MS: u64 = 16;
/// A request counts as at least so many bytes.
const REQUEST_BYTES: u64 = 16 << 10;
/// The first and the longest pause before an object is read again, ms.
const AGAIN_MS: (u64, u64) = (60_000, 24 * 3_600_000);
/// A turn makes at most so many requests.
const TURN_REQUESTS: usize = 32;

/// The pause after an old object could not be read, ms.
const RETRY_MS: u64 = 2_000;
/// So many passing failures in a row make an object count as unreadable.
const FAILURES_MAX: u32 = 5;

#[derive(Clone, Debug, PartialEq, Eq)]
enum Verdict {
    Sound,
    Damaged,
    Unreadable(StorageError),
}

/// The result of reading an object.
struct Proof {
    object: Listed,
    verdict: Verdict,
    read_ms: u64,
    /// The pause before it is read again. It grows while the verdict stays the same.
    pause_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Urgency {
    Now,
    First,
    Again,
}

/// How much of the uploaded log can be restored, according to the last listing.
pub(super) struct Findings {
    /// The stretch that reaches the newest upload without damaged or unreadable objects.
    pub(super) stretch: Option<Stretch>,
    /// Like `stretch`, but with the unreadable objects. Only the log outside this stretch is lost.
    pub(super) kept: Option<Stretch>,
    /// The newest usable copy, its length, and the total length and number of the log objects after it.
    pub(super) newest: Option<(BaseName, u64, (u64, u64))>,
    /// The oldest copy from which all objects up to the newest upload were read back.
    pub(super) proven: Option<BaseName>,
    /// Whether objects that the newest restore point needs are still to be read.
    pub(super) is_reading: bool,
}

#[derive(Default)]
pub(super) struct Inventory {
    run: Run,
    /// The newest entry that was uploaded when `run` was listed.
    index: u64,
    proofs: BTreeMap<String, Proof>,
    queue: VecDeque<(Urgency, Listed)>,
    reading: Option<(Urgency, ReadBack)>,
    /// An object whose reading gave way to urgent ones.
    paused: Option<(Urgency, ReadBack)>,
    /// The object whose reading failed last, and how often in a row.
    failing: Option<(String, u32)>,
    /// When the next part of an object that is not urgent may be read.
    rested_ms: u64,
}

impl Inventory {
    /// The last listing.
    pub(super) fn objects(&self) -> &BTreeMap<String, Listed> {
        &self.run.objects
    }

    /// The objects whose bytes are wrong.
    pub(super) fn damaged(&self) -> impl Iterator<Item = &str> {
        self.proofs.iter().filter(|(_, proof)| proof.verdict == Verdict::Damaged).map(|(name, _)| name.as_str())
    }

    /// Returns the objects that the storage fails to return, each with its error.
    pub(super) fn unreadable(&self) -> impl Iterator<Item = (&str, &StorageError)> {
        self.proofs.iter().filter_map(|(name, proof)| match &proof.verdict {
            Verdict::Unreadable(error) => Some((name.as_str(), error)),
            Verdict::Sound | Verdict::Damaged => None,
        })
    }

    /// Replaces the listing. `known_damaged` names the objects that a former uploader found damaged.
    pub(super) fn replace(&mut self, run: Run, index: u64, known_damaged: &[String], now_ms: u64) {
        for object in known_damaged.iter().filter_map(|name| run.objects.get(name)) {
            let proof = Proof { object: object.clone(), verdict: Verdict::Damaged, read_ms: 0, pause_ms: AGAIN_MS.0 };
            self.proofs.entry(object.name.clone()).or_insert(proof);
        }
        self.proofs.retain(|name, _| run.objects.contains_key(name));

        let is_listed = |(_, read_back): &(Urgency, ReadBack)| {
            run.objects.get(&read_back.object().name) == Some(read_back.object())
        };
        (self.reading, self.paused) = (self.reading.take().filter(is_listed), self.paused.take().filter(is_listed));
        (self.run, self.index) = (run, index);
        self.line_up(now_ms);
    }

    /// Forgets objects that the uploader has removed. Returns whether any of them was still to be read.
    pub(super) fn forget(&mut self, names: &[String]) -> bool {
        let before = self.queue.len();
        self.queue.retain(|(_, object)| !names.contains(&object.name));
        self.queue.len() < before
    }

    fn verdict(&self, path: &str) -> Option<&Verdict> {
        let proof = self.proofs.get(path).filter(|proof| self.run.objects.get(path) == Some(&proof.object));
        proof.map(|proof| &proof.verdict)
    }

    fn usable(&self) -> Run {
        self.run.only(|path| self.verdict(path).is_none_or(|verdict| *verdict == Verdict::Sound))
    }

    /// Sorts the objects that are to be read.
    fn line_up(&mut self, now_ms: u64) {
        let needed_from = self.usable().bases.last().map_or(0, |base| base.index);
        let is_under_way = |object: &Listed| {
            [&self.reading, &self.paused].into_iter().flatten().any(|(_, read_back)| read_back.object() == object)
        };

        let mut queue = Vec::new();
        for name in self.run.names() {
            let object = self.run.object(name);
            let (index, is_needed) = match name {
                Name::Base(base) => (base.index, base.index >= needed_from),
                Name::Log(log) => (log.last, log.last > needed_from),
            };
            let (urgency, rank) = match self.proofs.get(&object.name) {
                _ if is_under_way(object) => continue,
                None if !is_needed => (Urgency::First, u64::MAX - index),
                Some(proof) if proof.object == *object && now_ms < proof.read_ms + proof.pause_ms => continue,
                Some(proof) if proof.object == *object => (Urgency::Again, proof.read_ms),
                _ => (Urgency::Now, index),
            };
            queue.push((urgency, rank, object.clone()));
        }
        queue.sort_by_key(|&(urgency, rank, _)| (urgency, rank));
        self.queue = queue.into_iter().map(|(urgency, _, object)| (urgency, object)).collect();
    }

    /// Whether urgent objects are still to be read.
    pub(super) fn is_reading(&self) -> bool {
        matches!(self.reading, Some((Urgency::Now, _))) || matches!(self.queue.front(), Some((Urgency::Now, _)))
    }

    /// Reads what is due. Returns whether the findings may have changed.
    pub(super) fn read(&mut self, work: &mut Work<'_>) -> Result<bool, StorageError> {
        let (now_ms, mut bytes, mut has_news) = (work.now.ms, 0, false);
        for _ in 0..TURN_REQUESTS {
            let Some((urgency, mut read_back)) = self.next(work) else { break };
            let step_bytes = read_back.bytes_left().clamp(REQUEST_BYTES, work.pace.bytes());
            work.pace.count(step_bytes);
            let rate = if urgency == Urgency::First { FIRST_BYTES_PER_MS } else { AGAIN_BYTES_PER_MS };
            if urgency != Urgency::Now {
                self.rested_ms = now_ms + step_bytes / rate;
            }

            let stepped = self.step(&mut read_back, work);
            if stepped.is_err() && urgency != Urgency::Now {
                // An old object is no reason to call the backup broken.
                (self.paused, self.rested_ms) = (Some((urgency, read_back)), now_ms + RETRY_MS);
                break;
            }
            match stepped? {
                None => self.reading = Some((urgency, read_back)),
                Some(verdict) => has_news |= self.note(read_back.object().clone(), verdict, now_ms),
            }
            bytes += step_bytes;
            if bytes >= work.pace.bytes() {
                break;
            }
        }
        Ok(has_news)
    }

    /// Keeps a verdict. Returns whether it is news.
    fn note(&mut self, object: Listed, verdict: Verdict, now_ms: u64) -> bool {
        let is_news = self.verdict(&object.name).map(discriminant) != Some(discriminant(&verdict));
        let last_pause_ms = self.proofs.get(&object.name).filter(|_| !is_news).map_or(0, |proof| proof.pause_ms);
        let (pause_ms, is_sound) = ((4 * last_pause_ms).clamp(AGAIN_MS.0, AGAIN_MS.1), verdict == Verdict::Sound);
        self.proofs.insert(object.name.clone(), Proof { object, verdict, read_ms: now_ms, pause_ms });

        // The newest restore point may now need older objects.
        if !is_sound {
            self.line_up(now_ms);
        }
        is_news
    }

    /// Reads the next part. A failure is the object's own only if the manifest can be read meanwhile.
    fn step(&mut self, read_back: &mut ReadBack, work: &Work<'_>) -> Result<Option<Verdict>, StorageError> {
        let (outcome, name) = (read_back.step(work.storage, work.pace.bytes()), &read_back.object().name);
        let failures = self.failing.take_if(|(failing, _)| failing == name).map_or(0, |(_, failures)| failures);
        let error = match outcome {
            Ok(checked) => return Ok(checked.map(|checked| checked.map_or(Verdict::Damaged, |()| Verdict::Sound))),
            Err(error) => error,
        };

        manifest::read(work.storage, work.directory)?;
        if matches!(error, StorageError::Refused(_)) || failures + 1 >= FAILURES_MAX {
            return Ok(Some(Verdict::Unreadable(error)));
        }
        self.failing = Some((name.clone(), failures + 1));
        Err(error)
    }

    /// The object to go on with, if it is time.
    fn next(&mut self, work: &Work<'_>) -> Option<(Urgency, ReadBack)> {
        if let Some(slow) = self.reading.take_if(|(urgency, _)| *urgency != Urgency::Now) {
            self.paused = Some(slow);
        }
        if self.reading.is_some() {
            return self.reading.take();
        }
        if !self.is_reading() {
            if work.now.ms < self.rested_ms {
                return None;
            }
            if self.paused.is_some() {
                return self.paused.take();
            }
        }
        let (urgency, object) = self.queue.pop_front()?;
        Some((urgency, ReadBack::new(object, work.member.key.clone())))
    }

    pub(super) fn findings(&self) -> Findings {
        // A new copy may be ahead of the log for a moment, and is then a stretch of its own.
        let reaching = |run: &Run| run.stretches().into_iter().find(|stretch| stretch.last >= self.index);
        let usable = self.usable();
        let stretch = reaching(&usable);
        let kept = reaching(&self.run.only(|path| self.verdict(path) != Some(&Verdict::Damaged)));

        let newest = stretch.and(usable.bases.last()).map(|&base| {
            let logs = usable.behind(base.index);
            let log_bytes = logs.iter().map(|&log| usable.object(Name::Log(log)).bytes).sum();
            (base, usable.object(Name::Base(base)).bytes, (log_bytes, logs.len() as u64))
        });
        let proven =
            reaching(&self.run.only(|path| self.verdict(path) == Some(&Verdict::Sound))).map(|stretch| stretch.from);
        Findings { stretch, kept, newest, proven, is_reading: self.is_reading() }
    }
}
