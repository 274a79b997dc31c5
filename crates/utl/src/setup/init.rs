//! `quorate init`: writes the folder of a new cluster.

use super::certificate::new_authority;
use super::folder::{Authorities, Files, Folder, Port};
use super::issue::{add_member, add_user, end_of_validity};
use super::member::{CONFIG_FILE, ENVIRONMENT_FILE, Listed, Member, endpoints_line, ensure_distinct, template};
use quorate_cli::failure::Failure;
use quorate_cli::new_member::path;
use quorate_go_compat::flags::Values;
use quorate_go_compat::{hex, shell_word};

const ROOT: &str = "root";
const USERS_FILE: &str = "users.json";
const PASSWORD_FILE: &str = "root/password";

pub(super) fn init(values: &Values) -> Result<(), Failure> {
    let (folder, members) = match &values.words[..] {
        [folder, members @ ..] if !members.is_empty() && !folder.contains('=') => (folder, members),
        _ => {
            return Err(Failure::arguments(
                "name a folder and the members: quorate init FOLDER m1=HOST m2=HOST m3=HOST",
            ));
        }
    };
    let members = members.iter().map(|word| Member::parse(word)).collect::<Result<Vec<_>, _>>();
    let members = members.map_err(Failure::arguments)?;
    if let Some(flag) = ["config-dir", "data-dir"].into_iter().find(|flag| values.text(flag).is_empty()) {
        return Err(Failure::arguments(format!("--{flag} is empty")));
    }

    let files = files_of(&members, values)?;
    let folder = Folder::create(path(folder))?;
    folder.write_new(&files)?;

    let names: Vec<&str> = members.iter().map(|member| member.name.as_str()).collect();
    let config_dir = values.text("config-dir");
    print!(
        "Wrote a folder for each member: {names}. The next steps:\n\
         1. Copy the files of each member's folder to {config_dir} on its machine, and start the member there.\n\
         2. Turn on users:\n     . {environment}\n     quorate ctl auth apply {users}\n\
         3. Keep {folder} safe, and away from the members. It holds the keys of the authorities, and root's password.\n",
        names = names.join(", "),
        environment = shell_word(&folder.show(ENVIRONMENT_FILE)),
        users = shell_word(&folder.show(USERS_FILE)),
        folder = values.words[0],
    );
    if members.len() < 3 {
        eprintln!("Warning: a cluster of fewer than three members stops when one of them fails.");
    }
    Ok(())
}

fn files_of(members: &[Member], values: &Values) -> Result<Files, Failure> {
    let (cluster, not_after): (Vec<Listed>, _) =
        (members.iter().map(Member::listed).collect(), end_of_validity(values)?);
    ensure_distinct(&cluster)?;
    let ports = [Port::Client, Port::Peer];
    let mut taken = vec![ROOT, ENVIRONMENT_FILE, USERS_FILE];
    taken.extend(ports.iter().flat_map(|port| [port.authorities_file(), port.key_file()]));
    if let Some(member) = members.iter().find(|member| taken.contains(&member.name.as_str())) {
        return Err(Failure::arguments(format!("no member can be named {}: the folder needs that name", member.name)));
    }

    let mut files = Files::default();
    let [clients, peers] = ports.map(|port| {
        let pair = new_authority(port.word())?;
        files.add(port.key_file(), &pair.key);
        files.add(port.authorities_file(), &pair.certificate);
        Authorities::of_new(&pair)
    });
    let (clients, peers) = (clients?, peers?);

    let template = template(&secret(), values.text("config-dir"), values.text("data-dir"));
    for member in members {
        add_member(&mut files, member, &clients, Some(&peers), not_after)?;
        files.add(format!("{}/{CONFIG_FILE}", member.name), member.config(&template, &cluster));
    }

    add_user(&mut files, ROOT, ROOT, &clients, not_after)?;
    files.add(PASSWORD_FILE, secret() + "\n");
    files.add(USERS_FILE, format!("{{\n  \"{ROOT}\": {{\"password-file\": \"{{folder}}/{PASSWORD_FILE}\"}}\n}}\n"));
    files.add(ENVIRONMENT_FILE, environment(&cluster));
    Ok(files)
}

fn secret() -> String {
    hex(&rand::random::<[u8; 16]>())
}

/// The script finds its own folder, so the folder may be moved, or be written from a container.
fn environment(cluster: &[Listed]) -> String {
    format!(
        "# Makes `quorate ctl` and etcdctl act as root. In bash or zsh: . FOLDER/env\n\
         {}\n\
         quorate_root=$(CDPATH= cd -- \"$(dirname -- \"${{BASH_SOURCE:-$0}}\")\" > /dev/null && pwd)/{ROOT}\n\
         export ETCDCTL_CACERT=\"$quorate_root/ca.crt\"\n\
         export ETCDCTL_CERT=\"$quorate_root/client.crt\"\n\
         export ETCDCTL_KEY=\"$quorate_root/client.key\"\n\
         unset quorate_root\n",
        endpoints_line(cluster)
    )
}
