//! A deterministic simulator that runs whole clusters of the real `store` and `node` in virtual time.
//!
//! It takes the place of `member`: threads become turns, sockets become events, and disks become memory that loses
//! unsynced writes. It supplies time, randomness, faults, clients and checkers, and leaves a member's decisions to the
//! real code. A seed always gives the same run. docs/testing.md says what is simulated.
//!
//! To debug a failing seed, run `cargo run --release -p quorate-sim --example sim -- --seed 138 --trace`:
//!
//! - Read the lines before `VIOLATION`.
//! - `grep 'member 2 \|apply 2'` follows one member: `hears` are inputs of its node, and `wants` are effects.
//! - Added output or assertions do not change a run, but a change of what is drawn does.
//! - To reduce a run, change its scenario in a test, and call `run_scenario`.
//! - In a debugger, break on `quorate_sim::world::World::found`.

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
pub mod starts;
pub mod takeover;
pub mod timelines;
pub mod trace;
pub mod workload;
pub mod world;
