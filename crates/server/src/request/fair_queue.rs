//! A semaphore that serves its waiters by weighted fair queueing across connections.
//!
//! A request asks for an amount of the capacity. Its virtual finish time is `max(now, previous) + amount`, where `now`
//! is the queue's virtual time and `previous` is the finish time of the same connection's previous request. The request
//! with the earliest finish time is served first. So a light request overtakes the heavy requests of other connections,
//! and a connection that queues many requests delays only itself.

use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use tokio::sync::oneshot;

/// A semaphore that shares its capacity fairly between connections.
pub(super) struct FairQueue(Mutex<State>);

/// A request's position in the queue: its virtual finish time (as in weighted fair queueing), and a serial number that
/// breaks ties. The request with the lowest tag is served first.
type Tag = (u64, u64);

struct State {
    /// The part of the capacity that no permit holds.
    free: u64,
    /// The virtual time of weighted fair queueing. It is measured in amounts of capacity, not in seconds. When a served
    /// request finishes, `now` grows by the request's amount divided by the number of active connections.
    now: u64,
    /// Serial number of the latest request.
    serial: u64,
    /// The connections that have waiting or running requests.
    connections: HashMap<u32, Busy>,
    waiting: BTreeMap<Tag, Waiter>,
}

#[derive(Default)]
struct Busy {
    /// Number of the connection's waiting and running requests.
    requests: usize,
    /// Virtual finish time of the connection's latest request. The connection's next request gets a later finish time,
    /// and is therefore served after it.
    finish: u64,
}

struct Waiter {
    amount: u64,
    served: oneshot::Sender<()>,
}

/// A request's place in the queue while it waits, and its share of the capacity once it is served. Dropping the permit
/// releases the place or the share.
pub(super) struct Permit {
    queue: Arc<FairQueue>,
    connection: u32,
    tag: Tag,
    amount: u64,
}

impl FairQueue {
    pub(super) fn new(capacity: u64) -> Arc<Self> {
        let state = State { free: capacity, now: 0, serial: 0, connections: HashMap::new(), waiting: BTreeMap::new() };
        Arc::new(Self(Mutex::new(state)))
    }

    /// Waits until `amount` of the capacity is granted to this request. `amount` must not exceed the capacity.
    pub(super) async fn acquire(self: &Arc<Self>, connection: u32, amount: u64) -> Permit {
        let (served, turn) = oneshot::channel();
        let tag = self.0.lock().enter(connection, Waiter { amount, served });
        // Create the permit before waiting, so that dropping this future removes the request from the queue.
        let permit = Permit { queue: self.clone(), connection, tag, amount };

        turn.await.expect("a waiter leaves the queue when it is served, or with its permit");
        permit
    }
}

impl State {
    /// Queues a request, and serves it at once if it is first in the queue and its amount fits into the free capacity.
    fn enter(&mut self, connection: u32, waiter: Waiter) -> Tag {
        let busy = self.connections.entry(connection).or_default();
        busy.requests += 1;
        busy.finish = busy.finish.max(self.now) + waiter.amount;
        self.serial += 1;

        let tag = (busy.finish, self.serial);
        self.waiting.insert(tag, waiter);
        self.serve();
        tag
    }

    /// Serves waiters in the order of their virtual finish times. Stops at the first waiter that needs more than the
    /// free capacity.
    fn serve(&mut self) {
        while let Some(first) = self.waiting.first_entry().filter(|first| first.get().amount <= self.free) {
            let waiter = first.remove();
            self.free -= waiter.amount;
            // Ignore a failed send: it means that the request was cancelled while it waited. The amount is not lost,
            // because dropping the request's `Permit` adds it back to `free`.
            let _ = waiter.served.send(());
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let state = &mut *self.queue.0.lock();
        // If the request is no longer in `waiting`, it was granted its share of the capacity. Give that share back, and
        // advance the queue's virtual time (`State::now`).
        if state.waiting.remove(&self.tag).is_none() {
            state.free += self.amount;
            state.now += self.amount.div_ceil(state.connections.len() as u64);
        }

        let busy = state.connections.get_mut(&self.connection).expect("it has this request");
        busy.requests -= 1;
        if busy.requests == 0 {
            state.connections.remove(&self.connection);
        }
        state.serve();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use futures::future::BoxFuture;

    fn queued(queue: &Arc<FairQueue>, connection: u32, amount: u64) -> BoxFuture<'_, Permit> {
        let mut waiting = queue.acquire(connection, amount).boxed();
        assert!((&mut waiting).now_or_never().is_none(), "it has to wait");
        waiting
    }

    #[test]
    fn a_light_request_passes_the_heavy_ones_of_all_others() {
        let queue = FairQueue::new(110);
        let _served = queue.acquire(1, 100).now_or_never().unwrap();
        let _heavy: Vec<_> = (1..50).map(|connection| queued(&queue, connection, 100)).collect();
        assert!(queue.acquire(50, 5).now_or_never().is_some());
    }

    #[test]
    fn a_connection_that_queues_much_delays_only_itself() {
        let queue = FairQueue::new(1);
        let served = queue.acquire(1, 1).now_or_never().unwrap();
        let mut own: Vec<_> = (0..10).map(|_| queued(&queue, 1, 1)).collect();
        let other = queued(&queue, 2, 1);

        drop(served);
        drop(other.now_or_never().expect("it is next"));
        assert!(own.remove(0).now_or_never().is_some());
    }

    #[test]
    fn a_caller_that_gives_up_leaves_nothing_behind() {
        let queue = FairQueue::new(3);
        let served = queue.acquire(1, 3).now_or_never().unwrap();
        let (unseen, waiting) = (queued(&queue, 2, 3), queued(&queue, 3, 3));

        drop((served, waiting, unseen));
        let state = queue.0.lock();
        assert_eq!((state.free, state.connections.len(), state.waiting.len()), (3, 0, 0));
    }
}
