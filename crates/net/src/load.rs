//! Bounds the memory that clients can make a member or proxy hold for calls, requests, watchers and unread replies.
//!
//! A [`MemoryPermit`] is a permit for a part of a bound. It travels with the bytes that it counts, and is released when the
//! last of them is dropped.
//!
//! Each kind of memory has one bound for all connections together. A connection may take at most as much of a bound as
//! it leaves free ([`crate::shares`]). Many connections together can still fill a bound. Then the connection that holds
//! the most is closed, to make room for a connection that holds little. Replies cannot be refused, since they already
//! exist. So when unread replies exceed their bound, the connections that hold the most are closed, too.

use crate::shares::{NO_CONNECTION, Priority, may_hold};
use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use parking_lot::Mutex;
use std::any::Any;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use tokio::sync::Notify;
use tokio::task::coop::unconstrained;

/// The kinds of resources that have a bound.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource {
    /// Number of HTTP/2 calls in progress.
    Calls,
    /// Bytes of requests, from when they are read or decompressed until the request is answered.
    Requests,
    /// Bytes of replies that clients have not read yet.
    Answers,
    /// Bytes of watchers and their keys.
    Watchers,
}

impl Resource {
    /// Returns the reason for closing a connection that holds too much of this resource.
    fn excess(self) -> &'static str {
        match self {
            Self::Calls => "its calls leave no room for those of others",
            Self::Requests => "requests that it began and did not finish leave no room for others",
            Self::Watchers => "its watchers leave no room for those of others",
            Self::Answers => "its client does not take its answers",
        }
    }
}

const KINDS: usize = 4;

/// The bound for each kind of resource, indexed by [`Resource`].
const BOUNDS: [usize; KINDS] = [262_144, 512 << 20, 640 << 20, 384 << 20];

/// Pieces of a reply below this size are not counted. The bound on calls limits their total.
const SMALL_BYTES: usize = 4 << 10;
/// Parts of a request up to this size are not counted. The bound on calls limits their total.
const SMALL_REQUEST_BYTES: usize = 1 << 10;
/// A message up to this size is copied, because it may be a slice that would keep a larger buffer of the connection
/// alive.
const FRAME_BYTES: usize = 16 << 10;

/// A connection is closed to make room for another only if it holds this many times as much. Indexed by [`Resource`]. The
/// factor for requests is lower, so that puts of ordinary size still get through when half-sent requests of the maximum
/// size fill the bound.
const FAR_MORE: [usize; KINDS] = [16, 4, 16, 16];

/// The bounds and the usage of all connections.
#[derive(Debug)]
pub struct Loads {
    bounds: [Bound; KINDS],
    connections: Mutex<Connections>,
}

#[derive(Debug)]
struct Bound {
    max: usize,
    taken: AtomicUsize,
    /// An upper limit on the amount that any one connection holds. It saves a scan of all connections for each refusal.
    heaviest: AtomicUsize,
}

#[derive(Debug, Default)]
struct Connections {
    open: BTreeMap<u32, Arc<Load>>,
    /// Numbers of closed connections, for reuse.
    free: Vec<u32>,
}

/// The usage of one connection.
#[derive(Debug)]
struct Load {
    loads: Arc<Loads>,
    number: u32,
    remote: Option<Arc<String>>,
    own: [AtomicUsize; KINDS],
    /// The reason why the connection must be closed. Unset while the connection may stay open.
    cut_for: OnceLock<&'static str>,
    cut: Notify,
    /// What the program that serves the connection keeps about it.
    attachment: OnceLock<Box<dyn Any + Send + Sync>>,
}

/// The usage of one bound after an addition.
struct Usage {
    /// The amount that the connection holds.
    own: usize,
    /// The amount that all connections hold together.
    taken: usize,
}

impl Loads {
    pub fn new() -> Arc<Self> {
        Self::with_bounds(BOUNDS)
    }

    fn with_bounds(bounds: [usize; KINDS]) -> Arc<Self> {
        let bound = |max| Bound { max, taken: AtomicUsize::new(0), heaviest: AtomicUsize::new(0) };
        Arc::new(Self { bounds: bounds.map(bound), connections: Mutex::default() })
    }

