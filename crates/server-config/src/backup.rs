//! The flags of the continuous backup.

use quorate_backup::key::Key;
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
    /// Whether the member has `--initial-cluster-state=auto`, with which it joins a recovered cluster.
    pub can_rejoin: bool,
}

impl BackupSettings {
    /// Reads the key, if there is one.
    pub fn key(&self) -> anyhow::Result<Option<Key>> {
        let Some(path) = &self.key_file else { return Ok(None) };
        let contents = quorate_go_compat::saved::read_bytes(path)
            .map_err(|error| anyhow::anyhow!("cannot read {}: {error}", path.display()))?;
        let key = Key::of(&contents).map_err(|reason| anyhow::anyhow!("{}: {reason}", path.display()))?;
        Ok(Some(key))
    }
}
