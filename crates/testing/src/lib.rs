//! What the tests of several crates and the simulator share: the disk that fails on demand, seeded numbers, and contents that look
//! like our own files.
//!
//! No part of the product may depend on this crate; `cargo xtask tidy` checks that.

mod hostile_contents;
mod memory_disk;
mod random;

pub use hostile_contents::{HostileContents, forged_record, key_like_a_record};
pub use memory_disk::{Loss, MemoryDisk, SECTOR_BYTES};
pub use random::SeededRandom;
