//! The files of a cluster's directory: their names, and how they are read, created and replaced.
//!
//! Only certificates are readable by others. A command holds the directory's lock until it exits.

use super::certificate::{Certificate, CertificateAndKey, Signer};
use anyhow::{Context, anyhow, bail, ensure};
use quorate_go_compat::{hex, io_text, user_file};
use ring::digest::{SHA256, digest};
use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};

/// In a member's subdirectory: a line with the SHA-256 of each version of its files.
const HISTORY_FILE: &str = ".history";
/// In a member's subdirectory: a line with the name of each file that `deploy` has installed.
const DEPLOYED_FILE: &str = ".deployed";
/// In a member's subdirectory: its own settings.
pub(crate) const OWN_FILE: &str = "member.yaml";

/// The port for which a CA signs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Port {
    Client,
    Peer,
}

/// The certificates that a subdirectory may hold, without the extension, and their ports.
pub(crate) const LEAVES: [(&str, Port); 3] = [("server", Port::Client), ("peer", Port::Peer), ("client", Port::Client)];

impl Port {
    /// The file with the port's CAs. The first one signs, and the others are being retired.
    pub(crate) fn ca_file(self) -> &'static str {
        match self {
            Self::Client => "ca.crt",
            Self::Peer => "peer-ca.crt",
        }
    }

    pub(crate) fn key_file(self) -> &'static str {
        match self {
            Self::Client => "ca.key",
            Self::Peer => "peer-ca.key",
        }
    }

    /// Returns the word by which the command line names the users of this port.
    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Client => "clients",
            Self::Peer => "members",
        }
    }
}

/// Files to be written, each with its path below the directory.
#[derive(Default)]
pub(crate) struct Files(Vec<(String, Vec<u8>)>);

impl Files {
    pub(crate) fn add(&mut self, path: impl Into<String>, contents: impl AsRef<[u8]>) {
        self.0.push((path.into(), contents.as_ref().to_vec()));
    }

    /// Adds a file unless the directory has it with this text.
    pub(crate) fn update(&mut self, directory: &Directory, path: String, text: &str) {
        if !directory.bytes(&path).is_ok_and(|present| present == text.as_bytes()) {
            self.add(path, text);
        }
    }

    /// Removes and returns the files of one subdirectory.
    pub(crate) fn take_subdirectory(&mut self, name: &str) -> Self {
        Self(self.0.extract_if(.., |(path, _)| path.split('/').next() == Some(name)).collect())
    }

    fn top_level_names(&self) -> BTreeSet<&str> {
        self.0.iter().filter_map(|(path, _)| path.split('/').next()).collect()
    }

    /// Returns the paths of the files that are not hidden.
    pub(crate) fn paths(&self) -> Vec<&str> {
        self.0
            .iter()
            .map(|(path, _)| path.as_str())
            .filter(|path| !path.starts_with('.') && !path.contains("/."))
            .collect()
    }

    pub(crate) fn add_pair(&mut self, stem: &str, pair: CertificateAndKey) {
        self.add(format!("{stem}.key"), pair.key);
        self.add(format!("{stem}.crt"), pair.certificate);
    }
}

/// The CAs of one port.
pub(crate) struct CaBundle {
    pub(crate) all: Vec<Certificate>,
    pub(crate) signer: Signer,
}

impl CaBundle {
    pub(crate) fn from_new_ca(pair: &CertificateAndKey) -> anyhow::Result<Self> {
        let all = Certificate::read_all(&pair.certificate)?;
        Ok(Self { signer: Signer::new(&all[0], &pair.key)?, all })
    }

    pub(crate) fn pem(&self) -> String {
        self.all.iter().map(Certificate::pem).collect()
    }
}

/// A cluster's directory, locked.
pub(crate) struct Directory {
    path: PathBuf,
    lock: File,
}

impl Directory {
    pub(crate) fn open(path: PathBuf) -> anyhow::Result<Self> {
        ensure!(path.is_dir(), "{} is not a directory: name the one that `quorate init` wrote", path.display());
        let lock = File::open(&path).map_err(failed("open", &path))?;
        if lock.try_lock().is_err() {
            eprintln!("Waiting for another command that uses {}", path.display());
            lock.lock().map_err(failed("open", &path))?;
        }
        Ok(Self { path, lock })
    }

    pub(crate) fn create(path: PathBuf) -> anyhow::Result<Self> {
        DirBuilder::new().recursive(true).mode(0o700).create(&path).map_err(failed("create", &path))?;
        Self::open(path)
    }

    /// The path of a file, as the operator would type it.
    pub(crate) fn show(&self, file: &str) -> String {
        self.path.join(file).display().to_string()
    }

    pub(crate) fn has(&self, file: &str) -> bool {
        self.path.join(file).symlink_metadata().is_ok()
    }

    pub(crate) fn has_file(&self, file: &str) -> bool {
        self.path.join(file).is_file()
    }

