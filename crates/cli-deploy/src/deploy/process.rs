//! Reads how a member runs under a unit that `deploy` has not set up.
//!
//! The flags and variables come from the process, so drop-ins, environment files and wrapper scripts need no parser. A file
//! counts only if it is older than the process.

use super::adoption::Adoption;
use super::machine::{Machine, fact};
use super::paths;
use super::unit::{self, CONFIG_DIR};
use crate::backup::CREDENTIALS_FILE;
use crate::directory::checksum;
use crate::document::{Document, Entry};
use crate::sources::CONFIG_FILE;
use anyhow::{Context, anyhow, ensure};
use std::collections::BTreeMap;
use std::path::Path;

/// The section and the key of each file that is copied, and its name in a member's directory.
const CERTIFICATES: [(&str, &str, &str); 6] = [
    ("client-transport-security", "cert-file", "server.crt"),
    ("client-transport-security", "key-file", "server.key"),
    ("client-transport-security", "trusted-ca-file", "ca.crt"),
    ("peer-transport-security", "cert-file", "peer.crt"),
    ("peer-transport-security", "key-file", "peer.key"),
    ("peer-transport-security", "trusted-ca-file", "peer-ca.crt"),
];
/// A member reads variables with these beginnings beside its settings.
const VARIABLES: [&str; 9] =
    ["AWS_", "AZURE_", "GOOGLE_", "OTEL_", "SSL_CERT_", "MIMALLOC_", "HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY"];

pub(super) struct Process {
    /// Its settings, with absolute paths, and with the certificates at the places where `deploy` installs them.
    pub(super) config: Document,
    /// The files for its directory, by their names.
    pub(super) files: BTreeMap<String, Vec<u8>>,
    pub(super) adoption: Adoption,
    pub(super) warnings: Vec<String>,
}

impl Process {
    /// Reads the member of the first of these units that runs one.
    pub(super) fn read(machine: &Machine, units: &[&str]) -> anyhow::Result<Self> {
        let facts = machine.describe_member(units)?;
        let fact = |name: &str| fact(&facts, name).unwrap_or_default().trim();
        let (pid, unit) = (fact("pid"), fact("unit"));
        ensure!(
            !pid.is_empty(),
            "no member of Quorate runs under the unit {}, outside a container. If etcd runs there, follow migration.md first. \
             Name another unit with --unit",
            units.join(" or ")
        );
        ensure!(fact("dynamic-user") != "yes", "{unit} has DynamicUser=. Give it a user of its own");
        ensure!(
            unit == unit::NAME || fact("dependents").is_empty(),
            "{} would stop together with {unit}. Replace that dependency with Wants={unit}, and add After={}",
            fact("dependents"),
            unit::NAME
        );

        let variables = read_words(machine, pid, "environ")?;
        let variables = variables.iter().filter_map(|pair| pair.split_once('='));
        let variables: Vec<_> = variables.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        let (config, warnings) = read_settings(machine, pid, fact("directory"), &variables)?;
        let lock = format!("{}/member/lock", config.string("data-dir").unwrap_or_default());
        ensure!(machine.resolve(&[&lock])? == [fact("lock")], "the member holds {}, and not {lock}", fact("lock"));

        let adoption = Adoption {
            host: None,
            unit: unit.to_owned(),
            user: fact("user").to_owned(),
            group: fact("group").to_owned(),
            other_groups: fact("groups")
                .split_whitespace()
                .filter(|name| *name != fact("group"))
                .map(str::to_owned)
                .collect(),
            may_bind_low_ports: fact("low-ports") == "1",
            restart: Vec::new(),
            originals: BTreeMap::new(),
            fingerprint: String::new(),
            found_checksum: checksum(&machine.read(&format!("{CONFIG_DIR}/{CONFIG_FILE}"))?),
            configuration: String::new(),
        };
        let mut process = Self { config, files: BTreeMap::new(), adoption, warnings };
        process.copy_certificates(machine)?;
        process.copy_variables(machine, pid, &variables)?;

        let sums: String = process.files.values().map(|contents| checksum(contents)).collect();
        process.adoption.fingerprint = checksum((process.config.bare_text() + fact("user") + &sums).as_bytes());
        Ok(process)
    }

