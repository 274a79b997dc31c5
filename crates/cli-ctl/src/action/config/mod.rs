//! `config`: loads application configuration from files into keys, exports it, and passes it to programs.

mod apply;
mod export;
mod guard;
mod run;
mod source;
mod variables;

pub(crate) use apply::{DIFF_EXIT_ERROR, apply, diff};
pub(crate) use export::export;
pub(crate) use run::run;
pub(crate) use source::check_json;

use std::collections::BTreeMap;
use std::io::Write;

use bytes::Bytes;
use quorate_go_compat::user_file;
use quorate_proto::mvccpb::KeyValue;

use super::pages::Pages;
use crate::client::Client;
use quorate_cli_common::failure::Failure;

/// The most bytes of the settings in a source or below a prefix.
const BYTES_MAX: usize = user_file::BYTES_MAX;
/// The bytes that each setting counts beside its name and value.
const SETTING_BYTES: usize = 64;

/// Values by their keys without the prefix.
type ConfigEntries = BTreeMap<Vec<u8>, Bytes>;

/// Bounds the memory that the settings take.
#[derive(Default)]
struct Budget {
    bytes: usize,
}

impl Budget {
    fn take(&mut self, bytes: usize) -> Result<(), &'static str> {
        self.bytes += SETTING_BYTES + bytes;
        if self.bytes > BYTES_MAX {
            Err("the configuration has more than 64 MiB; use several prefixes")
        } else {
            Ok(())
        }
    }
}

/// Returns whether a key is configuration. A key on a lease belongs to a running program, as a lock or an instance of a
/// service does, and `rollback` could not bring it back.
fn is_configuration(kv: &KeyValue) -> bool {
    kv.lease == 0
}

/// Prints a warning. Unlike `eprintln!`, it does not exit if the pipe is closed.
fn warn(text: &str) {
    let _ = writeln!(std::io::stderr(), "{text}");
}

/// Reads the keys below a prefix, and returns them with the revision at which they were read.
async fn read_stored(client: &mut Client, prefix: &[u8]) -> Result<(Vec<KeyValue>, i64), Failure> {
    let (mut pages, mut budget, mut keys) = (Pages::new(prefix, 0), Budget::default(), Vec::new());
    while let Some(kv) = pages.next_with(async |range| client.call_with_timeout(range).await).await? {
        budget.take(kv.key.len() - prefix.len() + kv.value.len()).map_err(Failure::failed)?;
        keys.push(kv);
    }
    Ok((keys, pages.revision()))
}
