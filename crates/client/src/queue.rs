//! A queue of jobs: each is done by one taker at a time, and again by another if the taker goes before it is done.
//!
//! Items are ordered by priority, then by creation. An item is the key `PATH/items/PRIORITY/ID`. Its claim is
//! `PATH/taken/PRIORITY/ID` on the taker's lease, so the item is free again when the taker's session ends. A taker that
//! was paused learns from the fence that it has lost the item.
//!
//! An ID begins with the store's revision before the item was pushed. So the order of the keys is that of creation, and
//! the store finds the first item without looking at all others. IDs of version 0.1.0 are random: while there are any,
//! the store has to sort.

use std::collections::BTreeSet;

use etcd_client::{GetOptions, KeyValue, PutOptions, SortOrder, Txn, TxnOp};

use crate::claim::Claim;
use crate::error::{Error, Result};
use crate::guard::Guard;
use crate::namespace::Namespace;
use crate::resume::changed;
use crate::session::Session;
use crate::store::{Range, random_u64, revision_of};
use crate::txn::{absent, by_creation, created_at, found, found_first};

/// The items that are looked at in one call, when those before are taken.
const ITEMS_AT_ONCE: i64 = 100;

/// How an ID begins that tells the order; it sorts before all random ones, which begin with a hexadecimal digit.
const NUMBERED: char = '-';

/// Names of items within their priority.
type Names = BTreeSet<Vec<u8>>;

/// A queue, known by its path. Cheap to clone. Every idle taker watches the whole queue, so it is meant for tens of
/// takers.
///
/// ```no_run
/// # use quorate_client::*;
/// # async fn example(namespace: Namespace, session: Session) -> Result<()> {
/// let queue = namespace.queue("mails")?;
/// queue.push("to: somebody").await?;
/// let job = queue.take(&session).await?;
/// job.done().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Queue {
    namespace: Namespace,
    items: String,
    taken: String,
    folder: String,
}

impl Namespace {
    /// The queue at a path.
    ///
    /// # Errors
    /// The path is invalid.
    pub fn queue(&self, path: &str) -> Result<Queue> {
        let folder = self.folder(path)?;
        Ok(Queue {
            namespace: self.clone(),
            items: folder.clone() + "items/",
            taken: folder.clone() + "taken/",
            folder,
        })
    }
}

/// An item that is taken: its value and a [`Guard`]. Dropping it gives it back in the background.
pub struct Job {
    guard: Guard,
    item: Vec<u8>,
    priority: u16,
    value: Vec<u8>,
}

impl Queue {
    /// Appends an item, with priority 0: it is taken before all with a greater number. Returns the revision.
    ///
    /// # Errors
    /// No member answers, or the store refuses the request.
    pub async fn push(&self, value: impl Into<Vec<u8>>) -> Result<i64> {
        self.push_with_priority(0, value).await
    }

    /// Appends an item to those of its priority; the smallest number is taken first.
    ///
    /// # Errors
    /// As [`Queue::push`].
    pub async fn push_with_priority(&self, priority: u16, value: impl Into<Vec<u8>>) -> Result<i64> {
        let folder = of_priority(&self.items, priority);
        // The item's number is the store's revision now, so items that were pushed before this call have smaller numbers.
        let seen = self.namespace.store().get(folder.as_bytes(), GetOptions::new().with_count_only()).await?;
        let number = revision_of(seen.header());
        // A name that nobody else makes, so that a try that is repeated appends once.
        let key = format!("{folder}{NUMBERED}{number:016x}{:016x}", random_u64());
        let txn = Txn::new()
            .when([absent(key.as_bytes())])
            .and_then([TxnOp::put(key.as_bytes(), value, Some(PutOptions::new()))])
            .or_else([TxnOp::get(key.as_bytes(), Some(GetOptions::new().with_keys_only()))]);
        let response = self.namespace.store().commit(txn).await?;
        match found_first(&response) {
            Some(found) => Ok(found.first().map_or(0, KeyValue::create_revision)),
            None => Ok(revision_of(response.header())),
        }
    }

    /// Waits for an item and takes it. Dropping the future gives it back.
    ///
    /// # Errors
    /// The session ends, or the store refuses the request.
    pub async fn take(&self, session: &Session) -> Result<Job> {
        loop {
            let from = match self.look(session).await? {
                Ok(job) => return Ok(job),
                Err(revision) => revision + 1,
            };
            let change = changed(session.store(), Range::prefix(self.folder.as_bytes()), from, |_| true);
            session.unless_lost(change).await?;
        }
    }

