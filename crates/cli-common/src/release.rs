//! Chooses the release of etcd whose output `etcdctl` and `etcdutl` print.

use crate::failure::Failure;
use quorate_etcd_releases::differences::OUTPUT_VARIABLE;

pub use quorate_etcd_releases::Release;

/// Returns the release that the environment asks for. Under its own names, the program ignores the variable.
///
/// # Errors
/// The variable names no supported release.
pub fn selected(program: &str) -> Result<Release, Failure> {
    let value = std::env::var_os(OUTPUT_VARIABLE).filter(|value| !value.is_empty() && program.starts_with("etcd"));
    let Some(value) = value else { return Ok(Release::default()) };

    let message = || format!("{OUTPUT_VARIABLE} is {value:?}: use 3.4, 3.5, 3.6 or 3.7");
    value.to_str().and_then(Release::parse).ok_or_else(|| Failure::arguments(message()))
}
