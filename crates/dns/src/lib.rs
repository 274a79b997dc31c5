//! Names on the network: SRV records ([`look_up`]), connections to host names ([`connect()`]), and the [`Zone`] in which a member
//! publishes the instances of services.

// It has no items. Depending on it makes its check of the operating system come first.
use quorate_platform as _;

mod configuration;
mod connect;
pub mod instance;
mod proxy;
mod srv;
mod zone;

pub use connect::{authority, connect};
pub use proxy::connect_by_environment;
pub use srv::{Srv, look_up, names_of};
pub use zone::{HostName, Hosts, Origin, QUERY_BYTES_MAX, Response, Skipped, Transport, Zone};
