//! The service manager that started this process, if one did.

use quorate_go_compat::io_text;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

/// Notifies systemd that this process is ready. A unit of `Type=notify`, such as Debian's for etcd, counts as started only
/// then, and is otherwise killed after a timeout.
pub fn notify_ready() {
    match notify("READY=1") {
        Ok(()) => tracing::info!("successfully notified init daemon"),
        Err(error) => tracing::error!(error = error.to_string(), "failed to notify systemd for readiness"),
    }
}

/// Sets the line that `systemctl status` shows. The log has the same text, so a failure is no loss.
pub fn notify_status(text: &str) {
    let _ = notify(&format!("STATUS={}", text.replace('\n', " ")));
}

/// Sends a line as sd_notify(3) describes. The crate `sd-notify` lacks the abstract addresses that containers get.
fn notify(line: &str) -> std::io::Result<()> {
    let Some(name) = std::env::var_os("NOTIFY_SOCKET") else { return Ok(()) };
    let address = match name.as_encoded_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name),
        None => SocketAddr::from_pathname(&name),
    };
    UnixDatagram::unbound()?.send_to_addr(format!("{line}\n").as_bytes(), &address?).map(drop)
}

/// Formats an error with all its causes. Operating system errors are worded as in Go programs.
pub fn reason(error: &anyhow::Error) -> String {
    let word = |text: String| match split_os_error(&text) {
        Some((context, failed)) if failed.kind() == std::io::ErrorKind::ReadOnlyFilesystem && is_service() => {
            format!("{context}{} (add the directory to the service's ReadWritePaths=)", io_text::reason(&failed))
        }
        Some((context, failed)) => format!("{context}{}", io_text::reason(&failed)),
        None => text,
    };
    error.chain().map(ToString::to_string).map(word).collect::<Vec<_>>().join(": ")
}

/// Splits off the operating system's error with which a message ends. A downcast would miss the errors that have it in their
/// message instead of as their source.
fn split_os_error(message: &str) -> Option<(&str, std::io::Error)> {
    let (_, number) = message.strip_suffix(')')?.rsplit_once(" (os error ")?;
    let error = std::io::Error::from_raw_os_error(number.parse().ok()?);
    Some((message.strip_suffix(&error.to_string())?, error))
}

/// Returns whether systemd started this process.
fn is_service() -> bool {
    std::env::var_os("INVOCATION_ID").is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn system_errors_are_in_go_wording_as_a_source_and_within_a_message() {
        let denied = || std::io::Error::from_raw_os_error(13);
        for error in [anyhow::Error::from(denied()).context("wal"), anyhow::anyhow!("wal: {}", denied())] {
            assert_eq!(reason(&error.context("cannot start")), "cannot start: wal: permission denied");
        }
    }
}
