//! The state of the continuous backup, as this member's store records it.

use crate::handle::MemberHandle;
use quorate_backup::health::Health;
use quorate_store::meta::backup::BackupView;
use std::time::Instant;

impl MemberHandle {
    /// Returns the time of day by the cluster's clock, in seconds since 1970.
    pub fn unix_s(&self) -> i64 {
        self.cluster_clock().now_ns(Instant::now()) / 1_000_000_000
    }

    /// Returns whether the backup is healthy, as far as this member knows.
    pub fn backup_health(&self, view: &BackupView) -> Health {
        let members = self.reader().cluster().members();
        let name_of = |id| members.iter().find(|member| member.id == id).map(|member| member.name.clone());
        Health::of(view, self.unix_s(), name_of)
    }
}
