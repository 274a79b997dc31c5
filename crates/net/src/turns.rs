//! Round-robin fair queueing of expensive work between the connections of a client thread.
//!
//! A client thread runs its tasks in the order in which they became ready. If thousands of range requests are ready
//! together, and each builds its reply at once, later calls wait for seconds. So expensive work runs in rounds. A round
//! ends as soon as its work adds up to `ROUND_BYTES`. All other ready tasks run before the next round starts.
//!
//! Work is measured in reply bytes. Other work, such as decompressing or decoding a request, is converted to that unit:
//! it counts as the size of a reply that would take equally long to build.
//!
//! Until a round is used up, no caller waits, and only a counter is updated. After that, callers wait in one queue per
//! connection. A scheduler task visits the queues in round-robin order, and admits one caller at each visit. That
//! admission is called the caller's turn.
//!
//! Rounds are much shorter while one connection floods the member and another has a light load ([`crate::floods`]).

use crate::floods;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::Poll;
use tokio::sync::oneshot;

/// The size of one round: how much expensive work a thread does before it lets its other tasks run. Work is measured in
/// bytes of replies. This much work takes less than a millisecond. Smaller rounds would reduce throughput: the thread
/// polls its sockets after each round, so connections would read and write in smaller batches.
const ROUND_BYTES: u64 = 1 << 20;

/// The size of one round while one connection floods the member and another has a light load. It is much smaller than
/// `ROUND_BYTES`, so that calls on the lightly loaded connection wait less. A round then takes about as long as
/// building one piece of a long reply (see [`next_piece`]).
const CROWDED_ROUND_BYTES: u64 = 32 << 10;

/// A reply of at least this size is built only when the fair scheduler ([`next`]) allows it. A smaller reply is built at
/// once, because that costs less than the fixed overhead of a call.
pub const LARGE_BYTES: u64 = 16 << 10;

thread_local! {
    static TURNS: Arc<Turns> = Arc::default();
}

/// Returns whether this thread has used up its budget for expensive work, so that callers of [`next`] have to wait.
pub fn are_taken() -> bool {
    TURNS.with(|turns| turns.are_taken())
}

/// Waits until this thread's scheduler lets `connection` do expensive work, such as building a large reply. After the
/// wait, do the work and report its size to [`made`], with no `await` in between.
pub fn next(connection: u32) -> impl Future<Output = ()> + Send + use<> {
    TURNS.with(|turns| turns.next(connection))
}

/// Like [`next`], but for a long reply that is built in several pieces.
///
/// Set `is_begun` for each piece after the first. It puts the caller at the front of its connection's queue. Finishing
/// a half-built reply comes first, because that reply occupies memory and is of no use to the client yet.
pub fn next_piece(connection: u32, is_begun: bool) -> impl Future<Output = ()> + Send + use<> {
    TURNS.with(|turns| turns.next_in_line(connection, is_begun))
}

/// Charges finished work to this thread's budget for expensive work. `bytes` is the size of the reply that was built,
/// or of a reply that would take equally long to build.
pub fn made(bytes: u64) {
    TURNS.with(|turns| turns.made(bytes));
}

/// The scheduler state of one thread.
#[derive(Debug, Default)]
struct Turns {
    /// Work that was done since the scheduler last found all queues empty, in bytes.
    made: AtomicU64,
    lines: Mutex<Lines>,
}

#[derive(Debug, Default)]
struct Lines {
    /// The queues of waiting callers, by connection number. Empty queues are removed. The queues need no size limit,
    /// because [`crate::load`] limits the number of calls in progress.
    waiting: BTreeMap<u32, VecDeque<oneshot::Sender<()>>>,
    /// The connection whose caller the scheduler admitted last. The round-robin order continues after it.
    last: u32,
    /// Whether the scheduler task is running.
    is_served: bool,
}

impl Lines {
    /// Removes and returns the first caller of the next connection in round-robin order.
    fn next(&mut self) -> Option<oneshot::Sender<()>> {
        let after_last = self.waiting.range((Excluded(self.last), Unbounded)).next();
        self.last = *after_last.or_else(|| self.waiting.first_key_value())?.0;

        let line = self.waiting.get_mut(&self.last)?;
        let caller = line.pop_front();
        debug_assert!(caller.is_some(), "empty queues are removed");
        if line.is_empty() {
            self.waiting.remove(&self.last);
        }
        caller
    }
}

impl Turns {
    fn are_taken(&self) -> bool {
        is_whole_round(self.made.load(Relaxed))
    }

    fn next(self: &Arc<Self>, connection: u32) -> impl Future<Output = ()> + Send + use<> {
        self.next_in_line(connection, false)
    }

    /// Waits until the scheduler admits the caller. If `is_begun` is set, the caller goes to the front of its
    /// connection's queue, because its half-built reply already occupies memory.
    fn next_in_line(self: &Arc<Self>, connection: u32, is_begun: bool) -> impl Future<Output = ()> + Send + use<> {
        let turn = self.are_taken().then(|| self.line_up(connection, is_begun));
        async move {
            if let Some(turn) = turn {
                // This fails only if the scheduler task is dropped, which happens only when the process exits.
                let _ = turn.await;
            }
        }
    }

