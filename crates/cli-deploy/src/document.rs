//! A configuration file as a list of top-level keys, so that a key can be changed or moved with its comments.
//!
//! Keys are compared as the server compares them: case does not matter, and an empty value counts as not given.

use anyhow::ensure;
use quorate_go_compat::user_file;
use serde_yaml_ng::{Mapping, Value};

/// One top-level key.
#[derive(Clone)]
pub(crate) struct Entry {
    pub(crate) key: String,
    pub(crate) value: Value,
    /// The comments and blank lines above the key.
    above: String,
    /// The key and its value, as they were written.
    lines: String,
}

#[derive(Clone, Default)]
pub(crate) struct Document {
    entries: Vec<Entry>,
    /// The comments below the last key.
    end: String,
    /// The keys that the file had more than once. The last value counts, as in etcd.
    pub(crate) repeated: Vec<String>,
}

impl Entry {
    pub(crate) fn new(key: &str, value: impl Into<Value>) -> Self {
        let value = value.into();
        let lines = match &value {
            Value::Null => format!("{key}:\n"),
            value => serde_yaml_ng::to_string(&Mapping::from_iter([(key.into(), value.clone())])).expect("plain data"),
        };
        Self { key: key.to_owned(), value, above: String::new(), lines }
    }

    /// Returns `None` unless the lines are one key that can be read without the rest of its file.
    fn read(above: String, lines: String) -> Option<Self> {
        let map: Mapping = serde_yaml_ng::from_str(&lines).ok().filter(|_| !lines.starts_with('{'))?;
        let [(key, value)] = <[_; 1]>::try_from(Vec::from_iter(map)).ok()?;
        Some(Self { key: key.as_str()?.to_ascii_lowercase(), value, above, lines })
    }

    fn is_given(&self) -> bool {
        !self.value.is_null() && self.value != ""
    }
}

impl Document {
    pub(crate) fn read(text: &str) -> anyhow::Result<Self> {
        user_file::check_yaml_size(text)?;

        let document = match Self::split(text) {
            Some(document) => document,
            None => {
                // JSON and aliases cannot be taken apart by lines, so such a file is written out in the plain form.
                let map: Mapping = serde_yaml_ng::from_str(text)?;
                let entry = |(key, value): (Value, Value)| Some(Entry::new(&key.as_str()?.to_ascii_lowercase(), value));
                let entries = map.into_iter().map(entry).collect::<Option<_>>();
                Self { entries: entries.ok_or_else(|| anyhow::anyhow!("a key is not a string"))?, ..Self::default() }
            }
        };
        ensure!(!document.has("<<"), "it has a merge key: write the keys of `<<` out");
        Ok(document)
    }

    fn split(text: &str) -> Option<Self> {
        // A comment must end where the parser ends it, or it would swallow the keys after it.
        if text.contains(['\u{85}', '\u{2028}', '\u{2029}']) {
            return None;
        }
        let text = text.replace("\r\n", "\n").replace('\r', "\n");

        let (mut blocks, mut comments) = (Vec::<(String, String)>::new(), String::new());
        for line in text.lines() {
            let is_continuation = line.starts_with([' ', '\t', ']', '}']) || line.starts_with("- ");
            match blocks.last_mut() {
                Some((_, lines)) if is_continuation && !line.trim().is_empty() => {
                    *lines += &format!("{}{line}\n", std::mem::take(&mut comments));
                }
                _ if line.trim().is_empty() || line.trim_start().starts_with('#') => comments += &format!("{line}\n"),
                None if line.trim_end() == "---" => {}
                _ if is_continuation || line.starts_with("---") => return None,
                _ => blocks.push((std::mem::take(&mut comments), format!("{line}\n"))),
            }
        }

        let mut document = Self::default();
        for (above, lines) in blocks {
            let entry = Entry::read(above, lines)?;
            document.repeated.extend(document.has(&entry.key).then(|| entry.key.clone()));
            document.set(entry);
        }
        Some(Self { end: comments, ..document })
    }

    /// Returns the file with its comments.
    pub(crate) fn text(&self) -> String {
        self.entries.iter().flat_map(|entry| [&entry.above, &entry.lines]).chain([&self.end]).cloned().collect()
    }

