//! The commands that find a client and stop it. Only `quorate ctl` has them.

use super::{Action, CLUSTER, leaf};
use crate::action::activity::{clients, limit, slow, usage};
use quorate_cli::command_line::tree::{Command, Lookup};
use quorate_go_compat::flags::{Flag, Hint, Kind};

const ROWS: Flag = Flag::new("rows", Kind::Uint, "The most rows; 0 for all").or("40");

pub(super) const CLIENTS: Command<Action> = Command {
    words: Hint::OneOf(&["kill"]),
    ..leaf(
        "clients [kill <ID|user:NAME|address:IP>] [options]",
        "Lists the connections of all members, or closes some",
        &clients::clients,
    )
    .group(CLUSTER)
    .flags(&[
        ROWS,
        Flag::new("for", Kind::Duration, "With kill: also refuse the calls of that user or address for this time"),
    ])
    .lesson("PROGRAM clients\nPROGRAM clients kill address:10.0.0.7 --for=10m")
};

pub(super) const DU: Command<Action> =
    leaf("du [prefix] [options]", "Shows the keys, bytes and history of each folder", &usage::du)
        .completing(Lookup::Key)
        .group(CLUSTER)
        .flags(&[ROWS])
        .lesson("PROGRAM du\nPROGRAM du /registry/");

pub(super) const LIMIT: Command<Action> = Command::parent("limit", "Slows clients down, or bounds what a prefix stores", &[])
    .group(CLUSTER)
    .children(&[
        leaf("list", "Lists the limits and blocks, and how often each was hit", &limit::list).lesson("PROGRAM limit list"),
        leaf("remove <user:NAME|address:IP|prefix:PREFIX>", "Removes all limits and blocks of a target", &limit::remove)
            .lesson("PROGRAM limit remove user:batch"),
        leaf("set <user:NAME|address:IP|prefix:PREFIX> [options]", "Sets limits; other limits of the target stay", &limit::set)
            .flags(&[
                Flag::new("requests", Kind::Uint, "Calls per second at each member; further calls wait"),
                Flag::new("bytes", Kind::Text, "The most bytes of keys and values below the prefix, such as 500MB"),
                Flag::new("keys", Kind::Uint, "The most keys below the prefix"),
                Flag::new("for", Kind::Duration, "Time after which these limits end"),
                Flag::new("dry-run", Kind::Bool, "Only count the calls that these limits would delay or refuse"),
            ])
            .lesson("PROGRAM limit set user:batch --requests=100 --for=1h\nPROGRAM limit set prefix:jobs/ --keys=100000 --bytes=1GB"),
    ]);

pub(super) const SLOW: Command<Action> =
    leaf("slow [options]", "Shows recent slow, large and refused calls with their cause", &slow::slow)
        .group(CLUSTER)
        .flags(&[Flag::new("rows", Kind::Uint, "The most rows of each kind; 0 for all").or("10")])
        .newer()
        .lesson("PROGRAM slow\nPROGRAM slow -w json");
