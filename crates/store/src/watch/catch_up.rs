//! Reading history for watchers that are behind: in turns of bounded work, and once for many of them.
//!
//! One turn sees to three things. *Near*: watchers in the order in which they came, each read the little that it missed, or the next
//! piece of the much that it gets; whoever watches one key is read what the key index names. *Far*: one pass over the log, from the
//! lowest revision that is wanted to the newest. Watchers get on where they begin and leave at the end, in step. So a thousand
//! watchers cost one pass, however little they find, and it begins again for those that came too late. *Sweeping*: see
//! [`Registry::sweep`].
//!
//! Invariant: a watcher that leaves a turn was given every event below the revision that its stage names.

use super::budget::RevisionSize;
use super::event::EventRecord;
use super::history::{self, Missing, Piece};
use super::interests::Address;
use super::outbox::{End, Given};
use super::range_tree::RangeTree;
use super::recent::Recent;
use super::registry::{BATCH, Registry, Stage, Watcher, for_each_revision};
use super::{Wake, WatchHub};
use crate::range::{KeyRange, RangeEnd};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Acquire;

/// Bytes that a watcher of a single key is read at a time.
const KEY_BYTES: usize = 128 << 10;
/// Bytes that all watchers of single keys are read in one turn.
const KEYS_BYTES: usize = 1 << 20;
/// Events that are handed out while the lock is held, unless one revision has more.
const EVENTS_PER_HOLD: usize = 256;
/// A watcher that gets one in so many of the records that are read for it is not sent to the pass.
const SPARSE: usize = 16;

/// A watcher that waits for its turn.
struct Near {
    address: Address,
    turn: u64,
    from: i64,
    range: KeyRange,
}

impl Near {
    fn stage(&self) -> Stage {
        Stage::Near(self.from, self.turn)
    }
}

/// The pass over the log.
#[derive(Default)]
pub(super) struct Pass {
    /// The next revision to be read.
    at: i64,
    /// What came in its way: whoever is on it has to leave.
    fate: Option<Fate>,
}

/// What the pass has to do next.
enum Step {
    /// To read these revisions, the first and the last.
    Read(i64, i64),
    /// To let more watchers on or off.
    Wait,
    /// Nothing: nobody needs it.
    Rest,
}

/// What becomes of watchers whose history is not there.
#[derive(Clone, Copy)]
enum Fate {
    /// Those that need something below this revision end.
    Compacted(i64),
    /// They wait until it is repaired.
    Stuck,
    /// They end.
    Broken,
    /// They try once more.
    Again,
}

impl WatchHub {
    /// One turn; whether there may be more to do. Reads files.
    pub(super) fn work(&self) -> bool {
        let mut recent = self.shared.working.lock();
        let swept = self.with(|registry| {
            registry.is_keeper_called = false;
            registry.sweep()
        });
        // Streams are woken behind each part: what they take then is as much as there is.
        let mut woken = Vec::new();
        let near = self.work_near(&mut recent, &mut woken);
        woken.drain(..).for_each(|wake| wake());
        let far = self.work_far(&mut recent, &mut woken);
        woken.drain(..).for_each(|wake| wake());
        if !near && !far {
            recent.clear();
        }
        swept || near || far
    }

    /// As [`Self::with`], but whoever is to be woken is only noted.
    fn with_quietly<T>(&self, woken: &mut Vec<Wake>, work: impl FnOnce(&mut Registry) -> T) -> T {
        let mut registry = self.shared.registry.lock();
        registry.budget.begin_hold();
        let result = work(&mut registry);
        woken.append(&mut registry.woken);
        result
    }

    fn fate(&self, missing: Missing) -> Fate {
        match missing {
            Missing::Compacted(revision) => Fate::Compacted(revision),
            Missing::Untrusted => Fate::Broken,
            Missing::Replaced => Fate::Again,
            Missing::Broken(error) => {
                self.core.broken(&error);
                if self.core.awaits_repair() { Fate::Stuck } else { Fate::Broken }
            }
        }
    }

    fn work_near(&self, recent: &mut Recent, woken: &mut Vec<Wake>) -> bool {
        let (waiting, published) = self.with_quietly(woken, |registry| (registry.next_near(), registry.published));
        match waiting.first() {
            None => return false,
            Some(first) if matches!(first.range.end, RangeEnd::Single) => self.read_keys(&waiting, published, woken),
            Some(first) => self.read_together(&waiting, first.from, published, recent, woken),
        }
        true
    }

