//! A semaphore: admits a fixed number of holders at a time, in the order in which they asked.
//!
//! The first user stores that number at `PATH/limit`. Claims are `PATH/holders/LEASE`. Every waiter watches all
//! holders, so the recipe suits tens of waiters, not thousands.

use etcd_client::{SortOrder, Txn, TxnOp};

use crate::claim::Claim;
use crate::error::{Error, Result};
use crate::guard::Guard;
use crate::namespace::Namespace;
use crate::resume::{changed, is_deletion};
use crate::session::Session;
use crate::store::Range;
use crate::txn::{absent, by_creation, found_first};

/// A semaphore, known by its path. Cheap to clone.
///
/// ```no_run
/// # use quorate_client::*;
/// # async fn example(namespace: Namespace, session: Session) -> Result<()> {
/// // At most five at a time, over all processes.
/// let permit = namespace.semaphore("downloads", 5).await?.acquire(&session).await?;
/// permit.release().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Semaphore {
    namespace: Namespace,
    folder: String,
    limit: u32,
}

impl Namespace {
    /// Returns the semaphore at a path, which admits `limit` holders.
    ///
    /// # Errors
    /// The path is invalid, `limit` is zero, or no member answers. [`Error::Conflict`] if the semaphore exists with
    /// another limit.
    pub async fn semaphore(&self, path: &str, limit: u32) -> Result<Semaphore> {
        if limit == 0 {
            return Err(Error::InvalidSetting("a semaphore for no holder"));
        }
        let key = self.key(&format!("{path}/limit"))?;
        let txn = Txn::new()
            .when([absent(key.as_bytes())])
            .and_then([TxnOp::put(key.as_bytes(), limit.to_string(), None)])
            .or_else([TxnOp::get(key.as_bytes(), None)]);
        if let Some(found) = found_first(&self.store().commit(txn).await?) {
            let stored = found.first().map(|kv| String::from_utf8_lossy(kv.value())).unwrap_or_default();
            if stored != limit.to_string() {
                let reason = format!("the semaphore is for {stored}, not for {limit}: agree on one number");
                return Err(Error::Conflict { key, reason });
            }
        }
        Ok(Semaphore { namespace: self.clone(), folder: self.folder(&format!("{path}/holders"))?, limit })
    }
}

impl Semaphore {
    /// Waits for a permit. Dropping the future gives the place in the queue up.
    ///
    /// # Errors
    /// The session ends, or holds or awaits a permit here already, or the store refuses the request.
    pub async fn acquire(&self, session: &Session) -> Result<Guard> {
        let claim = Claim::enter(session, &self.folder, Vec::new()).await?;
        // The count in an answer knows no revisions: the keys have to come, as many as matter.
        let before =
            by_creation(SortOrder::Ascend).with_max_create_revision(claim.token - 1).with_limit(self.limit.into());
        loop {
            let (seen, holders) = claim.fenced(TxnOp::get(self.folder.as_str(), Some(before.clone()))).await?;
            if holders.len() < self.limit as usize {
                return Guard::acquired(claim, &self.namespace, seen);
            }
            let free = changed(session.store(), Range::prefix(self.folder.as_bytes()), seen + 1, is_deletion);
            session.unless_lost(free).await?;
        }
    }
}
