//! Decides when a watch stream gets progress notifications that its client has not requested.
//!
//! For a consistent read, the Kubernetes API server reads the current revision, and waits until its watch has reached
//! it. It requests progress for that, but pauses for 100 ms after each request, so a read within the pause waits for its
//! end. A stream that requests progress in this rhythm therefore gets notifications during the pause. After the pause
//! the API server requests progress at once when it needs to, so a stream without readers has no timer and no cost.
//!
//! A timer triggers the notifications, because reads cannot: the client spreads its reads over all members, and most
//! of them never reach the member that serves the watch.
//!
//! Only clients of Go's gRPC library get notifications, as the API server is one. A proxy would otherwise pass them to all
//! clients that share a watch, and the proxy of release 0.2.0 can pass on progress that is older than a client's events.
//!
//! The hub alone decides which revision a stream has reached. This module only makes further requests to it. Their
//! results carry the id of each watcher, like the periodic notifications of `progress_notify`, whose rate the API leaves
//! to the server. So a client cannot mistake one for the reply to its own request.

use crate::request::every;
use std::collections::BTreeSet;
use std::task::Context;
use std::time::{Duration, Instant};
use tokio::time::Interval;

/// Time between two checks of a stream's progress.
const CHECK_PERIOD: Duration = Duration::from_millis(5);

/// Number of checks after each request. They cover the API server's pause, even if its timer is 50 ms late.
const CHECKS_PER_REQUEST: u32 = 30;

/// A request is rapid if it follows the previous one within this time. A client that polls each second is not rapid.
const RAPID_GAP_MAX: Duration = Duration::from_millis(250);

/// Number of rapid requests that a stream must make before it gets notifications.
const RAPID_REQUESTS_MIN: u32 = 2;

/// A stream's rapid requests are forgotten after this time without any request.
const IDLE_GAP_MAX: Duration = Duration::from_secs(10);

/// A stream with more watchers gets no notifications, because each watcher needs a response of its own.
const WATCHERS_MAX: usize = 8;

/// The recipients of a revision that all watchers of the stream have reached.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Recipients {
    /// The revision is the reply to the client's request.
    Stream,
    /// Each of these watchers gets a notification. The list is empty if the revision has not moved.
    Watchers(Vec<i64>),
}

/// The state of one watch stream.
#[derive(Default)]
pub(super) struct EagerProgress {
    is_go_client: bool,
    /// Ids of the watchers that asked for `progress_notify`.
    subscribers: BTreeSet<i64>,
    /// Time of the client's latest progress request.
    requested_at: Option<Instant>,
    rapid_requests: u32,
    /// Whether the client's latest progress request has no reply yet.
    is_reply_owed: bool,
    /// Whether a check was ever due. Until then, all progress from the hub is a reply to the client.
    has_checked: bool,
    checks_left: u32,
    /// The timer of the checks. It exists only while checks are left.
    timer: Option<Interval>,
    /// The latest revision that the stream was told.
    reported_revision: i64,
}

impl EagerProgress {
    /// Creates the state of a stream whose client names itself with this `User-Agent`.
    pub(super) fn new(user_agent: &str) -> Self {
        Self { is_go_client: user_agent.contains("grpc-go/"), ..Self::default() }
    }

    /// Records a watcher that asked for `progress_notify`.
    pub(super) fn subscribe(&mut self, watch_id: i64) {
        self.subscribers.insert(watch_id);
    }

    /// Forgets a watcher that has ended.
    pub(super) fn forget(&mut self, watch_id: i64) {
        self.subscribers.remove(&watch_id);
    }

    /// Records a progress request of the client, and schedules the checks that follow it.
    pub(super) fn note_request(&mut self, now: Instant) {
        match self.requested_at.replace(now).map(|previous| now - previous) {
            Some(gap) if gap <= RAPID_GAP_MAX => self.rapid_requests = self.rapid_requests.saturating_add(1),
            Some(gap) if gap <= IDLE_GAP_MAX => {}
            _ => self.rapid_requests = 0,
        }
        self.is_reply_owed = true;
        self.checks_left = if self.rapid_requests >= RAPID_REQUESTS_MIN { CHECKS_PER_REQUEST } else { 0 };
    }

