//! `render --template --to`: writes the one file that a template produces.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use super::permissions::Permissions;
use super::staging::{Staging, failed, has_content};
use super::{Commands, Keys, report, resolve, template};

/// The most bytes of a file's name that fit into the name of its candidate.
const NAME_END_BYTES_MAX: usize = 200;

/// A file and its template.
pub(super) struct File {
    template: PathBuf,
    /// The absolute path of the file, without symbolic links.
    path: PathBuf,
    /// The path of the new file while it is checked. It is in the same directory, from which programs resolve relative
    /// includes. Its name is hidden from patterns such as `*.conf`, and ends in the file's, since some checks go by the
    /// extension.
    candidate: PathBuf,
    prefix: String,
    staging: Staging,
}

impl File {
    pub(super) fn open(template: PathBuf, to: &Path, prefix: &str) -> Result<Self, String> {
        template::check(&template)?;

        // A symbolic link that the user has made stays, and the file at its end is replaced.
        let path = resolve(to);
        let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
            return Err(format!("--to={} names no file", to.display()));
        };
        if fs::symlink_metadata(&path).is_ok_and(|found| !found.is_file()) {
            return Err(format!("--to={} is not a regular file, nor a link to one", to.display()));
        }
        if fs::canonicalize(&template).is_ok_and(|template| template == path) {
            return Err("--template and --to name the same file".to_owned());
        }

        let staging = Staging::open(parent, &[b"file ", name.as_bytes()].concat())?;
        let name_end = &name.as_bytes()[name.len().saturating_sub(NAME_END_BYTES_MAX)..];
        let candidate = staging.path().with_extension(OsStr::from_bytes(name_end));

        // A process that was killed during its check has left this file.
        let _ = fs::remove_file(&candidate);
        Ok(Self { template, path, candidate, prefix: prefix.to_owned(), staging })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn staging(&self) -> &Staging {
        &self.staging
    }

    /// Replaces the file if the template makes other bytes, and the check accepts them.
    pub(super) async fn update(
        &self,
        keys: &Keys<'_>,
        permissions: &mut Permissions,
        commands: &Commands,
    ) -> Result<(), String> {
        let name = Path::new(self.path.file_name().unwrap_or_default());
        permissions.observe(&self.staging, [name])?;

        let content = template::render(&self.template, &self.prefix, keys)?;
        let is_current = |found| has_content(&self.path, &found, content.as_bytes()) && permissions.has_mode(&found);
        if fs::metadata(&self.path).is_ok_and(is_current) {
            return Ok(());
        }

        // The file leaves the hidden directory only when it has its permissions.
        let new = self.staging.clear()?.join(name);
        permissions
            .write(&self.staging, name, &new, content.as_bytes())
            .and_then(|()| fs::rename(&new, &self.candidate))
            .map_err(|error| failed("write", &self.path, &error))?;
        self.install(commands).await.inspect_err(|_| drop(fs::remove_file(&self.candidate)))?;

        report("wrote", &self.path);
        permissions.observe(&self.staging, [name])
    }

    async fn install(&self, commands: &Commands) -> Result<(), String> {
        commands.check(&self.candidate).await?;
        self.staging.begin_change()?;
        fs::rename(&self.candidate, &self.path).map_err(|error| failed("replace", &self.path, &error))
    }
}
