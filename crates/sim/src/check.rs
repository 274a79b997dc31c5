//! The checkers. They observe the members and the clients, and never influence a run.
//!
//! [`log`] runs the committed log through the [`crate::model`], which gives the reference history. The other checkers
//! compare the replies of members with it.

pub mod access;
pub mod durable;
pub mod lease;
pub mod limits;
pub mod linear;
pub mod live;
pub mod lock;
pub mod log;
pub mod members;
pub mod state;
pub mod watch;
