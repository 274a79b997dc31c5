//! Persists the store: its generations, its checkpoint, and the snapshot that is sent between members.
//!
//! This module owns `CURRENT`, the checkpoint files and the snapshot stream, and `revlog` owns the segments. Invariant: the
//! generation that `CURRENT` names is complete and durable, and one rename switches to another. `docs/formats.md` has the
//! formats.

mod framed;
mod generations;
mod inventory;
mod snapshot;
mod verify;

#[cfg(test)]
mod crash_tests;
#[cfg(test)]
mod tests;

pub use generations::StoreDirectory;
pub use inventory::{ReceiverInventory, offer};
pub use snapshot::{ArrivedSegment, BuiltSnapshot, CHUNK_BYTES_MAX, Received, SnapshotSink, SnapshotSource};
pub use verify::{StoreReport, verify};

pub(crate) use generations::replace_checkpoint;
