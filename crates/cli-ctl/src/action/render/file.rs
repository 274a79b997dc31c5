//! `render --template --to`: writes the one file that a template produces.

use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use super::mounts::Mounts;
use super::permissions::Permissions;
use super::preview::{Preview, is_writable, temporary_directory};
use super::staging::{Staging, failed, has_content};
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

        let staging = if !is_writable(parent) && Mounts::read().has_file(&path) {
            Staging::open_in(&temporary_directory(parent), parent, path.as_os_str().as_bytes())?
        } else {
            Staging::open(parent, &[b"file ", name.as_bytes()].concat())?
        };
        Ok(Self { template, path, prefix: prefix.to_owned(), staging })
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

        if commands.check.is_some() {
            let preview = self.preview(name, content.as_bytes(), permissions)?;
            commands.check(&preview.directory().join(name)).await?;
        }

        let replaced = if Mounts::read().has_file(&self.path) {
            self.staging.begin_change()?;
            permissions.overwrite(&self.path, content.as_bytes())
        } else {
            let new = self.staging.clear()?.join("0");
            let written = permissions.write(&self.staging, name, &new, content.as_bytes());
            written.map_err(|error| failed("write", &self.path, &error))?;
            self.staging.begin_change()?;
            fs::rename(&new, &self.path)
        };
        replaced.map_err(|error| failed("replace", &self.path, &error))?;

        report("wrote", &self.path);
        permissions.observe(&self.staging, [name])
    }

    /// Returns the new file among links to its neighbours.
    fn preview(&self, name: &Path, content: &[u8], permissions: &Permissions) -> Result<Preview, String> {
        let preview = Preview::create(&self.staging)?;
        let new = preview.directory().join(name);

        // Other users get in only if the copy has the permissions of the file in use.
        let written = match permissions.write(&self.staging, name, &new, content) {
            Ok(()) if self.path.exists() => preview.open_like(self.staging.parent()),
            Ok(()) => Ok(()),
            Err(_) => {
                fs::write(&new, content).and_then(|()| fs::set_permissions(&new, PermissionsExt::from_mode(0o600)))
            }
        };
        written.map_err(|error| failed("write", &new, &error))?;

        preview.link_entries(self.staging.parent(), preview.directory(), usize::MAX);
        Ok(preview)
    }
}
