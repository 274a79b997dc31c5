//! A semaphore that bounds the work in progress, and admits waiting callers in a fair order.

use super::{FairQueue, Ticket};
use parking_lot::Mutex;
use std::sync::Arc;
use tokio::sync::oneshot;

/// A bound on the work in progress. A caller that needs more than the whole window runs alone.
#[derive(Debug)]
pub struct Window {
    size: u64,
    state: Arc<Mutex<State>>,
}

#[derive(Debug)]
struct State {
    free: u64,
    waiting: FairQueue<u64, Waiter>,
}

#[derive(Debug)]
struct Waiter {
    amount: u64,
    admitted: oneshot::Sender<()>,
}

/// A part of a window. Dropping it admits the next callers.
#[derive(Debug)]
pub struct Permit {
    state: Arc<Mutex<State>>,
    amount: u64,
    /// The caller's place, for as long as it may still be in the queue.
    place: Option<(u64, Ticket)>,
}

impl Window {
    pub fn new(size: u64) -> Self {
        Self { size, state: Arc::new(Mutex::new(State { free: size, waiting: FairQueue::default() })) }
    }

    /// Returns a permit if there is room and nobody waits.
    pub fn try_enter(&self, work: u64) -> Option<Permit> {
        let (amount, mut state) = (work.min(self.size), self.state.lock());
        state.free = state.free.checked_sub(amount).filter(|_| state.waiting.is_empty())?;
        Some(Permit { state: self.state.clone(), amount, place: None })
    }

    /// Waits in `line` for a permit.
    pub async fn enter(&self, line: u64, work: u64) -> Permit {
        let (amount, (admitted, turn)) = (work.min(self.size), oneshot::channel());
        let ticket = {
            let mut state = self.state.lock();
            let ticket = state.waiting.push(&line, work, Waiter { amount, admitted });
            state.admit();
            ticket
        };

        // The permit exists during the wait, so that a caller who gives up leaves the queue.
        let mut permit = Permit { state: self.state.clone(), amount, place: Some((line, ticket)) };
        turn.await.expect("a waiter leaves the queue when it is admitted, or with its permit");
        permit.place = None;
        permit
    }
}

impl State {
    fn admit(&mut self) {
        while self.waiting.heads().next().is_some_and(|(_, waiter)| waiter.amount <= self.free) {
            let (_, waiter) = self.waiting.pop().expect("a line has a head");
            self.free -= waiter.amount;
            // If the caller has just given up, its permit gives the amount back.
            let _ = waiter.admitted.send(());
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut state = self.state.lock();
        if self.place.and_then(|(line, ticket)| state.waiting.remove(&line, ticket)).is_none() {
            state.free += self.amount;
        }
        state.admit();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use futures::future::BoxFuture;

    fn queued(window: &Window, line: u64, work: u64) -> BoxFuture<'_, Permit> {
        let mut waiting = window.enter(line, work).boxed();
        assert!((&mut waiting).now_or_never().is_none(), "it has to wait");
        waiting
    }

    #[test]
    fn a_light_caller_passes_the_heavy_ones_of_all_others() {
        let window = Window::new(110);
        let _served = window.try_enter(100).unwrap();
        let _heavy: Vec<_> = (1..50).map(|line| queued(&window, line, 100)).collect();
        assert!(window.enter(50, 5).now_or_never().is_some());
    }

    #[test]
    fn a_line_that_queues_much_delays_only_itself() {
        let window = Window::new(1);
        let served = window.try_enter(100).unwrap();
        let mut own: Vec<_> = (0..10).map(|_| queued(&window, 1, 100)).collect();
        let other = queued(&window, 2, 100);

        drop(served);
        drop(own.remove(0).now_or_never().expect("it came first"));
        drop(other.now_or_never().expect("it is next"));
    }

    #[test]
    fn a_caller_that_gives_up_leaves_nothing_behind() {
        let window = Window::new(3);
        let served = window.try_enter(3).unwrap();
        let (unseen, waiting) = (queued(&window, 2, 3), queued(&window, 3, 3));

        drop((served, waiting, unseen));
        let state = window.state.lock();
        assert_eq!((state.free, state.waiting.len()), (3, 0));
    }
}
