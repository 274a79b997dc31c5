//! Tests of the real program that need nothing but Rust. The Go suites beside this directory go much further.

mod backup;
mod cluster;
mod failover;
mod golden;
mod process;
mod system;
