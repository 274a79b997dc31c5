//! Sets up a filled cluster, and runs puts in the background of the measured operation.
//!
//! The puts before and during an operation are made in the same way, so their ratio shows the operation's effect.

use super::arguments::Plan;
use crate::arguments::Workload;
use crate::compare::cluster::{Cluster, ClusterSpec};
use crate::connect::{Connection, connect};
use crate::payload::Payload;
use crate::progress::Progress;
use crate::responses::with_timeout;
use crate::run::{Measurement, measure};
use anyhow::{Context, ensure};
use futures::FutureExt;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{PutRequest, RequestOp, StatusRequest, StatusResponse, TxnRequest};
use std::cell::Cell;
use std::future::Future;
use std::time::Duration;
use tokio::time::Instant;

/// How many clients write the initial keys. Each has its own connection.
const FILL_CLIENTS: usize = 8;
/// The most keys and bytes that one transaction of the fill writes.
const FILL_BATCH_KEYS_MAX: u64 = 100;
const FILL_BATCH_BYTES_MAX: u64 = 1 << 20;

/// A running cluster that is filled with keys.
pub(super) struct Fixture<'a> {
    pub(super) plan: &'a Plan,
    pub(super) cluster: Cluster,
    pub(super) endpoints: Vec<String>,
    pub(super) progress: Progress,
}

impl<'a> Fixture<'a> {
    /// Starts the members and writes every key once.
    pub(super) async fn start(plan: &'a Plan, spec: ClusterSpec, progress: Progress) -> anyhow::Result<Self> {
        progress.show_title();
        let cluster = Cluster::start(&spec).await?;
        let endpoints = cluster.endpoints();
        fill(plan, &endpoints).await.context("writing every key once")?;
        Ok(Self { plan, cluster, endpoints, progress })
    }

    /// A connection to one member.
    pub(super) async fn connection(&self, index: usize) -> anyhow::Result<Connection> {
        connection(&self.endpoints[index], self.plan).await
    }

    /// Runs puts for `time`, and measures them.
    pub(super) async fn puts(&self, endpoints: &[String], time: Duration) -> anyhow::Result<Measurement> {
        let waiting = tokio::time::sleep(time).map(Ok);
        with_background_puts(self.plan, endpoints, waiting).await.map(|((), puts)| puts)
    }
}

pub(super) async fn connection(endpoint: &str, plan: &Plan) -> anyhow::Result<Connection> {
    let connections = connect(&[endpoint.to_owned()], &plan.load.access, 1, plan.load.timeout).await?;
    connections.into_iter().next().context("one connection was asked for")
}

/// Runs `future` while puts run in the background, in periods of one second, until it completes.
pub(super) async fn with_background_puts<T>(
    plan: &Plan,
    endpoints: &[String],
    future: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<(T, Measurement)> {
    let is_done = Cell::new(false);
    let working = async {
        let outcome = future.await;
        is_done.set(true);
        outcome
    };
    let putting = async {
        let mut puts = measure(Workload::Put, &plan.load, endpoints, &Progress::Silent).await?;
        while !puts.interrupted && !is_done.get() {
            puts.append(&measure(Workload::Put, &plan.load, endpoints, &Progress::Silent).await?);
        }
        ensure!(!puts.interrupted, "interrupted");
        Ok(puts)
    };
    futures::try_join!(working, putting)
}

/// Writes every key once, many in each transaction.
async fn fill(plan: &Plan, endpoints: &[String]) -> anyhow::Result<()> {
    let payload_spec = &plan.load.payload_spec;
    let batch_keys = FILL_BATCH_BYTES_MAX / (payload_spec.key_size + payload_spec.value_size) as u64;
    let batch_keys = batch_keys.clamp(1, FILL_BATCH_KEYS_MAX);
    let (payload, next) = (&Payload::new(payload_spec.clone()), &Cell::new(0));
    let connections = connect(endpoints, &plan.load.access, FILL_CLIENTS, plan.load.timeout).await?;
    let fillers = connections.into_iter().map(|connection| async move {
        loop {
            let first = next.replace(next.get() + batch_keys);
            if first >= plan.keys {
                return anyhow::Ok(());
            }
            let puts = (first..plan.keys.min(first + batch_keys)).map(|number| {
                let (key, value) = (payload.key(number), payload.value(number));
                RequestOp { request: Some(Request::RequestPut(PutRequest { key, value, ..PutRequest::default() })) }
            });
            let request = TxnRequest { success: puts.collect(), ..TxnRequest::default() };
            with_timeout(plan.load.timeout, connection.call(request)).await?;
        }
    });
    futures::future::try_join_all(fillers).await.map(drop)
}

/// Requests a member's status.
pub(super) async fn status(connection: &Connection) -> anyhow::Result<StatusResponse> {
    let response = connection.call(StatusRequest::default()).await;
    response.map_err(|status| anyhow::anyhow!("status: {}", status.message))
}

pub(super) fn seconds_since(since: Instant) -> f64 {
    since.elapsed().as_secs_f64()
}
