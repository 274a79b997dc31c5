//! `quorate init`: writes the directory of a new cluster, or generates the members' files in a directory that exists.

use super::backup::{self, BackupOptions};
use super::certificate::{CertificateAndKey, adopt_ca, new_ca};
use super::directory::{CaBundle, Directory, Files, Port};
use super::issue::{add_member, add_user, is_issued};
use super::member::{Member, MemberEntry, ensure_distinct, shared_settings};
use super::sources::{OWN_FILE, SHARED_FILE, Sources};
use super::update::{self, ENVIRONMENT_FILE, ROOT, ROOT_FILES, USERS_FILE};
use super::validity::Validity;
use anyhow::{Context, anyhow};
use quorate_cli_common::failure::Failure;
use quorate_cli_common::new_member::path;
use quorate_go_compat::flags::Values;
use quorate_go_compat::{hex, io_text, shell_word, user_file};

const PASSWORD_FILE: &str = "root/password";
const USAGE: &str = "name a directory and the members: quorate init DIRECTORY m1=HOST m2=HOST m3=HOST";

pub(crate) fn init(values: &Values) -> Result<(), Failure> {
    let (directory, members) = match &values.words[..] {
        [directory, members @ ..] if path(directory).is_dir() || !members.is_empty() && !directory.contains('=') => {
            (path(directory), members)
        }
        _ => return Err(Failure::arguments(USAGE)),
    };
    let members = members.iter().map(|word| Member::parse(word)).collect::<Result<Vec<_>, _>>();
    let members = members.map_err(Failure::arguments)?;
    if let Some(flag) = ["config-dir", "data-dir"].into_iter().find(|flag| values.text(flag).is_empty()) {
        return Err(Failure::arguments(format!("--{flag} is empty")));
    }
    let backup = BackupOptions::read(values)?;

    if members.is_empty() {
        return refresh(&Directory::open(directory)?, backup, values);
    }

    let (sources, files) = first_files(&members, values)?;
    let directory = Directory::create(directory)?;
    if members.iter().all(|member| is_issued(&directory, member)) {
        return refresh(&directory, backup, values);
    }
    create(&directory, sources, files, backup, values)
}

/// Completes and writes the files of a new cluster.
fn create(
    directory: &Directory,
    mut sources: Sources,
    mut files: Files,
    backup: BackupOptions,
    values: &Values,
) -> Result<(), Failure> {
    directory.ensure_new(&files)?;
    update::plan(directory, &mut sources, backup, &mut files)?;
    directory.write_new(&files)?;

    let names: Vec<&str> = sources.members.iter().map(|member| member.name.as_str()).collect();
    let secrets = if directory.has(backup::KEY_FILE) { "CAs and of the backup" } else { "CAs" };
    print!(
        "Wrote a directory for each member: {names}. The next steps:\n\
         1. Install and start the members, and enable authentication:\n     {deploy} --bootstrap --release=DIRECTORY-OF-PACKAGES\n\
         2. Make `quorate ctl` and etcdctl act as root:\n     . {environment}\n\
         3. Keep {directory} safe, and away from the members. It holds the keys of the {secrets}, and root's password.\n\
         Change the configuration only in {shared} and in each member's {OWN_FILE}, and not on the machines.\n",
        names = names.join(", "),
        deploy = update::deploy_command(directory),
        environment = shell_word(&directory.show(ENVIRONMENT_FILE)),
        directory = values.words[0],
        shared = directory.show(SHARED_FILE),
    );
    if values.is_given("ca-cert") {
        eprintln!("Warning: each client certificate of your CA logs in as the user that it names, even root.");
    }
    if names.len() < 3 {
        eprintln!("Warning: a cluster of fewer than three members stops when one of them fails.");
    }
    Ok(())
}