    /// Takes an item if one is free, without waiting.
    ///
    /// # Errors
    /// As [`Queue::take`].
    pub async fn try_take(&self, session: &Session) -> Result<Option<Job>> {
        Ok(self.look(session).await?.ok())
    }

    /// How many items there are, the taken ones included.
    ///
    /// # Errors
    /// No member answers, or the store refuses the request.
    pub async fn len(&self) -> Result<u64> {
        let count = GetOptions::new().with_prefix().with_count_only();
        Ok(self.namespace.store().get(self.items.as_bytes(), count).await?.count().unsigned_abs())
    }

    /// Returns whether the queue has no items, counting the taken ones.
    ///
    /// # Errors
    /// As [`Queue::len`].
    pub async fn is_empty(&self) -> Result<bool> {
        Ok(self.len().await? == 0)
    }

    /// A free item, or the revision up to which there was none.
    async fn look(&self, session: &Session) -> Result<std::result::Result<Job, i64>> {
        let (mut from, mut oldest_look) = (self.items.clone().into_bytes(), i64::MAX);
        loop {
            // Which is the smallest number that has items?
            let first = GetOptions::new().with_range(end_of(&self.items)).with_keys_only().with_limit(1);
            let got = session.unless_lost(session.store().get(&from, first)).await?;
            oldest_look = oldest_look.min(revision_of(got.header()));
            let Some(priority) = got.kvs().first().and_then(|kv| self.priority_of(kv.key())) else {
                return Ok(Err(oldest_look));
            };
            let (items, taken) = (of_priority(&self.items, priority), of_priority(&self.taken, priority));
            let taking = Taking { namespace: &self.namespace, session, priority, items, taken };
            if let Some(job) = session.unless_lost(taking.oldest()).await? {
                return Ok(Ok(job));
            }
            from = end_of(&taking.items);
        }
    }

    fn priority_of(&self, key: &[u8]) -> Option<u16> {
        let rest = key.strip_prefix(self.items.as_bytes())?.split(|byte| *byte == b'/').next()?;
        std::str::from_utf8(rest).ok()?.parse().ok()
    }
}

/// The prefix of one priority's keys within a folder.
fn of_priority(folder: &str, priority: u16) -> String {
    format!("{folder}{priority:05}/")
}

/// The first key behind all keys with a prefix.
fn end_of(prefix: &str) -> Vec<u8> {
    Range::prefix(prefix).end.unwrap_or_default()
}

/// A session's search for a free item of one priority.
struct Taking<'a> {
    namespace: &'a Namespace,
    session: &'a Session,
    priority: u16,
    /// The prefixes of this priority's items and of their claims.
    items: String,
    taken: String,
}

