//! The flags and help of `lease`.

use super::{Action, KEY_VALUE, leaf, topic};
use crate::action::lease;
use quorate_cli_common::command_line::tree::Command;
use quorate_go_compat::flags::{Flag, Kind};

pub(super) const LEASE: Command<Action> = topic!("lease", "Lease related commands").group(KEY_VALUE).children(&[
    leaf("grant <ttl>", "Creates leases", &lease::grant).example("PROGRAM lease grant 60"),
    leaf("keep-alive [options] <leaseID>", "Keeps leases alive (renew)", &lease::keep_alive)
        .flags(&[Flag::new(
            "once",
            Kind::Bool,
            "Resets the keep-alive time to its original value and cobrautl.Exits immediately",
        )])
        .example("PROGRAM lease keep-alive 32695410dcc0ca06"),
    leaf("list", "List all active leases", &lease::list).example("PROGRAM lease list"),
    leaf("revoke <leaseID>", "Revokes leases", &lease::revoke).example("PROGRAM lease revoke 32695410dcc0ca06"),
    leaf("timetolive <leaseID> [options]", "Get lease information", &lease::time_to_live)
        .flags(&[Flag::new("keys", Kind::Bool, "Get keys attached to this lease")])
        .example("PROGRAM lease timetolive 32695410dcc0ca06 --keys"),
]);
