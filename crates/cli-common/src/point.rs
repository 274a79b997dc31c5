//! A point in time as a user specifies it: a revision or a timestamp.

use quorate_backup::target::{Target, TargetError, parse_restore_time};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The value of a flag that takes a revision or a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Point {
    Revision(i64),
    Time { unix_s: i64 },
}

impl Point {
    /// Parses a revision or a time. The error shows the accepted forms.
    pub fn read(text: &str) -> Result<Self, TargetError> {
        match Target::parse(text, since_1970())? {
            Target::Revision(revision) => Ok(Self::Revision(revision)),
            Target::Time(unix_s) => Ok(Self::Time { unix_s }),
            Target::End => Err(TargetError::Unrecognized(text.to_owned())),
        }
    }

    /// Returns whether this point is later than a write with this revision and this timestamp, which is rounded down.
    pub fn is_after(self, revision: i64, stamp_s: i64) -> bool {
        match self {
            Self::Revision(own) => own > revision,
            Self::Time { unix_s } => unix_s > stamp_s,
        }
    }
}

/// Reads "10m", "10m ago", "-10m" or a time with its zone.
pub fn unix_s(text: &str) -> Result<i64, TargetError> {
    parse_restore_time(text, since_1970())
}

pub(crate) fn since_1970() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// The time of day, s since 1970.
pub fn now_s() -> i64 {
    quorate_go_compat::since_1970_ns(SystemTime::now()) / 1_000_000_000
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
