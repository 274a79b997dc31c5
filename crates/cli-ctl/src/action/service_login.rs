//! Keeps this program's login from a service that `config run` or `register` starts.
//!
//! The commands of `lock`, `elect` and `watch` inherit it, as under etcdctl, because such scripts usually call etcdctl again.

use std::path::Path;

use quorate_go_compat::flags::{Flag, Kind, Values};

pub(crate) const PASS_LOGIN: Flag = Flag::new(
    "pass-login",
    Kind::Bool,
    "let the command inherit the variables with the user, password, token and certificate",
);

/// `ETCDCTL_USER` and its v2 form `ETCDCTL_USERNAME` may have the password after a colon.
pub(super) const LOGIN_VARIABLES: [&str; 6] =
    ["ETCDCTL_USER", "ETCDCTL_USERNAME", "ETCDCTL_PASSWORD", "ETCDCTL_AUTH_JWT_TOKEN", "ETCDCTL_CERT", "ETCDCTL_KEY"];

/// Returns the variables that `command` must not inherit. Another of our commands needs the login, and decides about its own command.
pub(super) fn withheld(values: &Values, command: &[String]) -> &'static [&'static str] {
    let is_own = matches!(command, [program, tool, ..] if Path::new(program).ends_with("quorate") && tool == "ctl");
    if is_own || values.is_set(PASS_LOGIN.name) { &[] } else { &LOGIN_VARIABLES }
}
