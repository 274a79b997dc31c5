//! Commands about the tool itself, checks and mirrors.

use super::{Action, UTILITY, leaf, topic};
use crate::action::{about, check, make_mirror, shell};
use quorate_cli_common::command_line::shell as script;
use quorate_cli_common::command_line::tree::Command;
use quorate_go_compat::flags::{Flag, Hint, Kind};

pub(super) const HELP: Command<Action> =
    leaf("help [command]", "Help about any command", &about::help).group(UTILITY).example("PROGRAM help lease grant");

const LOADS: Hint = Hint::OneOf(&["small", "medium", "large", "xLarge"]);

const AUTO_COMPACT: Flag =
    Flag::new("auto-compact", Kind::Bool, "Compact storage with last revision after test is finished.");

const AUTO_DEFRAGMENT: Flag = Flag::new("auto-defrag", Kind::Bool, "Defragment storage after test is finished.");

pub(super) const CHECK: Command<Action> =
    topic!("check", "commands for checking properties of the etcd cluster").group(UTILITY).children(&[
        leaf(
            "datascale [options]",
            "Check the memory usage of holding data for different workloads on a given server endpoint.",
            &check::datascale,
        )
        .long(
            "If no endpoint is provided, localhost will be used. If multiple endpoints are provided, first endpoint \
             will be used.",
        )
        .flags(&[
            Flag::new(
                "load",
                Kind::Text,
                "The datascale check's workload model. Accepted workloads: s(small), m(medium), l(large), xl(xLarge)",
            )
            .or("s")
            .with_hint(LOADS),
            Flag::new("prefix", Kind::Text, "The prefix for writing the datascale check's keys.")
                .or("/etcdctl-check-datascale/"),
            AUTO_COMPACT,
            AUTO_DEFRAGMENT,
        ])
        .example("PROGRAM --endpoints=10.0.0.1:2379 check datascale --load=m --auto-compact"),
        leaf("migration", "Check whether an etcd cluster can change to Quorate in place", &check::migration)
            .long(
                "Asks each member of a serving etcd cluster, and says what to do before the migration. It only reads.",
            )
            .example("PROGRAM --endpoints=10.0.0.1:2379 check migration")
            .quorate_only(),
        leaf("perf [options]", "Check the performance of the etcd cluster", &check::perf)
            .flags(&[
                Flag::new(
                    "load",
                    Kind::Text,
                    "The performance check's workload model. Accepted workloads: s(small), m(medium), l(large), \
                     xl(xLarge). Different workload models use different configurations in terms of number of clients \
                     and expected throughput.",
                )
                .or("s")
                .with_hint(LOADS),
                Flag::new("prefix", Kind::Text, "The prefix for writing the performance check's keys.")
                    .or("/etcdctl-check-perf/"),
                AUTO_COMPACT,
                AUTO_DEFRAGMENT,
            ])
            .example("PROGRAM check perf --load=m"),
    ]);

pub(super) const COMPLETION: Command<Action> = script::completion::<Action>(&shell::completion).group(UTILITY);

pub(super) const MAKE_MIRROR: Command<Action> = leaf(
    "make-mirror [options] <destination>",
    "Makes a mirror at the destination etcd cluster",
    &make_mirror::make_mirror,
)
.group(UTILITY)
.flags(&[
    Flag::new("prefix", Kind::Text, "Key-value prefix to mirror"),
    Flag::new("rev", Kind::Int, "Specify the kv revision to start to mirror"),
    Flag::new(
        "max-txn-ops",
        Kind::Uint,
        "Maximum number of operations permitted in a transaction during syncing updates.",
    )
    .or("128"),
    Flag::new(
        "dest-prefix",
        Kind::Text,
        "destination prefix to mirror a prefix to a different prefix in the destination cluster",
    ),
    Flag::new("no-dest-prefix", Kind::Bool, "mirror key-values to the root of the destination cluster"),
    Flag::new(
        "dest-cert",
        Kind::Text,
        "Identify secure client using this TLS certificate file for the destination cluster",
    )
    .with_hint(Hint::File),
    Flag::new("dest-key", Kind::Text, "Identify secure client using this TLS key file").with_hint(Hint::File),
    Flag::new("dest-cacert", Kind::Text, "Verify certificates of TLS enabled secure servers using this CA bundle")
        .with_hint(Hint::File),
    Flag::new("dest-insecure-transport", Kind::Bool, "Disable transport security for client connections").or("true"),
    Flag::new(
        "dest-user",
        Kind::Text,
        "Destination username[:password] for authentication (prompt if password is not supplied)",
    ),
    Flag::new(
        "dest-password",
        Kind::Text,
        "Destination password for authentication (if this option is used, --user option shouldn't include password)",
    ),
])
.example("PROGRAM --endpoints=10.0.0.1:2379 make-mirror --prefix=config/ --dest-prefix=copy/ 10.0.1.1:2379");

pub(super) const MAN: Command<Action> = leaf("man [options]", "Writes manual pages, one for each command", &shell::man)
    .group(UTILITY)
    .flags(&[Flag::new("dir", Kind::Text, "Directory to write the manual pages to").or("man").with_hint(Hint::File)])
    .example("PROGRAM man --dir=/usr/local/share/man/man1");

pub(super) const OPTIONS: Command<Action> =
    leaf("options", "Show the global command-line flags", &about::options).group(UTILITY).example("PROGRAM options");

pub(super) const VERSION: Command<Action> =
    leaf("version", "Prints the version of etcdctl", &about::version).group(UTILITY).example("PROGRAM version");
