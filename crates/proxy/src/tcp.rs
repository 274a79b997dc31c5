//! The gateway, a TCP proxy that forwards each connection to one endpoint.
//!
//! It chooses the next endpoint, and skips those that are down. It avoids those that hang. It
//! does not look at a client's bytes, and sends them only once. A client's connection is closed only when no endpoint is left, or
//! when one side has closed it.

use quorate_daemon::notify_ready;
use quorate_dns::Srv;
use quorate_net::client::connect::set_nodelay_and_keepalive;
use rand::seq::IndexedRandom;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Mutex;
use tokio::task::JoinHandle;
use tokio::time::timeout;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The most bytes that are copied at once.
const COPY_BYTES: usize = 64 << 10;
/// The pause after a failed accept, which usually means that the process may open no more files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// If other endpoints have weights, those with weight 0 get one in this many connections, as in etcd.
const UNWEIGHTED_ONE_IN: u32 = 100;

/// How long an endpoint may take to answer a check, and for how long its answer counts.
const CHECK_TIMEOUT: Duration = Duration::from_millis(500);
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The result of an endpoint's check, from the best to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Condition {
    Serving,
    /// The member may have started since, and another attempt costs no time.
    Refused,
    Silent,
}

struct Check {
    at: Instant,
    condition: Condition,
    /// Ends when the endpoint answers. It keeps waiting for a silent one.
    task: JoinHandle<Condition>,
}

/// An endpoint.
pub(super) struct Remote {
    record: Srv,
    /// The last check. The lock is held during a check, so that new clients share it.
    checked: Mutex<Option<Check>>,
}

impl Remote {
    pub(super) fn new(record: Srv) -> Self {
        Self { record, checked: Mutex::default() }
    }

    fn address(&self) -> String {
        quorate_dns::authority(&self.record.target, self.record.port)
    }

    /// Checks the endpoint, unless that was just done. A silent endpoint is checked again when it answers, or after `retry_delay`.
    async fn condition(self: &Arc<Self>, retry_delay: Duration) -> Condition {
        let mut checked = self.checked.lock().await;
        let before = checked.as_ref().map_or(Condition::Serving, |check| check.condition);
        if checked.as_ref().is_some_and(|check| check.at.elapsed() < CHECK_INTERVAL || !check.task.is_finished()) {
            return before;
        }

        let asking = timeout(retry_delay.max(CHECK_TIMEOUT), self.clone().ask());
        let mut task = tokio::spawn(async { asking.await.unwrap_or(Condition::Silent) });
        let condition = timeout(CHECK_TIMEOUT, &mut task).await.ok().and_then(Result::ok).unwrap_or(Condition::Silent);
        match condition {
            _ if condition == before => {}
            Condition::Serving => tracing::info!(address = self.address(), "activated"),
            _ => tracing::warn!(address = self.address(), ?condition, "deactivated endpoint"),
        }
        *checked = Some(Check { at: Instant::now(), condition, task });
        condition
    }

    /// Waits until the endpoint accepts or refuses a connection.
    async fn ask(self: Arc<Self>) -> Condition {
        loop {
            match self.connect().await {
                Err(error) if error.kind() == io::ErrorKind::TimedOut => {}
                Err(_) => return Condition::Refused,
                // The kernel accepts connections for a process that hangs, but only a running server closes an empty one.
                Ok(mut stream) => {
                    if stream.shutdown().await.is_ok() {
                        let _ = stream.read_u8().await;
                    }
                    return Condition::Serving;
                }
            }
        }
    }

    async fn connect(&self) -> io::Result<TcpStream> {
        let connecting = quorate_dns::connect((self.record.target.as_str(), self.record.port));
        timeout(CONNECT_TIMEOUT, connecting).await.map_err(|_| io::ErrorKind::TimedOut)?
    }
}

/// The endpoints, and the state of the round robin among them.
pub(super) struct Gateway {
    remotes: Vec<Arc<Remote>>,
    retry_delay: Duration,
    picks: AtomicUsize,
}

impl Gateway {
    pub(super) fn new(remotes: Vec<Remote>, retry_delay: Duration) -> Self {
        Self { remotes: remotes.into_iter().map(Arc::new).collect(), retry_delay, picks: AtomicUsize::new(0) }
    }

