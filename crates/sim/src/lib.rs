//! A deterministic simulator that runs whole clusters of the real `store` and `node` in virtual time.
//!
//! It takes the place of `member`: threads become turns, sockets become events, and disks become memory that loses
//! unsynced writes. It supplies time, randomness, faults, clients and checkers, and leaves a member's decisions to the
//! real code. A seed always gives the same run. docs/testing.md says what is simulated, and how to debug a failing
//! seed.

pub mod check;
pub mod history;
mod hostile;
pub mod model;
pub mod net;
pub mod plant;
#[cfg(test)]
mod quick;
pub mod random;
pub mod scenario;
pub mod takeover;
pub mod timelines;
pub mod trace;
pub mod workload;
pub mod world;
