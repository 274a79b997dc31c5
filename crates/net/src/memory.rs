//! The memory budget: one bound on all that clients can make a member or proxy hold.
//!
//! A [`MemoryPermit`] travels with the bytes that it counts, and ends when the last of them is dropped. As the budget
//! fills, a connection meets three steps:
//!
//! 1. It is slowed down (backpressure). Its large requests wait in the client, and its responses are made only as fast as it reads.
//! 2. It is refused, once it would hold more than it leaves free ([`may_hold`]).
//! 3. It is closed while the budget is full: first if its client has stalled, and otherwise if it holds the most.

mod backpressure;
mod budget;
mod counted;
mod eviction;
mod stall;

pub use budget::Budget;
pub use counted::CountedBody;
pub(crate) use stall::{Direction, StallGuard};

use backpressure::ReadProgress;
use budget::BUDGET_BYTES;
use http::HeaderName;
use parking_lot::Mutex;
use stall::StallClock;
use std::any::Any;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock, Weak};
use std::task::Poll;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::task::coop::unconstrained;
use tokio::time::Instant;

/// The memory of an open HTTP/2 call. It includes small headers, a small request and a small reply.
pub(crate) const CALL_BYTES: usize = 4 << 10;
/// A smaller piece of a reply needs no permit of its own.
const SMALL_BYTES: usize = 4 << 10;
/// A part of a request up to this size needs no permit of its own.
const SMALL_REQUEST_BYTES: usize = 1 << 10;

/// The memory of a call that waits for a lock or a leader, beyond [`CALL_BYTES`].
const WAITER_BYTES: usize = 1 << 10;

/// The connection number for work that a process does on its own.
pub const NO_CONNECTION: u32 = 0;

/// The header on each HTTP/2 response of a [congested](ConnectionHandle::is_congested) connection. A server cannot tell the
/// clients of a proxy apart, so it leaves the choice among them to the proxy.
pub(crate) const CONGESTED: HeaderName = HeaderName::from_static("quorate-congested");

/// The purpose of held memory. All kinds draw on the same budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource {
    /// Open HTTP/2 calls.
    Calls,
    /// Requests, from their first byte to their outcome.
    Requests,
    /// The data that handlers keep in order to build their responses.
    Responses,
    /// Chunks of responses that were passed to the connection. They are freed as soon as the client reads them.
    Buffers,
    /// Watchers and their keys.
    Watchers,
    /// Calls that wait for a lock or a leader.
    Waiters,
}

impl Resource {
    const ALL: [Self; 6] = [Self::Calls, Self::Requests, Self::Responses, Self::Buffers, Self::Watchers, Self::Waiters];

    /// Returns the reason for closing a connection that holds mostly this.
    fn eviction_reason(self) -> &'static str {
        match self {
            Self::Calls | Self::Waiters => "its calls leave no room for those of others",
            Self::Requests => "requests that it began and did not finish leave no room for others",
            Self::Watchers => "its watchers leave no room for those of others",
            Self::Responses | Self::Buffers => "its client does not take its answers",
        }
    }
}

/// The priority of a request when the budget is nearly used up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Priority {
    /// A client's reads and writes.
    Ordinary,
    /// Administration, leases and membership, for which the last sixteenth is reserved.
    Vital,
}

/// Returns whether a connection may hold `own` of a bound, if all together then hold `taken`. It may hold as much as
/// remains free. So one connection can take half of the bound, and two greedy ones converge to a third each.
pub fn may_hold(own: usize, taken: usize, bound: usize, priority: Priority) -> bool {
    let reserved = if priority == Priority::Vital { 0 } else { bound / 16 };
    own + taken <= bound - reserved
}

/// Bytes for each [`Resource`].
#[derive(Debug, Default)]
struct Usage([AtomicUsize; Resource::ALL.len()]);

impl Usage {
    fn of(&self, resource: Resource) -> usize {
        self.0[resource as usize].load(Relaxed)
    }

    fn unread(&self) -> usize {
        self.of(Resource::Responses) + self.of(Resource::Buffers)
    }

    /// Returns the memory that stays until the client makes another call: that of watchers, and of waiters with their calls and
    /// requests. Where a call waits, all requests count as lasting, because the others end by themselves.
    fn lasting(&self) -> usize {
        let waiters = self.of(Resource::Waiters) / WAITER_BYTES;
        let requests = if waiters > 0 { self.of(Resource::Requests) } else { 0 };
        self.of(Resource::Watchers) + waiters * (WAITER_BYTES + CALL_BYTES) + requests
    }

