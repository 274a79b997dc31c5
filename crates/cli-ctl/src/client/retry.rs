//! Decides which errors are transient, and what the client does before it retries a call, a lease renewal or a watch. Whether a
//! write may be sent again is decided in `Client::call_with_retries`.
//!
//! All three ask [`Client::prepare_retry`], whether the error came as a status or as the reason of a cancelled watch.

use std::time::Duration;

use quorate_proto::code::Code;
use tokio::time::{Instant, sleep};

use super::{Client, Deadline, before};
use crate::settings::Identity;
use quorate_cli_common::failure::CallError;
use quorate_cli_common::notice;

/// The pause after the first error, and the longest one. A session must be able to renew soon after an election.
const PAUSES: (Duration, Duration) = (Duration::from_millis(25), Duration::from_millis(250));
/// A client gives up when so many new tokens in a row were refused. One member may refuse a token because it lags.
const LOGINS_MAX: u32 = 3;

/// The errors that a new token fixes.
const TOKEN_ERRORS: [&str; 3] =
    ["etcdserver: invalid auth token", "etcdserver: revision of auth store is old", "etcdserver: user name is empty"];
const PERMISSION_DENIED: &str = "etcdserver: permission denied";
const TOO_MANY_REQUESTS: &str = "etcdserver: too many requests";
/// The beginnings of refusals that come before a write is proposed, and that another member may not give.
const MEMBER_CANNOT_WRITE: [&str; 4] = [
    "etcdserver: no leader",
    "quorate: this member refuses writes",
    "quorate: this member is left behind",
    NOT_FOR_LEARNERS,
];
const NOT_FOR_LEARNERS: &str = "etcdserver: rpc not supported for learner";

/// The step that the client takes before it retries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RetryAction {
    /// The request was not carried out, and needs a new token.
    LogIn,
    /// The request may have been carried out. Another member, or the same one later, may answer.
    NextMember,
}

/// The errors of one operation since its last success.
#[derive(Default)]
pub(super) struct RetryState {
    count: u32,
    /// The logins since the last error of another kind.
    logins: u32,
    pub(super) since: Option<Instant>,
    is_reported: bool,
}

impl RetryState {
    pub(super) fn count(&self) -> usize {
        self.count as usize
    }

    /// Records a success, and reports it if the user was told to wait.
    pub(super) fn end(&mut self) {
        if std::mem::take(self).is_reported {
            notice::warn("the cluster serves again".to_owned());
        }
    }
}

/// Returns whether an error shows that a write was not carried out.
pub(super) fn is_rejected_unapplied(error: &CallError) -> bool {
    MEMBER_CANNOT_WRITE.iter().any(|start| error.message.starts_with(start))
}

impl Client {
    /// Returns how to retry after an error of an operation with this `deadline`, or `None` if the error is final.
    pub(super) fn retry_action(&self, error: &CallError, deadline: Deadline) -> Option<RetryAction> {
        // A client that came before `auth enable` has no token, so its certificate may be taken for its user.
        let lacks_token = self.token.is_none() && error.message == PERMISSION_DENIED;
        if lacks_token || TOKEN_ERRORS.contains(&error.message.as_str()) {
            return matches!(self.settings.identity, Identity::Login { .. }).then_some(RetryAction::LogIn);
        }

        let is_transient = match error.code {
            _ if error.message == NOT_FOR_LEARNERS => self.route.targets.len() > 1,
            Code::Unavailable => true,
            // The time that a server gives itself may be over before the caller's.
            Code::DeadlineExceeded => deadline.is_none_or(|deadline| Instant::now() < deadline),
            // A command with a deadline reports an overload at once.
            _ => deadline.is_none() && error.message == TOO_MANY_REQUESTS,
        };
        is_transient.then_some(RetryAction::NextMember)
    }

    /// Prepares the next attempt after an error. The future may be dropped at any time.
    ///
    /// # Errors
    /// The error itself if it is final, that of a login, or that the deadline has passed.
    pub(super) async fn prepare_retry(
        &mut self,
        error: CallError,
        retries: &mut RetryState,
        deadline: Deadline,
    ) -> Result<(), CallError> {
        let since = *retries.since.get_or_insert_with(Instant::now);
        if deadline.is_none() && self.settings.outage_limit().is_some_and(|limit| since.elapsed() >= limit) {
            return Err(error);
        }

        let action = match self.retry_action(&error, deadline) {
            Some(RetryAction::LogIn) if retries.logins >= LOGINS_MAX => return Err(error),
            Some(action) => action,
            None => return Err(error),
        };

        // The first refusal of a token says nothing against the member.
        if action == RetryAction::NextMember || retries.logins > 0 {
            self.report_outage(&error, retries, deadline);
            // A transport error has already left the endpoint, and a second step could lead back to it.
            if self.channel.is_some() {
                self.leave_endpoint();
            }
            let pause = (PAUSES.0 * (1 << retries.count.min(8))).min(PAUSES.1);
            retries.count = retries.count.saturating_add(1);
            before(deadline, sleep(pause)).await?;
        }

        match action {
            RetryAction::NextMember => retries.logins = 0,
            RetryAction::LogIn => {
                self.log_in(deadline).await?;
                retries.logins += 1;
            }
        }
        Ok(())
    }

    /// Reports the error once if an operation without a deadline has failed for longer than the command timeout.
    fn report_outage(&self, error: &CallError, retries: &mut RetryState, deadline: Deadline) {
        let is_long = retries.since.get_or_insert_with(Instant::now).elapsed() >= self.settings.command_timeout;
        let may_report = deadline.is_none() && self.settings.is_quorate_ctl && !self.settings.is_quiet;
        if is_long && may_report && !std::mem::replace(&mut retries.is_reported, true) {
            notice::warn(format!("the cluster does not serve ({}); waiting", error.message));
        }
    }
}
