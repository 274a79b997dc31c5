//! Tests the recipes against real servers. The modules share one program, so that it is compiled and linked once.

#[macro_use]
#[path = "../common/mod.rs"]
mod common;

mod ctl;
mod elections;
mod examples;
mod health_checks;
mod locks;
mod observers_and_registration;
mod security;
mod semaphores_barriers_queues;
mod transactions_mirrors_membership;
