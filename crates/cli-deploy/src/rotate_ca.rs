//! `quorate cert authority`: rotates the certificate authority (CA) of a port while the cluster runs.
//!
//! `add` puts a new CA in front of the old one, so that both are trusted and the new one signs. `renew` reissues
//! the port's certificates, and `retire` removes the old one. Each step can be repeated after an interruption,
//! because the key file always holds the key of the first CA.

use super::certificate::{Certificate, new_ca};
use super::directory::{CaBundle, Directory, Files, LEAVES, Port};
use super::sources::ADOPTION_FILE;
use quorate_cli_common::failure::Failure;
use quorate_cli_common::new_member::path;
use quorate_go_compat::flags::Values;

/// Takes a step for the ports that the arguments name. The members come first, because they must be the first to retire a shared CA.
fn for_each_port(values: &Values, step: fn(&Directory, Port) -> Result<(), Failure>) -> Result<(), Failure> {
    let wanted = || Failure::arguments("name the directory, and the CA to rotate: members, clients or both");
    let [directory, word] = &values.words[..] else { return Err(wanted()) };
    let ports: Vec<Port> =
        [Port::Peer, Port::Client].into_iter().filter(|port| port.word() == word || word == "both").collect();
    if ports.is_empty() {
        return Err(wanted());
    }
    let directory = Directory::open(path(directory))?;
    if ports.contains(&Port::Client) {
        ensure_one_client_ca(&directory)?;
    }
    ports.into_iter().try_for_each(|port| step(&directory, port))
}

/// A rotation gives members and clients the same `ca.crt`, but an adopted cluster may have a CA for each direction.
fn ensure_one_client_ca(directory: &Directory) -> anyhow::Result<()> {
    let cas = directory.certificates(Port::Client.ca_file())?;
    for member in directory.leaf_directories()? {
        let file = format!("{member}/server.crt");
        if directory.has(&format!("{member}/{ADOPTION_FILE}")) && directory.has(&file) {
            anyhow::ensure!(
                directory.leaf(&file, &cas).is_ok(),
                "{} is not signed by the clients' CA, so clients would reject the members. Rotate these CAs with your own tool",
                directory.show(&file)
            );
        }
    }
    Ok(())
}

/// An adopted file may hold a chain of CAs without any rotation.
fn has_new_ca(cas: &[Certificate]) -> bool {
    cas.len() > 1 && cas[0].is_generated_ca()
}

/// `cert authority add`. It does not need the old CA's key, so it is also the way out when that key is lost.
pub(crate) fn add(values: &Values) -> Result<(), Failure> {
    for_each_port(values, add_ca)
}

fn add_ca(directory: &Directory, port: Port) -> Result<(), Failure> {
    let signing = directory.signing_port(port);
    let old = directory.certificates(signing.ca_file())?;
    let is_first = signing != port;
    let has_key = !is_first && directory.has(port.key_file());
    let old_key = has_key.then(|| directory.ca_bundle(port)).transpose()?.map(|cas| cas.signer.key());

    let (mut files, bundle) = (Files::default(), old.iter().map(Certificate::pem).collect::<String>());
    let is_rotating = has_new_ca(&old) && has_key;
    if is_rotating {
        distribute(directory, port, &bundle, &mut files)?;
    } else {
        // In either order, the key file never lacks the key of the first CA.
        let new = new_ca(port.word())?;
        if let Some(old_key) = old_key {
            files.add(port.key_file(), new.key.clone() + &old_key);
        }
        distribute(directory, port, &(new.certificate + &bundle), &mut files)?;
        if !has_key {
            files.add(port.key_file(), new.key);
        }
    }
    directory.replace(&files)?;

    let (file, port_users) = (port.ca_file(), port.word());
    match is_rotating {
        true => println!("The {port_users} already have a new CA beside the old one."),
        false => println!("The {port_users} have a new CA beside the old one."),
    }
    println!("Copy {file} to {}.", receivers(port));
    if is_first {
        println!("Make it the members' --peer-trusted-ca-file, and restart them one at a time.");
    }
    println!("Only then run `quorate cert authority renew`.");
    Ok(())
}

