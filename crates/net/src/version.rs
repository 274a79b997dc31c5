//! The versions that the server reports.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// The etcd release whose behaviour this server matches.
pub const ETCD: &str = "3.7.5";
/// The release after it. It has the same data, and its API only adds to the headers of responses.
const ETCD_NEXT: &str = "3.8.0";

/// The version with which a cluster begins: every member speaks it.
pub const STORAGE: &str = "3.7.0";

static REPORTS_NEXT: AtomicBool = AtomicBool::new(false);

/// Lets this process report etcd 3.8. Call it before anything is served.
pub fn report_next() {
    REPORTS_NEXT.store(true, Relaxed);
}

pub fn reports_next() -> bool {
    REPORTS_NEXT.load(Relaxed)
}

/// The etcd release that this member reports to clients and peers.
pub fn reported() -> &'static str {
    if reports_next() { ETCD_NEXT } else { ETCD }
}

/// Quorate's own version.
pub const QUORATE: &str = env!("CARGO_PKG_VERSION");

/// The end of the version in a snapshot that no quorum has confirmed. It is build metadata, so the version stays valid SemVer.
pub const MAY_BE_STALE: &str = "+may-be-stale";

/// Returns the storage version: the cluster's version, or [`STORAGE`] while that is empty.
pub fn storage(cluster_version: &str) -> &str {
    if cluster_version.is_empty() { STORAGE } else { cluster_version }
}

/// Strips the patch number from a version, as responses and metrics show it.
pub fn major_minor(text: &str) -> String {
    text.rsplit_once('.').map_or(text, |(major_minor, _)| major_minor).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_see_no_patch() {
        assert_eq!(major_minor("3.6.0"), "3.6");
    }
}
