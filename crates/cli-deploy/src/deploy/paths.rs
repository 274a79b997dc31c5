//! The paths and the URLs that a member's configuration names.

use crate::document::{Document, Entry};
use serde_json::Value;

/// The other keys with one path end in `-file` or `-dir`.
const PATH_KEYS: [&str; 5] = ["quorate-audit-log", "quorate-audit-rules", "cert", "key", "cacert"];
const LOG_STREAMS: [&str; 4] = ["default", "stderr", "stdout", "systemd/journal"];

/// Returns the directory of the continuous backup, unless it is off or in an object store.
pub(super) fn backup_directory(config: &Document) -> Option<&str> {
    let url = config.string("quorate-backup-to")?;
    Some(url.strip_prefix("file://").unwrap_or(url)).filter(|path| path.starts_with('/'))
}

/// Returns `data-dir` and `wal-dir`.
pub(super) fn data_directories(config: &Document) -> impl Iterator<Item = &str> {
    ["data-dir", "wal-dir"].into_iter().filter_map(|key| config.string(key))
}

/// Returns the items of a setting that is a comma-separated list, in sorted order.
pub(super) fn urls(config: &Document, key: &str) -> Vec<String> {
    let items = config.string(key).unwrap_or_default().split(',').map(str::trim).filter(|url| !url.is_empty());
    let mut urls: Vec<String> = items.map(str::to_owned).collect();
    urls.sort();
    urls
}

pub(super) fn all(config: &Document) -> Vec<String> {
    let mut paths = Vec::new();
    replace(&mut config.clone(), &mut |path| {
        paths.push(path.to_owned());
        path.to_owned()
    });
    paths
}

pub(super) fn replace(config: &mut Document, change: &mut dyn FnMut(&str) -> String) {
    for key in config.keys().map(str::to_owned).collect::<Vec<_>>() {
        let Some(mut value) = config.get(&key).cloned() else { continue };
        replace_in(&key, &mut value, change);
        config.set(Entry::new(&key, value));
    }
}

fn replace_in(key: &str, value: &mut Value, change: &mut dyn FnMut(&str) -> String) {
    match value {
        Value::Object(section) => {
            for (key, value) in section {
                replace_in(key, value, change);
            }
        }
        Value::Array(items) => items.iter_mut().for_each(|item| replace_in(key, item, change)),
        Value::String(text) if key.ends_with("-file") || key.ends_with("-dir") || PATH_KEYS.contains(&key) => {
            *text = change(text);
        }
        Value::String(text) if key == "quorate-backup-to" && !text.contains("://") => *text = change(text),
        Value::String(text) => {
            let item = |item: &str| {
                let prefixes = ["pub-key=", "priv-key=", "file://", "unix://", "unixs://"];
                match prefixes.iter().find_map(|prefix| Some((prefix, item.strip_prefix(prefix)?))) {
                    Some((prefix, path)) => format!("{prefix}{}", change(path)),
                    None if key == "log-outputs" && !LOG_STREAMS.contains(&item) => change(item),
                    None => item.to_owned(),
                }
            };
            *text = text.split(',').map(item).collect::<Vec<_>>().join(",");
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_found_in_sections_and_lists() {
        let text = "name: n\nwal-dir: a,a\npeer-transport-security: {key-file: b}\nlog-outputs: stderr,c\n\
                    auth-token: jwt,priv-key=d,ttl=1m\nlisten-client-urls: http://h:1,unix:///e\nquorate-backup-to: s3://x\n";
        assert_eq!(all(&Document::read(text).unwrap()), ["a,a", "b", "c", "d", "/e"]);
    }
}
