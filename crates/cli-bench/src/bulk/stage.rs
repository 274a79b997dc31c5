//! Sets up a filled cluster, and runs puts in the background of the measured chore.
//!
//! The puts before and during a chore are made in the same way, so their ratio shows the chore's effect.

use super::arguments::Plan;
use crate::answers::within;
use crate::arguments::Work;
use crate::compare::cluster::{Cluster, Recipe};
use crate::connect::{Connection, connect};
use crate::payload::Payload;
use crate::progress::Progress;
use crate::run::{Measurement, measure};
use anyhow::{Context, ensure};
use futures::FutureExt;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{PutRequest, RequestOp, StatusRequest, StatusResponse, TxnRequest};
use std::cell::Cell;
use std::future::Future;
use std::time::Duration;
use tokio::time::Instant;

/// Who write the first keys, each with a connection.
const FILLERS: usize = 8;
/// Keys that one transaction writes at the most, and bytes.
const FILLED_TOGETHER: u64 = 100;
const FILLED_BYTES_MAX: u64 = 1 << 20;

/// A running cluster that is filled with keys.
pub(super) struct Stage<'a> {
    pub(super) plan: &'a Plan,
    pub(super) cluster: Cluster,
    pub(super) endpoints: Vec<String>,
    pub(super) progress: Progress,
}

impl<'a> Stage<'a> {
    /// Starts the members and writes every key once.
    pub(super) async fn set(plan: &'a Plan, recipe: Recipe, progress: Progress) -> anyhow::Result<Self> {
        progress.show_title();
        let cluster = Cluster::start(&recipe).await?;
        let endpoints = cluster.endpoints();
        fill(plan, &endpoints).await.context("writing every key once")?;
        Ok(Self { plan, cluster, endpoints, progress })
    }

    /// A connection to one member.
    pub(super) async fn connection(&self, place: usize) -> anyhow::Result<Connection> {
        connection(&self.endpoints[place], self.plan).await
    }

    /// Runs puts for `time`, and measures them.
    pub(super) async fn puts(&self, endpoints: &[String], time: Duration) -> anyhow::Result<Measurement> {
        let waiting = tokio::time::sleep(time).map(Ok);
        beside(self.plan, endpoints, waiting).await.map(|((), puts)| puts)
    }
}

pub(super) async fn connection(endpoint: &str, plan: &Plan) -> anyhow::Result<Connection> {
    let connections = connect(&[endpoint.to_owned()], &plan.load.access, 1, plan.load.timeout).await?;
    connections.into_iter().next().context("one connection was asked for")
}

/// Does something while puts go on, second by second, until it is done.
pub(super) async fn beside<T>(
    plan: &Plan,
    endpoints: &[String],
    work: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<(T, Measurement)> {
    let is_done = Cell::new(false);
    let working = async {
        let outcome = work.await;
        is_done.set(true);
        outcome
    };
    let putting = async {
        let mut puts = measure(Work::Put, &plan.load, endpoints, &Progress::Silent).await?;
        while !puts.interrupted && !is_done.get() {
            puts.append(&measure(Work::Put, &plan.load, endpoints, &Progress::Silent).await?);
        }
        ensure!(!puts.interrupted, "interrupted");
        Ok(puts)
    };
    futures::try_join!(working, putting)
}

/// Writes every key once, many in each transaction.
async fn fill(plan: &Plan, endpoints: &[String]) -> anyhow::Result<()> {
    let shape = &plan.load.shape;
    let together = FILLED_BYTES_MAX / (shape.key_size + shape.value_size) as u64;
    let together = together.clamp(1, FILLED_TOGETHER);
    let (payload, next) = (&Payload::new(shape.clone()), &Cell::new(0));
    let connections = connect(endpoints, &plan.load.access, FILLERS, plan.load.timeout).await?;
    let fillers = connections.into_iter().map(|connection| async move {
        loop {
            let first = next.replace(next.get() + together);
            if first >= plan.keys {
                return anyhow::Ok(());
            }
            let puts = (first..plan.keys.min(first + together)).map(|number| {
                let (key, value) = (payload.key(number), payload.value(number));
                RequestOp { request: Some(Request::RequestPut(PutRequest { key, value, ..PutRequest::default() })) }
            });
            let request = TxnRequest { success: puts.collect(), ..TxnRequest::default() };
            within(plan.load.timeout, connection.call(request)).await?;
        }
    });
    futures::future::try_join_all(fillers).await.map(drop)
}

/// Requests a member's status.
pub(super) async fn status(connection: &Connection) -> anyhow::Result<StatusResponse> {
    let answer = connection.call(StatusRequest::default()).await;
    answer.map_err(|status| anyhow::anyhow!("status: {}", status.message))
}

/// Seconds since a moment.
pub(super) fn seconds(since: Instant) -> f64 {
    since.elapsed().as_secs_f64()
}
