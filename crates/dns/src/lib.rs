//! Names on the network: SRV records ([`look_up`]), and connections to host names ([`connect()`]).

mod configuration;
mod connect;
mod proxy;
mod srv;

pub use connect::{authority, connect};
pub use proxy::connect_by_environment;
pub use srv::{Srv, look_up};
