//! A member of the directory beside its machine: what the machine has, and what differs.

use super::machine::{Facts, Machine};
use super::plan::{MachineState, MemberState, Scope};
use super::release::{Artifact, Release};
use crate::directory::{Directory, checksum};
use crate::document::Document;
use crate::installed;
use crate::member::MemberEntry;
use crate::sources::{CONFIG_FILE, OWN_FILE};
use anyhow::{Context, ensure};
use std::collections::BTreeMap;
use std::path::Path;

/// The service may always write here.
const STATE_DIRECTORY: &str = "/var/lib/quorate";

pub(super) struct Target {
    pub(super) entry: MemberEntry,
    pub(super) is_chosen: bool,
    /// The configuration that the directory has for it.
    pub(super) wanted: Document,
    /// The contents of the files that it needs, by their names.
    pub(super) files: BTreeMap<String, Vec<u8>>,
    /// `None` if its machine is skipped or cannot be reached.
    pub(super) remote: Option<Remote>,
}

/// A member's machine, as it was last seen.
pub(super) struct Remote {
    pub(super) machine: Machine,
    pub(super) facts: Facts,
    pub(super) has_data: bool,
    /// The member's data directories, by the installed and by the wanted configuration.
    data_directories: Vec<String>,
    pub(super) installed_bytes: Vec<u8>,
    pub(super) installed: Document,
    /// The names of the files that differ, each with its checksum on the machine, if it is there.
    pub(super) changed: BTreeMap<String, Option<String>>,
    /// The release that the machine lacks.
    pub(super) update: Option<Artifact>,
    /// The directories to which the service may not write yet.
    pub(super) unwritable: Vec<String>,
}

/// A running member reloads these files.
pub(super) fn is_certificate(name: &str) -> bool {
    Path::new(name).extension().is_some_and(|ending| ending == "crt") || ["server.key", "peer.key"].contains(&name)
}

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

/// Returns a path as a value of `ReadWritePaths`. The dash lets the member start while a backup's storage is not mounted.
pub(super) fn writable_value(path: &str) -> String {
    let value = format!("-{}", path.replace('%', "%%"));
    if path.contains([' ', '\'']) { format!("\"{value}\"") } else { value }
}

impl Target {
    pub(super) fn read(
        directory: &Directory,
        entry: MemberEntry,
        wanted: Document,
        is_chosen: bool,
    ) -> anyhow::Result<Self> {
        let mut files = BTreeMap::new();
        for name in directory.names(&entry.name)? {
            let path = format!("{}/{name}", entry.name);
            if !name.starts_with('.') && !name.ends_with('~') && name != OWN_FILE && directory.has_file(&path) {
                // `sha256sum` and the plan print one line for each file.
                ensure!(
                    !name.contains(char::is_control),
                    "{:?} has a control character in its name",
                    directory.show(&path)
                );
                files.insert(name, directory.bytes(&path)?);
            }
        }

        let name = &entry.name;
        ensure!(wanted.string("data-dir").is_some(), "{name} has no data-dir");
        for path in data_directories(&wanted).chain(backup_directory(&wanted)) {
            let is_plain = !path.contains(|letter: char| letter.is_control() || "\"\\".contains(letter));
            ensure!(
                path.starts_with('/') && is_plain,
                "{name} needs an absolute path without \" and \\, and not {path:?}"
            );
        }
        Ok(Self { entry, is_chosen, wanted, files, remote: None })
    }

    pub(super) fn name(&self) -> &str {
        &self.entry.name
    }

