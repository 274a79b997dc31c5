//! Changes of a key or of all keys under a path, from any revision on, without a gap.
//!
//! The observer remembers which keys exist. So after a compaction or a restore it can report which keys changed and
//! which are gone. The versions in between are lost.
//!
//! Invariant: applying the reported changes in order gives the store's state at each reported revision.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::pin::Pin;
use std::task::{Context, Poll};

use etcd_client::{Event, EventType, KeyValue};
use tokio::sync::{mpsc, watch};
use tokio_stream::Stream;

use crate::error::{Error, Result, is_compacted, is_in_future};
use crate::namespace::Namespace;
use crate::resume::{Batch, Resuming};
use crate::store::{Range, Store, revision_of};
use crate::task::Task;

/// The batches of whole revisions that may wait for a slow reader; then the store's own queue grows.
const BATCHES_WAITING_MAX: usize = 8;

/// Where an observer begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// With the first change after it was started.
    Now,
    /// With all keys as they are, reported as changes, and then their changes.
    State,
    /// With this revision's changes. If they are compacted, the observer begins with [`Change::Compacted`].
    Revision(i64),
}

/// A key and its value at a revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The path within the namespace.
    pub path: Vec<u8>,
    /// The value.
    pub value: Vec<u8>,
    /// The revision that created the key.
    pub create_revision: i64,
    /// The revision of this value.
    pub mod_revision: i64,
    /// How many times the key was written since its creation.
    pub version: i64,
    /// The lease that the key is attached to; 0 for none.
    pub lease: i64,
}

impl Entry {
    pub(crate) fn of(namespace: &Namespace, kv: &KeyValue) -> Self {
        Self {
            path: namespace.path_of(kv.key()).to_vec(),
            value: kv.value().to_vec(),
            create_revision: kv.create_revision(),
            mod_revision: kv.mod_revision(),
            version: kv.version(),
            lease: kv.lease(),
        }
    }

    /// Returns the path as text. Invalid UTF-8 becomes U+FFFD.
    #[must_use]
    pub fn path_text(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(&self.path)
    }

    /// Returns the value as text. Invalid UTF-8 becomes U+FFFD.
    #[must_use]
    pub fn value_text(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(&self.value)
    }
}

/// One thing that an observer reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// A key has this value.
    Put(Entry),
    /// A key is gone.
    Delete {
        /// The path within the namespace.
        path: Vec<u8>,
        /// The revision that deleted it; after a compaction the one at which it was seen missing.
        revision: i64,
    },
    /// Changes are lost to a compaction, or undone by a restore; `until` may then be below `after`.
    /// What follows, up to and with the revision `until`, is the difference between the
    /// last state reported and the state at `until`: one change for each key, without the versions in between.
    Compacted {
        /// The last revision of which all was reported.
        after: i64,
        /// The revision of the state that the difference leads to.
        until: i64,
    },
}

/// A running observation; a stream of changes. Dropping it stops its background task.
///
/// ```no_run
/// # use quorate_client::*;
/// # use tokio_stream::StreamExt;
/// # async fn example(namespace: Namespace, session: Session) -> Result<()> {
/// let mut changes = namespace.observe_under("settings", Start::State).await?;
/// while let Some(change) = changes.next().await {
///     if let Change::Put(entry) = change? {
///         println!("{}={}", entry.path_text(), entry.value_text());
///     }
/// }
/// # Ok(())
/// # }
/// ```
pub struct Observer {
    _task: Task,
    batches: mpsc::Receiver<Result<Vec<Change>>>,
    /// What is left of the batch that is being read.
    rest: std::vec::IntoIter<Change>,
    connected: watch::Receiver<bool>,
    revision: i64,
}

impl Namespace {
    /// Observes one key.
    ///
    /// # Errors
    /// The path is invalid, no member answers, or the store refuses the request.
    pub async fn observe(&self, path: &str, from: Start) -> Result<Observer> {
        Observer::start(self, Range::key(self.key(path)?), from).await
    }

