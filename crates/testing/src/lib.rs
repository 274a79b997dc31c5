//! Test support that several crates and the simulator share: a disk with fault injection, seeded random numbers, and client
//! data that resembles the store's own files.
//!
//! No part of the product may depend on this crate; `cargo xtask tidy` checks that.

mod hostile_contents;
mod memory_disk;
mod random;

pub use hostile_contents::{HostileContents, forged_record, key_like_a_record};
pub use memory_disk::{Busy, Loss, MemoryDisk, SECTOR_BYTES};
pub use random::SeededRandom;
