//! The memory that clients make a member or proxy hold: calls, requests, watchers, and answers that wait to be taken.
//!
//! A [`Held`] is a permit. It travels with the bytes that it counts, and is given back when the last of them is dropped.
//!
//! Each has a bound for all connections together. A connection may take no more of it than it leaves free
//! ([`crate::shares`]). If many connections fill a bound all the same, the one that holds the most is closed for one that
//! holds little, and so it is when answers wait beyond their bound, which can't be refused any more.

use crate::shares::{NO_CONNECTION, Need, may_hold};
use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use tokio::sync::Notify;
use tokio::task::coop::unconstrained;

/// What is held.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum What {
    /// Calls over HTTP/2 that go on.
    Calls,
    /// Bytes of requests, from the first one read or inflated until they are answered.
    Requests,
    /// Bytes of answers that their clients have not taken.
    Answers,
    /// Bytes of watchers and their keys.
    Watchers,
}

const KINDS: usize = 4;

/// The bounds, by what is held.
const BOUNDS: [usize; KINDS] = [262_144, 512 << 20, 640 << 20, 384 << 20];

/// Smaller pieces are not counted: the bound on calls bounds them.
const SMALL_BYTES: usize = 4 << 10;
/// The same for the parts of a request.
const SMALL_REQUEST_BYTES: usize = 1 << 10;
/// A message up to this size may be a part of a larger buffer of the connection, which it would keep alive.
const FRAME_BYTES: usize = 16 << 10;

/// A connection is closed for another one only if it holds so many times as much, by what is held. Of requests it takes less,
/// so that puts of ordinary size arrive beside as many half ones of the largest size as there is room for.
const FAR_MORE: [usize; KINDS] = [16, 4, 16, 16];

/// Of all connections.
#[derive(Debug)]
pub struct Loads {
    bounds: [Bound; KINDS],
    connections: Mutex<Connections>,
}

#[derive(Debug)]
struct Bound {
    max: usize,
    taken: AtomicUsize,
    /// No connection holds more. Spares a look at all of them for each refusal.
    heaviest: AtomicUsize,
}

#[derive(Debug, Default)]
struct Connections {
    open: BTreeMap<u32, Arc<Load>>,
    /// Numbers of connections that were closed.
    free: Vec<u32>,
}

/// Of one connection.
#[derive(Debug)]
struct Load {
    loads: Arc<Loads>,
    number: u32,
    remote: Option<Arc<String>>,
    own: [AtomicUsize; KINDS],
    /// Why the connection must be closed.
    cut_for: OnceLock<What>,
    cut: Notify,
}

impl Loads {
    pub fn new() -> Arc<Self> {
        Self::with_bounds(BOUNDS)
    }

    fn with_bounds(bounds: [usize; KINDS]) -> Arc<Self> {
        let bound = |max| Bound { max, taken: AtomicUsize::new(0), heaviest: AtomicUsize::new(0) };
        Arc::new(Self { bounds: bounds.map(bound), connections: Mutex::default() })
    }

    /// A connection begins, of who is at `remote`.
    pub fn open(self: &Arc<Self>, remote: Option<Arc<String>>) -> OpenLoad {
        let mut connections = self.connections.lock();
        // From 1 on: see `NO_CONNECTION`. All numbers below the highest are open or free.
        let number = connections.free.pop().unwrap_or(connections.open.len() as u32 + 1);
        let load = self.load(number, remote);
        connections.open.insert(number, load.clone());
        OpenLoad(Opened(load))
    }

    fn load(self: &Arc<Self>, number: u32, remote: Option<Arc<String>>) -> Arc<Load> {
        let (own, cut_for, cut) = (Default::default(), OnceLock::new(), Notify::new());
        Arc::new(Load { loads: self.clone(), number, remote, own, cut_for, cut })
    }

    /// Stands for the process itself. Its bytes count for the bounds, but it is never closed.
    pub fn unattributed(self: &Arc<Self>) -> Opened {
        Opened(self.load(NO_CONNECTION, None))
    }

    /// What all connections hold together.
    pub fn taken(&self, what: What) -> usize {
        self.bound(what).taken.load(Relaxed)
    }

    fn bound(&self, what: What) -> &Bound {
        &self.bounds[what as usize]
    }

