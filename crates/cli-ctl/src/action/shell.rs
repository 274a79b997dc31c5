//! `completion` and `man`: write shell completion scripts and man pages from the tree of commands.
//!
//! `command_line::shell` and `command_line::manual` generate the texts. Neither command needs a server.

use std::path::Path;

use crate::invocation::Invocation;
use quorate_cli_common::command_line::{manual, shell, usage};
use quorate_cli_common::failure::Failure;
use quorate_cli_common::print::write_out;

/// `completion`
pub(crate) async fn completion(invocation: Invocation) -> Result<(), Failure> {
    let script = shell::write(invocation.words(), invocation.program).map_err(|message| {
        let usage = usage::usage(&[invocation.root, invocation.root.child("completion")], invocation.program);
        Failure::failed(format!("{message}\n{usage}"))
    })?;
    write_out(script.as_bytes())
}

/// `man`
pub(crate) async fn man(invocation: Invocation) -> Result<(), Failure> {
    let [] = invocation.exact_arguments("man command accepts no arguments")?;
    let directory = Path::new(invocation.values.text("dir"));
    let pages = manual::pages(invocation.root, invocation.program);
    manual::write(directory, &pages).map_err(Failure::failed)?;
    write_out(format!("{} manual pages written to {}\n", pages.len(), directory.display()).as_bytes())
}