    fn made(&self, bytes: u64) {
        self.made.fetch_add(bytes, Relaxed);
    }

    /// Queues a caller, and starts the scheduler task if it is not running.
    fn line_up(self: &Arc<Self>, connection: u32, is_begun: bool) -> oneshot::Receiver<()> {
        let (caller, turn) = oneshot::channel();
        let mut lines = self.lines.lock();
        let line = lines.waiting.entry(connection).or_default();
        if is_begun {
            line.push_front(caller);
        } else {
            line.push_back(caller);
        }

        if !std::mem::replace(&mut lines.is_served, true) {
            tokio::spawn(self.clone().serve());
        }
        turn
    }

    /// Runs the scheduler task until all queues are empty. It admits waiting callers until their work fills one round
    /// (see `is_whole_round`), lets the thread's other tasks run, and repeats.
    async fn serve(self: Arc<Self>) {
        loop {
            // Let all ready tasks run first, including those that new data on the sockets wakes.
            tokio::task::yield_now().await;
            if floods::is_crowded() {
                // One connection floods the member while another has a light load. Yield again, so that a newly arrived
                // call runs before the next round of expensive work. Such a call passes through several tasks, each of
                // which wakes the next, and a single yield would run only the first of them.
                tokio::task::yield_now().await;
            }

            let before = self.made.load(Relaxed);
            while !is_whole_round(self.made.load(Relaxed) - before) {
                if !self.let_one_in() {
                    return;
                }
                yield_to_woken().await;
            }
        }
    }

    /// Wakes the next waiting caller. If there is none, resets the scheduler and returns false.
    fn let_one_in(&self) -> bool {
        let mut lines = self.lines.lock();
        while let Some(caller) = lines.next() {
            // Skip callers that have stopped waiting.
            if caller.send(()).is_ok() {
                return true;
            }
        }

        lines.is_served = false;
        self.made.store(0, Relaxed);
        false
    }
}

fn is_whole_round(bytes: u64) -> bool {
    bytes >= ROUND_BYTES || (bytes >= CROWDED_ROUND_BYTES && floods::is_crowded())
}

/// Yields to the tasks that are already woken. Unlike `yield_now`, it does not wait for a poll of the sockets.
async fn yield_to_woken() {
    let mut has_yielded = false;
    std::future::poll_fn(|cx| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use std::pin::pin;

    const ANSWER_BYTES: u64 = ROUND_BYTES / 4 * 3;

    /// Starts one caller for each element of `connections`, all ready at once, and each builds one reply. Returns the
    /// connections in the order in which they were served, and the largest number of replies that were built while
    /// another task waited for the thread.
    async fn make(turns: &Arc<Turns>, connections: &[u32]) -> (Vec<u32>, usize) {
        let made = Arc::<Mutex<Vec<u32>>>::default();
        for &connection in connections {
            let (turns, made) = (turns.clone(), made.clone());
            tokio::spawn(async move {
                turns.next(connection).await;
                made.lock().push(connection);
                turns.made(ANSWER_BYTES);
            });
        }

        let (mut seen, mut most) = (0, 0);
        while seen < connections.len() {
            tokio::task::yield_now().await;
            let now = made.lock().len();
            most = most.max(now - seen);
            seen = now;
        }
        (std::mem::take(&mut *made.lock()), most)
    }

    /// Without rounds, a thread would build all large replies of one client in a row, and block other calls for
    /// seconds.
    #[tokio::test]
    async fn others_run_after_each_round() {
        let (made, most) = make(&Arc::default(), &[1; 1_000]).await;
        assert_eq!((made.len(), most), (1_000, 2), "the second goes beyond a round");
    }

    #[tokio::test]
    async fn connections_take_turns() {
        let (made, _) = make(&Arc::default(), &[1, 1, 1, 1, 1, 1, 1, 3, 2, 2]).await;
        assert_eq!(made, [1, 1, 1, 2, 3, 1, 2, 1, 1, 1], "two before anybody waits");
    }

    #[tokio::test]
    async fn no_caller_waits_until_a_round_is_used_up() {
        let turns = Arc::<Turns>::default();
        for _ in 0..2 {
            assert!(turns.next(1).now_or_never().is_some());
            turns.made(ROUND_BYTES / 2);
        }
        assert!(turns.next(1).now_or_never().is_none(), "a round is made");

        let mut gone = Box::pin(turns.next(1));
        assert!(gone.as_mut().now_or_never().is_none());
        drop(gone);
        let mut waiting = pin!(turns.next(1));
        assert!(waiting.as_mut().now_or_never().is_none());
        waiting.await;

        while turns.lines.lock().is_served {
            tokio::task::yield_now().await;
        }
        assert!(turns.next(1).now_or_never().is_some(), "when nobody waits, a new round begins");
    }
}