    /// Closes the connections that hold the most, until what the others hold `is_enough`, or none of them holds more than
    /// `least`. Answers whether it is.
    fn cut_heaviest(&self, what: What, least: usize, is_enough: impl Fn(usize) -> bool) -> bool {
        let connections = self.connections.lock();
        let held = |load: &Load| load.own(what).load(Relaxed);
        let is_cut = |load: &Load| load.cut_for.get().is_some();
        let leaving: usize = connections.open.values().filter(|load| is_cut(load)).map(|load| held(load)).sum();
        let mut staying = self.bound(what).taken.load(Relaxed).saturating_sub(leaving);
        while !is_enough(staying) {
            let heaviest = connections.open.values().filter(|load| !is_cut(load)).max_by_key(|load| held(load));
            let most = heaviest.map_or(0, |load| held(load));
            self.bound(what).heaviest.store(most, Relaxed);
            let Some(heaviest) = heaviest.filter(|_| most > least) else { return false };
            staying = staying.saturating_sub(most);
            if heaviest.cut_for.set(what).is_ok() {
                heaviest.cut.notify_one();
            }
        }
        true
    }
}

impl Load {
    fn own(&self, what: What) -> &AtomicUsize {
        &self.own[what as usize]
    }

    /// Takes more of a bound, however much is taken. Answers what this connection then holds, and what all do.
    fn add(&self, what: What, amount: usize) -> (usize, usize) {
        let own = self.own(what).fetch_add(amount, Relaxed) + amount;
        let bound = self.loads.bound(what);
        if own > bound.heaviest.load(Relaxed) {
            bound.heaviest.fetch_max(own, Relaxed);
        }
        (own, bound.taken.fetch_add(amount, Relaxed) + amount)
    }

    fn give_back(&self, what: What, amount: usize) {
        self.own(what).fetch_sub(amount, Relaxed);
        self.loads.bound(what).taken.fetch_sub(amount, Relaxed);
    }

    /// Takes more of a bound, if this connection may.
    fn take(&self, what: What, amount: usize, need: impl FnOnce() -> Need) -> bool {
        let (own, taken) = self.add(what, amount);
        let max = self.loads.bound(what).max;
        let may = may_hold(own, taken, max, Need::Ordinary)
            || may_hold(own, taken, max, need())
            || taken <= max && self.displace(what, own);
        if !may {
            self.give_back(what, amount);
        }
        may
    }

    /// Closes connections that hold far more than this one, which then takes of the part that is kept until they are gone.
    fn displace(&self, what: What, own: usize) -> bool {
        let bound = self.loads.bound(what);
        let least = own.saturating_mul(FAR_MORE[what as usize]);
        let is_enough = |staying| may_hold(own, staying, bound.max, Need::Ordinary);
        bound.heaviest.load(Relaxed) > least && self.loads.cut_heaviest(what, least, is_enough)
    }
}

/// A connection for as long as it is served.
#[derive(Debug)]
pub struct OpenLoad(Opened);

impl OpenLoad {
    pub fn connection(&self) -> &Opened {
        &self.0
    }

    /// How many other connections are open.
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

/// A connection that is open.
#[derive(Clone, Debug)]
pub struct Opened(Arc<Load>);

impl Opened {
    /// Tells it from all others that are open.
    pub fn number(&self) -> u32 {
        self.0.number
    }

    /// Takes part in a bound; whether there was so much for this connection.
    pub fn take(&self, what: What, amount: usize, need: impl FnOnce() -> Need) -> Option<Held> {
        self.0.take(what, amount, need).then(|| Held { connection: self.clone(), what, amount })
    }

    /// The client's address.
    pub fn address(&self) -> Option<&str> {
        self.0.remote.as_deref().map(String::as_str)
    }

    /// A permit for so many bytes of a request; `None` if there is no room. A few bytes need no room.
    pub fn hold_request(&self, bytes: usize) -> Option<Held> {
        if bytes <= SMALL_REQUEST_BYTES {
            return Some(self.nothing(What::Requests));
        }
        self.take(What::Requests, bytes, || Need::Ordinary)
    }

    /// Bytes of a request, which are counted until the last part of them is dropped; `None` if there is no room.
    pub fn keep_request(&self, bytes: Bytes) -> Option<Bytes> {
        if bytes.len() <= SMALL_REQUEST_BYTES {
            return Some(copy_small(&bytes));
        }
        let _held = Some(self.hold_request(bytes.len())?);
        let bytes = if bytes.len() <= FRAME_BYTES { Bytes::copy_from_slice(&bytes) } else { bytes };
        Some(Bytes::from_owner(Waiting { bytes, _held }))
    }

    /// The same for bytes that were read for the client. They are there already, so they cannot be refused.
    pub fn keep_answer(&self, bytes: Bytes) -> Bytes {
        match self.waits(bytes.len()) {
            None => bytes,
            _held => Bytes::from_owner(Waiting { bytes, _held }),
        }
    }

