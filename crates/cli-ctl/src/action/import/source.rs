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

use crate::action::snapshot::{self, ReceiveError};
use crate::client::Client;
use crate::settings::Identity;
use quorate_cli_common::failure::{CallError, Failure};

/// Pause before the next attempt.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Between two lines that say what the import waits for.
const TELL_INTERVAL: Duration = Duration::from_secs(10);
/// Parts of errors about the user's permissions. etcd 3.4 sends some of them without a code.
const NO_RIGHT: [&str; 2] = ["permission denied", "authentication failed"];
/// Parts of errors that a new login may end.
const NO_LOGIN: [&str; 4] =
    ["user name is empty", "invalid auth token", "revision of auth store is old", "header is old"];

/// Why an import ends if users or roles change.
pub(super) const USERS_CHANGED: &str =
    "users or roles were changed in etcd, and their passwords cannot be followed: begin again";

/// Why an attempt failed.
pub(super) enum Setback {
    /// A call failed. The error decides whether it is repeated.
    Call(CallError),
    /// Another attempt may succeed.
    Passing(String),
    /// The import ends.
    Final(Failure),
}

impl From<CallError> for Setback {
    fn from(error: CallError) -> Self {
        Self::Call(error)
    }
}

impl From<Failure> for Setback {
    fn from(failure: Failure) -> Self {
        Self::Final(failure)
    }
}

/// A client that outlasts outages. Each clone has a connection of its own after a failure.
#[derive(Clone)]
pub(super) struct Source {
    client: Client,
    /// When any clone last said that it waits.
    told: Rc<Cell<Option<Instant>>>,
    /// Whether etcd has let this user take a snapshot. A later refusal means that permissions were changed.
    was_admitted: bool,
    /// Whether the next attempt begins with a login: the token may have ended with the connection.
    needs_login: bool,
}

impl Source {
    pub(super) fn new(client: Client) -> Self {
        Self { client, told: Rc::default(), was_admitted: false, needs_login: false }
    }

    /// The client, as the last attempt left it.
    pub(super) fn client(&mut self) -> &mut Client {
        &mut self.client
    }

    /// Repeats an attempt, each time at the next endpoint, until it succeeds. `what` names its result for the user.
    pub(super) async fn persist<T>(
        &mut self,
        what: &str,
        mut attempt: impl AsyncFnMut(&mut Client) -> Result<T, Setback>,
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
                    match tokio::time::timeout(TELL_INTERVAL, &mut running).await {
                        Ok(result) => break result,
                        Err(_) => log_wait(&self.told, what, "it takes long"),
                    }
                }
            };

            let reason = match result {
                Ok(value) => return Ok(value),
                Err(Setback::Call(error)) => self.classify(error)?,
                Err(Setback::Passing(reason)) => reason,
                Err(Setback::Final(failure)) => return Err(failure),
            };
            self.set_back(what, &reason).await;
        }
    }

    /// Tells the user of a failure, and prepares the next attempt.
    pub(super) async fn set_back(&mut self, what: &str, reason: &str) {
        log_wait(&self.told, what, reason);
        self.client.leave_endpoint();
        self.needs_login = true;
        tokio::time::sleep(RETRY_PAUSE).await;
    }

    /// Returns the reason to wait, or the failure that ends the import.
    fn classify(&self, error: CallError) -> Result<String, Failure> {
        let says = |parts: &[&str]| parts.iter().any(|part| error.message.contains(part));
        let can_log_in = matches!(self.client.settings().identity, Identity::Login { .. });
        let is_refused = says(&NO_RIGHT) || (says(&NO_LOGIN) && !can_log_in);

        if is_refused && self.was_admitted {
            return Err(Failure::failed(format!("{USERS_CHANGED} ({error})")));
        }
        if is_refused || error.code == Code::Unimplemented || says(&["larger than max"]) {
            return Err(error.into());
        }
        Ok(error.to_string())
    }

    /// Writes a snapshot into a file, and returns the id of its cluster.
    pub(super) async fn download(&mut self, path: &Path) -> Result<u64, Failure> {
        let cluster_id = self.persist("a snapshot", async |client| download(client, path).await).await?;
        self.was_admitted = true;
        Ok(cluster_id)
    }
}

fn log_wait(told: &Cell<Option<Instant>>, what: &str, reason: &str) {
    if told.get().is_none_or(|told| told.elapsed() >= TELL_INTERVAL) {
        told.set(Some(Instant::now()));
        eprintln!("waiting for etcd to send {what}: {reason}");
    }
}

/// A linearizable read. Afterwards the member that the header names has applied everything that was acknowledged.
pub(super) async fn catch_up(client: &mut Client) -> Result<pb::ResponseHeader, CallError> {
    Ok(client.ask(one_key(0)).await?.header.unwrap_or_default())
}

/// The cheapest read at a revision; 0: the newest.
pub(super) fn one_key(revision: i64) -> pb::RangeRequest {
    pb::RangeRequest { key: b"\0".as_slice().into(), revision, count_only: true, ..Default::default() }
}

/// One attempt of [`Source::download`]. A stream that broke cannot be continued, so each attempt starts the file over.
pub(super) async fn download(client: &mut Client, path: &Path) -> Result<u64, Setback> {
    let cannot_write = |error| Failure::failed(format!("cannot write {}: {error}", path.display()));
    let cluster_id = catch_up(client).await?.cluster_id;

    let file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path);
    match snapshot::receive(client, &mut file.map_err(cannot_write)?, None).await {
        Ok(_) => Ok(cluster_id),
        Err(ReceiveError::Connect(error) | ReceiveError::Stream(error)) => Err(error.into()),
        Err(ReceiveError::Cut { bytes }) => Err(Setback::Passing(format!("it ended after {bytes} bytes"))),
        Err(ReceiveError::Write(error)) => Err(cannot_write(error).into()),
    }
}
