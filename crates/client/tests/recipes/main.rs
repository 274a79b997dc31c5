//! Tests the recipes against real servers. The modules share one program, so that it is compiled and linked once.

#[macro_use]
#[path = "../common/mod.rs"]
mod common;

mod barriers;
mod cluster_health;
mod ctl;
mod elections;
mod ephemeral_keys;
mod examples;
mod health_checks;
mod leader_config;
mod locks;
mod membership;
mod mirrors;
mod observers;
mod queues;
mod read_write_locks;
mod security;
mod semaphores;
mod service_discovery;
mod transactions;
