//! Coalesces equal watches of many clients into one watch at the cluster.
//!
//! Each watcher begins with a watch of its own, so that the cluster authorizes it and reports its start revision. Once it
//! has caught up, it joins an equal shared watch, or offers its own for sharing. A watcher with a slow client leaves again,
//! so that it delays no others. A watcher gets every event exactly once and in order, whichever watch delivers it.

use super::outbox::{Outbox, Outgoing};
use super::progress::Progress;
use super::source::{Heard, Part, RELAY_BYTES, Source, Terms, event_revision, header_of};
use crate::grpc_proxy::Proxy;
use parking_lot::Mutex;
use quorate_net::turns;
use quorate_proto::Message;
use quorate_proto::etcdserverpb::ResponseHeader;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::{Notify, mpsc, oneshot, watch};

/// How often a watcher that is alone asks whether it has caught up; each time twice as rarely, down to the other.
const ALONE_LOOK_INTERVAL: Duration = Duration::from_millis(200);
const ALONE_LOOK_INTERVAL_MAX: Duration = Duration::from_secs(60);

/// Telling a watcher something takes as long as making so many bytes of an answer.
pub(super) const WATCHER_WORK: u64 = 512;

/// A client's watch.
pub(super) struct Watcher {
    pub(super) id: i64,
    /// Tells it from the watchers of all clients.
    serial: u64,
    pub(super) outbox: Arc<Outbox>,
    /// Turns true, or loses its sender, when the client has enough.
    pub(super) stop: watch::Receiver<bool>,
    /// The client wants to know how far it is.
    pub(super) asked: Arc<Notify>,
    /// The first revision that it was not given.
    next: i64,
}

impl Watcher {
    pub(super) fn new(
        id: i64,
        serial: u64,
        outbox: Arc<Outbox>,
        stop: watch::Receiver<bool>,
        asked: Arc<Notify>,
    ) -> Self {
        Self { id, serial, outbox, stop, asked, next: 0 }
    }

    fn is_over(&self) -> bool {
        // A sender that is gone means the same.
        *self.stop.borrow() || self.stop.has_changed().is_err()
    }

    fn told_progress(&self, part: Part, was_asked_for: bool) -> Outgoing {
        match was_asked_for {
            true => Outgoing::Progress(Progress { id: self.id, header: header_of(&part), had: self.next - 1 }),
            false => Outgoing::Response(self.id, part.body),
        }
    }

    /// What it has to be told of events that others are told, too.
    fn told(&self, part: &Part, first: i64) -> Option<Outgoing> {
        if first >= self.next {
            return Some(Outgoing::Response(self.id, part.body.clone()));
        }
        let mut response = part.response.clone();
        response.events.retain(|event| event_revision(event).is_some_and(|revision| revision >= self.next));
        (!response.events.is_empty()).then(|| Outgoing::Response(self.id, response.encode_to_vec().into()))
    }
}

/// A watch at the cluster that several watchers may hear.
struct Share {
    /// Everything up to this revision was given to all of them.
    position: i64,
    /// By their serial numbers.
    watchers: BTreeMap<u64, Watcher>,
    /// Somebody wants to know how far it is, or nobody is left.
    woken: Arc<Notify>,
}

/// All shared watches, by terms.
#[derive(Default)]
pub(in crate::grpc_proxy) struct Shares {
    shares: Mutex<HashMap<Arc<Terms>, Share>>,
    serials: AtomicU64,
    /// Responses that the cluster did not have to send once more.
    pub(in crate::grpc_proxy) events_spared: AtomicU64,
}

impl Shares {
    /// Watchers that need no watch of their own.
    pub(in crate::grpc_proxy) fn coalesced(&self) -> u64 {
        self.shares.lock().values().map(|share| share.watchers.len().saturating_sub(1) as u64).sum()
    }

    /// A number that no watcher has had.
    pub(super) fn new_serial(&self) -> u64 {
        self.serials.fetch_add(1, Relaxed)
    }

