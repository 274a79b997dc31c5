//! The gateway, a TCP proxy that forwards each connection to one endpoint.
//!
//! It chooses the next endpoint, and skips those that are down. It avoids those that hang. It
//! does not look at a client's bytes, and sends them only once. A client's connection is closed only when no endpoint is left, or
//! when one side has closed it.

use quorate_daemon::notify_ready;
use quorate_dns::Srv;
use rand::seq::IndexedRandom;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Mutex, Semaphore};
use tokio::task::JoinHandle;
use tokio::time::error::Elapsed;
use tokio::time::timeout;

/// The maximum number of concurrent connections. Further clients wait.
const CONNECTIONS_MAX: usize = 16_384;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after a failed accept, which usually means that the process may open no more files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// If other endpoints have weights, those with weight 0 get one in this many connections, as in etcd.
const UNWEIGHTED_ONE_IN: u32 = 100;

/// How long an endpoint may take to answer a check, and for how long its answer counts.
const CHECK_TIMEOUT: Duration = Duration::from_millis(500);
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The result of an endpoint's check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Condition {
    Serving,
    Silent,
}

struct Check {
    at: Instant,
    condition: Condition,
    /// Ends when the endpoint answers. It keeps waiting for a silent one.
    task: JoinHandle<Result<(), Elapsed>>,
}

/// An endpoint.
pub(super) struct Remote {
    record: Srv,
    is_active: AtomicBool,
    /// The last check. The lock is held during a check, so that new clients share it.
    checked: Mutex<Option<Check>>,
}

impl Remote {
    pub(super) fn new(record: Srv) -> Self {
        Self { record, is_active: AtomicBool::new(true), checked: Mutex::default() }
    }

    fn address(&self) -> String {
        quorate_dns::authority(&self.record.target, self.record.port)
    }

    fn activate(&self) {
        self.is_active.store(true, Relaxed);
        tracing::info!(address = self.address(), "activated");
    }

    /// Checks the endpoint, unless that was just done. A silent endpoint is checked again when it answers, or after `retry_delay`.
    async fn condition(&self, retry_delay: Duration) -> Condition {
        let mut checked = self.checked.lock().await;
        let before = checked.as_ref().map_or(Condition::Serving, |check| check.condition);
        if checked.as_ref().is_some_and(|check| check.at.elapsed() < CHECK_INTERVAL || !check.task.is_finished()) {
            return before;
        }

        let connecting = self.connect();
        let asking = async {
            // After an error, the client's own connection fails too, and deactivates the endpoint.
            let Ok(mut stream) = connecting.await else { return };

            // The kernel accepts connections for a process that hangs, but only a running server closes an empty one.
            if stream.shutdown().await.is_ok() {
                let _ = stream.read_u8().await;
            }
        };
        let mut task = tokio::spawn(timeout(retry_delay.max(CHECK_TIMEOUT), asking));
        let condition = match timeout(CHECK_TIMEOUT, &mut task).await {
            Ok(Ok(Ok(()))) => Condition::Serving,
            _ => Condition::Silent,
        };
        if condition != before {
            tracing::warn!(address = self.address(), ?condition, "the condition of an endpoint has changed");
        }
        *checked = Some(Check { at: Instant::now(), condition, task });
        condition
    }

    fn connect(&self) -> impl Future<Output = io::Result<TcpStream>> + use<> {
        let (target, port) = (self.record.target.clone(), self.record.port);
        async move {
            timeout(CONNECT_TIMEOUT, quorate_dns::connect((target.as_str(), port)))
                .await
                .map_err(|_| io::ErrorKind::TimedOut)?
        }
    }
}

/// The endpoints, and the state of the round robin among them.
pub(super) struct Gateway {
    remotes: Vec<Remote>,
    retry_delay: Duration,
    picks: AtomicUsize,
}

impl Gateway {
    pub(super) fn new(remotes: Vec<Remote>, retry_delay: Duration) -> Self {
        Self { remotes, retry_delay, picks: AtomicUsize::new(0) }
    }

