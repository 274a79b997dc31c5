//! A lock that one session holds at a time, in the order in which they asked.
//!
//! Keys, order and waiting are those of Go's `concurrency.Mutex` and of `etcdctl lock`. The lock rests on a lease, so
//! it does not guarantee mutual exclusion by itself: a holder that pauses for longer than its session's TTL loses the
//! lock to the next waiter. Only the fence of its [`Guard`] then keeps it from writing.

use std::time::Duration;

use crate::claim::Claim;
use crate::error::{Error, Result};
use crate::guard::Guard;
use crate::namespace::Namespace;
use crate::session::Session;
use crate::txn::by_creation;

use etcd_client::{SortOrder, TxnOp};

/// A lock, known by its path. Cheap to clone. Keep no other keys below that path: they would count as holders.
///
/// ```no_run
/// # use quorate_client::*;
/// # async fn example(namespace: Namespace, session: Session) -> Result<()> {
/// let held = namespace.mutex("jobs/nightly")?.lock(&session).await?;
/// // Fails if the lock was lost meanwhile.
/// held.put("state/nightly", "running").await?;
/// held.release().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Mutex {
    namespace: Namespace,
    folder: String,
}

impl Namespace {
    /// The lock at a path; `etcdctl lock NAMESPACE/PATH` waits for the same.
    ///
    /// # Errors
    /// The path is invalid.
    pub fn mutex(&self, path: &str) -> Result<Mutex> {
        Ok(Mutex { namespace: self.clone(), folder: self.folder(path)? })
    }
}

impl Mutex {
    /// Waits for the lock. Dropping the future gives the place in the queue up.
    ///
    /// # Errors
    /// The session ends, or holds or awaits this lock already, or the store refuses the request.
    pub async fn lock(&self, session: &Session) -> Result<Guard> {
        let claim = Claim::enter(session, &self.folder, Vec::new()).await?;
        let seen = claim.first(&self.folder).await?;
        Guard::acquired(claim, &self.namespace, seen)
    }

    /// Waits for the lock for at most `limit`. Returns `None` on a timeout.
    ///
    /// # Errors
    /// As [`Mutex::lock`].
    pub async fn lock_within(&self, session: &Session, limit: Duration) -> Result<Option<Guard>> {
        match tokio::time::timeout(limit, self.lock(session)).await {
            Ok(locked) => locked.map(Some),
            Err(_) => Ok(None),
        }
    }

    /// Takes the lock if it is free. Returns `None` if another session holds it or waits for it.
    ///
    /// # Errors
    /// As [`Mutex::lock`].
    pub async fn try_lock(&self, session: &Session) -> Result<Option<Guard>> {
        let claim = Claim::enter(session, &self.folder, Vec::new()).await?;
        let oldest = by_creation(SortOrder::Ascend).with_limit(1);
        let (seen, found) = claim.fenced(TxnOp::get(self.folder.as_str(), Some(oldest))).await?;
        if found.first().is_some_and(|kv| kv.key() == claim.key) {
            return Guard::acquired(claim, &self.namespace, seen).map(Some);
        }
        match claim.release().await {
            Ok(()) | Err(Error::NotHeld { .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }
}
