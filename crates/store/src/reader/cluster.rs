//! Read access to the cluster's members, versions and origin.

use crate::error::Error;
use crate::meta::admissions::Admissions;
use crate::meta::downgrade;
use crate::meta::feature_level::FeatureLevel;
use crate::mvcc::state::Core;
use quorate_proto::etcdserverpb::Member;
use quorate_proto::quoratepb::{Succession, Timeline};
use std::sync::atomic::Ordering::Relaxed;

/// Reads the cluster's members, versions and origin. Each call sees the newest applied state.
#[derive(Clone, Copy)]
pub struct ClusterReader<'a> {
    pub(super) core: &'a Core,
}

impl ClusterReader<'_> {
    /// Returns the members, sorted by id.
    pub fn members(&self) -> Vec<Member> {
        self.core.state.read().members.to_vec()
    }

    /// Returns the table of members, including replacements that are in progress.
    pub fn membership(&self) -> crate::meta::members::Membership {
        self.core.state.read().members.clone()
    }

    /// Returns whether the member with this id was removed. A removed member cannot rejoin under its old id.
    pub fn is_removed(&self, id: u64) -> bool {
        self.core.state.read().members.is_removed(id)
    }

    /// Returns the cluster's feature level, which every member supports. Takes no lock.
    pub fn feature_level(&self) -> FeatureLevel {
        FeatureLevel(self.core.feature_level.load(Relaxed))
    }

    /// Returns the cluster's data fingerprint, which identifies the restored or imported data with which the cluster started.
    /// Returns `EMPTY_FINGERPRINT` if the cluster started without data, and 0 if this store does not know the fingerprint.
    pub fn fingerprint(&self) -> u64 {
        self.core.state.read().fingerprint
    }

    /// Returns the timeline that the store belongs to.
    pub fn timeline(&self) -> Timeline {
        self.core.state.read().timeline
    }

    /// Returns whom this timeline has replaced. It is empty unless a recovery began the timeline.
    pub fn succession(&self) -> Succession {
        self.core.state.read().succession.clone().unwrap_or_default()
    }

    /// Returns which names were removed, and which may join by themselves.
    pub fn admissions(&self) -> Admissions {
        self.core.state.read().admissions.clone()
    }

    /// Returns the cluster version, for example "3.7.0". It is empty until the first leader has set it.
    pub fn version(&self) -> String {
        self.core.state.read().cluster_version.clone()
    }

    /// Returns the target version of the downgrade in progress, for example "3.6.0", or an empty string if there is no
    /// downgrade.
    pub fn downgrade_target(&self) -> String {
        self.core.state.read().downgrade_target.clone()
    }

    /// Checks that a downgrade to this version could begin.
    pub fn check_downgrade(&self, target: &str) -> Result<(), Error> {
        let state = self.core.state.read();
        downgrade::check(&state.cluster_version, &state.downgrade_target, target)
    }
}
