//! A claim: a key of a session under a prefix, and its place in the order of creation.
//!
//! A claim tracks its key from before the write until the deletion, and waits for older claims. Keys are `PREFIX/LEASE`
//! with the lease in hexadecimal, as Go's `concurrency` package, `etcdctl lock` and `etcdctl elect` write them. So
//! programs in both languages wait for each other.
//!
//! Invariant: a claim counts as released in this process before its deletion is sent.

use std::sync::atomic::{AtomicBool, Ordering};

use etcd_client::{Compare, KeyValue, PutOptions, SortOrder, Txn, TxnOp};
use tokio::task::JoinHandle;

use crate::claims::Ticket;
use crate::error::{Error, Result};
use crate::resume::{changed, is_deletion};
use crate::session::Session;
use crate::store::{Range, revision_of};
use crate::txn::{absent, by_creation, created_at, found_first};

/// A key that this session created.
pub(crate) struct Claim {
    pub(crate) session: Session,
    pub(crate) key: Vec<u8>,
    /// The revision that created the key: the fencing token.
    pub(crate) token: i64,
    ticket: Ticket,
    over: AtomicBool,
}

impl Claim {
    /// Creates the session's key under the prefix, which ends with a slash.
    pub(crate) async fn enter(session: &Session, folder: &str, value: Vec<u8>) -> Result<Self> {
        Self::enter_beside(session, folder, value, None).await
    }

    /// Works like [`Self::enter`], but fails if the session also has a claim under `other`, since it would then wait
    /// for itself.
    pub(crate) async fn enter_beside(
        session: &Session,
        folder: &str,
        value: Vec<u8>,
        other: Option<&str>,
    ) -> Result<Self> {
        let key_in = |folder: &str| format!("{folder}{:x}", session.lease());
        let (key, rival) = (key_in(folder), other.map(key_in));
        let shown = key.clone();
        let ticket = session.claims().begin(key.as_bytes(), rival.as_deref().map(str::as_bytes));
        let ticket = session.unless_lost(ticket).await?;
        match Self::write(session, key.into_bytes(), value, Vec::new(), ticket).await? {
            Ok(claim) => Ok(claim),
            Err(Some(lease)) => {
                let reason = format!("held by lease {lease:x}: wait for its end or choose another name");
                Err(Error::Conflict { key: shown, reason })
            }
            Err(None) => Err(Error::NotHeld { key: shown }),
        }
    }

    /// Creates a key of the session if the key is absent and the conditions hold. Otherwise returns who owns it.
    pub(crate) async fn create(
        session: &Session,
        key: Vec<u8>,
        value: Vec<u8>,
        conditions: Vec<Compare>,
    ) -> Result<std::result::Result<Self, Option<i64>>> {
        let ticket = session.unless_lost(session.claims().begin(&key, None)).await?;
        Self::write(session, key, value, conditions, ticket).await
    }

    async fn write(
        session: &Session,
        key: Vec<u8>,
        value: Vec<u8>,
        conditions: Vec<Compare>,
        ticket: Ticket,
    ) -> Result<std::result::Result<Self, Option<i64>>> {
        // Written by a task of its own: a caller that goes away in the middle leaves no key behind, because the task
        // then drops the claim.
        let writing = session.runtime().spawn(write(session.clone(), key.clone(), value, conditions, ticket));
        let mut entering = Entering { session, claim: Some((key, ticket)) };
        let entered = writing.await;
        entering.claim = None;
        entered.unwrap_or(Err(Error::Stopped))
    }

    /// The comparison that holds while the claim does.
    pub(crate) fn compare(&self) -> Compare {
        created_at(self.key.clone(), self.token)
    }

    /// Returns whether this process has given the claim up.
    pub(crate) fn is_over(&self) -> bool {
        self.over.load(Ordering::Acquire)
    }

    pub(crate) fn key_name(&self) -> String {
        String::from_utf8_lossy(&self.key).into_owned()
    }

    pub(crate) fn not_held(&self) -> Error {
        match self.session.loss() {
            Some(loss) => self.session.lost_error(loss),
            None => Error::NotHeld { key: self.key_name() },
        }
    }

    /// Runs an operation in the store if the claim holds there. It may be repeated. Returns the revision and the keys
    /// that it read.
    pub(crate) async fn fenced(&self, operation: TxnOp) -> Result<(i64, Vec<KeyValue>)> {
        let txn = Txn::new().when([self.compare()]).and_then([operation]);
        let response = self.session.unless_lost(self.session.store().commit(txn)).await?;
        if !response.succeeded() {
            return Err(self.not_held());
        }
        Ok((revision_of(response.header()), found_first(&response).unwrap_or_default()))
    }

    /// Waits until no older claim is under the prefix; gives the revision at which that was seen.
    pub(crate) async fn first(&self, folder: &str) -> Result<i64> {
        let older = by_creation(SortOrder::Descend).with_max_create_revision(self.token - 1).with_limit(1);
        loop {
            let (revision, found) = self.fenced(TxnOp::get(folder, Some(older.clone()))).await?;
            let Some(before) = found.first() else { return Ok(revision) };
            let wait = changed(self.session.store(), Range::key(before.key()), revision + 1, is_deletion);
            self.session.unless_lost(wait).await?;
        }
    }