    /// Reads watchers of single keys the next piece of their history each.
    fn read_keys(&self, waiting: &[Near], published: i64, woken: &mut Vec<Wake>) {
        let mut bytes = 0;
        let mut read: Option<((&Bytes, i64), Piece)> = None;
        for near in waiting {
            if bytes >= KEYS_BYTES {
                break;
            }
            let wanted = (&near.range.start, near.from);
            // Watchers that came together often want the same.
            let piece = match read.take() {
                Some((same, piece)) if same == wanted => Ok(piece),
                _ => history::of_key(&self.core, &near.range.start, near.from, published, KEY_BYTES),
            };
            match piece {
                Ok(piece) => {
                    bytes += piece.events.iter().map(|event| event.bytes()).sum::<usize>();
                    self.with_quietly(woken, |registry| {
                        for event in &piece.events {
                            let revision = RevisionSize { events: 1, bytes: event.bytes() };
                            registry.give(near.address, event, revision, near.stage());
                        }
                        registry.leave_near(near, piece.next, true);
                    });
                    read = Some((wanted, piece));
                }
                Err(missing) => self.fail_near(&[near], missing, woken),
            }
        }
    }

    /// Reads a piece of the log for the first, and for all that need a part of it.
    fn read_together(&self, waiting: &[Near], from: i64, to: i64, recent: &mut Recent, woken: &mut Vec<Wake>) {
        let reached = from..from.saturating_add(history::RECORDS_MAX as i64);
        let together = waiting.iter().filter(|near| reached.contains(&near.from));
        // Each with the number of events that it took.
        let mut together: BTreeMap<Address, (&Near, usize)> = together.map(|near| (near.address, (near, 0))).collect();
        let part = match recent.read(&self.core, from, to) {
            Ok(part) => part,
            Err(missing) => {
                let together: Vec<&Near> = together.values().map(|(near, _)| *near).collect();
                return self.fail_near(&together, missing, woken);
            }
        };
        // The last ones begin first. They are looked up from there on.
        let mut to_begin: Vec<&Near> = together.values().map(|(near, _)| *near).collect();
        to_begin.sort_by_key(|near| std::cmp::Reverse(near.from));
        let mut ranges = RangeTree::default();
        for events in held_together(part.events()) {
            self.with_quietly(woken, |registry| {
                for_each_revision(events, |event, revision| {
                    while let Some(near) = to_begin.pop_if(|near| near.from <= event.main) {
                        ranges.insert(&near.range, near.address);
                    }
                    let mut gone = Vec::new();
                    ranges.visit(&event.key(), &mut |address| {
                        let Some((near, given)) = together.get_mut(&address) else { return };
                        match registry.give(address, event, revision, near.stage()) {
                            Given::Taken => *given += 1,
                            Given::Unwanted => {}
                            Given::Full | Given::Elsewhere => gone.push(address),
                        }
                    });
                    for address in gone {
                        if let Some((near, _)) = together.remove(&address) {
                            ranges.remove(&near.range, address);
                        }
                    }
                });
            });
            if together.is_empty() {
                return;
            }
        }
        self.with_quietly(woken, |registry| {
            // A store that was replaced may end before a watcher's place.
            let is_end = part.next > registry.published;
            for (near, given) in together.values().filter(|(near, _)| is_end || near.from < part.next) {
                registry.leave_near(near, part.next, given * SPARSE >= part.events().len());
            }
        });
    }

    fn fail_near(&self, waiting: &[&Near], missing: Missing, woken: &mut Vec<Wake>) {
        let fate = self.fate(missing);
        self.with_quietly(woken, |registry| {
            for near in waiting {
                if registry.is_still(near) {
                    registry.meet(near.address, near.from, fate, self.core.corrupt.load(Acquire));
                }
            }
        });
    }

    fn work_far(&self, recent: &mut Recent, woken: &mut Vec<Wake>) -> bool {
        let is_corrupt = || self.core.corrupt.load(Acquire);
        let (from, to) = match self.with_quietly(woken, |registry| registry.board(is_corrupt())) {
            Step::Read(from, to) => (from, to),
            Step::Wait => return true,
            Step::Rest => return false,
        };
        match recent.read(&self.core, from, to) {
            Ok(part) => {
                for events in held_together(part.events()) {
                    self.with_quietly(woken, |registry| {
                        for_each_revision(events, |event, revision| registry.give_passing(event, revision));
                    });
                }
                self.with_quietly(woken, |registry| registry.pass_on(part.next));
            }
            Err(missing) => {
                let fate = self.fate(missing);
                self.with_quietly(woken, |registry| registry.pass.fate = Some(fate));
            }
        }
        true
    }
}

/// Cuts events into parts of whole revisions, so that the lock is given back between them.
fn held_together(events: &[Arc<EventRecord>]) -> impl Iterator<Item = &[Arc<EventRecord>]> {
    let mut left = events;
    std::iter::from_fn(move || {
        let mut count = EVENTS_PER_HOLD.min(left.len());
        while count > 0 && count < left.len() && left[count].main == left[count - 1].main {
            count += 1;
        }
        let (part, rest) = left.split_at(count);
        left = rest;
        (!part.is_empty()).then_some(part)
    })
}

