//! Notices that someone has removed, moved or replaced the files of the running member or put them back, and says so.
//! [`quorate_datadir::held`] has the rule.

use quorate_datadir::held::HeldDirectories;
use quorate_member::RunningMember;
use quorate_net::ticker;
use std::time::Duration;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

/// The time between two routine checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a member that stops waits for its check. The disk may hang.
const LAST_CHECK_TIMEOUT: Duration = Duration::from_millis(100);

const ADVICE: &str = "if that was intended, as in a restore or a reset, stop this process. If not, put the directory back, or \
                      restore its owner and mode. If it is gone and no other member has the data, run `etcdctl snapshot save` \
                      against this member first: its open files may be the last copy (\"A data directory that changes under a \
                      member\" in docs/operations.md)";

/// Checks the directories for as long as the member runs. It never returns: after an exit, a supervisor would start a member on a
/// directory that the operator is still working on.
pub(super) async fn monitor(held: &HeldDirectories, member: &RunningMember) {
    let mut was_displaced = false;
    loop {
        ticker::tick(CHECK_INTERVAL).await;
        let change = check(held).await;
        match (std::mem::replace(&mut was_displaced, change.is_some()), change) {
            (true, None) => tracing::warn!("the data directory is back in its place; this member goes on"),
            (false, Some(change)) => {
                tracing::error!(
                    error = change,
                    advice = ADVICE,
                    "the data directory was changed while this member ran; it leaves the files as they are, and refuses writes"
                );
                member.handle().end_calls_as_displaced();
                member.transfer_leadership().await;
            }
            _ => {}
        }
    }
}

/// Checks all files before a member writes its last ones.
pub(super) async fn check_before_stop(held: &HeldDirectories) {
    let _ = timeout(LAST_CHECK_TIMEOUT, check(held)).await;
}

async fn check(held: &HeldDirectories) -> Option<String> {
    let held = held.clone();
    spawn_blocking(move || held.check()).await.ok()?
}
