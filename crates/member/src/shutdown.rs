//! Exits the process after a fatal error.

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
