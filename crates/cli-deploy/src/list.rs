//! `quorate cert list`: lists the certificates by their expiry dates.

use super::certificate::{Certificate, DAY};
use super::directory::Directory;
use quorate_cli_common::failure::Failure;
use quorate_cli_common::new_member::path;
use quorate_go_compat::flags::Values;
use quorate_go_compat::{counted, escape, time_text};
use std::time::SystemTime;

pub(crate) fn list(values: &Values) -> Result<(), Failure> {
    let [directory] = &values.words[..] else { return Err(Failure::arguments("name one directory")) };
    let directory = Directory::open(path(directory))?;

    // A subdirectory's copy of a CA would only repeat its line.
    let mut files = directory.names("")?;
    let own = files.clone();
    for subdirectory in directory.leaf_directories()? {
        let names = directory
            .names(&subdirectory)?
            .into_iter()
            .filter(|name| !(name.ends_with("ca.crt") && own.contains(name)));
        files.extend(names.map(|name| format!("{subdirectory}/{name}")));
    }

    let (mut found, mut unreadable) = (Vec::new(), Vec::new());
    for file in files.iter().filter(|file| file.ends_with(".crt")) {
        match directory.certificates(file) {
            Ok(certificates) => found.extend(certificates.into_iter().map(|certificate| (file, certificate))),
            Err(error) => unreadable.push(format!("{error:#}")),
        }
    }
    if found.is_empty() && unreadable.is_empty() {
        return Err(Failure::failed(format!("{} contains no .crt file", directory.show(""))));
    }

    found.sort_by_key(|(_, certificate)| certificate.names.not_after / DAY.as_secs().cast_signed());
    let width = found.iter().map(|(file, _)| file.chars().count()).max().unwrap_or(0);
    println!("{:10}  {:10}  {:width$}  FOR", "EXPIRES", "LEFT", "FILE");
    for (file, certificate) in &found {
        let date = time_text(certificate.names.not_after.saturating_mul(1_000_000_000));
        println!("{date:.10}  {:10}  {file:width$}  {}", time_left(certificate), subject_text(certificate));
    }
    if unreadable.is_empty() { Ok(()) } else { Err(Failure::failed(unreadable.join("; "))) }
}

fn time_left(certificate: &Certificate) -> String {
    match certificate.not_after().duration_since(SystemTime::now()) {
        Ok(left) => counted(left.as_secs() / DAY.as_secs(), "day"),
        Err(_) => "EXPIRED".to_owned(),
    }
}

fn subject_text(certificate: &Certificate) -> String {
    let subject = certificate.subject();
    let name = if subject.name.is_empty() { "(no name)" } else { &subject.name };
    let text =
        if subject.hosts.is_empty() { name.to_owned() } else { format!("{name} at {}", subject.hosts.join(", ")) };
    escape(text.as_bytes())
}
