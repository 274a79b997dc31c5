//! The commands `quorate init`, `cert`, `deploy`, `adopt` and `retire`, with their flags and texts.

use super::{deploy, init, issue, list, rotate_ca};
use quorate_cli_common::command_line::execute::{Action, run};
use quorate_cli_common::command_line::tree::Command;
use quorate_go_compat::flags::{Flag, Hint, Kind};

pub(crate) const INIT_PROGRAM: &str = "quorate init";
pub(crate) const CERT_PROGRAM: &str = "quorate cert";
pub(crate) const DEPLOY_PROGRAM: &str = "quorate deploy";
pub(crate) const ADOPT_PROGRAM: &str = "quorate adopt";
pub(crate) const RETIRE_PROGRAM: &str = "quorate retire";

const DAYS: Flag = Flag::new(
    "days",
    Kind::Int,
    "Number of days for which the certificates are valid. Without this flag, each further member gets 30 days more",
)
.or("365");
const SKIP: Flag = Flag::new("skip", Kind::Text, "Members to leave alone, which may be down (comma-separated)");
const SSH: Flag =
    Flag::new("ssh", Kind::Text, "Command that connects to a machine, such as \"ssh -l admin -J bastion\"").or("ssh");
const TUNNEL: Flag = Flag::new("tunnel", Kind::Bool, "Reach the members' client ports through ssh, too");
const YES: Flag = Flag::new("yes", Kind::Bool, "Do not ask before the plan is carried out").short('y');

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
    Flag::new("ca-cert", Kind::Text, "Certificate of an existing CA that signs for the client port, instead of a new CA").with_hint(Hint::File),
    Flag::new("ca-key", Kind::Text, "Key of that CA").with_hint(Hint::File),
    Flag::new("config-dir", Kind::Text, "Directory of a member's configuration and certificates on its machine").or("/etc/quorate"),
    Flag::new("data-dir", Kind::Text, "Data directory of each member").or("/var/lib/quorate"),
    DAYS,
    Flag::new("peer-ca-cert", Kind::Text, "Certificate of an existing CA for the peer port. Each certificate that it signs can act as a member").with_hint(Hint::File),
    Flag::new("peer-ca-key", Kind::Text, "Key of that CA").with_hint(Hint::File),
])
.example("PROGRAM prod m1=10.0.0.1 m2=10.0.0.2 m3=10.0.0.3,kv.example.com\nPROGRAM prod --backup-to=s3://bucket/prod");

pub(crate) static DEPLOY: Command<Action> = Command::leaf(
    "deploy <directory> [<name>...]",
    "Installs, changes and upgrades the cluster of a directory of `quorate init`, over ssh",
    run(deploy::deploy),
)
.long(
    "Compares the directory with the machines of all members, or of the named ones, and shows its plan. It then installs what \
     differs, starts new and stopped members, and restarts changed ones, one at a time and the leader last.\n\
     It never removes a member or deletes data. After an interruption, repeat it.\n\
     Each machine needs systemd, bash, and a login that is root or may use sudo.",
)
.flags(&[
    Flag::new("bootstrap", Kind::Bool, "Create the cluster if no machine has data, and enable authentication"),
    Flag::new("certificates-only", Kind::Bool, "Install only the certificates, on every machine that can be reached"),
    Flag::new("downgrade", Kind::Bool, "Allow a release that is older than the installed one"),
    Flag::new("dry-run", Kind::Bool, "Check the files and show the plan, but change no machine. Exits with 2 if there is something to do"),
    Flag::new("interrupt-quorum", Kind::Bool, "Restart a voter even if no quorum remains meanwhile, as in a cluster of one or two"),
    Flag::new("no-start", Kind::Bool, "Install the files and the release, but start and restart no member"),
    Flag::new("no-verify", Kind::Bool, "Install a certificate although the member itself would reject it"),
    Flag::new("overwrite", Kind::Bool, "Override the objections that were listed, such as an edit on a machine"),
    Flag::new("release", Kind::Text, "Directory with the packages or archives to install (default DIRECTORY/release). Without one, each machine keeps its release").with_hint(Hint::File),
    Flag::new("restart", Kind::Bool, "Also restart the members that have not changed"),
    SKIP,
    SSH,
    TUNNEL,
    Flag::new("wait", Kind::Duration, "How long a member may take to become healthy").or("2m"),
    YES,
])
.example("PROGRAM prod --bootstrap --release=target/packages\nPROGRAM prod --dry-run\nPROGRAM prod m2 --restart");

pub(crate) static ADOPT: Command<Action> = Command::leaf(
    "adopt <directory> <host>...",
    "Writes the directory for `quorate deploy` from a running cluster, over ssh",
    run(deploy::adopt),
)
.long(
    "Reads the settings and certificates of the member that runs under systemd on each host, and changes no machine. \
     Name the hosts of all members. They must run Quorate, so migrate from etcd first.\n\
     If root logs in with a password, set ETCDCTL_USER and ETCDCTL_PASSWORD.",
)
.flags(&[
    Flag::new("cacert", Kind::Text, "CA file that verifies the members (default $ETCDCTL_CACERT)")
        .with_hint(Hint::File),
    Flag::new("cert", Kind::Text, "Client certificate of the administrator (default $ETCDCTL_CERT)")
        .with_hint(Hint::File),
    Flag::new("key", Kind::Text, "Key of that certificate (default $ETCDCTL_KEY)").with_hint(Hint::File),
    SSH,
    TUNNEL,
    Flag::new("unit", Kind::Text, "systemd units under which the members may run (comma-separated)").or("quorate,etcd"),
])
.example("PROGRAM prod 10.0.0.1 10.0.0.2 10.0.0.3 --cacert=ca.pem --cert=root.pem --key=root-key.pem");

pub(crate) static RETIRE: Command<Action> = Command::leaf(
    "retire <directory> <name>",
    "Removes a member, and takes the service and the keys off its machine, over ssh",
    run(deploy::retire),
)
.long(
    "Shows its plan, and asks. It then removes the member if the other voters keep a quorum, disables the service, and deletes \
     the files that `quorate deploy` has installed. It names what is left, also on a machine that it cannot reach.\n\
     After an interruption, or when such a machine is back, repeat it.",
)
.flags(&[
    Flag::new("delete-data", Kind::Bool, "Also delete the member's data"),
    Flag::new("dry-run", Kind::Bool, "Only show the plan, and exit with 2"),
    SKIP,
    SSH,
    TUNNEL,
    Flag::new("wait", Kind::Duration, "How long the removal may take").or("2m"),
    YES,
])
.example("PROGRAM prod m3\nPROGRAM prod m3 --delete-data");

pub(crate) static CERT: Command<Action> = Command::parent(
    "cert",
    "Issues, renews and lists the certificates in a directory of `quorate init`",
    &[
        Command::parent(
            "authority",
            "Rotates the certificate authority (CA) of the members or of the clients",
            &[
                Command::leaf(
                    "add <directory> members|clients|both",
                    "Step 1: creates a new CA, which signs from now on, and keeps trusting the old CA",
                    run(rotate_ca::add),
                )
                .example("PROGRAM authority add prod members"),
                Command::leaf(
                    "renew <directory> members|clients|both",
                    "Step 2: reissues the old CA's certificates with the new CA, with new keys and the same expiry dates",
                    run(rotate_ca::renew),
                )
                .example("PROGRAM authority renew prod members"),
                Command::leaf(
                    "retire <directory> members|clients|both",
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
