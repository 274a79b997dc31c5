//! `quorate init`, `cert`, `deploy`, `adopt` and `retire`: the directory of a cluster, its certificates, and the way to its machines.
//!
//! ```text
//! ca.crt, ca.key            the certificate authority (CA) of the client port
//! peer-ca.crt, peer-ca.key  the CA of the peer port; without it, the first CA signs for both ports
//! cluster.yaml              the configuration of all members
//! backup.key, environment   the key and the credentials of the backup; each member's subdirectory has copies
//! env                       the variables with which the operator's shell acts as root
//! cluster-id, release/      the cluster that was deployed, and the packages to deploy
//! MEMBER/                   member.yaml with its own settings, and the generated quorate.yaml;
//!                           ca.crt, peer-ca.crt, server.crt, server.key, peer.crt, peer.key;
//!                           .history with a checksum of each version that these files have had;
//!                           .deployed with the names that were installed; adopted.yaml after `adopt`
//! .retired/MEMBER/          the subdirectory of a member after `retire`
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
mod deploy;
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
mod validity;

use quorate_cli_common::command_line::execute::execute;
use quorate_cli_common::command_line::manual;
use tree::{
    ADOPT, ADOPT_PROGRAM, CERT, CERT_PROGRAM, DEPLOY, DEPLOY_PROGRAM, INIT, INIT_PROGRAM, RETIRE, RETIRE_PROGRAM,
};

/// Runs `quorate init` with the words after its name, and returns the exit code.
pub fn init_main(arguments: &[String]) -> i32 {
    execute(&INIT, INIT_PROGRAM, arguments)
}

/// Runs `quorate cert` with the words after its name, and returns the exit code.
pub fn cert_main(arguments: &[String]) -> i32 {
    execute(&CERT, CERT_PROGRAM, arguments)
}

/// Runs `quorate deploy` with the words after its name, and returns the exit code.
pub fn deploy_main(arguments: &[String]) -> i32 {
    execute(&DEPLOY, DEPLOY_PROGRAM, arguments)
}

/// Runs `quorate adopt` with the words after its name, and returns the exit code.
pub fn adopt_main(arguments: &[String]) -> i32 {
    execute(&ADOPT, ADOPT_PROGRAM, arguments)
}

/// Runs `quorate retire` with the words after its name, and returns the exit code.
pub fn retire_main(arguments: &[String]) -> i32 {
    execute(&RETIRE, RETIRE_PROGRAM, arguments)
}

pub fn manual_pages() -> Vec<manual::Page> {
    [
        manual::pages(&INIT, INIT_PROGRAM),
        manual::pages(&CERT, CERT_PROGRAM),
        manual::pages(&DEPLOY, DEPLOY_PROGRAM),
        manual::pages(&ADOPT, ADOPT_PROGRAM),
        manual::pages(&RETIRE, RETIRE_PROGRAM),
    ]
    .concat()
}
