//! The interface through which request handlers control the continuous backup.
//!
//! The server implements the trait, so that the APIs do not depend on the uploader and its object store clients.

use futures::future::BoxFuture;
use quorate_net::grpc::status::Status;
use quorate_proto::quoratepb::{BackupRequest, BackupSeries};

/// The member's uploader, as request handlers see it.
pub trait BackupControl: Send + Sync {
    /// Checks a request to start or stop the backup. Returns the series to propose, and a warning if the request could be
    /// met only in part. Fails with `Aborted` if another start comes between.
    fn prepare(&self, request: BackupRequest) -> BoxFuture<'_, Result<(BackupSeries, Option<String>), Status>>;

    /// Makes the uploader notice a changed series at once.
    fn wake(&self);

    /// Returns the warnings about disaster recovery for the member's status.
    fn recovery_warnings(&self) -> Vec<String>;
}
