//! Times as Go writes them in JSON.

use std::time::{SystemTime, UNIX_EPOCH};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// What Go writes for no time at all.
const NEVER: &str = "0001-01-01T00:00:00Z";

/// Parses an RFC 3339 time as nanoseconds since 1970. Go's zero time is 0. Returns `None` if the time is invalid or out of
/// range.
pub fn parse_time(text: &str) -> Option<i64> {
    if text == NEVER {
        return Some(0);
    }
    // Go takes only this letter between date and time.
    let time = OffsetDateTime::parse(text, &Rfc3339).ok().filter(|_| text.get(10..11) == Some("T"))?;
    time.unix_timestamp_nanos().try_into().ok()
}

/// A time in UTC, without zeros at the end of its fraction.
pub fn time_text(since_1970_ns: i64) -> String {
    let time = OffsetDateTime::UNIX_EPOCH + time::Duration::nanoseconds(since_1970_ns);
    time.format(&Rfc3339).expect("64 bits of nanoseconds stay within years of four digits")
}

/// Nanoseconds since 1970; 0 for an earlier time.
pub fn since_1970_ns(time: SystemTime) -> i64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos().try_into().unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::parse_time;

    #[test]
    fn times_of_all_zones_are_read() {
        for (text, ns) in [
            (super::NEVER, Some(0)),
            ("1970-01-01T00:00:01Z", Some(1_000_000_000)),
            ("2000-02-29T00:00:00.12Z", Some(951_782_400_120_000_000)),
            ("2026-11-21T18:25:16.159408010Z", Some(1_795_285_516_159_408_010)),
            ("2026-11-21T19:55:16.15940801+01:30", Some(1_795_285_516_159_408_010)),
            ("2026-11-21T10:25:16-08:00", Some(1_795_285_516_000_000_000)),
            ("9999-01-01T00:00:00Z", None),
            ("2026-11-21T18:25:16", None),
            ("2026-13-21T18:25:16Z", None),
            ("2026-11-21 18:25:16Z", None),
            ("2026-11-21T18:25:16é", None),
            ("", None),
        ] {
            assert_eq!(parse_time(text), ns, "{text}");
        }
    }
}