    /// Observes all keys under `path/`.
    ///
    /// # Errors
    /// As [`Namespace::observe`].
    pub async fn observe_under(&self, path: &str, from: Start) -> Result<Observer> {
        Observer::start(self, Range::prefix(self.folder(path)?), from).await
    }
}

impl Observer {
    async fn start(namespace: &Namespace, range: Range, from: Start) -> Result<Self> {
        let store = namespace.store();
        let (revision, state) = match from {
            Start::Now | Start::State => {
                store.range(&range, None).await.map(|(revision, state)| (revision, Some(state)))?
            }
            Start::Revision(revision) if revision < 1 => {
                return Err(Error::InvalidSetting("an observer's first revision is less than 1"));
            }
            // The state just before tells later which keys a compacted gap deleted.
            Start::Revision(revision) => {
                let count = etcd_client::GetOptions::new().with_count_only();
                let newest = revision_of(store.get(&range.first, count).await?.header());
                let mut state = (revision == 1).then(Vec::new);
                if revision > 1 && revision - 1 <= newest {
                    match store.range(&range, Some(revision - 1)).await {
                        // The watch says the same in a moment, and all keys count as unknown.
                        Err(error) if is_compacted(&error) => {}
                        read => state = Some(read?.1),
                    }
                }
                (revision - 1, state)
            }
        };
        let first = state.as_ref().filter(|_| from == Start::State).map(|state| puts(namespace, state.iter()));
        Ok(Self::start_after(namespace, range, revision, state.as_deref(), first.unwrap_or_default()))
    }

    /// Reports `first`, and then what comes after a state that was read at a revision. `None`: the store did not have
    /// that state.
    pub(crate) fn start_after(
        namespace: &Namespace,
        range: Range,
        revision: i64,
        state: Option<&[KeyValue]>,
        first: Vec<Change>,
    ) -> Self {
        let (known, knows_all) = (versions_by_key(state.unwrap_or_default()), state.is_some());
        let (sender, batches) = mpsc::channel(BATCHES_WAITING_MAX);
        let store = namespace.store().patient();
        let watch = Resuming::new(store.clone(), range.clone(), revision + 1);
        let connected = watch.connected();
        let observation =
            Observation { namespace: namespace.clone(), store, range, known, knows_all, watch, batches: sender };
        let task = Task::spawn(observation.run(first));
        Self { batches, rest: Vec::new().into_iter(), connected, revision, _task: task }
    }

    /// The next change; `None` after an error. Dropping the future loses nothing.
    ///
    /// # Errors
    /// The store ends the watch for good. Nothing follows.
    pub async fn next(&mut self) -> Option<Result<Change>> {
        std::future::poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await
    }

    /// Returns the next changes, in whole revisions.
    pub(crate) async fn next_batch(&mut self) -> Result<Vec<Change>> {
        self.batches.recv().await.unwrap_or(Err(Error::Stopped))
    }

    /// The revision before the first one observed.
    #[must_use]
    pub fn start_revision(&self) -> i64 {
        self.revision
    }

    /// Whether the store answers at the moment. While it does not, what was reported may be out of date.
    #[must_use]
    pub fn is_connected(&self) -> bool {
        *self.connected.borrow()
    }

    /// Returns a receiver that reports changes of the connection's state.
    #[must_use]
    pub fn connection(&self) -> watch::Receiver<bool> {
        self.connected.clone()
    }
}

impl Stream for Observer {
    type Item = Result<Change>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            if let Some(change) = self.rest.next() {
                return Poll::Ready(Some(Ok(change)));
            }
            match std::task::ready!(self.batches.poll_recv(context)) {
                Some(Ok(batch)) => self.rest = batch.into_iter(),
                Some(Err(error)) => return Poll::Ready(Some(Err(error))),
                None => return Poll::Ready(None),
            }
        }
    }
}

/// The task behind an observer.
struct Observation {
    namespace: Namespace,
    store: Store,
    range: Range,
    /// The keys that live, with the [`version_of`] each.
    known: BTreeMap<Vec<u8>, u64>,
    /// Whether `known` also has the keys from before the first revision that was observed.
    knows_all: bool,
    watch: Resuming,
    batches: mpsc::Sender<Result<Vec<Change>>>,
}

