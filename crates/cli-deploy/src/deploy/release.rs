//! The packages and archives that `--release` names, and the choice of one for a machine.

use super::machine::{Facts, Installation};
use crate::directory::checksum;
use anyhow::{Context, bail, ensure};
use std::fs;
use std::path::{Path, PathBuf};

const SUMS_FILE: &str = "SHA256SUMS";

/// The files of one release.
pub(super) struct Release(Vec<Artifact>);

/// A Debian package or a static archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Artifact {
    path: PathBuf,
    pub(super) version: String,
    architecture: String,
    pub(super) is_package: bool,
}

impl Release {
    /// Reads the names in a directory, or takes a single file.
    pub(super) fn find(path: &Path) -> anyhow::Result<Self> {
        let paths = match path.is_file() {
            true => Ok(vec![path.to_owned()]),
            false => fs::read_dir(path).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect()),
        };
        let paths: Vec<PathBuf> = paths.with_context(|| format!("cannot read {}", path.display()))?;
        let artifacts: Vec<Artifact> = paths.into_iter().filter_map(Artifact::named).collect();

        let Some(first) = artifacts.first() else {
            bail!("{} has no quorate_VERSION_ARCH.deb and no quorate-VERSION-linux-ARCH.tar.gz", path.display());
        };
        if let Some(other) = artifacts.iter().find(|other| other.version != first.version) {
            bail!("{} has the releases {} and {}. Keep only one there", path.display(), first.version, other.version);
        }
        Ok(Self(artifacts))
    }

    /// Returns what a machine must install, or `None` if it has this release. A machine keeps its kind of installation.
    pub(super) fn update_for(&self, facts: &Facts) -> anyhow::Result<Option<&Artifact>> {
        let is_interrupted = matches!(facts.installation, Installation::Package { is_complete: false, .. });
        if facts.installation.version() == Some(&self.0[0].version) && !is_interrupted {
            return Ok(None);
        }

        let of_kind = |is_package: bool| {
            self.0
                .iter()
                .find(|artifact| artifact.is_package == is_package && artifact.architecture == facts.architecture)
        };
        let (found, kind) = match facts.installation {
            Installation::Missing { has_dpkg: true } => (of_kind(true).or(of_kind(false)), "package or archive"),
            Installation::Package { .. } => (of_kind(true), "package"),
            Installation::Missing { has_dpkg: false } | Installation::Archive { .. } => (of_kind(false), "archive"),
        };
        found.map(Some).with_context(|| format!("the release has no {kind} for {}", facts.architecture))
    }
}

impl Artifact {
    fn named(path: PathBuf) -> Option<Self> {
        let name = path.file_name()?.to_str()?;
        let package = name.strip_prefix("quorate_").and_then(|rest| rest.strip_suffix(".deb")?.split_once('_'));
        let archive = || name.strip_prefix("quorate-")?.strip_suffix(".tar.gz")?.split_once("-linux-");
        let (version, architecture) = package.or_else(archive)?;
        Some(Self {
            version: version.to_owned(),
            architecture: architecture.to_owned(),
            is_package: package.is_some(),
            path: path.clone(),
        })
    }

    /// Reads the file. If a list of checksums lies beside it, the file must be in that list.
    pub(super) fn read(&self) -> anyhow::Result<Vec<u8>> {
        let contents = fs::read(&self.path).with_context(|| format!("cannot read {}", self.path.display()))?;
        let list = self.path.with_file_name(SUMS_FILE);
        if list.exists() {
            let sums = fs::read(&list).with_context(|| format!("cannot read {}", list.display()))?;
            let is_listed = String::from_utf8_lossy(&sums).to_lowercase().contains(&checksum(&contents));
            ensure!(is_listed, "the checksum of {} is not in {}", self.path.display(), list.display());
        }
        Ok(contents)
    }
}

/// Compares the first three numbers of two versions.
pub(super) fn is_older(version: &str, other: &str) -> bool {
    let numbers = |version: &str| -> Vec<u64> {
        version.split(|letter: char| !letter.is_ascii_digit()).take(3).map_while(|word| word.parse().ok()).collect()
    };
    numbers(version) < numbers(other)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_net::tls::test_certificates::Directory as TemporaryDirectory;

    #[test]
    fn versions_are_compared_by_their_numbers() {
        assert!(is_older("0.9.0", "0.10.0") && is_older("0.5.0+local", "0.6.0"));
        assert!(!is_older("0.6.0", "0.6.0") && !is_older("0.6.0", "0.6.0+local") && !is_older("1.0.0", "0.9.9"));
    }

    #[test]
    fn a_release_is_one_version_with_matching_checksums() {
        let files = TemporaryDirectory::new("release");
        let error =
            || Release::find(files.path()).and_then(|release| release.0[0].read()).err().map(|error| error.to_string());
        files.write("quorate-etcd_0.6.0_all.deb", "");
        files.write("quorate-0.6.0-image.tar", "");
        assert!(error().unwrap().contains("has no quorate_VERSION_ARCH.deb"));

        files.write("quorate_0.6.0_amd64.deb", "package");
        assert_eq!(error(), None);
        files.write(SUMS_FILE, format!("{}  quorate_0.6.0_amd64.deb\n", checksum(b"package")));
        assert_eq!(error(), None);
        files.write("quorate_0.6.0_amd64.deb", "pack");
        assert!(error().unwrap().contains("is not in"));

        files.write("quorate-0.5.0-linux-arm64.tar.gz", "");
        assert!(error().unwrap().contains("Keep only one"));
    }
}
