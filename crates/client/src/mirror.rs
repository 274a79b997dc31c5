//! A mirror: the keys under a path, copied to another path or another cluster and kept equal.
//!
//! The mirror compares both sides at its start, and then copies changes in order. The copies have no leases. Changes
//! that arrive together are written in one transaction, so the destination moves from one state of the source to a
//! later one. More than 100 keys or 1 MiB at once take several transactions.
//!
//! Invariant: nothing is written into the source.

use std::collections::BTreeMap;

use tokio::sync::watch;

use crate::batch::{Change as Write, write};
use crate::error::{Error, Result};
use crate::namespace::Namespace;
use crate::observer::{Change, Observer};
use crate::same_cluster::is_same_cluster;
use crate::store::{Range, Store};
use crate::task::Task;

/// How a mirror treats its destination.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MirrorOptions {
    /// Keys that the source does not have are left alone, unless the source had them while the mirror ran.
    KeepOthers,
    /// Keys that the source does not have are deleted.
    Exact,
}

/// How far a mirror is.
#[derive(Clone, Debug, Default)]
pub struct MirrorProgress {
    /// The source's revision that the destination has; 0 before the first comparison is done.
    pub revision: i64,
    /// The writes and deletions made so far.
    pub changes: u64,
    /// Why it ended; `None` while it runs.
    pub failure: Option<Error>,
}

/// A running mirror. Dropping it stops its background task.
///
/// ```no_run
/// # use quorate_client::*;
/// # async fn example(namespace: Namespace, session: Session) -> Result<()> {
/// let copy = namespace.mirror("live", &namespace, "copy", MirrorOptions::Exact)?;
/// copy.reached(1).await?;
/// # Ok(())
/// # }
/// ```
pub struct Mirror {
    _task: Task,
    progress: watch::Receiver<MirrorProgress>,
}

impl Namespace {
    /// Keeps the keys under `to/` of the destination equal to those under `path/` here. Within one cluster, one path
    /// must not lie inside the other: the mirror then ends with [`Error::Conflict`] instead of writing into its source.
    ///
    /// # Errors
    /// A path is invalid.
    pub fn mirror(&self, path: &str, destination: &Self, to: &str, options: MirrorOptions) -> Result<Mirror> {
        let (sender, progress) = watch::channel(MirrorProgress::default());
        let mut copying = Copying {
            namespace: self.clone(),
            source: self.folder(path)?,
            store: destination.store().patient(),
            destination: destination.folder(to)?,
            options,
            is_one_cluster: false,
            progress: sender,
        };
        let task = Task::spawn(async move {
            let Err(error) = copying.run().await;
            copying.progress.send_modify(|progress| progress.failure = Some(error));
            copying.progress.closed().await;
        });
        Ok(Mirror { progress, _task: task })
    }
}

impl Mirror {
    /// Returns the mirror's progress.
    #[must_use]
    pub fn progress(&self) -> MirrorProgress {
        self.progress.borrow().clone()
    }

    /// Waits until the destination has what the source had at a revision.
    ///
    /// # Errors
    /// The mirror has ended.
    pub async fn reached(&self, revision: i64) -> Result<()> {
        let mut progress = self.progress.clone();
        let reached = progress.wait_for(|progress| progress.revision >= revision || progress.failure.is_some()).await;
        match &reached.map_err(|_| Error::Stopped)?.failure {
            Some(error) => Err(error.clone()),
            None => Ok(()),
        }
    }
}

struct Copying {
    namespace: Namespace,
    source: String,
    store: Store,
    destination: String,
    options: MirrorOptions,
    /// Source and destination are one cluster, and one path lies inside the other.
    is_one_cluster: bool,
    progress: watch::Sender<MirrorProgress>,
}

impl Copying {
    async fn run(&mut self) -> std::result::Result<std::convert::Infallible, Error> {
        let (range, store) = (Range::prefix(self.source.as_bytes()), self.namespace.store().patient());
        let holds_source = self.source.starts_with(&self.destination);
        if holds_source || self.destination.starts_with(&self.source) {
            self.is_one_cluster = is_same_cluster(&self.store, &store).await?;
            self.ensure_outside(self.destination.as_bytes())?;
            // All that is not copied from below the source would be deleted: the source itself.
            if holds_source && self.options == MirrorOptions::Exact {
                self.ensure_outside(self.source.as_bytes())?;
            }
        }
        let (revision, source) = store.range(&range, None).await?;
        let (_, copies) = self.store.range(&Range::prefix(self.destination.as_bytes()), None).await?;
        let mut differences: BTreeMap<Vec<u8>, Option<Vec<u8>>> = BTreeMap::new();
        if self.options == MirrorOptions::Exact {
            differences.extend(copies.iter().map(|kv| (kv.key().to_vec(), None)));
        }
        let copies: BTreeMap<&[u8], &[u8]> = copies.iter().map(|kv| (kv.key(), kv.value())).collect();
        for kv in &source {
            let Some(to) = self.destination_of(kv.key()) else { continue };
            if copies.get(&to[..]) == Some(&kv.value()) {
                differences.remove(&to);
            } else {
                differences.insert(to, Some(kv.value().to_vec()));
            }
        }
        self.write(differences).await?;
        self.reached(revision);

        let mut observer = Observer::start_after(&self.namespace, range, revision, Some(&source), Vec::new());
        let prefix = self.namespace.path_of(self.source.as_bytes()).to_vec();
        loop {
            let (mut changes, mut newest) = (BTreeMap::new(), 0);
            for change in observer.next_batch().await? {
                let (path, value, revision) = match change {
                    Change::Put(entry) => (entry.path, Some(entry.value), entry.mod_revision),
                    Change::Delete { path, revision } => (path, None, revision),
                    Change::Compacted { until, .. } => {
                        newest = newest.max(until);
                        continue;
                    }
                };
                newest = newest.max(revision);
                if let Some(name) = path.strip_prefix(&prefix[..]) {
                    changes.insert([self.destination.as_bytes(), name].concat(), value);
                }
            }
            self.write(changes).await?;
            self.reached(newest);
        }
    }

    fn destination_of(&self, key: &[u8]) -> Option<Vec<u8>> {
        key.strip_prefix(self.source.as_bytes()).map(|name| [self.destination.as_bytes(), name].concat())
    }

    async fn write(&self, changes: BTreeMap<Vec<u8>, Option<Vec<u8>>>) -> Result<()> {
        let changes: Vec<Write> = changes.into_iter().collect();
        changes.iter().try_for_each(|(key, _)| self.ensure_outside(key))?;
        write(&self.store, &changes).await?;
        self.progress.send_modify(|progress| progress.changes += changes.len() as u64);
        Ok(())
    }

    /// Refuses a key of the source: a copy there would be copied again, without end, or take the place of what is
    /// copied.
    fn ensure_outside(&self, key: &[u8]) -> Result<()> {
        if !self.is_one_cluster || !key.starts_with(self.source.as_bytes()) {
            return Ok(());
        }
        let reason = format!("the mirror would write into its own source {}: choose a path beside it", self.source);
        Err(Error::Conflict { key: String::from_utf8_lossy(key).into_owned(), reason })
    }

    fn reached(&self, revision: i64) {
        self.progress.send_modify(|progress| progress.revision = progress.revision.max(revision));
    }
}