impl Registry {
    /// The next watchers in line that can be read together: of single keys, or of ranges, as the first.
    fn next_near(&self) -> Vec<Near> {
        let mut next: Vec<Near> = Vec::new();
        for &(turn, address) in self.lists.near.iter().take(BATCH) {
            let Some(watcher) = self.watcher(address) else { continue };
            let range = &watcher.spec.range;
            let is_single = |range: &KeyRange| matches!(range.end, RangeEnd::Single);
            if next.first().is_none_or(|first| is_single(&first.range) == is_single(range)) {
                next.push(Near { address, turn, from: watcher.first, range: range.clone() });
            }
        }
        next
    }

    /// Whether a watcher waits as it did when its history was about to be read.
    fn is_still(&self, near: &Near) -> bool {
        self.stage_of(near.address) == Some(near.stage())
    }

    /// Gives an event to a watcher that is at `stage`. Without room it goes where it waits for that.
    fn give(&mut self, address: Address, event: &Arc<EventRecord>, revision: RevisionSize, stage: Stage) -> Given {
        let Some(stream) = self.streams.get_mut(&address.stream) else { return Given::Elsewhere };
        let given = stream.give(address.watch_id, event, revision, stage, &mut self.budget);
        match given {
            Given::Taken => stream.wake_once(&mut self.woken),
            Given::Full => {
                let first = stream.watchers.get(&address.watch_id).map_or(0, |watcher| watcher.first);
                self.park(address, event.main.max(first));
            }
            Given::Unwanted | Given::Elsewhere => {}
        }
        given
    }

    /// A watcher was given everything below `next`.
    fn leave_near(&mut self, near: &Near, next: i64, gets_much: bool) {
        if !self.is_still(near) {
            return;
        }
        if next > self.published {
            self.join(near.address);
        } else {
            self.line_up_for(near.address, next, gets_much);
        }
    }

    /// What becomes of a watcher whose history from `from` on is not there.
    fn meet(&mut self, address: Address, from: i64, fate: Fate, is_corrupt: bool) {
        match fate {
            Fate::Compacted(revision) if from < revision => self.end(address, End::Compacted(revision)),
            Fate::Broken => self.end(address, End::Broken),
            // Seen under the lock that ends the waits: a repair that is over by now is not waited for.
            Fate::Stuck if is_corrupt => self.set_stage(address, Stage::Stuck(from)),
            Fate::Compacted(_) | Fate::Stuck | Fate::Again => self.line_up(address, from),
        }
    }

    /// Lets watchers on the pass whose history begins in its next part.
    fn board(&mut self, is_corrupt: bool) -> Step {
        if let Some(fate) = self.pass.fate {
            for _ in 0..BATCH {
                let Some(address) = self.lists.passing.pop_first() else {
                    self.pass.fate = None;
                    break;
                };
                if let Some(&Watcher { first, .. }) = self.watcher(address) {
                    self.meet(address, first.max(self.pass.at), fate, is_corrupt);
                }
            }
            return Step::Wait;
        }
        if self.lists.passing.is_empty() {
            let Some(&(from, address)) = self.lists.far.first() else { return Step::Rest };
            if from > self.published {
                // The store was replaced by one that ends before.
                self.join(address);
                return Step::Wait;
            }
            self.pass.at = from;
        }
        let at = self.pass.at;
        if at > self.published {
            self.pass_on(at);
            return Step::Wait;
        }
        let mut to = self.published.min(at + history::RECORDS_MAX as i64 - 1);
        let reached = (at, Address::MIN)..=(to, Address::MAX);
        let boarding: Vec<(i64, Address)> = self.lists.far.range(reached).take(BATCH + 1).copied().collect();
        if let Some((from, _)) = boarding.get(BATCH) {
            to = from - 1;
        }
        for (from, address) in boarding.into_iter().take(BATCH) {
            self.set_stage(address, Stage::Passing);
            debug_assert!(from >= at, "nobody gets on behind its beginning");
        }
        if at <= to { Step::Read(at, to) } else { Step::Wait }
    }

    fn give_passing(&mut self, event: &Arc<EventRecord>, revision: RevisionSize) {
        let mut takers = Vec::new();
        self.lists.passing.visit(&event.key(), &mut |address| takers.push(address));
        for address in takers {
            self.give(address, event, revision, Stage::Passing);
        }
    }

    /// The pass came so far. At the end its watchers leave it, some at a time.
    fn pass_on(&mut self, next: i64) {
        self.pass.at = next;
        if next <= self.published {
            return;
        }
        for _ in 0..BATCH {
            let Some(address) = self.lists.passing.pop_first() else { return };
            self.join(address);
        }
    }
}
