//! `version`, `options` and `help`, which describe the tool itself.
//!
//! None of them needs a server.

use crate::invocation::{Invocation, QUORATE_PROGRAM};
use crate::settings;
use quorate_cli_common::API_VERSION;
use quorate_cli_common::command_line::select::{UnknownTopic, help_topic};
use quorate_cli_common::failure::Failure;
use quorate_cli_common::print::write_out;
use quorate_go_compat::flags::Flag;
use quorate_net::version::ETCD;

/// `version`
pub(crate) async fn version(invocation: Invocation) -> Result<(), Failure> {
    if invocation.program == QUORATE_PROGRAM {
        write_out(format!("quorate version: {}\n", env!("CARGO_PKG_VERSION")).as_bytes())?;
    }
    write_out(format!("etcdctl version: {ETCD}\nAPI version: {API_VERSION}\n").as_bytes())
}

/// `options`
pub(crate) async fn options(_: Invocation) -> Result<(), Failure> {
    let flags: Vec<&Flag> = settings::FLAGS.iter().collect();
    let flags = quorate_go_compat::flags_help(&flags, "");
    write_out(format!("The following options can be passed to any command:\n\n{flags}").as_bytes())
}

/// `help`
pub(crate) async fn help(invocation: Invocation) -> Result<(), Failure> {
    match help_topic(invocation.root, invocation.program, invocation.words()) {
        Ok(text) => write_out(text.as_bytes()),
        Err(UnknownTopic(text)) => {
            eprint!("{text}");
            Ok(())
        }
    }
}
