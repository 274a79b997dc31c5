//! The client's side of connections: members, proxies and tools use it to reach other servers.

pub mod connect;
pub mod http1;
pub mod http2;
pub mod remote;
