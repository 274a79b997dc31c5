//! A lock that many readers or one writer hold, in the order in which they asked.
//!
//! Claims are `PATH/read/LEASE` and `PATH/write/LEASE`. A reader waits for the writers before it, a writer for
//! everybody before it, so neither starves. What a lock in a store can promise is said at [`crate::Mutex`].

use crate::claim::Claim;
use crate::error::Result;
use crate::guard::Guard;
use crate::namespace::Namespace;
use crate::session::Session;

/// A lock for readers and writers, known by its path. Cheap to clone.
///
/// ```no_run
/// # use quorate_client::*;
/// # async fn example(namespace: Namespace, session: Session) -> Result<()> {
/// let reading = namespace.rw_lock("report")?.read(&session).await?;
/// reading.release().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct RwLock {
    namespace: Namespace,
    folder: String,
}

impl Namespace {
    /// The lock for readers and writers at a path.
    ///
    /// # Errors
    /// The path is invalid.
    pub fn rw_lock(&self, path: &str) -> Result<RwLock> {
        Ok(RwLock { namespace: self.clone(), folder: self.folder(path)? })
    }
}

impl RwLock {
    /// Waits until no writer holds it or asked before. Dropping the future gives the place in the queue up.
    ///
    /// # Errors
    /// The session ends, or reads or writes here already, or the store refuses the request.
    pub async fn read(&self, session: &Session) -> Result<Guard> {
        self.acquire(session, "read/", "write/", "write/").await
    }

    /// Waits until nobody holds it or asked before.
    ///
    /// # Errors
    /// As [`RwLock::read`].
    pub async fn write(&self, session: &Session) -> Result<Guard> {
        self.acquire(session, "write/", "read/", "").await
    }

    /// `other` is the kind of claim that the same session cannot have: it would wait for itself.
    async fn acquire(&self, session: &Session, own: &str, other: &str, awaited: &str) -> Result<Guard> {
        let below = |name: &str| format!("{}{name}", self.folder);
        let claim = Claim::enter_beside(session, &below(own), Vec::new(), Some(&below(other))).await?;
        let seen = claim.first(&below(awaited)).await?;
        Guard::acquired(claim, &self.namespace, seen)
    }
}
