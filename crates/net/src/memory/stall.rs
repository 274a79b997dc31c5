//! Measures for how long a client has kept its connection waiting.
//!
//! Each read or write that waits for the client holds an [`StallGuard`]. The clock starts with the first of them, and starts
//! again whenever the socket has moved a frame's worth of bytes in that direction.

use super::{Account, ConnectionHandle};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

/// Fewer bytes are no progress, or pings and small calls would hide the streams that are stuck.
const PROGRESS_BYTES: usize = 16 << 10;

/// The action for which a connection waits on its client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Direction {
    /// To send the rest of a request.
    Requests,
    /// To read.
    Responses,
}

/// The clock of one direction.
#[derive(Debug, Default)]
pub(super) struct StallClock {
    awaiting: AtomicUsize,
    since_ms: AtomicU64,
    moved: AtomicUsize,
}

/// Keeps the clock running until it is dropped.
#[derive(Debug)]
pub(crate) struct StallGuard(ConnectionHandle, Direction);

impl Drop for StallGuard {
    fn drop(&mut self) {
        self.0.0.stalls[self.1 as usize].awaiting.fetch_sub(1, Relaxed);
    }
}

impl ConnectionHandle {
    /// Notes that something waits for the client.
    pub(crate) fn wait_for_client(&self, direction: Direction) -> StallGuard {
        let stall = &self.0.stalls[direction as usize];
        if stall.awaiting.load(Relaxed) == 0 {
            stall.since_ms.store(self.0.memory_pool.now_ms(), Relaxed);
        }
        stall.awaiting.fetch_add(1, Relaxed);
        StallGuard(self.clone(), direction)
    }

    /// Notes that the socket has moved `bytes`.
    pub(crate) fn record_progress(&self, direction: Direction, bytes: usize) {
        let stall = &self.0.stalls[direction as usize];
        if stall.moved.fetch_add(bytes, Relaxed) % PROGRESS_BYTES + bytes >= PROGRESS_BYTES {
            stall.since_ms.store(self.0.memory_pool.now_ms(), Relaxed);
        }
    }
}

impl Account {
    /// Returns the bytes that the socket has moved since it was opened.
    pub(super) fn moved(&self, direction: Direction) -> usize {
        self.stalls[direction as usize].moved.load(Relaxed)
    }

    /// Returns for how long the client has made no progress although something waits for it.
    pub(super) fn stalled_ms(&self, direction: Direction, now_ms: u64) -> u64 {
        let stall = &self.stalls[direction as usize];
        if stall.awaiting.load(Relaxed) == 0 { 0 } else { now_ms.saturating_sub(stall.since_ms.load(Relaxed)) }
    }
}
