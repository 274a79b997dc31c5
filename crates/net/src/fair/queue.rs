//! Weighted fair queueing of items in flows.
//!
//! A virtual clock counts the work that each busy flow would have got if all were served at once. The next item is the
//! one that would finish first on that clock. So a light item overtakes the heavy ones of other flows, and a flow that
//! queues much delays only itself.

use std::collections::BTreeMap;

/// Maximum number of empty flows that are remembered, beyond one for each busy flow.
const IDLE_FLOWS_MAX: usize = 1_024;

/// Names an item for as long as it waits. Within a flow, the lowest ticket is served first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket(i64);

/// A queue with one flow of items for each key.
#[derive(Debug)]
pub struct FairQueue<K, T> {
    /// A flow stays here when it is empty, so that it cannot shed its debt by queueing one item at a time.
    flows: BTreeMap<K, Flow<T>>,
    /// The flows that have items, by the time at which the first of them would finish.
    order: BTreeMap<(u64, Ticket), K>,
    /// The same flows, by how long they have gone without service.
    rotation: BTreeMap<u64, K>,
    now: u64,
    tickets: i64,
    length: usize,
}

#[derive(Debug)]
struct Flow<T> {
    /// The time up to which the flow has been served.
    served: u64,
    /// The work of the last item beyond its estimate. The next item is expected to cost as much.
    surcharge: u64,
    /// The flow's key in `rotation`, while it has items.
    position: Option<u64>,
    items: BTreeMap<Ticket, (u64, T)>,
}

impl<T> Flow<T> {
    fn finish(&self) -> Option<(u64, Ticket)> {
        self.items.first_key_value().map(|(&ticket, (work, _))| (self.served + self.surcharge + work, ticket))
    }
}

impl<K, T> Default for FairQueue<K, T> {
    fn default() -> Self {
        let (flows, order, rotation) = Default::default();
        Self { flows, order, rotation, now: 0, tickets: 0, length: 0 }
    }
}

impl<K: Ord + Clone, T> FairQueue<K, T> {
    /// Returns the number of items in all flows.
    pub fn len(&self) -> usize {
        self.length
    }

    pub fn is_empty(&self) -> bool {
        self.length == 0
    }

    /// Adds an item that will cost `work` to the end of a flow.
    pub fn push(&mut self, key: &K, work: u64, item: T) -> Ticket {
        self.tickets += 1;
        self.insert(key, Ticket(self.tickets), work, item)
    }

    /// Adds an item to the front of a flow.
    pub fn push_front(&mut self, key: &K, work: u64, item: T) -> Ticket {
        self.tickets += 1;
        self.insert(key, Ticket(-self.tickets), work, item)
    }

    fn insert(&mut self, key: &K, ticket: Ticket, work: u64, item: T) -> Ticket {
        if self.is_empty() || self.flows.len() > 2 * self.order.len() + IDLE_FLOWS_MAX {
            self.flows.retain(|_, flow| !flow.items.is_empty());
        }

        // A flow saves up nothing while it is idle.
        let idle = Flow { served: 0, surcharge: 0, position: None, items: BTreeMap::new() };
        let flow = self.flows.entry(key.clone()).or_insert(idle);
        if flow.items.is_empty() {
            flow.served = flow.served.max(self.now);
        }
        self.edit(key, |flow| flow.items.insert(ticket, (work, item)));
        ticket
    }

    /// Returns the first item of each flow, in the order in which they are due.
    pub fn heads(&self) -> impl Iterator<Item = (&K, &T)> {
        self.order.iter().map(|((_, ticket), key)| (key, &self.flows[key].items[ticket].1))
    }

    /// Returns the first item of the flow that has gone without service for the longest time.
    pub(super) fn longest_waiting(&self) -> Option<(&K, &T)> {
        let (_, key) = self.rotation.first_key_value()?;
        self.flows[key].items.first_key_value().map(|(_, (_, item))| (key, item))
    }

    /// Takes the item that is due.
    pub fn pop(&mut self) -> Option<(K, T)> {
        self.pop_where(|_| true)
    }

