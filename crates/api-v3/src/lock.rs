//! The lock service. The oldest key in a lock's queue holds the lock.

use crate::header::header_only;
use crate::kv::unexpected_reply;
use crate::lock_queue::{Waiter, admit_waiter, enqueue, lease_or_grant};
use bytes::Bytes;
use quorate_api_core::Authorized;
use quorate_net::grpc::request::framed;
use quorate_net::grpc::status::{Code, Status};
use quorate_proto::etcdserverpb::DeleteRangeRequest;
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest};
use quorate_store::apply::outcome::ReplyBody;
use quorate_store::kv::lock_queue::{Queue, QueueEntry, found, range, revision};
use quorate_store::kv::range::KeyRange;

pub(super) async fn lock(call: &Authorized, request: LockRequest) -> Result<Bytes, Status> {
    let _admitted = admit_waiter(call)?;
    let lease = lease_or_grant(call, request.lease).await?;
    let queue = Queue::new(&request.name);
    let key = queue.key(lease);
    let mut txn = QueueEntry::create(&key, Bytes::new(), lease);
    // Read the oldest key in the same transaction, so that an uncontended lock needs no further read. In a queue that read is of
    // little use, and measuring the transaction's work would visit every waiter.
    let seems_free = !call.reader().any(&KeyRange::of_prefix(queue.prefix()));
    if seems_free {
        for operations in [&mut txn.success, &mut txn.failure] {
            operations.push(range(queue.oldest()));
        }
    }

    let response = enqueue(call, &queue, &key, txn).await?;
    let (place, _) = QueueEntry::from_response(key.clone(), &response);
    let granted = |revision: i64| framed(&LockResponse { header: Some(call.header(revision)), key });
    if seems_free && found(&response, 1).first().is_none_or(|owner| owner.create_revision == place.revision) {
        return Ok(granted(revision(response.header.as_ref())));
    }

    drop(response);
    let acquired = Waiter::new(call, &queue, place).wait().await?;
    acquired.map(granted).ok_or_else(|| Status::new(Code::Unknown, "mutex: session is expired"))
}

pub(super) async fn unlock(call: &Authorized, request: UnlockRequest) -> Result<Bytes, Status> {
    let request = DeleteRangeRequest { key: request.key, ..Default::default() };
    let applied = call.propose(Operation::DeleteRange(request)).await?;
    match applied.body {
        ReplyBody::DeleteRange(answer) => {
            call.request().note_deleted(answer.deleted);
            Ok(header_only(&call.header(applied.revision)))
        }
        body => Err(unexpected_reply(&body)),
    }
}
