//! A configuration file as a list of top-level keys, so that a key can be changed or moved with its comments.
//!
//! Keys are compared as the server compares them: case does not matter, and an empty value counts as not given.

use quorate_yaml::Dialect;
use serde_json::Value;

/// The most keys of a file. A member has about 200 settings, and the lookups here visit every key.
const KEYS_MAX: usize = 2_000;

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
        Self { key: key.to_owned(), lines: quorate_yaml::write(key, &value), value, above: String::new() }
    }

    /// Returns `None` unless the lines are one key that can be read without the rest of its file.
    fn read(above: String, lines: String) -> Option<Self> {
        let whole = Document::read_whole(&lines).ok().filter(|_| !lines.starts_with(['{', '<']))?;
        let [entry] = <[_; 1]>::try_from(whole.entries).ok()?;
        Some(Self { above, lines, ..entry })
    }

    fn is_given(&self) -> bool {
        !self.value.is_null() && self.value != ""
    }
}

impl Document {
    pub(crate) fn read(text: &str) -> Result<Self, quorate_yaml::Error> {
        let whole = Self::read_whole(text)?;

        // JSON, aliases and merge keys cannot be taken apart by lines, so such a file is written out in the plain form.
        let is_same = |split: &Self| split.values().eq(whole.values());
        Ok(match Self::split(text).filter(is_same) {
            Some(split) => Self { repeated: whole.repeated, ..split },
            None => whole,
        })
    }

    /// Reads the values as the server does, without their comments and their spelling.
    fn read_whole(text: &str) -> Result<Self, quorate_yaml::Error> {
        let file = quorate_yaml::read(text, Dialect::Etcd)?;
        file.ensure_is_alone()?;

        if let Some((_, node)) = file.entries()?.get(KEYS_MAX) {
            return Err(quorate_yaml::Error::new(node.line, format!("the file has more than {KEYS_MAX} keys")));
        }

        let name = |key: &[u8]| String::from_utf8_lossy(key).to_ascii_lowercase();
        let repeated = file.repeats.iter().map(|repeat| name(&repeat.key)).collect();
        let mut document = Self { repeated, ..Self::default() };
        for (key, node) in file.entries()? {
            let key = name(key);
            document.repeated.extend(document.has(&key).then(|| key.clone()));
            document.set(Entry::new(&key, node.value()));
        }
        Ok(document)
    }

    fn split(text: &str) -> Option<Self> {
        let text = text.replace("\r\n", "\n").replace('\r', "\n");

        let (mut blocks, mut comments) = (Vec::<(String, String)>::new(), String::new());
        for line in text.lines() {
            let is_continuation = line.starts_with([' ', '\t', ']', '}']) || line.starts_with("- ");
            match blocks.last_mut() {
                Some((_, lines)) if is_continuation && !line.trim().is_empty() => {
                    *lines += &format!("{}{line}\n", std::mem::take(&mut comments));
                }
                _ if line.trim().is_empty() || line.trim_start().starts_with('#') => comments.extend([line, "\n"]),
                None if line.trim_end() == "---" => {}
                _ if is_continuation || line.starts_with("---") => return None,
                _ => blocks.push((std::mem::take(&mut comments), format!("{line}\n"))),
            }
        }

        let mut document = Self::default();
        for (above, lines) in blocks {
            document.set(Entry::read(above, lines)?);
        }
        Some(Self { end: comments, ..document })
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = (&str, &Value)> {
        self.entries.iter().map(|entry| (entry.key.as_str(), &entry.value))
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

    /// Returns the keys that have another value in `other`.
    pub(crate) fn differences<'a>(&'a self, other: &'a Self) -> Vec<&'a str> {
        let keys = self.keys().chain(other.keys().filter(|key| !self.has(key)));
        keys.filter(|key| self.get(key) != other.get(key)).collect()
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
            "x: &x {a: 1, b: 2}\n<<: *x\nb: 1\n",
            "b: 2\n<<: {a: 1, b: 1}\n",
            "  a: 1\n  b: 1\n",
            "# head\ra: 1\r# more\rb: 1\r",
            "# head\u{85}a: 1\n# more\u{2028}b: 1\n",
        ] {
            let copy = Document::read(&Document::read(text).unwrap().bare_text()).unwrap();
            assert_eq!([copy.get("a"), copy.get("b")], [Some(&Value::from(1)); 2], "{text}");
        }
    }

    #[test]
    fn a_refusal_names_its_line_and_its_cause() {
        let many = String::from_iter((0..=KEYS_MAX).map(|number| format!("a{number}: 1\n")));
        for (text, expected) in [
            (many.as_str(), "line 2001: the file has more than 2000 keys"),
            ("```yaml\nname: a\n```\n", "line 1: a fence of Markdown"),
            ("name: a\ntls:\n\tx: 1\n", "line 3: it is indented with a tab"),
            ("name: a\ndata-dir:\u{a0}d\n", "line 2: it has a no-break space"),
            ("name: a\ntls:\n\u{a0}\u{a0}x: 1\n", "line 3: it has a no-break space"),
            ("a: 1\n---\nb: 1", "line 3: a second document"),
            ("# head\nwords", "line 2: expected keys and values"),
        ] {
            let refusal = Document::read(text).err().expect(text).to_string();
            assert!(refusal.starts_with(expected), "{text:?}: {refusal}");
        }
    }
}