impl Observation {
    /// Runs until the reader is gone or the store refuses.
    async fn run(mut self, first: Vec<Change>) {
        let mut changes = first;
        let error = loop {
            if !changes.is_empty() && self.batches.send(Ok(changes)).await.is_err() {
                return;
            }
            match self.next().await {
                Ok(next) => changes = next,
                Err(error) => break error,
            }
        };
        let _ = self.batches.send(Err(error)).await;
    }

    async fn next(&mut self) -> Result<Vec<Change>> {
        match self.watch.next().await? {
            Batch::Events(events) => Ok(events.iter().filter_map(|event| self.change(event)).collect()),
            Batch::Resumed if self.is_confirmed().await? => Ok(Vec::new()),
            Batch::Compacted | Batch::Resumed => loop {
                match self.difference().await {
                    // Compacted again while it was read page by page.
                    Err(error) if is_compacted(&error) => {}
                    changes => return changes,
                }
            },
        }
    }

    /// Whether the store has what was reported, at the revision up to which it was.
    async fn is_confirmed(&self) -> Result<bool> {
        let revision = self.watch.next_revision() - 1;
        if revision == 0 || !self.knows_all && self.known.is_empty() {
            return Ok(true);
        }

        match self.store.range(&self.range, Some(revision)).await {
            Ok((_, kvs)) => {
                let mut stored = versions_by_key(&kvs);
                stored.retain(|key, _| self.knows_all || self.known.contains_key(key));
                Ok(stored == self.known)
            }
            Err(error) if is_compacted(&error) || is_in_future(&error) => Ok(false),
            Err(error) => Err(error),
        }
    }

    fn change(&mut self, event: &Event) -> Option<Change> {
        let kv = event.kv()?;
        match event.event_type() {
            EventType::Put => {
                self.known.insert(kv.key().to_vec(), version_of(kv));
                Some(Change::Put(Entry::of(&self.namespace, kv)))
            }
            EventType::Delete => {
                self.known.remove(kv.key());
                Some(Change::Delete { path: self.namespace.path_of(kv.key()).to_vec(), revision: kv.mod_revision() })
            }
        }
    }

    /// What is different since the last revision reported, after which the watch goes on.
    async fn difference(&mut self) -> Result<Vec<Change>> {
        let after = self.watch.next_revision() - 1;
        let (until, kvs) = self.store.range(&self.range, None).await?;
        let before = std::mem::replace(&mut self.known, versions_by_key(&kvs));
        let mut changes = vec![Change::Compacted { after, until }];
        for key in before.keys().filter(|key| !self.known.contains_key(*key)) {
            changes.push(Change::Delete { path: self.namespace.path_of(key).to_vec(), revision: until });
        }

        // A restore brings back values of earlier revisions.
        let is_news = |kv: &&KeyValue| match before.get(kv.key()) {
            Some(&version) => version != version_of(kv),
            None => self.knows_all || kv.mod_revision() > after,
        };
        changes.extend(puts(&self.namespace, kvs.iter().filter(is_news)));
        self.knows_all = true;
        self.watch.restart(until + 1);
        Ok(changes)
    }
}

/// Tells the values of a key apart. The revision alone does not, since a restored cluster may give it out again.
fn version_of(kv: &KeyValue) -> u64 {
    let mut hasher = DefaultHasher::new();
    (kv.mod_revision(), kv.lease(), kv.value()).hash(&mut hasher);
    hasher.finish()
}

fn versions_by_key(kvs: &[KeyValue]) -> BTreeMap<Vec<u8>, u64> {
    kvs.iter().map(|kv| (kv.key().to_vec(), version_of(kv))).collect()
}

/// The keys as changes, in the order in which they were written.
fn puts<'a>(namespace: &Namespace, kvs: impl Iterator<Item = &'a KeyValue>) -> Vec<Change> {
    let mut written: Vec<&KeyValue> = kvs.collect();
    written.sort_by_key(|kv| kv.mod_revision());
    written.into_iter().map(|kv| Change::Put(Entry::of(namespace, kv))).collect()
}
