//! Runs the concurrent puts of a check, and collects their statistics.
//!
//! Invariant: every request is counted once, as answered or as failed.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_proto::etcdserverpb as pb;
use tokio::sync::{Mutex, mpsc};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::client::Client;

/// Distributes put requests over a pool of clients.
pub(super) struct LoadGenerator {
    requests: mpsc::Sender<pb::PutRequest>,
    clients: JoinSet<ClientStats>,
    started: Instant,
}

/// The latencies and errors of one client.
#[derive(Debug, Default)]
struct ClientStats {
    latencies_s: Vec<f64>,
    errors: BTreeMap<String, u64>,
}

/// The combined statistics of all clients.
#[derive(Debug, Default)]
pub(super) struct Stats {
    pub(super) answered_per_s: f64,
    /// Zero if nothing was answered.
    pub(super) slowest_s: f64,
    /// The standard deviation of the latencies, or NaN if no request succeeded.
    pub(super) deviation_s: f64,
    /// How often each error came.
    pub(super) errors: BTreeMap<String, u64>,
}

impl LoadGenerator {
    /// Starts the clients. The queue holds one request for each client.
    pub(super) fn start(clients: &[Client]) -> Self {
        let (requests, waiting) = mpsc::channel(clients.len());
        let waiting = Arc::new(Mutex::new(waiting));
        let mut running = JoinSet::new();
        for client in clients {
            running.spawn(call(client.clone(), Arc::clone(&waiting)));
        }
        Self { requests, clients: running, started: Instant::now() }
    }

    /// Queues a put, and waits while the queue is full.
    pub(super) async fn put(&self, key: bytes::Bytes, value: bytes::Bytes) {
        let request = pb::PutRequest { key, value, ..Default::default() };
        // The send cannot fail, because the clients run until the channel is closed.
        let _ = self.requests.send(request).await;
    }

    /// Waits for the answers to all requests.
    pub(super) async fn finish(self) -> Stats {
        drop(self.requests);
        let per_client = self.clients.join_all().await;
        let elapsed_s = self.started.elapsed().as_secs_f64();
        let mut errors = BTreeMap::new();
        let mut latencies_s = Vec::new();
        for client_stats in per_client {
            latencies_s.extend(client_stats.latencies_s);
            for (error, count) in client_stats.errors {
                *errors.entry(error).or_default() += count;
            }
        }
        Stats { errors, ..stats(&latencies_s, elapsed_s) }
    }
}

async fn call(mut client: Client, waiting: Arc<Mutex<mpsc::Receiver<pb::PutRequest>>>) -> ClientStats {
    let mut client_stats = ClientStats::default();
    loop {
        let request = waiting.lock().await.recv().await;
        let Some(request) = request else { return client_stats };
        let started = Instant::now();
        match client.call(request, None).await {
            Ok(_) => client_stats.latencies_s.push(started.elapsed().as_secs_f64()),
            Err(error) => *client_stats.errors.entry(error.to_string()).or_default() += 1,
        }
    }
}

fn stats(latencies_s: &[f64], elapsed_s: f64) -> Stats {
    let count = latencies_s.len() as f64;
    let average = latencies_s.iter().sum::<f64>() / count;
    let variance = latencies_s.iter().map(|latency| (latency - average).powi(2)).sum::<f64>() / count;
    Stats {
        answered_per_s: count / elapsed_s,
        slowest_s: latencies_s.iter().copied().fold(0.0, f64::max),
        deviation_s: variance.sqrt(),
        errors: BTreeMap::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures() {
        let stats = stats(&[0.1, 0.3], 0.5);
        assert_eq!((stats.answered_per_s, stats.slowest_s), (4.0, 0.3));
        assert!((stats.deviation_s - 0.1).abs() < 1e-9);
        assert!(super::stats(&[], 1.0).deviation_s.is_nan());
    }
}
