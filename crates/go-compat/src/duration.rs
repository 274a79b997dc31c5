//! Durations as Go writes and reads them: `1h0m0s`, `100ms`, `1.5s`, `1µs`.

use crate::{quote, word};
use std::time::Duration;

const UNITS: [(&str, i128); 8] = [
    ("ns", 1),
    ("us", 1_000),
    ("µs", 1_000),
    ("μs", 1_000),
    ("ms", 1_000_000),
    ("s", 1_000_000_000),
    ("m", 60_000_000_000),
    ("h", 3_600_000_000_000),
];

/// A duration as Go prints it.
pub fn duration_text(duration: Duration) -> String {
    let nanoseconds = duration.as_nanos();
    let (unit, scale) = match nanoseconds {
        0 => return "0s".to_owned(),
        1..1_000 => ("ns", 1),
        1_000..1_000_000 => ("µs", 1_000),
        1_000_000..1_000_000_000 => ("ms", 1_000_000),
        _ => ("s", 1_000_000_000),
    };
    if unit != "s" {
        return decimal(nanoseconds, scale) + unit;
    }
    let minutes = nanoseconds / (60 * scale);
    let seconds = decimal(nanoseconds % (60 * scale), scale) + unit;
    match (minutes / 60, minutes % 60) {
        (0, 0) => seconds,
        (0, minutes) => format!("{minutes}m{seconds}"),
        (hours, minutes) => format!("{hours}h{minutes}m{seconds}"),
    }
}

/// `amount / scale` without needless zeros; `scale` is a power of ten.
fn decimal(amount: u128, scale: u128) -> String {
    let (whole, fraction) = (amount / scale, amount % scale);
    if fraction == 0 {
        return whole.to_string();
    }
    let width = scale.ilog10() as usize;
    format!("{whole}.{}", format!("{fraction:0width$}").trim_end_matches('0'))
}

/// Go's `time.ParseDuration`, in nanoseconds.
///
/// # Errors
/// The text of Go's error.
pub fn parse_nanoseconds(text: &str) -> Result<i64, String> {
    let quoted = |text| quote(&word::bytes(text));
    let invalid = || format!("time: invalid duration {}", quoted(text));
    let mut rest = text.strip_prefix(['-', '+']).unwrap_or(text);
    if rest == "0" {
        return Ok(0);
    }
    if rest.is_empty() {
        return Err(invalid());
    }
    let mut total = 0;
    while !rest.is_empty() {
        let (whole, after) = rest.split_at(digits(rest));
        let (fraction, after) = match after.strip_prefix('.') {
            Some(after) => after.split_at(digits(after)),
            None => ("", after),
        };
        if whole.is_empty() && fraction.is_empty() {
            return Err(invalid());
        }
        let unit_length = after.find(|letter: char| letter == '.' || letter.is_ascii_digit()).unwrap_or(after.len());
        let (unit, after) = after.split_at(unit_length);
        if unit.is_empty() {
            return Err(format!("time: missing unit in duration {}", quoted(text)));
        }
        let Some((_, scale)) = UNITS.iter().find(|(name, _)| *name == unit) else {
            return Err(format!("time: unknown unit {} in duration {}", quoted(unit), quoted(text)));
        };
        total = added(total, whole, fraction, *scale).ok_or_else(invalid)?;
        rest = after;
    }
    i64::try_from(if text.starts_with('-') { -total } else { total }).map_err(|_| invalid())
}

fn digits(text: &str) -> usize {
    text.bytes().take_while(u8::is_ascii_digit).count()
}

fn added(total: i128, whole: &str, fraction: &str, scale: i128) -> Option<i128> {
    let whole: i128 = if whole.is_empty() { 0 } else { whole.parse().ok()? };
    let mut total = total.checked_add(whole.checked_mul(scale)?)?;
    let mut digit_value = scale;
    for digit in fraction.bytes() {
        digit_value /= 10;
        total += i128::from(digit - b'0') * digit_value;
    }
    Some(total)
}

/// Works like [`parse_nanoseconds`], but a negative duration becomes zero.
///
/// # Errors
/// The text of Go's error.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    parse_nanoseconds(text).map(|nanoseconds| Duration::from_nanos(nanoseconds.try_into().unwrap_or(0)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_there_and_back() {
        let cases = [("1h0m0s", 3_600_000_000_000), ("1m30.5s", 90_500_000_000), ("100ms", 100_000_000)];
        let cases = cases.into_iter().chain([("2h0m0.000000001s", 7_200_000_000_001), ("1.1µs", 1_100)]);
        let cases = cases.chain([("8.573555ms", 8_573_555), ("973.5µs", 973_500), ("1ns", 1), ("0s", 0)]);
        for (text, nanoseconds) in cases {
            assert_eq!(parse_duration(text), Ok(Duration::from_nanos(nanoseconds)), "{text}");
            assert_eq!(duration_text(Duration::from_nanos(nanoseconds)), text);
        }
        assert_eq!(parse_duration("5"), Err("time: missing unit in duration \"5\"".to_owned()));
        assert_eq!(parse_duration("xx"), Err("time: invalid duration \"xx\"".to_owned()));
        assert_eq!(parse_duration("5x"), Err("time: unknown unit \"x\" in duration \"5x\"".to_owned()));
    }

    #[test]
    fn durations_are_read_as_go_reads_them() {
        for (text, expected) in [
            ("0", Some(0)),
            ("1h0m0s", Some(3_600_000_000_000)),
            ("100ms", Some(100_000_000)),
            ("1µs", Some(1_000)),
            ("1.5s", Some(1_500_000_000)),
            (".5m", Some(30_000_000_000)),
            ("-2ns", Some(-2)),
            ("+3us", Some(3_000)),
            ("", None),
            ("-", None),
            ("5", None),
            ("s", None),
            (".s", None),
            ("1d", None),
            ("1s ", None),
            ("9999999h", None),
        ] {
            assert_eq!(parse_nanoseconds(text).ok(), expected, "{text:?}");
        }
    }
}