    /// Serves clients until the process exits.
    pub(super) async fn run(self, listener: TcpListener) {
        let endpoints = self.remotes.iter().map(Remote::address).collect::<Vec<_>>().join(",");
        tracing::info!(endpoints, "ready to proxy client requests");
        notify_ready();

        let gateway = Arc::new(self);
        tokio::spawn(gateway.clone().probe_inactive());
        let connection_slots = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        loop {
            let permit = connection_slots.clone().acquire_owned().await.expect("never closed");
            match listener.accept().await {
                Ok((stream, _)) => {
                    let gateway = gateway.clone();
                    tokio::spawn(async move {
                        gateway.serve(stream).await;
                        drop(permit);
                    });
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
        // Nagle's algorithm would delay small messages. A failure to disable it only costs latency.
        let _ = (client.set_nodelay(true), upstream.set_nodelay(true));
        // An error only means that one side has closed the connection.
        let _ = copy_bidirectional(&mut client, &mut upstream).await;
    }

    async fn connect(&self) -> Option<TcpStream> {
        let mut skipped: Vec<_> = self.remotes.iter().filter(|remote| !remote.is_active.load(Relaxed)).collect();
        while let Some(remote) = self.pick_best().await {
            match remote.connect().await {
                Ok(upstream) => return Some(upstream),
                Err(error) => {
                    remote.is_active.store(false, Relaxed);
                    tracing::warn!(
                        address = remote.address(),
                        interval = quorate_go_compat::duration_text(self.retry_delay),
                        error = error.to_string(),
                        "deactivated endpoint"
                    );
                }
            }
        }

        // A member that has closed its port opens it again when the others fail, so it cannot wait for the retry delay.
        skipped.sort_by_key(|remote| remote.record.priority);
        for remote in skipped {
            if let Ok(upstream) = remote.connect().await {
                remote.activate();
                return Some(upstream);
            }
        }
        None
    }

    /// Picks an endpoint that serves. Without one, even a silent one is picked, since it may only be slow.
    async fn pick_best(&self) -> Option<&Remote> {
        let mut avoided = Vec::new();
        while let Some(remote) = self.pick(&avoided) {
            if self.remotes.len() == 1 {
                return Some(remote);
            }
            match remote.condition(self.retry_delay).await {
                Condition::Serving => return Some(remote),
                Condition::Silent => avoided.push(remote),
            }
        }

        let best = avoided.iter().map(|remote| remote.record.priority).min()?;
        avoided.retain(|remote| remote.record.priority == best);
        avoided.choose(&mut rand::rng()).copied()
    }

    /// Picks one of the active endpoints with the best priority: by weight if they have weights, otherwise round robin.
    fn pick(&self, avoided: &[&Remote]) -> Option<&Remote> {
        let is_avoided = |remote: &Remote| avoided.iter().any(|other| std::ptr::eq(*other, remote));
        let active = || self.remotes.iter().filter(|remote| remote.is_active.load(Relaxed) && !is_avoided(remote));
        let priority = active().map(|remote| remote.record.priority).min()?;
        let best = active().filter(|remote| remote.record.priority == priority);
        let (weighted, unweighted): (Vec<&Remote>, Vec<&Remote>) = best.partition(|remote| remote.record.weight > 0);
        if weighted.is_empty() || (!unweighted.is_empty() && rand::random_ratio(1, UNWEIGHTED_ONE_IN)) {
            return unweighted.get(self.picks.fetch_add(1, Relaxed) % unweighted.len()).copied();
        }
        weighted.choose_weighted(&mut rand::rng(), |remote| u32::from(remote.record.weight)).ok().copied()
    }

    async fn probe_inactive(self: Arc<Self>) {
        loop {
            tokio::time::sleep(self.retry_delay).await;
            for remote in self.remotes.iter().filter(|remote| !remote.is_active.load(Relaxed)) {
                let address = remote.address();
                match remote.connect().await {
                    Ok(_) => remote.activate(),
                    Err(error) => tracing::warn!(
                        address,
                        error = error.to_string(),
                        "failed to activate endpoint (stay inactive for another interval)"
                    ),
                }
            }
        }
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
    fn equal_endpoints_take_turns_and_dead_ones_are_left_out() {
        let gateway = gateway(&[(0, 0), (0, 0), (0, 0), (9, 0)]);
        assert_eq!(picked(&gateway, 30), BTreeMap::from([(0, 10), (1, 10), (2, 10)]));
        gateway.remotes[1].is_active.store(false, Relaxed);
        assert_eq!(picked(&gateway, 30), BTreeMap::from([(0, 15), (2, 15)]));
        for remote in &gateway.remotes[..3] {
            remote.is_active.store(false, Relaxed);
        }
        assert_eq!(picked(&gateway, 3), BTreeMap::from([(3, 3)]), "the next priority");
        gateway.remotes[3].is_active.store(false, Relaxed);
        assert!(gateway.pick(&[]).is_none());
    }

    #[tokio::test]
    async fn a_silent_endpoint_is_used_again_when_it_answers() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let remote = Remote::new(Srv { priority: 0, weight: 0, port, target: "127.0.0.1".to_owned() });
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
    async fn the_last_endpoint_is_tried_before_its_retry_delay_ends() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let remote = Remote::new(Srv { priority: 0, weight: 0, port, target: "127.0.0.1".to_owned() });
        remote.is_active.store(false, Relaxed);

        let gateway = Gateway::new(vec![remote], Duration::from_secs(3_600));
        assert!(gateway.connect().await.is_some());
        assert!(gateway.pick(&[]).is_some());
    }

    #[test]
    fn weights_are_shares() {
        let counts = picked(&gateway(&[(0, 30), (0, 10), (0, 0)]), 4_000);
        let share = |number: u16| counts.get(&number).copied().unwrap_or(0);
        assert!((2_500..3_400).contains(&share(0)) && (700..1_300).contains(&share(1)) && share(2) < 200, "{counts:?}");
    }
}
