//! Defines flags, and parses their values from the words of a command line.
//!
//! This module does not know which command a flag belongs to. Invariant: a value in [`Values`] has passed its flag's check, so
//! reading it cannot fail.

use crate::secrets::HIDDEN;
use crate::{parse_bool, parse_duration, parse_int, parse_list, parse_uint, quote, word};
use std::collections::BTreeMap;
use std::time::Duration;

/// The type of a flag's value. The help text shows it too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// `true` or `false`; the bare flag means `true`.
    Bool,
    /// A signed 64-bit number.
    Int,
    /// A 64-bit number that is not negative.
    Uint,
    /// The same, where etcd's help says `uint32`.
    Uint32,
    /// Any text.
    Text,
    /// A list of texts, separated by commas; given twice, the lists are joined.
    Texts,
    /// A span of time such as `5s`.
    Duration,
}

/// What a shell may offer for a flag's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hint {
    /// Nothing: it can be anything.
    Anything,
    /// Names of files.
    File,
    /// These words.
    OneOf(&'static [&'static str]),
}

/// One flag of a command.
#[derive(Clone, Copy, Debug)]
pub struct Flag {
    /// The name, without the two dashes.
    pub name: &'static str,
    /// The letter behind a single dash.
    pub shorthand: Option<char>,
    pub kind: Kind,
    /// The value of a flag that was not given, in the form of the command line; empty stands for the kind's zero.
    pub default: &'static str,
    /// What it does, for the help text.
    pub help: &'static str,
    /// What a shell may offer for its value.
    pub hint: Hint,
}

impl Flag {
    /// A flag without a shorthand whose default is the zero of its kind.
    pub const fn new(name: &'static str, kind: Kind, help: &'static str) -> Self {
        Self { name, shorthand: None, kind, default: "", help, hint: Hint::Anything }
    }

    /// The same flag with what a shell may offer for its value.
    pub const fn with_hint(mut self, hint: Hint) -> Self {
        self.hint = hint;
        self
    }

    /// The same flag with a default value.
    pub const fn or(mut self, default: &'static str) -> Self {
        self.default = default;
        self
    }

    /// The same flag with a one-letter form.
    pub const fn short(mut self, shorthand: char) -> Self {
        self.shorthand = Some(shorthand);
        self
    }

    /// Checks a value.
    ///
    /// # Errors
    /// Go's text for what is wrong with it.
    pub fn check(&self, value: &str) -> Result<(), String> {
        match self.kind {
            Kind::Bool => parse_bool(value).map(drop),
            Kind::Int => parse_int(value, 0).map(drop),
            Kind::Uint | Kind::Uint32 => parse_uint(value, 0).map(drop),
            Kind::Duration => parse_duration(value).map(drop),
            Kind::Texts => parse_list(value).map(drop),
            Kind::Text => Ok(()),
        }
    }
}

/// Every command takes this flag.
const HELP: &Flag = &Flag::new("help", Kind::Bool, "").short('h');

/// Why a command line could not be parsed.
#[derive(Debug, PartialEq, Eq)]
pub enum ParseError {
    /// `--help` or `-h` was given.
    Help,
    /// The text to show.
    Message(String),
}

