//! Parses the restore point of a point-in-time recovery: the end of the backup, a revision or a time.

use quorate_go_compat::{parse_duration, parse_time, quote, word};
use std::time::Duration;
use thiserror::Error;

/// The requested restore point.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// The newest restore point in the backup.
    End,
    /// The last point at which the store had this revision.
    Revision(i64),
    /// The beginning of this second since 1970.
    Time(i64),
}

/// Why a text names no restore point.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum TargetError {
    /// The text is in none of the accepted forms.
    #[error("{} is no revision and no time: say \"10m ago\" or \"2026-12-24T10:15:00Z\"", quote(&word::bytes(.0)))]
    Unrecognized(String),
}

impl Target {
    /// Reads "end", a revision or a time. `now` is the time since 1970.
    pub fn parse(text: &str, now: Duration) -> Result<Self, TargetError> {
        match text.parse() {
            Ok(revision @ 1..) => Ok(Self::Revision(revision)),
            Ok(_) => Err(TargetError::Unrecognized(text.to_owned())),
            Err(_) if text == "end" => Ok(Self::End),
            Err(_) => parse_restore_time(text, now).map(Self::Time),
        }
    }
}

/// Reads "10m", "10m ago", "-10m" or a time with its zone. Returns s since 1970.
pub fn parse_restore_time(text: &str, now: Duration) -> Result<i64, TargetError> {
    let ago = text.strip_suffix(" ago").unwrap_or(text);
    if let Ok(ago) = parse_duration(ago.trim_start_matches('-')) {
        return Ok(i64::try_from(now.saturating_sub(ago).as_secs()).unwrap_or(i64::MAX));
    }
    parse_time(text)
        .map(|unix_ns| unix_ns.div_euclid(1_000_000_000))
        .ok_or_else(|| TargetError::Unrecognized(text.to_owned()))
}
