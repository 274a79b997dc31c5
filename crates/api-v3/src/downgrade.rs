//! `Maintenance.Downgrade`.
//!
//! [`quorate_store::meta::downgrade`] decides whether a target version is allowed, before the command is proposed and again
//! when it is applied.

use bytes::Bytes;
use quorate_api_core::Authorized;
use quorate_net::grpc::failure::{UNKNOWN_METHOD, WRONG_DOWNGRADE_VERSION};
use quorate_net::grpc::request::framed;
use quorate_net::grpc::status::Status;
use quorate_net::version::major_minor;
use quorate_proto::etcdserverpb::downgrade_request::DowngradeAction;
use quorate_proto::etcdserverpb::{DowngradeRequest, DowngradeResponse};
use quorate_proto::quoratepb::DowngradeSet;
use quorate_proto::quoratepb::command::Operation;
use quorate_store::error::Error;
use quorate_store::meta::downgrade::MinorVersion;

pub(super) async fn downgrade(call: &Authorized, request: DowngradeRequest) -> Result<Bytes, Status> {
    let reader = call.reader();
    let version_before = reader.cluster().version();
    let version = match DowngradeAction::try_from(request.action) {
        Ok(DowngradeAction::Validate) => {
            validate(call, &request.version).await?;
            version_before
        }
        Ok(DowngradeAction::Enable) => {
            enable(call, &request.version).await.inspect_err(|refusal| {
                tracing::warn!(error = &*refusal.message, "reject downgrade request");
            })?;
            reader.cluster().version()
        }
        Ok(DowngradeAction::Cancel) => {
            // As in etcd, the client gets no error if there is no downgrade to cancel.
            if let Err(refusal) = cancel(call).await {
                tracing::warn!(error = &*refusal.message, "failed to cancel downgrade");
            }
            reader.cluster().version()
        }
        Err(_) => return Err(UNKNOWN_METHOD),
    };
    let header = Some(call.header(reader.revision()));
    Ok(framed(&DowngradeResponse { header, version: major_minor(&version) }))
}

/// Checks the target version, and returns it in the form that commands use.
async fn validate(call: &Authorized, version: &str) -> Result<String, Status> {
    let target = MinorVersion::parse(version).ok_or(WRONG_DOWNGRADE_VERSION)?.to_string();
    if call.reader().cluster().version().is_empty() {
        return Err(Error::ClusterVersionUnavailable.into());
    }
    call.member().read_barrier().await?;
    call.reader().cluster().check_downgrade(&target)?;
    Ok(target)
}

async fn enable(call: &Authorized, version: &str) -> Result<(), Status> {
    let target = validate(call, version).await?;
    call.propose(Operation::DowngradeSet(DowngradeSet { target })).await?;
    Ok(())
}

async fn cancel(call: &Authorized) -> Result<(), Status> {
    call.propose(Operation::DowngradeSet(DowngradeSet::default())).await?;
    Ok(())
}
