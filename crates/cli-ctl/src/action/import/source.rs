//! The client of the etcd that is imported. It retries each request until etcd answers.
//!
//! Only an error that no retry can fix ends an import. Long waits are reported to the user.

use std::cell::Cell;
use std::fs::OpenOptions;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::pin::pin;
use std::rc::Rc;
use std::time::{Duration, Instant};

use quorate_proto::code::Code;
use quorate_proto::etcdserverpb as pb;

use crate::action::server_error;
use crate::action::snapshot::{self, ReceiveError};
use crate::client::Client;
use crate::settings::Identity;
use quorate_cli_common::failure::{CallError, Failure};

/// Pause before the next attempt.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The shortest interval between two messages about a wait.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// Why an import ends if users or roles change.
pub(super) const USERS_CHANGED: &str =
    "users or roles were changed in etcd, and their passwords cannot be followed: begin again";

/// Why an attempt failed.
pub(super) enum AttemptError {
    /// A call failed. The error decides whether it is repeated.
    Call(CallError),
    /// Another attempt may succeed.
    Transient(String),
    /// The import ends.
    Fatal(Failure),
}

impl From<CallError> for AttemptError {
    fn from(error: CallError) -> Self {
        Self::Call(error)
    }
}

impl From<Failure> for AttemptError {
    fn from(failure: Failure) -> Self {
        Self::Fatal(failure)
    }
}

/// A client that retries through outages. Clones retry independently, but share the limit on log lines.
#[derive(Clone)]
pub(super) struct Source {
    client: Client,
    /// When any clone last logged a wait.
    last_logged: Rc<Cell<Option<Instant>>>,
    /// Whether etcd has let this user take a snapshot. A later refusal means that permissions were changed.
    was_authorized: bool,
    /// Whether the next attempt begins with a login: the token may have ended with the connection.
    needs_login: bool,
}

impl Source {
    pub(super) fn new(client: Client) -> Self {
        Self { client, last_logged: Rc::default(), was_authorized: false, needs_login: false }
    }

    /// The client, as the last attempt left it.
    pub(super) fn client(&mut self) -> &mut Client {
        &mut self.client
    }

    /// Repeats an attempt, each time at the next endpoint, until it succeeds. `what` names its result for the user.
    pub(super) async fn retry<T>(
        &mut self,
        what: &str,
        mut attempt: impl AsyncFnMut(&mut Client) -> Result<T, AttemptError>,
    ) -> Result<T, Failure> {
        loop {
            let result = {
                let mut running = pin!(async {
                    if std::mem::take(&mut self.needs_login) {
                        self.client.log_in(self.client.command_deadline()).await?;
                    }
                    attempt(&mut self.client).await
                });
                loop {
                    match tokio::time::timeout(LOG_INTERVAL, &mut running).await {
                        Ok(result) => break result,
                        Err(_) => log_wait(&self.last_logged, what, "it takes long"),
                    }
                }
            };

            let reason = match result {
                Ok(value) => return Ok(value),
                Err(AttemptError::Call(error)) => self.classify(error)?,
                Err(AttemptError::Transient(reason)) => reason,
                Err(AttemptError::Fatal(failure)) => return Err(failure),
            };
            self.back_off(what, &reason).await;
        }
    }

    /// Logs a failed attempt, switches to the next endpoint, and pauses.
    pub(super) async fn back_off(&mut self, what: &str, reason: &str) {
        log_wait(&self.last_logged, what, reason);
        self.client.leave_endpoint();
        self.needs_login = true;
        tokio::time::sleep(RETRY_PAUSE).await;
    }

    /// Returns the reason to wait, or the failure that ends the import.
    fn classify(&self, error: CallError) -> Result<String, Failure> {
        let can_log_in = matches!(self.client.settings().identity, Identity::Login { .. });
        let is_refused = server_error::is_access_denied(&error) || (server_error::needs_login(&error) && !can_log_in);

        if is_refused && self.was_authorized {
            return Err(Failure::failed(format!("{USERS_CHANGED} ({error})")));
        }
        if is_refused || error.code == Code::Unimplemented || server_error::exceeds_message_limit(&error) {
            return Err(error.into());
        }
        Ok(error.to_string())
    }

    /// Writes a snapshot into a file, and returns the id of its cluster.
    pub(super) async fn download(&mut self, path: &Path) -> Result<u64, Failure> {
        let cluster_id = self.retry("a snapshot", async |client| download(client, path).await).await?;
        self.was_authorized = true;
        Ok(cluster_id)
    }
}

fn log_wait(last_logged: &Cell<Option<Instant>>, what: &str, reason: &str) {
    if last_logged.get().is_none_or(|last_logged| last_logged.elapsed() >= LOG_INTERVAL) {
        last_logged.set(Some(Instant::now()));
        eprintln!("waiting for etcd to send {what}: {reason}");
    }
}

/// A linearizable read. Afterwards the member that the header names has applied everything that was acknowledged.
pub(super) async fn catch_up(client: &mut Client) -> Result<pb::ResponseHeader, CallError> {
    Ok(client.call_with_timeout(one_key(0)).await?.header.unwrap_or_default())
}

/// Returns the cheapest read at a revision, or at the newest one for 0.
pub(super) fn one_key(revision: i64) -> pb::RangeRequest {
    pb::RangeRequest { key: b"\0".as_slice().into(), revision, count_only: true, ..Default::default() }
}

/// One attempt of [`Source::download`]. A stream that broke cannot be continued, so each attempt starts the file over.
pub(super) async fn download(client: &mut Client, path: &Path) -> Result<u64, AttemptError> {
    let cannot_write = |error| Failure::failed(format!("cannot write {}: {error}", path.display()));
    let cluster_id = catch_up(client).await?.cluster_id;

    let file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path);
    match snapshot::receive(client, &mut file.map_err(cannot_write)?, None).await {
        Ok(_) => Ok(cluster_id),
        Err(ReceiveError::Connect(error) | ReceiveError::Stream(error)) => Err(error.into()),
        Err(ReceiveError::Truncated { bytes }) => Err(AttemptError::Transient(format!("it ended after {bytes} bytes"))),
        Err(ReceiveError::Write(error)) => Err(cannot_write(error).into()),
    }
}
