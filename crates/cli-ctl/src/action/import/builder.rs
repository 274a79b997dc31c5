//! The handle by which the async tasks of an import feed the thread that writes the new directory.
//!
//! The thread runs `quorate_datadir::follow`. When [`Builder::finish`] returns, the directory is complete or removed.

use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use quorate_datadir::build::Built;
use quorate_datadir::follow::{Change, Feed, FeedEvent, FinalState, follow};
use quorate_datadir::initial_cluster::NewCluster;
use quorate_datadir::layout::DataDirectories;
use quorate_proto::quoratepb::Checkpoint;
use tokio::sync::{mpsc, oneshot};

use quorate_cli_common::failure::Failure;

/// Replies of the watch that wait for the disk, at the most.
const REPLIES_WAITING_MAX: usize = 16;
/// The thread's reason to remove the directory when it gets no more orders.
const GIVEN_UP: &str = "the import was abandoned";

/// What the thread is told.
enum Order {
    /// The snapshot is in its file.
    Copy,
    Apply(FeedEvent),
}

/// What the thread tells.
enum Step {
    Claimed(PathBuf),
    Copied(Box<Checkpoint>),
}

/// The handle of the thread.
pub(super) struct Builder {
    orders: mpsc::Sender<Order>,
    steps: mpsc::UnboundedReceiver<Step>,
    built: oneshot::Receiver<anyhow::Result<Built>>,
}

impl Builder {
    pub(super) fn start(directories: DataDirectories, cluster: NewCluster) -> Self {
        let (orders, taken_orders) = mpsc::channel(REPLIES_WAITING_MAX);
        let (told_steps, steps) = mpsc::unbounded_channel();
        let (result, built) = oneshot::channel();
        std::thread::spawn(move || {
            let mut feed = Channels { orders: taken_orders, steps: told_steps };
            let _ = result.send(follow(&directories, &cluster, &mut feed));
        });
        Self { orders, steps, built }
    }

    /// Waits until the directory belongs to this process, and returns the path for the snapshot.
    pub(super) async fn claimed(&mut self) -> Result<PathBuf, Failure> {
        match self.steps.recv().await {
            Some(Step::Claimed(path)) => Ok(path),
            _ => Err(ended()),
        }
    }

    /// Has the snapshot copied into the store, and returns what it holds beside the records.
    pub(super) async fn copy(&mut self) -> Result<Checkpoint, Failure> {
        self.order(Order::Copy).await?;
        match self.steps.recv().await {
            Some(Step::Copied(backup)) => Ok(*backup),
            _ => Err(ended()),
        }
    }

    /// Passes on all of the changes or, if the future is dropped, none.
    pub(super) async fn apply(&self, changes: Vec<Change>) -> Result<(), Failure> {
        self.order(Order::Apply(FeedEvent::Changes(changes))).await
    }

    /// Waits until the thread fails.
    pub(super) async fn failed(&self) -> Failure {
        self.orders.closed().await;
        ended()
    }

    /// Finishes the directory, or removes it if `end` is an error.
    pub(super) async fn finish(self, end: Result<FinalState, Failure>) -> Result<Built, Failure> {
        let failure = match end {
            Ok(end) => self.order(Order::Apply(FeedEvent::End(end))).await.err(),
            Err(failure) => Some(failure),
        };
        drop(self.orders);

        let built = self.built.await.map_err(|_| ended())?;
        match failure.filter(|failure| *failure != ended()) {
            Some(failure) => Err(failure),
            None => Ok(built?),
        }
    }

    async fn order(&self, order: Order) -> Result<(), Failure> {
        self.orders.send(order).await.map_err(|_| ended())
    }
}

/// Stands for the thread's own error until [`Builder::finish`] fetches that.
fn ended() -> Failure {
    Failure::failed("the directory was not finished")
}

/// The thread's ends of the channels.
struct Channels {
    orders: mpsc::Receiver<Order>,
    /// Carries two messages in all.
    steps: mpsc::UnboundedSender<Step>,
}

impl Feed for Channels {
    fn download(&mut self, path: &Path) -> anyhow::Result<()> {
        let _ = self.steps.send(Step::Claimed(path.to_owned()));
        self.orders.blocking_recv().map(drop).context(GIVEN_UP)
    }

    fn copied(&mut self, backup: &Checkpoint) {
        let _ = self.steps.send(Step::Copied(Box::new(backup.clone())));
    }

    fn next(&mut self) -> anyhow::Result<FeedEvent> {
        match self.orders.blocking_recv() {
            Some(Order::Apply(next)) => Ok(next),
            _ => bail!(GIVEN_UP),
        }
    }
}