    /// Returns the keys that have a value, without the comments between them.
    pub(crate) fn bare_text(&self) -> String {
        self.entries.iter().filter(|entry| entry.is_given()).map(|entry| entry.lines.as_str()).collect()
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &str> {
        self.entries.iter().map(|entry| entry.key.as_str())
    }

    /// Returns whether the file names the key, even without a value.
    pub(crate) fn has(&self, key: &str) -> bool {
        self.keys().any(|known| known == key)
    }

    pub(crate) fn entry(&self, key: &str) -> Option<&Entry> {
        self.entries.iter().find(|entry| entry.key == key && entry.is_given())
    }

    pub(crate) fn get(&self, key: &str) -> Option<&Value> {
        self.entry(key).map(|entry| &entry.value)
    }

    pub(crate) fn string(&self, key: &str) -> Option<&str> {
        self.get(key)?.as_str()
    }

    /// Replaces a key in its place, or adds it at the end.
    pub(crate) fn set(&mut self, entry: Entry) {
        match self.entries.iter_mut().find(|known| known.key == entry.key) {
            Some(known) if known.value == entry.value => {}
            Some(known) => *known = Entry { above: known.above.clone() + &entry.above, ..entry },
            None => {
                // The comments at the end of the file are not about the new key.
                let gap = if self.end.is_empty() { "" } else { "\n" };
                self.entries.push(Entry { above: std::mem::take(&mut self.end) + gap + &entry.above, ..entry });
            }
        }
    }

    /// Removes a key, and keeps the comments above it.
    pub(crate) fn remove(&mut self, key: &str) {
        let Some(index) = self.keys().position(|known| known == key) else { return };
        let above = self.entries.remove(index).above;
        self.entries.get_mut(index).map_or(&mut self.end, |next| &mut next.above).insert_str(0, &above);
    }

    /// Returns this document's keys, followed by those of `shared` that it does not name.
    pub(crate) fn merged_over(&self, shared: &Self) -> Self {
        let inherited = shared.entries.iter().filter(|entry| !self.has(&entry.key));
        Self { entries: self.entries.iter().chain(inherited).cloned().collect(), ..Self::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_keeps_the_other_lines_and_comments() {
        let text = "# head\nname: a # why\n\n# tls\ntls:\n  x: 1\n# y: 2\n  z: 3\nlist:\n- p\nempty:\n# end\n";
        let mut document = Document::read(text).unwrap();
        assert_eq!(document.text(), text);
        assert_eq!(document.get("tls").unwrap()["z"], 3);
        assert!(document.has("empty") && document.get("empty").is_none());

        document.set(Entry::new("name", "2"));
        document.remove("tls");
        document.set(Entry::new("last", 1));
        assert_eq!(document.text(), "# head\nname: '2'\n\n# tls\nlist:\n- p\nempty:\n# end\n\nlast: 1\n");
    }

    #[test]
    fn every_form_of_a_file_gives_the_same_values() {
        for text in [
            "a: 1\nb: 1",
            "---\r\n\"A\": 1\r\nb: 2\r\nb: 1\r\n",
            "{\"a\": 1, \"b\": 1}",
            "{\n  \"a\": 1,\n  \"b\": 1\n}\n",
            "a: &one 1\nb: *one\n",
            "  a: 1\n  b: 1\n",
            "# head\ra: 1\r# more\rb: 1\r",
            "# head\u{85}a: 1\n# more\u{2028}b: 1\n",
        ] {
            let copy = Document::read(&Document::read(text).unwrap().bare_text()).unwrap();
            assert_eq!([copy.get("a"), copy.get("b")], [Some(&Value::from(1)); 2], "{text}");
        }
        for text in ["a: [1", "a: 1\n---\nb: 1", "a: &a {b: 1}\n<<: *a", "words"] {
            assert!(Document::read(text).is_err(), "{text}");
        }
    }

    #[test]
    fn nesting_and_the_number_of_values_are_bounded() {
        for text in [format!("a: {}", "[".repeat(5_000)), format!("a: [{}]", "1,".repeat(300_000))] {
            let refusal = Document::read(&text).err().expect("it is too large").to_string();
            assert!(refusal.starts_with("the file has more than"), "{refusal}");
        }
    }
}
