//! `quorate cert user`, `member` and `renew`: the certificates in the subdirectories.

use super::backup::BackupOptions;
use super::certificate::Subject;
use super::directory::{CaBundle, Directory, Files, LEAVES, Port};
use super::document::{Document, Entry};
use super::member::{Member, NAME_CHARS_MAX};
use super::sources::{CONFIG_FILE, Sources};
use super::update;
use super::validity::Validity;
use quorate_cli_common::failure::Failure;
use quorate_cli_common::new_member::path;
use quorate_go_compat::flags::Values;
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use std::time::SystemTime;

const REPLICA_SETTING: &str = "quorate-replica";

/// Adds the subdirectory of a client. `user` is the name in its certificate.
pub(crate) fn add_user(
    files: &mut Files,
    subdirectory: &str,
    user: &str,
    clients: &CaBundle,
    not_after: SystemTime,
) -> anyhow::Result<()> {
    let subject = Subject { name: user.to_owned(), hosts: Vec::new(), usages: vec![ClientAuth] };
    files.add(format!("{subdirectory}/{}", Port::Client.ca_file()), clients.pem());
    files.add_pair(&format!("{subdirectory}/client"), clients.signer.issue(&subject, not_after)?);
    Ok(())
}

/// Adds the certificates of a member. Without `peers`, the clients' CA signs both.
pub(crate) fn add_member(
    files: &mut Files,
    member: &Member,
    clients: &CaBundle,
    peers: Option<&CaBundle>,
    not_after: SystemTime,
) -> anyhow::Result<()> {
    let name = &member.name;
    let subject = |more_hosts: &[&str], usages| {
        let more = more_hosts.iter().map(|&host| host.to_owned()).filter(|host| !member.hosts.contains(host));
        Subject { name: name.clone(), hosts: member.hosts.iter().cloned().chain(more).collect(), usages }
    };

    // The names of the loopback interface let an operator connect through a tunnel.
    let server = subject(&["localhost", "127.0.0.1"], vec![ServerAuth]);
    files.add(format!("{name}/{}", Port::Client.ca_file()), clients.pem());
    files.add_pair(&format!("{name}/server"), clients.signer.issue(&server, not_after)?);

    // The peer port checks the address that a certificate comes from, which is 127.0.0.1 for all members on loopback.
    let peer = subject(if member.is_on_loopback() { &["127.0.0.1"] } else { &[] }, vec![ServerAuth, ClientAuth]);
    if let Some(peers) = peers {
        files.add(format!("{name}/{}", Port::Peer.ca_file()), peers.pem());
    }
    files.add_pair(&format!("{name}/peer"), peers.unwrap_or(clients).signer.issue(&peer, not_after)?);
    Ok(())
}

/// `cert user`
pub(crate) fn user(values: &Values) -> Result<(), Failure> {
    let [directory, name] = &values.words[..] else {
        return Err(Failure::arguments("name the directory and the user"));
    };
    let is_odd = name.starts_with('.') || name.contains(|letter: char| "/=".contains(letter) || letter.is_control());
    if is_odd || !(1..=NAME_CHARS_MAX).contains(&name.chars().count()) {
        return Err(Failure::arguments(format!(
            "{name:?} is not a valid name for a user's directory: use up to 64 characters, without '/', '=' or a leading '.'"
        )));
    }

    let (directory, mut files) = (Directory::open(path(directory))?, Files::default());
    let user = if values.is_set("password-login") { "" } else { name };
    add_user(&mut files, name, user, &directory.ca_bundle(Port::Client)?, Validity::read(values)?.earliest)?;
    if directory.certificates(&format!("{name}/client.crt")).is_ok_and(|found| found[0].subject().name == user) {
        println!(
            "{} exists, and nothing was changed. `quorate cert renew` issues a new certificate.",
            directory.show(name)
        );
        return Ok(());
    }
    directory.write_new(&files)?;

    println!("Wrote {}: ca.crt, client.crt and client.key.", directory.show(name));
    match user {
        "" => println!("The certificate names no user, so its client logs in with a password."),
        user => {
            println!("The certificate identifies the user {user:?}. Add that user and its role with `quorate ctl`.")
        }
    }
    Ok(())
}

