//! Bounds the age of answers (`--quorate-dns-max-age`).
//!
//! A member that knows of a leader may still lag, or hang at its disk. So the proof that its copy is current is a linearizable read.

use parking_lot::Mutex;
use quorate_member::MemberHandle;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

/// The longest pause between two reads. A member that is back answers again after about this time.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The age of a member's copy of the keys.
pub(super) struct Age {
    max: Duration,
    /// The store has every write that was acknowledged before this time.
    confirmed: Mutex<Option<Instant>>,
}

impl Age {
    /// Begins to measure the age, in a task of the caller's runtime.
    pub(super) fn start(member: MemberHandle, max: Duration) -> Arc<Self> {
        let age = Arc::new(Self { max, confirmed: Mutex::new(None) });
        tokio::spawn(age.clone().measure(member));
        age
    }

    pub(super) fn is_within_bound(&self) -> bool {
        self.confirmed.lock().is_some_and(|at| at.elapsed() <= self.max)
    }

    async fn measure(self: Arc<Self>, member: MemberHandle) {
        let mut was_recent = false;
        loop {
            let requested_at = Instant::now();
            if let Ok(Ok(())) = timeout(self.max, member.read_barrier()).await {
                *self.confirmed.lock() = Some(requested_at);
            }

            let is_recent = self.is_within_bound();
            if std::mem::replace(&mut was_recent, is_recent) && !is_recent {
                tracing::warn!(
                    "DNS answers SERVFAIL until a quorum confirms this member's copy (--quorate-dns-max-age)"
                );
            }
            sleep(PAUSE_MAX.min(self.max / 4).saturating_sub(requested_at.elapsed())).await;
        }
    }
}
