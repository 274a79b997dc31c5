//! The election service. The oldest key of a queue is the leader, and its value is the leader's proclamation.

use crate::errors;
use crate::queue::{CallPlace, OwnStore, commit, session, take_place};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use quorate_api_core::{Authorized, Ending, Reply};
use quorate_net::grpc::body::Chunk;
use quorate_net::grpc::request::framed;
use quorate_net::grpc::status::{Code, Status};
use quorate_proto::etcdserverpb::TxnRequest;
use quorate_proto::method::Method;
use quorate_proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest, ProclaimResponse,
    ResignRequest, ResignResponse,
};
use quorate_store::auth::Act;
use quorate_store::kv::lock_queue::{Access, Observer, Place, Queue, made_at, put, revision};

fn failed(text: &'static str) -> Status {
    Status::new(Code::Unknown, text)
}

fn not_leader() -> Status {
    failed("election: not leader")
}

pub(super) async fn campaign(call: &Authorized, request: CampaignRequest) -> Result<Bytes, Status> {
    let lease = session(call, request.lease).await?;
    let queue = Queue::new(&request.name);
    let key = queue.key(lease);
    let response = take_place(call, &queue, &key, Place::take(&key, request.value.clone(), lease)).await?;
    let (place, known) = Place::taken(key.clone(), &response);
    let own = place.revision;
    let place = CallPlace::new(call, &queue, place);
    if known.is_some_and(|known| known.value != request.value) {
        say(call, &key, own, lease, request.value).await?;
    }
    if place.wait().await?.is_none() {
        return Err(not_leader());
    }
    Ok(framed(&CampaignResponse {
        header: Some(call.header(revision(response.header.as_ref()))),
        leader: Some(LeaderKey { name: request.name, key, rev: own, lease }),
    }))
}

/// Changes the word of a key that stands in the queue; answers the revision.
async fn say(call: &Authorized, key: &Bytes, own: i64, lease: i64, value: Bytes) -> Result<i64, Status> {
    let response = commit(
        call,
        TxnRequest { compare: vec![made_at(key, own)], success: vec![put(key, value, lease)], failure: Vec::new() },
    )
    .await?;
    if response.succeeded { Ok(revision(response.header.as_ref())) } else { Err(not_leader()) }
}

pub(super) async fn proclaim(call: &Authorized, request: ProclaimRequest) -> Result<Bytes, Status> {
    let leader = request.leader.unwrap_or_default();
    let lease = session(call, leader.lease).await?;
    let revision = say(call, &leader.key, leader.rev, lease, request.value).await?;
    Ok(framed(&ProclaimResponse { header: Some(call.header(revision)) }))
}

pub(super) async fn resign(call: &Authorized, request: ResignRequest) -> Result<Bytes, Status> {
    let leader = request.leader.unwrap_or_default();
    let txn = Place { key: leader.key, revision: leader.rev }.leave();
    let response = commit(call, txn).await?;
    Ok(framed(&ResignResponse { header: response.header }))
}

pub(super) async fn leader(call: &Authorized, request: LeaderRequest) -> Result<Bytes, Status> {
    let found = OwnStore(call.clone()).read(Queue::new(&request.name).oldest()).await?;
    match found.kvs.into_iter().next() {
        Some(kv) => Ok(framed(&LeaderResponse { header: found.header, kv: Some(kv) })),
        None => Err(failed("election: no leader")),
    }
}

/// Tells who leads and every word of theirs, from here on.
pub(super) fn observe(call: &Authorized, request: LeaderRequest) -> Reply {
    let observer = Observer::new(OwnStore(call.clone()), Queue::new(&request.name));
    let stream = futures::stream::try_unfold((observer, request.name), |(mut observer, name)| async move {
        let (header, kv) = observer.next().await?;
        // Who lost its right to read hears nothing more.
        observer.store().0.check(Act::Observe(&name))?;
        let response = LeaderResponse { header: Some(header), kv: Some(kv) };
        Ok(Some((Chunk { bytes: framed(&response), messages: 1 }, (observer, name))))
    });
    Ending::of_events(call.request()).limit(stream.map_err(|status| errors::failed(Method::Observe, status)).boxed())
}