    /// Lets a watcher go whose client has enough.
    pub(super) fn leave(&self, terms: &Terms, serial: u64) {
        if let Some(share) = self.shares.lock().get_mut(terms) {
            share.watchers.remove(&serial);
            if share.watchers.is_empty() {
                share.woken.notify_one();
            }
        }
    }

    /// Asks the cluster how far the watch with these terms is.
    pub(super) fn ask_progress(&self, terms: &Terms) {
        if let Some(share) = self.shares.lock().get(terms) {
            share.woken.notify_one();
        }
    }

    /// Puts a watcher that has caught up to those with equal terms.
    fn join(&self, mut watcher: Watcher, source: &Source) -> Joined {
        let mut shares = self.shares.lock();
        if watcher.is_over() {
            return Joined::Shared;
        }
        watcher.next = source.position() + 1;
        match shares.get_mut(&source.terms) {
            Some(share) if share.position <= source.position() => {
                share.watchers.insert(watcher.serial, watcher);
                Joined::Shared
            }
            Some(_) => Joined::NotYet(watcher),
            None => {
                let woken = Arc::new(Notify::new());
                let watchers = BTreeMap::from([(watcher.serial, watcher)]);
                let share = Share { position: source.position(), watchers, woken: woken.clone() };
                shares.insert(source.terms.clone(), share);
                Joined::First(woken)
            }
        }
    }
}

enum Joined {
    /// It hears what others hear.
    Shared,
    /// Its watch is the one for others to join; wakes it.
    First(Arc<Notify>),
    /// Others are ahead.
    NotYet(Watcher),
}

/// Gives a watcher a watch of its own until it can share one. `created` is told the header with which it stands, if it does.
pub(super) fn begin(
    proxy: Arc<Proxy>,
    source: Source,
    watcher: Watcher,
    created: Option<oneshot::Sender<ResponseHeader>>,
) {
    tokio::spawn(serve_alone(proxy, source, watcher, created));
}

async fn serve_alone(
    proxy: Arc<Proxy>,
    mut source: Source,
    mut watcher: Watcher,
    mut created: Option<oneshot::Sender<ResponseHeader>>,
) {
    let outbox = watcher.outbox.clone();
    let (mut stop, asked) = (watcher.stop.clone(), watcher.asked.clone());
    let can_share = source.terms.can_be_shared();
    let mut look_interval = if can_share { ALONE_LOOK_INTERVAL } else { ALONE_LOOK_INTERVAL_MAX };
    let (id, mut room) = (watcher.id, None);
    loop {
        let (mut stands, mut relay) = (None, None);
        let heard = tokio::select! {
            // A sender that is gone means the same.
            _ = stop.wait_for(|stop| *stop) => return,
            () = outbox.closed() => return,
            () = asked.notified(), if source.is_connected() => {
                source.ask_progress();
                continue;
            }
            () = tokio::time::sleep(look_interval), if source.is_connected() => {
                look_interval = (2 * look_interval).min(ALONE_LOOK_INTERVAL_MAX);
                source.ask_progress();
                continue;
            }
            heard = source.hear(1) => heard,
        };
        let told = match heard {
            Ok(Heard::Nothing) => None,
            // The member would send a window ahead, so the watch waits for its room without a call.
            Ok(Heard::Large { first }) if room.is_none() && !outbox.connection.has_room_for_answer(RELAY_BYTES) => {
                source.hang_up_before(first);
                room = tokio::select! {
                    _ = stop.wait_for(|stop| *stop) => return,
                    () = outbox.closed() => return,
                    room = outbox.connection.reserve_answer(RELAY_BYTES) => room,
                };
                continue;
            }
            Ok(Heard::Large { .. }) => {
                room = room.or_else(|| outbox.connection.waits(RELAY_BYTES));
                let (pieces, relayed) = mpsc::channel(1);
                relay = Some(pieces);
                Some(Outgoing::Relayed(id, relayed))
            }
            Ok(Heard::Created(part)) => {
                stands = Some(header_of(&part));
                Some(Outgoing::Response(id, part.body))
            }
            Ok(Heard::Events { part, first, .. }) => watcher.told(&part, first),
            Ok(Heard::Progress { part, was_asked_for }) => Some(watcher.told_progress(part, was_asked_for)),
            Ok(Heard::Over(part)) => {
                // One that never stood has no id.
                let never_stood = part.response.created;
                outbox
                    .put(if never_stood { Outgoing::Whole(part.body) } else { Outgoing::Response(id, part.body) })
                    .await;
                return;
            }
            Err(status) => return outbox.close(Some(status)),
        };
        let room_in_use = room.take_if(|_| told.is_some());
        if let Some(told) = told {
            tokio::select! {
                biased;
                _ = stop.wait_for(|stop| *stop) => return,
                () = outbox.put(told) => {}
                never = source.read_ahead(), if room_in_use.is_none() => match never {},
            }
        }
        if let Some(pieces) = relay {
            // A message that has begun must end, even if its watcher is cancelled or the stream ends behind it.
            let relaying = async {
                let outcome = source.relay(id, &pieces).await;
                pieces.send(outcome.clone().map(|()| None)).await.is_ok() && outcome.is_ok()
            };
            tokio::select! {
                goes_on = relaying => if !goes_on { return },
                () = pieces.closed() => return,
            }
        }
        watcher.next = source.position() + 1;
        if let Some(header) = stands
            && let Some(created) = created.take()
        {
            // Without its client's stream there is nobody to hear it.
            let _ = created.send(header);
        }
        if !can_share || !source.is_in_sync {
            continue;
        }
        match proxy.shares.join(watcher, &source) {
            Joined::Shared => return,
            Joined::First(woken) => {
                tokio::spawn(serve_all(proxy, source, woken));
                return;
            }
            Joined::NotYet(back) => watcher = back,
        }
    }
}

