//! Gives the request handlers access to the member's uploader.

use futures::future::BoxFuture;
use quorate_api_core::BackupControl;
use quorate_backup_uploader::{BackupService, DestinationError, SeriesError, start, stop};
use quorate_net::grpc::status::{Code, Status};
use quorate_proto::quoratepb::backup_request::Action;
use quorate_proto::quoratepb::{BackupRequest, BackupSeries};
use std::sync::Arc;
use tokio::sync::watch;

/// The uploader, and the warning about the snapshot at `member/snap/db`.
pub(crate) struct UploaderControl(pub(crate) Arc<BackupService>, pub(crate) watch::Receiver<Option<String>>);

impl BackupControl for UploaderControl {
    fn prepare(&self, request: BackupRequest) -> BoxFuture<'_, Result<(BackupSeries, Option<String>), Status>> {
        Box::pin(async move {
            let prepared =
                if request.action() == Action::Stop { stop(&self.0).await } else { start(&self.0, request).await };
            let (series, shortfall) = prepared.map_err(|error| match error {
                SeriesError::Call(error) => error.into(),
                SeriesError::NoDestination => Status::new(Code::InvalidArgument, format!("quorate: {error}")),
                SeriesError::OwnCheckFailed(error @ DestinationError::Replaced) => {
                    Status::new(Code::Aborted, format!("quorate: {error}"))
                }
                _ => Status::new(Code::FailedPrecondition, format!("quorate: {error}")),
            })?;
            Ok((series, shortfall.map(|shortfall| shortfall.to_string())))
        })
    }

    fn wake(&self) {
        self.0.wake();
    }

    fn recovery_warnings(&self) -> Vec<String> {
        self.0.recovery_warnings().into_iter().chain(self.1.borrow().clone()).collect()
    }
}
