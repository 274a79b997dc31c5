//! Parses flags as Go's `flag` package does, after reordering the arguments as etcdctl's library does.
//!
//! An argument after `--` is never a flag. The flags are declared in `tree`.

use quorate_go_compat::go_flags::{Reader, ValueError, bool_value, duration_value, int_value};
use quorate_go_compat::{duration_text, parse_duration};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Display, Formatter};
use std::time::Duration;

/// The names of the help flag, which every command has.
const HELP: &[&str] = &["help", "h"];

/// Why the flags cannot be parsed. The messages are etcdctl's.
#[derive(Debug)]
pub(super) enum FlagError {
    /// A flag is unknown, or its value is missing or invalid.
    Invalid(String),
    /// A flag is given under two of its names.
    TwoForms { first: &'static str, second: &'static str },
}

impl From<String> for FlagError {
    fn from(message: String) -> Self {
        Self::Invalid(message)
    }
}

impl Display for FlagError {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Invalid(message) => out.write_str(message),
            Self::TwoForms { first, second } => write!(out, "Cannot use two forms of the same flag: {second} {first}"),
        }
    }
}

/// What a flag's value is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Bool,
    Text,
    /// May be given more than once.
    Texts,
    Int,
    Duration,
}

/// A flag.
#[derive(Clone, Copy, Debug)]
pub(super) struct Flag {
    /// The flag's names. The first one is canonical.
    pub(super) names: &'static [&'static str],
    pub(super) kind: Kind,
    /// As help shows it; the first word between backquotes stands for the value.
    pub(super) usage: &'static str,
    pub(super) default: &'static str,
}

/// The parsed flags and arguments of a command line.
#[derive(Clone, Debug, Default)]
pub(super) struct ParsedFlags {
    values: BTreeMap<&'static str, Vec<String>>,
    /// The positional arguments.
    pub(super) words: Vec<String>,
    /// Whether help was asked for.
    pub(super) help: bool,
    /// Whether the version was asked for.
    pub(super) version: bool,
}

impl ParsedFlags {
    pub(super) fn text(&self, flag: &str) -> &str {
        self.values.get(flag).and_then(|values| values.last()).map_or("", String::as_str)
    }

    pub(super) fn texts(&self, flag: &str) -> Vec<String> {
        self.values.get(flag).cloned().unwrap_or_default()
    }

    pub(super) fn is_set(&self, flag: &str) -> bool {
        self.text(flag) == "true"
    }

    pub(super) fn int(&self, flag: &str) -> i64 {
        self.text(flag).parse().unwrap_or(0)
    }

    pub(super) fn duration(&self, flag: &str) -> Duration {
        parse_duration(self.text(flag)).unwrap_or_default()
    }
}

fn find<'a>(flags: &'a [Flag], name: &str) -> Option<&'a Flag> {
    flags.iter().find(|flag| flag.names.contains(&name))
}

/// Returns the flag name in an argument, or `None` if the argument is not a flag.
fn flag_name(word: &str) -> Option<&str> {
    let name = word.strip_prefix("--").or_else(|| word.strip_prefix('-')).filter(|name| !name.is_empty())?;
    Some(name.split_once('=').map_or(name, |(name, _)| name))
}

/// Moves the command's flags, including help, to the front. Each takes the following word along, unless that is a flag
/// too.
pub(super) fn reordered(flags: &[Flag], words: &[String]) -> Vec<String> {
    let (mut front, mut rest) = (Vec::new(), Vec::new());
    let mut may_be_value = false;
    for (at, word) in words.iter().enumerate() {
        let name = flag_name(word);
        if name.is_some_and(|name| HELP.contains(&name) || find(flags, name).is_some()) {
            may_be_value = !word.contains('=');
            front.push(word.clone());
        } else if may_be_value {
            may_be_value = false;
            front.push(word.clone());
        } else if word == "--" {
            rest.insert(0, word.clone());
            rest.extend_from_slice(&words[at + 1..]);
            break;
        } else {
            rest.push(word.clone());
        }
    }
    front.extend(rest);
    front
}

/// Refuses a flag that was given by two of its names.
fn check_forms(flags: &[Flag], seen_names: &BTreeSet<&str>) -> Result<(), FlagError> {
    for names in flags.iter().map(|flag| flag.names).chain([HELP]) {
        let mut forms = names.iter().filter(|name| seen_names.contains(*name));
        if let (Some(first), Some(second)) = (forms.next(), forms.next()) {
            return Err(FlagError::TwoForms { first, second });
        }
    }
    Ok(())
}

