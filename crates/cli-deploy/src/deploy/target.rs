//! A member of the directory beside its machine: what the machine has, and what differs.

use super::adoption::Adoption;
use super::machine::{Facts, Machine, Unit};
use super::occupant;
use super::paths::{backup_directory, data_directories, urls};
use super::plan::{MachineState, MemberState, Scope};
use super::release::{Artifact, Release};
use super::unit::{self, ADOPTION_DROP_IN, DROP_INS, PATHS_DROP_IN};
use crate::backup::{CREDENTIALS_FILE, is_key_file};
use crate::directory::{Directory, checksum};
use crate::document::Document;
use crate::installed;
use crate::member::MemberEntry;
use crate::sources::{ADOPTION_FILE, CONFIG_FILE, OWN_FILE, distinct};
use anyhow::{Context, ensure};
use std::collections::BTreeMap;
use std::path::Path;

pub(super) struct Target {
    pub(super) entry: MemberEntry,
    /// The path of its files below the directory.
    pub(super) subdirectory: String,
    pub(super) adoption: Option<Adoption>,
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
    /// Whether `installed` comes from the record of the adoption, because no configuration has been deployed since.
    pub(super) is_as_adopted: bool,
    /// The files beside the configuration that `deploy` has put there, and that nobody has changed.
    pub(super) deployed: Vec<String>,
    /// The other files there.
    pub(super) foreign: Vec<String>,
    /// The deployed files that the operator has deleted from the directory.
    pub(super) obsolete: Vec<String>,
    /// The names and the new texts of the drop-ins that differ.
    pub(super) drop_ins: Vec<(&'static str, String)>,
    /// The machine's [`PATHS_DROP_IN`].
    pub(super) installed_drop_in: String,
    /// Whether the unit changes in a way that only a new process gets.
    has_new_unit: bool,
    /// Whether the member runs, but would stay down after a reboot.
    pub(super) needs_enabling: bool,
    /// The evidence of a server that the directory does not describe.
    pub(super) occupant: Option<String>,
}

/// A running member reloads these files.
pub(super) fn is_certificate(name: &str) -> bool {
    Path::new(name).extension().is_some_and(|ending| ending == "crt") || ["server.key", "peer.key"].contains(&name)
}

/// Returns whether a URL leads to the machine that dials it.
pub(super) fn is_loopback(url: &str) -> bool {
    ["//localhost:", "//127.", "//[::1]:", "//0.0.0.0:", "//[::]:", "unix://", "unixs://"]
        .iter()
        .any(|host| url.contains(host))
}

impl Remote {
    /// Returns whether anything differs that a member gets only at its start.
    pub(super) fn needs_restart(&self) -> bool {
        self.changed.keys().any(|name| !is_certificate(name))
            || !self.obsolete.is_empty()
            || self.update.is_some()
            || self.has_new_unit
    }
}

impl Target {
    pub(super) fn read(
        directory: &Directory,
        subdirectory: String,
        mut entry: MemberEntry,
        wanted: Document,
    ) -> anyhow::Result<Self> {
        let adoption = Adoption::read(directory, &subdirectory)?;
        if let Some(host) = adoption.as_ref().and_then(|adoption| adoption.host.clone()) {
            entry.host = host;
        }

        let mut files = BTreeMap::new();
        for name in directory.names(&subdirectory)? {
            let path = format!("{subdirectory}/{name}");
            let stays_here = name.starts_with('.') || name.ends_with('~') || name == OWN_FILE || name == ADOPTION_FILE;
            if !stays_here && directory.has_file(&path) {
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
        Ok(Self { entry, subdirectory, adoption, is_chosen: false, wanted, files, remote: None })
    }

    pub(super) fn name(&self) -> &str {
        &self.entry.name
    }

    pub(super) fn old_unit(&self) -> Option<&str> {
        self.adoption.as_ref()?.old_unit()
    }

    /// Reads the machine, and compares it with the directory.
    pub(super) fn inspect(
        &mut self,
        directory: &Directory,
        machine: Machine,
        config_dir: &str,
        release: Option<&Release>,
        scope: Scope,
    ) -> anyhow::Result<()> {
        self.adoption.iter().try_for_each(|adoption| machine.use_account(adoption))?;
        let facts = machine.inspect(self.old_unit())?;
        let bytes = machine.read(&format!("{config_dir}/{CONFIG_FILE}"))?;
        let parse = |bytes: &[u8]| {
            installed::parse(self.name(), bytes).unwrap_or_else(|_| installed::salvage(bytes, &self.wanted))
        };
        let adopted = self.adoption.as_ref().filter(|adoption| {
            let is_untouched = bytes.is_empty()
                || checksum(&bytes) == adoption.found_checksum
                || installed::is_example(&parse(&bytes));
            is_untouched
                && bytes != self.files[CONFIG_FILE]
                && (facts.old_unit.is_some() || adoption.old_unit().is_none())
        });
        let installed_bytes = adopted.map_or(bytes, |adoption| adoption.configuration.clone().into_bytes());
        let installed = parse(&installed_bytes);
        if facts.old_unit.is_some() {
            let is_own = directory.is_in_history(&self.subdirectory, &installed_bytes)?;
            occupant::ensure_unit_is_free(&facts, &installed, if is_own { &installed } else { &self.wanted })?;
        }

        let in_scope: Vec<_> =
            self.files.iter().filter(|(name, _)| scope != Scope::Certificates || is_certificate(name)).collect();
        let paths: Vec<String> = in_scope.iter().map(|(name, _)| format!("{config_dir}/{name}")).collect();
        let compared = in_scope.into_iter().zip(machine.checksums(&paths)?);
        let changed = compared.filter(|((_, contents), sum)| *sum != Some(checksum(contents)));
        let changed = changed.map(|((name, _), sum)| (name.clone(), sum)).collect();

        let release = release.filter(|_| self.is_chosen && scope != Scope::Certificates);
        let update = release.map(|release| release.update_for(&facts)).transpose()?.flatten().cloned();

        // etcd's files count too, because a member would take them over.
        let places = |config: &Document| {
            let of_data = config.string("data-dir").into_iter();
            let of_data = of_data.flat_map(|path| ["wal", "store"].map(|part| format!("{path}/member/{part}")));
            of_data.chain(config.string("wal-dir").map(str::to_owned)).collect::<Vec<_>>()
        };
        let data_directories = [places(&installed), places(&self.wanted)].concat();
        let has_data = machine.has_files(&data_directories)?;

        let mut remote = Remote {
            needs_enabling: scope == Scope::Everything && facts.is_running() && facts.unit == Unit::Disabled,
            machine,
            facts,
            has_data,
            data_directories,
            installed_bytes,
            installed,
            changed,
            update,
            is_as_adopted: adopted.is_some(),
            deployed: Vec::new(),
            foreign: Vec::new(),
            obsolete: Vec::new(),
            drop_ins: Vec::new(),
            installed_drop_in: String::new(),
            has_new_unit: false,
            occupant: None,
        };
        if scope != Scope::Certificates {
            self.sort_files(directory, config_dir, &mut remote)?;
            self.compare_unit(&mut remote)?;
            remote.occupant =
                occupant::find(&remote.machine, &remote.facts, remote.has_data, [&remote.installed, &self.wanted])?;
        }
        self.remote = Some(remote);
        Ok(())
    }

    /// A file counts as deployed only if both its name and its contents come from this directory.
    fn sort_files(&self, directory: &Directory, config_dir: &str, remote: &mut Remote) -> anyhow::Result<()> {
        let mut names = remote.machine.file_names(config_dir)?;
        names.sort();
        let paths: Vec<String> = names.iter().map(|name| format!("{config_dir}/{name}")).collect();
        let earlier = directory.deployed_names(&self.subdirectory)?;
        let originals: Vec<&str> =
            self.adoption.iter().flat_map(|adoption| adoption.originals.values()).map(String::as_str).collect();
        let originals = remote.machine.resolve(&originals)?;
        let is_named = |path: &str| {
            let mut texts = [CONFIG_FILE, CREDENTIALS_FILE].into_iter().filter_map(|name| self.files.get(name));
            texts.any(|text| String::from_utf8_lossy(text).contains(path))
        };

        for ((name, path), sum) in names.into_iter().zip(&paths).zip(remote.machine.checksums(&paths)?) {
            let is_wanted = self.files.contains_key(&name);
            let is_known = is_wanted && !remote.changed.contains_key(&name)
                || directory.has_checksum_in_history(&self.subdirectory, &sum.unwrap_or_default())?;
            // A backup key that the directory has lost may be the last copy.
            let was_wanted = earlier.contains(&name) && !is_key_file(&name);
            if is_known && (is_wanted || was_wanted) && !originals.contains(path) {
                remote.obsolete.extend((!is_wanted && !is_named(path)).then(|| name.clone()));
                remote.deployed.push(name);
            } else {
                remote.foreign.push(name);
            }
        }
        Ok(())
    }

    fn compare_unit(&self, remote: &mut Remote) -> anyhow::Result<()> {
        let read = |name: &str| {
            anyhow::Ok(String::from_utf8_lossy(&remote.machine.read(&format!("{DROP_INS}/{name}"))?).into_owned())
        };
        let (of_paths, of_adoption) = (read(PATHS_DROP_IN)?, read(ADOPTION_DROP_IN)?);

        // The log may be on a disk of its own without a `wal-dir`.
        let log = format!("{}/member/wal", self.wanted.string("data-dir").unwrap_or_default());
        let given: Vec<&str> = data_directories(&self.wanted).collect();
        let program = remote.facts.program_path.as_deref().unwrap_or("/");
        let mut resolved = remote.machine.resolve(&[&given[..], &[&log, program]].concat())?;
        let program = resolved.pop().unwrap_or_default();
        let mounts = distinct(given.into_iter().chain(resolved.iter().map(String::as_str)));
        let mut paths = unit::paths_drop_in(&self.wanted, &mounts, &program);
        // These lines go into the drop-in that sorts first, so that `systemctl edit` can override them.
        paths.extend(self.adoption.iter().flat_map(|adoption| &adoption.restart).flat_map(|line| [line, "\n"]));
        let adoption = self.adoption.as_ref().map(Adoption::drop_in).unwrap_or_default();

        let may_lack_backup =
            of_paths.is_empty() && remote.facts.writable_paths.is_empty() && backup_directory(&self.wanted).is_some();
        remote.has_new_unit = remote.facts.old_unit.is_some() || adoption != of_adoption || may_lack_backup;
        remote.drop_ins.extend((paths != of_paths).then_some((PATHS_DROP_IN, paths)));
        remote.drop_ins.extend((adoption != of_adoption).then_some((ADOPTION_DROP_IN, adoption)));
        remote.installed_drop_in = of_paths;
        Ok(())
    }

    /// Reads again what changes while a member starts or stops. It also proves that the machine's lock is still held.
    pub(super) fn refresh(&mut self) -> anyhow::Result<()> {
        let Some(remote) = &mut self.remote else { return Ok(()) };
        remote.facts = remote.machine.inspect(self.adoption.as_ref().and_then(Adoption::old_unit))?;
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
        let mut all: Vec<String> =
            configs.into_iter().flatten().flat_map(|config| urls(config, "advertise-client-urls")).collect();
        let is_only_local = is_loopback(&self.entry.peer_urls) && all.iter().all(|url| is_loopback(url));
        all.retain(|url| is_only_local || !is_loopback(url));
        all
    }

    pub(super) fn state(&self) -> MemberState {
        let machine = self.remote.as_ref().map(|remote| MachineState {
            is_running: remote.facts.is_running(),
            has_data: remote.has_data,
            has_live_changes: remote.changed.keys().any(|name| is_certificate(name))
                || !remote.needs_restart() && (!remote.drop_ins.is_empty() || remote.needs_enabling),
            has_other_changes: remote.needs_restart(),
            is_restart_due: remote.facts.is_restart_due,
        });
        let peer_urls = urls(&self.wanted, "initial-advertise-peer-urls");
        MemberState { name: self.name().to_owned(), peer_urls, is_chosen: self.is_chosen, machine }
    }
}
