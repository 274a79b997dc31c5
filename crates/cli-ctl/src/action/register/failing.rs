//! The report of an instance that fails its checks, which `discover --failing` and the dashboard show.
//!
//! It is a key on a lease of its own. It lies outside the service's prefix, since clients take every key there for an
//! instance that works. A report that cannot be written does not disturb the registration.

use std::convert::Infallible;
use std::time::{Duration, SystemTime};

use quorate_go_compat::{since_1970_ns, time_text};
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::sleep;

use super::health::State;
use super::{Takeover, put_on_lease, restore};
use crate::client::{Client, Session};
use quorate_cli_common::notice;

/// The key of a report is this prefix and the instance's key.
pub(crate) const FAILING_PREFIX: &str = "failing-checks/";
/// The most characters of a reason.
const REASON_LENGTH_MAX: usize = 500;
/// The pause after a refusal, which is usually a missing permission.
const RETRY_PAUSE: Duration = Duration::from_secs(10);
const SECOND_NS: i64 = 1_000_000_000;

/// The report of one instance.
pub(super) struct Report {
    client: Client,
    key: String,
    instance: Value,
    ttl_seconds: i64,
    session: Option<Session>,
    has_warned: bool,
}

impl Report {
    pub(super) fn new(client: Client, key: &str, instance: Value, ttl_seconds: i64) -> Self {
        Self { client, key: format!("{FAILING_PREFIX}{key}"), instance, ttl_seconds, session: None, has_warned: false }
    }

    /// Keeps the report in the store exactly while the checks fail.
    pub(super) async fn follow(&mut self, mut state: watch::Receiver<State>) -> Infallible {
        let mut since = None;
        loop {
            let reason: Option<String> = match &*state.borrow_and_update() {
                State::Failing(error) => Some(error.public.chars().take(REASON_LENGTH_MAX).collect()),
                State::Unchecked | State::Passing => None,
            };
            let changed = async {
                // Without checks there is no sender, and the state never changes.
                if state.changed().await.is_err() {
                    std::future::pending().await
                }
            };

            let Some(reason) = reason else {
                since = None;
                self.remove().await;
                changed.await;
                continue;
            };

            let since =
                since.get_or_insert_with(|| time_text(since_1970_ns(SystemTime::now()) / SECOND_NS * SECOND_NS));
            let value = serde_json::json!({ "Instance": self.instance, "Reason": reason, "Since": since }).to_string();
            tokio::select! {
                never = self.keep_published(&value) => match never {},
                () = changed => {}
            }
        }
    }

    pub(super) async fn remove(&mut self) {
        if let Some(session) = self.session.take() {
            // The lease expires by itself if this fails.
            let _ = session.close().await;
        }
    }

    async fn keep_published(&mut self, value: &str) -> Infallible {
        loop {
            match put_on_lease(&mut self.session, &self.client, self.ttl_seconds, &self.key, value, Takeover::Always)
                .await
            {
                Ok(session) => {
                    let (key, lease) = (&self.key, session.lease);
                    tokio::select! {
                        never = session.following(|client| restore(client, key, value, lease)) => match never {},
                        () = session.lost() => {}
                    }
                    self.session = None;
                }
                Err(error) => {
                    if !std::mem::replace(&mut self.has_warned, true) {
                        notice::warn(format!(
                            "`discover --failing` will not show this instance: cannot write {}: {error}",
                            self.key
                        ));
                    }
                    self.remove().await;
                    sleep(RETRY_PAUSE).await;
                }
            }
        }
    }
}
