//! Checks one value by the kind of its flag, wherever it was given: on the command line, in a variable or in a file.

use super::features::Features;
use super::table::{Flag, Kind};
use quorate_go_compat::go_flags::{bool_value, duration_value, int_value, uint_value};
use quorate_go_compat::{parse_uint, quote, urls};
use quorate_net::access::browser::Origins;

/// Quotes a value for an error message, as Go does.
pub(super) fn quoted(text: &str) -> String {
    quote(text.as_bytes())
}

/// Checks that a text is a valid value for the flag's kind. An error has Go's text.
pub(crate) fn check(flag: &Flag, text: &str) -> Result<(), String> {
    match flag.kind {
        Kind::Text if flag.name == "feature-gates" => Features::parse(text).map(|_| ()),
        Kind::Text if flag.name == "cors" => Origins::parse(text).map(drop),
        Kind::Text => Ok(()),
        Kind::Bool => bool_value(text).map(drop).map_err(String::from),
        Kind::Int => int_value(text).map(drop).map_err(String::from),
        Kind::Uint => uint_value(text).map(drop).map_err(String::from),
        // etcd parses this kind itself, so the error has the full text of `strconv`.
        Kind::Uint32 => match parse_uint(text, 0)? {
            0..=0xffff_ffff => Ok(()),
            _ => Err(format!("strconv.ParseUint: parsing {}: value out of range", quoted(text))),
        },
        Kind::Duration if text.is_empty() && flag.default.is_empty() => Ok(()),
        Kind::Duration => duration_value(text).map(drop).map_err(String::from),
        Kind::Urls if text.is_empty() => Ok(()),
        Kind::Urls => urls::parse_list(text).map(|_| ()),
        Kind::Choice(choices) if choices.contains(&text) => Ok(()),
        Kind::Choice(choices) if flag.name == "v2-deprecation" => {
            let unknown = text.split(',').find(|stage| !choices.contains(stage));
            unknown.map_or(Ok(()), |stage| Err(format!("invalid value {}", quoted(stage))))
        }
        Kind::Choice(choices) if flag.name == "log-level" => {
            let level = text.to_ascii_lowercase();
            let known = text.is_empty() || level == "warning" || choices.contains(&level.as_str());
            if known { Ok(()) } else { Err(format!("unrecognized level: {}", quoted(text))) }
        }
        Kind::Choice(_) => Err("invalid value".to_owned()),
    }
}