    pub(crate) fn bytes(&self, file: &str) -> anyhow::Result<Vec<u8>> {
        let path = self.path.join(file);
        user_file::read_bytes(&path).map_err(failed("read", &path))
    }

    pub(crate) fn read(&self, file: &str) -> anyhow::Result<String> {
        user_file::text(&self.bytes(file)?).map_err(|error| anyhow!("cannot read {}: {error}", self.show(file)))
    }

    pub(crate) fn read_if_present(&self, file: &str) -> anyhow::Result<Option<String>> {
        self.has(file).then(|| self.read(file)).transpose()
    }

    pub(crate) fn certificates(&self, file: &str) -> anyhow::Result<Vec<Certificate>> {
        Certificate::read_all(&self.read(file)?).with_context(|| self.show(file))
    }

    /// Reads a certificate that is to be reissued. A stray certificate of another cluster must not become valid in this one.
    pub(crate) fn leaf(&self, file: &str, cas: &[Certificate]) -> anyhow::Result<Certificate> {
        let mut chain = self.certificates(file)?;
        let links = chain.windows(2).take_while(|pair| pair[0].is_signed_by(&pair[1])).count();
        let is_own = chain[..=links].iter().any(|link| cas.iter().any(|ca| link.is_signed_by(ca)));
        ensure!(is_own, "{} is not signed by a CA of this directory: move it away", self.show(file));
        Ok(chain.remove(0))
    }

    /// The names in a subdirectory, or in the directory itself for "", in their order.
    pub(crate) fn names(&self, subdirectory: &str) -> anyhow::Result<Vec<String>> {
        let path = self.path.join(subdirectory);
        let entries = fs::read_dir(&path).and_then(Iterator::collect::<io::Result<Vec<_>>>);
        let names = entries.map_err(failed("read", &path))?.into_iter().map(|entry| entry.file_name().into_string());
        Ok(names.flatten().collect::<BTreeSet<_>>().into_iter().collect())
    }

    /// The subdirectories of members and users.
    pub(crate) fn leaf_directories(&self) -> anyhow::Result<Vec<String>> {
        let mut names = self.names("")?;
        names.retain(|name| {
            let has_certificate = LEAVES.iter().any(|(leaf, _)| self.has(&format!("{name}/{leaf}.crt")));
            !name.starts_with('.') && (has_certificate || self.has(&format!("{name}/{OWN_FILE}")))
        });
        Ok(names)
    }

    /// Whether the peer port has its own CA. A member's copy counts, so that a lost file is reported as
    /// missing.
    pub(crate) fn has_peer_ca(&self) -> bool {
        let file = Port::Peer.ca_file();
        self.has(file)
            || self
                .leaf_directories()
                .unwrap_or_default()
                .iter()
                .any(|subdirectory| self.has(&format!("{subdirectory}/{file}")))
    }

    /// The port whose CA signs for `port`.
    pub(crate) fn signing_port(&self, port: Port) -> Port {
        if self.has_peer_ca() { port } else { Port::Client }
    }

    pub(crate) fn ca_bundle(&self, port: Port) -> anyhow::Result<CaBundle> {
        let port = self.signing_port(port);
        ensure!(
            self.has(port.key_file()),
            "{} is missing: name the cluster's directory, and put the key of its CA there. If you do not have \
             that key, rotate the CA, beginning with `quorate cert authority add`",
            self.show(port.key_file())
        );

        let all = self.certificates(port.ca_file())?;
        let signer = Signer::new(&all[0], &self.read(port.key_file())?).with_context(|| self.show(port.key_file()))?;
        Ok(CaBundle { all, signer })
    }

    /// Fails if a file or a subdirectory exists.
    pub(crate) fn ensure_new(&self, files: &Files) -> anyhow::Result<()> {
        match files.top_level_names().into_iter().find(|top| self.has(top)) {
            Some(taken) => bail!("{} exists, and nothing is overwritten", self.show(taken)),
            None => Ok(()),
        }
    }

