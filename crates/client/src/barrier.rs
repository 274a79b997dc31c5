//! A barrier: closed while a key exists. The key and its meaning are those of Go's `recipe.Barrier`.

use etcd_client::{GetOptions, Txn, TxnOp};

use crate::error::Result;
use crate::namespace::Namespace;
use crate::resume::{changed, is_deletion};
use crate::store::{Range, revision_of};
use crate::txn::absent;

/// A barrier, known by its path. Cheap to clone.
///
/// ```no_run
/// # use quorate_client::*;
/// # async fn example(namespace: Namespace, session: Session) -> Result<()> {
/// let barrier = namespace.barrier("schema-is-ready")?;
/// barrier.close().await?;
/// // Elsewhere: returns when somebody opens it.
/// barrier.wait().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Barrier {
    namespace: Namespace,
    key: String,
}

impl Namespace {
    /// The barrier at a path.
    ///
    /// # Errors
    /// The path is invalid.
    pub fn barrier(&self, path: &str) -> Result<Barrier> {
        Ok(Barrier { namespace: self.clone(), key: self.key(path)? })
    }
}

impl Barrier {
    /// Closes the barrier. It stays closed until it is opened, even if this process ends. For a barrier that opens when
    /// its owner ends, create its path with [`Namespace::ephemeral`].
    ///
    /// # Errors
    /// No member answers, or the store refuses the request.
    pub async fn close(&self) -> Result<()> {
        let txn = Txn::new().when([absent(self.key.as_bytes())]).and_then([TxnOp::put(self.key.as_bytes(), "", None)]);
        self.namespace.store().commit(txn).await.map(|_| ())
    }

    /// Opens the barrier, which releases all waiters.
    ///
    /// # Errors
    /// No member answers, or the store refuses the request.
    pub async fn open(&self) -> Result<()> {
        let txn = Txn::new().and_then([TxnOp::delete(self.key.as_bytes(), None)]);
        self.namespace.store().commit(txn).await.map(|_| ())
    }

    /// Waits until the barrier is open. It may be closed again by the time this returns.
    ///
    /// # Errors
    /// The store refuses the request.
    pub async fn wait(&self) -> Result<()> {
        let store = self.namespace.store().patient();
        loop {
            let got = store.get(self.key.as_bytes(), GetOptions::new().with_keys_only()).await?;
            if got.kvs().is_empty() {
                return Ok(());
            }
            let from = revision_of(got.header()) + 1;
            changed(&store, Range::key(self.key.as_bytes()), from, is_deletion).await?;
        }
    }
}
