//! Automatic compaction (`--auto-compaction-mode`, `--auto-compaction-retention`).
//!
//! This module chooses the revision and the time, and proposes the compaction as a client would. As in etcd, every member
//! keeps the schedule and only the leader compacts, so that a new leader can continue it. Revisions within the retention
//! are left to [`crate::early_compaction`].

use crate::call_error::CallError;
use crate::handle::MemberHandle;
use quorate_go_compat::duration_text;
use quorate_proto::etcdserverpb::CompactionRequest;
use quorate_proto::quoratepb::command::Operation;
use quorate_store::auth::cluster_caller;
use quorate_store::error::Error;
use quorate_store::meta::retention::AutoCompaction;
use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// How often periodic compaction samples the revision between two compactions.
const SAMPLES_PER_PERIOD: u32 = 10;
/// Maximum interval between two periodic compactions.
const COMPACTION_INTERVAL_MAX: Duration = Duration::from_secs(3600);
/// Minimum interval between two samples.
const SAMPLE_INTERVAL_MIN: Duration = Duration::from_millis(1);
/// Interval between two checks in revision mode.
const REVISION_POLL_INTERVAL: Duration = Duration::from_secs(5 * 60);

/// Compacts for as long as the member runs.
pub(crate) async fn run(handle: MemberHandle, retention: AutoCompaction) {
    let interval = sample_interval(retention);
    let mut schedule = match retention {
        AutoCompaction::Periodic(period) => Schedule::Periodic(Periodic::new(period, interval, Instant::now())),
        AutoCompaction::Revision(kept) => Schedule::Revision { kept, last: 0 },
    };
    // These log lines have etcd's messages and fields. A field that is `None` is left out.
    let (mode, period, kept) = match retention {
        AutoCompaction::Periodic(period) => ("periodic", Some(duration_text(period)), None),
        AutoCompaction::Revision(kept) => ("revision", None, Some(kept)),
    };
    loop {
        schedule.sample(handle.reader().revision());
        tokio::time::sleep(interval).await;
        if !handle.is_leader() {
            continue;
        }
        let Some(revision) = schedule.due_revision(Instant::now(), handle.reader().revision()) else { continue };
        tracing::info!(
            revision,
            "compact-period" = period,
            "revision-compaction-retention" = kept,
            "starting auto {mode} compaction"
        );
        let started = Instant::now();
        let request = CompactionRequest { revision, physical: false };
        match handle.propose(Some(cluster_caller()), Operation::Compact(request)).await {
            Ok(_) | Err(CallError::Store(Error::Compacted)) => {
                schedule.record_compaction(revision, Instant::now());
                tracing::info!(
                    revision,
                    "compact-period" = period,
                    "revision-compaction-retention" = kept,
                    took = duration_text(started.elapsed()),
                    "completed auto {mode} compaction"
                );
            }
            Err(error) => tracing::warn!(
                revision,
                "compact-period" = period,
                "revision-compaction-retention" = kept,
                "retry-interval" = duration_text(interval),
                error = error.to_string(),
                "failed auto {mode} compaction"
            ),
        }
    }
}

fn sample_interval(retention: AutoCompaction) -> Duration {
    match retention {
        AutoCompaction::Periodic(period) => {
            (period.min(COMPACTION_INTERVAL_MAX) / SAMPLES_PER_PERIOD).max(SAMPLE_INTERVAL_MIN)
        }
        AutoCompaction::Revision(_) => REVISION_POLL_INTERVAL,
    }
}

enum Schedule {
    Periodic(Periodic),
    Revision {
        /// The number of revisions to keep.
        kept: i64,
        /// The revision of the last compaction.
        last: i64,
    },
}

impl Schedule {
    /// Records the store's current revision. It is called once per interval.
    fn sample(&mut self, revision: i64) {
        if let Self::Periodic(periodic) = self {
            periodic.sample(revision);
        }
    }

    /// Returns the revision at which to compact, if a compaction is due.
    fn due_revision(&self, now: Instant, revision: i64) -> Option<i64> {
        match self {
            Self::Periodic(periodic) => periodic.due_revision(now),
            Self::Revision { kept, last } => {
                let oldest = revision - kept;
                (oldest > 0 && oldest != *last).then_some(oldest)
            }
        }
    }

    fn record_compaction(&mut self, revision: i64, now: Instant) {
        match self {
            Self::Periodic(periodic) => periodic.record_compaction(revision, now),
            Self::Revision { last, .. } => *last = revision,
        }
    }
}

