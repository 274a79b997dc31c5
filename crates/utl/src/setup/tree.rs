//! The commands `quorate init` and `quorate cert`, with their flags and texts.

use super::{authority, init, issue, list};
use crate::action::{Action, run};
use quorate_cli::command_line::tree::Command;
use quorate_go_compat::flags::{Flag, Hint, Kind};

pub(crate) const INIT_PROGRAM: &str = "quorate init";
pub(crate) const CERT_PROGRAM: &str = "quorate cert";

const DAYS: Flag = Flag::new("days", Kind::Int, "For how many days the certificates are valid").or("365");

pub(crate) static INIT: Command<Action> = Command::leaf(
    "init <directory> [<name>=<host>[,<host>...]...]",
    "Writes the settings and certificates of a new cluster",
    run(init::init),
)
.long(
    "Writes a directory for each member, with its settings and certificates, and one for the user root. It replaces no key.\n\
     A member's first host is the address or name in its URLs. Its certificates are valid for the other hosts, too.\n\
     Without members, it generates each member's quorate.yaml again, from cluster.yaml and the member's member.yaml.",
)
.flags(&[
    Flag::new("backup-key", Kind::Text, "File with the key of an existing backup, to use instead of a new key. Without --backup-to, the members only get the key").offering(Hint::File),
    Flag::new("backup-to", Kind::Text, "Set up an encrypted continuous backup to this directory or s3://, gs:// or az:// URL"),
    Flag::new("compare", Kind::Text, "Only check that the directory may replace this member's quorate.yaml, which is on standard input"),
    Flag::new("config-dir", Kind::Text, "Where a member's files will lie on its machine").or("/etc/quorate"),
    Flag::new("data-dir", Kind::Text, "Where a member will keep its data").or("/var/lib/quorate"),
    DAYS,
])
.lesson("PROGRAM prod m1=10.0.0.1 m2=10.0.0.2 m3=10.0.0.3,kv.example.com\nPROGRAM prod --backup-to=s3://bucket/prod");

pub(crate) static CERT: Command<Action> = Command::parent(
    "cert",
    "Issues, renews and lists the certificates in a directory of `quorate init`",
    &[
        Command::parent(
            "authority",
            "Replaces the authority of the members or of the clients",
            &[
                Command::leaf(
                    "add <directory> members|clients",
                    "Makes a new authority, which is trusted beside the old one and signs from now on",
                    run(authority::add),
                )
                .lesson("PROGRAM authority add prod members"),
                Command::leaf(
                    "renew <directory> members|clients",
                    "Lets the new authority sign the certificates of the old one, with new keys and the same dates",
                    run(authority::renew),
                )
                .lesson("PROGRAM authority renew prod members"),
                Command::leaf(
                    "retire <directory> members|clients",
                    "Removes the old authority, once all certificates are renewed",
                    run(authority::retire),
                )
                .lesson("PROGRAM authority retire prod members"),
            ],
        ),
        Command::leaf("help [command]", "Help about any command", Action::Help),
        Command::leaf("list <directory>", "Lists the certificates, beginning with those that expire first", run(list::list))
            .lesson("PROGRAM list prod\nPROGRAM list /etc/quorate"),
        Command::leaf(
            "member <directory> <name>[=<host>[,<host>...]]",
            "Writes the directory of a new member, or sets a member's role or priority",
            run(issue::member),
        )
        .flags(&[
            DAYS,
            Flag::new("priority", Kind::Int, "The leader transfers its leadership to a healthy voter with a higher priority"),
            Flag::new("role", Kind::Text, "voter or replica; a new member is a voter by default").offering(Hint::OneOf(&["voter", "replica"])),
        ])
        .lesson("PROGRAM member prod m4=10.0.0.4 --role=replica\nPROGRAM member prod m3 --priority=2"),
        Command::leaf(
            "renew <directory> [<name>[=<host>,...]...]",
            "Replaces the certificates and keys of the named members and users, or of all",
            run(issue::renew),
        )
        .flags(&[DAYS])
        .lesson("PROGRAM renew prod\nPROGRAM renew prod web --days=90\nPROGRAM renew prod m1=kv.example.com"),
        Command::leaf("user <directory> <name>", "Writes the directory of a client", run(issue::user))
            .flags(&[
                DAYS,
                Flag::new(
                    "password-login",
                    Kind::Bool,
                    "Name no user in the certificate, for a client of the JSON API such as Patroni, which logs in with a password",
                ),
            ])
            .lesson("PROGRAM user prod web"),
    ],
);