/// Returns the CAs of a port, and fails unless a rotation is in progress.
fn rotating_cas(directory: &Directory, port: Port) -> Result<CaBundle, Failure> {
    let cas = directory.ca_bundle(port)?;
    if directory.signing_port(port) != port || !has_new_ca(&cas.all) {
        let reason = format!("the {} have no old CA: begin with `quorate cert authority add`", port.word());
        return Err(Failure::failed(reason));
    }
    Ok(cas)
}

/// Returns the certificates of a port that an old CA has signed, each with its path without the extension.
fn outdated(directory: &Directory, port: Port, cas: &CaBundle) -> anyhow::Result<Vec<(String, Certificate)>> {
    let mut found = Vec::new();
    for subdirectory in directory.leaf_directories()? {
        let leaves = LEAVES.iter().filter(|(_, of)| directory.signing_port(*of) == port);
        for stem in leaves
            .map(|(leaf, _)| format!("{subdirectory}/{leaf}"))
            .filter(|stem| directory.has(&format!("{stem}.crt")))
        {
            let certificate = directory.leaf(&format!("{stem}.crt"), &cas.all)?;
            if !certificate.is_signed_by(&cas.all[0]) {
                found.push((stem, certificate));
            }
        }
    }
    Ok(found)
}

/// `cert authority renew`. The certificates keep their expiry dates, and those of the other port do not change.
pub(crate) fn renew(values: &Values) -> Result<(), Failure> {
    for_each_port(values, reissue)
}

fn reissue(directory: &Directory, port: Port) -> Result<(), Failure> {
    let cas = rotating_cas(directory, port)?;

    let mut files = Files::default();
    for (stem, old) in outdated(directory, port, &cas)? {
        files.add_pair(&stem, cas.signer.issue(&old.subject(), old.not_after())?);
    }
    directory.replace(&files)?;

    println!("The new CA has signed all certificates that the old one had signed.");
    println!("Copy the .crt and .key files to {}. Only then run `quorate cert authority retire`.", receivers(port));
    Ok(())
}

/// `cert authority retire`
pub(crate) fn retire(values: &Values) -> Result<(), Failure> {
    for_each_port(values, retire_ca)
}

fn retire_ca(directory: &Directory, port: Port) -> Result<(), Failure> {
    let cas = rotating_cas(directory, port)?;
    if let Some((stem, _)) = outdated(directory, port, &cas)?.first() {
        let reason = "is not signed by the new CA: run `quorate cert authority renew`, and copy the files first";
        return Err(Failure::failed(format!("{}.crt {reason}", directory.show(stem))));
    }

    // Any certificate of a CA that only the peer port trusts counts as a member's, and this CA has signed for clients.
    let (newest, old) = cas.all.split_first().expect("a file has at least one");
    if port == Port::Client && directory.has_peer_ca() {
        let of_peers = directory.certificates(Port::Peer.ca_file())?;
        if of_peers.iter().any(|trusted| old.iter().any(|old| trusted.is_signed_by(old))) {
            return Err(Failure::failed(
                "the members still trust this CA, so its clients could act as members: retire it for the members first",
            ));
        }
    }

    let mut files = Files::default();
    files.add(port.key_file(), cas.signer.key());
    distribute(directory, port, &newest.pem(), &mut files)?;
    directory.replace(&files)?;

    println!("The {} have only the new CA.", port.word());
    println!("Copy {} to {}.", port.ca_file(), receivers(port));
    println!("Open connections stay open. To close those that use the old CA, restart the members one at a time.");
    Ok(())
}

/// Adds the copies of a port's CAs, and then the original, which marks the step as done.
fn distribute(directory: &Directory, port: Port, bundle: &str, files: &mut Files) -> anyhow::Result<()> {
    for subdirectory in directory.leaf_directories()? {
        if port == Port::Client || directory.has(&format!("{subdirectory}/peer.crt")) {
            files.add(format!("{subdirectory}/{}", port.ca_file()), bundle);
        }
    }
    files.add(port.ca_file(), bundle);
    Ok(())
}

fn receivers(port: Port) -> &'static str {
    match port {
        Port::Client => "all members and all clients",
        Port::Peer => "all members",
    }
}