    /// Writes new files and subdirectories: all of them, or none.
    pub(crate) fn write_new(&self, files: &Files) -> anyhow::Result<()> {
        self.ensure_new(files)?;
        let written = self.replace(files);
        if written.is_err() {
            for path in files.top_level_names().iter().map(|top| self.path.join(top)) {
                let _ = fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path));
            }
        }
        written
    }

    /// Writes files in their order. Each one is replaced atomically, so a member may read it at any time.
    pub(crate) fn replace(&self, files: &Files) -> anyhow::Result<()> {
        self.extend_histories(files)?;
        for (file, contents) in &files.0 {
            let path = self.path.join(file);
            write_atomically(&path, contents).map_err(failed("write", &path))?;
        }
        self.lock.sync_all().map_err(failed("write", &self.path))
    }

    pub(crate) fn remove(&self, file: &str) -> anyhow::Result<()> {
        let path = self.path.join(file);
        fs::remove_file(&path).map_err(failed("remove", &path))
    }

    /// Moves a subdirectory into `parent`. An earlier one of the same name gets a suffix.
    pub(crate) fn move_aside(&self, name: &str, parent: &str) -> anyhow::Result<()> {
        let (source, parent) = (self.path.join(name), self.path.join(parent));
        DirBuilder::new().recursive(true).mode(0o700).create(&parent).map_err(failed("create", &parent))?;
        let target = parent.join(name);
        if target.exists() {
            let earlier = parent.join(format!("{name}~{:08x}", rand::random::<u32>()));
            fs::rename(&target, earlier).map_err(failed("move", &target))?;
        }
        fs::rename(&source, target).map_err(failed("move", &source))
    }

    pub(crate) fn deployed_names(&self, member: &str) -> anyhow::Result<BTreeSet<String>> {
        let text = self.read_if_present(&format!("{member}/{DEPLOYED_FILE}"))?.unwrap_or_default();
        Ok(text.lines().map(str::to_owned).collect())
    }

    pub(crate) fn add_deployed_names<'a>(
        &self,
        member: &str,
        names: impl Iterator<Item = &'a str>,
    ) -> anyhow::Result<()> {
        let mut all = self.deployed_names(member)?;
        let known = all.len();
        all.extend(names.map(str::to_owned));
        if all.len() == known {
            return Ok(());
        }
        let (path, text) = (self.path.join(member).join(DEPLOYED_FILE), Vec::from_iter(all).join("\n") + "\n");
        write_atomically(&path, text.as_bytes()).map_err(failed("write", &path))
    }

    /// Returns whether a file of this member has ever had these contents.
    pub(crate) fn is_in_history(&self, member: &str, contents: &[u8]) -> anyhow::Result<bool> {
        self.has_checksum_in_history(member, &checksum(contents))
    }

    /// Works like [`Self::is_in_history`], for a file of which only the checksum is known.
    pub(crate) fn has_checksum_in_history(&self, member: &str, checksum: &str) -> anyhow::Result<bool> {
        Ok(self.history(member)?.lines().any(|line| line == checksum))
    }

    /// Notes that a member's files have had these contents.
    pub(crate) fn add_to_history<'a>(
        &self,
        member: &str,
        versions: impl Iterator<Item = &'a [u8]>,
    ) -> anyhow::Result<()> {
        let mut history = self.history(member)?;
        for sum in versions.map(checksum) {
            if !history.contains(&sum) {
                history += &(sum + "\n");
            }
        }
        let path = self.path.join(member).join(HISTORY_FILE);
        write_atomically(&path, history.as_bytes()).map_err(failed("write", &path))
    }

    fn history(&self, member: &str) -> anyhow::Result<String> {
        Ok(self.read_if_present(&format!("{member}/{HISTORY_FILE}"))?.unwrap_or_default())
    }

    /// Notes the present and the next version of the members' files, because either may be on a machine.
    fn extend_histories(&self, files: &Files) -> anyhow::Result<()> {
        for member in files.top_level_names() {
            let (prefix, signs) = (format!("{member}/"), ["peer.crt", OWN_FILE].map(|file| format!("{member}/{file}")));
            if !signs.iter().any(|file| self.has(file) || files.paths().contains(&file.as_str())) {
                continue;
            }

            let own = files.0.iter().filter(|(file, _)| file.starts_with(&prefix));
            let versions: Vec<Vec<u8>> =
                own.flat_map(|(file, next)| self.bytes(file).into_iter().chain([next.clone()])).collect();
            self.add_to_history(member, versions.iter().map(Vec::as_slice))?;
        }
        Ok(())
    }
}

/// Returns the SHA-256 of a file, as `sha256sum` prints it.
pub(crate) fn checksum(contents: &[u8]) -> String {
    hex(digest(&SHA256, contents).as_ref())
}

fn write_atomically(path: &Path, contents: &[u8]) -> io::Result<()> {
    // A configuration file may be a link into the operator's repository, which must get the change.
    let is_link = path.extension().is_some_and(|ending| ending == "yaml") && path.is_symlink();
    let path = &if is_link { path.canonicalize()? } else { path.to_owned() };

    let parent = path.parent().expect("it lies below the directory");
    DirBuilder::new().recursive(true).mode(0o700).create(parent)?;

    let temporary = parent.join(".quorate-new");
    let _ = fs::remove_file(&temporary);
    let mode = if path.extension().is_some_and(|ending| ending == "crt") { 0o644 } else { 0o600 };
    let mut file = File::options().write(true).create_new(true).mode(mode).open(&temporary)?;

    // A member that runs as another user must still be able to read its renewed key.
    if let Ok(old) = fs::metadata(path) {
        fchown(&file, Some(old.uid()), Some(old.gid()))?;
        file.set_permissions(old.permissions())?;
    }

    file.write_all(contents)?;
    file.sync_all()?;
    fs::rename(&temporary, path)?;
    File::open(parent)?.sync_all()
}

fn failed(verb: &'static str, path: &Path) -> impl FnOnce(io::Error) -> anyhow::Error {
    move |error| anyhow!("cannot {verb} {}: {}", path.display(), io_text::reason(&error))
}
