//! Connects to a name that may have several addresses, some of them dead (RFC 8305).
//!
//! The caller chooses the overall timeout and the protocol. Invariant: an address that does not answer delays the next one by
//! [`STAGGER`], never by its own timeout.

use futures::stream::{FuturesUnordered, StreamExt};
use std::io;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::{TcpStream, ToSocketAddrs, lookup_host};
use tokio::time::timeout;

/// The delay before the next address is tried in parallel, as the RFC recommends.
const STAGGER: Duration = Duration::from_millis(250);

/// Connects to the first address of `target` that accepts.
///
/// # Errors
/// No address accepted. The error is a refusal if there was one, and otherwise the first failure.
pub async fn connect(target: impl ToSocketAddrs) -> io::Result<TcpStream> {
    first_of(alternating(lookup_host(target).await?), TcpStream::connect).await
}

/// `host:port` as URLs have it, with brackets around an IPv6 address.
pub fn authority(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Interleaves the IPv4 and IPv6 addresses in the resolver's order, so that a broken family costs only one delay.
fn alternating(addresses: impl Iterator<Item = SocketAddr>) -> Vec<SocketAddr> {
    let mut addresses = addresses.peekable();
    let begins_with_v4 = addresses.peek().is_some_and(SocketAddr::is_ipv4);
    let (preferred, others): (Vec<_>, Vec<_>) = addresses.partition(|address| address.is_ipv4() == begins_with_v4);
    let (mut preferred, mut others) = (preferred.into_iter(), others.into_iter());
    let mut ordered = Vec::new();
    while preferred.len() + others.len() > 0 {
        ordered.extend(preferred.next());
        ordered.extend(others.next());
    }
    ordered
}

async fn first_of<C, F>(addresses: Vec<SocketAddr>, connect: impl Fn(SocketAddr) -> F) -> io::Result<C>
where
    F: Future<Output = io::Result<C>>,
{
    let mut waiting = addresses.into_iter();
    let mut attempts = FuturesUnordered::new();
    let mut failure: Option<io::Error> = None;
    loop {
        attempts.extend(waiting.next().map(&connect));
        let ended = if waiting.len() == 0 {
            attempts.next().await
        } else {
            match timeout(STAGGER, attempts.next()).await {
                Ok(ended) => ended,
                Err(_) => continue,
            }
        };
        match ended {
            Some(Ok(connection)) => return Ok(connection),
            // A refusal is the most informative error: the host is up, but no process listens.
            Some(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => failure = Some(error),
            Some(Err(error)) => failure = failure.or(Some(error)),
            None => return Err(failure.unwrap_or_else(|| io::Error::other("the name has no address"))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Mutex;
    use tokio::time::Instant;

    fn address(text: &str) -> SocketAddr {
        text.parse().expect("an address")
    }

    /// Port 1 never answers, 2 refuses, 3 has no route; any other accepts. Tells which ports were tried, and after how long.
    async fn tried(ports: &[u16]) -> (io::Result<u16>, Vec<(u16, u128)>) {
        let (began, tried) = (Instant::now(), Mutex::new(Vec::new()));
        let addresses = ports.iter().map(|port| SocketAddr::from(([127, 0, 0, 1], *port))).collect();
        let connect = |address: SocketAddr| {
            tried.lock().expect("one thread").push((address.port(), began.elapsed().as_millis()));
            async move {
                match address.port() {
                    1 => std::future::pending().await,
                    2 => Err(io::ErrorKind::ConnectionRefused.into()),
                    3 => Err(io::ErrorKind::NetworkUnreachable.into()),
                    port => Ok(port),
                }
            }
        };
        let result = first_of(addresses, connect).await;
        (result, tried.into_inner().expect("one thread"))
    }

    /// The clock is tokio's own, which jumps when nothing else is left to do.
    #[tokio::test(start_paused = true)]
    async fn dead_addresses_do_not_keep_from_the_next() {
        for (ports, reached, expected) in [
            (&[8, 9][..], 8, &[(8, 0)][..]),
            (&[1, 9], 9, &[(1, 0), (9, 250)]),
            (&[1, 1, 9], 9, &[(1, 0), (1, 250), (9, 500)]),
            (&[2, 3, 9], 9, &[(2, 0), (3, 0), (9, 0)]),
            (&[1, 2, 9], 9, &[(1, 0), (2, 250), (9, 250)]),
        ] {
            let (result, tried) = tried(ports).await;
            assert_eq!((result.expect("reached"), &tried[..]), (reached, expected), "{ports:?}");
        }
    }

    #[tokio::test]
    async fn the_most_telling_failure_is_the_answer() {
        for (ports, expected) in [
            (&[2, 3][..], io::ErrorKind::ConnectionRefused),
            (&[3, 2], io::ErrorKind::ConnectionRefused),
            (&[3], io::ErrorKind::NetworkUnreachable),
            (&[], io::ErrorKind::Other),
        ] {
            assert_eq!(tried(ports).await.0.expect_err("no connection").kind(), expected, "{ports:?}");
        }
    }

    #[test]
    fn families_take_turns() {
        let order = |texts: &[&str]| -> Vec<String> {
            alternating(texts.iter().map(|text| address(text))).iter().map(ToString::to_string).collect()
        };
        assert_eq!(
            order(&["[::1]:1", "[::2]:1", "[::3]:1", "1.0.0.1:1", "1.0.0.2:1"]),
            ["[::1]:1", "1.0.0.1:1", "[::2]:1", "1.0.0.2:1", "[::3]:1"]
        );
        assert_eq!(order(&["1.0.0.1:1", "[::1]:1"]), ["1.0.0.1:1", "[::1]:1"]);
        assert!(order(&[]).is_empty());
    }
}
