//! A semaphore that bounds the work in progress, and admits waiting callers in a fair order.
//!
//! The fair order alone would let a trickle of light callers overtake a heavy one for minutes, because the window never
//! drains. So overtaking is bounded, as in a phase-fair lock. A *round* ends when as much work has finished as was in
//! progress at its start. The flow that has waited longest is then next, and its admission starts another round.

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
    size: u64,
    used: u64,
    /// The work that must still finish in this round.
    round: u64,
    /// Whether the round is over, so that nobody may overtake the flow that has waited longest.
    is_overdue: bool,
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
    /// The caller's flow and ticket, for as long as it may still be in the queue.
    queued_as: Option<(u64, Ticket)>,
}

impl Window {
    pub fn new(size: u64) -> Self {
        let state = State { size, used: 0, round: 0, is_overdue: false, waiting: FairQueue::default() };
        Self { size, state: Arc::new(Mutex::new(state)) }
    }

    /// Returns a permit if the work fits into the window and no caller waits.
    pub fn try_enter(&self, work: u64) -> Option<Permit> {
        let (amount, mut state) = (work.min(self.size), self.state.lock());
        if !state.waiting.is_empty() || state.used + amount > self.size {
            return None;
        }
        state.used += amount;
        Some(Permit { state: self.state.clone(), amount, queued_as: None })
    }

    /// Waits in `flow` for a permit.
    pub async fn enter(&self, flow: u64, work: u64) -> Permit {
        let (amount, (admitted, admission)) = (work.min(self.size), oneshot::channel());
        let ticket = {
            let mut state = self.state.lock();
            if state.waiting.is_empty() {
                state.start_round();
            }
            let ticket = state.waiting.push(&flow, work, Waiter { amount, admitted });
            state.admit();
            ticket
        };

        // The permit exists during the wait, so that a caller who gives up leaves the queue.
        let mut permit = Permit { state: self.state.clone(), amount, queued_as: Some((flow, ticket)) };
        admission.await.expect("a waiter leaves the queue when it is admitted, or with its permit");
        permit.queued_as = None;
        permit
    }
}

impl State {
    fn start_round(&mut self) {
        (self.round, self.is_overdue) = (self.used, false);
    }

    fn admit(&mut self) {
        // The fair order comes first even at the end of a round, so that light callers run between two heavy ones.
        self.fill();
        if self.round == 0 && !self.is_overdue {
            self.is_overdue = true;
            self.fill();
        }
    }

    /// Admits callers until the next one does not fit.
    fn fill(&mut self) {
        while let Some(longest @ (&longest_flow, _)) = self.waiting.longest_waiting() {
            let (&flow, waiter) =
                if self.is_overdue { longest } else { self.waiting.heads().next().unwrap_or(longest) };
            if self.used + waiter.amount > self.size {
                return;
            }

            let waiter = self.waiting.pop_from(&flow).expect("the line has a head");
            self.used += waiter.amount;
            if flow == longest_flow {
                self.start_round();
            }
            // If the caller has just given up, its permit gives the amount back.
            let _ = waiter.admitted.send(());
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut state = self.state.lock();
        if self.queued_as.and_then(|(flow, ticket)| state.waiting.remove(&flow, ticket)).is_none() {
            state.used -= self.amount;
            state.round = state.round.saturating_sub(self.amount);
        }
        state.admit();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use futures::future::BoxFuture;
    use std::collections::VecDeque;

    fn queued(window: &Window, flow: u64, work: u64) -> BoxFuture<'_, Permit> {
        let mut waiting = window.enter(flow, work).boxed();
        assert!((&mut waiting).now_or_never().is_none(), "it has to wait");
        waiting
    }

    #[test]
    fn a_light_caller_passes_the_heavy_ones_of_all_others() {
        let window = Window::new(110);
        let _served = window.try_enter(100).unwrap();
        let _heavy: Vec<_> = (1..50).map(|flow| queued(&window, flow, 100)).collect();
        assert!(window.enter(50, 5).now_or_never().is_some());
    }

    #[test]
    fn a_flow_that_queues_much_delays_only_itself() {
        let window = Window::new(1);
        let served = window.try_enter(100).unwrap();
        let mut own: Vec<_> = (0..10).map(|_| queued(&window, 1, 100)).collect();
        let other = queued(&window, 2, 100);

        drop(served);
        drop(own.remove(0).now_or_never().expect("it came first"));
        drop(other.now_or_never().expect("it is next"));
    }

    #[test]
    fn a_trickle_of_light_callers_does_not_starve_a_heavy_one() {
        let window = Window::new(100);
        let first = window.try_enter(1).unwrap();
        let heavy = queued(&window, 1, 1_000_000);
        let second = window.enter(2, 1).now_or_never().expect("it overtakes");

        drop(first);
        let third = queued(&window, 2, 1);
        drop(second);
        drop(heavy.now_or_never().expect("the window has drained"));
        assert!(third.now_or_never().is_some());
    }

    /// Each flow has one caller at a time, and the oldest permit ends first. Returns the flows in the order of service.
    fn saturate(window: &Window, works: &[u64], count: usize) -> Vec<usize> {
        let enter = |flow: usize| (flow, window.enter(flow as u64, works[flow]).boxed());
        let mut waiting: Vec<_> = (0..works.len()).map(enter).collect();
        let (mut running, mut served) = (VecDeque::new(), Vec::new());
        while served.len() < count {
            waiting.retain_mut(|(flow, admission)| {
                admission.now_or_never().map(|permit| running.push_back((*flow, permit))).is_none()
            });
            let (flow, _permit) = running.pop_front().expect("somebody is admitted");
            served.push(flow);
            waiting.push(enter(flow));
        }
        served
    }

    #[test]
    fn under_saturation_every_flow_is_served_and_light_ones_most() {
        let works = [[1; 20].as_slice(), &[1_000_000; 3]].concat();
        let served = saturate(&Window::new(10), &works, 1_000);
        for flow in 0..works.len() {
            assert!(served.split(|&other| other == flow).all(|others| others.len() < 100), "line {flow} starves");
        }
        assert!(served.iter().filter(|&&flow| works[flow] == 1).count() > 800);
    }

    #[test]
    fn a_caller_that_gives_up_leaves_nothing_behind() {
        let window = Window::new(3);
        let served = window.try_enter(3).unwrap();
        let (unseen, waiting) = (queued(&window, 2, 3), queued(&window, 3, 3));

        drop((served, waiting, unseen));
        let state = window.state.lock();
        assert_eq!((state.used, state.waiting.len()), (0, 0));
    }
}
