//! Numbers and truth values as Go's `strconv` reads them, with its errors; sizes and leases as etcd's tools print them.

use crate::{quote, word};

/// Go's `%016x` of a lease's ID, whose sign counts as a digit.
pub fn lease_text(lease: i64) -> String {
    let digits = lease.unsigned_abs();
    if lease < 0 { format!("-{digits:015x}") } else { format!("{digits:016x}") }
}

/// Go's `strconv.ParseInt(text, base, 64)`; base 0 reads the base off a prefix such as `0x`.
///
/// # Errors
/// The text of Go's error, such as `strconv.ParseInt: parsing "x": invalid syntax`.
pub fn parse_int(text: &str, base: u32) -> Result<i64, String> {
    parse_signed(text, base).map_err(|fault| number_error("ParseInt", text, fault))
}

pub(crate) fn parse_signed(text: &str, base: u32) -> Result<i64, NumberError> {
    let (negative, magnitude) = match text.as_bytes().first() {
        Some(b'-') => (true, &text[1..]),
        Some(b'+') => (false, &text[1..]),
        _ => (false, text),
    };
    let value = parse_magnitude(magnitude, base)?;
    let signed = if negative { -i128::from(value) } else { i128::from(value) };
    i64::try_from(signed).map_err(|_| NumberError::Range)
}

/// Go's `strconv.ParseUint(text, base, 64)`.
///
/// # Errors
/// The text of Go's error.
pub fn parse_uint(text: &str, base: u32) -> Result<u64, String> {
    parse_magnitude(text, base).map_err(|fault| number_error("ParseUint", text, fault))
}

/// Go's `strconv.ParseBool(text)`.
///
/// # Errors
/// The text of Go's error.
pub fn parse_bool(text: &str) -> Result<bool, String> {
    match text {
        "1" | "t" | "T" | "TRUE" | "true" | "True" => Ok(true),
        "0" | "f" | "F" | "FALSE" | "false" | "False" => Ok(false),
        _ => Err(number_error("ParseBool", text, NumberError::Syntax)),
    }
}

#[derive(Clone, Copy)]
pub(crate) enum NumberError {
    Syntax,
    Range,
}

fn number_error(function: &str, text: &str, fault: NumberError) -> String {
    let reason = match fault {
        NumberError::Syntax => "invalid syntax",
        NumberError::Range => "value out of range",
    };
    format!("strconv.{function}: parsing {}: {reason}", quote(&word::bytes(text)))
}

pub(crate) fn parse_magnitude(text: &str, base: u32) -> Result<u64, NumberError> {
    let lower = text.to_ascii_lowercase();
    let may_be_grouped = base == 0;
    let (digits, base) = match (base, lower.get(..2)) {
        (0, Some("0x")) => (&text[2..], 16),
        (0, Some("0b")) => (&text[2..], 2),
        (0, Some("0o")) => (&text[2..], 8),
        (0, _) if text.len() > 1 && text.starts_with('0') => (&text[1..], 8),
        (0, _) => (text, 10),
        (base, _) => (text, base),
    };
    // Where the prefix names the base, digits may be set apart by single underscores; the prefix counts as a digit.
    let grouped = may_be_grouped && digits.contains('_');
    if grouped && (digits.ends_with('_') || digits.contains("__") || (base == 10 && digits.starts_with('_'))) {
        return Err(NumberError::Syntax);
    }
    let digits = if grouped { digits.replace('_', "") } else { digits.to_owned() };
    if digits.is_empty() || !digits.chars().all(|digit| digit.is_digit(base)) {
        return Err(NumberError::Syntax);
    }
    u64::from_str_radix(&digits, base).map_err(|_| NumberError::Range)
}

/// A whole number with commas between the thousands.
pub fn count(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::with_capacity(digits.len() + digits.len() / 3);
    for (place, digit) in digits.chars().enumerate() {
        if place > 0 && (digits.len() - place).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// A whole number of things, given the name of one of them.
pub fn counted(number: u64, thing: &str) -> String {
    let plural = if number == 1 { "" } else { "s" };
    format!("{} {thing}{plural}", count(number))
}

/// Formats a size in powers of a thousand, with a decimal only below 10: `20 kB`, `2.1 GB`, `7 B`.
pub fn size_text(bytes: u64) -> String {
    const UNITS: [&str; 7] = ["B", "kB", "MB", "GB", "TB", "PB", "EB"];
    if bytes < 10 {
        return format!("{bytes} B");
    }
    let exponent = bytes.ilog(1000) as usize;
    let scaled = (bytes as f64 / 1000_f64.powi(exponent as i32) * 10.0 + 0.5).floor() / 10.0;
    if scaled < 10.0 { format!("{scaled:.1} {}", UNITS[exponent]) } else { format!("{scaled:.0} {}", UNITS[exponent]) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_fail_in_gos_words() {
        assert_eq!(parse_int("-12", 10), Ok(-12));
        assert_eq!(parse_int("0x10", 0), Ok(16));
        assert_eq!(parse_int("010", 0), Ok(8));
        assert_eq!((parse_int("1_000", 0), parse_uint("0x_f_f", 0), parse_int("-0_7", 0)), (Ok(1000), Ok(255), Ok(-7)));
        for wrong in ["_1", "1_", "1__0", "0x_"] {
            assert!(parse_int(wrong, 0).is_err(), "{wrong}");
        }
        assert!(parse_int("1_0", 10).is_err());
        assert_eq!(parse_int("-9223372036854775808", 10), Ok(i64::MIN));
        assert_eq!(parse_int("zz", 16), Err("strconv.ParseInt: parsing \"zz\": invalid syntax".to_owned()));
        assert_eq!(parse_int("", 0), Err("strconv.ParseInt: parsing \"\": invalid syntax".to_owned()));
        let large = "99999999999999999999";
        assert_eq!(parse_int(large, 0), Err(format!("strconv.ParseInt: parsing \"{large}\": value out of range")));
        assert_eq!(parse_uint("-1", 16), Err("strconv.ParseUint: parsing \"-1\": invalid syntax".to_owned()));
        assert_eq!(["1", "t", "T", "true", "True", "TRUE"].map(parse_bool), [const { Ok(true) }; 6]);
        assert_eq!(["0", "f", "F", "false", "False", "FALSE"].map(parse_bool), [const { Ok(false) }; 6]);
        assert!(["", "yes", "tRUE", "2"].iter().all(|text| parse_bool(text).is_err()));
        assert_eq!(parse_bool("maybe"), Err("strconv.ParseBool: parsing \"maybe\": invalid syntax".to_owned()));
    }

    #[test]
    fn leases_have_sixteen_places() {
        assert_eq!(lease_text(0x1f), "000000000000001f");
        assert_eq!(lease_text(-1), "-000000000000001");
        assert_eq!(lease_text(i64::MIN), "-8000000000000000");
    }

    #[test]
    fn sizes_have_two_digits() {
        let cases = [(0, "0 B"), (9, "9 B"), (20_480, "20 kB"), (24_576, "25 kB"), (2_147_483_648, "2.1 GB")];
        for (bytes, text) in cases.into_iter().chain([(999, "999 B"), (1_000, "1.0 kB"), (53_248, "53 kB")]) {
            assert_eq!(size_text(bytes), text);
        }
    }
}
