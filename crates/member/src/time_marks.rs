//! Ties revisions to the time of day: while there are changes, the leader notes the time in the log.

use crate::backend::Backend;
use crate::beat;
use quorate_proto::quoratepb::TimeMark;
use quorate_proto::quoratepb::command::Operation;
use std::time::{Duration, Instant};

/// How often the time is noted, at the most.
const INTERVAL: Duration = Duration::from_secs(1);
const NS_PER_S: i64 = 1_000_000_000;

/// Notes the time for as long as the member runs.
pub async fn run(backend: Backend) {
    loop {
        beat::next(INTERVAL).await;
        if !backend.is_leader() || backend.reader().revision() <= backend.reader().marked_revision() {
            continue;
        }
        let unix_s = backend.cluster_clock().now_ns(Instant::now()) / NS_PER_S;
        // Another one follows soon if this one gets lost.
        let _ = backend.propose(None, Operation::TimeMark(TimeMark { unix_s, revision: 0 })).await;
    }
}
