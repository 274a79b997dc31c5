//! Maps revisions to the time of day: while there are writes, the leader records the time in the log.

use crate::handle::MemberHandle;
use quorate_net::ticker;
use quorate_proto::quoratepb::TimeMark;
use quorate_proto::quoratepb::command::Operation;
use std::time::{Duration, Instant};

const NS_PER_S: i64 = 1_000_000_000;
/// A time mark covers the second that follows its timestamp, so it is proposed this many ns before that second begins.
const LEAD_NS: i64 = 30_000_000;

/// How long a leader that stops waits for its last mark.
const LAST_MARK_WAIT: Duration = Duration::from_millis(100);

/// Proposes time marks for as long as the member runs.
pub(crate) async fn run(handle: MemberHandle) {
    let now_ns = || handle.cluster_clock().now_ns(Instant::now());
    let mut marked_digest = handle.reader().boundary().digest;
    loop {
        if !handle.is_leader() {
            ticker::tick(Duration::from_secs(1)).await;
            continue;
        }
        let wait_ns = NS_PER_S - (now_ns() + LEAD_NS).rem_euclid(NS_PER_S);
        tokio::time::sleep(Duration::from_nanos(wait_ns.unsigned_abs())).await;

        // Users, leases and v2 keys change without a revision, and a backup must know their times, too.
        let (reader, applied) = (handle.reader(), handle.reader().boundary());
        let has_changed = applied.revision > reader.times().marked_revision()
            || applied.digest != marked_digest && reader.backup().running().is_some();
        if has_changed && handle.is_leader() {
            marked_digest = if propose_mark(&handle).await { applied.digest } else { marked_digest };
        }
    }
}

/// Proposes a time mark for the last revisions of a leader that stops. Otherwise they would get the time at which the next
/// leader begins.
pub(crate) async fn propose_last_mark(handle: &MemberHandle) {
    if handle.is_leader() && handle.reader().revision() > handle.reader().times().marked_revision() {
        let _ = tokio::time::timeout(LAST_MARK_WAIT, propose_mark(handle)).await;
    }
}

async fn propose_mark(handle: &MemberHandle) -> bool {
    let mark = TimeMark { unix_s: handle.cluster_clock().now_ns(Instant::now()) / NS_PER_S, ..TimeMark::default() };
    handle.propose(None, Operation::TimeMark(mark)).await.is_ok()
}