    fn total(&self) -> usize {
        self.0.iter().map(|bytes| bytes.load(Relaxed)).sum()
    }
}

/// The budget, and what all connections hold of it.
#[derive(Debug)]
pub struct MemoryPool {
    budget: usize,
    taken: Usage,
    /// The bytes of the requests that are [exempt from flow control](ConnectionHandle::exempt_from_flow_control).
    exempt: AtomicUsize,
    /// No connection can be closed for more than this. It saves a scan of all connections for each refusal.
    heaviest_bytes: AtomicUsize,
    /// Until this time, no scan for stalled connections runs, because the last one did not free enough memory.
    next_scan_ms: AtomicU64,
    began: Instant,
    /// One permit for each connection that may have waiters.
    waiting_connections: Arc<Semaphore>,
    connections: Mutex<Connections>,
}

#[derive(Debug, Default)]
struct Connections {
    open: BTreeMap<u32, Arc<Account>>,
    /// The connections that were evicted. Their calls release the memory a moment later.
    evicted: Vec<Weak<Account>>,
    /// Numbers of closed connections, for reuse.
    free: Vec<u32>,
}

/// The usage of one connection.
#[derive(Debug)]
struct Account {
    memory_pool: Arc<MemoryPool>,
    number: u32,
    remote: Option<Arc<String>>,
    own: Usage,
    exempt: AtomicUsize,
    /// The connection's permit of `waiting_connections`, which its waiters share.
    waiting_place: Mutex<Weak<OwnedSemaphorePermit>>,
    reader: ReadProgress,
    /// One for each [`Direction`].
    stalls: [StallClock; 2],
    /// The reason why the connection must be closed. Unset while the connection may stay open.
    close_reason: OnceLock<&'static str>,
    close_signal: Notify,
    /// What the program that serves the connection keeps about it.
    attachment: OnceLock<Box<dyn Any + Send + Sync>>,
}

impl MemoryPool {
    pub fn new() -> Arc<Self> {
        Self::with_budget(BUDGET_BYTES)
    }

    /// Logs the budget and its source, and returns an empty account for it.
    pub fn from_budget(budget: Budget) -> Arc<Self> {
        budget.log();
        Self::with_budget(budget.bytes)
    }

    fn with_budget(budget: usize) -> Arc<Self> {
        Arc::new(Self {
            budget,
            taken: Usage::default(),
            exempt: AtomicUsize::new(0),
            heaviest_bytes: AtomicUsize::new(0),
            next_scan_ms: AtomicU64::new(0),
            began: Instant::now(),
            waiting_connections: Arc::new(Semaphore::new(Semaphore::MAX_PERMITS)),
            connections: Mutex::default(),
        })
    }

    /// Keeps a quarter of the `connections_max` client connections free of waiters. It is called once, before clients connect.
    pub fn limit_waiters(&self, connections_max: u32) {
        let places = connections_max - connections_max / 4;
        self.waiting_connections.forget_permits(Semaphore::MAX_PERMITS - places as usize);
    }

    /// Registers a new connection from the address `remote`.
    pub fn open(self: &Arc<Self>, remote: Option<Arc<String>>) -> Registration {
        let mut connections = self.connections.lock();
        // Numbers start at 1, because 0 is `NO_CONNECTION`. Every number up to the highest is either open or free, so
        // if none is free, the count of open connections gives the next number.
        let number = connections.free.pop().unwrap_or(connections.open.len() as u32 + 1);
        let account = self.new_account(number, remote);
        connections.open.insert(number, account.clone());
        Registration(ConnectionHandle(account))
    }

    fn new_account(self: &Arc<Self>, number: u32, remote: Option<Arc<String>>) -> Arc<Account> {
        Arc::new(Account {
            memory_pool: self.clone(),
            number,
            remote,
            own: Usage::default(),
            exempt: AtomicUsize::new(0),
            waiting_place: Mutex::default(),
            reader: ReadProgress::default(),
            stalls: Default::default(),
            close_reason: OnceLock::new(),
            close_signal: Notify::new(),
            attachment: OnceLock::new(),
        })
    }

