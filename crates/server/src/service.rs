//! The service manager that started this process, if one did.

use sd_notify::NotifyState;

/// Tells systemd that this process serves, if it wants to know: a unit of `Type=notify` (Debian's for etcd is one) has not started
/// before, and is killed after a while.
pub(crate) fn notify_ready() {
    match sd_notify::notify(&[NotifyState::Ready]) {
        Ok(()) => tracing::info!("successfully notified init daemon"),
        Err(error) => tracing::error!(error = error.to_string(), "failed to notify systemd for readiness"),
    }
}

/// Sets the line that `systemctl status` shows. The log has the same text, so a failure is no loss.
pub(crate) fn notify_status(text: &str) {
    let _ = sd_notify::notify(&[NotifyState::Status(&text.replace('\n', " "))]);
}
