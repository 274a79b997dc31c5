//! The service manager that started this process, if one did.

use quorate_go_compat::io_text;
use sd_notify::NotifyState;

/// Notifies systemd that this process is ready. A unit of `Type=notify`, such as Debian's for etcd, counts as started only
/// then, and is otherwise killed after a timeout.
pub fn notify_ready() {
    match sd_notify::notify(&[NotifyState::Ready]) {
        Ok(()) => tracing::info!("successfully notified init daemon"),
        Err(error) => tracing::error!(error = error.to_string(), "failed to notify systemd for readiness"),
    }
}

/// Sets the line that `systemctl status` shows. The log has the same text, so a failure is no loss.
pub fn notify_status(text: &str) {
    let _ = sd_notify::notify(&[NotifyState::Status(&text.replace('\n', " "))]);
}

/// Formats an error with all its causes. Operating system errors are worded as in Go programs.
pub fn reason(error: &anyhow::Error) -> String {
    let word = |cause: &(dyn std::error::Error + 'static)| match cause.downcast_ref::<std::io::Error>() {
        Some(failed) if failed.kind() == std::io::ErrorKind::ReadOnlyFilesystem && is_service() => {
            format!("{} (add the directory to the service's ReadWritePaths=)", io_text::reason(failed))
        }
        Some(failed) => io_text::reason(failed),
        None => cause.to_string(),
    };
    error.chain().map(word).collect::<Vec<_>>().join(": ")
}

/// Returns whether systemd started this process.
fn is_service() -> bool {
    std::env::var_os("INVOCATION_ID").is_some()
}