    /// Returns whether the stream, which has `watchers` watchers, must request progress from the hub now. Wakes the
    /// task when the next check is due.
    pub(super) fn poll_check(&mut self, cx: &mut Context<'_>, watchers: usize) -> bool {
        if !self.serves(watchers) {
            self.checks_left = 0;
        }

        let mut is_due = false;
        while self.checks_left > 0 && self.timer.get_or_insert_with(|| every(CHECK_PERIOD)).poll_tick(cx).is_ready() {
            self.checks_left -= 1;
            is_due = true;
        }
        if self.checks_left == 0 {
            self.timer = None;
        }
        self.has_checked |= is_due;
        is_due
    }

    /// Returns who must be told that the stream, which has `watchers` watchers, has reached `revision`.
    pub(super) fn recipients(&mut self, revision: i64, watchers: usize) -> Recipients {
        let has_moved = std::mem::replace(&mut self.reported_revision, revision) < revision;
        if std::mem::take(&mut self.is_reply_owed) || !self.has_checked {
            return Recipients::Stream;
        }

        // The hub may have delayed the result of a check, and the client may have created watchers meanwhile.
        let is_wanted = has_moved && self.serves(watchers);
        Recipients::Watchers(if is_wanted { self.subscribers.iter().copied().collect() } else { Vec::new() })
    }

    /// Returns whether the stream is of a Go client and has few watchers, and all of them asked for `progress_notify`.
    fn serves(&self, watchers: usize) -> bool {
        self.is_go_client && (1..=WATCHERS_MAX).contains(&watchers) && self.subscribers.len() == watchers
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::poll_fn;
    use std::task::{Poll, Waker};

    /// Returns the state of a stream with watcher 7, whose client has requested progress at these times.
    fn requested_at(times_ms: &[u64]) -> EagerProgress {
        let (mut eager, start) = (EagerProgress::new("grpc-go/1.80.0"), Instant::now());
        eager.subscribe(7);
        for &time_ms in times_ms {
            eager.note_request(start + Duration::from_millis(time_ms));
        }
        eager
    }

    async fn next_check(eager: &mut EagerProgress) {
        poll_fn(|cx| if eager.poll_check(cx, 1) { Poll::Ready(()) } else { Poll::Pending }).await;
    }

    #[test]
    fn only_rapid_and_recent_requests_start_checks() {
        for (times_ms, checks) in [
            (&[0, 100][..], 0),
            (&[0, 100, 200], CHECKS_PER_REQUEST),
            (&[0, 1_000, 2_000, 3_000, 4_000], 0),
            (&[0, 100, 5_000, 5_100], CHECKS_PER_REQUEST),
            (&[0, 100, 200, 9_000], CHECKS_PER_REQUEST),
            (&[0, 100, 200, 11_000], 0),
        ] {
            assert_eq!(requested_at(times_ms).checks_left, checks, "{times_ms:?}");
        }
    }

    #[test]
    fn a_stream_with_an_ordinary_watcher_or_with_many_watchers_is_not_checked() {
        for (subscribers, watchers) in [(0, 0), (0, 1), (1, 2), (WATCHERS_MAX + 1, WATCHERS_MAX + 1)] {
            let mut eager = requested_at(&[0, 100, 200]);
            eager.forget(7);
            (0..subscribers).for_each(|watch_id| eager.subscribe(watch_id as i64));
            assert!(!eager.poll_check(&mut Context::from_waker(Waker::noop()), watchers));
            assert_eq!(eager.checks_left, 0, "{subscribers} of {watchers}");
        }
    }

    #[tokio::test]
    async fn checks_are_paced_and_end_without_further_requests() {
        let (mut eager, started) = (requested_at(&[0, 100, 200]), Instant::now());
        while eager.checks_left > 0 {
            next_check(&mut eager).await;
        }
        assert!(started.elapsed() >= CHECK_PERIOD * CHECKS_PER_REQUEST);
        assert!(eager.timer.is_none());
    }

    #[tokio::test]
    async fn a_request_gets_its_reply_and_watchers_get_only_new_revisions() {
        let mut eager = requested_at(&[0, 100, 200]);
        next_check(&mut eager).await;
        assert_eq!(eager.recipients(5, 1), Recipients::Stream);
        assert_eq!(eager.recipients(5, 1), Recipients::Watchers(vec![]));
        assert_eq!(eager.recipients(6, 1), Recipients::Watchers(vec![7]));
        assert_eq!(eager.recipients(7, 2), Recipients::Watchers(vec![]), "an ordinary watcher has joined");

        eager.note_request(Instant::now() + Duration::from_secs(1));
        assert_eq!(eager.recipients(7, 1), Recipients::Stream);
    }
}
