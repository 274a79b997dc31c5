//! A double barrier: a fixed number of participants enter together, and leave together.
//!
//! Each waiter has a claim `PATH/waiters/LEASE`. When enough of them wait, the key `PATH/round` is written, which names
//! the oldest ones. The others wait until all participants of that round have left or lost their sessions.

use std::collections::BTreeMap;

use etcd_client::{KeyValue, SortOrder, Txn, TxnOp};

use crate::claim::Claim;
use crate::error::{Error, Result};
use crate::namespace::Namespace;
use crate::resume::changed;
use crate::session::Session;
use crate::store::{Range, Store, revision_of};
use crate::txn::{absent, by_creation, created_at, found};

/// The most who can enter together: a transaction compares each, and etcd bounds its size.
const COUNT_MAX: u32 = 100;

/// A double barrier, known by its path. Cheap to clone.
///
/// ```no_run
/// # use quorate_client::*;
/// # async fn example(namespace: Namespace, session: Session) -> Result<()> {
/// // Returns when three sessions have entered.
/// let entered = namespace.double_barrier("round-1", 3)?.enter(&session).await?;
/// entered.leave().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct DoubleBarrier {
    namespace: Namespace,
    folder: String,
    count: u32,
}

impl Namespace {
    /// Returns the double barrier at a path, for `count` participants (1 to 100). All of them must pass the same count.
    ///
    /// # Errors
    /// The path is invalid, or `count` is out of range.
    pub fn double_barrier(&self, path: &str, count: u32) -> Result<DoubleBarrier> {
        if count == 0 || count > COUNT_MAX {
            return Err(Error::InvalidSetting("a double barrier is for 1 to 100"));
        }
        Ok(DoubleBarrier { namespace: self.clone(), folder: self.folder(path)?, count })
    }
}

/// A place in a round. Dropping it leaves in the background, without waiting for the others.
pub struct Entered {
    claim: Claim,
    barrier: DoubleBarrier,
    /// The revision that created the round.
    round: i64,
}

/// What is stored, at one revision.
struct Seen {
    revision: i64,
    round: Option<Round>,
    /// The waiters' keys and the revisions that created them, oldest first.
    waiters: Vec<(Vec<u8>, i64)>,
}

struct Round {
    created: i64,
    /// Key and revision that created it.
    members: BTreeMap<String, i64>,
}

impl Round {
    fn of(kv: &KeyValue) -> Result<Self> {
        let members = serde_json::from_slice(kv.value()).map_err(|error| Error::InvalidValue {
            key: String::from_utf8_lossy(kv.key()).into_owned(),
            reason: error.to_string(),
        })?;
        Ok(Self { created: kv.create_revision(), members })
    }

    fn names(&self, key: &[u8], token: i64) -> bool {
        std::str::from_utf8(key).is_ok_and(|key| self.members.get(key) == Some(&token))
    }
}

impl DoubleBarrier {
    /// Waits until enough participants wait, and enters with them.
    ///
    /// # Errors
    /// The session ends or is already at this barrier, or the store refuses the request.
    pub async fn enter(&self, session: &Session) -> Result<Entered> {
        let claim = Claim::enter(session, &self.waiters(), Vec::new()).await?;
        let round = session.unless_lost(self.enter_round(&claim, session.store())).await?;
        session.check()?;
        Ok(Entered { claim, barrier: self.clone(), round })
    }

    async fn enter_round(&self, claim: &Claim, store: &Store) -> Result<i64> {
        loop {
            let seen = self.look(store).await?;
            if !seen.waiters.iter().any(|(key, token)| *key == claim.key && *token == claim.token) {
                return Err(claim.not_held());
            }
            match &seen.round {
                Some(round) if round.names(&claim.key, claim.token) => return Ok(round.created),
                Some(round) if self.end_if_over(store, round, &seen).await? => continue,
                None if seen.waiters.len() >= self.count as usize => {
                    self.begin(store, &seen.waiters[..self.count as usize]).await?;
                    continue;
                }
                _ => {}
            }
            changed(store, Range::prefix(self.folder.as_bytes()), seen.revision + 1, |_| true).await?;
        }
    }

    fn waiters(&self) -> String {
        format!("{}waiters/", self.folder)
    }

    fn round(&self) -> String {
        format!("{}round", self.folder)
    }

    async fn look(&self, store: &Store) -> Result<Seen> {
        let reads = [TxnOp::get(self.round(), None), TxnOp::get(self.waiters(), Some(by_creation(SortOrder::Ascend)))];
        let response = store.commit(Txn::new().and_then(reads)).await?;
        let revision = revision_of(response.header());
        let mut answers = response.op_responses().into_iter().map(found);
        let round = answers.next().flatten().unwrap_or_default().first().map(Round::of).transpose()?;
        let waiters = answers.next().flatten().unwrap_or_default();
        let waiters = waiters.iter().map(|kv| (kv.key().to_vec(), kv.create_revision())).collect();
        Ok(Seen { revision, round, waiters })
    }

    /// Makes these a round, if all of them still wait and there is none. Anybody may do it, any number of times.
    async fn begin(&self, store: &Store, members: &[(Vec<u8>, i64)]) -> Result<()> {
        let mut conditions = vec![absent(self.round())];
        let mut named = BTreeMap::new();
        for (key, token) in members {
            conditions.push(created_at(key.clone(), *token));
            named.insert(String::from_utf8_lossy(key).into_owned(), *token);
        }
        let value = serde_json::json!(named).to_string();
        let txn = Txn::new().when(conditions).and_then([TxnOp::put(self.round(), value, None)]);
        store.commit(txn).await.map(|_| ())
    }

    /// Ends the round if none of its members is left. Anybody may do it.
    async fn end_if_over(&self, store: &Store, round: &Round, seen: &Seen) -> Result<bool> {
        if seen.waiters.iter().any(|(key, token)| round.names(key, *token)) {
            return Ok(false);
        }
        let txn =
            Txn::new().when([created_at(self.round(), round.created)]).and_then([TxnOp::delete(self.round(), None)]);
        store.commit(txn).await.map(|_| true)
    }
}

impl Entered {
    /// The session that entered.
    #[must_use]
    pub fn session(&self) -> &Session {
        &self.claim.session
    }

    /// Leaves, and waits until all who entered left or their sessions ended.
    ///
    /// # Errors
    /// The session has ended, which also leaves the barrier, or the store refuses the request.
    pub async fn leave(self) -> Result<()> {
        self.claim.release().await?;
        let store = self.barrier.namespace.store().patient();
        loop {
            let seen = self.barrier.look(&store).await?;
            match &seen.round {
                Some(round) if round.created == self.round => {
                    if self.barrier.end_if_over(&store, round, &seen).await? {
                        return Ok(());
                    }
                }
                _ => return Ok(()),
            }
            let range = Range::prefix(self.barrier.folder.as_bytes());
            changed(&store, range, seen.revision + 1, |_| true).await?;
        }
    }
}
