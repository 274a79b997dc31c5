//! The two steps of any work: the writes before the clock starts, and the measured run.
//!
//! Each step chooses between the Kubernetes load and the simple workloads. The steps are separate so that a comparison
//! can read the servers' CPU time between them.

use super::arguments::{Kubernetes, Load, Work};
use super::kubernetes::{self, Stored};
use super::progress::Progress;
use super::run::{self, Measurement};

/// A work whose keys are in the store.
#[derive(Debug)]
pub(crate) enum Prepared {
    Calls(Work),
    Kubernetes(Kubernetes, Box<Stored>),
}

/// Writes the keys that the work needs.
///
/// # Errors
/// No connection, a write that failed, or an interruption.
pub(crate) async fn prepare(
    work: Work,
    load: &Load,
    endpoints: &[String],
    progress: &Progress,
) -> anyhow::Result<Prepared> {
    if let Work::Kubernetes(cluster) = work {
        let stored = kubernetes::fill(cluster.nodes, load, endpoints, progress).await?;
        return Ok(Prepared::Kubernetes(cluster, Box::new(stored)));
    }
    run::prepare(work, load, endpoints, progress).await?;
    Ok(Prepared::Calls(work))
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
            Self::Calls(work) => run::measure(work, load, endpoints, progress).await,
            Self::Kubernetes(cluster, stored) => kubernetes::play(cluster, *stored, load, endpoints, progress).await,
        }
    }
}
