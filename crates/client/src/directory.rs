//! A live map of the keys under a path. Discovery and membership are built on it.
//!
//! A task applies an observer's changes to the map, whole revisions at a time, and notifies the readers.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::watch;

use crate::error::{Error, Result};
use crate::namespace::Namespace;
use crate::observer::{Change, Entry, Observer};
use crate::store::Range;
use crate::task::Task;

/// The keys under a path as of a moment.
#[derive(Clone, Debug, Default)]
pub struct View {
    /// The entries, by the part of the key after `path/`. Keys that are not UTF-8 are left out.
    pub entries: Arc<BTreeMap<String, Entry>>,
    /// Whether the store answered the last request. If not, the entries may be stale.
    pub is_connected: bool,
    /// The error that has stopped the updates, or `None` while they continue.
    pub failure: Option<Error>,
}

/// A live map. Dropping it stops its background task.
///
/// ```no_run
/// # use quorate_client::*;
/// # async fn example(namespace: Namespace, session: Session) -> Result<()> {
/// let mut settings = namespace.directory("settings").await?;
/// println!("{} keys", settings.view().entries.len());
/// let changed = settings.changed().await;
/// # Ok(())
/// # }
/// ```
pub struct Directory {
    _task: Task,
    view: watch::Receiver<View>,
}

impl Namespace {
    /// Keeps a map of all keys under `path/`, complete when this returns.
    ///
    /// # Errors
    /// The path is invalid, no member answers, or the store refuses the request.
    pub async fn directory(&self, path: &str) -> Result<Directory> {
        let folder = self.folder(path)?;
        let prefix = self.path_of(folder.as_bytes()).to_vec();
        let kvs = self.store().range(&Range::prefix(folder.as_bytes()), None).await?;
        let mut entries = BTreeMap::new();
        for kv in &kvs.1 {
            apply(&mut entries, &prefix, Change::Put(Entry::of(self, kv)));
        }
        // The observer's own reading knows the keys again, so that a compaction in between is bridged.
        let mut observer =
            Observer::start_after(self, Range::prefix(folder.as_bytes()), kvs.0, Some(&kvs.1), Vec::new());
        let (sender, view) = watch::channel(View { entries: Arc::new(entries), is_connected: true, failure: None });
        let task = Task::spawn(async move {
            let mut connection = observer.connection();
            let failure = loop {
                tokio::select! {
                    batch = observer.next_batch() => match batch {
                        Ok(batch) => sender.send_modify(|view| {
                            // Copied only if somebody looks at the map of before.
                            let entries = Arc::make_mut(&mut view.entries);
                            for change in batch {
                                apply(entries, &prefix, change);
                            }
                        }),
                        Err(error) => break error,
                    },
                    Ok(()) = connection.changed() => {
                        let connected = *connection.borrow_and_update();
                        sender.send_if_modified(|view| std::mem::replace(&mut view.is_connected, connected) != connected);
                    }
                }
            };
            sender.send_modify(|view| (view.is_connected, view.failure) = (false, Some(failure)));
            sender.closed().await;
        });
        Ok(Directory { view, _task: task })
    }
}

fn apply(entries: &mut BTreeMap<String, Entry>, prefix: &[u8], change: Change) {
    let name_of = |path: &[u8]| String::from_utf8(path.strip_prefix(prefix)?.to_vec()).ok();
    match change {
        Change::Put(entry) => entries.extend(name_of(&entry.path).map(|name| (name, entry))),
        Change::Delete { path, .. } => {
            if let Some(name) = name_of(&path) {
                entries.remove(&name);
            }
        }
        Change::Compacted { .. } => {}
    }
}

impl Directory {
    /// The map at this moment.
    #[must_use]
    pub fn view(&self) -> View {
        self.view.borrow().clone()
    }

    /// Waits until the map or the state of the connection has changed since the last call, and returns the new view.
    pub async fn changed(&mut self) -> View {
        // The task keeps its end open for as long as this one is.
        let _ = self.view.changed().await;
        self.view.borrow_and_update().clone()
    }

    /// Waits until the map satisfies `wanted`.
    ///
    /// # Errors
    /// An error has stopped the updates.
    pub async fn wait_for(&mut self, mut wanted: impl FnMut(&View) -> bool) -> Result<View> {
        let view = self.view.wait_for(|view| view.failure.is_some() || wanted(view)).await;
        let view = view.map_err(|_| Error::Stopped)?.clone();
        match &view.failure {
            Some(error) if !wanted(&view) => Err(error.clone()),
            _ => Ok(view),
        }
    }

    /// Returns a stream of views. A slow reader skips to the newest one.
    #[must_use]
    pub fn views(&self) -> tokio_stream::wrappers::WatchStream<View> {
        tokio_stream::wrappers::WatchStream::new(self.view.clone())
    }
}
