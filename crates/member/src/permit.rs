//! The permit that a client's command owns until its fate is known.

use quorate_net::fair::Permit;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

/// The reservations of a write. The member drops it when the write has been applied or never will be, whether or not its
/// caller still waits. The request's memory needs no part here, because its permit travels with the command's bytes.
#[derive(Debug)]
pub struct WritePermit {
    /// The write's part of the work in progress.
    pub work: Permit,
    /// The write's part of the quota.
    pub stored: PendingBytes,
}

/// Bytes that count towards a sum until this is dropped.
#[derive(Debug)]
pub struct PendingBytes {
    sum: Arc<AtomicU64>,
    bytes: u64,
}

impl PendingBytes {
    /// Adds `bytes` to `sum`. Also returns what the sum was before.
    pub fn add(sum: &Arc<AtomicU64>, bytes: u64) -> (Self, u64) {
        (Self { sum: sum.clone(), bytes }, sum.fetch_add(bytes, SeqCst))
    }
}

impl Drop for PendingBytes {
    fn drop(&mut self) {
        self.sum.fetch_sub(self.bytes, SeqCst);
    }
}
