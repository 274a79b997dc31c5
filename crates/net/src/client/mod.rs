//! The client's side of connections: members, proxies and tools use it to reach other servers.

pub mod connect;
pub mod http1;
pub mod http2;
mod prompt_writes;
pub mod remote;
