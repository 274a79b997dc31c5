//! Keys that live as long as their owner.
//!
//! An [`Ephemeral`] belongs to one session, and ends with it. A [`Presence`] opens its own sessions, and creates its
//! key again after each loss.

use std::convert::Infallible;
use std::sync::{Arc, OnceLock};

use etcd_client::{Compare, CompareOp, Event, GetOptions, PutOptions, Txn, TxnOp, TxnOpResponse};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;

use crate::error::{Error, Result};
use crate::namespace::Namespace;
use crate::resume::{changed, is_deletion};
use crate::session::{Session, SessionOptions};
use crate::store::{Backoff, Range, revision_of};
use crate::txn::{absent, found};

/// The lease that exists while a recovered Quorate cluster pauses new locks.
const PAUSE_LEASE: i64 = 0x70_6175_7365;

/// A key of a session. Dropping it deletes the key in the background.
///
/// ```no_run
/// # use quorate_client::*;
/// # async fn example(namespace: Namespace, session: Session) -> Result<()> {
/// let worker = namespace.ephemeral(&session, "workers/host-7", "idle").await?;
/// worker.update("busy").await?;
/// worker.delete().await?;
/// # Ok(())
/// # }
/// ```
pub struct Ephemeral {
    session: Session,
    key: String,
    over: bool,
}

impl Namespace {
    /// Creates a key that lives until the session ends or it is deleted.
    ///
    /// # Errors
    /// [`Error::Conflict`] if the key exists; the session ends, or the store refuses the request.
    pub async fn ephemeral(&self, session: &Session, path: &str, value: impl Into<Vec<u8>>) -> Result<Ephemeral> {
        let key = self.key(path)?;
        session.check()?;
        // Before the call, so that a caller who goes away in the middle leaves no key behind.
        let created = Ephemeral { session: session.clone(), key, over: false };
        let written = session.unless_lost(place(session, &created.key, value.into(), Placing::IfAbsent)).await;
        match written {
            // A process that stood still since may have lost it to another.
            Ok(Placed::Ours { .. }) => session.check().map(|()| created),
            Ok(Placed::Taken { by_lease, .. }) => {
                let key = created.forget();
                Err(Error::Conflict { key, reason: taken(by_lease) })
            }
            Err(error) => Err(error),
        }
    }

    /// Keeps a key present until it is stopped, with a new session after each loss. A key that exists at the start is
    /// taken over, as the leftover of an earlier run. If another client takes the key later, the presence waits for it
    /// to go.
    ///
    /// # Errors
    /// The path is invalid, or the TTL is zero.
    pub fn presence(&self, path: &str, value: impl Into<Vec<u8>>, options: SessionOptions) -> Result<Presence> {
        if options.ttl.is_zero() {
            return Err(Error::InvalidSetting("a session's time to live is zero"));
        }
        Ok(Presence::start(self.clone(), self.key(path)?, value.into(), options))
    }
}

fn taken(by_lease: i64) -> String {
    match by_lease {
        0 => "it exists without a lease: delete it or choose another path".to_owned(),
        lease => format!("it belongs to lease {lease:x}: wait for its end or choose another path"),
    }
}

impl Ephemeral {
    /// The whole key.
    #[must_use]
    pub fn key(&self) -> &str {
        &self.key
    }

    /// The session that it lives in.
    #[must_use]
    pub fn session(&self) -> &Session {
        &self.session
    }

    /// Writes another value. Returns the revision.
    ///
    /// # Errors
    /// The session has ended, or the key was deleted or taken by another client.
    pub async fn update(&self, value: impl Into<Vec<u8>>) -> Result<i64> {
        self.session.check()?;
        let placing = place(&self.session, &self.key, value.into(), Placing::IfOurs);
        match self.session.unless_lost(placing).await? {
            Placed::Ours { revision } => Ok(revision),
            Placed::Taken { .. } => Err(Error::NotHeld { key: self.key.clone() }),
        }
    }

    /// Deletes the key and waits until that is done.
    ///
    /// # Errors
    /// The session ended first, which ends the key too, or the store refuses the request.
    pub async fn delete(mut self) -> Result<()> {
        let deleted = self.session.unless_lost(remove(&self.session, &self.key)).await;
        self.over = true;
        deleted
    }

    /// Leaves the key alone.
    fn forget(mut self) -> String {
        self.over = true;
        std::mem::take(&mut self.key)
    }
}

