//! Reads the output of `consul kv export`: a list of whole keys with values in base64.

use quorate_go_compat::quote;

use super::tree::{Content, Fields, Flaw, Node, from_base64};
use crate::action::config::Settings;

/// Keys that begin with `prefix` keep their place. If none does, all go below it, as with `consul kv import -prefix`.
pub(super) fn read(entries: &[Node], prefix: &[u8]) -> Result<Settings, Flaw> {
    let mut fields = Fields::default();
    let mut first_is_below = None;
    for entry in entries {
        let field = |name: &str| match &entry.content {
            Content::Map(fields) => fields.0.get(name.as_bytes()).and_then(|node| Some((node.scalar()?, node))),
            _ => None,
        };

        // Without `flags`, this may be another tool's list, whose values only look like base64.
        let (Some((key, &Node { line, .. })), Some((flags, _)), Some((text, value))) =
            (field("key"), field("flags"), field("value"))
        else {
            return Err(Flaw::new(
                entry.line,
                "a list at the top must be the output of `consul kv export`, with key, flags and value; give other lists a name",
            ));
        };
        if flags != "0" {
            eprintln!("The flags of {} are left out, since keys have none.", quote(key));
        }

        // Consul drops the slash with which the keys of confd begin.
        let below = key.strip_prefix(prefix).or_else(|| key.strip_prefix(prefix.strip_prefix(b"/")?));
        if *first_is_below.get_or_insert(below.is_some()) != below.is_some() {
            return Err(Flaw::new(
                line,
                format!(
                    "some keys begin with {} and others do not. Export only that prefix, or add --strip='' to put all below it",
                    quote(prefix)
                ),
            ));
        }

        let value =
            if matches!(value.content, Content::Null) { Default::default() } else { from_base64(text, value.line)? };
        fields.add(key.slice_ref(below.unwrap_or(key)), Node::new(line, Content::Scalar(value))?)?;
    }
    Ok(fields.into_settings())
}
