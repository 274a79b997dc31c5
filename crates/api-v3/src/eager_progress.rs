//! Speeds up consistent reads in Kubernetes with extra progress notifications, which the client has not requested.
//!
//! For a consistent read, the Kubernetes API server reads the current revision, and waits until its watch has reached
//! that revision. To learn the watch's revision, it sends a progress request. But it pauses for 100 ms after each such
//! request, so a read that arrives during the pause would have to wait until the pause ends.
//!
//! This module detects a client that sends progress requests in this rhythm, and gives its stream extra notifications
//! during each pause. After the pause they are not needed, because the API server can send a new request at once.
//!
//! During the pause, a timer makes the stream ask the store's watch hub which revision its watchers have reached. Each
//! such query is called a check. The reads themselves cannot trigger the checks, because the API server sends most of
//! its reads to other members. While the API server serves no reads, no timer runs and the checks cost nothing.
//!
//! The result of a check is sent to each watcher under its own watch id, so a client cannot mistake it for the reply to
//! a progress request. It looks like a periodic notification for `progress_notify`, and the API lets the server choose
//! how often to send those.
//!
//! Only clients that use Go's gRPC library, as the API server does, get extra notifications. This excludes Quorate's
//! gRPC proxy, which would forward them to all clients that share a watch. The proxy of release 0.2.0 could even send a
//! client a notification that is older than the events that the client has already received.

use quorate_api_core::periodic_timer;
use std::collections::BTreeSet;
use std::task::Context;
use std::time::{Duration, Instant};
use tokio::time::Interval;

/// Time between two checks. In a check, the stream asks the store's watch hub which revision its watchers have reached,
/// and may send the answer as an extra progress notification.
const CHECK_PERIOD: Duration = Duration::from_millis(5);

/// Number of checks (queries to the watch hub) that follow one progress request of the client. Each check can produce
/// one extra progress notification.
///
/// At one check per `CHECK_PERIOD`, the checks last 150 ms. This covers the 100 ms for which the Kubernetes API server
/// pauses after a progress request, plus 50 ms in case the pause ends late.
const CHECKS_PER_REQUEST: u32 = 30;

/// A progress request counts as rapid if it follows the previous one within this time. The requests of a client that
/// polls once a second do not count.
const RAPID_GAP_MAX: Duration = Duration::from_millis(250);

/// Number of rapid progress requests (see `RAPID_GAP_MAX`) that a client must send before its stream gets extra
/// progress notifications.
const RAPID_REQUESTS_MIN: u32 = 2;

/// If a client sends no progress request for longer than this, its count of rapid requests is reset to 0.
const IDLE_GAP_MAX: Duration = Duration::from_secs(10);

/// A stream with more watchers than this gets no extra progress notifications. They would cost too much, because each
/// watcher needs a response of its own.
const WATCHERS_MAX: usize = 8;

/// The recipients of a progress notification from the store's watch hub.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Recipients {
    /// The notification answers the client's progress request, and is sent once for the whole stream.
    Stream,
    /// The client has not requested the notification. It is sent to each watcher with one of these ids. The list may be
    /// empty, for example if the revision has not advanced since the previous notification.
    Watchers(Vec<i64>),
}

/// The state that decides when one watch stream gets progress notifications that its client has not requested.
#[derive(Default)]
pub(super) struct EagerProgress {
    is_go_client: bool,
    /// Ids of the watchers that asked for `progress_notify`.
    subscribers: BTreeSet<i64>,
    /// Time of the client's latest progress request.
    requested_at: Option<Instant>,
    rapid_requests: u32,
    /// Whether the client still waits for the reply to its latest progress request.
    is_reply_owed: bool,
    /// Whether `poll_check` has ever triggered a query for an extra progress notification. If it has not, every
    /// notification for the whole stream must be the reply to a progress request of the client.
    has_checked: bool,
    checks_left: u32,
    /// At each tick, the stream asks the watch hub for its revision, to send an extra progress notification. The timer
    /// is `None` while `checks_left` is 0.
    timer: Option<Interval>,
    /// The revision in the latest progress notification that the watch hub delivered for the whole stream.
    reported_revision: i64,
}

impl EagerProgress {
    /// Creates the state for a new watch stream. `user_agent` tells which gRPC library the client uses.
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

    /// Records a progress request from the client. If the client sends such requests in rapid succession, also
    /// schedules extra progress notifications for a short time after this request.
    pub(super) fn note_request(&mut self, now: Instant) {
        match self.requested_at.replace(now).map(|previous| now - previous) {
            Some(gap) if gap <= RAPID_GAP_MAX => self.rapid_requests = self.rapid_requests.saturating_add(1),
            Some(gap) if gap <= IDLE_GAP_MAX => {}
            _ => self.rapid_requests = 0,
        }
        self.is_reply_owed = true;
        self.checks_left = if self.rapid_requests >= RAPID_REQUESTS_MIN { CHECKS_PER_REQUEST } else { 0 };
    }

    /// Returns whether a check is due: the stream must then ask the watch hub for an extra progress notification. Also
    /// arranges to wake the task for the next check, if there is one. `watchers` is the stream's number of watchers.
    pub(super) fn poll_check(&mut self, cx: &mut Context<'_>, watchers: usize) -> bool {
        if !self.serves(watchers) {
            self.checks_left = 0;
        }

        let mut is_due = false;
        while self.checks_left > 0
            && self.timer.get_or_insert_with(|| periodic_timer(CHECK_PERIOD)).poll_tick(cx).is_ready()
        {
            self.checks_left -= 1;
            is_due = true;
        }
        if self.checks_left == 0 {
            self.timer = None;
        }
        self.has_checked |= is_due;
        is_due
    }

    /// Returns the recipients of a progress notification for `revision`. `watchers` is the stream's number of watchers.
    pub(super) fn recipients(&mut self, revision: i64, watchers: usize) -> Recipients {
        let has_moved = std::mem::replace(&mut self.reported_revision, revision) < revision;
        if std::mem::take(&mut self.is_reply_owed) || !self.has_checked {
            return Recipients::Stream;
        }

        // Test again whether the stream qualifies for extra notifications. The watch hub may have answered with a
        // delay, and the client may have created more watchers in the meantime.
        let is_wanted = has_moved && self.serves(watchers);
        Recipients::Watchers(if is_wanted { self.subscribers.iter().copied().collect() } else { Vec::new() })
    }

    /// Returns whether the stream qualifies for extra progress notifications. Its client must use Go's gRPC library, it
    /// must have 1 to `WATCHERS_MAX` watchers, and all of them must have asked for `progress_notify`.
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
