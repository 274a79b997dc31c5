//! Continuous backups: what is uploaded, by whom, how long it is kept, and the way back.
//!
//! A backup is copies of the whole store and the log behind them. Since a store is a function of its log, that gives back
//! every moment in between. Knows no clock, thread or socket: time comes in, and objects lie in a [`storage::ObjectStorage`].

pub mod base;
pub mod catalog;
pub mod choice;
pub mod health;
pub mod horizon;
pub mod key;
pub mod manifest;
#[cfg(any(test, feature = "testing"))]
pub mod memory_storage;
pub mod names;
pub mod object;
pub mod piece;
mod replay;
pub mod restore;
pub mod retention;
pub mod ship;
pub mod storage;
pub mod target;
pub mod trial;
