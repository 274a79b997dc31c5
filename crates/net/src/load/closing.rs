//! Chooses the connections that are closed when the budget has no room.
//!
//! A connection may be closed for another if it holds far more. Stalled connections may also be closed if they hold more
//! together. Among those, the ones whose clients keep them waiting go first, and then the heaviest. The answers of a
//! client that reads weigh little, because they leave by themselves.

use super::{Connections, Direction, Load, Priority, Resource, may_hold};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

/// A connection holds far more than another if it holds this many times as much.
const FAR_MORE: usize = 4;
/// A client that makes no progress for so long has stalled.
const STALLED_MS: u64 = 1_000;
/// A shorter wait says nothing about a client. Longer ones count before [`STALLED_MS`] too, because a small budget fills
/// sooner than that.
const PROMPT_MS: u64 = 100;
/// A client that has taken this much has shown that it reads. With a small budget, the sockets' buffers hold less.
const READER_BYTES: usize = 1 << 20;
/// The pause between two scans for stalled connections, so that a stream of refusals does not scan for each.
const SCAN_PAUSE_MS: u64 = 10;

/// A connection at the time of a scan.
struct Holder<'a> {
    load: &'a Arc<Load>,
    bytes: usize,
    wait_ms: u64,
    /// The part of `bytes` for which the connection may be closed.
    blamed: usize,
    /// Orders the connections that have waited equally long.
    weight: usize,
}

impl<'a> Holder<'a> {
    fn new(load: &'a Arc<Load>, spares_readers: bool, now_ms: u64) -> Self {
        let (bytes, unread, wait_ms) = (load.own.total(), load.own.unread(), load.wait_ms(now_ms));
        if spares_readers && load.is_reader(now_ms) {
            // A flood can fill a small budget within one pause of a reader, which would then have waited longest.
            let blamed = bytes.saturating_sub(unread);
            return Self { load, bytes, wait_ms: 0, blamed, weight: blamed };
        }

        let all = &load.loads.taken;
        let (blamed, discount) = if wait_ms < STALLED_MS && all.unread() < all.total() / 2 {
            // Answers are not what fills the budget, so a short pause in reading them is no reason to close.
            (bytes.saturating_sub(unread), 0)
        } else if wait_ms > 0 {
            (bytes, 0)
        } else {
            // A client that has only just stalled looks prompt, but has usually read less than it holds.
            (bytes, unread.min(load.moved(Direction::Answers)) / 16 * 15)
        };
        Self { load, bytes, wait_ms, blamed, weight: blamed.saturating_sub(discount) }
    }
}

/// Returns whether most unread answers belong to clients that are not [readers](Load::is_reader). Otherwise, sparing the readers
/// would close clients that leave nothing unread in their place.
fn others_leave_more_unread<'a>(loads: impl Iterator<Item = &'a Arc<Load>>, now_ms: u64) -> bool {
    let (mut readers, mut others) = (0, 0);
    for load in loads {
        *(if load.is_reader(now_ms) { &mut readers } else { &mut others }) += load.own.unread();
    }
    others > readers
}

impl Load {
    /// Closes connections until this one may hold `own` and `spare`. Returns whether there is room once they are gone.
    pub(super) fn make_room(&self, own: usize, spare: usize) -> bool {
        self.close_others(own, spare, FAR_MORE.saturating_mul(own))
    }

    /// Works like [`Self::make_room`], but closes only stalled connections.
    pub(super) fn close_stalled(&self, own: usize, spare: usize) {
        self.close_others(own, spare, usize::MAX);
    }

    /// A connection that has not stalled is closed only if it holds more than `spared_max`.
    fn close_others(&self, own: usize, spare: usize, spared_max: usize) -> bool {
        let (loads, now_ms) = (&self.loads, self.loads.now_ms());
        let has_stalled = self.wait_ms(now_ms) == STALLED_MS;
        if loads.heaviest.load(Relaxed) <= spared_max && (has_stalled || now_ms < loads.next_scan_ms.load(Relaxed)) {
            return false;
        }

        let Connections { open, leaving, .. } = &mut *loads.connections.lock();
        leaving.retain(|load| load.strong_count() > 0);
        let freed: usize = leaving.iter().filter_map(Weak::upgrade).map(|load| load.own.total()).sum();
        let mut staying = loads.taken.total().saturating_sub(freed);
        let has_room = |staying| may_hold(own + spare, staying, loads.budget, Priority::Ordinary);
        if has_room(staying) {
            return true;
        }

        let remaining = open.values().filter(|load| load.cut_for.get().is_none());
        let spares_readers = others_leave_more_unread(remaining.clone(), now_ms);
        let mut holders: Vec<_> = remaining.map(|load| Holder::new(load, spares_readers, now_ms)).collect();
        loads.heaviest.store(holders.iter().map(|holder| holder.blamed).max().unwrap_or(0), Relaxed);
        let is_stalled = |holder: &Holder<'_>| holder.wait_ms == STALLED_MS && holder.bytes > 0;
        let stalled_bytes: usize = holders.iter().filter(|holder| is_stalled(holder)).map(|holder| holder.bytes).sum();
        let closes_stalled = !has_stalled && stalled_bytes > own;
        holders.retain(|holder| holder.blamed > spared_max || closes_stalled && is_stalled(holder));

        holders.sort_unstable_by_key(|holder| (holder.wait_ms, holder.weight));
        for Holder { load, bytes, .. } in holders.into_iter().rev() {
            load.close(load.reason_to_close(now_ms));
            leaving.push(Arc::downgrade(load));
            staying = staying.saturating_sub(bytes);
            if has_room(staying) {
                return true;
            }
        }
        loads.next_scan_ms.store(now_ms + SCAN_PAUSE_MS, Relaxed);
        false
    }

    /// Returns whether the client has shown that it reads its answers, and has not stalled since.
    fn is_reader(&self, now_ms: u64) -> bool {
        self.moved(Direction::Answers) >= READER_BYTES && self.wait_ms(now_ms) < STALLED_MS
    }

    /// Returns for how long the client has kept this connection waiting. All stalled clients count the same.
    fn wait_ms(&self, now_ms: u64) -> u64 {
        match self.stalled_ms(Direction::Answers, now_ms).max(self.stalled_ms(Direction::Requests, now_ms)) {
            ..PROMPT_MS => 0,
            wait_ms => wait_ms.min(STALLED_MS),
        }
    }

    fn reason_to_close(&self, now_ms: u64) -> &'static str {
        if self.stalled_ms(Direction::Answers, now_ms) >= PROMPT_MS {
            return Resource::Answers.excess();
        }
        Resource::ALL.into_iter().max_by_key(|&what| self.own.of(what)).expect("there are kinds").excess()
    }
}
