//! Builds the configurations and directories of this crate's unit tests.

use quorate_server_config::{Config, Parsed};
use std::path::PathBuf;

pub(crate) fn words(line: &str) -> Vec<String> {
    line.split_whitespace().map(str::to_owned).collect()
}

/// Returns the configuration of a member with these flags, whatever the environment says.
pub(crate) fn config(flags: &str) -> Config {
    match quorate_server_config::parse(&words(flags), &[]) {
        Ok(Parsed::Run(config)) => *config,
        other => panic!("{flags}: {other:?}"),
    }
}

/// An empty directory, which is removed when it is dropped.
pub(crate) struct TempDirectory(pub(crate) PathBuf);

impl TempDirectory {
    pub(crate) fn new(name: &str) -> Self {
        let path = std::env::temp_dir().join(format!("quorate-recover-{}-{name}", std::process::id()));
        std::fs::create_dir(&path).unwrap();
        Self(path)
    }

    /// Returns the configuration of a member whose data directory lies in this directory.
    pub(crate) fn config(&self, flags: &str) -> Config {
        let mut config = config(flags);
        config.directories.data = self.0.join("data");
        config
    }
}

impl Drop for TempDirectory {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}
