//! The preflight check of a backup destination (`BackupPreflight`): each member must find what another member wrote there, and be
//! able to write, list, read and remove objects.

use crate::storage::{ObjectStorage, StorageError};
use bytes::Bytes;
use quorate_proto::quoratepb::BackupPreflight;
use thiserror::Error;

/// Why a member fails the check.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum PreflightError {
    /// A call to the storage failed.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The member does not find the initiating member's object.
    #[error("it does not find what another member wrote there: all members need the same directory or bucket")]
    NotShared,
    /// The member's own object is not listed, or has other contents.
    #[error("it does not get back what it wrote there")]
    WriteLost,
    /// The member's own object can still be read after its removal.
    #[error("what it removes stays there")]
    RemovalIgnored,
}

/// The name of the object that the initiating member leaves for the others.
fn marker_name(preflight: &BackupPreflight) -> String {
    format!("{}/trial/{:016x}", preflight.directory, preflight.id)
}

fn contents(name: &str) -> Bytes {
    Bytes::copy_from_slice(name.as_bytes())
}

/// Leaves the object that all members must find.
pub fn begin(storage: &dyn ObjectStorage, preflight: &BackupPreflight) -> Result<(), PreflightError> {
    Ok(storage.put(&marker_name(preflight), contents(&marker_name(preflight)))?)
}

/// Runs the check for one member.
pub fn run_for_member(
    storage: &dyn ObjectStorage,
    preflight: &BackupPreflight,
    member: u64,
) -> Result<(), PreflightError> {
    if storage.get(&marker_name(preflight))? != Some(contents(&marker_name(preflight))) {
        return Err(PreflightError::NotShared);
    }

    test_writes(storage, &preflight.directory, &format!("{:016x}-{member:x}", preflight.id))
}

/// Writes, lists, reads and removes a test object in the subdirectory `trial` of a series.
pub(crate) fn test_writes(storage: &dyn ObjectStorage, directory: &str, name: &str) -> Result<(), PreflightError> {
    let name = format!("{directory}/trial/{name}");
    storage.put(&name, contents(&name))?;
    let listed = storage.list(&format!("{directory}/trial"));
    let read = storage.get(&name);
    storage.remove(std::slice::from_ref(&name))?;

    if !listed?.iter().any(|object| object.name == name) || read? != Some(contents(&name)) {
        return Err(PreflightError::WriteLost);
    }
    if storage.get(&name)?.is_some() { Err(PreflightError::RemovalIgnored) } else { Ok(()) }
}

/// Removes what [`begin`] left.
pub fn end(storage: &dyn ObjectStorage, preflight: &BackupPreflight) -> Result<(), PreflightError> {
    Ok(storage.remove(&[marker_name(preflight)])?)
}