/// The parsed flags and arguments of one command.
#[derive(Debug, Default)]
pub struct Values {
    given: BTreeMap<&'static str, String>,
    /// Every value on the command line, with its flag's name, in order.
    occurrences: Vec<(&'static str, String)>,
    defaults: BTreeMap<&'static str, &'static str>,
    /// The positional arguments.
    pub words: Vec<String>,
    /// How many of the words stood before a `--`, if there was one.
    pub words_before_dashes: Option<usize>,
    /// The flags that the command has from those above it.
    pub inherited: Vec<&'static Flag>,
    /// The name by which the program was invoked.
    pub program: String,
}

impl Values {
    /// Reads words and flags in any order; `--` ends the flags.
    ///
    /// # Errors
    /// The first flag that is unknown, lacks its value, or has one that is not of its kind.
    pub fn read(flags: &[&'static Flag], arguments: &[String]) -> Result<Self, ParseError> {
        let mut values =
            Self { defaults: flags.iter().map(|flag| (flag.name, flag.default)).collect(), ..Self::default() };
        let flags = &[flags, &[HELP]].concat();
        let mut rest = arguments.iter();
        let mut help = false;
        while let Some(argument) = rest.next() {
            if argument == "--" {
                values.words_before_dashes = Some(values.words.len());
                values.words.extend(rest.cloned());
                break;
            } else if let Some(long) = argument.strip_prefix("--") {
                values.read_long(flags, argument, long, &mut rest)?;
            } else if argument.len() > 1 && argument.starts_with('-') {
                values.read_short(flags, argument, &mut rest)?;
            } else {
                values.words.push(argument.clone());
            }
            help |= values.given.remove(HELP.name).is_some_and(|value| parse_bool(&value) == Ok(true));
        }
        if help { Err(ParseError::Help) } else { Ok(values) }
    }

    fn read_long<'words>(
        &mut self,
        flags: &[&'static Flag],
        argument: &str,
        long: &str,
        rest: &mut impl Iterator<Item = &'words String>,
    ) -> Result<(), ParseError> {
        let (name, value) = match long.split_once('=') {
            Some((name, value)) => (name, Some(value.to_owned())),
            None => (long, None),
        };
        if name.is_empty() || name.starts_with('-') {
            return Err(ParseError::Message(format!("bad flag syntax: {argument}")));
        }
        let Some(flag) = flags.iter().find(|flag| flag.name == name) else {
            return Err(ParseError::Message(format!("unknown flag: --{name}")));
        };
        let value = match (value, flag.kind) {
            (Some(value), _) => value,
            (None, Kind::Bool) => "true".to_owned(),
            (None, _) => match rest.next() {
                Some(value) => value.clone(),
                None => return Err(ParseError::Message(format!("flag needs an argument: --{name}"))),
            },
        };
        self.set(flag, value)
    }

    fn read_short<'words>(
        &mut self,
        flags: &[&'static Flag],
        argument: &str,
        rest: &mut impl Iterator<Item = &'words String>,
    ) -> Result<(), ParseError> {
        let mut letters = &argument[1..];
        while let Some(letter) = letters.chars().next() {
            let after = &letters[letter.len_utf8()..];
            let Some(flag) = flags.iter().find(|flag| flag.shorthand == Some(letter)) else {
                // Other tools take `-pSECRET` and `-uNAME:SECRET`.
                let is_long_flag = flags.iter().any(|flag| letters.split('=').next() == Some(flag.name));
                let after = if "pPu".contains(letter) && !after.is_empty() && !is_long_flag { HIDDEN } else { after };
                return Err(ParseError::Message(format!("unknown shorthand flag: '{letter}' in -{letter}{after}")));
            };
            if let Some(value) = after.strip_prefix('=').filter(|value| !value.is_empty()) {
                return self.set(flag, value.to_owned());
            }
            if flag.kind != Kind::Bool {
                let value = if !after.is_empty() {
                    after.to_owned()
                } else if let Some(value) = rest.next() {
                    value.clone()
                } else {
                    return Err(ParseError::Message(format!("flag needs an argument: '{letter}' in -{letters}")));
                };
                return self.set(flag, value);
            }
            self.set(flag, "true".to_owned())?;
            letters = after;
        }
        Ok(())
    }

    fn set(&mut self, flag: &'static Flag, value: String) -> Result<(), ParseError> {
        flag.check(&value).map_err(|reason| {
            let shorthand = flag.shorthand.map(|letter| format!("-{letter}, ")).unwrap_or_default();
            let value = quote(&word::bytes(&value));
            ParseError::Message(format!("invalid argument {value} for \"{shorthand}--{}\" flag: {reason}", flag.name))
        })?;
        self.occurrences.push((flag.name, value.clone()));
        let joined = match (flag.kind, self.given.get(flag.name)) {
            (Kind::Texts, Some(earlier)) => format!("{earlier},{value}"),
            _ => value,
        };
        self.given.insert(flag.name, joined);
        Ok(())
    }

    /// Sets a flag from an environment variable. An invalid value is ignored.
    pub fn set_from_environment(&mut self, flag: &'static Flag, value: &str) {
        if flag.check(value).is_ok() {
            self.given.insert(flag.name, value.to_owned());
        }
    }

    /// Whether the flag was given.
    pub fn is_given(&self, name: &str) -> bool {
        self.given.contains_key(name)
    }

    /// The text of a flag's value, or of its default.
    pub fn text(&self, name: &str) -> &str {
        match (self.given.get(name), self.defaults.get(name)) {
            (Some(given), _) => given,
            (None, Some(default)) => default,
            (None, None) => panic!("flag {name} is read by a command that does not define it"),
        }
    }

    /// The text of a flag's value, if it was given.
    pub fn given(&self, name: &str) -> Option<&str> {
        self.given.get(name).map(String::as_str)
    }

    /// Every value of a flag that may be given several times.
    pub fn each<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.occurrences.iter().filter(move |(of, _)| *of == name).map(|(_, value)| value.as_str())
    }

    /// The value of a boolean flag.
    pub fn is_set(&self, name: &str) -> bool {
        let text = self.text(name);
        !text.is_empty() && parse_bool(text).expect("checked when it was read")
    }

