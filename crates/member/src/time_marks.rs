//! Ties revisions to the time of day: while there are changes, the leader notes the time in the log.

use crate::backend::Backend;
use crate::beat;
use quorate_proto::quoratepb::TimeMark;
use quorate_proto::quoratepb::command::Operation;
use std::time::{Duration, Instant};

const NS_PER_S: i64 = 1_000_000_000;
/// A mark vouches for the second that follows its stamp. So it comes shortly before that second begins, ns.
const LEAD_NS: i64 = 30_000_000;

/// Notes the time for as long as the member runs.
pub async fn run(backend: Backend) {
    let now_ns = || backend.cluster_clock().now_ns(Instant::now());
    let mut noted_digest = backend.reader().boundary().digest;
    loop {
        if !backend.is_leader() {
            beat::next(Duration::from_secs(1)).await;
            continue;
        }
        let wait_ns = NS_PER_S - (now_ns() + LEAD_NS).rem_euclid(NS_PER_S);
        tokio::time::sleep(Duration::from_nanos(wait_ns.unsigned_abs())).await;

        // Users, leases and v2 keys change without a revision, and a backup must know their times, too.
        let (reader, applied) = (backend.reader(), backend.reader().boundary());
        let has_changed = applied.revision > reader.marked_revision()
            || applied.digest != noted_digest && reader.backup().running().is_some();
        if has_changed && backend.is_leader() {
            let mark = TimeMark { unix_s: now_ns() / NS_PER_S, ..TimeMark::default() };
            if backend.propose(None, Operation::TimeMark(mark)).await.is_ok() {
                noted_digest = applied.digest;
            }
        }
    }
}
