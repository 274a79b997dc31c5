//! `quorate init` and `quorate cert`: the directory from which an operator sets up a cluster, and the certificates in it.
//!
//! ```text
//! ca.crt, ca.key            the certificate authority (CA) of the client port
//! peer-ca.crt, peer-ca.key  the CA of the peer port; without it, the first CA signs for both ports
//! cluster.yaml              the configuration of all members
//! backup.key, environment   the key and the credentials of the backup; each member's subdirectory has copies
//! env, machines.sh          the operator's shell scripts; the second one finds the machines in members.txt
//! MEMBER/                   member.yaml with its own settings, and the generated quorate.yaml;
//!                           ca.crt, peer-ca.crt, server.crt, server.key, peer.crt, peer.key;
//!                           .history with a checksum of each version that these files have had
//! USER/                     ca.crt, client.crt, client.key
//! ```
//!
//! `deploy/certificates/make.sh` writes a part of this layout, so `cert` works on its directories, too. Invariants: no key
//! of a CA is copied into a subdirectory, and only `renew` and `authority` replace a certificate or a key.

// Its `print!` and `println!` replace those of the standard library, which panic on a closed pipe.
#[macro_use]
extern crate quorate_cli_common;

mod backup;
mod certificate;
mod directory;
mod document;
mod init;
mod installed;
mod issue;
mod list;
mod member;
mod rotate_ca;
mod sources;
mod tree;
mod update;

use quorate_cli_common::command_line::execute::execute;
use quorate_cli_common::command_line::manual;
use tree::{CERT, CERT_PROGRAM, INIT, INIT_PROGRAM};

/// Runs `quorate init` with the words after its name, and returns the exit code.
pub fn init_main(arguments: &[String]) -> i32 {
    execute(&INIT, INIT_PROGRAM, arguments)
}

/// Runs `quorate cert` with the words after its name, and returns the exit code.
pub fn cert_main(arguments: &[String]) -> i32 {
    execute(&CERT, CERT_PROGRAM, arguments)
}

pub fn manual_pages() -> Vec<manual::Page> {
    [manual::pages(&INIT, INIT_PROGRAM), manual::pages(&CERT, CERT_PROGRAM)].concat()
}
