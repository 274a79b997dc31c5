//! Builds the value of an instance's key from the arguments of `register`.

use quorate_dns::instance::{Instance, Malformed, TAGS_MAX, is_tag};
use quorate_go_compat::flags::Values;
use quorate_go_compat::word;
use serde_json::{Map, Value, json};

use quorate_cli_common::failure::Failure;
use quorate_cli_common::notice;

pub(super) fn read(values: &Values, address: &str) -> Result<Value, Failure> {
    let (tags, metadata) = (tags(values)?, metadata(values)?);
    let mut value =
        json!({ "Op": 0, "Addr": address, "Metadata": Some(&metadata).filter(|fields| !fields.is_empty()) });
    if !(tags.is_empty() && metadata.is_empty()) {
        value["Tags"] = tags.into();
    }

    match Instance::parse(value.to_string().as_bytes()) {
        Ok(_) => {}
        Err(Malformed::Wildcard) => {
            return Err(Failure::arguments(format!(
                "{address:?} is an address to listen on; give the one at which clients reach this machine"
            )));
        }
        Err(Malformed::TooLarge) => {
            return Err(Failure::arguments("the address, --tag and --meta have more than 64 KiB"));
        }
        Err(Malformed::Address | Malformed::Form) => {
            notice::warn(format!(
                "{address:?} is not HOST or HOST:PORT, so DNS and templates will leave this instance out"
            ));
        }
    }
    Ok(value)
}

/// Reads the flags `--tag`.
pub(crate) fn tags(values: &Values) -> Result<Vec<String>, Failure> {
    let mut tags = Vec::new();
    for tag in values.each("tag").flat_map(|list| list.split(',')).map(str::to_owned) {
        if !is_tag(&tag) {
            return Err(Failure::arguments(format!(
                "--tag needs 1 to 253 letters, digits or any of -_.:/=, not {tag:?}; --meta takes any text"
            )));
        }
        if !tags.contains(&tag) {
            tags.push(tag);
        }
    }

    if tags.len() > TAGS_MAX {
        return Err(Failure::arguments(format!("an instance has at most {TAGS_MAX} tags")));
    }
    Ok(tags)
}

fn metadata(values: &Values) -> Result<Map<String, Value>, Failure> {
    let mut metadata = Map::new();
    for pair in values.each("meta") {
        let Some((name, text)) = pair.split_once('=').filter(|(name, _)| !name.is_empty() && word::is_text(pair))
        else {
            return Err(Failure::arguments(format!("--meta needs NAME=TEXT in UTF-8, not {pair:?}")));
        };
        if metadata.insert(name.to_owned(), text.into()).is_some() {
            return Err(Failure::arguments(format!("--meta names {name:?} twice")));
        }
    }
    Ok(metadata)
}
