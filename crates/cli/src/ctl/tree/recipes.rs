//! `elect`, `lock`, and the recipes that only `quorate ctl` has.

use super::{Action, CONCURRENCY, leaf};
use crate::command_line::tree::Command;
use crate::ctl::action::{elect, lock, service};
use quorate_go_compat::flags::{Flag, Kind};

pub(super) const DISCOVER: Command<Action> =
    leaf("discover <service> [options]", "Shows the registered instances of a service", &service::discover)
        .group(CONCURRENCY)
        .flags(&[Flag::new("watch", Kind::Bool, "show each change, until interrupted")])
        .lesson("PROGRAM discover services/web\nPROGRAM discover services/web --watch");

pub(super) const MEMBERS: Command<Action> =
    leaf("members <group> [options]", "Shows the members of an application's group", &service::members)
        .group(CONCURRENCY)
        .flags(&[Flag::new("watch", Kind::Bool, "show who comes and goes, until interrupted")])
        .lesson("PROGRAM members workers\nPROGRAM members workers --watch");

pub(super) const OBSERVE: Command<Action> =
    leaf("observe <prefix> [options]", "Shows keys and each change of them, also over compactions", &service::observe)
        .group(CONCURRENCY)
        .flags(&[Flag::new("changes-only", Kind::Bool, "do not show the keys as they are first")])
        .lesson("PROGRAM observe config/\nPROGRAM observe config/ --changes-only");

pub(super) const REGISTER: Command<Action> = leaf(
    "register <service> <instance> <address> [exec-command arg1 arg2 ...]",
    "Registers an instance of a service, until interrupted or while a command runs",
    &service::register,
)
.group(CONCURRENCY)
.flags(&[Flag::new("ttl", Kind::Int, "timeout for session").or("10")])
.lesson(
    "PROGRAM register services/web host-7 10.0.0.7:80\n\
     PROGRAM register services/web host-7 10.0.0.7:80 -- ./web-server",
);

pub(super) const ELECT: Command<Action> =
    leaf("elect <election-name> [proposal]", "Observes and participates in leader election", &elect::elect)
        .group(CONCURRENCY)
        .flags(&[Flag::new("listen", Kind::Bool, "observation mode").short('l')])
        .lesson("PROGRAM elect leader node1\nPROGRAM elect leader --listen");

pub(super) const LOCK: Command<Action> =
    leaf("lock <lockname> [exec-command arg1 arg2 ...]", "Acquires a named lock", &lock::lock)
        .group(CONCURRENCY)
        .flags(&[Flag::new("ttl", Kind::Int, "timeout for session").or("10")])
        .lesson("PROGRAM lock backup\nPROGRAM lock backup -- tar -czf /backup/data.tgz /data");
