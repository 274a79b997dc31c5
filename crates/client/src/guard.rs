//! The guard of a held lock, permit or leadership. It reports the loss of the claim, and fences writes.
//!
//! Every write through a guard is a transaction that first checks the claim in the store. So a holder that has not
//! noticed its loss writes nothing.

use std::fmt;
use std::future::Future;

use etcd_client::{Compare, PutOptions, Txn, TxnOp, TxnOpResponse, TxnResponse};
use tokio::sync::watch;

use crate::claim::Claim;
use crate::error::{Error, Result};
use crate::namespace::Namespace;
use crate::resume::{Batch, Resuming, is_deletion};
use crate::session::Session;
use crate::store::{Range, Store, revision_of};
use crate::task::Task;
use crate::txn::created_at;

/// A lock, a permit or a leadership that is held. Dropping it releases it in the background; [`Guard::release`] waits
/// for it and reports.
pub struct Guard {
    watcher: Task,
    claim: Claim,
    namespace: Namespace,
    gone: watch::Receiver<bool>,
}

/// The proof of a claim, to give to another process or to keep beside data: a key and the revision that created it.
/// Tokens of one lock only grow.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fence {
    /// The whole key.
    pub key: String,
    /// The revision that created it.
    pub token: i64,
}

impl Fence {
    /// The comparison that holds while the claim does, for a transaction of one's own.
    #[must_use]
    pub fn compare(&self) -> Compare {
        created_at(self.key.as_bytes(), self.token)
    }
}

impl Guard {
    /// Creates the guard of a claim that had its turn at revision `seen`. Fails if the session has ended meanwhile, so
    /// that a process that was paused does not begin its work.
    pub(crate) fn acquired(claim: Claim, namespace: &Namespace, seen: i64) -> Result<Self> {
        claim.session.check()?;
        let (sender, gone) = watch::channel(false);
        // The task gets no claim, which would then never be dropped.
        let watching = watch_own_key(claim.session.store().clone(), claim.key.clone(), claim.token, seen + 1, sender);
        let watcher = Task::spawn_on(claim.session.runtime(), watching);
        Ok(Self { claim, namespace: namespace.clone(), gone, watcher })
    }

    /// The fencing token: it grows with every holder. Give it to whatever the holder writes to, and let that refuse a
    /// token smaller than one it has seen.
    #[must_use]
    pub fn token(&self) -> i64 {
        self.claim.token
    }

    /// The key and the token.
    #[must_use]
    pub fn fence(&self) -> Fence {
        Fence { key: self.claim.key_name(), token: self.claim.token }
    }

    /// The session that holds it.
    #[must_use]
    pub fn session(&self) -> &Session {
        &self.claim.session
    }

    /// Returns whether the claim is certainly held at this moment. It reads only local state and the clock.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.check().is_ok()
    }

    /// Fails if the claim is lost.
    ///
    /// # Errors
    /// [`Error::SessionLost`], or [`Error::NotHeld`] if somebody deleted the key.
    pub fn check(&self) -> Result<()> {
        if *self.gone.borrow() || self.claim.is_over() {
            return Err(self.claim.not_held());
        }
        self.claim.session.check()
    }

    /// Waits until the claim is lost, and returns the reason.
    pub async fn lost(&self) -> Error {
        let mut gone = self.gone.clone();
        tokio::select! {
            loss = self.claim.session.lost() => self.claim.session.lost_error(loss),
            _ = gone.wait_for(|gone| *gone) => self.claim.not_held(),
        }
    }

    /// Runs `work` until it completes or the claim is lost. After a loss, `work` is dropped at its next await point.
    ///
    /// # Errors
    /// The error that [`Guard::lost`] returns.
    pub async fn run<T>(&self, work: impl Future<Output = T>) -> Result<T> {
        self.check()?;
        tokio::select! {
            biased;
            error = self.lost() => Err(error),
            done = work => Ok(done),
        }
    }

    /// Writes a key of the namespace, if this is still held in the store when it executes the write. Returns the
    /// revision.
    ///
    /// # Errors
    /// The claim is lost, and nothing was written. Or no member answers.
    pub async fn put(&self, path: &str, value: impl Into<Vec<u8>>) -> Result<i64> {
        self.check()?;
        let put = TxnOp::put(self.namespace.key(path)?, value, None);
        Ok(self.claim.fenced(put).await?.0)
    }

    /// Deletes a key of the namespace, if this is still held in the store. Returns the revision.
    ///
    /// # Errors
    /// As [`Guard::put`].
    pub async fn delete(&self, path: &str) -> Result<i64> {
        self.check()?;
        let delete = TxnOp::delete(self.namespace.key(path)?, None);
        Ok(self.claim.fenced(delete).await?.0)
    }

    /// Runs a transaction, if this is still held in the store. Its keys are whole keys: [`Namespace::key`] makes them.
    /// It is tried once.
    ///
    /// # Errors
    /// The claim is lost, and the transaction did not run. [`Error::OutcomeUnknown`] if the reply was lost.
    pub async fn txn(&self, txn: Txn) -> Result<TxnResponse> {
        self.check()?;
        let fenced = Txn::new().when([self.claim.compare()]).and_then([TxnOp::txn(txn)]);
        let response = self.claim.session.unless_lost(self.claim.session.store().commit_once(fenced)).await?;
        match response.op_responses().into_iter().next() {
            Some(TxnOpResponse::Txn(inner)) if response.succeeded() => Ok(inner),
            _ => Err(self.claim.not_held()),
        }
    }

    /// Releases the claim, and waits until the store has deleted its key.
    ///
    /// # Errors
    /// The session ended first, or the store refused; the key then ends with the session.
    pub async fn release(self) -> Result<()> {
        self.give_up().await
    }

    /// Releases the claim without consuming the guard. It counts as not held from this call on.
    pub(crate) async fn give_up(&self) -> Result<()> {
        self.watcher.abort();
        self.claim.release().await
    }

    /// Returns the claim, for recipes that delete its key in a transaction of their own.
    pub(crate) fn claim(&self) -> &Claim {
        &self.claim
    }

    /// Writes the claim's own value, as a leader's.
    pub(crate) async fn set_value(&self, value: Vec<u8>) -> Result<i64> {
        self.check()?;
        let options = PutOptions::new().with_lease(self.claim.session.lease());
        Ok(self.claim.fenced(TxnOp::put(self.claim.key.clone(), value, Some(options))).await?.0)
    }
}

impl fmt::Debug for Guard {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let held = self.is_held();
        out.debug_struct("Guard").field("fence", &self.fence()).field("held", &held).finish_non_exhaustive()
    }
}

/// Reports the deletion of the claim's key by anybody: an operator, or a revocation of the lease.
async fn watch_own_key(store: Store, key: Vec<u8>, token: i64, from: i64, gone: watch::Sender<bool>) {
    let mut watch = Resuming::new(store.clone(), Range::key(key.clone()), from);
    loop {
        let is_gone = match watch.next().await {
            Ok(Batch::Events(events)) => events.iter().any(is_deletion),
            Ok(Batch::Compacted | Batch::Resumed) => match store.get(&key, etcd_client::GetOptions::new()).await {
                Ok(got) => {
                    watch.restart(revision_of(got.header()) + 1);
                    got.kvs().first().is_none_or(|kv| kv.create_revision() != token)
                }
                // No right to read: the session's end is still seen.
                Err(_) => return std::future::pending().await,
            },
            Err(_) => return std::future::pending().await,
        };
        if is_gone {
            gone.send_replace(true);
            return;
        }
    }
}