    /// Serves clients until the process exits. The limit of open files bounds their number.
    pub(super) async fn run(self, listener: TcpListener) {
        let endpoints = self.remotes.iter().map(|remote| remote.address()).collect::<Vec<_>>().join(",");
        tracing::info!(endpoints, "ready to proxy client requests");
        notify_ready();

        let gateway = Arc::new(self);
        loop {
            match listener.accept().await {
                Ok((stream, _)) => {
                    let gateway = gateway.clone();
                    tokio::spawn(async move { gateway.serve(stream).await });
                }
                Err(error) => {
                    tracing::warn!(error = error.to_string(), "cannot accept a connection");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    async fn serve(&self, mut client: TcpStream) {
        let Some(mut upstream) = self.connect().await else { return };
        // Each side's own keepalive only reaches the gateway. If setting it fails, the connection still works.
        let _ = [&client, &upstream].map(set_nodelay_and_keepalive);
        let ((from_client, to_client), (from_member, to_member)) = (client.split(), upstream.split());
        // An error only means that one side has closed the connection.
        let _ = tokio::try_join!(copy(from_client, to_member), copy(from_member, to_client));
    }

    /// Connects to an endpoint that serves. Without one it tries all others, since a check may be outdated, or a member only slow.
    async fn connect(&self) -> Option<TcpStream> {
        let (mut picked, mut avoided) = (Vec::new(), Vec::new());
        while let Some(remote) = self.pick(&picked) {
            picked.push(remote);
            let is_only = self.remotes.len() == 1;
            match if is_only { Condition::Serving } else { remote.condition(self.retry_delay).await } {
                Condition::Serving => match remote.connect().await {
                    Ok(upstream) => return Some(upstream),
                    Err(_) => continue,
                },
                condition => avoided.push((condition, remote)),
            }
        }

        avoided.sort_by_key(|&(condition, _)| condition);
        for (_, remote) in avoided {
            if let Ok(upstream) = remote.connect().await {
                return Some(upstream);
            }
        }
        None
    }

    /// Picks one of the remaining endpoints with the best priority: by weight if they have weights, otherwise round robin.
    fn pick(&self, picked: &[&Arc<Remote>]) -> Option<&Arc<Remote>> {
        let left = || self.remotes.iter().filter(|remote| !picked.iter().any(|other| Arc::ptr_eq(other, remote)));
        let priority = left().map(|remote| remote.record.priority).min()?;
        let best = left().filter(|remote| remote.record.priority == priority);
        let (weighted, unweighted): (Vec<_>, Vec<_>) = best.partition(|remote| remote.record.weight > 0);
        if weighted.is_empty() || (!unweighted.is_empty() && rand::random_ratio(1, UNWEIGHTED_ONE_IN)) {
            // A second pick for the same client must not move the round robin, or some endpoints would never have a turn.
            let turn = if picked.is_empty() {
                self.picks.fetch_add(1, Relaxed)
            } else {
                rand::random_range(0..unweighted.len())
            };
            return unweighted.get(turn % unweighted.len()).copied();
        }
        weighted.choose_weighted(&mut rand::rng(), |remote| u32::from(remote.record.weight)).ok().copied()
    }
}

/// Copies one direction of a connection to its end. An idle connection holds no buffer.
async fn copy(mut from: ReadHalf<'_>, mut to: WriteHalf<'_>) -> io::Result<()> {
    loop {
        from.readable().await?;
        let mut buffer = Vec::with_capacity(COPY_BYTES);
        if from.read_buf(&mut buffer).await? == 0 {
            return to.shutdown().await;
        }
        to.write_all(&buffer).await?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    fn gateway(records: &[(u16, u16)]) -> Gateway {
        let remote = |(number, &(priority, weight)): (usize, &(u16, u16))| {
            Remote::new(Srv { priority, weight, port: number as u16, target: "h".to_owned() })
        };
        Gateway::new(records.iter().enumerate().map(remote).collect(), Duration::from_secs(1))
    }

    fn picked(gateway: &Gateway, times: usize) -> BTreeMap<u16, usize> {
        let mut counts = BTreeMap::new();
        for _ in 0..times {
            *counts.entry(gateway.pick(&[]).expect("one is active").record.port).or_default() += 1;
        }
        counts
    }

    #[test]
    fn equal_endpoints_take_turns_and_each_is_picked_once() {
        let gateway = gateway(&[(0, 0), (0, 0), (0, 0), (9, 0)]);
        assert_eq!(picked(&gateway, 30), BTreeMap::from([(0, 10), (1, 10), (2, 10)]));

        let mut picked = Vec::new();
        while let Some(remote) = gateway.pick(&picked) {
            picked.push(remote);
        }
        assert_eq!((picked.len(), picked[3].record.port), (4, 3), "the next priority comes last");
    }

    #[tokio::test]
    async fn a_silent_endpoint_is_used_again_when_it_answers() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let remote = Arc::new(Remote::new(Srv { priority: 0, weight: 0, port, target: "127.0.0.1".to_owned() }));
        let retry_delay = Duration::from_secs(3_600);
        assert_eq!(remote.condition(retry_delay).await, Condition::Silent);

        tokio::spawn(async move { while listener.accept().await.is_ok() {} });
        let until_serving = async {
            while remote.condition(retry_delay).await != Condition::Serving {
                tokio::task::yield_now().await;
            }
        };
        timeout(Duration::from_secs(60), until_serving).await.unwrap();
    }

    #[tokio::test]
    async fn an_endpoint_that_has_just_refused_is_tried_when_no_other_is_left() {
        // A socket that is bound refuses connections until it listens.
        let sockets = [(); 2].map(|()| tokio::net::TcpSocket::new_v4().unwrap());
        let remote = |socket: &tokio::net::TcpSocket| {
            socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
            let port = socket.local_addr().unwrap().port();
            Remote::new(Srv { priority: 0, weight: 0, port, target: "127.0.0.1".to_owned() })
        };
        let gateway = Gateway::new(sockets.iter().map(remote).collect(), Duration::from_secs(3_600));
        assert!(gateway.connect().await.is_none());

        let [_refusing, started] = sockets;
        let _listener = started.listen(8).unwrap();
        assert!(gateway.connect().await.is_some());
    }

    #[tokio::test]
    async fn both_sides_of_a_connection_have_keepalive() {
        let bind = || async { TcpListener::bind("127.0.0.1:0").await.unwrap() };
        let (front, member) = (bind().await, bind().await);
        let addresses = [&front, &member].map(|listener| listener.local_addr().unwrap());
        let record = Srv { priority: 0, weight: 0, port: addresses[1].port(), target: "127.0.0.1".to_owned() };
        tokio::spawn(Gateway::new(vec![Remote::new(record)], Duration::ZERO).run(front));
        let mut client = TcpStream::connect(addresses[0]).await.unwrap();
        let (accepted, upstream) = member.accept().await.unwrap();
        client.write_u8(1).await.unwrap();
        accepted.readable().await.unwrap();

        // The kernel shows a socket's ports, and 02 for a keepalive timer once no data is unacknowledged.
        let has_timer = |local: u16, remote: u16| {
            let (local, remote) = (format!(":{local:04X}"), format!(":{remote:04X}"));
            std::fs::read_to_string("/proc/net/tcp").unwrap().lines().any(|line| {
                let fields: Vec<_> = line.split_whitespace().collect();
                fields[1].ends_with(&local) && fields[2].ends_with(&remote) && fields[5].starts_with("02:")
            })
        };
        let sides =
            [(addresses[0].port(), client.local_addr().unwrap().port()), (upstream.port(), addresses[1].port())];
        let until_both = async {
            while !sides.iter().all(|&(local, remote)| has_timer(local, remote)) {
                tokio::task::yield_now().await;
            }
        };
        timeout(Duration::from_secs(60), until_both).await.unwrap();
    }

    #[test]
    fn weights_are_shares() {
        let counts = picked(&gateway(&[(0, 30), (0, 10), (0, 0)]), 4_000);
        let share = |number: u16| counts.get(&number).copied().unwrap_or(0);
        assert!((2_500..3_400).contains(&share(0)) && (700..1_300).contains(&share(1)) && share(2) < 200, "{counts:?}");
    }
}
