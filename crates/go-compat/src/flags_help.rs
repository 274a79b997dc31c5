//! The list of flags in a help text, as Go's `pflag` lays it out.

use crate::flags::{Flag, Kind};

/// The lines that explain flags, sorted by name; `help_for` adds the help flag of that command.
pub fn flags_help(flags: &[&Flag], help_for: &str) -> String {
    let mut lines: Vec<(&str, String, String)> =
        flags.iter().map(|flag| (flag.name, flag_start(flag), explanation(flag))).collect();
    if !help_for.is_empty() {
        lines.push(("help", "  -h, --help".to_owned(), format!("help for {help_for}")));
    }
    lines.sort_by_key(|(name, _, _)| *name);
    let width = lines.iter().map(|(_, start, _)| start.len()).max().unwrap_or(0);
    lines.iter().map(|(_, start, explanation)| format!("{start:width$}   {explanation}\n")).collect()
}

fn flag_start(flag: &Flag) -> String {
    let shorthand = flag.shorthand.map_or_else(|| "    ".to_owned(), |letter| format!("-{letter}, "));
    let kind = match flag.kind {
        Kind::Bool => "",
        Kind::Int => " int",
        Kind::Uint => " uint",
        Kind::Uint32 => " uint32",
        Kind::Text => " string",
        Kind::Texts => " strings",
        Kind::Duration => " duration",
    };
    format!("  {shorthand}--{}{kind}", flag.name)
}

fn explanation(flag: &Flag) -> String {
    let default = match (flag.default, flag.kind) {
        ("", _) => String::new(),
        (default, Kind::Text) => format!(" (default \"{default}\")"),
        (default, Kind::Texts) => format!(" (default [{default}])"),
        (default, _) => format!(" (default {default})"),
    };
    format!("{}{default}", flag.help)
}