/// Returns whether the directory has certificates for this member's name and all of its hosts.
pub(crate) fn is_issued(directory: &Directory, member: &Member) -> bool {
    let hosts = directory.certificates(&format!("{}/peer.crt", member.name)).map(|found| found[0].subject().hosts);
    hosts.is_ok_and(|hosts| member.hosts.iter().all(|host| hosts.contains(host)))
}

/// `cert member`: adds a member, or sets the role and the priority of one that the directory has.
pub(crate) fn member(values: &Values) -> Result<(), Failure> {
    let [directory, word] = &values.words[..] else {
        return Err(Failure::arguments("name the directory and one member, such as m4=10.0.0.4"));
    };
    if !matches!(values.given("role"), None | Some("voter" | "replica")) {
        return Err(Failure::arguments("--role must be voter or replica"));
    }
    let (directory, mut files) = (Directory::open(path(directory))?, Files::default());
    let mut sources = Sources::load(&directory)?;

    let named = sources.find(word).is_none().then(|| Member::parse(word)).transpose().map_err(Failure::arguments)?;
    let name = named.as_ref().map_or(word, |member| &member.name).clone();
    let new = named.filter(|member| !is_issued(&directory, member));
    if let Some(member) = &new {
        let retired = format!("{}/{name}", update::RETIRED);
        let config = directory.read_if_present(&format!("{retired}/{CONFIG_FILE}"))?;
        if config.is_some_and(|config| !config.contains(&format!("{name}={}", member.entry().peer_urls))) {
            return Err(Failure::failed(format!(
                "{name} was retired on another machine, and repeating that command would hit the new member. Choose another \
                 name, or delete {} if you are done with the old machine",
                directory.show(&retired)
            )));
        }
        if directory.has(&format!("{name}/peer.crt")) {
            return Err(Failure::failed(format!(
                "{} exists, and nothing is overwritten. `quorate cert renew {} {word}` adds hosts to its certificates",
                directory.show(&name),
                values.words[0]
            )));
        }
        let clients = directory.ca_bundle(Port::Client)?;
        let peers = directory.has_peer_ca().then(|| directory.ca_bundle(Port::Peer)).transpose()?;
        let mut validity = Validity::read(values)?;
        validity.avoid_members(&directory, &[])?;
        add_member(&mut files, member, &clients, peers.as_ref(), validity.next_member())?;
        directory.ensure_new(&files)?;
    }

    if sources.members.is_empty() {
        return write_certificates_alone(&directory, &name, &files, values);
    }
    match &new {
        Some(member) => sources.add(member),
        None if sources.find(&name).is_none() => {
            return Err(Failure::failed(format!(
                "{} exists, but has no configuration for {name}",
                directory.show(&name)
            )));
        }
        None => {}
    }

    let has_new_role = set_role_and_priority(&mut sources, &name, values);
    update::plan(&directory, &mut sources, BackupOptions::default(), &mut files)?;
    let is_replica = sources.find(&name).is_some_and(|member| is_replica(&member.config(&sources.shared)));
    if new.is_some() {
        directory.write_new(&files.take_subdirectory(&name))?;
        let role = if is_replica { "replica" } else { "voter" };
        println!("Wrote {}. The member joins as a {role} when it starts.", directory.show(&name));
    } else if has_new_role {
        let text = "the role applies only when a member joins. If the member has joined, remove it, empty its data directory, and deploy";
        sources.warnings.push(text.to_owned());
    }
    Ok(update::write(&directory, &sources, &files)?)
}

/// A directory of `make.sh` has no configuration.
fn write_certificates_alone(directory: &Directory, name: &str, files: &Files, values: &Values) -> Result<(), Failure> {
    if let Some(flag) = ["role", "priority"].into_iter().find(|flag| values.is_given(flag)) {
        return Err(Failure::failed(format!(
            "--{flag} needs a directory of `quorate init`, which holds the configuration"
        )));
    }

    directory.write_new(files)?;
    let written = directory.show(name);
    match files.paths().is_empty() {
        true => println!("{written} exists, and nothing was changed."),
        false => println!(
            "Wrote the certificates in {written}. It has no {CONFIG_FILE}, because no other member's directory has one."
        ),
    }
    Ok(())
}

