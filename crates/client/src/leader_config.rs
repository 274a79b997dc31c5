//! A configuration that only the leader of an election changes, and everybody reads.
//!
//! Each change is a transaction that checks the leader's key. So a deposed leader changes nothing, even if its last
//! request arrives late.

use etcd_client::GetOptions;

use crate::election::{Election, Leadership};
use crate::error::{Error, Result};
use crate::namespace::Namespace;
use crate::observer::{Entry, Observer, Start};

/// A configuration, known by its path. Cheap to clone.
///
/// ```no_run
/// # use quorate_client::*;
/// # async fn example(namespace: Namespace, session: Session) -> Result<()> {
/// let config = namespace.leader_config("scheduler", "scheduler/limits")?;
/// let leadership = namespace.election("scheduler")?.campaign(&session, "host-7").await?;
/// config.publish(&leadership, "max=10").await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct LeaderConfig {
    namespace: Namespace,
    election: Election,
    path: String,
}

impl Namespace {
    /// The configuration at a path, which the leader of an election changes.
    ///
    /// # Errors
    /// A path is invalid.
    pub fn leader_config(&self, election: &str, path: &str) -> Result<LeaderConfig> {
        self.key(path)?;
        Ok(LeaderConfig { namespace: self.clone(), election: self.election(election)?, path: path.to_owned() })
    }
}

impl LeaderConfig {
    /// Writes the configuration, and returns the revision.
    ///
    /// # Errors
    /// The leadership is over, or of another election: nothing was written. No member answers.
    pub async fn publish(&self, leadership: &Leadership, value: impl Into<Vec<u8>>) -> Result<i64> {
        let fence = leadership.fence();
        if !fence.key.starts_with(self.election.folder()) {
            let reason = "a leadership of another election: campaign in this configuration's".to_owned();
            return Err(Error::Conflict { key: fence.key, reason });
        }
        leadership.put(&self.path, value).await
    }

    /// The configuration at this moment, if there is one.
    ///
    /// # Errors
    /// No member answers, or the store refuses the request.
    pub async fn current(&self) -> Result<Option<Entry>> {
        let key = self.namespace.key(&self.path)?;
        let got = self.namespace.store().get(key.as_bytes(), GetOptions::new()).await?;
        Ok(got.kvs().first().map(|kv| Entry::of(&self.namespace, kv)))
    }

    /// The configuration, and each change of it.
    ///
    /// # Errors
    /// No member answers, or the store refuses the request.
    pub async fn observe(&self) -> Result<Observer> {
        self.namespace.observe(&self.path, Start::State).await
    }
}
