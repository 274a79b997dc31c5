//! The flags and help of `lease`.

use super::{Action, KEY_VALUE, leaf, topic};
use crate::action::lease;
use quorate_cli_common::command_line::tree::Command;
use quorate_go_compat::flags::{Flag, Kind};

const GRANT: Command<Action> = leaf("grant <ttl>", "Creates leases", &lease::grant).example("PROGRAM lease grant 60");
const KEEP_ALIVE: Command<Action> =
    leaf("keep-alive [options] <leaseID>", "Keeps leases alive (renew)", &lease::keep_alive)
        .flags(&[Flag::new(
            "once",
            Kind::Bool,
            "Resets the keep-alive time to its original value and cobrautl.Exits immediately",
        )])
        .example("PROGRAM lease keep-alive 32695410dcc0ca06");
const LIST: Command<Action> = leaf("list", "List all active leases", &lease::list).example("PROGRAM lease list");
const REVOKE: Command<Action> =
    leaf("revoke <leaseID>", "Revokes leases", &lease::revoke).example("PROGRAM lease revoke 32695410dcc0ca06");

const KEYS: Flag = Flag::new("keys", Kind::Bool, "Get keys attached to this lease");
const TIME_TO_LIVE: Command<Action> =
    leaf("timetolive <leaseID> [options]", "Get lease information", &lease::time_to_live)
        .flags(&[KEYS])
        .example("PROGRAM lease timetolive 32695410dcc0ca06 --keys");

pub(super) const LEASE: Command<Action> = topic!("lease", "Lease related commands").group(KEY_VALUE).children(&[
    GRANT,
    KEEP_ALIVE,
    LIST,
    REVOKE,
    TIME_TO_LIVE,
]);

/// `lease` with the additional flag of `quorate ctl`.
pub(super) const QUORATE_LEASE: Command<Action> = LEASE.children(&[
    GRANT,
    KEEP_ALIVE,
    LIST,
    REVOKE,
    leaf(TIME_TO_LIVE.usage, TIME_TO_LIVE.short, &lease::time_to_live_or_explain)
        .flags(&[KEYS, Flag::new("explain", Kind::Bool, "Show how the lease ended, and which client renewed it last")])
        .example(
            "PROGRAM lease timetolive 32695410dcc0ca06 --keys\nPROGRAM lease timetolive 32695410dcc0ca06 --explain",
        ),
]);