    /// The value of a number flag.
    pub fn int(&self, name: &str) -> i64 {
        match self.text(name) {
            "" => 0,
            text => parse_int(text, 0).expect("checked when it was read"),
        }
    }

    /// The value of a number flag that is never negative.
    pub fn uint(&self, name: &str) -> u64 {
        match self.text(name) {
            "" => 0,
            text => parse_uint(text, 0).expect("checked when it was read"),
        }
    }

    /// The value of a duration flag.
    pub fn duration(&self, name: &str) -> Duration {
        match self.text(name) {
            "" => Duration::ZERO,
            text => parse_duration(text).expect("checked when it was read"),
        }
    }

    /// The value of a flag of the kind [`Kind::Texts`]; an empty text is an empty list.
    pub fn list(&self, name: &str) -> Vec<String> {
        match self.text(name) {
            "" => Vec::new(),
            text => parse_list(text).expect("checked when it was read"),
        }
    }

    /// Splits a flag's value at its commas. An empty value is an empty list.
    pub fn texts(&self, name: &str) -> Vec<String> {
        match self.text(name) {
            "" => Vec::new(),
            text => text.split(',').map(str::to_owned).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    static WRITE_OUT: Flag = Flag::new("write-out", Kind::Text, "").short('w').or("simple");
    static HEX: Flag = Flag::new("hex", Kind::Bool, "");
    static LIMIT: Flag = Flag::new("limit", Kind::Int, "");
    static LISTEN: Flag = Flag::new("listen", Kind::Bool, "").short('l');
    static MAX: Flag = Flag::new("max", Kind::Uint, "").or("128");
    static ENDPOINTS: Flag = Flag::new("endpoints", Kind::Texts, "");

    fn read(line: &str) -> Result<Values, ParseError> {
        let arguments: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        Values::read(&[&WRITE_OUT, &HEX, &LIMIT, &LISTEN, &ENDPOINTS, &MAX], &arguments)
    }

    fn fault(line: &str) -> String {
        match read(line) {
            Err(ParseError::Message(message)) => message,
            other => panic!("{line}: {other:?}"),
        }
    }

    #[test]
    fn every_form_of_a_flag_says_the_same() {
        for line in
            ["a -w json", "-wjson a", "a -w=json", "--write-out json a", "a --write-out=json", "-w x a -lw json"]
        {
            let values = read(line).expect(line);
            assert_eq!((values.text("write-out"), values.words.as_slice()), ("json", ["a".to_owned()].as_slice()));
        }
        let values = read("--hex=false --limit 0x10 --endpoints a,b x --endpoints c").expect("valid");
        assert!(!values.is_set("hex") && values.is_given("hex") && !values.is_given("listen"));
        assert_eq!((values.int("limit"), values.uint("max")), (16, 128));
        assert_eq!(values.list("endpoints"), ["a", "b", "c"]);
    }

    #[test]
    fn dashes_end_the_flags() {
        let values = read("a -l -- b --hex -- c").expect("valid");
        assert_eq!(values.words, ["a", "b", "--hex", "--", "c"]);
        assert_eq!(values.words_before_dashes, Some(1));
        assert_eq!(read("a -").expect("valid").words, ["a", "-"]);
    }

    #[test]
    fn faults_read_like_etcdctls() {
        assert_eq!(fault("--bogus x"), "unknown flag: --bogus");
        assert_eq!(fault("-lc x"), "unknown shorthand flag: 'c' in -c");
        assert_eq!(fault("a -w"), "flag needs an argument: 'w' in -w");
        assert_eq!(fault("a --limit"), "flag needs an argument: --limit");
        assert_eq!(fault("---x"), "bad flag syntax: ---x");
        assert_eq!(
            fault("--limit="),
            "invalid argument \"\" for \"--limit\" flag: strconv.ParseInt: parsing \"\": invalid syntax"
        );
        let negative = "invalid argument \"-1\" for \"--max\" flag: strconv.ParseUint: parsing \"-1\": invalid syntax";
        assert_eq!(fault("--max -1"), negative);
        assert_eq!(
            fault("-l=7"),
            "invalid argument \"7\" for \"-l, --listen\" flag: strconv.ParseBool: parsing \"7\": invalid syntax"
        );
        assert_eq!(read("a -h").map(|_| ()), Err(ParseError::Help));
        assert_eq!(read("a -hw json").map(|_| ()), Err(ParseError::Help));
        assert_eq!(fault("a -hw"), "flag needs an argument: 'w' in -w");
        assert!(read("a --help=false").is_ok());
    }
}
