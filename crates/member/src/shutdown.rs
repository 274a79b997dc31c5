//! Exits the process after a fatal error.

use quorate_store::storage::disk::Disk;
use quorate_telemetry::logging::FATAL;
use std::fmt::Display;

/// Logs why the process cannot go on, and ends it with code 1. Nothing is written after it.
pub fn die(what: &str, error: &dyn Display) -> ! {
    tracing::error!(target: FATAL, error = error.to_string(), "{what}");
    std::process::exit(1)
}

/// Returns the value of a step that the process cannot run without. Calls [`die`] if the step failed.
pub fn or_die<T>(result: Result<T, impl Display>, what: &str) -> T {
    result.unwrap_or_else(|error| die(what, &error))
}

/// Works like [`or_die`] for a step that writes to `disk`, but returns `None` if the disk is displaced. The process must then
/// stay, because its open files may be the last copy of the data.
pub(crate) fn unless_displaced<T>(disk: &dyn Disk, result: Result<T, impl Display>, what: &str) -> Option<T> {
    (!disk.is_displaced()).then(|| or_die(result, what))
}
