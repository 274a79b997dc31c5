//! The handle by which the async tasks of an import feed the thread that writes the new directory.
//!
//! The thread runs `quorate_datadir::follow`. When [`Builder::finish`] returns, the directory is complete or removed.

use std::cell::Cell;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use quorate_datadir::build::Built;
use quorate_datadir::follow::{Change, Feed, FeedEvent, FinalState, follow};
use quorate_datadir::initial_cluster::NewCluster;
use quorate_datadir::layout::DataDirectories;
use quorate_proto::quoratepb::Checkpoint;
use tokio::sync::{mpsc, oneshot};

use quorate_cli_common::failure::Failure;

/// The most watch responses that are queued for the writer thread.
const REPLIES_WAITING_MAX: usize = 16;
/// The error with which the thread removes the directory when its command channel closes early.
const ABANDONED: &str = "the import was abandoned";
const UNFINISHED: &str = "the directory was not finished";

/// A message to the writer thread.
enum Command {
    /// Copy the downloaded snapshot into the store.
    Copy,
    Apply(FeedEvent),
}

/// A message from the writer thread.
enum Report {
    Claimed(PathBuf),
    Copied(Box<Checkpoint>),
}

/// The handle of the thread.
pub(super) struct Builder {
    commands: mpsc::Sender<Command>,
    reports: mpsc::UnboundedReceiver<Report>,
    built: oneshot::Receiver<anyhow::Result<Built>>,
    /// Whether a call has failed because the thread had exited.
    has_seen_exit: Cell<bool>,
}

impl Builder {
    pub(super) fn start(directories: DataDirectories, cluster: NewCluster, prefix: Vec<u8>) -> Self {
        let (commands, command_receiver) = mpsc::channel(REPLIES_WAITING_MAX);
        let (report_sender, reports) = mpsc::unbounded_channel();
        let (result, built) = oneshot::channel();
        std::thread::spawn(move || {
            let mut feed = Channels { commands: command_receiver, reports: report_sender };
            let _ = result.send(follow(&directories, &cluster, &prefix, &mut feed));
        });
        Self { commands, reports, built, has_seen_exit: Cell::new(false) }
    }

    /// Waits until the directory belongs to this process, and returns the path for the snapshot.
    pub(super) async fn claimed(&mut self) -> Result<PathBuf, Failure> {
        match self.reports.recv().await {
            Some(Report::Claimed(path)) => Ok(path),
            _ => Err(self.thread_exited()),
        }
    }

    /// Makes the thread copy the snapshot into the store, and returns the snapshot's metadata.
    pub(super) async fn copy(&mut self) -> Result<Checkpoint, Failure> {
        self.send_command(Command::Copy).await?;
        match self.reports.recv().await {
            Some(Report::Copied(backup)) => Ok(*backup),
            _ => Err(self.thread_exited()),
        }
    }

    /// Passes on all of the changes or, if the future is dropped, none.
    pub(super) async fn apply(&self, changes: Vec<Change>) -> Result<(), Failure> {
        self.send_command(Command::Apply(FeedEvent::Changes(changes))).await
    }

    /// Waits until the thread fails.
    pub(super) async fn failed(&self) -> Failure {
        self.commands.closed().await;
        self.thread_exited()
    }

    /// Finishes the directory, or removes it if `end` is an error.
    pub(super) async fn finish(self, end: Result<FinalState, Failure>) -> Result<Built, Failure> {
        let failure = match end {
            Ok(end) => self.send_command(Command::Apply(FeedEvent::End(end))).await.err(),
            Err(failure) => Some(failure),
        };
        drop(self.commands);

        let built = self.built.await.map_err(|_| Failure::failed(UNFINISHED))?;
        match failure.filter(|_| !self.has_seen_exit.get()) {
            Some(failure) => Err(failure),
            None => Ok(built?),
        }
    }

    async fn send_command(&self, command: Command) -> Result<(), Failure> {
        self.commands.send(command).await.map_err(|_| self.thread_exited())
    }

    /// Records that the thread has exited. Returns a placeholder, which [`Self::finish`] replaces with the thread's error.
    fn thread_exited(&self) -> Failure {
        self.has_seen_exit.set(true);
        Failure::failed(UNFINISHED)
    }
}

/// The thread's ends of the channels.
struct Channels {
    commands: mpsc::Receiver<Command>,
    /// Carries two messages in all.
    reports: mpsc::UnboundedSender<Report>,
}

impl Feed for Channels {
    fn download(&mut self, path: &Path) -> anyhow::Result<()> {
        let _ = self.reports.send(Report::Claimed(path.to_owned()));
        self.commands.blocking_recv().map(drop).context(ABANDONED)
    }

    fn copied(&mut self, backup: &Checkpoint) {
        let _ = self.reports.send(Report::Copied(Box::new(backup.clone())));
    }

    fn next(&mut self) -> anyhow::Result<FeedEvent> {
        match self.commands.blocking_recv() {
            Some(Command::Apply(next)) => Ok(next),
            _ => bail!(ABANDONED),
        }
    }
}
