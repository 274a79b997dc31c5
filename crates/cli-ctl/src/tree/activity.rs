//! The commands that find a client and stop it. Only `quorate ctl` has them.

use super::{Action, CLUSTER, leaf};
use crate::action::activity::{clients, limit, slow, usage};
use quorate_cli_common::command_line::tree::{Command, Lookup};
use quorate_go_compat::flags::{Flag, Hint, Kind};

const ROWS: Flag = Flag::new("rows", Kind::Uint, "Maximum number of rows; 0 for all").or("40");

pub(super) const CLIENTS: Command<Action> = Command {
    words: Hint::OneOf(&["kill"]),
    ..leaf(
        "clients [ID | kill <ID|user:NAME|address:IP>] [options]",
        "Lists the client connections, or the watchers and leases of one, or disconnects or blocks a client",
        &clients::clients,
    )
    .group(CLUSTER)
    .flags(&[ROWS, Flag::new("for", Kind::Duration, "With kill: also block that user or address for this time")])
    .example("PROGRAM clients\nPROGRAM clients 9c41d07e55a2\nPROGRAM clients kill address:10.0.0.7 --for=10m")
};

pub(super) const DU: Command<Action> =
    leaf("du [prefix] [options]", "Shows the space that keys and their history use, by prefix or by key", &usage::du)
        .completing(Lookup::Key)
        .group(CLUSTER)
        .flags(&[
            ROWS,
            Flag::new("keys", Kind::Bool, "List single keys at any depth instead of prefixes"),
            Flag::new("sort", Kind::Text, "Sort by space (with history), bytes (without history) or versions")
                .or("space")
                .with_hint(Hint::OneOf(&["space", "bytes", "versions"])),
        ])
        .example("PROGRAM du\nPROGRAM du /registry/\nPROGRAM du --keys --sort=versions");

pub(super) const LIMIT: Command<Action> = Command::parent("limit", "Manages rate limits for clients and storage quotas for prefixes", &[])
    .group(CLUSTER)
    .children(&[
        leaf("list", "Lists the rate limits, quotas and blocks, and how often each was hit", &limit::list).example("PROGRAM limit list"),
        leaf("remove <user:NAME|address:IP|prefix:PREFIX>", "Removes all rate limits, quotas and blocks of a target", &limit::remove)
            .example("PROGRAM limit remove user:batch"),
        leaf("set <user:NAME|address:IP|prefix:PREFIX> [options]", "Sets a rate limit or a quota, and keeps the target's other limits", &limit::set)
            .flags(&[
                Flag::new("requests", Kind::Uint, "Rate limit in requests per second at each member; further requests wait (backpressure)"),
                Flag::new("bytes", Kind::Text, "Quota for the bytes of keys and values below the prefix, such as 500MB"),
                Flag::new("keys", Kind::Uint, "Quota for the number of keys below the prefix"),
                Flag::new("for", Kind::Duration, "Time after which these limits expire"),
                Flag::new("dry-run", Kind::Bool, "Only count the requests that these limits would delay or refuse"),
            ])
            .example("PROGRAM limit set user:batch --requests=100 --for=1h\nPROGRAM limit set prefix:jobs/ --keys=100000 --bytes=1GB"),
    ]);

pub(super) const SLOW: Command<Action> = leaf(
    "slow [options]",
    "Shows recent slow, large and refused requests, with their causes, and slow disks",
    &slow::slow,
)
.group(CLUSTER)
.flags(&[Flag::new("rows", Kind::Uint, "Maximum number of rows of each kind; 0 for all").or("10")])
.newer()
.example("PROGRAM slow\nPROGRAM slow -w json");