/// Serves all watchers with equal terms until none is left.
async fn serve_all(proxy: Arc<Proxy>, mut source: Source, woken: Arc<Notify>) {
    let nobody = proxy.loads.unattributed();
    let mut watchers = 1;
    loop {
        let heard = tokio::select! {
            () = woken.notified(), if source.is_connected() => {
                let mut shares = proxy.shares.shares.lock();
                if shares.get(&source.terms).is_none_or(|share| share.watchers.is_empty()) {
                    shares.remove(&source.terms);
                    return;
                }
                drop(shares);
                source.ask_progress();
                continue;
            }
            heard = source.hear(watchers) => heard,
        };
        turns::next(&nobody).await;
        let mut shares = proxy.shares.shares.lock();
        let Some(share) = shares.get_mut(&source.terms) else { return };
        turns::made(WATCHER_WORK * share.watchers.len() as u64);
        let has_grown = std::mem::replace(&mut watchers, share.watchers.len()) < watchers;
        match heard {
            // The response may be worth holding for the watchers that have joined since.
            Ok(Heard::Large { .. }) if has_grown => {}
            Ok(Heard::Large { first }) => {
                let watchers = shares.remove(&source.terms).map(|share| share.watchers).unwrap_or_default();
                drop(shares);
                return dissolve(&proxy, source, watchers.into_values().collect(), first);
            }
            Ok(Heard::Nothing) if share.watchers.is_empty() => {
                shares.remove(&source.terms);
                return;
            }
            Ok(Heard::Nothing | Heard::Created(_)) => {}
            Ok(Heard::Events { part, first, last }) => {
                let slow = hand_out(share, last + 1, &part, first);
                proxy.shares.events_spared.fetch_add(share.watchers.len().saturating_sub(1) as u64, Relaxed);
                share.position = source.position();
                let is_left = !share.watchers.is_empty();
                if !is_left {
                    shares.remove(&source.terms);
                }
                drop(shares);
                slow.into_iter().for_each(|watcher| go_alone(&proxy, &source.terms, watcher, first));
                if !is_left {
                    return;
                }
            }
            Ok(Heard::Progress { part, was_asked_for }) => {
                share.position = source.position();
                hand_out_progress(share, &part, was_asked_for);
            }
            Ok(Heard::Over(part)) => {
                end(shares.remove(&source.terms), |watcher| {
                    let told = Outgoing::Response(watcher.id, part.body.clone());
                    tokio::spawn(async move { watcher.outbox.put(told).await });
                });
                return;
            }
            Err(status) => {
                end(shares.remove(&source.terms), |watcher| watcher.outbox.close(Some(status.clone())));
                return;
            }
        }
    }
}