impl Drop for Ephemeral {
    fn drop(&mut self) {
        if !self.over {
            let (session, key) = (self.session.clone(), std::mem::take(&mut self.key));
            self.session.runtime().spawn(async move {
                // The session's end deletes it otherwise.
                let _ = session.unless_lost(remove(&session, &key)).await;
            });
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Placing {
    IfAbsent,
    IfOurs,
    TakingOver,
}

enum Placed {
    Ours {
        revision: i64,
    },
    /// Another's, or nobody's at a revision.
    Taken {
        by_lease: i64,
        revision: i64,
    },
}

/// Writes the value under the session's lease if the key may be written.
async fn place(session: &Session, key: &str, value: Vec<u8>, placing: Placing) -> Result<Placed> {
    let put = TxnOp::put(key, value, Some(PutOptions::new().with_lease(session.lease())));
    let ours = Compare::lease(key, CompareOp::Equal, session.lease());
    // A try that is repeated finds the key to be ours, and writes the same again.
    let otherwise = match placing {
        Placing::IfAbsent => {
            TxnOp::txn(Txn::new().when([absent(key)]).and_then([put.clone()]).or_else([TxnOp::get(key, None)]))
        }
        Placing::IfOurs => TxnOp::get(key, None),
        Placing::TakingOver => put.clone(),
    };
    let txn = Txn::new().when([ours]).and_then([put]).or_else([otherwise]);
    let response = session.store().commit(txn).await?;
    let revision = revision_of(response.header());
    let mut answer = response.op_responses().into_iter().next();
    if let Some(TxnOpResponse::Txn(inner)) = answer {
        answer = inner.op_responses().into_iter().next();
    }
    Ok(match answer.and_then(found) {
        Some(found) => Placed::Taken { by_lease: found.first().map_or(0, |kv| kv.lease()), revision },
        None => Placed::Ours { revision },
    })
}

/// Works like [`place`] for a presence. The pause of locks holds back that transaction, but no plain put. A presence is no lock, so
/// during the pause it compares and writes in two steps.
async fn place_presence(session: &Session, key: &str, value: Vec<u8>, placing: Placing) -> Result<Placed> {
    let store = session.store();
    if !store.has_lease(PAUSE_LEASE).await? {
        return place(session, key, value, placing).await;
    }

    let read = store.get(key.as_bytes(), GetOptions::new()).await?;
    let holder = read.kvs().first().map(|kv| kv.lease());
    let may_write = match placing {
        _ if holder == Some(session.lease()) => true,
        Placing::IfAbsent => holder.is_none(),
        Placing::IfOurs => false,
        Placing::TakingOver => true,
    };
    if !may_write {
        return Ok(Placed::Taken { by_lease: holder.unwrap_or(0), revision: revision_of(read.header()) });
    }

    let put = store.retried(|client| {
        let (value, options) = (value.clone(), PutOptions::new().with_lease(session.lease()));
        async move { client.kv_client().put(key, value, Some(options)).await }
    });
    Ok(Placed::Ours { revision: revision_of(put.await?.header()) })
}

async fn remove(session: &Session, key: &str) -> Result<()> {
    let ours = Compare::lease(key, CompareOp::Equal, session.lease());
    let txn = Txn::new().when([ours]).and_then([TxnOp::delete(key, None)]);
    session.store().commit(txn).await.map(|_| ())
}

/// Whether the key of a [`Presence`] is in the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Standing {
    /// The key is not there: not yet, or not again after a loss.
    Absent,
    /// The key is there, with this session's lease.
    Present {
        /// The lease.
        lease: i64,
        /// The revision of the value.
        revision: i64,
    },
    /// Another client has taken the key. The presence waits until the key is free.
    Taken {
        /// The other's lease; 0 if it has none.
        by_lease: i64,
    },
}

/// A key that is kept present. Dropping it deletes the key in the background.
///
/// ```no_run
/// # use quorate_client::*;
/// # async fn example(namespace: Namespace, session: Session) -> Result<()> {
/// let presence = namespace.presence("workers/host-7", "idle", SessionOptions::default())?;
/// presence.present().await?;
/// presence.stop().await;
/// # Ok(())
/// # }
/// ```
pub struct Presence {
    key: String,
    value: watch::Sender<(u64, Vec<u8>)>,
    standing: watch::Receiver<Reported>,
    /// The standing that was waited for last.
    seen: Standing,
    failure: Arc<OnceLock<Error>>,
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

/// The standing, and which of the wanted values is stored.
#[derive(Clone, Debug)]
struct Reported {
    standing: Standing,
    stored: u64,
}

impl Presence {
    fn start(namespace: Namespace, key: String, value: Vec<u8>, options: SessionOptions) -> Self {
        let (value, values) = watch::channel((1, value));
        let (standing_sender, standing) = watch::channel(Reported { standing: Standing::Absent, stored: 0 });
        let (stop, stopped) = oneshot::channel();
        let keeper = Keeper { namespace, key: key.clone(), options, values, standing: standing_sender };
        let failure = Arc::new(OnceLock::new());
        let noted = Arc::clone(&failure);
        let task = tokio::spawn(async move { keeper.run(stopped, &noted).await });
        Self { key, value, standing, seen: Standing::Absent, failure, stop, task }
    }

    /// The whole key.
    #[must_use]
    pub fn key(&self) -> &str {
        &self.key
    }

    /// Returns the last known state of the key.
    #[must_use]
    pub fn standing(&self) -> Standing {
        self.standing.borrow().standing.clone()
    }

    /// Waits until the standing differs from the one that the last call returned. The first call compares with
    /// [`Standing::Absent`].
    ///
    /// # Errors
    /// The presence has ended, because the store refused a request.
    pub async fn changed(&mut self) -> Result<Standing> {
        let seen = &self.seen;
        let changed = self.standing.wait_for(|reported| reported.standing != *seen).await;
        self.seen = changed.map_err(|_| ended(&self.failure))?.standing.clone();
        Ok(self.seen.clone())
    }

    /// Makes the next call of `changed` compare with the current standing.
    pub(crate) fn mark_seen(&mut self) {
        self.seen = self.standing();
    }

    /// Waits until the newest value is stored.
    ///
    /// # Errors
    /// The presence has ended, because the store refused a request.
    pub async fn present(&self) -> Result<i64> {
        let wanted = self.value.borrow().0;
        let mut standing = self.standing.clone();
        let is_stored =
            |reported: &Reported| reported.stored >= wanted && matches!(reported.standing, Standing::Present { .. });
        let reported = standing.wait_for(is_stored).await.map_err(|_| ended(&self.failure))?;
        match reported.standing {
            Standing::Present { revision, .. } => Ok(revision),
            _ => Err(Error::Stopped),
        }
    }

    /// Sets a new value, waits until it is stored, and returns the revision. If the key is lost, this waits until it is
    /// created again. Dropping the future does not cancel the update.
    ///
    /// # Errors
    /// As [`Presence::present`].
    pub async fn update(&self, value: impl Into<Vec<u8>>) -> Result<i64> {
        let value = value.into();
        self.value.send_modify(|wanted| *wanted = (wanted.0 + 1, value));
        self.present().await
    }

    /// Deletes the key and waits until that is done.
    pub async fn stop(self) {
        drop(self.stop);
        let _ = self.task.await;
    }
}

fn ended(failure: &OnceLock<Error>) -> Error {
    failure.get().cloned().unwrap_or(Error::Stopped)
}

/// The task of a presence.
struct Keeper {
    namespace: Namespace,
    key: String,
    options: SessionOptions,
    values: watch::Receiver<(u64, Vec<u8>)>,
    standing: watch::Sender<Reported>,
}

impl Keeper {
    async fn run(mut self, mut stopped: oneshot::Receiver<()>, failure: &OnceLock<Error>) {
        let (mut placing, mut backoff) = (Placing::TakingOver, Backoff::new());
        loop {
            let opened = tokio::select! {
                biased;
                _ = &mut stopped => return,
                opened = Session::open(&self.namespace, self.options.clone()) => opened,
            };
            let error = match opened {
                Ok(session) => {
                    backoff = Backoff::new();
                    let kept = tokio::select! {
                        biased;
                        _ = &mut stopped => Ok(()),
                        Err(error) = self.keep(&session, &mut placing) => Err(error),
                    };
                    self.report(Standing::Absent, None);
                    let _ = session.close().await;
                    match kept {
                        Ok(()) => return,
                        Err(error) => error,
                    }
                }
                Err(error) => error,
            };
            match error {
                Error::SessionLost { .. } => {}
                Error::Unavailable { .. } => backoff.wait().await,
                refused => {
                    let _ = failure.set(refused);
                    return;
                }
            }
        }
    }

    /// Keeps the key in one session, until that ends or the store refuses.
    async fn keep(&mut self, session: &Session, placing: &mut Placing) -> Result<Infallible> {
        loop {
            let (number, value) = self.values.borrow_and_update().clone();
            let from = match session.unless_lost(place_presence(session, &self.key, value, *placing)).await? {
                Placed::Ours { revision } => {
                    *placing = Placing::IfAbsent;
                    self.report(Standing::Present { lease: session.lease(), revision }, Some(number));
                    revision + 1
                }
                Placed::Taken { by_lease, revision } => {
                    self.report(Standing::Taken { by_lease }, None);
                    revision + 1
                }
            };
            // Until another value is wanted, or the key is not what it was.
            tokio::select! {
                biased;
                loss = session.lost() => return Err(session.lost_error(loss)),
                changed = changed_by_others(session, &self.key, from) => changed?,
                wanted = self.values.changed() => wanted.map_err(|_| Error::Stopped)?,
            }
        }
    }

    fn report(&self, standing: Standing, stored: Option<u64>) {
        self.standing.send_modify(|reported| {
            reported.standing = standing;
            reported.stored = stored.unwrap_or(reported.stored);
        });
    }
}

/// Waits until the key was deleted or written by another.
async fn changed_by_others(session: &Session, key: &str, from: i64) -> Result<()> {
    let is_foreign = |event: &Event| is_deletion(event) || event.kv().is_none_or(|kv| kv.lease() != session.lease());
    changed(session.store(), Range::key(key), from, is_foreign).await
}
