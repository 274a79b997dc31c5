//! A point in history as people name it: a revision, or a time.

use quorate_go_compat::{parse_duration, parse_time, quote, word};
use std::time::{SystemTime, UNIX_EPOCH};

/// The value of a flag that takes a revision or a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Point {
    Revision(i64),
    Time { unix_s: i64 },
}

impl Point {
    /// Reads it; the error says what it could be.
    pub(crate) fn read(text: &str) -> Result<Self, String> {
        match text.parse() {
            Ok(revision @ 1..) => Ok(Self::Revision(revision)),
            Ok(_) => Err(neither(text)),
            Err(_) => Ok(Self::Time { unix_s: unix_s(text)? }),
        }
    }
}

/// Reads "10m", "10m ago", "-10m" or a time with its zone.
pub(crate) fn unix_s(text: &str) -> Result<i64, String> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let ago = text.strip_suffix(" ago").unwrap_or(text);
    if let Ok(ago) = parse_duration(ago.trim_start_matches('-')) {
        return Ok(i64::try_from(now.saturating_sub(ago).as_secs()).unwrap_or(i64::MAX));
    }
    match parse_time(text) {
        Some(unix_ns) => Ok(unix_ns.div_euclid(1_000_000_000)),
        None => Err(neither(text)),
    }
}

/// The time of day, s since 1970.
pub(crate) fn now_s() -> i64 {
    quorate_go_compat::since_1970_ns(SystemTime::now()) / 1_000_000_000
}

fn neither(text: &str) -> String {
    let text = quote(&word::bytes(text));
    format!("{text} is no revision and no time: say \"10m ago\" or \"2026-12-24T10:15:00Z\"")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_point_is_a_revision_or_a_time() {
        assert_eq!(Point::read("12"), Ok(Point::Revision(12)));
        assert_eq!(Point::read("1970-01-01T01:00:10+01:00"), Ok(Point::Time { unix_s: 10 }));
        let is_ten_minutes_ago = |text| (599..=601).contains(&(now_s() - unix_s(text).unwrap()));
        assert!(["10m", "10m ago", "-10m", "-10m ago"].into_iter().all(is_ten_minutes_ago));
        for text in ["", "yesterday", "2026-12-24", "-3", "0"] {
            assert!(Point::read(text).is_err(), "{text}");
        }
    }
}