    /// Reads the machine, and compares it with the directory.
    pub(super) fn inspect(
        &mut self,
        machine: Machine,
        config_dir: &str,
        release: Option<&Release>,
        scope: Scope,
    ) -> anyhow::Result<()> {
        let facts = machine.inspect()?;
        let installed_bytes = machine.read(&format!("{config_dir}/{CONFIG_FILE}"))?;
        let installed = installed::parse(self.name(), &installed_bytes)?;

        let in_scope: Vec<_> =
            self.files.iter().filter(|(name, _)| scope != Scope::Certificates || is_certificate(name)).collect();
        let paths: Vec<String> = in_scope.iter().map(|(name, _)| format!("{config_dir}/{name}")).collect();
        let compared = in_scope.into_iter().zip(machine.checksums(&paths)?);
        let changed = compared.filter(|((_, contents), sum)| *sum != Some(checksum(contents)));
        let changed = changed.map(|((name, _), sum)| (name.clone(), sum)).collect();

        let release = release.filter(|_| self.is_chosen && scope != Scope::Certificates);
        let update = release.map(|release| release.update_for(&facts)).transpose()?.flatten().cloned();
        let needed = data_directories(&self.wanted).chain(backup_directory(&self.wanted));
        let unwritable =
            needed.filter(|path| scope != Scope::Certificates && !may_write(&facts, path)).map(str::to_owned).collect();

        // etcd's files count too, because a member would take them over.
        let places = |config: &Document| {
            let of_data = config.string("data-dir").into_iter();
            let of_data = of_data.flat_map(|path| ["wal", "store"].map(|part| format!("{path}/member/{part}")));
            of_data.chain(config.string("wal-dir").map(str::to_owned)).collect::<Vec<_>>()
        };
        let data_directories = [places(&installed), places(&self.wanted)].concat();
        let has_data = machine.has_files(&data_directories)?;

        self.remote = Some(Remote {
            machine,
            facts,
            has_data,
            data_directories,
            installed_bytes,
            installed,
            changed,
            update,
            unwritable,
        });
        Ok(())
    }

    /// Reads again what changes while a member starts or stops. It also proves that the machine's lock is still held.
    pub(super) fn refresh(&mut self) -> anyhow::Result<()> {
        let Some(remote) = &mut self.remote else { return Ok(()) };
        remote.facts = remote.machine.inspect()?;
        remote.has_data = remote.machine.has_files(&remote.data_directories)?;
        Ok(())
    }

    pub(super) fn remote(&self) -> anyhow::Result<&Remote> {
        self.remote.as_ref().with_context(|| format!("the machine of {} was not reached", self.name()))
    }

    /// Returns the client URLs at which the member may answer, now or after its restart.
    pub(super) fn client_urls(&self) -> Vec<String> {
        let configs =
            [Some(&self.wanted), self.remote.as_ref().filter(|remote| remote.has_data).map(|remote| &remote.installed)];
        // A loopback address of another machine would lead to this one.
        let is_local = |url: &String| ["//localhost:", "//127.", "//[::1]:"].iter().any(|host| url.contains(host));
        let mut all: Vec<String> =
            configs.into_iter().flatten().flat_map(|config| urls(config, "advertise-client-urls")).collect();
        all.retain(|url| !is_local(url) || self.entry.peer_urls.split(',').any(|peer| is_local(&peer.to_owned())));
        all
    }

    pub(super) fn state(&self) -> MemberState {
        let machine = self.remote.as_ref().map(|remote| MachineState {
            is_running: remote.facts.is_running(),
            has_data: remote.has_data,
            has_new_certificates: remote.changed.keys().any(|name| is_certificate(name)),
            has_other_changes: remote.changed.keys().any(|name| !is_certificate(name))
                || remote.update.is_some()
                || !remote.unwritable.is_empty(),
            is_restart_due: remote.facts.is_restart_due,
        });
        let peer_urls = urls(&self.wanted, "initial-advertise-peer-urls");
        MemberState { name: self.name().to_owned(), peer_urls, is_chosen: self.is_chosen, machine }
    }
}

/// Returns whether the unit or one of its drop-ins lets the service write to a directory.
fn may_write(facts: &Facts, path: &str) -> bool {
    let allowed = facts.writable.iter().flat_map(|value| value.split(' ')).map(|word| word.trim_start_matches('-'));
    let mut allowed = allowed.filter(|parent| parent.starts_with('/')).chain([STATE_DIRECTORY]);
    facts.writable.contains(&writable_value(path)) || allowed.any(|parent| Path::new(path).starts_with(parent))
}
