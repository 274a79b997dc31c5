//! What the uploader has seen in the storage, and which objects it has read back.
//!
//! Objects that the newest moment needs are read at once, and so are those that the listing shows as changed. Older ones follow
//! slowly, newest first. After that all are read again and again, more slowly still, since not every damage shows in a listing.

use super::Work;
use crate::catalog::{Run, Stretch};
use crate::manifest;
use crate::names::{BaseName, Name};
use crate::object::{PART_BYTES, ReadBack};
use crate::piece::PieceError;
use crate::storage::{Listed, StorageError};
use std::collections::{BTreeMap, VecDeque};

/// The rate for old objects that this uploader has not read yet, bytes per ms.
const FIRST_BYTES_PER_MS: u64 = 1 << 10;
/// The rate for those that it has, bytes per ms.
const AGAIN_BYTES_PER_MS: u64 = 16;
/// A request counts as at least so many bytes.
const REQUEST_BYTES: u64 = 16 << 10;
/// No object is read again sooner, ms.
const AGAIN_MS: u64 = 60_000;
/// A turn reads about so much, bytes. The uploads wait meanwhile.
const TURN_BYTES: u64 = 2 * PART_BYTES;
/// A turn makes at most so many requests.
const TURN_REQUESTS: usize = 32;

/// The pause after an old object could not be read, ms.
const RETRY_MS: u64 = 2_000;
/// So many failures in a row make an object count as damaged.
const FAILURES_MAX: u32 = 5;

/// What reading an object showed.
struct Proof {
    object: Listed,
    verdict: Result<(), PieceError>,
    read_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Urgency {
    Now,
    First,
    Again,
}

/// What the storage holds of the entries that were uploaded when it was listed.
pub(super) struct Findings {
    /// The stretch that has them, if objects are as sound as is known.
    pub(super) stretch: Option<Stretch>,
    /// Its newest copy, with the length; and the bytes and the number of the objects behind that.
    pub(super) newest: Option<(BaseName, u64, (u64, u64))>,
    /// The copy from which on all its objects were read back.
    pub(super) proven: Option<BaseName>,
    /// Whether objects that the newest moment needs are still to be read.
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
    pub(super) fn objects(&self) -> usize {
        self.run.objects.len()
    }

    /// The objects that could not be read back.
    pub(super) fn damaged(&self) -> impl Iterator<Item = (&str, &PieceError)> {
        self.proofs.iter().filter_map(|(name, proof)| Some((name.as_str(), proof.verdict.as_ref().err()?)))
    }

    /// Takes a new listing. `known_damaged`: what a former uploader found.
    pub(super) fn replace(&mut self, run: Run, index: u64, known_damaged: &[String], now_ms: u64) {
        for object in known_damaged.iter().filter_map(|name| run.objects.get(name)) {
            let verdict = Err(PieceError::Damaged("another member could not read it"));
            self.proofs.entry(object.name.clone()).or_insert(Proof { object: object.clone(), verdict, read_ms: 0 });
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

    fn verdict(&self, path: &str) -> Option<bool> {
        let proof = self.proofs.get(path).filter(|proof| self.run.objects.get(path) == Some(&proof.object));
        proof.map(|proof| proof.verdict.is_ok())
    }

    fn not_damaged(&self) -> Run {
        self.run.only(|path| self.verdict(path) != Some(false))
    }

    /// Orders what is to be read.
    fn line_up(&mut self, now_ms: u64) {
        let needed_from = self.not_damaged().bases.last().map_or(0, |base| base.index);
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
                Some(proof) if proof.object == *object && now_ms < proof.read_ms + AGAIN_MS => continue,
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
    pub(super) fn read(&mut self, work: &Work<'_>) -> Result<bool, StorageError> {
        let (now_ms, mut bytes, mut has_news) = (work.now.ms, 0, false);
        for _ in 0..TURN_REQUESTS {
            let Some((urgency, mut read_back)) = self.next(work) else { break };
            let step_bytes = read_back.step_bytes().max(REQUEST_BYTES);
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
                Some(verdict) => {
                    let (object, is_sound) = (read_back.object().clone(), verdict.is_ok());
                    has_news |= self.verdict(&object.name) != Some(is_sound);
                    self.proofs.insert(object.name.clone(), Proof { object, verdict, read_ms: now_ms });
                    if !is_sound {
                        // The newest moment may now need older objects.
                        self.line_up(now_ms);
                    }
                }
            }
            bytes += step_bytes;
            if bytes >= TURN_BYTES {
                break;
            }
        }
        Ok(has_news)
    }

    /// Reads the next part. An object that fails again and again, although the manifest can be read, is as good as damaged.
    fn step(
        &mut self,
        read_back: &mut ReadBack,
        work: &Work<'_>,
    ) -> Result<Option<Result<(), PieceError>>, StorageError> {
        let (outcome, name) = (read_back.step(work.storage), &read_back.object().name);
        let failures = self.failing.take_if(|(failing, _)| failing == name).map_or(0, |(_, failures)| failures);
        if outcome.is_ok() {
            return outcome;
        }

        manifest::read(work.storage, work.folder)?;
        if failures + 1 >= FAILURES_MAX {
            return Ok(Some(Err(PieceError::Damaged("it cannot be read"))));
        }
        self.failing = Some((name.clone(), failures + 1));
        outcome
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
        let usable = self.not_damaged();
        let stretch = reaching(&usable);

        let newest = stretch.and(usable.bases.last()).map(|&base| {
            let logs = usable.behind(base.index);
            let log_bytes = logs.iter().map(|&log| usable.object(Name::Log(log)).bytes).sum();
            (base, usable.object(Name::Base(base)).bytes, (log_bytes, logs.len() as u64))
        });
        let proven = reaching(&self.run.only(|path| self.verdict(path) == Some(true))).map(|stretch| stretch.from);
        Findings { stretch, newest, proven, is_reading: self.is_reading() }
    }
}
