//! Shares the time of a client thread fairly between its connections.
//!
//! A thread runs its tasks in the order in which they became ready. If thousands of ranges are ready together, later
//! calls would wait for seconds. So expensive work runs in rounds, between which all other ready tasks run.
//!
//! Until a round is used up, nobody waits, and only a counter is updated. After that, callers wait for a scheduling slot, called
//! a *turn*, in a [`FairQueue`]. A connection gets no turn while the member is too far ahead of its client.

use crate::fair::{CALL_WORK, FairQueue};
use crate::load::Opened;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::Poll;
use std::time::Duration;
use tokio::sync::{Notify, oneshot};

/// The work of one round, which takes less than a millisecond. The thread polls its sockets after each round, so with
/// smaller ones it would read and write in smaller batches.
const ROUND_WORK: u64 = 1 << 20;

/// A smaller reply needs no turn, because it costs little more than the call itself.
pub const LARGE_BYTES: u64 = 16 << 10;

/// The pause of the scheduler while all waiting callers wait for their clients to read.
const READING_PAUSE: Duration = Duration::from_millis(5);

thread_local! {
    static TURNS: Arc<Turns> = Arc::default();
}

/// Returns whether this thread's round is used up, so that callers of [`next`] have to wait.
pub fn are_taken() -> bool {
    TURNS.with(|turns| turns.are_taken())
}

/// Waits for a turn. Then do the work and report it to [`made`], with no `await` in between.
pub fn next(connection: &Opened) -> impl Future<Output = ()> + Send + use<> {
    next_piece(connection, false)
}

/// Works like [`next`]. A caller whose reply `is_begun` goes to the front of its connection's line, because a half-built
/// reply occupies memory and is of no use to the client yet.
pub fn next_piece(connection: &Opened, is_begun: bool) -> impl Future<Output = ()> + Send + use<> {
    let turn = TURNS.with(|turns| turns.are_taken().then(|| turns.line_up(connection, is_begun)));
    async move {
        if let Some(turn) = turn {
            // This fails only if the scheduler's task is dropped, which happens when the process exits.
            let _ = turn.await;
        }
    }
}

/// Reports work that this thread has done, in the unit of [`crate::fair`].
pub fn made(work: u64) {
    TURNS.with(|turns| turns.made.fetch_add(work, Relaxed));
}

/// The scheduler of one thread.
#[derive(Debug, Default)]
struct Turns {
    /// The work that was done since the scheduler last found nobody waiting.
    made: AtomicU64,
    lines: Mutex<Lines>,
    arrived: Notify,
}

#[derive(Debug, Default)]
struct Lines {
    /// The memory budget bounds this queue, because it counts each call.
    waiting: FairQueue<u32, (Opened, oneshot::Sender<()>)>,
    /// Whether the scheduler's task is running.
    is_served: bool,
}

impl Turns {
    fn are_taken(&self) -> bool {
        self.made.load(Relaxed) >= ROUND_WORK
    }

    /// Queues a caller, and starts the scheduler's task if it is not running.
    fn line_up(self: &Arc<Self>, connection: &Opened, is_begun: bool) -> oneshot::Receiver<()> {
        let (caller, turn) = oneshot::channel();
        let mut lines = self.lines.lock();
        let push = if is_begun { FairQueue::push_front } else { FairQueue::push };
        push(&mut lines.waiting, &connection.number(), CALL_WORK, (connection.clone(), caller));

        self.arrived.notify_one();
        if !std::mem::replace(&mut lines.is_served, true) {
            tokio::spawn(self.clone().serve());
        }
        turn
    }

    /// Gives turns, round after round, until nobody waits.
    async fn serve(self: Arc<Self>) {
        loop {
            // A new call passes through several tasks, each of which wakes the next. One yield would run only the first.
            tokio::task::yield_now().await;
            tokio::task::yield_now().await;

            let round_end = self.made.load(Relaxed) + ROUND_WORK;
            while self.made.load(Relaxed) < round_end {
                if self.give_turn().await {
                    continue;
                }
                if self.rest() {
                    return;
                }
                let _ = tokio::time::timeout(READING_PAUSE, self.arrived.notified()).await;
            }
        }
    }

    /// Lets the next caller work, and charges its connection. Returns false if no caller is ready.
    async fn give_turn(&self) -> bool {
        let next = self.lines.lock().waiting.pop_where(|(connection, _)| !connection.awaits_reader());
        let Some((line, (_, caller))) = next else { return false };

        if caller.send(()).is_ok() {
            let before = self.made.load(Relaxed);
            yield_to_woken().await;
            self.lines.lock().waiting.charge(&line, self.made.load(Relaxed) - before);
        }
        true
    }

    /// Begins a round without turns if nobody waits, and returns whether it did.
    fn rest(&self) -> bool {
        let mut lines = self.lines.lock();
        lines.is_served = !lines.waiting.is_empty();
        if !lines.is_served {
            self.made.store(0, Relaxed);
        }
        !lines.is_served
    }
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
    use crate::load::Loads;
    use futures::FutureExt;

    /// Starts a caller for each element of `callers`, which names its connection. Returns the order in which they worked,
    /// and the most of them that did so while another task waited for the thread.
    async fn make(callers: &[usize]) -> (Vec<usize>, usize) {
        let (loads, order) = (Loads::new(), Arc::<Mutex<Vec<usize>>>::default());
        let open = [(); 4].map(|()| loads.open(None));
        for &number in callers {
            let (connection, order) = (open[number].connection().clone(), order.clone());
            tokio::spawn(async move {
                next(&connection).await;
                order.lock().push(number);
                made(ROUND_WORK / 4 * 3);
            });
        }

        let (mut seen, mut most) = (0, 0);
        while seen < callers.len() {
            tokio::task::yield_now().await;
            let now = order.lock().len();
            most = most.max(now - seen);
            seen = now;
        }
        (std::mem::take(&mut *order.lock()), most)
    }

    #[tokio::test]
    async fn others_run_after_each_round() {
        let (order, most) = make(&[1; 1_000]).await;
        assert_eq!((order.len(), most), (1_000, 2), "the second goes beyond a round");
    }

    #[tokio::test]
    async fn connections_take_turns() {
        let (order, _) = make(&[1, 1, 1, 1, 1, 1, 1, 3, 2, 2]).await;
        assert_eq!(order, [1, 1, 1, 3, 2, 1, 2, 1, 1, 1], "two before anybody waits");
    }

    #[tokio::test]
    async fn no_caller_waits_until_a_round_is_used_up() {
        let connection = Loads::new().unattributed();
        for _ in 0..2 {
            assert!(next(&connection).now_or_never().is_some());
            made(ROUND_WORK / 2);
        }
        assert!(next(&connection).now_or_never().is_none(), "a round is made");
        next(&connection).await;

        while TURNS.with(|turns| turns.lines.lock().is_served) {
            tokio::task::yield_now().await;
        }
        assert!(next(&connection).now_or_never().is_some(), "when nobody waits, a new round begins");
    }
}