    /// Registers a new connection from the address `remote`.
    pub fn open(self: &Arc<Self>, remote: Option<Arc<String>>) -> OpenLoad {
        let mut connections = self.connections.lock();
        // Numbers start at 1, because 0 is `NO_CONNECTION`. Every number up to the highest is either open or free, so
        // if none is free, the count of open connections gives the next number.
        let number = connections.free.pop().unwrap_or(connections.open.len() as u32 + 1);
        let load = self.load(number, remote);
        connections.open.insert(number, load.clone());
        OpenLoad(Opened(load))
    }

    fn load(self: &Arc<Self>, number: u32, remote: Option<Arc<String>>) -> Arc<Load> {
        Arc::new(Load {
            loads: self.clone(),
            number,
            remote,
            own: Default::default(),
            cut_for: OnceLock::new(),
            cut: Notify::new(),
            attachment: OnceLock::new(),
        })
    }

    /// Returns a pseudo-connection for the process's own work. Its bytes count against the bounds, but it is never
    /// closed.
    pub fn unattributed(self: &Arc<Self>) -> Opened {
        Opened(self.load(NO_CONNECTION, None))
    }

    /// Returns the open connections.
    pub fn connections(&self) -> Vec<Opened> {
        self.connections.lock().open.values().cloned().map(Opened).collect()
    }

    /// Returns how much of a resource all connections hold together.
    pub fn taken(&self, what: Resource) -> usize {
        self.bound(what).taken.load(Relaxed)
    }

    fn bound(&self, what: Resource) -> &Bound {
        &self.bounds[what as usize]
    }

    /// Closes connections, largest holder first, until `is_enough` accepts the total that the remaining connections
    /// hold. Only connections that hold more than `least` are closed. Returns whether the goal was reached.
    fn cut_heaviest(&self, what: Resource, least: usize, is_enough: impl Fn(usize) -> bool) -> bool {
        let connections = self.connections.lock();
        let held = |load: &Load| load.own(what).load(Relaxed);
        let is_cut = |load: &Load| load.cut_for.get().is_some();

        // Connections that are already being closed will release their memory soon.
        let leaving: usize = connections.open.values().filter(|load| is_cut(load)).map(|load| held(load)).sum();
        let mut staying = self.bound(what).taken.load(Relaxed).saturating_sub(leaving);

        while !is_enough(staying) {
            let heaviest = connections.open.values().filter(|load| !is_cut(load)).max_by_key(|load| held(load));
            let most = heaviest.map_or(0, |load| held(load));
            self.bound(what).heaviest.store(most, Relaxed);
            let Some(heaviest) = heaviest.filter(|_| most > least) else { return false };
            staying = staying.saturating_sub(most);
            heaviest.close(what.excess());
        }
        true
    }
}

impl Load {
    fn close(&self, reason: &'static str) {
        if self.cut_for.set(reason).is_ok() {
            self.cut.notify_one();
        }
    }

    fn own(&self, what: Resource) -> &AtomicUsize {
        &self.own[what as usize]
    }

    /// Adds `amount` to the usage without checking the bound, and returns the new usage.
    fn add(&self, what: Resource, amount: usize) -> Usage {
        let own = self.own(what).fetch_add(amount, Relaxed) + amount;
        let bound = self.loads.bound(what);
        if own > bound.heaviest.load(Relaxed) {
            bound.heaviest.fetch_max(own, Relaxed);
        }
        Usage { own, taken: bound.taken.fetch_add(amount, Relaxed) + amount }
    }

    fn give_back(&self, what: Resource, amount: usize) {
        self.own(what).fetch_sub(amount, Relaxed);
        self.loads.bound(what).taken.fetch_sub(amount, Relaxed);
    }

    /// Takes `amount` more of a bound, and returns whether that was allowed. `priority` is called only if the ordinary
    /// share is exceeded.
    fn take(&self, what: Resource, amount: usize, priority: impl FnOnce() -> Priority) -> bool {
        let Usage { own, taken } = self.add(what, amount);
        let max = self.loads.bound(what).max;
        let may = may_hold(own, taken, max, Priority::Ordinary)
            || may_hold(own, taken, max, priority())
            || taken <= max && self.displace(what, own);
        if !may {
            self.give_back(what, amount);
        }
        may
    }

    /// Closes connections that hold far more than this connection, and returns whether that makes enough room. Until
    /// they are gone, this connection borrows from the reserved part of the bound.
    fn displace(&self, what: Resource, own: usize) -> bool {
        let bound = self.loads.bound(what);
        let least = own.saturating_mul(FAR_MORE[what as usize]);
        let is_enough = |staying| may_hold(own, staying, bound.max, Priority::Ordinary);
        bound.heaviest.load(Relaxed) > least && self.loads.cut_heaviest(what, least, is_enough)
    }
}

