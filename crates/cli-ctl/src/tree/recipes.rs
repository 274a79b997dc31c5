//! `elect`, `lock`, and the recipes that only `quorate ctl` has.

use super::{Action, CONCURRENCY, QUIET_PERIOD, leaf};
use crate::action::service_login::PASS_LOGIN;
use crate::action::{elect, lock, register, render, service};
use quorate_cli_common::command_line::tree::{Command, Lookup};
use quorate_go_compat::flags::{Flag, Hint, Kind};

const TTL: Flag = Flag::new("ttl", Kind::Int, "timeout for session, in seconds").or("10");

const LISTEN: Flag = Flag::new("listen", Kind::Bool, "observation mode").short('l');

pub(super) const DISCOVER: Command<Action> =
    leaf("discover <service> [options]", "Shows the registered instances of a service (service discovery)", &service::discover)
        .completing(Lookup::Key)
        .group(CONCURRENCY)
        .flags(&[Flag::new("watch", Kind::Bool, "show each change, until interrupted"),
Flag::new("tag", Kind::Text, "show only instances with this tag; if repeated, with all of them"),
Flag::new("failing", Kind::Bool, "show the instances that fail their checks instead, and why"),])
        .example("PROGRAM discover services/web\nPROGRAM discover services/web --tag=canary --watch\nPROGRAM discover services --failing");

pub(super) const MEMBERS: Command<Action> =
    leaf("members <group> [options]", "Shows the members of an application's group", &service::members)
        .completing(Lookup::Key)
        .group(CONCURRENCY)
        .flags(&[Flag::new("watch", Kind::Bool, "show members as they join and leave, until interrupted")])
        .example("PROGRAM members workers\nPROGRAM members workers --watch");

pub(super) const OBSERVE: Command<Action> = leaf(
    "observe <prefix> [options] [-- exec-command arg1 arg2 ...]",
    "Shows keys and then watches them, even across compactions",
    &service::observe,
)
.completing(Lookup::Key)
.group(CONCURRENCY)
.flags(&[Flag::new("changes-only", Kind::Bool, "do not show the current keys first")])
.example("PROGRAM observe config/\nPROGRAM observe config/ --changes-only -- systemctl reload app");

pub(super) const REGISTER: Command<Action> = leaf(
    "register <service> <instance> <address> [exec-command arg1 arg2 ...]",
    "Registers an instance of a service, until interrupted or while a command runs",
    &register::register,
)
.completing(Lookup::Key)
.group(CONCURRENCY)
.flags(&[
    TTL,
    Flag::new("tag", Kind::Text, "a tag by which clients can select the instance; may be repeated"),
    Flag::new("meta", Kind::Text, "NAME=TEXT for the instance's metadata; may be repeated"),
    Flag::new(
        "drain",
        Kind::Duration,
        "on SIGTERM, deregister the instance, and wait for this time before stopping the command",
    ),
    Flag::new("check-tcp", Kind::Bool, "health check: list the instance only while its address accepts connections"),
    Flag::new(
        "check-http",
        Kind::Text,
        "health check: list the instance only while a GET of this URL returns 200 to 399",
    ),
    Flag::new(
        "check-command",
        Kind::Text,
        "health check: list the instance only while this shell command exits with code 0",
    ),
    Flag::new("check-interval", Kind::Duration, "time from one check to the next").or("2s"),
    Flag::new("check-timeout", Kind::Duration, "time after which a check has failed").or("2s"),
    Flag::new("check-failures", Kind::Uint, "number of consecutive failed checks that deregister the instance").or("1"),
    PASS_LOGIN,
])
.example(
    "PROGRAM register services/web host-7 10.0.0.7:80 --check-tcp --tag=canary --meta=zone=b\n\
     PROGRAM register services/web host-7 10.0.0.7:80 --check-http=http://10.0.0.7/health --drain=10s -- ./web-server",
);

pub(super) const RENDER: Command<Action> =
    leaf("render <prefix> [options]", "Keeps files up to date with the keys below a prefix", &render::render)
        .completing(Lookup::Key)
        .long("Keeps files up to date with the keys below a prefix. SIGHUP triggers an update immediately.")
        .group(CONCURRENCY)
        .flags(&[
            Flag::new("to-folder", Kind::Text, "write each key as a file below this directory").with_hint(Hint::File),
            Flag::new("template", Kind::Text, "render this Jinja template with the keys").with_hint(Hint::File),
            Flag::new("to", Kind::Text, "output file of the template; with --once, the default is standard output")
                .with_hint(Hint::File),
            Flag::new(
                "check",
                Kind::Text,
                "shell command that validates the new file or directory, whose path is in $RENDERED",
            ),
            Flag::new("reload", Kind::Text, "shell command to run after files have changed"),
            Flag::new("timeout", Kind::Duration, "time after which --check or --reload has failed").or("1m0s"),
            QUIET_PERIOD,
            Flag::new("mode", Kind::Text, "permissions of the files, such as 0640; by default a file keeps its own"),
            Flag::new("prune", Kind::Bool, "with --to-folder: also replace and remove files that other programs wrote"),
            Flag::new("once", Kind::Bool, "render once and exit"),
        ])
        .example(
            "PROGRAM render config/app --to-folder=/etc/app --once\n\
             PROGRAM render services --template=haproxy.j2 --to=haproxy.cfg --check='haproxy -c -f \"$RENDERED\"'",
        );

pub(super) const ELECT: Command<Action> =
    leaf("elect <election-name> [proposal]", "Observes and participates in leader election", &elect::elect)
        .completing(Lookup::Key)
        .group(CONCURRENCY)
        .flags(&[LISTEN])
        .example("PROGRAM elect leader node1\nPROGRAM elect leader --listen");

pub(super) const LOCK: Command<Action> =
    leaf("lock <lockname> [exec-command arg1 arg2 ...]", "Acquires a named lock", &lock::lock)
        .completing(Lookup::Key)
        .group(CONCURRENCY)
        .flags(&[Flag { help: "timeout for session", ..TTL }])
        .example("PROGRAM lock backup\nPROGRAM lock backup -- tar -czf /backup/data.tgz /data");

pub(super) const QUORATE_ELECT: Command<Action> = Command {
    usage: "elect <election-name> [proposal] [-- exec-command arg1 arg2 ...]",
    ..ELECT
        .flags(&[LISTEN, Flag::new("ttl", Kind::Int, "timeout for session, in seconds: 60, or 10 with a command")])
        .example("PROGRAM elect leader node1\nPROGRAM elect leader node1 -- ./scheduler\nPROGRAM elect leader --listen")
};

pub(super) const QUORATE_LOCK: Command<Action> = LOCK
    .flags(&[TTL, Flag::new("wait", Kind::Duration, "give up after this time, with exit code 75; 0 tries once")])
    .example("PROGRAM lock backup\nPROGRAM lock backup --wait=0 -- tar -czf /backup/data.tgz /data");