impl Taking<'_> {
    /// Takes the oldest free item, if there is one.
    async fn oldest(&self) -> Result<Option<Job>> {
        let first = format!("{}{NUMBERED}", self.items);
        let behind = end_of(&first);
        let mut from = first.into_bytes();
        loop {
            let page = GetOptions::new().with_range(behind.clone()).with_keys_only().with_limit(ITEMS_AT_ONCE);
            let unnumbered = GetOptions::new().with_range(end_of(&self.items)).with_keys_only().with_limit(1);
            let reads = vec![TxnOp::get(from.clone(), Some(page)), TxnOp::get(behind.clone(), Some(unnumbered))];
            let (found, taken) = self.read(reads).await?;
            let [found, unnumbered] = &found[..] else { return Ok(None) };
            if !unnumbered.is_empty() {
                return self.oldest_unnumbered().await;
            }
            if let Some(job) = self.take_free(found, &taken).await? {
                return Ok(Some(job));
            }
            match found.last() {
                Some(last) if found.len() as i64 == ITEMS_AT_ONCE => from = [last.key(), b"\0"].concat(),
                _ => return Ok(None),
            }
        }
    }

    /// The same where not every ID tells the order. The store knows it, too, but sorts all items for each answer.
    async fn oldest_unnumbered(&self) -> Result<Option<Job>> {
        let mut after = 0;
        loop {
            let oldest = by_creation(SortOrder::Ascend).with_min_create_revision(after + 1).with_limit(ITEMS_AT_ONCE);
            let reads = vec![TxnOp::get(self.items.as_str(), Some(oldest))];
            let (found, taken) = self.read(reads).await?;
            let [found] = &found[..] else { return Ok(None) };
            if let Some(job) = self.take_free(found, &taken).await? {
                return Ok(Some(job));
            }
            match found.last() {
                Some(last) if found.len() as i64 == ITEMS_AT_ONCE => after = last.create_revision(),
                _ => return Ok(None),
            }
        }
    }

    /// Runs `reads` in one transaction, and reads with them which items of the priority are taken. Gives the keys that
    /// each read found, and the names of the taken items.
    async fn read(&self, mut reads: Vec<TxnOp>) -> Result<(Vec<Vec<KeyValue>>, Names)> {
        reads.push(TxnOp::get(self.taken.as_str(), Some(GetOptions::new().with_prefix().with_keys_only())));
        let answers = self.session.store().commit(Txn::new().and_then(reads)).await?.op_responses().into_iter();
        let mut found: Vec<_> = answers.map(|answer| found(answer).unwrap_or_default()).collect();
        let claims = found.pop().unwrap_or_default();
        let names = claims.iter().filter_map(|kv| Some(kv.key().strip_prefix(self.taken.as_bytes())?.to_vec()));
        Ok((found, names.collect()))
    }

    /// Takes the first of these items that is free, if there is one.
    async fn take_free(&self, items: &[KeyValue], taken: &Names) -> Result<Option<Job>> {
        for item in items {
            if let Some(name) = item.key().strip_prefix(self.items.as_bytes())
                && !taken.contains(name)
                && let Some(job) = self.take_item(item, [self.taken.as_bytes(), name].concat()).await?
            {
                return Ok(Some(job));
            }
        }
        Ok(None)
    }

    async fn take_item(&self, item: &KeyValue, claim: Vec<u8>) -> Result<Option<Job>> {
        let exists = created_at(item.key(), item.create_revision());
        let claim = match Claim::create(self.session, claim, Vec::new(), vec![exists]).await {
            Ok(Ok(claim)) => claim,
            // Another was faster, or another part of this program has it.
            Ok(Err(_)) | Err(Error::InUse { .. }) => return Ok(None),
            Err(error) => return Err(error),
        };
        let (seen, found) = claim.fenced(TxnOp::get(item.key(), None)).await?;
        // Only its taker deletes an item; if somebody else did, there is nothing to do.
        let Some(value) = found.first() else { return Ok(None) };
        let guard = Guard::acquired(claim, self.namespace, seen)?;
        Ok(Some(Job { guard, item: item.key().to_vec(), priority: self.priority, value: value.value().to_vec() }))
    }
}

impl Job {
    /// What was pushed.
    #[must_use]
    pub fn value(&self) -> &[u8] {
        &self.value
    }

    /// The priority that it was pushed with.
    #[must_use]
    pub fn priority(&self) -> u16 {
        self.priority
    }

    /// Returns the job's guard, which fences writes and reports the loss of the job.
    #[must_use]
    pub fn guard(&self) -> &Guard {
        &self.guard
    }

    /// Removes the item from the queue. If this fails, another taker may do the job again.
    ///
    /// # Errors
    /// Another taker has the item. Or the session has ended, and it is unknown whether the item was removed.
    pub async fn done(self) -> Result<()> {
        self.done_with(Vec::new()).await
    }

    /// Removes the item, and runs `operations` in the same transaction. So a job's result is written once, however
    /// often the job was started. The operations need whole keys, which [`Namespace::key`] makes.
    ///
    /// # Errors
    /// As [`Job::done`].
    pub async fn done_with(self, mut operations: Vec<TxnOp>) -> Result<()> {
        let claim = self.guard.claim();
        self.guard.check()?;
        operations.push(TxnOp::delete(self.item.clone(), None));
        operations.push(TxnOp::delete(claim.key.clone(), None));
        let gone = GetOptions::new().with_keys_only();
        let txn = Txn::new()
            .when([claim.compare()])
            .and_then(operations)
            .or_else([TxnOp::get(self.item.clone(), Some(gone))]);
        let response = claim.session.unless_lost(claim.session.store().commit(txn)).await?;
        // Nobody but us may remove it while the lease lives: an earlier try did, whose answer was lost. The store is
        // asked, since a lease that somebody revoked still lives by our clock.
        let is_removed = || found_first(&response).is_some_and(|found| found.is_empty());
        if response.succeeded() || (is_removed() && claim.session.is_in_store().await?) {
            claim.deleted();
            return Ok(());
        }
        Err(claim.not_held())
    }

    /// Gives the item back, to its old place, and waits until that is done.
    ///
    /// # Errors
    /// The session ended, which gives it back too.
    pub async fn give_back(self) -> Result<()> {
        self.guard.release().await
    }
}
