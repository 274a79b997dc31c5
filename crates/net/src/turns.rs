//! Turns at large pieces of work on a client thread: round-robin fair queueing, connection by connection.
//!
//! Work is counted in bytes of an answer that take as long to make. Inflating and decoding requests count, too.
//!
//! The clients' thread runs what is ready in the order in which it became ready. If thousands of ranges are ready together
//! and each makes its answer at once, whoever comes behind them waits for seconds. The invariant: after [`ROUND_BYTES`] of
//! answers, and the one that went beyond, everything else that is ready runs before the next is made.
//!
//! While less is made, nobody waits and nothing but a count is kept. Then callers line up, each connection in a line of its
//! own, and one task lets them in.

use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::Poll;
use tokio::sync::oneshot;

/// What is made before all others have their turn: less than a millisecond. Smaller rounds cost more than they help: each
/// ends with a look at the sockets, and connections then have less to read and write at a time.
const ROUND_BYTES: u64 = 2 << 20;

/// A smaller answer costs less than the call that asks for it.
pub const LARGE_BYTES: u64 = 16 << 10;

thread_local! {
    static TURNS: Arc<Turns> = Arc::default();
}

/// Whether large work has to wait on this thread.
pub fn are_taken() -> bool {
    TURNS.with(|turns| turns.are_taken())
}

/// Returns when a connection may do work that may be large. The caller tells [`made`] of it before it waits for anything.
pub fn next(connection: u32) -> impl Future<Output = ()> + Send + use<> {
    TURNS.with(|turns| turns.next(connection))
}

/// As [`next`], for a further piece of a message that cannot be sent without it.
pub fn next_piece(connection: u32, is_begun: bool) -> impl Future<Output = ()> + Send + use<> {
    TURNS.with(|turns| turns.next_in_line(connection, is_begun))
}

/// Counts work that was done on this thread.
pub fn made(bytes: u64) {
    TURNS.with(|turns| turns.made(bytes));
}

/// Who waits for a turn.
#[derive(Debug, Default)]
struct Turns {
    /// Bytes of answers that were made since nobody waited.
    made: AtomicU64,
    lines: Mutex<Lines>,
}

#[derive(Debug, Default)]
struct Lines {
    /// Callers by the number of their connection. No more than there are calls, and none of them is empty.
    waiting: BTreeMap<u32, VecDeque<oneshot::Sender<()>>>,
    /// The connection that had the last turn.
    last: u32,
    /// Whether a task lets them in.
    is_served: bool,
}

impl Lines {
    /// The first caller of the connection behind the last one's.
    fn next(&mut self) -> Option<oneshot::Sender<()>> {
        let behind = self.waiting.range((Excluded(self.last), Unbounded)).next();
        self.last = *behind.or_else(|| self.waiting.first_key_value())?.0;
        let line = self.waiting.get_mut(&self.last)?;
        let caller = line.pop_front();
        if line.is_empty() {
            self.waiting.remove(&self.last);
        }
        caller
    }
}

impl Turns {
    fn are_taken(&self) -> bool {
        self.made.load(Relaxed) >= ROUND_BYTES
    }

    fn next(self: &Arc<Self>, connection: u32) -> impl Future<Output = ()> + Send + use<> {
        self.next_in_line(connection, false)
    }

    /// What is begun takes memory: its rest comes before what the same connection has not begun.
    fn next_in_line(self: &Arc<Self>, connection: u32, is_begun: bool) -> impl Future<Output = ()> + Send + use<> {
        let turn = self.are_taken().then(|| self.line_up(connection, is_begun));
        async move {
            if let Some(turn) = turn {
                // The task that lets callers in ends with the process only.
                let _ = turn.await;
            }
        }
    }

    fn made(&self, bytes: u64) {
        self.made.fetch_add(bytes, Relaxed);
    }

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

    async fn serve(self: Arc<Self>) {
        loop {
            // Behind all that is ready, and what the sockets have brought meanwhile.
            tokio::task::yield_now().await;
            let before = self.made.load(Relaxed);
            while self.made.load(Relaxed) - before < ROUND_BYTES {
                if !self.let_one_in() {
                    return;
                }
                behind_the_woken().await;
            }
        }
    }

    /// Whether somebody waited.
    fn let_one_in(&self) -> bool {
        let mut lines = self.lines.lock();
        while let Some(caller) = lines.next() {
            // Whoever has gone needs no turn.
            if caller.send(()).is_ok() {
                return true;
            }
        }
        lines.is_served = false;
        self.made.store(0, Relaxed);
        false
    }
}

/// Lets those run who were woken before, without a look at the sockets.
async fn behind_the_woken() {
    let mut is_behind = false;
    std::future::poll_fn(|cx| {
        if std::mem::replace(&mut is_behind, true) {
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

    /// Callers of these connections make an answer each, all ready at the same time. Whose was made when, and how many were
    /// made at the most while somebody else waited for the thread.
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

    /// A thread that makes all large answers of one client in a row blocks every other call for seconds.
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
    async fn nobody_waits_while_little_is_made() {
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
