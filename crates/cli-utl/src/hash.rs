//! `hashkv`: prints the hash of the key history in a snapshot file.

use super::directories::ensure_file;
use super::output;
use super::snapshot::open_sound;
use quorate_cli_common::failure::Failure;
use quorate_cli_common::print::Format;
use quorate_cli_common::release;
use quorate_etcd_files::hash::hash_kv;
use quorate_go_compat::flags::Values;

pub(super) fn hash(values: &Values) -> Result<(), Failure> {
    let file = &values.words[0];
    let form = Format::read(values.text("write-out"))?;
    ensure_file(file)?;
    let reader = open_sound(file)?;
    let hash = hash_kv(&reader, values.int("rev")).map_err(|error| Failure::failed(error.to_string()))?;
    print!("{}", output::hash(hash, form, release::selected(&values.program)?)?);
    Ok(())
}
