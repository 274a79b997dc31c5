//! Tests of whole nodes in a model cluster, where the test controls every message, write and tick.

mod acks;
mod catching_up;
mod cluster;
mod costs;
mod follower_reads;
mod integrity;
mod last_voter;
mod leases;
mod rejoining;
mod safety;
mod scripts;
mod sites;
mod standstill;
mod units;
mod v2_clock;
