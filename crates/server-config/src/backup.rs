//! The flags of the continuous backup.

use quorate_backup::key::{Key, KeyError};
use std::path::PathBuf;

/// Settings of the backup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupSettings {
    /// `--quorate-backup-to`; empty: only clients start a backup.
    pub to: String,
    /// `--quorate-backup-key-file`.
    pub key_file: Option<PathBuf>,
    /// `--quorate-backup-hold-bytes`.
    pub hold_bytes: u64,
}

/// Why `--quorate-backup-key-file` gives no key.
#[derive(Debug, thiserror::Error)]
pub enum KeyFileError {
    /// The file cannot be read.
    #[error("cannot read {}: {error}", path.display())]
    Unreadable { path: PathBuf, error: std::io::Error },
    /// The file's contents are no key.
    #[error("{}: {error}", path.display())]
    Invalid { path: PathBuf, error: KeyError },
}

impl BackupSettings {
    /// Reads the key, if there is one.
    pub fn key(&self) -> Result<Option<Key>, KeyFileError> {
        let Some(path) = &self.key_file else { return Ok(None) };
        let contents = quorate_go_compat::user_file::read_bytes(path)
            .map_err(|error| KeyFileError::Unreadable { path: path.clone(), error })?;
        let key = Key::of(&contents).map_err(|error| KeyFileError::Invalid { path: path.clone(), error })?;
        Ok(Some(key))
    }
}
