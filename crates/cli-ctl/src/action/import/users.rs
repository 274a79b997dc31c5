//! Notices that etcd's users or roles are no longer those of the snapshot.
//!
//! No call returns the hashes of passwords, so changes cannot be followed. Invariant: every change counts, also that of
//! a password in etcd 3.4, which has no call for the revision of its users.

use std::cell::Cell;
use std::path::PathBuf;
use std::time::Instant;

use quorate_datadir::follow::read_backup;
use quorate_proto::code::Code;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::quoratepb::Checkpoint;
use tokio::sync::Mutex;

use super::source::{AttemptError, Source, USERS_CHANGED, download};
use crate::action::server_error;
use crate::client::{Client, metric, metrics_page};
use quorate_cli_common::failure::Failure;

/// The metric in which etcd 3.4 shows the revision of its users.
const REVISION_METRIC: &str = "etcd_debugging_auth_revision";
/// The pause after a check is at least this multiple of the check's duration, since a snapshot is expensive for etcd.
const PAUSE_FACTOR: u32 = 10;

/// Whether authentication is on, and the count of changes of users and roles.
#[derive(Clone, Copy, PartialEq, Eq)]
struct AuthVersion {
    enabled: bool,
    revision: u64,
}

impl AuthVersion {
    fn new(enabled: bool, revision: u64) -> Self {
        Self { enabled, revision: revision.max(1) }
    }

    fn of(backup: &Checkpoint) -> Self {
        backup.auth.as_ref().map_or(Self::new(false, 1), |auth| Self::new(auth.enabled, auth.revision))
    }
}

/// The source of etcd's auth revision.
enum Probe {
    /// `AuthStatus`, from etcd 3.5 on.
    Status,
    /// The page of metrics.
    Metric,
    /// Another snapshot, in this file: the last resort.
    Snapshot(Mutex<PathBuf>),
}

/// Compares etcd's auth revision with that of the imported snapshot.
pub(super) struct AuthMonitor {
    copied: AuthVersion,
    probe: Probe,
    next_check: Cell<Instant>,
}

impl AuthMonitor {
    /// Chooses the cheapest probe that this etcd has. `file` is the path for further snapshots.
    pub(super) async fn of(backup: &Checkpoint, file: PathBuf, source: &mut Source) -> Result<Self, Failure> {
        let choose = async |client: &mut Client| match client.call_with_timeout(pb::AuthStatusRequest {}).await {
            Ok(_) => Ok(Probe::Status),
            Err(error) if error.code != Code::Unimplemented => Err(error.into()),
            Err(_) if metric_revision(client).await.is_ok() => Ok(Probe::Metric),
            Err(_) => Ok(Probe::Snapshot(Mutex::new(file.clone()))),
        };
        let probe = source.retry("the state of its users", choose).await?;

        if matches!(probe, Probe::Snapshot(_)) {
            eprintln!(
                "This etcd shows no {REVISION_METRIC}: users are compared by snapshots, and the cut-over waits for one."
            );
        }
        Ok(Self { copied: AuthVersion::of(backup), probe, next_check: Cell::new(Instant::now()) })
    }

    /// Like [`Self::check`], but leaves out a snapshot if the last one is recent.
    pub(super) async fn check_if_due(&self, client: &mut Client) -> Result<(), AttemptError> {
        let began = Instant::now();
        if matches!(self.probe, Probe::Snapshot(_)) && began < self.next_check.get() {
            return Ok(());
        }

        self.check(client).await?;
        self.next_check.set(Instant::now() + began.elapsed() * PAUSE_FACTOR);
        Ok(())
    }

    /// Returns a fatal error if users or roles have changed. The client's member must have caught up.
    pub(super) async fn check(&self, client: &mut Client) -> Result<(), AttemptError> {
        let version = match &self.probe {
            Probe::Status => {
                let status = client.call_with_timeout(pb::AuthStatusRequest {}).await?;
                AuthVersion::new(status.enabled, status.auth_revision)
            }
            // Disabling counts as a change, and enabling does not.
            Probe::Metric => {
                let revision = metric_revision(client).await?;
                AuthVersion::new(self.copied.enabled || is_enabled(client).await?, revision)
            }
            Probe::Snapshot(file) => {
                let file = file.lock().await;
                download(client, &file).await?;
                AuthVersion::of(&read_backup(&file).map_err(Failure::from)?)
            }
        };
        if version == self.copied { Ok(()) } else { Err(Failure::failed(USERS_CHANGED).into()) }
    }
}

async fn metric_revision(client: &Client) -> Result<u64, AttemptError> {
    let settings = client.settings();
    let page =
        metrics_page(settings, client.endpoint(), settings.command_timeout).await.map_err(AttemptError::Transient)?;
    let revision = metric(&page, REVISION_METRIC).and_then(|text| text.parse::<f64>().ok());
    revision
        .map(|revision| revision as u64)
        .ok_or_else(|| AttemptError::Transient(format!("it shows no {REVISION_METRIC}")))
}

/// Whether authentication is on, by the answer to a login without a name.
async fn is_enabled(client: &mut Client) -> Result<bool, AttemptError> {
    match client.call_with_timeout(pb::AuthenticateRequest::default()).await {
        Err(error) if server_error::is_auth_disabled(&error) => Ok(false),
        Err(error) if error.code != Code::InvalidArgument => Err(error.into()),
        _ => Ok(true),
    }
}