/// The registration of a connection. Dropping it unregisters the connection and frees its number.
#[derive(Debug)]
pub struct OpenLoad(Opened);

impl OpenLoad {
    pub fn connection(&self) -> &Opened {
        &self.0
    }

    /// Returns the number of other open connections.
    pub fn others(&self) -> usize {
        self.0.0.loads.connections.lock().open.len() - 1
    }
}

impl Drop for OpenLoad {
    fn drop(&mut self) {
        let Opened(load) = &self.0;
        let mut connections = load.loads.connections.lock();
        connections.open.remove(&load.number);
        connections.free.push(load.number);
    }
}

/// A handle through which memory is charged to a connection.
#[derive(Clone, Debug)]
pub struct Opened(Arc<Load>);

impl Opened {
    /// Returns the connection's number, which is unique among the open connections.
    pub fn number(&self) -> u32 {
        self.0.number
    }

    /// Returns a permit for `amount` of a bound, or `None` if this connection may not take that much.
    pub fn take(&self, what: Resource, amount: usize, priority: impl FnOnce() -> Priority) -> Option<MemoryPermit> {
        self.0.take(what, amount, priority).then(|| MemoryPermit { connection: self.clone(), what, amount })
    }

    /// Returns how much of a resource this connection holds.
    pub fn held(&self, what: Resource) -> usize {
        self.0.own(what).load(Relaxed)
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
        self.0.cut_for.get().copied()
    }

    /// Returns the client's address.
    pub fn address(&self) -> Option<&str> {
        self.0.remote.as_deref().map(String::as_str)
    }

    /// Returns a permit for `bytes` of a request, or `None` if there is no room. A small request gets an empty permit.
    pub fn hold_request(&self, bytes: usize) -> Option<MemoryPermit> {
        if bytes <= SMALL_REQUEST_BYTES {
            return Some(self.nothing(Resource::Requests));
        }
        self.take(Resource::Requests, bytes, || Priority::Ordinary)
    }

    /// Attaches a permit to the bytes of a request, so that they are counted until the last slice of them is dropped.
    /// Returns `None` if there is no room.
    pub fn keep_request(&self, bytes: Bytes) -> Option<Bytes> {
        if bytes.len() <= SMALL_REQUEST_BYTES {
            return Some(copy_small(&bytes));
        }
        let _held = Some(self.hold_request(bytes.len())?);
        let bytes = if bytes.len() <= FRAME_BYTES { Bytes::copy_from_slice(&bytes) } else { bytes };
        Some(Bytes::from_owner(Waiting { bytes, _held }))
    }

    /// Like [`Self::keep_request`], but for bytes of a reply. They already exist, so they are never refused.
    pub fn keep_answer(&self, bytes: Bytes) -> Bytes {
        match self.waits(bytes.len()) {
            None => bytes,
            _held => Bytes::from_owner(Waiting { bytes, _held }),
        }
    }

    /// Returns an empty permit, which can grow later.
    pub fn nothing(&self, what: Resource) -> MemoryPermit {
        MemoryPermit { connection: self.clone(), what, amount: 0 }
    }

    /// Returns an empty permit for a call that is not counted, because it is the only call of its connection or was
    /// refused.
    pub fn uncounted(&self) -> MemoryPermit {
        self.nothing(Resource::Calls)
    }

    /// Waits until the connection must be closed, and logs the reason.
    pub async fn cut(&self) {
        self.0.cut.notified().await;
        let remote = self.address().unwrap_or_default();
        let reason = self.close_reason().unwrap_or_default();
        tracing::warn!("remote-addr" = remote, "closed a connection: {reason}");
    }

    /// Runs `serving` to its end. Returns `None` if the connection must be closed before that.
    pub async fn unless_cut<T>(&self, serving: impl Future<Output = T>) -> Option<T> {
        let mut serving = pin!(serving);
        // Exempt this future from tokio's cooperative budget. If it were polled with the budget used up, it would not
        // register for the notification.
        let mut cut = pin!(unconstrained(self.cut()));
        let mut is_awaited = false;
        poll_fn(|cx| {
            if let Poll::Ready(ended) = serving.as_mut().poll(cx) {
                return Poll::Ready(Some(ended));
            }

            // Each request polls this closure several times. So poll `cut` only once to register the waker, and again
            // when the connection is marked for closing.
            let is_due = !std::mem::replace(&mut is_awaited, true) || self.0.cut_for.get().is_some();
            if is_due { cut.as_mut().poll(cx).map(|()| None) } else { Poll::Pending }
        })
        .await
    }

