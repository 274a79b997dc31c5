//! `config export`: prints the keys below a prefix in a form from which `config apply` reads the same bytes.

use std::collections::BTreeMap;

use base64::prelude::{BASE64_STANDARD, Engine};
use quorate_go_compat::{counted, is_printable, quote, word};
use serde_json::{Value, json};

use super::{ConfigEntries, is_configuration, read_stored};
use crate::action::pages::with_slash;
use crate::invocation::Invocation;
use quorate_cli_common::failure::Failure;
use quorate_cli_common::print::{Format, write_out};

/// Below this depth, names keep their slashes.
const DEPTH_MAX: usize = 16;
/// YAML needs a `?` before a name of more than 1,024 characters.
const SHORT_NAME_BYTES_MAX: usize = 1_000;

type Tree<'a> = BTreeMap<&'a [u8], Branch<'a>>;

enum Branch<'a> {
    Value(&'a [u8]),
    Map(Tree<'a>),
}

/// `config export`
pub(crate) async fn export(mut invocation: Invocation) -> Result<(), Failure> {
    let [prefix] = invocation.exact_arguments("config export takes a prefix of keys")?;
    let prefix = word::bytes(&with_slash(&prefix));
    if !matches!(invocation.values.text("format"), "yaml" | "json" | "consul") {
        return Err(Failure::arguments("--format is yaml, json or consul"));
    }

    let (mut client, printer) = invocation.client().await?;
    let (keys, leased): (Vec<_>, Vec<_>) =
        read_stored(&mut client, &prefix).await?.0.into_iter().partition(is_configuration);
    if !leased.is_empty() {
        eprintln!("Skipped because they have leases: {}.", counted(leased.len() as u64, "key"));
    }
    if keys.is_empty() {
        return Err(Failure::failed(format!("there is no configuration below {}", quote(&prefix))));
    }

    let settings = keys.into_iter().map(|kv| (kv.key[prefix.len()..].to_vec(), kv.value)).collect();
    let format =
        invocation.values.given("format").unwrap_or(if printer.format == Format::Json { "json" } else { "yaml" });
    write_out(document(&settings, &prefix, format).map_err(Failure::failed)?.as_bytes())
}

pub(super) fn document(settings: &ConfigEntries, prefix: &[u8], format: &str) -> Result<String, String> {
    let tree = || nest(&settings.iter().map(|(name, value)| (&name[..], &value[..])).collect(), 0);
    let for_consul = |(name, value): (&Vec<u8>, _)| {
        Ok(json!({ "key": text(&[prefix, name].concat(), name)?, "flags": 0, "value": BASE64_STANDARD.encode(value) }))
    };

    let json = match format {
        "json" => to_json(&tree())?,
        "consul" => settings.iter().map(for_consul).collect::<Result<_, String>>()?,
        _ => return Ok(to_yaml(&tree(), "")),
    };
    Ok(format!("{json:#}\n"))
}

/// Groups names by their first part. If that part is a name itself, the longer names stay whole.
fn nest<'a>(settings: &BTreeMap<&'a [u8], &'a [u8]>, depth: usize) -> Tree<'a> {
    let mut tree = Tree::new();
    let mut groups: BTreeMap<_, BTreeMap<_, _>> = BTreeMap::new();
    for (&name, &value) in settings {
        match name.iter().position(|&byte| byte == b'/') {
            Some(slash) if depth < DEPTH_MAX && !settings.contains_key(&name[..slash]) => {
                groups.entry(&name[..slash]).or_default().insert(&name[slash + 1..], value);
            }
            _ => drop(tree.insert(name, Branch::Value(value))),
        }
    }

    tree.extend(groups.iter().map(|(&name, below)| (name, Branch::Map(nest(below, depth + 1)))));
    tree
}

fn to_json(tree: &Tree<'_>) -> Result<Value, String> {
    let fields = tree.iter().map(|(name, branch)| match branch {
        Branch::Value(value) => Ok((text(name, name)?, text(value, name)?.into())),
        Branch::Map(below) => Ok((text(name, name)?, to_json(below)?)),
    });
    fields.collect()
}

fn text<'a>(bytes: &'a [u8], name: &[u8]) -> Result<&'a str, String> {
    str::from_utf8(bytes).map_err(|_| format!("JSON cannot hold the bytes of {}; use --format=yaml", quote(name)))
}

fn to_yaml(tree: &Tree<'_>, indent: &str) -> String {
    let deeper = format!("{indent}  ");
    let entries = tree.iter().map(|(name, branch)| {
        let name = scalar(name);
        let name = if name.len() > SHORT_NAME_BYTES_MAX { format!("? {name}\n{indent}") } else { name };
        match branch {
            Branch::Value(value) => {
                format!("{indent}{name}: {}\n", block(value, &deeper).unwrap_or_else(|| scalar(value)))
            }
            Branch::Map(below) => format!("{indent}{name}:\n{}", to_yaml(below, &deeper)),
        }
    });
    entries.collect()
}

/// Returns a value on one line. It has quotes wherever another tool would change its spelling, as with `010` or `no`.
fn scalar(bytes: &[u8]) -> String {
    let Ok(text) = str::from_utf8(bytes) else { return format!("!!binary {}", BASE64_STANDARD.encode(bytes)) };

    let is_number = text.parse::<i32>().is_ok_and(|number| number.to_string() == text);
    let is_word = text.starts_with(|first: char| first.is_ascii_alphabetic() || first == '/')
        && !text.starts_with("//")
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/._-".contains(&byte));
    let is_keyword = "true false yes no y n on off null".split(' ').any(|keyword| text.eq_ignore_ascii_case(keyword));

    // For UTF-8, each of Go's escapes means the same in YAML.
    if is_number || is_word && !is_keyword || matches!(text, "true" | "false") { text.to_owned() } else { quote(bytes) }
}

/// Returns a text of several lines as a literal block, if that keeps its bytes even in an editor that trims lines.
fn block(bytes: &[u8], indent: &str) -> Option<String> {
    let text = str::from_utf8(bytes).ok()?;
    let (head, body) = text.strip_suffix('\n').map_or(("|-", text), |body| ("|", body));
    let is_plain = |line: &str| line.chars().all(is_printable) && !line.ends_with(' ');
    if !(body.contains('\n') && body.trim() == body && body.split('\n').all(is_plain)) {
        return None;
    }

    let lines = body.split('\n').map(|line| format!("\n{}{line}", if line.is_empty() { "" } else { indent }));
    Some(head.to_owned() + &lines.collect::<String>())
}
