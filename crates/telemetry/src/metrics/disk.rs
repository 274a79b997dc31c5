//! How long the log's disk takes, as metrics.

use super::DiskTimes;
use quorate_store::storage::disk::DiskTimer;
use std::time::Duration;

impl DiskTimer for DiskTimes {
    fn wrote(&self, took: Duration) {
        self.write_seconds.observe(took.as_secs_f64());
    }

    fn synced(&self, took: Duration) {
        self.sync_seconds.observe(took.as_secs_f64());
    }
}