/// Enters `--role` and `--priority` in a member's own settings. Returns whether its role has changed.
fn set_role_and_priority(sources: &mut Sources, name: &str, values: &Values) -> bool {
    let member =
        sources.members.iter_mut().find(|member| member.name == name).expect("the caller has found or added it");
    if values.is_given("priority") {
        member.own.document.set(Entry::new("quorate-leader-priority", values.int("priority")));
    }

    let wanted = values.given("role").map(|role| role == "replica");
    let changed = wanted.filter(|wanted| *wanted != is_replica(&member.config(&sources.shared)));
    if let Some(wanted) = changed {
        member.own.document.set(Entry::new(REPLICA_SETTING, wanted));
    }
    changed.is_some()
}

/// The server also reads the words that YAML 1.1 and Go have for `true`.
fn is_replica(config: &Document) -> bool {
    let is_true = |word: &str| ["true", "t", "1", "yes", "y", "on"].contains(&word.to_ascii_lowercase().as_str());
    config
        .get(REPLICA_SETTING)
        .is_some_and(|value| value.as_bool() == Some(true) || *value == 1 || value.as_str().is_some_and(is_true))
}

/// `cert renew`
pub(crate) fn renew(values: &Values) -> Result<(), Failure> {
    let [directory, chosen @ ..] = &values.words[..] else { return Err(Failure::arguments("name the directory")) };
    let (directory, mut validity) = (Directory::open(path(directory))?, Validity::read(values)?);
    let (clients, peers) = (directory.ca_bundle(Port::Client)?, directory.ca_bundle(Port::Peer)?);

    let mut subdirectories = directory.leaf_directories()?;
    let extended =
        chosen.iter().filter(|word| word.contains('=') && !directory.has(word)).map(|word| Member::parse(word));
    let extended = extended.collect::<Result<Vec<_>, _>>().map_err(Failure::arguments)?;
    if let Some(other) = extended.iter().find(|member| !directory.has(&format!("{}/peer.crt", member.name))) {
        return Err(Failure::failed(format!("{} is not the directory of a member", directory.show(&other.name))));
    }
    let plain =
        chosen.iter().filter(|word| !word.contains('=') || directory.has(word)).map(|name| name.trim_end_matches('/'));
    let chosen: Vec<&str> = plain.chain(extended.iter().map(|member| member.name.as_str())).collect();
    if let Some(unknown) = chosen.iter().find(|name| !subdirectories.iter().any(|subdirectory| subdirectory == *name)) {
        return Err(Failure::failed(format!("{} is not the directory of a member or a user", directory.show(unknown))));
    }
    subdirectories.retain(|subdirectory| chosen.is_empty() || chosen.contains(&subdirectory.as_str()));
    if subdirectories.is_empty() {
        return Err(Failure::failed(format!("{} contains no directory of a member or a user", directory.show(""))));
    }

    validity.avoid_members(&directory, &subdirectories)?;
    let dated = subdirectories.iter().map(|subdirectory| {
        let is_member = directory.has(&format!("{subdirectory}/peer.crt"));
        (subdirectory, if is_member { validity.next_member() } else { validity.earliest })
    });

    let (mut files, mut is_cut_short) = (Files::default(), false);
    for ((subdirectory, not_after), (leaf, port)) in dated.flat_map(|dated| LEAVES.map(|leaf| (dated, leaf))) {
        let file = format!("{subdirectory}/{leaf}.crt");
        if !directory.has(&file) {
            continue;
        }

        let cas = if port == Port::Peer { &peers } else { &clients };
        let mut names = directory.leaf(&file, &cas.all)?.subject();
        for host in extended.iter().filter(|member| member.name == *subdirectory).flat_map(|member| &member.hosts) {
            if !names.hosts.contains(host) {
                names.hosts.push(host.clone());
            }
        }
        files.add_pair(&format!("{subdirectory}/{leaf}"), cas.signer.issue(&names, not_after)?);
        is_cut_short |= cas.all[0].not_after() < not_after;
    }
    directory.replace(&files)?;

    println!("Renewed the certificates and keys of {}.", subdirectories.join(", "));
    println!(
        "Copy the .crt and .key files of each directory to its machine. `quorate deploy` does that for members, without a restart."
    );
    if is_cut_short {
        eprintln!(
            "Warning: some certificates expire early, with their CA. Rotate it with `quorate cert authority add`."
        );
    }
    Ok(())
}