    /// Returns a pseudo-connection for the process's own work. Its bytes count against the budget, but it is never
    /// closed.
    pub fn unattributed(self: &Arc<Self>) -> ConnectionHandle {
        ConnectionHandle(self.new_account(NO_CONNECTION, None))
    }

    /// Returns the open connections.
    pub fn connections(&self) -> Vec<ConnectionHandle> {
        self.connections.lock().open.values().cloned().map(ConnectionHandle).collect()
    }

    /// Returns how much of a resource all connections hold together.
    pub fn taken(&self, resource: Resource) -> usize {
        self.taken.of(resource)
    }

    /// Returns whether the budget is below the default, as in a small container.
    pub(crate) fn is_small(&self) -> bool {
        self.budget < BUDGET_BYTES
    }

    /// Returns the part of the budget that watchers and waiters must leave free.
    fn spare_for_calls(&self) -> usize {
        self.budget / 4
    }

    /// Returns the charge for a response of `bytes`. The cap is the share that the largest legal response takes of the
    /// default budget. Without it, a small budget would close the connection of such a response even on an idle member.
    fn response_charge(&self, bytes: usize) -> usize {
        bytes.min(self.budget * 3 / 8)
    }

    fn now_ms(&self) -> u64 {
        self.began.elapsed().as_millis() as u64
    }
}

impl Account {
    fn close(&self, reason: &'static str) {
        if self.close_reason.set(reason).is_ok() {
            self.close_signal.notify_one();
        }
    }

    /// Adds `amount` without checking the budget. Returns what this connection holds then, and what all do.
    fn add(&self, resource: Resource, amount: usize) -> (usize, usize) {
        self.own.0[resource as usize].fetch_add(amount, Relaxed);
        self.memory_pool.taken.0[resource as usize].fetch_add(amount, Relaxed);

        let own = self.own.total();
        if own > self.memory_pool.heaviest_bytes.load(Relaxed) {
            self.memory_pool.heaviest_bytes.fetch_max(own, Relaxed);
        }
        (own, self.memory_pool.taken.total())
    }

    fn release(&self, resource: Resource, amount: usize) {
        self.own.0[resource as usize].fetch_sub(amount, Relaxed);
        self.memory_pool.taken.0[resource as usize].fetch_sub(amount, Relaxed);
    }

    /// Takes `amount` more, and returns whether that was allowed. `priority` is called only beyond the ordinary share.
    fn take(&self, resource: Resource, amount: usize, priority: impl FnOnce() -> Priority) -> bool {
        let ((own, taken), budget) = (self.add(resource, amount), self.memory_pool.budget);
        // Watchers and waiters are long-lived. They must leave room for calls and events, and do not count against their own
        // connection's next call, which may be the one that ends them.
        let spare = self.memory_pool.spare_for_calls();
        let (own, spare) = match resource {
            Resource::Watchers => (own, spare),
            // The largest request takes nearly all of a connection's share of a small budget, and must still be able to wait.
            Resource::Waiters => (own, spare.saturating_sub(self.own.of(Resource::Requests)).max(budget / 16)),
            Resource::Calls => (own.saturating_sub(self.own.lasting()), 0),
            Resource::Requests | Resource::Responses | Resource::Buffers => (own, 0),
        };

        // Until the closed connections are gone, this one borrows from the reserve.
        let may = may_hold(own + spare, taken, budget, Priority::Ordinary)
            || may_hold(own + spare, taken, budget, priority())
            || (taken <= budget + amount || own <= CALL_BYTES) && self.evict(own, spare);
        if !may {
            self.release(resource, amount);
        }
        may
    }
}

/// The registration of a connection. Dropping it unregisters the connection and frees its number.
#[derive(Debug)]
pub struct Registration(ConnectionHandle);

impl Registration {
    pub fn connection(&self) -> &ConnectionHandle {
        &self.0
    }

    /// Returns the budget that all connections share.
    pub(crate) fn budget(&self) -> usize {
        self.0.0.memory_pool.budget
    }

    /// Returns the number of other open connections.
    pub fn others(&self) -> usize {
        self.0.0.memory_pool.connections.lock().open.len() - 1
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let ConnectionHandle(account) = &self.0;
        let mut connections = account.memory_pool.connections.lock();
        connections.open.remove(&account.number);
        connections.free.push(account.number);
    }
}

/// A handle through which memory is charged to a connection.
#[derive(Clone, Debug)]
pub struct ConnectionHandle(Arc<Account>);

