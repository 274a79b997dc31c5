//! The two steps of any work: the writes before the clock starts, and the measured run.
//!
//! Each step chooses between the Kubernetes load and the simple workloads. The steps are separate so that a comparison
//! can read the servers' CPU time between them.

use super::arguments::{Kubernetes, Load, Workload};
use super::kubernetes::{self, StoredObjects};
use super::progress::Progress;
use super::run::{self, Measurement};

/// A workload whose keys are in the store.
#[derive(Debug)]
pub(crate) enum Prepared {
    Calls(Workload),
    Kubernetes(Kubernetes, Box<StoredObjects>),
}

/// Writes the keys that the work needs.
///
/// # Errors
/// No connection, a write that failed, or an interruption.
pub(crate) async fn prepare(
    workload: Workload,
    load: &Load,
    endpoints: &[String],
    progress: &Progress,
) -> anyhow::Result<Prepared> {
    if let Workload::Kubernetes(cluster) = workload {
        let stored = kubernetes::fill(cluster.nodes, load, endpoints, progress).await?;
        return Ok(Prepared::Kubernetes(cluster, Box::new(stored)));
    }
    run::prepare(workload, load, endpoints, progress).await?;
    Ok(Prepared::Calls(workload))
}

impl Prepared {
    /// Runs the work and measures it.
    ///
    /// # Errors
    /// Connections or watches that could not be opened. Calls that fail are part of the measurement.
    pub(crate) async fn measure(
        self,
        load: &Load,
        endpoints: &[String],
        progress: &Progress,
    ) -> anyhow::Result<Measurement> {
        match self {
            Self::Calls(workload) => run::measure(workload, load, endpoints, progress).await,
            Self::Kubernetes(cluster, stored) => kubernetes::measure(cluster, *stored, load, endpoints, progress).await,
        }
    }
}
