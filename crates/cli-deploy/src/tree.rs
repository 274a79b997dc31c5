//! The commands `quorate init` and `quorate cert`, with their flags and texts.

use super::{init, issue, list, rotate_ca};
use quorate_cli_common::command_line::execute::{Action, run};
use quorate_cli_common::command_line::tree::Command;
use quorate_go_compat::flags::{Flag, Hint, Kind};

pub(crate) const INIT_PROGRAM: &str = "quorate init";
pub(crate) const CERT_PROGRAM: &str = "quorate cert";

const DAYS: Flag = Flag::new("days", Kind::Int, "Number of days for which the certificates are valid").or("365");

pub(crate) static INIT: Command<Action> = Command::leaf(
    "init <directory> [<name>=<host>[,<host>...]...]",
    "Generates the configuration and the mTLS certificates of a new cluster",
    run(init::init),
)
.long(
    "Writes a directory for each member, with its configuration and certificates, and one for the user root. It never replaces a key.\n\
     A member's first host is the address or name in its URLs. Its certificates are valid for the other hosts, too.\n\
     Without members, it regenerates each member's quorate.yaml from cluster.yaml and the member's member.yaml.",
)
.flags(&[
    Flag::new("backup-key", Kind::Text, "File with the key of an existing backup, to use instead of a new key. Without --backup-to, the members get only the key").with_hint(Hint::File),
    Flag::new("backup-to", Kind::Text, "Set up an encrypted continuous backup to this directory or s3://, gs:// or az:// URL"),
    Flag::new("compare", Kind::Text, "Only check that nothing is lost if the named member's installed quorate.yaml, read from standard input, is replaced"),
    Flag::new("config-dir", Kind::Text, "Directory of a member's configuration and certificates on its machine").or("/etc/quorate"),
    Flag::new("data-dir", Kind::Text, "Data directory of each member").or("/var/lib/quorate"),
    DAYS,
])
.example("PROGRAM prod m1=10.0.0.1 m2=10.0.0.2 m3=10.0.0.3,kv.example.com\nPROGRAM prod --backup-to=s3://bucket/prod");

pub(crate) static CERT: Command<Action> = Command::parent(
    "cert",
    "Issues, renews and lists the certificates in a directory of `quorate init`",
    &[
        Command::parent(
            "authority",
            "Rotates the certificate authority (CA) of the members or of the clients",
            &[
                Command::leaf(
                    "add <directory> members|clients",
                    "Step 1: creates a new CA, which signs from now on, and keeps trusting the old CA",
                    run(rotate_ca::add),
                )
                .example("PROGRAM authority add prod members"),
                Command::leaf(
                    "renew <directory> members|clients",
                    "Step 2: reissues the old CA's certificates with the new CA, with new keys and the same expiry dates",
                    run(rotate_ca::renew),
                )
                .example("PROGRAM authority renew prod members"),
                Command::leaf(
                    "retire <directory> members|clients",
                    "Step 3: removes the old CA, once all certificates are reissued",
                    run(rotate_ca::retire),
                )
                .example("PROGRAM authority retire prod members"),
            ],
        ),
        Command::leaf("help [command]", "Help about any command", Action::Help),
        Command::leaf("list <directory>", "Lists the certificates, beginning with those that expire first", run(list::list))
            .example("PROGRAM list prod\nPROGRAM list /etc/quorate"),
        Command::leaf(
            "member <directory> <name>[=<host>[,<host>...]]",
            "Writes the directory of a new member, or sets a member's role or priority",
            run(issue::member),
        )
        .flags(&[
            DAYS,
            Flag::new("priority", Kind::Int, "The leader transfers its leadership to a healthy voter with a higher priority"),
            Flag::new("role", Kind::Text, "voter or replica; a new member is a voter by default").with_hint(Hint::OneOf(&["voter", "replica"])),
        ])
        .example("PROGRAM member prod m4=10.0.0.4 --role=replica\nPROGRAM member prod m3 --priority=2"),
        Command::leaf(
            "renew <directory> [<name>[=<host>,...]...]",
            "Replaces the certificates and keys of the named members and users, or of all",
            run(issue::renew),
        )
        .flags(&[DAYS])
        .example("PROGRAM renew prod\nPROGRAM renew prod web --days=90\nPROGRAM renew prod m1=kv.example.com"),
        Command::leaf("user <directory> <name>", "Issues a client certificate for a user, and writes it into the user's directory", run(issue::user))
            .flags(&[
                DAYS,
                Flag::new(
                    "password-login",
                    Kind::Bool,
                    "Name no user in the certificate, for a client of the JSON API such as Patroni, which logs in with a password",
                ),
            ])
            .example("PROGRAM user prod web"),
    ],
);