    /// Counts `bytes` of a reply that wait for the client to read them. If the bound is exceeded, the connections that
    /// hold the most are closed. Returns `None` for a small reply, which is not counted.
    pub fn waits(&self, bytes: usize) -> Option<MemoryPermit> {
        (bytes >= SMALL_BYTES).then(|| {
            let Usage { taken, .. } = self.0.add(Resource::Answers, bytes);
            let max = self.0.loads.bound(Resource::Answers).max;
            if taken > max {
                self.0.loads.cut_heaviest(Resource::Answers, 0, |staying| staying <= max);
            }
            MemoryPermit { connection: self.clone(), what: Resource::Answers, amount: bytes }
        })
    }
}

/// A permit for a part of a bound. Dropping it releases that part.
#[derive(Debug)]
pub struct MemoryPermit {
    connection: Opened,
    what: Resource,
    amount: usize,
}

impl MemoryPermit {
    /// Grows the permit to at least `amount`, and returns whether there was room.
    pub fn grow_to(&mut self, amount: usize) -> bool {
        let more = amount.saturating_sub(self.amount);
        let has_grown = more == 0 || self.connection.0.take(self.what, more, || Priority::Ordinary);
        self.amount += if has_grown { more } else { 0 };
        has_grown
    }

    pub fn amount(&self) -> usize {
        self.amount
    }

    /// Grows the permit by `more`, and returns whether there was room.
    pub fn grow_by(&mut self, more: usize) -> bool {
        self.grow_to(self.amount + more)
    }

    /// Releases `less` of the permit.
    pub fn shrink_by(&mut self, less: usize) {
        self.amount -= less;
        self.connection.0.give_back(self.what, less);
    }

    /// Attaches this call's permit to its response body. The body's bytes are counted until they are sent to the
    /// client. `head` is the permit for the request's headers, and is held as long as the body.
    pub fn answer<B: Body>(self, body: B, head: Option<Box<Self>>) -> CountedBody<B> {
        let bytes = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
        CountedBody { body, made: self.connection.waits(bytes), call: self, _head: head }
    }
}

impl Drop for MemoryPermit {
    fn drop(&mut self) {
        if self.amount > 0 {
            self.connection.0.give_back(self.what, self.amount);
        }
    }
}

/// Copies a small slice. The smallest sizes take a single allocation, however often the copy is split. A plain `Bytes`
/// copy takes a second allocation when it is first shared.
fn copy_small(bytes: &[u8]) -> Bytes {
    match bytes.len() {
        ..=64 => Inline::<64>::copy(bytes),
        65..=384 => Inline::<384>::copy(bytes),
        _ => Bytes::copy_from_slice(bytes),
    }
}

/// Up to `N` bytes that are stored in the same allocation as their reference count.
struct Inline<const N: usize> {
    length: usize,
    bytes: [u8; N],
}

impl<const N: usize> Inline<N> {
    fn copy(source: &[u8]) -> Bytes {
        let mut inline = Self { length: source.len(), bytes: [0; N] };
        inline.bytes[..source.len()].copy_from_slice(source);
        Bytes::from_owner(inline)
    }
}

impl<const N: usize> AsRef<[u8]> for Inline<N> {
    fn as_ref(&self) -> &[u8] {
        &self.bytes[..self.length]
    }
}

/// Bytes together with the permit that counts them.
struct Waiting {
    bytes: Bytes,
    _held: Option<MemoryPermit>,
}

impl AsRef<[u8]> for Waiting {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// A response body whose bytes are counted against the connection. See [`MemoryPermit::answer`].
pub struct CountedBody<B> {
    body: B,
    /// The permit for the bytes that the body already held when it was created.
    made: Option<MemoryPermit>,
    call: MemoryPermit,
    _head: Option<Box<MemoryPermit>>,
}

impl<B: Body<Data = Bytes> + Unpin> Body for CountedBody<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        let made = self.made.take();
        let count = |bytes: Bytes| {
            if bytes.len() < SMALL_BYTES {
                return bytes;
            }
            let _held = made.or_else(|| self.call.connection.waits(bytes.len()));
            Bytes::from_owner(Waiting { bytes, _held })
        };
        Poll::Ready(frame.map(|frame| frame.map(|frame| frame.map_data(count))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests;
