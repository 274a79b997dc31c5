//! Bounds the connections of a listener, so that they leave file descriptors for the process's own work.

use crate::log_throttle::LogThrottle;
use crate::socket::Socket;
use rustix::process::{Resource, getrlimit};
use std::os::fd::AsRawFd;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Maximum number of client connections.
const CLIENT_CONNECTIONS_MAX: u64 = 65_536;
/// A member keeps at least this many file descriptors for its log, store, peers and monitoring, as etcd does.
const RESERVED_FILES_MIN: u64 = 150;
/// No listener takes the last file descriptors, not even one for monitoring.
const LAST_FILES: u64 = 40;
/// A member refuses to start with a lower limit of open files. It needs two dozen for itself, and more for clients.
const FILES_MIN: u64 = 64;

const RAISE_FILES: &str = "raise the limit of open files (`ulimit -n`, `LimitNOFILE=`)";
const RAISE_FLAG: &str = "raise --quorate-max-connections";
const USE_FEWER: &str = "this limit is fixed, so look for a client that leaks connections";

fn files_max() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// Fails if the limit of open files is so low that a member would stop at its first burst of work.
pub fn ensure_files() -> anyhow::Result<()> {
    let files = files_max();
    anyhow::ensure!(
        files >= FILES_MIN,
        "only {files} files may be open: a member needs {FILES_MIN} at the least; raise the limit (`ulimit -n`, `LimitNOFILE=`)"
    );
    Ok(())
}

/// The bound on the connections of one or several listeners. It logs when it is reached. Clones share it.
#[derive(Clone)]
pub struct ConnectionLimit {
    permits: Arc<Semaphore>,
    connections_max: u32,
    /// A new connection is closed if the process has this many open files.
    open_files_max: u64,
    advice: &'static str,
    warnings: Arc<LogThrottle>,
}

impl ConnectionLimit {
    /// Returns a limit that no setting changes.
    pub fn fixed(connections_max: u32) -> Self {
        let permits = Arc::new(Semaphore::new(connections_max as usize));
        let open_files_max = files_max() - LAST_FILES.min(files_max() / 16);
        Self { permits, connections_max, open_files_max, advice: USE_FEWER, warnings: Arc::default() }
    }

    /// Returns the limit of a member's client ports: `configured` (`--quorate-max-connections`), or less if files are scarce.
    pub fn of_clients(configured: u64) -> Self {
        Self::for_files(files_max(), configured)
    }

    fn for_files(files: u64, configured: u64) -> Self {
        let reserved = RESERVED_FILES_MIN.max(files / 16).min(files - files / 4);
        let bounds =
            [(CLIENT_CONNECTIONS_MAX, USE_FEWER), (files - reserved, RAISE_FILES), (configured.max(1), RAISE_FLAG)];
        let (connections, advice) = bounds.into_iter().min_by_key(|(bound, _)| *bound).expect("there are three");

        // A large store and TLS handshakes take their files from the clients' share, so that half of the reserve stays free.
        let open_files_max = files - (reserved / 2).min(files / 8);
        Self { open_files_max, advice, ..Self::fixed(u32::try_from(connections).expect("bounded above")) }
    }

    pub fn connections_max(&self) -> u32 {
        self.connections_max
    }

    /// Returns when no connection is left.
    pub async fn until_unused(&self) {
        let _ = self.permits.acquire_many(self.connections_max).await;
    }

    /// Waits until there is room for a connection.
    pub(super) async fn acquire(&self) -> OwnedSemaphorePermit {
        match self.try_acquire() {
            Some(permit) => permit,
            None => self.permits.clone().acquire_owned().await.expect("the semaphore is never closed"),
        }
    }

    pub(super) fn try_acquire(&self) -> Option<OwnedSemaphorePermit> {
        let permit = self.permits.clone().try_acquire_owned().ok();
        if permit.is_none() && self.warnings.is_due() {
            tracing::warn!(
                limit = self.connections_max,
                advice = self.advice,
                "reached the limit of connections; further clients wait, or are disconnected if they use TLS"
            );
        }
        permit
    }

    /// Returns whether a connection that was just accepted leaves enough files for the process.
    pub(super) fn has_files_for(&self, connection: &Socket) -> bool {
        // A new descriptor has the lowest free number, so at least as many files are open.
        let open_files = match connection {
            Socket::Tcp(stream) => stream.as_raw_fd(),
            Socket::Unix(stream) => stream.as_raw_fd(),
        };

        let has_files = u64::from(open_files.unsigned_abs()) < self.open_files_max;
        if !has_files && self.warnings.is_due() {
            tracing::warn!(
                limit = files_max(),
                advice = RAISE_FILES,
                "nearly reached the limit of open files; further clients are disconnected"
            );
        }
        has_files
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_bound_applies_and_gives_its_advice() {
        for (files, configured, expected) in [
            (u64::MAX, 65_536, (65_536, USE_FEWER)),
            (20_000, 65_536, (18_750, RAISE_FILES)),
            (1_024, 65_536, (874, RAISE_FILES)),
            (1_024, 100, (100, RAISE_FLAG)),
            (64, 100, (16, RAISE_FILES)),
        ] {
            let limit = ConnectionLimit::for_files(files, configured);
            assert_eq!((limit.connections_max, limit.advice), expected, "{files} files");
        }
    }

    #[tokio::test]
    async fn other_open_files_count_against_clients() {
        let pairs = (0..64).map(|_| tokio::net::UnixStream::pair().unwrap().0).collect::<Vec<_>>();
        let newest = Socket::Unix(pairs.into_iter().max_by_key(AsRawFd::as_raw_fd).unwrap());
        assert_eq!(
            [64, 1 << 20].map(|files| ConnectionLimit::for_files(files, 9).has_files_for(&newest)),
            [false, true]
        );
    }
}
