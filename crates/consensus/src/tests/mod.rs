//! Tests of whole nodes in a model cluster, where the test controls every message, write and tick.

mod acks;
mod catch_up;
mod cluster;
mod corruption;
mod costs;
mod determinism;
mod elections;
mod last_voter;
mod learner_promotion;
mod leases;
mod linearizable_reads;
mod proposals;
mod replication;
mod safety;
mod scripts;
mod sites;
mod stalled_disks;
mod v2_ttl;
