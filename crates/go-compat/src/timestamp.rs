//! Timestamps for logs: UTC, in the Gregorian calendar.

use std::time::{Duration, SystemTime, UNIX_EPOCH};
use time::UtcDateTime;

/// A time, split into its calendar fields. A time before 1970 counts as 1970's beginning, one after 9999 as the end of that year.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timestamp(UtcDateTime);

impl Timestamp {
    /// Of a time.
    pub fn of(time: SystemTime) -> Self {
        let since_epoch = time.duration_since(UNIX_EPOCH).unwrap_or_default();
        let nanoseconds = i128::try_from(since_epoch.as_nanos()).unwrap_or(i128::MAX);
        Self(UtcDateTime::from_unix_timestamp_nanos(nanoseconds).unwrap_or(UtcDateTime::MAX))
    }

    /// Of a number of seconds since 1970.
    pub fn of_unix_s(unix_s: i64) -> Self {
        Self::of(UNIX_EPOCH + Duration::from_secs(u64::try_from(unix_s).unwrap_or(0)))
    }

    fn date(self) -> String {
        format!("{:04}-{:02}-{:02}", self.0.year(), u8::from(self.0.month()), self.0.day())
    }

    /// `2006-01-02T15:04:05Z`.
    pub fn to_seconds(self) -> String {
        let (hour, minute, second) = self.0.as_hms();
        format!("{}T{hour:02}:{minute:02}:{second:02}Z", self.date())
    }

    /// `2006-01-02T15:04:05.999999Z`, always six digits.
    pub fn for_line(self) -> String {
        let (hour, minute, second, microseconds) = self.0.as_hms_micro();
        let (year, month, day) = self.0.to_calendar_date();

        // Every line of the audit log has a time, and `format!` would cost as much as the rest of that line.
        let mut text = String::with_capacity(27);
        let mut put = |number: u32, digits: u32, after: char| {
            text.extend((0..digits).rev().map(|place| char::from(b'0' + (number / 10_u32.pow(place) % 10) as u8)));
            text.push(after);
        };
        put(year.unsigned_abs(), 4, '-');
        put(u8::from(month).into(), 2, '-');
        put(day.into(), 2, 'T');
        put(hour.into(), 2, ':');
        put(minute.into(), 2, ':');
        put(second.into(), 2, '.');
        put(microseconds, 6, 'Z');
        text
    }

    /// `2006-01-02T15-04-05.999`: sorts by time.
    pub fn for_file_name(self) -> String {
        let (hour, minute, second, milliseconds) = self.0.as_hms_milli();
        format!("{}T{hour:02}-{minute:02}-{second:02}.{milliseconds:03}", self.date())
    }

    /// Reads a text of [`Self::for_file_name`] as seconds since 1970.
    pub fn unix_s_of_file_name(text: &str) -> Option<i64> {
        let number = |at: usize| text.get(at..at + 2)?.parse::<u8>().ok();
        let (year, month) = (text.get(..4)?.parse().ok()?, time::Month::try_from(number(5)?).ok()?);
        let date = time::Date::from_calendar_date(year, month, number(8)?).ok()?;
        Some(date.with_hms(number(11)?, number(14)?, number(17)?).ok()?.assume_utc().unix_timestamp())
    }

    /// Whether a text has the form of [`Self::for_file_name`].
    pub fn is_for_file_name(text: &str) -> bool {
        let form = b"0000-00-00T00-00-00.000";
        text.len() == form.len()
            && text.bytes().zip(form).all(|(byte, &wanted)| match wanted {
                b'0' => byte.is_ascii_digit(),
                _ => byte == wanted,
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_name_is_read_back() {
        let name = Timestamp::of_unix_s(1_798_480_123).for_file_name();
        assert_eq!([&name, "2026-13"].map(Timestamp::unix_s_of_file_name), [Some(1_798_480_123), None]);
    }

    #[test]
    fn lines_have_microseconds() {
        let at = |seconds, micros| {
            Timestamp::of(UNIX_EPOCH + Duration::from_secs(seconds) + Duration::from_micros(micros)).for_line()
        };
        assert_eq!(at(0, 0), "1970-01-01T00:00:00.000000Z");
        assert_eq!(at(951_782_400, 5), "2000-02-29T00:00:00.000005Z");
        assert_eq!(at(1_795_271_401, 999_999), "2026-11-21T14:30:01.999999Z");
        assert_eq!(at(4_107_542_399, 0), "2100-02-28T23:59:59.000000Z");
        assert_eq!(at(4_107_542_400, 0), "2100-03-01T00:00:00.000000Z");
        assert_eq!(Timestamp::of_unix_s(1_795_262_468).to_seconds(), "2026-11-21T12:01:08Z");
    }

    #[test]
    fn file_names_are_told_from_others() {
        let name = Timestamp::of(UNIX_EPOCH + Duration::from_millis(1_795_271_401_005)).for_file_name();
        assert_eq!(name, "2026-11-21T14-30-01.005");
        assert!(Timestamp::is_for_file_name(&name));
        for other in ["", "other", "2026-11-21T14:30:01.005", "2026-11-21T14-30-01.0050"] {
            assert!(!Timestamp::is_for_file_name(other), "{other}");
        }
    }
}