/// Gives a watcher that has left a shared watch one of its own. That begins at the `first` event which it lacks,
/// because the quiet time before may be compacted.
fn go_alone(proxy: &Arc<Proxy>, terms: &Arc<Terms>, watcher: Watcher, first: i64) {
    let own = Source::resume(proxy.clone(), &watcher.outbox.connection, terms.clone(), watcher.next.max(first));
    begin(proxy.clone(), own, watcher, None);
}

/// Lets each watcher read a large response at its own pace. One of them takes over the watch that they shared.
fn dissolve(proxy: &Arc<Proxy>, source: Source, mut watchers: Vec<Watcher>, first: i64) {
    let terms = source.terms.clone();
    if let Some(position) = watchers.iter().position(|watcher| watcher.next <= first) {
        let heir = watchers.swap_remove(position);
        begin(proxy.clone(), source.hand_to(&heir.outbox.connection), heir, None);
    }
    watchers.into_iter().for_each(|watcher| go_alone(proxy, &terms, watcher, first));
}

fn end(share: Option<Share>, tell: impl FnMut(Watcher)) {
    share.into_iter().flat_map(|share| share.watchers.into_values()).for_each(tell);
}

/// Gives every watcher its part; those whose clients are slow are taken out, with nothing of it.
fn hand_out(share: &mut Share, next: i64, part: &Part, first: i64) -> Vec<Watcher> {
    let sharers = share.watchers.len();
    let mut leaving = Vec::new();
    for watcher in share.watchers.values_mut() {
        if !watcher.is_over()
            && watcher.told(part, first).is_none_or(|told| watcher.outbox.offer(told, sharers).is_ok())
        {
            watcher.next = watcher.next.max(next);
        } else {
            leaving.push(watcher.serial);
        }
    }
    leaving.iter().filter_map(|serial| share.watchers.remove(serial)).filter(|watcher| !watcher.is_over()).collect()
}

/// Tells the watchers how far their shared watch is. A watcher may have come from a member that was further on. It is
/// told nothing yet, because its client would resume at the older revision and get events twice.
fn hand_out_progress(share: &Share, part: &Part, was_asked_for: bool) {
    let revision = header_of(part).revision;
    for watcher in share.watchers.values().filter(|watcher| watcher.next <= revision + 1) {
        // Whoever has no room for it is not done with what came before.
        let _ = watcher.outbox.try_put(watcher.told_progress(part.clone(), was_asked_for));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use quorate_net::load::Loads;
    use quorate_proto::etcdserverpb::WatchResponse;

    #[tokio::test]
    async fn progress_is_never_older_than_what_a_watcher_has_had() {
        for (had, was_asked_for) in [(9, false), (10, true), (11, false), (11, true)] {
            let outbox = Arc::new(Outbox::new(Loads::new().unattributed()));
            let watcher = Watcher {
                next: had + 1,
                ..Watcher::new(1, 1, outbox.clone(), watch::channel(false).1, Arc::default())
            };
            let share = Share { position: 10, watchers: BTreeMap::from([(1, watcher)]), woken: Arc::default() };
            let header = Some(ResponseHeader { revision: 10, ..ResponseHeader::default() });
            let response = WatchResponse { header, ..WatchResponse::default() };

            hand_out_progress(&share, &Part { body: response.encode_to_vec().into(), response }, was_asked_for);
            assert_eq!(outbox.next().now_or_never().is_some(), had <= 10, "it had revision {had}");
        }
    }
}
