//! The lock service: a lock is the oldest key of a queue.

use crate::header::header_only;
use crate::kv::unexpected;
use crate::queue::{CallPlace, session, take_place};
use bytes::Bytes;
use quorate_api_core::Authorized;
use quorate_net::grpc::request::framed;
use quorate_net::grpc::status::{Code, Status};
use quorate_proto::etcdserverpb::DeleteRangeRequest;
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest};
use quorate_store::apply::outcome::ReplyBody;
use quorate_store::kv::lock_queue::{Place, Queue, found, range, revision};

pub(super) async fn lock(call: &Authorized, request: LockRequest) -> Result<Bytes, Status> {
    let lease = session(call, request.lease).await?;
    let queue = Queue::new(&request.name);
    let key = queue.key(lease);
    let mut taking = Place::take(&key, Bytes::new(), lease);
    // Who finds no older key there need not look again.
    for operations in [&mut taking.success, &mut taking.failure] {
        operations.push(range(queue.oldest()));
    }
    let response = take_place(call, &queue, &key, taking).await?;
    let (place, _) = Place::taken(key.clone(), &response);
    let granted = |revision: i64| framed(&LockResponse { header: Some(call.header(revision)), key });
    if found(&response, 1).first().is_none_or(|owner| owner.create_revision == place.revision) {
        return Ok(granted(revision(response.header.as_ref())));
    }
    drop(response);
    let turn = CallPlace::new(call, &queue, place).wait().await?;
    turn.map(granted).ok_or_else(|| Status::new(Code::Unknown, "mutex: session is expired"))
}

pub(super) async fn unlock(call: &Authorized, request: UnlockRequest) -> Result<Bytes, Status> {
    let request = DeleteRangeRequest { key: request.key, ..Default::default() };
    let applied = call.propose(Operation::DeleteRange(request)).await?;
    match applied.body {
        ReplyBody::DeleteRange(answer) => {
            call.request().note_deleted(answer.deleted);
            Ok(header_only(&call.header(applied.revision)))
        }
        body => Err(unexpected(&body)),
    }
}
