//! The runs of a comparison: A B A B …
//!
//! The servers' resource use is read before and after each run. Invariant: CPU time covers only the measured part,
//! without start-up and filling.

use super::cluster::{Cluster, ClusterSpec};
use super::comparison::{Comparison, Sample, Usage};
use super::plan::{Pair, Plan, Side};
use crate::prepared::{Prepared, prepare};
use crate::progress::Progress;
use crate::run::Measurement;
use anyhow::{Context, bail};

/// Runs the whole plan.
///
/// # Errors
/// A server that does not start or cannot be reached, a run in which nothing succeeded, or an interruption.
pub(crate) async fn run(plan: &Plan, progress: &Progress) -> anyhow::Result<Comparison> {
    let mut samples = Pair { a: Vec::with_capacity(plan.rounds), b: Vec::with_capacity(plan.rounds) };
    for round in 1..=plan.rounds {
        samples.a.push(sample(plan, &plan.sides.a, format!("A: {}", plan.names.a), round, progress).await?);
        samples.b.push(sample(plan, &plan.sides.b, format!("B: {}", plan.names.b), round, progress).await?);
    }
    Ok(Comparison { plan: plan.clone(), samples })
}

async fn sample(plan: &Plan, side: &Side, name: String, round: usize, progress: &Progress) -> anyhow::Result<Sample> {
    let progress = progress.titled(&format!("round {round} of {}, {name}", plan.rounds));
    let sample = match side {
        Side::Running(endpoints) => on_running(plan, endpoints, &progress).await,
        Side::Started(spec) => on_started(plan, spec, &progress).await,
    };
    sample.context(name)
}

async fn on_running(plan: &Plan, endpoints: &[String], progress: &Progress) -> anyhow::Result<Sample> {
    let prepared = prepare(plan.workload, &plan.load, endpoints, progress).await?;
    Ok(Sample { measurement: measured(plan, prepared, endpoints, progress).await?, usage: None })
}

async fn on_started(plan: &Plan, spec: &ClusterSpec, progress: &Progress) -> anyhow::Result<Sample> {
    progress.show_title();
    let cluster = Cluster::start(spec).await?;
    let endpoints = cluster.endpoints();
    let prepared = prepare(plan.workload, &plan.load, &endpoints, progress).await?;
    let cpu_seconds_before = cluster.cpu_seconds()?;
    let measurement = measured(plan, prepared, &endpoints, progress).await?;
    let usage = Usage {
        cpu_seconds: cluster.cpu_seconds()? - cpu_seconds_before,
        peak_memory_bytes: cluster.peak_memory_bytes()?,
        disk_bytes: cluster.disk_bytes()?,
    };
    progress.show_title();
    cluster.stop().await?;
    Ok(Sample { measurement, usage: Some(usage) })
}

async fn measured(
    plan: &Plan,
    prepared: Prepared,
    endpoints: &[String],
    progress: &Progress,
) -> anyhow::Result<Measurement> {
    let measurement = prepared.measure(&plan.load, endpoints, progress).await?;
    if measurement.interrupted {
        bail!("interrupted");
    }
    if measurement.primary.latency.count() == 0 {
        let first = measurement.parts.iter().flat_map(|part| part.failures.by_text()).next();
        bail!("nothing succeeded: {}", first.map_or("no event was seen", |(status, _)| status));
    }
    Ok(measurement)
}
