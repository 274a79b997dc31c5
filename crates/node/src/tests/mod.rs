//! Whole nodes in a world that the test holds in its hand.

mod cluster;
mod leases;
mod rejoining;
mod safety;
mod scripts;
mod standstill;
mod units;
mod v2_clock;
