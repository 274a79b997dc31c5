//! The rules for a cluster's health: the verdict, the findings and their remedies.
//!
//! `quorate ctl health` and the dashboard's header both show the result of [`assess`]. The command observes the members at their
//! client ports, and a member observes them for the dashboard at their peer ports. The browser adds what it
//! finds at the client ports. This crate does no I/O.
//!
//! Invariant: a finding rests on what a member has reported. A member that cannot report something, because of its release or
//! the caller's permissions, is left out of that comparison.

mod availability;
mod finding;
mod observation;
mod risks;
mod space;
#[cfg(test)]
mod tests;

pub use availability::{Tone, Verdict, member_state};
pub use finding::{Finding, Kind};
pub use observation::{Backup, Cluster, Figures, Member, PAUSE_LEASES, Report, Role, Sighting, State, cluster_name};
pub use risks::expiry;

/// The judgement on a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assessment {
    pub verdict: Verdict,
    /// The worst problem in a few words, or `healthy`.
    pub summary: String,
    pub tone: Tone,
    /// Which members do not serve, or lack a connection.
    pub problems: Vec<Finding>,
    /// The alarms and the risks. The most urgent come first.
    pub findings: Vec<Finding>,
}

/// Judges a cluster.
pub fn assess(cluster: &Cluster) -> Assessment {
    let (summary, tone) = match availability::summary(cluster) {
        Some((summary, Tone::Bad)) => (summary, Tone::Bad),
        // The cluster still serves, so the verdict stays. But it is one accident away from a loss.
        _ if risks::is_backup_failing(cluster) => ("backup failing".to_owned(), Tone::Bad),
        Some(problem) => problem,
        None => ("healthy".to_owned(), Tone::Good),
    };

    let mut findings = [space::findings(cluster), risks::findings(cluster)].concat();
    findings.sort_by_key(|finding| finding.kind);
    Assessment { verdict: Verdict::of(cluster), summary, tone, problems: availability::findings(cluster), findings }
}

impl Assessment {
    /// Returns the problems, and then the other findings.
    pub fn all_findings(&self) -> impl Iterator<Item = &Finding> {
        self.problems.iter().chain(&self.findings)
    }
}