impl ConnectionHandle {
    /// Returns the connection's number, which is unique among the open connections.
    pub fn number(&self) -> u32 {
        self.0.number
    }

    /// Returns a permit for `amount` of the budget, or `None` if this connection may not take that much.
    pub fn take(&self, resource: Resource, amount: usize, priority: impl FnOnce() -> Priority) -> Option<MemoryPermit> {
        self.0.take(resource, amount, priority).then(|| MemoryPermit { connection: self.clone(), resource, amount })
    }

    /// Returns how much of a resource this connection holds.
    pub fn held(&self, resource: Resource) -> usize {
        self.0.own.of(resource)
    }

    /// Returns the memory of the responses that the client has not read.
    pub fn unread(&self) -> usize {
        self.0.own.unread()
    }

    /// Returns whether refusals have begun on this connection, and its unread responses are a good part of the reason. Watchers are
    /// refused first.
    pub(crate) fn is_congested(&self) -> bool {
        let Account { memory_pool, own, .. } = &*self.0;
        let unread = own.unread();
        if unread == 0 {
            return false;
        }

        let (taken, budget) = (memory_pool.taken.total(), memory_pool.budget);
        let has_room = may_hold(own.total() + memory_pool.spare_for_calls(), taken, budget, Priority::Ordinary);
        !has_room && unread > budget.saturating_sub(taken) / 4
    }

    /// Returns a permit for `bytes` that the client may send, as long as requests take only a small part of the budget.
    /// They can grow to twice their size and more while they are served.
    pub(crate) fn try_reserve_window(&self, bytes: usize) -> Option<MemoryPermit> {
        let Account { memory_pool, own, exempt, .. } = &*self.0;
        let is_below_share = own.of(Resource::Requests) < exempt.load(Relaxed) + memory_pool.budget / 16
            && memory_pool.taken(Resource::Requests) < memory_pool.exempt.load(Relaxed) + memory_pool.budget / 4;
        is_below_share.then(|| self.reserve_request(bytes)).flatten()
    }

    /// Exempts a request of `bytes` from flow control until the result is dropped, so that further large requests are
    /// admitted. This is for a request that waits for a rate limit, which may not apply to the requests behind it.
    pub fn exempt_from_flow_control(&self, bytes: usize) -> impl Sized {
        let sums = [&self.0.exempt, &self.0.memory_pool.exempt];
        for sum in sums {
            sum.fetch_add(bytes, Relaxed);
        }
        scopeguard::guard(sums, move |sums| {
            for sum in sums {
                sum.fetch_sub(bytes, Relaxed);
            }
        })
    }

    /// Keeps a value with the connection. Only the first call has an effect.
    pub fn attach(&self, value: impl Any + Send + Sync) {
        let _ = self.0.attachment.set(Box::new(value));
    }

    /// Returns the value that [`Self::attach`] was given, if it has this type.
    pub fn attached<T: Any>(&self) -> Option<&T> {
        self.0.attachment.get()?.downcast_ref()
    }

    /// Closes the connection without waiting for its calls, and logs the reason.
    pub fn close(&self, reason: &'static str) {
        self.0.close(reason);
    }

