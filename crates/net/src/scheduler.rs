//! Shares the time of a client thread fairly between its connections.
//!
//! A thread runs its tasks in the order in which they became ready. If thousands of ranges are ready together, later
//! calls would wait for seconds. So expensive work runs in rounds, between which all other ready tasks run.
//!
//! Until a round is used up, no caller waits, and only a counter is updated. After that, callers wait for a scheduling slot
//! in a [`FairQueue`]. A connection gets no slot while its client has too many unread responses.

use crate::fair::{CALL_WORK, FairQueue};
use crate::memory::ConnectionHandle;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::Poll;
use std::time::Duration;
use tokio::sync::{Notify, oneshot};

/// The work of one round, which takes less than a millisecond. The thread polls its sockets after each round, so with
/// smaller ones it would read and write in smaller batches.
const ROUND_WORK: u64 = 1 << 20;

/// A smaller reply needs no slot, because it costs little more than the call itself.
pub const LARGE_BYTES: u64 = 16 << 10;

/// The pause of the scheduler while all waiting callers wait for their clients to read.
const BACKPRESSURE_POLL_INTERVAL: Duration = Duration::from_millis(5);

thread_local! {
    static SCHEDULER: Arc<Scheduler> = Arc::default();
}

/// Returns whether this thread's round is used up, so that callers of [`acquire_slot`] have to wait.
pub fn is_saturated() -> bool {
    SCHEDULER.with(|scheduler| scheduler.is_saturated())
}

/// Waits for a scheduling slot. Then do the work and report it to [`record_work`], with no `await` in between.
pub fn acquire_slot(connection: &ConnectionHandle) -> impl Future<Output = ()> + Send + use<> {
    acquire_chunk_slot(connection, false)
}

/// Works like [`acquire_slot`]. A caller whose reply `is_begun` goes to the front of its connection's queue, because a half-built
/// reply occupies memory and is of no use to the client yet.
pub fn acquire_chunk_slot(connection: &ConnectionHandle, is_begun: bool) -> impl Future<Output = ()> + Send + use<> {
    let slot = SCHEDULER.with(|scheduler| scheduler.is_saturated().then(|| scheduler.enqueue(connection, is_begun)));
    async move {
        if let Some(slot) = slot {
            // This fails only if the scheduler's task is dropped, which happens when the process exits.
            let _ = slot.await;
        }
    }
}

/// Reports work that this thread has done, in the unit of [`crate::fair`].
pub fn record_work(work: u64) {
    SCHEDULER.with(|scheduler| scheduler.work_done.fetch_add(work, Relaxed));
}

/// The scheduler of one thread.
#[derive(Debug, Default)]
struct Scheduler {
    /// The work that was done since the scheduler last found nobody waiting.
    work_done: AtomicU64,
    queue: Mutex<Queue>,
    arrived: Notify,
}

#[derive(Debug, Default)]
struct Queue {
    /// The memory budget bounds this queue, because it counts each call.
    waiting: FairQueue<u32, (ConnectionHandle, oneshot::Sender<()>)>,
    /// Whether the scheduler's task is running.
    is_running: bool,
}

impl Scheduler {
    fn is_saturated(&self) -> bool {
        self.work_done.load(Relaxed) >= ROUND_WORK
    }

    /// Queues a caller, and starts the scheduler's task if it is not running.
    fn enqueue(self: &Arc<Self>, connection: &ConnectionHandle, is_begun: bool) -> oneshot::Receiver<()> {
        let (caller, slot) = oneshot::channel();
        let mut queue = self.queue.lock();
        let push = if is_begun { FairQueue::push_front } else { FairQueue::push };
        push(&mut queue.waiting, &connection.number(), CALL_WORK, (connection.clone(), caller));

        self.arrived.notify_one();
        if !std::mem::replace(&mut queue.is_running, true) {
            tokio::spawn(self.clone().serve());
        }
        slot
    }

    /// Grants slots, round after round, until no caller waits.
    async fn serve(self: Arc<Self>) {
        loop {
            // A new call passes through several tasks, each of which wakes the next. One yield would run only the first.
            tokio::task::yield_now().await;
            tokio::task::yield_now().await;

            let round_end = self.work_done.load(Relaxed) + ROUND_WORK;
            while self.work_done.load(Relaxed) < round_end {
                if self.grant_slot().await {
                    continue;
                }
                if self.stop_if_idle() {
                    return;
                }
                let _ = tokio::time::timeout(BACKPRESSURE_POLL_INTERVAL, self.arrived.notified()).await;
            }
        }
    }

    /// Lets the next caller work, and charges its connection. Returns false if no caller is ready.
    async fn grant_slot(&self) -> bool {
        let next = self.queue.lock().waiting.pop_where(|(connection, _)| !connection.is_backpressured());
        let Some((flow, (_, caller))) = next else { return false };

        if caller.send(()).is_ok() {
            let before = self.work_done.load(Relaxed);
            yield_to_woken().await;
            self.queue.lock().waiting.charge(&flow, self.work_done.load(Relaxed) - before);
        }
        true
    }

    /// If no caller waits, resets the round so that callers need no slot. Returns whether it did.
    fn stop_if_idle(&self) -> bool {
        let mut queue = self.queue.lock();
        queue.is_running = !queue.waiting.is_empty();
        if !queue.is_running {
            self.work_done.store(0, Relaxed);
        }
        !queue.is_running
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
    use crate::memory::MemoryPool;
    use futures::FutureExt;

    /// Starts a caller for each element of `callers`, which names its connection. Returns the order in which they worked,
    /// and the most of them that did so while another task waited for the thread.
    async fn make(callers: &[usize]) -> (Vec<usize>, usize) {
        let (memory_pool, order) = (MemoryPool::new(), Arc::<Mutex<Vec<usize>>>::default());
        let open = [(); 4].map(|()| memory_pool.open(None));
        for &number in callers {
            let (connection, order) = (open[number].connection().clone(), order.clone());
            tokio::spawn(async move {
                acquire_slot(&connection).await;
                order.lock().push(number);
                record_work(ROUND_WORK / 4 * 3);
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
        let connection = MemoryPool::new().unattributed();
        for _ in 0..2 {
            assert!(acquire_slot(&connection).now_or_never().is_some());
            record_work(ROUND_WORK / 2);
        }
        assert!(acquire_slot(&connection).now_or_never().is_none(), "a round is made");
        acquire_slot(&connection).await;

        while SCHEDULER.with(|scheduler| scheduler.queue.lock().is_running) {
            tokio::task::yield_now().await;
        }
        assert!(acquire_slot(&connection).now_or_never().is_some(), "when nobody waits, a new round begins");
    }
}
