//! Reads configuration from a directory, or from a file in YAML, JSON or the format of `consul kv export`.
//!
//! `--prune` deletes what a source lacks. So a source is read whole or not at all, and one without settings is an
//! error.

mod consul;
mod directory;
mod flat;
#[cfg(test)]
mod tests;

use std::io;
use std::path::{Path, PathBuf};

use quorate_go_compat::flags::Values;
use quorate_go_compat::{escape, io_text, quote, user_file, word};
use quorate_yaml::{Content, Dialect, Error as ParseError, Node};
use serde::de::IgnoredAny;

use super::ConfigEntries;
use crate::action::pages;

/// The content of a source.
#[derive(Default)]
pub(super) struct Source {
    pub(super) settings: ConfigEntries,
    /// The files and directories that were not read.
    skipped: Vec<Vec<u8>>,
}

impl Source {
    /// Reads the source that a word names, for the keys below `prefix`.
    pub(super) fn read(name: &str, prefix: &[u8], values: &Values) -> Result<Self, String> {
        let path = PathBuf::from(word::os_string(name));
        let strip = values.given("strip").map(|strip| word::bytes(&pages::with_slash(strip)));

        let mut source = if name != "-" && path.is_dir() {
            directory::read(&path, values.is_set("trim"))?
        } else {
            let bytes = if name == "-" { user_file::read_stream(io::stdin()) } else { user_file::read_bytes(&path) };
            let bytes = bytes.map_err(|error| read_error_text(&path, &error))?;

            let extension = path.extension().unwrap_or_default().to_string_lossy().to_ascii_lowercase();
            let settings = parse(&bytes, &extension, if strip.is_some() { b"" } else { prefix });
            Self {
                settings: settings.map_err(|error| format!("{}, {error}", display_path(&path)))?,
                skipped: Vec::new(),
            }
        };

        if let Some(strip) = strip {
            source = source.without(&strip).map_err(|reason| format!("{}: {reason}", display_path(&path)))?;
        }
        Ok(source)
    }

    /// Returns whether a setting may be in a part of the source that was not read.
    pub(super) fn has_skipped(&self, name: &[u8]) -> bool {
        self.skipped.iter().any(|path| matches!(name.strip_prefix(&path[..]), Some([] | [b'/', ..])))
    }

    fn without(self, start: &[u8]) -> Result<Self, String> {
        let rest = |name: &Vec<u8>| name.strip_prefix(start).map(<[u8]>::to_vec);
        let settings = self.settings.into_iter().map(|(name, value)| match rest(&name) {
            Some(rest) => Ok((rest, value)),
            None => Err(format!("{} does not begin with --strip={}", quote(&name), quote(start))),
        });
        Ok(Self {
            settings: settings.collect::<Result<_, _>>()?,
            skipped: self.skipped.iter().filter_map(rest).collect(),
        })
    }
}

/// Fails if a text is not JSON, repeats a name in an object, or exceeds the bounds of a source.
pub(crate) fn check_json(text: &str) -> Result<(), String> {
    read_json(text).map(drop).map_err(|error| error.to_string())
}

/// Reads a file as JSON if its `extension` says so or it begins as JSON, and else as YAML. A second attempt with YAML would turn the
/// mistakes of a JSON file into settings.
fn parse(bytes: &[u8], extension: &str, prefix: &[u8]) -> Result<ConfigEntries, ParseError> {
    let text =
        user_file::text(bytes).map_err(|error| ParseError::new(error.line, format!("{error}; save it as UTF-8")))?;

    let empty = || ParseError::new(1, "the file is empty, or has no settings. To delete all keys, use `del --prefix`");
    let is_json = matches!(extension, "json" | "json5" | "jsonc") || begins_as_json(&text);
    let root = if is_json && !text.trim().is_empty() { read_json(&text)? } else { read_yaml(&text)? };
    let root = root.ok_or_else(empty)?;

    let settings = match &root.content {
        Content::Map(fields) => flat::flatten(fields, !prefix.is_empty())?,
        Content::List(entries) => consul::read(entries, prefix)?,
        Content::Plain(_) | Content::Text(_) => {
            return Err(ParseError::new(
                root.line,
                "the file holds a single string, but needs entries like `name: value`",
            ));
        }
    };
    let has_only_directory_keys =
        settings.iter().all(|(name, value)| value.is_empty() && matches!(name[..], [] | [.., b'/']));
    if has_only_directory_keys { Err(empty()) } else { Ok(settings) }
}

fn read_yaml(text: &str) -> Result<Option<Node>, ParseError> {
    let document = quorate_yaml::read(text, Dialect::Standard)?;
    document.ensure_is_alone()?;
    match document.repeats.first() {
        Some(repeat) => Err(flat::set_twice(&repeat.key, [repeat.earlier_line, repeat.line])),
        None => Ok(document.root),
    }
}

/// Checks the syntax of JSON, and then reads it as the YAML that it also is, which keeps its lines and the spelling of its numbers.
fn read_json(text: &str) -> Result<Option<Node>, ParseError> {
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    serde_json::from_str::<IgnoredAny>(&text).map_err(|error| {
        let hint = ". JSON needs texts in double quotes, and has no comments, no fences of Markdown and no comma before } or ]";
        ParseError::new(error.line(), format!("{error}{}", if error.is_syntax() { hint } else { "" }))
    })?;

    // A string of JSON may hold these characters as they are, but YAML needs escapes for them.
    let mut escaped = String::with_capacity(text.len());
    for letter in text.chars() {
        match letter {
            '\u{7f}'..='\u{9f}' | '\u{fffe}' | '\u{ffff}' => escaped += &format!("\\u{:04x}", u32::from(letter)),
            _ => escaped.push(letter),
        }
    }
    read_yaml(&escaped)
}

/// Returns whether a text begins with brackets or braces and then a quote.
fn begins_as_json(text: &str) -> bool {
    let rest = text.trim_start_matches(|letter: char| letter.is_whitespace() || matches!(letter, '{' | '['));
    rest.starts_with('"') && !text.trim_start().starts_with('"')
}

fn read_error_text(path: &Path, error: &io::Error) -> String {
    format!("cannot read {}: {}", display_path(path), io_text::reason(error))
}

fn display_path(path: &Path) -> String {
    if path == Path::new("-") { "the standard input".to_owned() } else { escape(path.as_os_str().as_encoded_bytes()) }
}
