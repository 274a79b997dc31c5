//! Flags as Go's `flag` package reads them: one dash or two, and only in front of the first word that is no flag.
//!
//! The server and the v2 tool read their flags this way. The other tools follow `pflag`, which is in [`crate::flags`].

use crate::number::{NumberError, parse_magnitude, parse_signed};
use crate::quote;
use std::fmt;
use std::time::Duration;

/// Takes flags off the front of a command line. Its errors are in Go's words.
#[derive(Debug)]
pub struct Reader<'words> {
    rest: &'words [String],
}

/// A flag as it was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RawFlag<'words> {
    /// Without dashes.
    pub name: &'words str,
    /// What follows `=` in the same word.
    value: Option<&'words str>,
}

impl<'words> Reader<'words> {
    /// Starts at the first of `words`.
    pub fn new(words: &'words [String]) -> Self {
        Self { rest: words }
    }

    /// The next flag; `None` at the first word that is no flag, or after `--`.
    ///
    /// # Errors
    /// A word begins as a flag and has no name.
    pub fn flag(&mut self) -> Result<Option<RawFlag<'words>>, String> {
        let Some((word, rest)) = self.rest.split_first() else { return Ok(None) };
        let Some(body) = word.strip_prefix('-').filter(|body| !body.is_empty()) else { return Ok(None) };
        self.rest = rest;
        match body.strip_prefix('-').unwrap_or(body) {
            "" => Ok(None),
            body if body.starts_with(['-', '=']) => Err(format!("bad flag syntax: {word}")),
            body => {
                let (name, value) = body.split_once('=').map_or((body, None), |(name, value)| (name, Some(value)));
                Ok(Some(RawFlag { name, value }))
            }
        }
    }

    /// The value of the flag that was just read. A boolean flag never takes the next word.
    ///
    /// # Errors
    /// The command line ends where the value should be.
    pub fn value(&mut self, flag: RawFlag<'words>, is_bool: bool) -> Result<&'words str, String> {
        if let Some(value) = flag.value.or(is_bool.then_some("true")) {
            return Ok(value);
        }
        let value = self.rest.split_off_first().ok_or_else(|| format!("flag needs an argument: -{}", flag.name))?;
        Ok(value)
    }

    /// The words that were not read.
    pub fn rest(self) -> &'words [String] {
        self.rest
    }
}

impl RawFlag<'_> {
    /// The error for a flag that the program does not have.
    pub fn unknown(self) -> String {
        format!("flag provided but not defined: -{}", self.name)
    }

    /// The error for a value that the flag does not take.
    pub fn refused(self, is_bool: bool, value: &str, reason: &str) -> String {
        let (name, value) = (self.name, quote(value.as_bytes()));
        if is_bool {
            format!("invalid boolean value {value} for -{name}: {reason}")
        } else {
            format!("invalid value {value} for flag -{name}: {reason}")
        }
    }
}

/// Why a flag's value is invalid. Go's `flag` package reports no more detail than this.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueError {
    /// The text is not a value of the flag's type.
    Syntax,
    /// The number does not fit into 64 bits.
    Range,
}

impl fmt::Display for ValueError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Syntax => "parse error",
            Self::Range => "value out of range",
        })
    }
}

impl From<NumberError> for ValueError {
    fn from(error: NumberError) -> Self {
        match error {
            NumberError::Syntax => Self::Syntax,
            NumberError::Range => Self::Range,
        }
    }
}

impl From<ValueError> for String {
    fn from(error: ValueError) -> Self {
        error.to_string()
    }
}

/// Parses the value of a boolean flag.
///
/// # Errors
/// The text is not one of Go's spellings of true and false.
pub fn bool_value(text: &str) -> Result<bool, ValueError> {
    crate::parse_bool(text).map_err(|_| ValueError::Syntax)
}

/// Parses the value of a signed flag. A prefix such as `0x` selects the base.
///
/// # Errors
/// The text is not a number, or the number is out of range.
pub fn int_value(text: &str) -> Result<i64, ValueError> {
    Ok(parse_signed(text, 0)?)
}

/// Parses the value of an unsigned flag. A prefix such as `0x` selects the base.
///
/// # Errors
/// The text is not an unsigned number, or the number is out of range.
pub fn uint_value(text: &str) -> Result<u64, ValueError> {
    Ok(parse_magnitude(text, 0)?)
}

/// Parses the value of a duration flag. A negative duration becomes zero.
///
/// # Errors
/// The text is not a duration. As in Go, an overflow also counts as a syntax error.
pub fn duration_value(text: &str) -> Result<Duration, ValueError> {
    crate::parse_duration(text).map_err(|_| ValueError::Syntax)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The flags of a line as `name=value`, then `|`, then the other words. Only `-on` is boolean.
    fn read(line: &str) -> Result<String, String> {
        let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        let mut reader = Reader::new(&words);
        let mut read = Vec::new();
        while let Some(flag) = reader.flag()? {
            read.push(format!("{}={}", flag.name, reader.value(flag, flag.name == "on")?));
        }
        Ok(format!("{}|{}", read.join(" "), reader.rest().join(" ")))
    }

    #[test]
    fn only_numbers_are_out_of_range() {
        assert_eq!(int_value("-0x10"), Ok(-16));
        assert_eq!(int_value("9223372036854775808"), Err(ValueError::Range));
        assert_eq!(uint_value("18446744073709551616"), Err(ValueError::Range));
        assert_eq!(uint_value("-1"), Err(ValueError::Syntax));
        assert_eq!(bool_value("yes"), Err(ValueError::Syntax));
        assert_eq!(duration_value("9999999999h"), Err(ValueError::Syntax));
    }

    #[test]
    fn a_value_follows_in_the_same_word_or_the_next() {
        assert_eq!(read("-a 1 --b=2=3 -c= --d -e").as_deref(), Ok("a=1 b=2=3 c= d=-e|"));
        assert_eq!(read("-on=false -on false").as_deref(), Ok("on=false on=true|false"));
    }

    #[test]
    fn flags_end_at_two_dashes_or_the_first_other_word() {
        assert_eq!(read("-on -- -a 1").as_deref(), Ok("on=true|-a 1"));
        assert_eq!(read("-on - -a 1").as_deref(), Ok("on=true|- -a 1"));
        assert_eq!(read("x -on").as_deref(), Ok("|x -on"));
    }

    #[test]
    fn a_flag_without_name_or_value_is_refused() {
        assert_eq!(read("---a"), Err("bad flag syntax: ---a".to_owned()));
        assert_eq!(read("-=1"), Err("bad flag syntax: -=1".to_owned()));
        assert_eq!(read("-on -a"), Err("flag needs an argument: -a".to_owned()));
    }
}
