//! The systemd unit of a member, and the drop-ins that fit it to the member's configuration. No I/O.
//!
//! Invariant: no drop-in names the backup's directory. systemd resolves each such path before a start, so a dead mount would
//! keep all members down.

use super::paths::{self, backup_directory};
use crate::document::Document;
use crate::sources::distinct;
use std::path::Path;

pub(super) const NAME: &str = "quorate.service";
pub(super) const TEXT: &str = include_str!("../../../../packaging/debian/quorate.service");
/// The unit reads its configuration here.
pub(super) const CONFIG_DIR: &str = "/etc/quorate";
/// systemd creates this directory, and gives it to the service's user.
pub(super) const STATE_DIRECTORY: &str = "/var/lib/quorate";
pub(super) const DROP_INS: &str = "/etc/systemd/system/quorate.service.d";
pub(super) const PATHS_DROP_IN: &str = "deploy.conf";
/// This name sorts after the `override.conf` in which the operator may have given the member its flags.
pub(super) const ADOPTION_DROP_IN: &str = "zz-adopted.conf";
pub(super) const HEADER: &str =
    "# `quorate deploy` replaces this file. Use `systemctl edit quorate` for your own settings.\n";

/// `data_directories` must include the targets of symbolic links, which systemd does not follow to their mounts.
pub(super) fn paths_drop_in(config: &Document, data_directories: &[String], program: &str) -> String {
    let is_below = |path: &str, parents: &[&str]| parents.iter().any(|parent| Path::new(path).starts_with(parent));
    let word = |path: &String| {
        let word = path.replace('%', "%%");
        if path.contains([' ', '\'']) { format!("\"{word}\"") } else { word }
    };
    let mounts = data_directories.iter().map(word).collect::<Vec<_>>().join(" ");

    // The units up to release 0.6.0 have `strict`.
    let mut written = data_directories.iter().map(String::as_str).chain(backup_directory(config)).chain(logs(config));
    let protection = if written.any(|path| is_below(path, &["/etc", "/usr"])) { "no" } else { "full" };
    let mut text = format!("{HEADER}[Unit]\nRequiresMountsFor={mounts}\n[Service]\nProtectSystem={protection}\n");

    let needed = paths::all(config);
    for (hidden, line) in [(["/home", "/root"], "ProtectHome=no\n"), (["/tmp", "/var/tmp"], "PrivateTmp=no\n")] {
        if is_below(program, &hidden) || needed.iter().chain(data_directories).any(|path| is_below(path, &hidden)) {
            text += line;
        }
    }
    text
}

fn logs(config: &Document) -> impl Iterator<Item = &str> {
    ["log-outputs", "quorate-audit-log"]
        .into_iter()
        .filter_map(|key| config.string(key))
        .flat_map(|files| files.split(','))
}

fn directives(text: &str) -> Vec<(String, String)> {
    let lines: Vec<&str> = text.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';'])).collect();
    let joined = lines.join("\n").replace("\\\n", " ");
    let pairs = joined.lines().filter_map(|line| line.split_once('='));
    pairs.map(|(key, value)| (key.trim().to_owned(), value.trim().to_owned())).collect()
}

pub(super) fn restart_directives(other: &str) -> Vec<String> {
    let chosen = directives(other).into_iter().filter(|(key, _)| key == "Restart" || key == "RestartSec");
    chosen.map(|(key, value)| format!("{key}={value}")).collect()
}

/// Returns whether a unit runs commands beside the member as root, which they would lose to the member's `User=`.
pub(super) fn has_root_commands(text: &str) -> bool {
    let all = directives(text);
    let user = all.iter().rfind(|(key, _)| key == "User").map_or("root", |(_, user)| user.as_str());
    user == "root" && all.iter().any(|(key, command)| key.starts_with("ExecStartP") && !command.starts_with('+'))
}

/// Returns whether somebody has added a setting to the installed [`PATHS_DROP_IN`].
pub(super) fn is_edited(drop_in: &str) -> bool {
    let own =
        ["RequiresMountsFor", "ProtectSystem", "ReadWritePaths", "ProtectHome", "PrivateTmp", "Restart", "RestartSec"];
    directives(drop_in).iter().any(|(key, _)| !own.contains(&key.as_str()))
}

/// Returns the settings of another unit for which ours has no counterpart. A command is left out, since it may hold a secret.
pub(super) fn lost_directives(other: &str) -> Vec<String> {
    let replaced = "Description Documentation Type NotifyAccess User Group SupplementaryGroups Environment EnvironmentFile \
                    ExecStart WorkingDirectory PermissionsStartOnly LimitNOFILE Restart RestartSec TimeoutStartSec WantedBy Alias";
    let own = directives(TEXT);
    let lost: Vec<String> = directives(other)
        .into_iter()
        .filter(|directive| !own.contains(directive) && !replaced.split(' ').any(|key| key == directive.0))
        .filter(|(_, value)| {
            !value.split_whitespace().all(|word| word.starts_with("network") || word == "CAP_NET_BIND_SERVICE")
        })
        .map(
            |(key, value)| {
                if key.starts_with("Exec") || key.starts_with("Set") { key } else { format!("{key}={value}") }
            },
        )
        .collect();
    distinct(lost.iter().map(String::as_str))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_unit_waits_for_the_data_and_never_names_the_backup() {
        for (backup, line) in
            [("/mnt/b", "ProtectSystem=full"), ("/usr/b", "ProtectSystem=no"), ("/home/b", "ProtectHome=no")]
        {
            let config = Document::read(&format!("quorate-backup-to: {backup}")).unwrap();
            let text = paths_drop_in(&config, &["/data".to_owned(), "/a 1%".to_owned()], "/usr/bin/quorate");
            assert!(text.contains("[Unit]\nRequiresMountsFor=/data \"/a 1%%\"\n") && text.contains(line), "{text}");
            assert!(!text.contains(backup) && !is_edited(&text) && is_edited(&(text + "Nice=1\n")));
        }
    }

    #[test]
    fn the_unit_keeps_what_its_program_and_commands_need() {
        assert!(paths_drop_in(&Document::default(), &[], "/home/a/quorate").contains("ProtectHome=no"));
        assert!(has_root_commands("ExecStartPre=a"));
        assert!(!has_root_commands("ExecStartPre=+a") && !has_root_commands("User=b\nExecStartPre=a"));
    }

    #[test]
    fn the_settings_that_an_old_unit_would_lose_are_named() {
        let old = "After=network.target\nAfter=vpn.service\n#Nice=1\nExecStart=etcd \\\n --name=a\nExecStartPre=x secret\n\
                   Restart=on-abnormal\nNice = -5\n";
        assert_eq!(lost_directives(old), ["After=vpn.service", "ExecStartPre", "Nice=-5"]);
    }
}