    pub(super) fn name(&self) -> &str {
        self.config.string("name").unwrap_or_default()
    }

    /// A member reloads these files, so their age does not matter.
    fn copy_certificates(&mut self, machine: &Machine) -> anyhow::Result<()> {
        for (section, key, name) in CERTIFICATES {
            let Some(mut keys) = self.config.get(section).cloned() else { continue };
            let Some(path) = keys[key].as_str() else { continue };
            let contents = machine.read(path)?;
            ensure!(!contents.is_empty(), "{path} is missing or empty");

            self.files.insert(name.to_owned(), contents);
            self.adoption.originals.insert(name.to_owned(), path.to_owned());
            keys[key] = format!("{CONFIG_DIR}/{name}").into();
            self.config.set(Entry::new(section, keys));
        }
        Ok(())
    }

    fn copy_variables(&mut self, machine: &Machine, pid: &str, variables: &[(String, String)]) -> anyhow::Result<()> {
        let path = format!("{CONFIG_DIR}/{CREDENTIALS_FILE}");
        let contents = if self.adoption.unit == unit::NAME && !machine.read(&path)?.is_empty() {
            self.adoption.originals.insert(CREDENTIALS_FILE.to_owned(), path.clone());
            read_unchanged(machine, pid, &path).context(path)?
        } else {
            let is_read = |name: &str| VARIABLES.iter().any(|start| name.to_ascii_uppercase().starts_with(start));
            let lines = variables
                .iter()
                .filter(|(name, _)| is_read(name))
                .map(|(name, value)| format!("{name}=\"{}\"\n", value.replace('\\', r"\\").replace('"', "\\\"")));
            lines.flat_map(String::into_bytes).collect()
        };
        self.files.extend((!contents.is_empty()).then(|| (CREDENTIALS_FILE.to_owned(), contents)));
        Ok(())
    }
}

/// Returns the settings, and warnings about those that are left out.
fn read_settings(
    machine: &Machine,
    pid: &str,
    working_directory: &str,
    variables: &[(String, String)],
) -> anyhow::Result<(Document, Vec<String>)> {
    let mut absolute =
        |path: &str| Path::new(working_directory).join(path.trim_start_matches("./")).display().to_string();
    let words = read_words(machine, pid, "cmdline")?;
    let arguments: Vec<String> = words.into_iter().skip(1).skip_while(|word| word == "server").collect();
    let read = |path: &str| read_unchanged(machine, pid, &absolute(path)).map_err(|error| error.to_string());
    let (keys, notes) =
        quorate_server_config::export(&arguments, variables, &read).map_err(|reason| anyhow!(reason))?;

    let mut config = Document::default();
    for (key, value) in keys {
        config.set(Entry::new(&key, value));
    }
    let data_dir = format!("{}.etcd", config.string("name").unwrap_or("default"));
    for (key, default) in
        [("name", "default"), ("data-dir", &data_dir), ("advertise-client-urls", "http://localhost:2379")]
    {
        if !config.has(key) {
            config.set(Entry::new(key, default));
        }
    }
    paths::replace(&mut config, &mut absolute);

    let warnings = notes.iter().filter(|note| note.is_warning).map(|note| format!("{}: {}", note.subject, note.text));
    Ok((config, warnings.collect()))
}

fn read_words(machine: &Machine, pid: &str, file: &str) -> anyhow::Result<Vec<String>> {
    let bytes = machine.read(&format!("/proc/{pid}/{file}"))?;
    Ok(String::from_utf8_lossy(&bytes).split_terminator('\0').map(str::to_owned).collect())
}

/// Reads a file that the process has read only at its start.
fn read_unchanged(machine: &Machine, pid: &str, path: &str) -> anyhow::Result<Vec<u8>> {
    let contents = machine.read(path)?;
    ensure!(
        machine.is_older_than_process(path, pid)?,
        "the file has changed since the member started, so it may have settings that never ran. Check it, and restart the \
         member. If its start script writes the file, move that step to ExecStartPre="
    );
    Ok(contents)
}
