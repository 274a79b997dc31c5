//! A bounded multi-producer, single-consumer queue whose receiver sleeps as soon as the queue is empty.
//!
//! Common channel implementations spin and yield before they sleep. A member's threads pass each batch on within tens
//! of microseconds, often on few cores, so such spinning is a measurable part of the CPU time of a put.
//!
//! A sleeping receiver is always woken by the first item, and when the last sender is dropped.

use parking_lot::{Condvar, Mutex};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;

struct State<T> {
    items: VecDeque<T>,
    senders: usize,
    has_receiver: bool,
}

impl<T> State<T> {
    /// Returns whether the receiver has to wait: the queue is empty, but a sender still exists.
    fn awaits_item(&mut self) -> bool {
        self.items.is_empty() && self.senders > 0
    }
}

/// The state that both ends share. parking_lot's condition variables track their waiters, so a notification costs no
/// system call when no thread sleeps.
struct Shared<T> {
    state: Mutex<State<T>>,
    not_empty: Condvar,
    not_full: Condvar,
    items_max: usize,
}

/// The sending end of a queue. It can be cloned.
pub struct Sender<T>(Arc<Shared<T>>);

/// The receiving end of a queue. It has a single owner.
pub(crate) struct Receiver<T>(Arc<Shared<T>>);

/// A send failed because the receiver is dropped or, for `try_send`, because the queue is full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SendError;

/// The reason why no item was received.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RecvError {
    /// The queue is empty, or stayed empty until the deadline.
    Empty,
    /// The queue is empty, and all senders are dropped.
    Disconnected,
}

/// Creates a queue with a capacity of `items_max` items.
pub(crate) fn bounded<T>(items_max: usize) -> (Sender<T>, Receiver<T>) {
    let state = State { items: VecDeque::new(), senders: 1, has_receiver: true };
    let shared =
        Arc::new(Shared { state: Mutex::new(state), not_empty: Condvar::new(), not_full: Condvar::new(), items_max });
    (Sender(shared.clone()), Receiver(shared))
}

impl<T> Sender<T> {
    /// Appends an item. Blocks while the queue is full.
    pub fn send(&self, item: T) -> Result<(), SendError> {
        let mut state = self.0.state.lock();
        self.0.not_full.wait_while(&mut state, |state| state.has_receiver && state.items.len() >= self.0.items_max);
        self.put(state, item)
    }

    /// Appends an item even if the queue is full. The sender must limit the backlog by other means.
    pub fn force_send(&self, item: T) -> Result<(), SendError> {
        self.put(self.0.state.lock(), item)
    }

    /// Appends an item, or fails if the queue is full.
    pub fn try_send(&self, item: T) -> Result<(), SendError> {
        let state = self.0.state.lock();
        if state.items.len() >= self.0.items_max {
            return Err(SendError);
        }
        self.put(state, item)
    }

    fn put(&self, mut state: parking_lot::MutexGuard<'_, State<T>>, item: T) -> Result<(), SendError> {
        if !state.has_receiver {
            return Err(SendError);
        }
        state.items.push_back(item);
        drop(state);
        self.0.not_empty.notify_one();
        Ok(())
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.state.lock().senders += 1;
        Self(self.0.clone())
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.senders -= 1;
        if state.senders == 0 {
            drop(state);
            self.0.not_empty.notify_one();
        }
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.has_receiver = false;
        let left = std::mem::take(&mut state.items);
        drop(state);
        self.0.not_full.notify_all();
        drop(left);
    }
}

impl<T> Receiver<T> {
    /// Waits for an item.
    pub(crate) fn recv(&self) -> Result<T, RecvError> {
        let mut state = self.0.state.lock();
        self.0.not_empty.wait_while(&mut state, State::awaits_item);
        self.pop(&mut state)
    }

    /// Waits for an item until `deadline`.
    pub(crate) fn recv_until(&self, deadline: Instant) -> Result<T, RecvError> {
        let mut state = self.0.state.lock();
        self.0.not_empty.wait_while_until(&mut state, State::awaits_item, deadline);
        self.pop(&mut state)
    }

    /// Takes the next item without waiting.
    pub(crate) fn try_recv(&self) -> Result<T, RecvError> {
        let mut state = self.0.state.lock();
        self.pop(&mut state)
    }

    /// Returns an iterator that takes items until the queue is empty. It never waits.
    pub(crate) fn try_iter(&self) -> impl Iterator<Item = T> {
        std::iter::from_fn(|| self.try_recv().ok())
    }

    fn pop(&self, state: &mut State<T>) -> Result<T, RecvError> {
        match state.items.pop_front() {
            Some(item) => {
                self.0.not_full.notify_one();
                Ok(item)
            }
            None if state.senders == 0 => Err(RecvError::Disconnected),
            None => Err(RecvError::Empty),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_come_out_in_order_and_the_end_is_reported() {
        let (sender, receiver) = bounded(4);
        for item in 0..4 {
            sender.send(item).expect("room");
        }
        assert!(sender.try_send(4).is_err(), "full");
        sender.force_send(4).expect("it waits for no room");
        assert_eq!(receiver.try_iter().collect::<Vec<_>>(), [0, 1, 2, 3, 4]);
        assert_eq!(receiver.try_recv(), Err(RecvError::Empty));
        assert_eq!(receiver.recv_until(Instant::now()), Err(RecvError::Empty));

        let other = sender.clone();
        drop(sender);
        other.send(5).expect("a sender is left");
        drop(other);
        assert_eq!((receiver.recv(), receiver.recv()), (Ok(5), Err(RecvError::Disconnected)));
    }

    #[test]
    fn a_sender_without_a_receiver_fails() {
        let (sender, receiver) = bounded(1);
        drop(receiver);
        assert!(sender.send(1).is_err() && sender.try_send(1).is_err());
    }

    #[test]
    fn nothing_is_lost_between_threads_however_small_the_queue() {
        const ITEMS: u64 = 20_000;
        let (sender, receiver) = bounded(2);
        let writers: Vec<_> = (0..3)
            .map(|writer| {
                let sender = sender.clone();
                std::thread::spawn(move || (0..ITEMS).try_for_each(|item| sender.send((writer, item))).is_ok())
            })
            .collect();
        drop(sender);

        let mut next = [0; 3];
        while let Ok((writer, item)) = receiver.recv() {
            assert_eq!(item, next[writer]);
            next[writer] += 1;
        }
        assert_eq!(next, [ITEMS; 3]);
        assert!(writers.into_iter().all(|writer| writer.join().expect("writer")));
    }
}