/// Generates the members' files in a directory that exists.
fn refresh(directory: &Directory, backup: BackupOptions, values: &Values) -> Result<(), Failure> {
    let (mut sources, mut files) = (Sources::load(directory)?, Files::default());
    if sources.members.is_empty() {
        return Err(Failure::arguments(format!("{} contains no member's configuration; {USAGE}", values.words[0])));
    }

    // A running member would not find its data or its certificates if these paths changed.
    let present =
        [("config-dir", Some(sources.config_dir())), ("data-dir", sources.shared.document.string("data-dir"))];
    for (flag, present) in present {
        if values.given(flag).is_some_and(|given| present.map(path) != Some(path(given))) {
            let file = directory.show(SHARED_FILE);
            return Err(Failure::failed(format!(
                "{file} exists with a different --{flag}, and nothing is overwritten"
            )));
        }
    }

    for port in [Port::Client, Port::Peer] {
        if let Some(given) = existing_ca(values, port)?
            && !directory.read(port.ca_file())?.contains(&given.certificate)
        {
            let file = directory.show(port.ca_file());
            return Err(Failure::failed(format!("{file} exists with a different CA, and nothing is overwritten")));
        }
    }

    update::plan(directory, &mut sources, backup, &mut files)?;
    update::write(directory, &sources, &files)?;
    if files.paths().contains(&backup::KEY_FILE) {
        println!(
            "Keep a copy of {} elsewhere: nobody can read the backup without it.",
            directory.show(backup::KEY_FILE)
        );
    }
    Ok(())
}

/// Returns the configuration of a new cluster, and the files that are not generated from it.
fn first_files(members: &[Member], values: &Values) -> Result<(Sources, Files), Failure> {
    let (cluster, mut validity): (Vec<MemberEntry>, _) =
        (members.iter().map(Member::entry).collect(), Validity::read(values)?);
    ensure_distinct(&cluster)?;
    let ports = [Port::Client, Port::Peer];
    for member in members {
        update::ensure_free_name(&member.name).map_err(|error| Failure::arguments(error.to_string()))?;
    }

    let mut files = Files::default();
    let given = [existing_ca(values, Port::Client)?, existing_ca(values, Port::Peer)?];
    if matches!(&given, [Some(clients), Some(peers)] if clients.key == peers.key) {
        return Err(Failure::arguments(
            "with one CA for both ports, clients could act as members. Leave out --peer-ca-cert",
        ));
    }
    let mut given = given.into_iter();
    let [clients, peers] = ports.map(|port| {
        let pair = given.next().flatten().map_or_else(|| new_ca(port.word()), Ok)?;
        files.add(port.key_file(), &pair.key);
        files.add(port.ca_file(), &pair.certificate);
        CaBundle::from_new_ca(&pair)
    });
    let (clients, peers) = (clients?, peers?);

    let shared = shared_settings(&cluster, &secret(), values.text("config-dir"), values.text("data-dir"))?;
    let mut sources = Sources::new(shared);
    for member in members {
        add_member(&mut files, member, &clients, Some(&peers), validity.next_member())?;
        sources.add(member);
    }

    add_user(&mut files, ROOT, ROOT, &clients, validity.earliest)?;
    files.add(PASSWORD_FILE, secret() + "\n");
    files.add(USERS_FILE, format!("{{\n  \"{ROOT}\": {{\"password-file\": \"{{folder}}/{PASSWORD_FILE}\"}}\n}}\n"));
    files.add(ENVIRONMENT_FILE, update::environment(&cluster, &ROOT_FILES));
    Ok((sources, files))
}

/// Reads the CA that the flags name for a port, if they do.
fn existing_ca(values: &Values, port: Port) -> Result<Option<CertificateAndKey>, Failure> {
    let flags = if port == Port::Client { ["ca-cert", "ca-key"] } else { ["peer-ca-cert", "peer-ca-key"] };
    let [certificate, key] = match flags.map(|flag| values.given(flag)) {
        [None, None] => return Ok(None),
        [Some(certificate), Some(key)] => [certificate, key],
        _ => return Err(Failure::arguments(format!("--{} and --{} belong together", flags[0], flags[1]))),
    };

    let read = |file: &str| {
        let bytes = user_file::read_bytes(path(file))
            .map_err(|error| anyhow!("cannot read {file}: {}", io_text::reason(&error)))?;
        user_file::text(&bytes).map_err(|error| anyhow!("cannot read {file}: {error}"))
    };
    let ca =
        adopt_ca(&read(certificate)?, &read(key)?).with_context(|| format!("cannot use {certificate} with {key}"))?;
    Ok(Some(ca))
}

fn secret() -> String {
    hex(&rand::random::<[u8; 16]>())
}
