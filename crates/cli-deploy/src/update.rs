//! Updates the files that are derived from a cluster's configuration, after any command that may change it.

use super::backup::{self, BackupOptions};
use super::directory::{Directory, Files, Port};
use super::member::MemberEntry;
use super::sources::{SHARED_FILE, Sources};
use anyhow::ensure;
use quorate_go_compat::shell_word;

pub(crate) const ENVIRONMENT_FILE: &str = "env";
const ENDPOINTS_EXPORT: &str = "export ETCDCTL_ENDPOINTS=";
pub(crate) const USERS_FILE: &str = "users.json";
pub(crate) const RECORD_FILE: &str = "cluster-id";
/// The subdirectory that stands for `--release`.
pub(crate) const RELEASE_DIRECTORY: &str = "release";
/// `quorate retire` moves a member's subdirectory into this one.
pub(crate) const RETIRED: &str = ".retired";
pub(crate) const ROOT: &str = "root";
/// The files of the user root, each with the variable that names it.
pub(crate) const ROOT_FILES: [(&str, &str); 3] =
    [("ETCDCTL_CACERT", "ca.crt"), ("ETCDCTL_CERT", "client.crt"), ("ETCDCTL_KEY", "client.key")];

pub(crate) fn ensure_free_name(member: &str) -> anyhow::Result<()> {
    let mut taken = vec![ROOT, ENVIRONMENT_FILE, USERS_FILE, SHARED_FILE, backup::KEY_FILE];
    taken.extend([RECORD_FILE, RELEASE_DIRECTORY]);
    taken.extend([Port::Client, Port::Peer].iter().flat_map(|port| [port.ca_file(), port.key_file()]));
    ensure!(
        !taken.contains(&member),
        "no member can be named {member}, because the directory uses that name for something else"
    );
    Ok(())
}

/// Adds the files that are missing or outdated.
pub(crate) fn plan(
    directory: &Directory,
    sources: &mut Sources,
    backup: BackupOptions,
    files: &mut Files,
) -> anyhow::Result<()> {
    backup::set_up(directory, sources, backup, files)?;

    // The operator may have chosen other endpoints, so they change only with the members. They are written first, because
    // the generated files tell a repeated command what has changed.
    if sources.has_other_members(directory)? {
        plan_endpoints(directory, sources, files)?;
    }
    sources.generate(directory, files)
}

/// Makes the script `env` name all members.
pub(crate) fn plan_endpoints(directory: &Directory, sources: &Sources, files: &mut Files) -> anyhow::Result<()> {
    let endpoints = endpoints_line(&sources.member_entries(directory)?);
    if let Some(script) = directory.read_if_present(ENVIRONMENT_FILE)? {
        let line = |line| format!("{}\n", if str::starts_with(line, ENDPOINTS_EXPORT) { &endpoints } else { line });
        files.update(directory, ENVIRONMENT_FILE.to_owned(), &script.lines().map(line).collect::<String>());
    }
    Ok(())
}

/// Writes the planned files into a directory that exists, and tells the operator.
pub(crate) fn write(directory: &Directory, sources: &Sources, files: &Files) -> anyhow::Result<()> {
    write_quietly(directory, sources, files)?;

    let paths = files.paths();
    if paths.is_empty() {
        println!("The members' files are up to date.");
    } else {
        println!("Updated {}.", paths.join(", "));
        println!("To bring the change to the machines: {}", deploy_command(directory));
    }
    Ok(())
}

/// Works like [`write()`], but prints only the warnings.
pub(crate) fn write_quietly(directory: &Directory, sources: &Sources, files: &Files) -> anyhow::Result<()> {
    directory.replace(files)?;
    for warning in &sources.warnings {
        eprintln!("Warning: {warning}.");
    }
    Ok(())
}

pub(crate) fn deploy_command(directory: &Directory) -> String {
    format!("quorate deploy {}", shell_word(directory.show("").trim_end_matches('/')))
}

/// Returns the script `env`. It finds its own directory, so the directory may be moved, or be written from a container.
pub(crate) fn environment(cluster: &[MemberEntry], root_files: &[(&str, &str)]) -> String {
    let exports: Vec<String> =
        root_files.iter().map(|(variable, file)| format!("export {variable}=\"$quorate_root/{file}\"\n")).collect();
    format!(
        "# Makes `quorate ctl` and etcdctl act as root. In bash or zsh: . DIRECTORY/env\n\
         {}\n\
         quorate_root=$(CDPATH= cd -- \"$(dirname -- \"${{BASH_SOURCE:-$0}}\")\" > /dev/null && pwd)/{ROOT}\n\
         {}unset quorate_root\n",
        endpoints_line(cluster),
        exports.concat()
    )
}

/// Returns the line of the shell script `env` that names the members.
fn endpoints_line(cluster: &[MemberEntry]) -> String {
    let urls: Vec<&str> = cluster.iter().map(|member| member.client_urls.as_str()).collect();
    format!("{ENDPOINTS_EXPORT}'{}'", urls.join(",").replace('\'', r"'\''"))
}
