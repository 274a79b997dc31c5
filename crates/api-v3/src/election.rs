//! The election service. The oldest key of a queue is the leader, and its value is the leader's proclamation.

use crate::errors;
use crate::lock_queue::{LocalStore, Waiter, admit_waiter, commit, enqueue, lease_or_grant};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use quorate_api_core::{AbortSignal, Authorized, Reply};
use quorate_net::grpc::body::Chunk;
use quorate_net::grpc::request::framed;
use quorate_net::grpc::status::{Code, Status};
use quorate_proto::etcdserverpb::TxnRequest;
use quorate_proto::method::Method;
use quorate_proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest, ProclaimResponse,
    ResignRequest, ResignResponse,
};
use quorate_store::auth::AuthAction;
use quorate_store::kv::lock_queue::{Observer, Queue, QueueEntry, StoreAccess, created_at, put, revision};

fn election_error(text: &'static str) -> Status {
    Status::new(Code::Unknown, text)
}

fn not_leader() -> Status {
    election_error("election: not leader")
}

pub(super) async fn campaign(call: &Authorized, request: CampaignRequest) -> Result<Bytes, Status> {
    let _admitted = admit_waiter(call)?;
    let lease = lease_or_grant(call, request.lease).await?;
    let queue = Queue::new(&request.name);
    let key = queue.key(lease);
    let response = enqueue(call, &queue, &key, QueueEntry::create(&key, request.value.clone(), lease)).await?;
    let (place, existing) = QueueEntry::from_response(key.clone(), &response);
    let create_revision = place.revision;
    let place = Waiter::new(call, &queue, place);
    if existing.is_some_and(|existing| existing.value != request.value) {
        update_value(call, &key, create_revision, lease, request.value).await?;
    }
    if place.wait().await?.is_none() {
        return Err(not_leader());
    }
    Ok(framed(&CampaignResponse {
        header: Some(call.header(revision(response.header.as_ref()))),
        leader: Some(LeaderKey { name: request.name, key, rev: create_revision, lease }),
    }))
}

/// Sets the value of a candidate's key, if the key still has this create revision. Returns the revision of the write.
async fn update_value(
    call: &Authorized,
    key: &Bytes,
    create_revision: i64,
    lease: i64,
    value: Bytes,
) -> Result<i64, Status> {
    let response = commit(
        call,
        TxnRequest {
            compare: vec![created_at(key, create_revision)],
            success: vec![put(key, value, lease)],
            failure: Vec::new(),
        },
    )
    .await?;
    if response.succeeded { Ok(revision(response.header.as_ref())) } else { Err(not_leader()) }
}

pub(super) async fn proclaim(call: &Authorized, request: ProclaimRequest) -> Result<Bytes, Status> {
    let leader = request.leader.unwrap_or_default();
    let lease = lease_or_grant(call, leader.lease).await?;
    let revision = update_value(call, &leader.key, leader.rev, lease, request.value).await?;
    Ok(framed(&ProclaimResponse { header: Some(call.header(revision)) }))
}

pub(super) async fn resign(call: &Authorized, request: ResignRequest) -> Result<Bytes, Status> {
    let leader = request.leader.unwrap_or_default();
    let txn = QueueEntry { key: leader.key, revision: leader.rev }.leave();
    let response = commit(call, txn).await?;
    Ok(framed(&ResignResponse { header: response.header }))
}

pub(super) async fn leader(call: &Authorized, request: LeaderRequest) -> Result<Bytes, Status> {
    let found = LocalStore(call.clone()).read(Queue::new(&request.name).oldest()).await?;
    match found.kvs.into_iter().next() {
        Some(kv) => Ok(framed(&LeaderResponse { header: found.header, kv: Some(kv) })),
        None => Err(election_error("election: no leader")),
    }
}

/// Streams the current leader, and every later change of the leader or its value.
pub(super) fn observe(call: &Authorized, request: LeaderRequest) -> Result<Reply, Status> {
    let admitted = admit_waiter(call)?;
    let observer = Observer::new(LocalStore(call.clone()), Queue::new(&request.name));
    let state = (observer, request.name, admitted);
    let stream = futures::stream::try_unfold(state, |(mut observer, name, admitted)| async move {
        let (header, kv) = observer.next().await?;
        // End the stream if the user has lost the read permission.
        observer.store().0.check(AuthAction::Observe(&name))?;
        let response = LeaderResponse { header: Some(header), kv: Some(kv) };
        Ok(Some((Chunk { bytes: framed(&response), messages: 1 }, (observer, name, admitted))))
    });
    Ok(AbortSignal::for_events(call.request())
        .wrap(stream.map_err(|status| errors::adapt_error(Method::Observe, status)).boxed()))
}