    /// Takes the item that is due, but passes over the flows whose first item is not ready.
    pub fn pop_where(&mut self, is_ready: impl Fn(&T) -> bool) -> Option<(K, T)> {
        let key = self.heads().find(|(_, item)| is_ready(item))?.0.clone();
        self.pop_from(&key).map(|item| (key, item))
    }

    /// Takes the first item of a flow, whether or not it is due.
    pub(super) fn pop_from(&mut self, key: &K) -> Option<T> {
        let busy_flows = self.order.len() as u64;
        self.rotation.remove(&self.flows.get_mut(key)?.position.take()?);
        let (work, item) = self.edit(key, |flow| {
            let (_, (work, item)) = flow.items.pop_first()?;
            flow.served += work;
            Some((work, item))
        })?;

        self.now += work.div_ceil(busy_flows);
        Some(item)
    }

    /// Charges a flow for work that its last item did beyond the estimate.
    pub fn charge(&mut self, key: &K, work: u64) {
        let is_idle = self.edit(key, |flow| {
            (flow.served, flow.surcharge) = (flow.served + work, work);
            Some(flow.items.is_empty())
        });
        self.now += work / (self.order.len() as u64 + u64::from(is_idle != Some(false)));
    }

    /// Removes an item without serving it. Returns `None` if it is no longer queued.
    pub fn remove(&mut self, key: &K, ticket: Ticket) -> Option<T> {
        self.edit(key, |flow| flow.items.remove(&ticket)).map(|(_, item)| item)
    }

    /// Removes the newest item of the longest flow without serving it.
    pub fn shed(&mut self) -> Option<(K, T)> {
        let key = self.flows.iter().max_by_key(|(_, flow)| flow.items.len())?.0.clone();
        let (_, (_, item)) = self.edit(&key, |flow| flow.items.pop_last())?;
        Some((key, item))
    }

    /// Changes a flow, and keeps `order`, `rotation` and `length` true.
    fn edit<R>(&mut self, key: &K, change: impl FnOnce(&mut Flow<T>) -> Option<R>) -> Option<R> {
        let flow = self.flows.get_mut(key)?;
        let (before, others) = (flow.finish(), self.length - flow.items.len());
        let result = change(flow);

        self.length = others + flow.items.len();
        if flow.finish() != before {
            before.and_then(|finish| self.order.remove(&finish));
            self.order.extend(flow.finish().map(|finish| (finish, key.clone())));
        }

        if flow.items.is_empty() {
            flow.position.take().and_then(|position| self.rotation.remove(&position));
        } else if flow.position.is_none() {
            let last = self.rotation.last_key_value().map_or(0, |(position, _)| position + 1);
            self.rotation.insert(*flow.position.insert(last), key.clone());
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn served(queue: &mut FairQueue<char, ()>, count: usize) -> String {
        std::iter::from_fn(|| queue.pop()).take(count).map(|(key, ())| key).collect()
    }

    #[test]
    fn flows_get_equal_work() {
        let mut queue = FairQueue::default();
        for (key, work) in [[('a', 300); 9], [('b', 100); 9]].concat() {
            queue.push(&key, work, ());
        }
        assert_eq!(served(&mut queue, 8), "bbabbbab");
    }

    #[test]
    fn a_light_flow_overtakes_flows_that_proved_heavy() {
        let mut queue = FairQueue::default();
        for key in "abcabc".chars() {
            queue.push(&key, 10, ());
        }
        for _ in 0..3 {
            let (key, ()) = queue.pop().unwrap();
            queue.charge(&key, 9_000);
        }

        for _ in 0..100 {
            queue.push(&'z', 10, ());
            assert_eq!(served(&mut queue, 1), "z");
        }
    }

    #[test]
    fn newcomers_starve_nobody_and_are_forgotten() {
        let mut queue = FairQueue::default();
        for _ in 0..1_000 {
            queue.push(&0, 500, ());
        }
        let mut turns = 0;
        for newcomer in 1..=5_000 {
            queue.push(&newcomer, 100, ());
            while queue.pop().unwrap().0 == 0 {
                turns += 1;
            }
            assert!(queue.flows.len() <= IDLE_FLOWS_MAX + 3);
        }
        assert!(turns > 990, "{turns}");
    }
}