    /// Records that another transaction has deleted the key.
    pub(crate) fn deleted(&self) {
        if !self.over.swap(true, Ordering::AcqRel) {
            self.session.claims().end(&self.key, self.ticket);
        }
    }

    /// Deletes the key and waits until that is done.
    pub(crate) async fn release(&self) -> Result<()> {
        let Some(deleting) = self.begin_release() else { return Ok(()) };
        deleting.await.unwrap_or(Err(Error::Stopped))
    }

    /// Starts the deletion of the key; `None` if the claim is over already.
    fn begin_release(&self) -> Option<JoinHandle<Result<()>>> {
        if self.over.swap(true, Ordering::AcqRel) {
            return None;
        }
        self.session.claims().releasing(&self.key, self.ticket);
        // Carried to its end even if the caller goes away, so that the key is never half released.
        Some(self.session.runtime().spawn(delete(self.session.clone(), self.key.clone(), self.token, self.ticket)))
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        // If the deletion fails, the session's end deletes the key.
        self.begin_release();
    }
}

/// A caller that waits for its key to be written. If it goes away, the key counts as being released.
struct Entering<'session> {
    session: &'session Session,
    claim: Option<(Vec<u8>, Ticket)>,
}

impl Drop for Entering<'_> {
    fn drop(&mut self) {
        if let Some((key, ticket)) = &self.claim {
            self.session.claims().releasing(key, *ticket);
        }
    }
}

async fn write(
    session: Session,
    key: Vec<u8>,
    value: Vec<u8>,
    mut conditions: Vec<Compare>,
    ticket: Ticket,
) -> Result<std::result::Result<Claim, Option<i64>>> {
    conditions.push(absent(key.clone()));
    let put = TxnOp::put(key.clone(), value, Some(PutOptions::new().with_lease(session.lease())));
    let txn = Txn::new().when(conditions).and_then([put]).or_else([TxnOp::get(key.clone(), None)]);
    let written = session.unless_lost(session.store().commit(txn)).await;
    let token = written.map(|response| {
        if response.succeeded() {
            return Ok(revision_of(response.header()));
        }
        // With our lease it is ours, written by an earlier try whose answer was lost: the session's list of claims keeps
        // any other claim of it away.
        match found_first(&response).unwrap_or_default().first() {
            Some(kv) if kv.lease() == session.lease() => Ok(kv.create_revision()),
            other => Err(other.map(KeyValue::lease)),
        }
    });
    if !matches!(token, Ok(Ok(_))) {
        session.claims().end(&key, ticket);
    }
    Ok(token?.map(|token| Claim { session, key, token, ticket, over: AtomicBool::new(false) }))
}

async fn delete(session: Session, key: Vec<u8>, token: i64, ticket: Ticket) -> Result<()> {
    let txn = Txn::new().when([created_at(key.clone(), token)]).and_then([TxnOp::delete(key.clone(), None)]);
    let deleted = session.unless_lost(session.store().commit(txn)).await;
    session.claims().end(&key, ticket);
    match deleted {
        // A lease that is gone took the key with it.
        Ok(_) | Err(Error::SessionLost { loss: crate::error::Loss::Expired, .. }) => Ok(()),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::guard::Guard;
    use crate::namespace::Namespace;

    /// A caller's future holds all that a recipe may wait for, and many layers pass it on by value.
    #[tokio::test]
    async fn recipes_fit_on_a_stack() {
        let store = std::net::TcpListener::bind("127.0.0.1:0").expect("a store that never answers");
        let address = store.local_addr().expect("its address").to_string();
        let namespace = Namespace::connect(&[address], "app").await.expect("a client");
        let session = Session::overslept(namespace.store().clone());
        let (queue, mutex) = (namespace.queue("jobs").expect("a path"), namespace.mutex("lock").expect("a path"));
        let sizes =
            [size_of_val(&queue.take(&session)), size_of_val(&queue.push("")), size_of_val(&mutex.lock(&session))];
        assert!(sizes.iter().all(|bytes| *bytes < 8 << 10), "{sizes:?} bytes");
    }

    /// The store's answer may lie in a socket while the process stands still, and another may have got what it says.
    #[tokio::test]
    async fn what_a_session_won_before_its_end_is_not_held_after_it() {
        let store = std::net::TcpListener::bind("127.0.0.1:0").expect("a store that never answers");
        let address = store.local_addr().expect("its address").to_string();
        let namespace = Namespace::connect(&[address], "app").await.expect("a client");
        let session = Session::overslept(namespace.store().clone());
        let key = b"app/lock/1".to_vec();
        let ticket = session.claims().begin(&key, None).await.expect("it is free");
        let claim = Claim { session, key, token: 1, ticket, over: AtomicBool::new(false) };
        assert!(matches!(Guard::acquired(claim, &namespace, 1), Err(Error::SessionLost { .. })));
    }
}
