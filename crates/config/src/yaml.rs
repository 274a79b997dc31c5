//! A YAML document as etcd's library reads it: UTF-8 or UTF-16, and with merge keys.

use serde::de::{Deserialize, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_yaml_ng::{Mapping, Value};
use std::collections::HashSet;
use std::fmt;

const MERGE_KEY: &str = "<<";

/// The first document of a file.
pub(super) fn read(bytes: &[u8]) -> Result<Value, String> {
    let text = quorate_go_compat::saved::text(bytes).map_err(|error| error.to_string())?;
    if let Some(name) = ambiguous_anchor(&text) {
        return Err(format!("the anchor &{name} is defined twice: give each anchor a name of its own"));
    }

    let document = serde_yaml_ng::Deserializer::from_str(&text).next();
    document.map_or(Ok(Value::Null), |document| {
        Merged::deserialize(document).map(|merged| merged.0).map_err(|error| error.to_string())
    })
}

/// An anchor that is defined again before another definition. The library gives its aliases the value of that later anchor.
fn ambiguous_anchor(text: &str) -> Option<&str> {
    let lines =
        text.lines().map(|line| line.split([' ', '\t', '[', '{', ',']).take_while(|word| !word.starts_with('#')));
    let names: Vec<&str> = lines.flatten().filter_map(|word| word.strip_prefix('&')).collect();
    let (_, earlier) = names.split_last()?;

    let mut seen = HashSet::new();
    earlier.iter().copied().find(|name| !seen.insert(*name) && !name.is_empty() && text.contains(&format!("*{name}")))
}

/// A value without merge keys.
struct Merged(Value);

impl<'de> Deserialize<'de> for Merged {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Merging).map(Self)
    }
}

struct Merging;

macro_rules! scalars {
    ($($visit:ident: $kind:ty),*) => {
        $(fn $visit<E: Error>(self, value: $kind) -> Result<Value, E> {
            Ok(value.into())
        })*
    };
}

impl<'de> Visitor<'de> for Merging {
    type Value = Value;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a value without a tag")
    }

    scalars!(visit_bool: bool, visit_i64: i64, visit_u64: u64, visit_f64: f64, visit_str: &str);

    fn visit_unit<E: Error>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_none<E: Error>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        std::iter::from_fn(|| items.next_element().transpose()).map(|item| item.map(|Merged(value)| value)).collect()
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Value, A::Error> {
        let (mut map, mut own_keys) = (Mapping::new(), Mapping::new());
        while let Some((Merged(key), Merged(value))) = entries.next_entry()? {
            if key != MERGE_KEY {
                if own_keys.insert(key.clone(), Value::Null).is_some() {
                    return Err(A::Error::custom(format!(
                        "duplicate entry with key {:?}",
                        key.as_str().unwrap_or_default()
                    )));
                }
                map.insert(key, value);
                continue;
            }

            // A merge overrides the keys above it, as in etcd. Of several maps, the first one wins.
            let sources = if let Value::Sequence(sources) = value { sources } else { vec![value] };
            for source in sources.into_iter().rev() {
                let Value::Mapping(source) = source else {
                    return Err(A::Error::custom("map merge requires map or sequence of maps as the value"));
                };
                map.extend(source);
            }
        }
        Ok(Value::Mapping(map))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(text: &str, key: &str) -> Value {
        read(text.as_bytes()).unwrap()[key].clone()
    }

    #[test]
    fn merged_keys_count_at_the_place_of_the_merge() {
        let shared = "a: &a {x: 1, y: 1}\nb: &b {<<: *a, x: 2, z: 2}\n";
        for (rest, key, expected) in [
            ("<<: *b", "y", 1),
            ("<<: *b", "x", 2),
            ("<<: [*a, *b]", "x", 1),
            ("<<: *a\nx: 3", "x", 3),
            ("x: 3\n<<: *a", "x", 1),
            ("<<: *b\n<<: *a", "z", 2),
        ] {
            assert_eq!(value(&format!("{shared}{rest}"), key), expected, "{rest}");
        }
        assert!(read(b"x: 3\nx: 4").unwrap_err().contains("duplicate"));
        assert!(read(b"<<: text").unwrap_err().contains("map merge"));
    }

    #[test]
    fn an_alias_never_gets_the_value_of_another_anchor() {
        assert!(read(b"a: &x 1\nb: &x 2\nc: &y 3\nd: *x").unwrap_err().contains("&x is defined twice"));
        assert_eq!(value("a: &x 1\nb: &x 2\nd: *x", "d"), 2);
        assert_eq!(value("# a: &x 1\nb: &x 2\nc: &y 3\nd: *x", "d"), 2);
    }

    #[test]
    fn utf_16_is_read_in_both_orders() {
        for unit in [u16::to_le_bytes, u16::to_be_bytes] {
            let bytes: Vec<u8> = "\u{feff}name: b\u{fc}ro\r\n".encode_utf16().flat_map(unit).collect();
            assert_eq!(read(&bytes).unwrap()["name"], "b\u{fc}ro");
            assert!(read(&bytes[..bytes.len() - 1]).is_err());
        }
    }
}
