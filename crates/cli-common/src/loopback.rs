//! The members of a cluster on this machine, as `demo` and `bench` start them.
//!
//! This file chooses distinct ports and builds the members' flags. The caller starts the processes.

use quorate_net::client::http1::{FetchError, Fetched, exchange};
use quorate_net::socket::Socket;
use quorate_net::tls::Stream;
use std::ffi::OsString;
use std::io;
use std::net::TcpListener;
use std::path::Path;
use tokio::net::TcpStream;

/// The name and the ports of one member, which stay when its process is started again.
#[derive(Clone, Debug)]
pub struct LocalMember {
    pub name: String,
    pub client_port: u16,
    pub peer_port: u16,
}

/// Finds free ports for the members. Each item of `preferred` has a member's number, its client port and its peer port. A port
/// that is taken, or 0, is replaced by a free one.
pub fn allocate_ports(preferred: impl Iterator<Item = (usize, u16, u16)>) -> io::Result<Vec<LocalMember>> {
    // All listeners are held until all ports are known, or the system might give one twice.
    let mut held = Vec::new();
    let mut free = |preferred_port: u16| {
        let listener =
            TcpListener::bind(("127.0.0.1", preferred_port)).or_else(|_| TcpListener::bind(("127.0.0.1", 0)))?;
        let port = listener.local_addr().map(|address| address.port());
        held.push(listener);
        port
    };
    preferred
        .map(|(number, client, peer)| {
            Ok(LocalMember { name: format!("m{number}"), client_port: free(client)?, peer_port: free(peer)? })
        })
        .collect()
}

impl LocalMember {
    /// Where clients find the member, as `host:port`.
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.client_port)
    }

    /// The member's command line, with etcd's flags. Its data is in `directory`, under its name.
    pub fn flags(&self, cluster: &[Self], directory: &Path) -> Vec<OsString> {
        let url = |port: u16| format!("http://127.0.0.1:{port}");
        let cluster: Vec<String> =
            cluster.iter().map(|local| format!("{}={}", local.name, url(local.peer_port))).collect();
        let flags = [
            ("--name", self.name.clone().into()),
            ("--data-dir", directory.join(&self.name).into()),
            ("--listen-client-urls", url(self.client_port).into()),
            ("--advertise-client-urls", url(self.client_port).into()),
            ("--listen-peer-urls", url(self.peer_port).into()),
            ("--initial-advertise-peer-urls", url(self.peer_port).into()),
            ("--initial-cluster", cluster.join(",").into()),
        ];
        flags.into_iter().flat_map(|(name, value)| [name.into(), value]).collect()
    }

    /// Sends an HTTP GET to the member. `path` must be a valid URI path.
    pub async fn get(&self, path: &str) -> Result<Fetched, FetchError> {
        let stream = TcpStream::connect(self.address()).await.map_err(|error| FetchError::Connect(error.into()))?;
        let request = http::Request::get(path).header(http::header::HOST, self.address()).body(Default::default());
        exchange(Stream::Plain(Socket::Tcp(stream)), request.expect("the path is valid")).await
    }
}
