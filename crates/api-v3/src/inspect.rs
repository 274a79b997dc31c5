//! The handlers of History, Browse and Usage, which read the key index in ways that a range cannot.

use bytes::Bytes;
use quorate_api_core::Authorized;
use quorate_api_core::RepairWait;
use quorate_net::grpc::request::framed;
use quorate_net::grpc::status::{Code, Status};
use quorate_proto::quoratepb::{BrowseRequest, BrowseResponse, HistoryRequest, UsageRequest, UsageResponse};
use quorate_store::auth::AuthAction;
use quorate_store::error::Error;

/// The longest text that a search looks for.
const SEARCH_BYTES_MAX: usize = 1_024;

pub(super) async fn history(call: &Authorized, request: HistoryRequest) -> Result<Bytes, Status> {
    let mut repair = RepairWait::default();
    let read = loop {
        let (reader, request) = (call.reader().clone(), request.clone());
        match call.read_on_blocking_thread(false, move || reader.history(&request)).await {
            Err(Error::Corrupt) if repair.should_retry(call.reader().repair().awaits_repair()) => repair.wait().await,
            read => break read,
        }
    };
    let mut response = call.reauthorize_read(AuthAction::Inspect { key: &request.key, range_end: b"" }, read)?;

    // The right to read a key does not include the addresses of other clients.
    if call.check(AuthAction::AuthChange).is_err() {
        response.versions.iter_mut().for_each(|version| version.address.clear());
    }
    call.request().note_keys_touched(response.versions.len() as u64);
    response.header = response.header.map(|header| call.header(header.revision));
    Ok(framed(&response))
}

pub(super) async fn browse(call: &Authorized, request: BrowseRequest) -> Result<Bytes, Status> {
    if request.contains.len() > SEARCH_BYTES_MAX {
        return Err(Status::new(Code::InvalidArgument, "quorate: the text to search for is too long"));
    }

    let (reader, browse) = (call.reader().clone(), request.clone());
    let read = call.read_on_blocking_thread(false, move || reader.browse(&browse)).await;
    let response =
        call.reauthorize_read(AuthAction::Inspect { key: &request.key, range_end: &request.range_end }, Ok(read))?;
    call.request().note_keys_touched(response.entries.len() as u64);
    Ok(framed(&BrowseResponse { header: Some(call.api().newest_header()), ..response }))
}

pub(super) async fn usage(call: &Authorized, request: UsageRequest) -> Result<Bytes, Status> {
    let reader = call.reader().clone();
    let response = call.read_on_blocking_thread(false, move || reader.usage(&request)).await;
    Ok(framed(&UsageResponse { header: Some(call.api().newest_header()), ..response }))
}
