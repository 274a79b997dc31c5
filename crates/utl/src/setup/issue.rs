//! `quorate cert user`, `member` and `renew`: the certificates in the subfolders.

use super::certificate::{DAY, Holder};
use super::folder::{Authorities, Files, Folder, LEAVES, Port};
use super::member::{CONFIG_FILE, Member, NAME_CHARS_MAX, configured, ensure_distinct, relisted};
use quorate_cli::failure::Failure;
use quorate_cli::new_member::path;
use quorate_go_compat::flags::Values;
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use std::time::SystemTime;

const DAYS_MAX: u32 = 3_650;

/// The time that `--days` names.
pub(super) fn end_of_validity(values: &Values) -> Result<SystemTime, Failure> {
    let days = u32::try_from(values.int("days")).ok().filter(|days| (1..=DAYS_MAX).contains(days));
    days.map(|days| SystemTime::now() + DAY * days)
        .ok_or_else(|| Failure::arguments(format!("--days must be 1 to {DAYS_MAX}")))
}

/// Adds the subfolder of a client. `user` is the name in its certificate.
pub(super) fn add_user(
    files: &mut Files,
    subfolder: &str,
    user: &str,
    clients: &Authorities,
    not_after: SystemTime,
) -> anyhow::Result<()> {
    let holder = Holder { name: user.to_owned(), hosts: Vec::new(), usages: vec![ClientAuth] };
    files.add(format!("{subfolder}/{}", Port::Client.authorities_file()), clients.pem());
    files.add_pair(&format!("{subfolder}/client"), clients.signer.issue(&holder, not_after)?);
    Ok(())
}

/// Adds the certificates of a member. Without `peers`, the authority of the clients signs both.
pub(super) fn add_member(
    files: &mut Files,
    member: &Member,
    clients: &Authorities,
    peers: Option<&Authorities>,
    not_after: SystemTime,
) -> anyhow::Result<()> {
    let name = &member.name;
    let holder = |more_hosts: &[&str], usages| {
        let more = more_hosts.iter().map(|&host| host.to_owned()).filter(|host| !member.hosts.contains(host));
        Holder { name: name.clone(), hosts: member.hosts.iter().cloned().chain(more).collect(), usages }
    };

    // The names of the loopback interface let an operator connect through a tunnel.
    let server = holder(&["localhost", "127.0.0.1"], vec![ServerAuth]);
    files.add(format!("{name}/{}", Port::Client.authorities_file()), clients.pem());
    files.add_pair(&format!("{name}/server"), clients.signer.issue(&server, not_after)?);

    // The peer port checks the address that a certificate comes from, which is 127.0.0.1 for all members on loopback.
    let peer = holder(if member.is_on_loopback() { &["127.0.0.1"] } else { &[] }, vec![ServerAuth, ClientAuth]);
    if let Some(peers) = peers {
        files.add(format!("{name}/{}", Port::Peer.authorities_file()), peers.pem());
    }
    files.add_pair(&format!("{name}/peer"), peers.unwrap_or(clients).signer.issue(&peer, not_after)?);
    Ok(())
}

/// `cert user`
pub(super) fn user(values: &Values) -> Result<(), Failure> {
    let [folder, name] = &values.words[..] else { return Err(Failure::arguments("name the folder and the user")) };
    let is_odd = name.starts_with('.') || name.contains(|letter: char| "/=".contains(letter) || letter.is_control());
    if is_odd || !(1..=NAME_CHARS_MAX).contains(&name.chars().count()) {
        return Err(Failure::arguments(format!(
            "{name:?} is no name for a user's folder: use up to 64 characters, without '/', '=' or a leading '.'"
        )));
    }

    let (folder, mut files) = (Folder::open(path(folder))?, Files::default());
    let user = if values.is_set("password-login") { "" } else { name };
    add_user(&mut files, name, user, &folder.authorities(Port::Client)?, end_of_validity(values)?)?;
    folder.write_new(&files)?;

    println!("Wrote {}: ca.crt, client.crt and client.key.", folder.show(name));
    match user {
        "" => println!("The certificate names no user, so its client logs in with a password."),
        user => {
            println!("The certificate stands for the user {user:?}. Add that user and its role with `quorate ctl`.")
        }
    }
    Ok(())
}

/// `cert member`
pub(super) fn member(values: &Values) -> Result<(), Failure> {
    let [folder, word] = &values.words[..] else {
        return Err(Failure::arguments("name the folder and one member, such as m4=10.0.0.4"));
    };
    let member = Member::parse(word).map_err(Failure::arguments)?;
    let (folder, mut files) = (Folder::open(path(folder))?, Files::default());

    let clients = folder.authorities(Port::Client)?;
    let peers = folder.has_peer_authority().then(|| folder.authorities(Port::Peer)).transpose()?;
    add_member(&mut files, &member, &clients, peers.as_ref(), end_of_validity(values)?)?;

    let mut cluster = configured(&folder)?;
    cluster.retain(|listed| listed.name != member.name);
    let model = cluster.first().map(|listed| format!("{}/{CONFIG_FILE}", listed.name));
    cluster.push(member.listed());
    let others = relisted(&folder, &cluster)?;
    if let Some(model) = &model {
        ensure_distinct(&cluster)?;
        let config = member.config(&folder.read(model)?, &cluster);
        files.add(format!("{}/{CONFIG_FILE}", member.name), config);
    }
    folder.write_new(&files)?;
    folder.replace(&others)?;

    let written = folder.show(&member.name);
    let Some(model) = model else {
        println!(
            "Wrote the certificates in {written}. It has no {CONFIG_FILE}, because no other member's folder has one."
        );
        return Ok(());
    };
    println!("Wrote {written}, with the settings of {}. The member joins when it starts.", folder.show(&model));
    println!(
        "The other members' {CONFIG_FILE} now name it in initial-cluster and cors. Bring that change to their machines."
    );
    Ok(())
}

/// `cert renew`
pub(super) fn renew(values: &Values) -> Result<(), Failure> {
    let [folder, chosen @ ..] = &values.words[..] else { return Err(Failure::arguments("name the folder")) };
    let (folder, not_after) = (Folder::open(path(folder))?, end_of_validity(values)?);
    let (clients, peers) = (folder.authorities(Port::Client)?, folder.authorities(Port::Peer)?);

    let mut holders = folder.holders()?;
    let chosen: Vec<&str> = chosen.iter().map(|name| name.trim_end_matches('/')).collect();
    if let Some(unknown) = chosen.iter().find(|name| !holders.iter().any(|holder| holder == *name)) {
        return Err(Failure::failed(format!("{} is no folder of a member or a user", folder.show(unknown))));
    }
    holders.retain(|holder| chosen.is_empty() || chosen.contains(&holder.as_str()));
    if holders.is_empty() {
        return Err(Failure::failed(format!("{} holds no folder of a member or a user", folder.show(""))));
    }

    let mut files = Files::default();
    for (holder, (leaf, port)) in holders.iter().flat_map(|holder| LEAVES.map(|leaf| (holder, leaf))) {
        let file = format!("{holder}/{leaf}.crt");
        if !folder.has(&file) {
            continue;
        }

        let authorities = if port == Port::Peer { &peers } else { &clients };
        let old = folder.leaf(&file, authorities)?;
        files.add_pair(&format!("{holder}/{leaf}"), authorities.signer.issue(&old.holder(), not_after)?);
    }
    folder.replace(&files)?;

    println!("Renewed the certificates and keys of {}.", holders.join(", "));
    println!("Copy the .crt and .key files of each folder to its machine. Members need no restart.");
    Ok(())
}