/// The state of periodic compaction: the revisions that were sampled during the last period.
struct Periodic {
    revisions: VecDeque<i64>,
    /// The number of samples that span one period.
    revisions_max: usize,
    last: i64,
    last_at: Instant,
    /// The time between the last compaction and the next. It is a whole period at first, and `wait_later` after that.
    wait: Duration,
    wait_later: Duration,
}

impl Periodic {
    fn new(period: Duration, sample_interval: Duration, now: Instant) -> Self {
        let samples = period.as_nanos() / sample_interval.as_nanos();
        Self {
            revisions: VecDeque::new(),
            revisions_max: usize::try_from(samples).unwrap_or(usize::MAX).saturating_add(1),
            last: 0,
            last_at: now,
            wait: period,
            wait_later: period.min(COMPACTION_INTERVAL_MAX),
        }
    }

    fn sample(&mut self, revision: i64) {
        self.revisions.push_back(revision);
        if self.revisions.len() > self.revisions_max {
            self.revisions.pop_front();
        }
    }

    fn due_revision(&self, now: Instant) -> Option<i64> {
        let oldest = *self.revisions.front()?;
        let due = now.saturating_duration_since(self.last_at) >= self.wait;
        (due && oldest != self.last).then_some(oldest)
    }

    fn record_compaction(&mut self, revision: i64, now: Instant) {
        self.last = revision;
        self.last_at = now;
        self.wait = self.wait_later;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    /// Takes `samples` samples, ten revisions apart. Returns the sample number and the revision of each compaction.
    fn compacted(period: Duration, samples: u32) -> Vec<(u32, i64)> {
        let begin = Instant::now();
        let interval = sample_interval(AutoCompaction::Periodic(period));
        let mut periodic = Periodic::new(period, interval, begin);
        let mut compacted = Vec::new();
        for sample in 0..samples {
            periodic.sample(1 + i64::from(sample) * 10);
            let now = begin + interval * (sample + 1);
            if let Some(revision) = periodic.due_revision(now) {
                compacted.push((sample, revision));
                periodic.record_compaction(revision, now);
            }
        }
        compacted
    }

    #[test]
    fn an_hour_is_kept_and_compacted_by_the_hour() {
        assert_eq!(sample_interval(AutoCompaction::Periodic(HOUR)), HOUR / 10);
        // Every tenth interval compacts at the revision that was sampled an hour earlier.
        assert_eq!(compacted(HOUR, 40), [(9, 1), (19, 91), (29, 191), (39, 291)]);
    }

    #[test]
    fn a_day_is_kept_and_then_compacted_by_the_hour() {
        let samples = compacted(24 * HOUR, 261);
        assert_eq!(samples, [(239, 1), (249, 91), (259, 191)]);
    }

    #[test]
    fn seconds_are_kept_as_well() {
        assert_eq!(sample_interval(AutoCompaction::Periodic(Duration::from_secs(5))), Duration::from_millis(500));
        assert_eq!(sample_interval(AutoCompaction::Periodic(Duration::from_nanos(1))), SAMPLE_INTERVAL_MIN);
        assert_eq!(compacted(Duration::from_secs(5), 20), [(9, 1), (19, 91)]);
    }

    #[test]
    fn an_idle_store_is_not_compacted_again() {
        let begin = Instant::now();
        let mut periodic = Periodic::new(HOUR, HOUR / 10, begin);
        for _ in 0..12 {
            periodic.sample(7);
        }
        assert_eq!(periodic.due_revision(begin + HOUR), Some(7));
        periodic.record_compaction(7, begin + HOUR);
        assert_eq!(periodic.due_revision(begin + 3 * HOUR), None);
        periodic.sample(8);
        assert_eq!(periodic.revisions.len(), 11);
    }

    #[test]
    fn revision_mode_keeps_the_given_number_of_revisions() {
        let mut schedule = Schedule::Revision { kept: 100, last: 0 };
        let now = Instant::now();
        assert_eq!(
            [1, 100, 101, 350].map(|revision| schedule.due_revision(now, revision)),
            [None, None, Some(1), Some(250)]
        );
        schedule.record_compaction(250, now);
        assert_eq!((schedule.due_revision(now, 350), schedule.due_revision(now, 351)), (None, Some(251)));
    }
}
