//! Notices that someone has removed, moved or replaced the files of the running member, and says so.
//! [`quorate_datadir::held`] has the rule.

use quorate_datadir::held::HeldDirectories;
use quorate_net::ticker;
use std::time::Duration;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

/// The time between two routine checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a member that stops waits for its check. The disk may hang.
const LAST_CHECK_TIMEOUT: Duration = Duration::from_millis(100);

const ADVICE: &str = "if that was intended, as in a restore or a reset, stop this process. If not, and no other member has the data, run \
                      `etcdctl snapshot save` against this member first: its open files may be the last copy (\"A data directory \
                      that changes under a member\" in docs/operations.md)";

/// Returns when the member is displaced, and logs that.
pub(super) async fn noticed(held: &HeldDirectories) {
    while held.change().is_none() {
        ticker::tick(CHECK_INTERVAL).await;
        let held = held.clone();
        let _ = spawn_blocking(move || held.check_some().is_some()).await;
    }

    tracing::error!(
        error = held.change(),
        advice = ADVICE,
        "the data directory was changed while this member ran; it leaves the files as they are, and refuses writes"
    );
}

/// Checks all files before a member writes its last ones. Returns whether it is displaced.
pub(super) async fn check_before_stop(held: &HeldDirectories) -> bool {
    let checking = held.clone();
    let _ = timeout(LAST_CHECK_TIMEOUT, spawn_blocking(move || checking.check_all().is_some())).await;
    held.change().is_some()
}