    /// A permit that holds nothing yet.
    pub fn nothing(&self, what: What) -> Held {
        Held { connection: self.clone(), what, amount: 0 }
    }

    /// A call that takes no place: it is the only one of its connection, or was refused.
    pub fn uncounted(&self) -> Held {
        self.nothing(What::Calls)
    }

    /// Returns when the connection must be closed.
    pub async fn cut(&self) {
        self.0.cut.notified().await;
        let remote = self.address().unwrap_or_default();
        let reason = match self.0.cut_for.get() {
            Some(What::Calls) => "its calls leave no room for those of others",
            Some(What::Requests) => "requests that it began and did not finish leave no room for others",
            Some(What::Watchers) => "its watchers leave no room for those of others",
            Some(What::Answers) | None => "its client does not take its answers",
        };
        tracing::warn!("remote-addr" = remote, "closed a connection: {reason}");
    }

    /// Serves the connection, unless it must be closed before that ends.
    pub async fn unless_cut<T>(&self, serving: impl Future<Output = T>) -> Option<T> {
        let mut serving = pin!(serving);
        // Not bound by the task's budget: once that is used up, nothing would wake the task.
        let mut cut = pin!(unconstrained(self.cut()));
        let mut is_awaited = false;
        poll_fn(|cx| {
            if let Poll::Ready(ended) = serving.as_mut().poll(cx) {
                return Poll::Ready(Some(ended));
            }
            // Looked at again only when it is so, since a request polls this several times.
            let is_due = !std::mem::replace(&mut is_awaited, true) || self.0.cut_for.get().is_some();
            if is_due { cut.as_mut().poll(cx).map(|()| None) } else { Poll::Pending }
        })
        .await
    }

    /// Bytes of an answer that are there and wait for the client. Few take no place.
    pub fn waits(&self, bytes: usize) -> Option<Held> {
        (bytes >= SMALL_BYTES).then(|| {
            let (_, taken) = self.0.add(What::Answers, bytes);
            let max = self.0.loads.bound(What::Answers).max;
            if taken > max {
                self.0.loads.cut_heaviest(What::Answers, 0, |staying| staying <= max);
            }
            Held { connection: self.clone(), what: What::Answers, amount: bytes }
        })
    }
}

/// What a connection holds of a bound; given back when dropped.
#[derive(Debug)]
pub struct Held {
    connection: Opened,
    what: What,
    amount: usize,
}

impl Held {
    /// Takes more; whether there was that much.
    pub fn grow_to(&mut self, amount: usize) -> bool {
        let more = amount.saturating_sub(self.amount);
        let has_grown = more == 0 || self.connection.0.take(self.what, more, || Need::Ordinary);
        self.amount += if has_grown { more } else { 0 };
        has_grown
    }

    pub fn amount(&self) -> usize {
        self.amount
    }

    /// Takes so much more; whether there was room.
    pub fn grow_by(&mut self, more: usize) -> bool {
        self.grow_to(self.amount + more)
    }

    /// Gives a part back.
    pub fn shrink_by(&mut self, less: usize) {
        self.amount -= less;
        self.connection.0.give_back(self.what, less);
    }

    /// The answer to this call. Its body is counted until its client has taken it. `head` counts the request's head.
    pub fn answer<B: Body>(self, body: B, head: Option<Box<Self>>) -> Answer<B> {
        let bytes = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
        Answer { body, made: self.connection.waits(bytes), call: self, _head: head }
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        if self.amount > 0 {
            self.connection.0.give_back(self.what, self.amount);
        }
    }
}

/// A copy that takes one allocation, however often it is split. A plain copy takes a second one when it is first shared.
fn copy_small(bytes: &[u8]) -> Bytes {
    match bytes.len() {
        ..=64 => Inline::<64>::copy(bytes),
        65..=384 => Inline::<384>::copy(bytes),
        _ => Bytes::copy_from_slice(bytes),
    }
}

/// Up to `N` bytes beside their reference count.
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

/// A piece on its way.
struct Waiting {
    bytes: Bytes,
    _held: Option<Held>,
}

impl AsRef<[u8]> for Waiting {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// See [`Held::answer`].
pub struct Answer<B> {
    body: B,
    /// What was there at the beginning.
    made: Option<Held>,
    call: Held,
    _head: Option<Box<Held>>,
}

impl<B: Body<Data = Bytes> + Unpin> Body for Answer<B> {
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
