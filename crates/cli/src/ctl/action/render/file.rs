//! `render --template --to`: one file that a template makes.

use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use super::staging::{self, Staging, failed, has_content};
use super::{Commands, Keys, report, resolve, template};

/// A file and its template.
pub(super) struct File {
    template: PathBuf,
    /// The absolute path of the file, without symbolic links.
    path: PathBuf,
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
        Ok(Self { template, path, prefix: prefix.to_owned(), staging })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn staging(&self) -> &Staging {
        &self.staging
    }

    /// Replaces the file if the template makes other bytes, and the check accepts them.
    pub(super) async fn update(&self, keys: &Keys<'_>, commands: &Commands) -> Result<(), String> {
        let content = template::render(&self.template, &self.prefix, keys)?;
        if fs::metadata(&self.path).is_ok_and(|found| has_content(&self.path, &found, content.as_bytes())) {
            return Ok(());
        }

        // The new file has the final name, since some checks go by its extension.
        let new = self.staging.clear()?.join(self.path.file_name().unwrap_or_default());
        staging::write(&new, content.as_bytes(), &self.path).map_err(|error| failed("write", &self.path, &error))?;
        commands.check(&new).await?;

        self.staging.begin_change()?;
        fs::rename(&new, &self.path).map_err(|error| failed("replace", &self.path, &error))?;
        report("wrote", &self.path);
        Ok(())
    }
}
