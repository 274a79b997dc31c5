//! `config`: brings settings from files into keys, and from keys into files or a program's variables.

mod apply;
mod export;
mod run;
mod source;
mod variables;

pub(crate) use apply::apply;
pub(crate) use apply::diff;
pub(crate) use export::export;
pub(crate) use run::run;

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_proto::mvccpb::KeyValue;

use super::pages::Pages;
use crate::client::Client;
use quorate_cli::failure::Failure;

/// The most bytes of a file, and of the settings in a source or below a prefix.
const BYTES_MAX: usize = 64 << 20;
/// The bytes that each setting counts beside its name and value.
const SETTING_BYTES: usize = 64;

/// Values by their keys without the prefix.
type Settings = BTreeMap<Vec<u8>, Bytes>;

/// Counts the memory of settings.
#[derive(Default)]
struct Budget {
    bytes: usize,
}

impl Budget {
    fn take(&mut self, bytes: usize) -> Result<(), &'static str> {
        self.bytes += SETTING_BYTES + bytes;
        if self.bytes > BYTES_MAX { Err("the settings have more than 64 MiB; use several prefixes") } else { Ok(()) }
    }
}

/// Reads the keys below a prefix at one revision.
async fn stored(client: &mut Client, prefix: &[u8]) -> Result<Vec<KeyValue>, Failure> {
    let (mut pages, mut budget, mut keys) = (Pages::new(prefix, 0), Budget::default(), Vec::new());
    while let Some(kv) = pages.next_of(async |range| client.ask(range).await).await? {
        budget.take(kv.key.len() - prefix.len() + kv.value.len()).map_err(Failure::failed)?;
        keys.push(kv);
    }
    Ok(keys)
}