/// Parses the flags up to the first word that is not a flag.
///
/// # Errors
/// A flag is unknown or invalid. The message is Go's.
pub(super) fn read(flags: &[Flag], has_version: bool, words: &[String]) -> Result<ParsedFlags, FlagError> {
    let mut args = ParsedFlags::default();
    for flag in flags.iter().filter(|flag| !flag.default.is_empty()) {
        args.values.insert(flag.names[0], vec![flag.default.to_owned()]);
    }
    let mut seen_names = BTreeSet::new();
    let mut reader = Reader::new(words);
    while let Some(written) = reader.flag()? {
        let name = written.name;
        seen_names.insert(name);
        if HELP.contains(&name) {
            args.help = true;
            continue;
        }
        if has_version && matches!(name, "version" | "v") {
            args.version = true;
            continue;
        }
        let flag = find(flags, name).ok_or_else(|| written.unknown())?;
        let is_bool = flag.kind == Kind::Bool;
        let value = reader.value(written, is_bool)?;
        let value =
            canonical_value(flag.kind, value).map_err(|reason| written.refused(is_bool, value, &reason.to_string()))?;
        let values = args.values.entry(flag.names[0]).or_default();
        if flag.kind != Kind::Texts {
            values.clear();
        }
        values.push(value);
    }
    check_forms(flags, &seen_names)?;
    args.words = reader.rest().to_vec();
    Ok(args)
}

/// Validates a flag's value, and returns its canonical text.
fn canonical_value(kind: Kind, value: &str) -> Result<String, ValueError> {
    match kind {
        Kind::Text | Kind::Texts => Ok(value.to_owned()),
        Kind::Bool => bool_value(value).map(|value| value.to_string()),
        Kind::Int => int_value(value).map(|value| value.to_string()),
        Kind::Duration => duration_value(value).map(duration_text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FLAGS: &[Flag] = &[
        Flag { names: &["recursive", "r"], kind: Kind::Bool, usage: "", default: "" },
        Flag { names: &["ttl"], kind: Kind::Int, usage: "", default: "0" },
        Flag { names: &["roles"], kind: Kind::Texts, usage: "", default: "" },
    ];

    fn words(line: &str) -> Vec<String> {
        line.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn words_are_put_in_order() {
        for (line, want) in [
            ("a b", "a b"),
            ("a --ttl 5 b", "--ttl 5 a b"),
            ("a --ttl=5 b", "--ttl=5 a b"),
            ("a -r b", "-r b a"),
            ("a -- -r b", "-- a -r b"),
            ("a --ttl -1 b", "--ttl -1 a b"),
            ("a --ttl -- b", "--ttl -- a b"),
            ("a --ttl -r b", "--ttl -r b a"),
            ("a b -h", "-h a b"),
            ("a --nope b", "a --nope b"),
            ("- --ttl 1", "--ttl 1 -"),
        ] {
            assert_eq!(reordered(FLAGS, &words(line)), words(want), "{line}");
        }
    }

    #[test]
    fn flags_are_read_as_go_does() {
        let args = read(FLAGS, true, &words("--ttl 5 -r --roles a --roles=b x --ttl 6")).unwrap();
        assert_eq!((args.int("ttl"), args.is_set("recursive"), args.texts("roles")), (5, true, words("a b")));
        assert_eq!(args.words, words("x --ttl 6"));
        assert_eq!(read(FLAGS, true, &words("-- -r")).unwrap().words, words("-r"));
        for (line, want) in [
            ("--nope", "flag provided but not defined: -nope"),
            ("--ttl", "flag needs an argument: -ttl"),
            ("--ttl x", "invalid value \"x\" for flag -ttl: parse error"),
            ("-r=x", "invalid boolean value \"x\" for -r: parse error"),
            ("---r", "bad flag syntax: ---r"),
            ("-r --recursive", "Cannot use two forms of the same flag: r recursive"),
        ] {
            assert_eq!(read(FLAGS, true, &words(line)).unwrap_err().to_string(), want);
        }
        assert!(read(FLAGS, true, &words("-v")).unwrap().version && read(FLAGS, false, &words("-v")).is_err());
    }
}
