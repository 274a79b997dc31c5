//! The continuous backup in a cluster's directory: its configuration, its keys and its credentials.
//!
//! Invariant: no key is ever replaced, because the backup cannot be read without it.

use super::directory::{Directory, Files, checksum};
use super::document::Entry;
use super::sources::Sources;
use anyhow::{anyhow, ensure};
use quorate_backup::key::Key;
use quorate_cli_common::failure::Failure;
use quorate_cli_common::new_member::path;
use quorate_go_compat::flags::Values;
use quorate_go_compat::{hex, io_text};
use std::collections::BTreeMap;

pub(crate) const KEY_FILE: &str = "backup.key";
/// The variables of the packaged service, such as the credentials for an object store.
pub(crate) const CREDENTIALS_FILE: &str = "environment";
/// The checksum of the credentials that the members got last, which tells the copies from a member's own file.
const COPIED_FILE: &str = ".environment.copied";
const URL_SETTING: &str = "quorate-backup-to";
const KEY_SETTING: &str = "quorate-backup-key-file";

/// The flags `--backup-to` and `--backup-key`.
#[derive(Default)]
pub(crate) struct BackupOptions {
    url: Option<String>,
    key: Option<Vec<u8>>,
}

impl BackupOptions {
    pub(crate) fn read(values: &Values) -> Result<Self, Failure> {
        let url = values.given("backup-to");
        let is_url = |url: &str| ["/", "s3://", "gs://", "az://"].iter().any(|start| url.starts_with(start));
        if url.is_some_and(|url| !is_url(url)) {
            return Err(Failure::arguments(
                "--backup-to must be an absolute path, or begin with s3://, gs:// or az://",
            ));
        }

        let read = |file: &str| {
            let key = quorate_go_compat::user_file::read_bytes(path(file)).map_err(|error| io_text::reason(&error));
            key.and_then(|key| Key::of(&key).map(|_| key).map_err(|error| error.to_string()))
                .map_err(|reason| anyhow!("--backup-key={file}: {reason}"))
        };
        Ok(Self { url: url.map(str::to_owned), key: values.given("backup-key").map(read).transpose()? })
    }
}

/// Adds the backup's configuration to the sources, and gives each member's subdirectory a copy of the keys and the credentials.
pub(crate) fn set_up(
    directory: &Directory,
    sources: &mut Sources,
    wanted: BackupOptions,
    files: &mut Files,
) -> anyhow::Result<()> {
    let mut keys = find_keys(directory, sources)?;
    let needs_key = wanted.key.is_some() || wanted.url.is_some();
    if let Some(given) = wanted.key {
        let is_same = is_same_key(keys.entry(KEY_FILE.to_owned()).or_insert_with(|| given.clone()), &given);
        ensure!(
            is_same,
            "{} contains a different key from --backup-key, and no key is overwritten",
            directory.show(KEY_FILE)
        );
    }

    if let Some(url) = wanted.url {
        sources.shared.document.set(Entry::new(URL_SETTING, url));
        for member in &mut sources.members {
            member.own.document.remove(URL_SETTING);
        }
    }

    if needs_key {
        // A key that the configuration already names may exist only on the machines, so no second one is made.
        let named =
            sources.members.iter().find_map(|member| member.config(&sources.shared).entry(KEY_SETTING).cloned());
        let key_setting = named.unwrap_or_else(|| {
            keys.entry(KEY_FILE.to_owned()).or_insert_with(|| (hex(&rand::random::<[u8; 32]>()) + "\n").into());
            Entry::new(KEY_SETTING, format!("{}/{KEY_FILE}", sources.config_dir()))
        });

        if sources.shared.document.get(KEY_SETTING).is_none() {
            sources.shared.document.set(key_setting);
        }
        for own in sources.members.iter_mut().map(|member| &mut member.own.document) {
            if own.get(KEY_SETTING).is_none() {
                own.remove(KEY_SETTING);
            }
        }
    }

    for (name, key) in &keys {
        let copies = sources.members.iter().map(|member| format!("{}/{name}", member.name));
        for file in [name.clone()].into_iter().chain(copies) {
            if !directory.has(&file) {
                files.add(file, key);
            } else if !is_same_key(&directory.bytes(&file)?, key) {
                let [copy, original] = [&file, name].map(|file| directory.show(file));
                sources.warnings.push(format!(
                    "{copy} differs from {original}, and was left unchanged. A new key needs a new name"
                ));
            }
        }
    }

    let own_directory = format!("{}/", sources.config_dir());
    let named = sources.shared.document.string(KEY_SETTING).and_then(|file| file.strip_prefix(&own_directory));
    if let Some(name) = named.filter(|name| is_key_file(name) && !keys.contains_key(*name)) {
        sources.warnings.push(format!("the configuration names the key {name}. Copy it to {}", directory.show(name)));
    }

    copy_credentials(directory, sources, files)
}

/// The members' copies follow the shared file, also when it is deleted.
fn copy_credentials(directory: &Directory, sources: &Sources, files: &mut Files) -> anyhow::Result<()> {
    let copies = sources.members.iter().map(|member| format!("{}/{CREDENTIALS_FILE}", member.name));
    if directory.has_file(CREDENTIALS_FILE) {
        let credentials = directory.read(CREDENTIALS_FILE)?;
        copies.for_each(|copy| files.update(directory, copy, &credentials));
        files.update(directory, COPIED_FILE.to_owned(), &checksum(credentials.as_bytes()));
    } else if let Some(sum) = directory.read_if_present(COPIED_FILE)?.filter(|_| !directory.has(CREDENTIALS_FILE)) {
        for copy in copies.filter(|copy| directory.bytes(copy).is_ok_and(|bytes| checksum(&bytes) == sum)) {
            directory.remove(&copy)?;
        }
        directory.remove(COPIED_FILE)?;
    }
    Ok(())
}

/// Returns the number of the first line of the credentials that only a shell understands, such as `export NAME=VALUE`.
pub(crate) fn shell_line(credentials: &[u8]) -> Option<usize> {
    let is_command = |line: &str| {
        let name = line.split_once('=').unwrap_or_default().0.trim();
        name.starts_with(char::is_alphabetic) && name.contains(char::is_whitespace)
    };
    String::from_utf8_lossy(credentials).lines().position(is_command).map(|index| index + 1)
}

/// Returns the keys by the names of their files. If release 0.4.0 has created the directory, only subdirectories may have them.
fn find_keys(directory: &Directory, sources: &Sources) -> anyhow::Result<BTreeMap<String, Vec<u8>>> {
    let subdirectories = sources.members.iter().filter(|member| directory.has(&member.name));
    let mut keys = BTreeMap::new();
    for prefix in [String::new()].into_iter().chain(subdirectories.map(|member| format!("{}/", member.name))) {
        for name in directory.names(&prefix)? {
            let file = format!("{prefix}{name}");
            if is_key_file(&name) && directory.has_file(&file) {
                keys.entry(name).or_insert(directory.bytes(&file)?);
            }
        }
    }
    Ok(keys)
}

pub(crate) fn is_key_file(name: &str) -> bool {
    name.starts_with("backup") && name.ends_with(".key")
}

fn is_same_key(one: &[u8], other: &[u8]) -> bool {
    Key::of(one).map(|key| key.id()) == Key::of(other).map(|key| key.id())
}