    /// Returns the reason why this process closes the connection, if it does.
    pub fn close_reason(&self) -> Option<&'static str> {
        self.0.close_reason.get().copied()
    }

    /// Returns the client's address.
    pub fn address(&self) -> Option<&str> {
        self.0.remote.as_deref().map(String::as_str)
    }

    /// Returns a permit for `bytes` of a request, or `None` if the budget refuses it. A small request gets an empty permit.
    pub fn reserve_request(&self, bytes: usize) -> Option<MemoryPermit> {
        if bytes <= SMALL_REQUEST_BYTES {
            return Some(self.empty_permit(Resource::Requests));
        }
        self.take(Resource::Requests, bytes, || Priority::Ordinary)
    }

    /// Returns a permit for a call that waits for other calls, or `None` if it would leave no room for them. Over HTTP/1, each such
    /// call also holds a connection.
    pub fn reserve_waiter(&self) -> Option<WaiterPermit> {
        let memory = self.take(Resource::Waiters, WAITER_BYTES, || Priority::Ordinary)?;
        let places = &self.0.memory_pool.waiting_connections;
        let mut shared = self.0.waiting_place.lock();
        let place = match shared.upgrade() {
            Some(place) => place,
            None => Arc::new(places.clone().try_acquire_owned().ok()?),
        };
        *shared = Arc::downgrade(&place);
        Some(WaiterPermit { _memory: memory, _place: place })
    }

    /// Returns an empty permit, which can grow later.
    pub fn empty_permit(&self, resource: Resource) -> MemoryPermit {
        MemoryPermit { connection: self.clone(), resource, amount: 0 }
    }

    /// Returns an empty permit for a call that is not counted, because it is the only call of its connection or was
    /// refused.
    pub fn uncounted(&self) -> MemoryPermit {
        self.empty_permit(Resource::Calls)
    }

    /// Waits until the connection must be closed, and logs the reason.
    pub async fn closed(&self) {
        self.0.close_signal.notified().await;
        let remote = self.address().unwrap_or_default();
        let reason = self.close_reason().unwrap_or_default();
        tracing::warn!("remote-addr" = remote, "closed a connection: {reason}");
    }

    /// Runs `serving` to its end. Returns `None` if the connection must be closed before that.
    pub async fn until_closed<T>(&self, serving: impl Future<Output = T>) -> Option<T> {
        let mut serving = pin!(serving);
        // Exempt this future from tokio's cooperative budget. If it were polled with the budget used up, it would not
        // register for the notification.
        let mut closed = pin!(unconstrained(self.closed()));
        let mut is_awaited = false;
        poll_fn(|cx| {
            if let Poll::Ready(ended) = serving.as_mut().poll(cx) {
                return Poll::Ready(Some(ended));
            }

            // Each request polls this closure several times. So poll `closed` only once to register the waker, and again
            // when the connection is marked for closing.
            let is_due = !std::mem::replace(&mut is_awaited, true) || self.0.close_reason.get().is_some();
            if is_due { closed.as_mut().poll(cx).map(|()| None) } else { Poll::Pending }
        })
        .await
    }

    /// Counts `bytes` of a reply. They exist already, so they are never refused, but may get connections closed.
    /// Returns `None` for a small reply, which is not counted.
    pub fn charge_response(&self, bytes: usize) -> Option<MemoryPermit> {
        self.count(Resource::Responses, bytes)
    }

    /// Works like [`Self::charge_response`] for any kind of memory.
    pub fn count(&self, resource: Resource, bytes: usize) -> Option<MemoryPermit> {
        (bytes >= SMALL_BYTES).then(|| {
            let bytes = self.0.memory_pool.response_charge(bytes);
            let (_, taken) = self.0.add(resource, bytes);
            if !may_hold(SMALL_BYTES, taken, self.0.memory_pool.budget, Priority::Ordinary) {
                self.0.evict(SMALL_BYTES, 0);
            }
            MemoryPermit { connection: self.clone(), resource, amount: bytes }
        })
    }
}

/// The permit of a call that waits for a lock or a leader.
#[derive(Debug)]
pub struct WaiterPermit {
    _memory: MemoryPermit,
    _place: Arc<OwnedSemaphorePermit>,
}

/// A permit for a part of the budget. Dropping it releases that part.
#[derive(Debug)]
pub struct MemoryPermit {
    connection: ConnectionHandle,
    resource: Resource,
    amount: usize,
}

impl MemoryPermit {
    /// Grows the permit to at least `amount`, and returns whether the budget allowed it.
    pub fn grow_to(&mut self, amount: usize) -> bool {
        let more = amount.saturating_sub(self.amount);
        let has_grown = more == 0 || self.connection.0.take(self.resource, more, || Priority::Ordinary);
        self.amount += if has_grown { more } else { 0 };
        has_grown
    }

    pub(crate) fn connection(&self) -> &ConnectionHandle {
        &self.connection
    }

    pub fn amount(&self) -> usize {
        self.amount
    }

    /// Grows the permit by `more`, and returns whether the budget allowed it.
    pub fn grow_by(&mut self, more: usize) -> bool {
        self.grow_to(self.amount + more)
    }

    /// Releases `less` of the permit.
    pub fn shrink_by(&mut self, less: usize) {
        self.amount -= less;
        self.connection.0.release(self.resource, less);
    }
}

impl Drop for MemoryPermit {
    fn drop(&mut self) {
        if self.amount > 0 {
            self.connection.0.release(self.resource, self.amount);
        }
    }
}

#[cfg(test)]
mod tests;
