//! Reads a directory in which each file is a setting, as `render --to-folder` writes one.

use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use quorate_go_compat::{quote, user_file};

use super::{Source, display_path, read_error_text};
use crate::action::config::{Budget, warn};

struct Reader {
    /// The directory's path without symbolic links.
    root: PathBuf,
    trims: bool,
    source: Source,
    budget: Budget,
    /// The paths that are still to be read, relative to the root.
    pending: Vec<PathBuf>,
}

pub(super) fn read(directory: &Path, trims: bool) -> Result<Source, String> {
    let root = fs::canonicalize(directory).map_err(|error| read_error_text(directory, &error))?;
    let mut reader =
        Reader { root, trims, source: Source::default(), budget: Budget::default(), pending: vec![PathBuf::new()] };
    while let Some(path) = reader.pending.pop() {
        reader.visit(&path).map_err(|error| read_error_text(&directory.join(path), &error))?;
    }

    let mut source = reader.source;
    source.skipped.sort();
    for path in &source.skipped {
        warn(&format!("Left out, as a hidden file or a backup: {}", quote(path)));
    }
    if source.settings.is_empty() {
        return Err(format!("{} is empty, or has only hidden files", display_path(directory)));
    }
    Ok(source)
}

impl Reader {
    fn visit(&mut self, path: &Path) -> io::Result<()> {
        let name = path.as_os_str().as_bytes().to_vec();
        if path.file_name().is_some_and(|name| is_hidden_or_backup(name.as_bytes())) {
            self.source.skipped.push(name);
            return Ok(());
        }

        // A link in a repository must not publish other files of the machine that applies it.
        let real = fs::canonicalize(self.root.join(path))?;
        let Ok(inside) = real.strip_prefix(&self.root) else {
            return Err(io::Error::other("it is a link that leaves the directory"));
        };

        // `.git/config` and `.env` may hold credentials. The files of a Kubernetes volume are links into `..data`.
        if inside.iter().map(OsStrExt::as_bytes).any(|part| is_hidden_or_backup(part) && !part.starts_with(b"..")) {
            let target = quote(inside.as_os_str().as_bytes());
            return Err(io::Error::other(format!("it is a link to {target}, which is hidden or a backup")));
        }

        if real.is_dir() {
            for entry in fs::read_dir(&real)? {
                let below = path.join(entry?.file_name());
                self.budget.take(below.as_os_str().len()).map_err(io::Error::other)?;
                self.pending.push(below);
            }
        } else if real.is_file() {
            let bytes = user_file::read_bytes(real)?;
            self.budget.take(bytes.len()).map_err(io::Error::other)?;
            self.source.settings.insert(name, if self.trims { trimmed(bytes) } else { bytes }.into());
        } else {
            return Err(io::Error::other("it is neither a file nor a directory"));
        }
        Ok(())
    }
}

/// Returns whether a name is one that version control, an editor or a file manager leaves behind.
fn is_hidden_or_backup(name: &[u8]) -> bool {
    matches!(name, [b'.', ..] | [.., b'~'] | [b'#', .., b'#'] | b"Thumbs.db" | b"desktop.ini" | b"__MACOSX")
}

/// Removes what an editor adds to a text. Other files stay as they are.
fn trimmed(bytes: Vec<u8>) -> Vec<u8> {
    match user_file::text(&bytes) {
        Ok(text) if !text.contains('\0') => text.replace("\r\n", "\n").trim_end_matches('\n').into(),
        _ => bytes,
    }
}
